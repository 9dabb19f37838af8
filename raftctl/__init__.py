"""The operations tool for Raft clusters."""

__version__ = "0.7.0"
