"""The `Raft` handle that applications call: writes, reads, triggers and waits."""
