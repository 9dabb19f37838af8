"""What a majority is. No other module of raftctl computes one."""

from __future__ import annotations


def majority(voters: int) -> int:
    """Return the size of a quorum for this number of voters."""
    return voters // 2 + 1


def in_every_majority(voters: int) -> int:
    """Return the smallest number of voters such that every quorum includes at least one of them."""
    return voters - majority(voters) + 1
