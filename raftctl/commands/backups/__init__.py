"""Commands that save and restore backups, and that recover a cluster without a quorum."""
