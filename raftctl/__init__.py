"""The operations tool for Raft clusters."""

__version__ = "0.9.0"
