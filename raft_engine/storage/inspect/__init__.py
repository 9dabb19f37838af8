"""Read-only inspection of a data directory."""
