"""What a member reports while no engine runs: the last metrics, and why the engine has ended or cannot start."""

from __future__ import annotations

import logging

import msgspec

from raft_engine.common.system.threads import in_thread
from raft_engine.errors import Damaged, RaftError
from raft_engine.lifecycle.full_disk import FullDisk, measure
from raft_engine.lifecycle.retries import is_disk_full
from raft_engine.runtime.fatal_error import failure_alarm
from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.storage.recovery_hints import for_stopped_engine, name_node, with_hint
from raft_engine.types.ids import PeerId
from raft_engine.types.log_id import BEFORE_LOG
from raft_engine.types.membership import StoredMembership
from raft_engine.types.metrics import Alarm, RaftMetrics, ServerState

logger = logging.getLogger("raft_engine.node")


class StoppedEngine:
    """The record that the last engine, or the last failed start, has left.

    Attributes:
        metrics: The last metrics. They are None until an engine has ended, or `read_metrics` was called.
        error: Why the engine failed, or could not start again.
        full_disk: The state of the files, if only a full disk keeps the engine from running.
        rebuild_alarm: The alarm about the damage that made the last start fail, until the files are replaced.
    """

    def __init__(self, data_dir: DataDir) -> None:
        self._data_dir = data_dir
        self.metrics: RaftMetrics | None = None
        self.error: Exception | None = None
        self.full_disk: FullDisk | None = None
        self.rebuild_alarm: Alarm | None = None

    async def read_metrics(self, me: PeerId) -> None:
        """Take the metrics from the hard state, because no engine has run."""
        await in_thread(self._data_dir.check_vote)
        stored = await in_thread(self._data_dir.stored_hard_state)
        self.metrics = RaftMetrics(me, ServerState.SHUTDOWN, stored.vote.term, stored.vote, recovery=stored.recovery)

    async def note_moved_data(self, *, is_wiped: bool) -> None:
        """Update the record after a wipe, or after a wipe was undone."""
        self.rebuild_alarm = None
        if self.metrics is None:
            return
        stored = await in_thread(self._data_dir.stored_hard_state)
        self.metrics = msgspec.structs.replace(self.metrics, recovery=stored.recovery)  # the latest barrier of all wipes
        if is_wiped:
            self.metrics = msgspec.structs.replace(
                self.metrics,
                last_log=BEFORE_LOG,
                committed=BEFORE_LOG,
                applied=BEFORE_LOG,
                snapshot=BEFORE_LOG,
                purged=BEFORE_LOG,
                membership=StoredMembership(),
                committed_membership=StoredMembership(),
            )

    async def note_if_disk_full(self, error: Exception | None) -> None:
        """Set `full_disk` after the engine or its start has failed with this error."""
        if self.metrics is None or not is_disk_full(error):
            self.full_disk = None
            return
        self.full_disk = self.full_disk or FullDisk()
        self.full_disk = await in_thread(measure, self._data_dir.path)
        self.metrics = self.full_disk.correct(self.metrics)

    def note_if_rebuildable(self, error: RaftError) -> Damaged | None:
        """If a rebuild repairs this error, set `rebuild_alarm`, and return a copy of the error whose hint says how."""
        if not isinstance(error, Damaged):
            return None
        node_id = self._data_dir.identity.node_id
        hint = for_stopped_engine(error.hint, node_id, self._data_dir.path)
        if hint is None:
            return None
        damage = with_hint(error, hint)
        detail = f"the engine of node {node_id} cannot start from its files: {damage.detail}"
        self.rebuild_alarm = Alarm("cannot_start", detail, damage.hint, node_id)
        return damage

    def report_failure(self, error: Exception) -> None:
        """Log the error of a start, and show the member as failed."""
        self._report(error, failure=error)

    def report_damage(self, damage: Exception) -> None:
        """Log the damage, and show the member as merely stopped, because `rebuild_alarm` describes the damage."""
        self._report(damage, failure=None)

    def _report(self, error: Exception, *, failure: Exception | None) -> None:
        """Replace the error and the alarms that the last engine or start has left in the member's status."""
        name_node(error, self._data_dir.identity.node_id)
        logger.critical("the engine cannot start: %s", error)
        assert self.metrics is not None, "an engine has ended, or `read_metrics` has run"
        self.error = failure
        alarms = () if failure is None else (failure_alarm(failure),)
        self.metrics = msgspec.structs.replace(self.metrics, alarms=alarms)
