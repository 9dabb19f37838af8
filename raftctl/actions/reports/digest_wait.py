"""Waits for the digests of nodes, for as long as the nodes make progress in reading their data."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from raftctl.cluster.models import DigestReply
from raftctl.errors import CtlError
from raftctl.session import Session

_LAST_TRY_S: Final = 10.0
"""A node is not asked again with less time left than this, because a timeout would then hide that it is reading."""


def await_digests(
    session: Session, nodes: Sequence[int], at: int | None, wait_s: float
) -> dict[int, DigestReply | CtlError]:
    """Return the digest or the error of each node, at the marker entry `at` or else of its current state.

    Each request waits for up to `wait_s`. A node that is still reading is then asked again, and a default
    time limit begins anew.
    """
    deadline = session.deadline
    answers = dict(session.client.digests(nodes, at, wait_s=wait_s))
    while reading := {node: one for node, one in answers.items() if isinstance(one, CtlError) and one.is_still_reading}:
        deadline.restart_if_default()
        if deadline.left_s < _LAST_TRY_S or not deadline.again():
            break
        session.output.note(f"{next(iter(reading.values())).message}; still waiting")
        # The nodes may be reading different entries. Those that are asked later go on reading meanwhile.
        for node, timeout in reading.items():
            if deadline.left_s >= _LAST_TRY_S:
                answers[node] = _ask_again(session, node, at, timeout, deadline.server_wait_s(wait_s))
                deadline.restart_if_default()
    return answers


def _ask_again(session: Session, node: int, at: int | None, timeout: CtlError, wait_s: float) -> DigestReply | CtlError:
    index = timeout.measured.get("index")
    if at is None and isinstance(index, int):
        return session.engine.resume_digest(node, index, wait_s=wait_s)
    return session.client.digests([node], at, wait_s=wait_s)[node]
