"""What nodes tell each other about their states, and the result of comparing them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping
from typing import Final

import msgspec

from raft_engine.types.ids import NodeId

SPLIT_VOTERS_MIN: Final = 3
"""With fewer voters, no node can be rebuilt from another, so a refusal of reads would have no way out."""


class DigestAnswer(msgspec.Struct, frozen=True, omit_defaults=True):
    """A node's answer to a request for its digest after one entry.

    Attributes:
        program: The name and version of the node's state machine. It is empty if the node does not
            participate in comparisons.
        digest: The digest, or "" if the node has none.
        is_coming: Whether the node is still reading its state, or has not applied the entry yet.
        has_passed: Whether the node has applied later entries, and so can no longer read that
            state.
        parts: The digest of each attribute of a replicated class.
        version: The version of the application. Unlike `program`, it changes with any edit of a class.
    """

    program: str = ""
    digest: str = ""
    is_coming: bool = False
    has_passed: bool = False
    parts: dict[str, str] = {}
    version: str = ""


class Comparison(msgspec.Struct, frozen=True):
    """How the state of one node compares with the states of the other voters.

    Attributes:
        finished_at: When it was compared, in seconds since 1970.
        index: The entry after which the states were read.
        equal: The voters with the same state.
        differing: The voters with another state.
        not_comparable: The voters that run another program.
        missing: The voters that gave no digest.
        has_majority: Whether more than half of all voters have one state.
        is_in_majority: Whether this node has that state.
        is_split: Whether each of at least three voters gave a comparable digest, and no majority has one state.
    """

    finished_at: float
    index: int
    equal: tuple[NodeId, ...]
    differing: tuple[NodeId, ...]
    not_comparable: tuple[NodeId, ...]
    missing: tuple[NodeId, ...]
    has_majority: bool
    is_in_majority: bool
    is_split: bool

    @property
    def difference(self) -> str:
        """A clause for a message about this node, which names the voters in `differing`. Use it only if there are any."""
        nodes = ", ".join(map(str, self.differing))
        noun = "nodes" if len(self.differing) > 1 else "node"
        return f"its state after entry {self.index} differs from that of {noun} {nodes}"


def compare(
    index: int,
    me: NodeId,
    own: DigestAnswer,
    answers: Mapping[NodeId, DigestAnswer | None],
    voters: Collection[NodeId],
    now: float,
) -> Comparison:
    """Compare the digest of the node `me` with the answers of the other voters. None stands for no answer."""
    digests: dict[NodeId, str] = {}
    not_comparable: list[NodeId] = []
    missing: list[NodeId] = []
    for node in sorted(set(voters) - {me}):
        answer = answers.get(node)
        if answer is None:
            missing.append(node)
        elif answer.program != own.program:
            not_comparable.append(node)
        elif not answer.digest:
            missing.append(node)
        else:
            digests[node] = answer.digest
    count_by_digest = Counter(digests.values())
    if me in voters:
        count_by_digest[own.digest] += 1
    majority_digests = [digest for digest, count in count_by_digest.items() if 2 * count > len(voters)]  # at most one
    return Comparison(
        finished_at=now,
        index=index,
        equal=tuple(node for node, digest in digests.items() if digest == own.digest),
        differing=tuple(node for node, digest in digests.items() if digest != own.digest),
        not_comparable=tuple(not_comparable),
        missing=tuple(missing),
        has_majority=bool(majority_digests),
        is_in_majority=own.digest in majority_digests,
        is_split=len(voters) >= SPLIT_VOTERS_MIN and not (majority_digests or missing or not_comparable),
    )
