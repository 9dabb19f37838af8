"""Spares all voters but the leader the SHA-256 when their data is compared before a rebuild.

In a *quick comparison*, the leader computes a quick hash beside its digest. A witness verifies its data as usual, but
computes only the quick hash. It is offered the leader's two hashes, and adopts the digest if the quick hashes are equal.
The target reads nothing, unless a majority needs it as a witness.

This can only confirm the leader. A witness with another quick hash has no digest, and `source_check.py` then lets
every node compute one. A node that is not prepared computes its digest in any case.
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from typing import Final

from raftctl.cluster.models import DigestReply
from raftctl.errors import CtlError
from raftctl.runbook.framework import Run

_LATE_WITNESS_S: Final = 5.0
"""How long to wait for further witnesses after a majority has agreed. A slow node must not block its own replacement."""


class QuickComparison:
    """Prepares the nodes for one marker entry. `sides` has the side of each that takes part, and is empty without the leader.

    Args:
        is_allowed: If false, no node takes part.
    """

    def __init__(self, run: Run, *, is_allowed: bool) -> None:
        self._run = run
        self._is_allowed = is_allowed
        self.sides: dict[int, str] = {}

    def prepare(self, source: int, others: dict[int, str], *, keep_state: bool, early_copy: bool) -> None:
        """Prepare the leader, and then the other nodes, each as a `witness` or the `target`."""
        self._prepare(source, "source", is_quick=self._is_allowed, keep_state=keep_state, early_copy=early_copy)
        for node, side in others.items():
            self._prepare(node, side, is_quick=source in self.sides)

    def _prepare(self, node: int, side: str, *, is_quick: bool, keep_state: bool = False, early_copy: bool = False) -> None:
        engine = self._run.session.engine
        with suppress(CtlError):
            if is_quick and engine.prepare_quick_digest(node, side, keep_state=keep_state, early_copy=early_copy):
                self.sides[node] = side
                return
        if keep_state or side == "target":  # such a node still saves one read
            with suppress(CtlError):  # an unprepared node merely reads its data once more
                engine.prepare_digest(node, side, early_copy=early_copy)

    @property
    def _witnesses(self) -> list[int]:
        return [node for node, side in self.sides.items() if side == "witness"]

    def offer(self, of_source: DigestReply) -> None:
        """Offer the leader's digest to the witnesses. A witness that misses the offer has no digest."""
        if not of_source.quick_hash:  # another marker entry has used up the preparation
            return
        for node in self._witnesses:
            with suppress(CtlError):
                self._run.session.engine.offer_digest(node, of_source)

    def check_other_witnesses(self, index: int, asked: Collection[int]) -> None:
        """Check the witnesses that a majority did not need. One that differs learns of it only from a digest of its own.

        Raises:
            CtlError: `digest_not_available` if one of them has not adopted the leader's digest.
        """
        others = [node for node in self._witnesses if node not in asked]
        if not others:
            return
        for reply in self._run.client.digests(others, index, wait_s=_LATE_WITNESS_S).values():
            if isinstance(reply, CtlError) and reply.code == "digest_not_available":
                raise reply
