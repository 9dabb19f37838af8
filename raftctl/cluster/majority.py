"""What a majority is. No other module of raftctl computes one."""

from __future__ import annotations


def majority(voters: int) -> int:
    """Return how many of so many voters form a quorum."""
    return voters // 2 + 1


def in_every_majority(voters: int) -> int:
    """Return the size of the smallest group of voters of which every quorum includes one."""
    return voters - majority(voters) + 1
