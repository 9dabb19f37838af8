"""Writes the record of a command that changes the cluster or its machines (`cluster/command_record.py`).

`Invocation.call` runs every command inside `recorded`, so no command has code for its record. `UnconfirmedChanges`
sees the command's changes, and decides when the record is written:

- A single action is recorded when it has ended. An election then has its leader, and a purge has made room.
- A run is recorded before its first change too, so that it shows if its process is killed.
- A permission to revert is recorded only beforehand, because the next entry would end it.

A record has a time limit of its own, and its failure is only a warning.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from typing import Final

import msgspec

from raft_engine.common.texts.wording import utc_text
from raftctl import signals
from raftctl.checks.trigger_rules import has_working_leader
from raftctl.client.progress import await_last_entry
from raftctl.client.unconfirmed_changes import operator_and_host
from raftctl.cluster.command_record import RECORDS_KEPT, UNFINISHED, CommandRecord, shortened
from raftctl.cluster.observation import Observation
from raftctl.command_table import reaches_cluster
from raftctl.config.settings import Engine
from raftctl.deadline import TRANSIENT_S, poll
from raftctl.errors import CtlError, ExitCode
from raftctl.session import Session

_LEADER_CHANGED: Final = frozenset({"not_leader", "no_leader", "transfer_in_progress"})
_DELETED_MAX: Final = 4
"""The most old records that one command deletes. It adds only one, so any excess shrinks."""


@contextmanager
def recorded(session: Session) -> Iterator[None]:
    """Record the command that runs in the block, if it changes something. Its JSON is printed afterwards."""
    recorder = _Recorder(session)
    session.changes.on_begin = recorder.begin
    session.output.holds_result = True
    outcome = "bug"
    try:
        yield
        outcome = "done" if session.exit_code == ExitCode.DONE else "incomplete"
    except CtlError as error:
        outcome = error.code
        raise
    except KeyboardInterrupt:
        outcome = "interrupted"
        raise
    finally:
        try:
            recorder.end(outcome)
        finally:
            session.output.write_held_result()


class _Recorder:
    """The record of one command."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._key = b""
        self._is_stored = False
        self._why_not_begun = ""

    def begin(self) -> None:
        """Record that the command's first change is about to begin. If that fails, `end` tries again."""
        session = self._session
        if not self._needs_record():
            return
        self._why_not_begun = self._store(UNFINISHED)
        if self._is_stored and session.changes.forbids_further_writes:
            # A member that acknowledges the record only after the change would undo that change too.
            with session.deadline.aside(2 * TRANSIENT_S), suppress(CtlError):
                await_last_entry(session.client.observe(), session.client.observe, TRANSIENT_S)

    def end(self, outcome: str) -> None:
        """Record the outcome, or say that the cluster lacks it."""
        session = self._session
        changes = session.changes
        had_nothing_to_do = outcome == "done" and session.output.has_reported_no_change
        has_changed = changes.is_notable and not had_nothing_to_do
        if not (has_changed or self._is_stored) or not self._needs_record():
            return
        signals.ignore_all()  # the outcome is known
        if changes.forbids_further_writes and has_changed:
            why_not = self._why_not_begun
        else:
            why_not = self._store(outcome)
        if why_not:
            what = "the result of this command" if self._is_stored else "this command"
            session.output.warn(f"the cluster has not recorded {what}, so {self._witness()} it: {why_not}")

    def _witness(self) -> str:
        is_run = bool(self._session.changes.run)
        if self._session.settings.engine is Engine.ETCD:
            return "only the run's journal has" if is_run else "the history lacks"
        return "only the run's journal and the nodes' audit logs have" if is_run else "only the node's audit log has"

    def _needs_record(self) -> bool:
        session = self._session
        return session.has_client and reaches_cluster(session.command)

    def _store(self, outcome: str) -> str:
        """Write the record. Return why the cluster has not taken it, if that is worth a warning."""
        client = self._session.client
        deadline = self._session.deadline
        limit_s = TRANSIENT_S if deadline.is_default else min(TRANSIENT_S, deadline.left_s)
        again = poll(limit_s - 1.0)  # the last attempt needs time too
        with deadline.aside(limit_s):
            # A new poll would wait for each silent node, so the leader of the last poll is tried first.
            if client.last_poll is not None and has_working_leader(client.last_poll):
                try:
                    return self._try_to_store(outcome, client.last_poll)
                except CtlError as error:
                    if error.code == "forbidden" and not client.last_poll.is_etcd:
                        return ""  # the role `write` changes only keys, which no audit log records either
                    if error.code == "writes_refused":
                        return error.message
            while True:
                try:
                    return self._try_to_store(outcome, client.observe())
                except CtlError as error:
                    if error.code not in _LEADER_CHANGED or not again():
                        return error.message

    def _try_to_store(self, outcome: str, observed: Observation) -> str:
        if not observed.statuses:
            return "no node answers"
        if not any(status.cluster_id for status in observed.statuses):  # the nodes are still empty
            return ""
        if observed.leader is None and observed.quorum.reached:
            raise CtlError("no_leader", "no node leads")
        if not has_working_leader(observed):
            return "no quorum takes writes"
        if observed.went_back_from:  # that is recognised by the revision, which a record would raise
            return "etcd has lost data"
        client = self._session.client
        record = self._record(outcome)
        self._key = self._key or (record.key_of_fix if self._session.flags.is_fix else record.key)
        # The list comes first, so that a node which cannot list the records gets none that nobody would delete.
        surplus = [] if self._is_stored else _surplus(client.record_revisions(), self._key)
        client.put_record(self._key, msgspec.to_builtins(record))
        self._is_stored = True
        with suppress(CtlError):  # the next command deletes them
            for key in surplus:
                client.delete_record(key)
        return ""

    def _record(self, outcome: str) -> CommandRecord:
        changes = self._session.changes
        return CommandRecord(
            invocation=changes.invocation_id,
            operator=shortened(operator_and_host()),
            command=shortened(changes.typed),
            began_at=changes.began_at,
            reason=shortened(self._session.flags.reason or changes.reason),
            run=shortened(changes.run),
            ended_at="" if outcome == UNFINISHED else utc_text(datetime.now(UTC)),
            outcome=outcome,
        )


def _surplus(rows: Iterable[tuple[bytes, bytes, int]], new_key: bytes) -> list[bytes]:
    """Return the keys of the records that a new one displaces. Their revisions give their age, whatever the clocks say."""
    oldest_first = [key for key, _value, _revision in sorted(rows, key=lambda row: row[2]) if key != new_key]
    return [*oldest_first, new_key][:-RECORDS_KEPT][:_DELETED_MAX]
