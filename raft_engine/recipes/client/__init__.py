"""The clients of `connect`, which call a replicated class from a process that is no member."""
