"""The built-in runbooks for raft_engine clusters."""
