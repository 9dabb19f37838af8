"""The operations tool for Raft clusters."""

__version__ = "0.10.0"
