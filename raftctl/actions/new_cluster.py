"""Uploads a backup to an empty node, which begins a new cluster with it.

The node says how much it has, so an upload that was cut off goes on; once the cluster has begun, it
only says so.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import BinaryIO, Final

from raft_engine.common.progress import ProgressBar
from raftctl.cluster.models import Address, NewClusterReply, NodeStatus
from raftctl.cluster.observation import ALL_NODES, Observation
from raftctl.deadline import STARTED_WITHIN_S, Deadline
from raftctl.errors import CtlError, usage
from raftctl.session import Session
from raftctl.text import listed, node_list

_PART_BYTES: Final = 700 * 1024
"""The most that a node takes."""
_CHECKSUM_BYTES: Final = 32
_CHECK_WAIT_S: Final = 600.0
"""After the last part the node reads the whole backup and writes its state."""
_RETRY_S: Final = 0.5


def observe_members(session: Session, members: Mapping[int, Address]) -> Observation:
    """Poll all endpoints. Nodes that do not answer may have been started a moment ago, and get some
    time.

    Raises: CtlError: no node answers.
    """
    starting = Deadline(STARTED_WITHIN_S)
    is_noted = False
    while True:
        observed = session.client.observe(full_timeout_for=ALL_NODES)
        silent = [
            address.management
            for node, address in sorted(members.items())
            if observed.status(node) is None and not observed.is_misplaced(node)
        ]
        if not silent or starting.is_over or not session.deadline.again(every_s=0.5):
            return session.observe(full_timeout_for=ALL_NODES) if not observed.statuses else observed
        if not is_noted:
            session.output.note(f"waiting up to {STARTED_WITHIN_S:g} s for {listed(silent)}")
            is_noted = True


def check_members(observed: Observation, members: Mapping[int, Address], first: int) -> None:
    """Raises: CtlError: a node does not answer, or belongs to another cluster than the first
    one.
    """
    away = [report for node in sorted(members) if (report := observed.report(node)) is not None and report.is_misplaced]
    if away:
        hint = "start it with an empty data directory"
        raise CtlError(
            "refused", f"{away[0].management} {away[0].silence}; nothing was changed", hint=hint, rule_ids=["all-empty"]
        )
    silent = sorted(node for node in members if observed.status(node) is None)
    if silent:
        where = listed(members[node].management for node in silent)
        raise CtlError(
            "unreachable",
            f"{node_list(silent, 'does', 'do')} not answer at {where}; nothing was changed",
            hint="start it, empty",
        )
    ids = {status.node_id: status.cluster_id for status in observed.statuses}
    full = sorted(node for node in members if ids[node] not in {"", ids[first]})
    names = {status.cluster for status in observed.statuses}
    if full or len(names) > 1:
        why = (
            node_list(full, "has data", "have data")
            if full
            else f"the nodes are set up for different clusters: {listed(sorted(names))}"
        )
        hint = "start it with an empty data directory" if full else "set the same cluster in every node.toml"
        raise CtlError(
            "refused", f"{why}; nothing was changed", hint=hint, rule_ids=["all-empty" if full else "same-cluster"]
        )


class BackupUpload:
    """One backup for one node."""

    def __init__(self, session: Session, file: Path, node: int) -> None:
        self._session = session
        self._file = file
        self._node = node

    def run(self) -> NodeStatus:
        """Return the leader of the new cluster, once there is one. Raises: CtlError."""
        with self._file.open("rb") as file:
            cluster_id = self._send(file)
        while True:
            leader = self._session.observe().leader
            if leader is not None and leader.cluster_id == cluster_id:
                self._session.changes.seen()
                return leader
            if not self._session.deadline.again():
                raise CtlError(
                    "not_observed", f"node {self._node} has the backup, but does not lead yet", hint="see: raftctl status"
                )

    def _send(self, file: BinaryIO) -> str:
        size = file.seek(0, 2)
        if size <= _CHECKSUM_BYTES:
            raise usage(f"{self._file} changed meanwhile")
        file.seek(-_CHECKSUM_BYTES, 2)
        checksum, offset, data = file.read(), 0, b""
        output = self._session.output
        quiet = self._session.flags.quiet or not output.for_people
        with ProgressBar(quiet=quiet, color=output.colors_stderr, title="sending the backup") as bar:
            while True:
                reply = self._part(checksum, size, offset, data)
                if reply.cluster_id is not None:
                    return reply.cluster_id
                offset = reply.received_bytes
                if offset:
                    bar.update(offset, size, "bytes")
                file.seek(offset)
                data = file.read(_PART_BYTES)

    def _part(self, checksum: bytes, size: int, offset: int, data: bytes) -> NewClusterReply:
        """Send a part, again while the node does not answer: it knows what it has."""
        is_last = offset + len(data) == size
        while True:
            try:
                return self._session.client.begin_with_backup(
                    self._node,
                    checksum=checksum,
                    size_bytes=size,
                    offset=offset,
                    data=data,
                    wait_s=_CHECK_WAIT_S if is_last else 0.0,
                )
            except CtlError as error:
                if not error.is_transient or not self._session.deadline.again(_RETRY_S):
                    raise
