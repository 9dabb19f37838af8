"""The one place that knows what is wrong with a node's state machine, and tells the engine.

    finding                                          source                     fitness
    data fail their checksum                         the store's `KnownDamage`  DAMAGED
    the disk fails to read data                      the store's `KnownDamage`  DAMAGED
    the next entry needs such data                   the apply worker           HALTED
    the state differs from that of the majority      the scrub                  UNTRUSTED
    the directory was copied from a running node     the start of the engine    UNTRUSTED

`core/damage.py` has the consequences. The findings are also kept in the *note*, a file beside the state
machine's data. So a restart does not forget them, and whatever replaces that data also removes them.

Damage is *proven* if data fail their checksum, or the state differs from that of the majority. A failed
read proves nothing about the data, so it is not kept in the note, and has an alarm of its own.

`Scrub.examine` restarts a halted node's engine only after it has read the whole state without an error, because a restart
that failed would cost the cluster that vote. If the application passed its state machine as an object instead of a
factory, the node stays halted, because that object may hold part of a batch.

Other modules act on the findings as follows:

- A damaged node takes no full snapshot, because that would replace its last intact one.
- A damaged leader chooses its successor itself, because only the leader knows the fitness of all
  voters.
- A client's read that is refused because of damage gets the code `recovering`, because
  clients answer that code by trying another node.

`scrub.py` explains how the nodes compare their states. Each node judges only itself there, so a damaged
leader cannot blame a healthy node.
"""

from __future__ import annotations

import asyncio
import logging
import threading
from contextlib import suppress
from shlex import quote
from typing import Final

import msgspec

from raft_engine.kv.known_damage import KnownDamage
from raft_engine.lifecycle.retries import is_disk_full
from raft_engine.runtime.loop import EngineLoop
from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.storage.directory.state_note import make_markers, mark_damage, read_note, write_note
from raft_engine.types.damage import Damage, Fitness
from raft_engine.types.hints import Hint, run
from raft_engine.types.metrics import Alarm, RaftMetrics

UNVERIFIED: Final = (
    "its data directory was copied from a running node, and its state has not been compared with the other voters yet"
)
NO_SOUND_NODE_HINT: Final = Hint(
    "no intact voter can take over: if an intact voter is stopped, start it",
    "otherwise wipe no node, and save the intact keys of each: docs/disaster.md#every-copy-is-damaged",
)
LASTING_S: Final = 60.0
"""How long reads must keep failing before a rebuild is advised."""
_NO_DIFFERENCE: Final = ""

logger = logging.getLogger("raft_engine.node")


class DamageWatch:
    """The findings about the state machine of one running engine. Used on the engine's event loop.

    Args:
        known: What the store's reads have found: a wrong checksum or a disk error. Its `reason` is empty if neither.
        is_copy: Whether the data directory was copied from a running node.
        may_blame: Whether a different digest proves damage. If not, no difference is recorded, and
            one that 0.4.0 has stored is removed.

    Attributes:
        note: The current findings, in the form in which they are stored. Its field `differs` describes
            the difference from the majority's state, and is empty if none is known.
        is_halted: Whether the state machine applies no more entries.
        in_doubt: Set while the node is halted, or while reads have failed without proving damage.
            `Scrub.examine` waits for this event, and then reads the state again.
    """

    def __init__(self, engine: EngineLoop, known: KnownDamage, data_dir: DataDir, *, is_copy: bool, may_blame: bool) -> None:
        self._engine = engine
        self._read_findings = known
        self.may_blame = may_blame
        self._directory = data_dir.state_machine_path
        with suppress(OSError):  # a store in memory has no directory yet, and the markers need one
            self._directory.mkdir(mode=0o700, exist_ok=True)
        self._snapshots = data_dir.snapshots
        self._loop = asyncio.get_running_loop()
        self.is_halted = False
        self.in_doubt = asyncio.Event()
        self._doubted_since = self._loop.time()
        self._note_file_lock = threading.Lock()
        self._note_on_disk = read_note(self._directory)
        """Lags behind `note` until `store` has run."""
        self.note = msgspec.structs.replace(self._note_on_disk, is_copy=is_copy or self._note_on_disk.is_copy)
        self._start_watching()
        # Store `is_copy` at once. `DataDir.confirm_copy` may remove that fact from the identity file before the
        # state is compared, and a restart then finds it only in the note.
        self.store()
        self._engine._threads.run(self._make_markers, lambda _: None)  # noqa: SLF001 (these threads end before a wipe)

    def _make_markers(self) -> None:
        with self._note_file_lock, suppress(OSError):  # the next start or the next note tries again
            make_markers(self._directory)

    def _start_watching(self) -> None:
        """Restore the findings of the note, subscribe to new findings, and tell the engine."""
        if self.note.reason:
            self._read_findings.record(self.note.reason)
        self._read_findings.watch(self._update_soon)
        self._engine.apply_worker.damage_listener = self  # for `halt_unless_only_voter` and `state_replaced`
        proven_difference = self.note.differs if self.may_blame else _NO_DIFFERENCE
        self._update(differs=proven_difference)

    @property
    def damage(self) -> Damage | None:
        """The worst finding, or None if the state machine is intact. `UNTRUSTED` is the worst, and `DAMAGED` the mildest."""
        if self.note.differs:
            return Damage(Fitness.UNTRUSTED, self.note.differs)
        has_read_finding = bool(self._read_findings.reason)
        if self.note.is_copy:
            return Damage(Fitness.UNTRUSTED, self._describe_read_finding() if has_read_finding else UNVERIFIED)
        if self.is_halted:
            return Damage(Fitness.HALTED, f"{self._describe_read_finding()}; it applies no more entries")
        if has_read_finding:
            return Damage(Fitness.DAMAGED, self._describe_read_finding())
        return None

    def _describe_read_finding(self) -> str:
        condition = "is damaged" if self._read_findings.is_proven else "cannot be read"
        return f"its state machine {condition}: {self._read_findings.reason}"

    @property
    def is_proven(self) -> bool:
        """Whether the state is known to be altered."""
        return self._read_findings.is_proven or bool(self.note.differs)

    def alarms(self) -> tuple[Alarm, ...]:
        """Return the alarm `state_damaged` or `state_unreadable`, with the repair that works in this cluster."""
        damage = self.damage
        if damage is None:
            return ()
        is_merely_unverified = damage.why == UNVERIFIED  # a copy without any other finding
        if is_merely_unverified:  # `Scrub.alarms` reports a copy that cannot be verified
            return ()
        metrics = self._engine.watch.current()
        node_id = metrics.me.node_id
        hint = self._repair_hint(metrics)
        service = "is out of service" if metrics.out_of_service else "serves only the keys that it can verify"
        code = "state_damaged" if self.is_proven else "state_unreadable"
        return (Alarm(code, f"node {node_id} {service}: {damage.why}", hint, node_id),)

    def _repair_hint(self, metrics: RaftMetrics) -> str:
        """Return the repair that the alarm advises.

        A read error may be transient, so at first no repair is advised. The usual repair rebuilds the node from
        the others. Where that is impossible, the node can rebuild its state from its own snapshot and log. That
        needs a full snapshot: a point only refers to the damaged database.
        """
        reads_keep_failing = self.in_doubt.is_set() and self._loop.time() - self._doubted_since >= LASTING_S
        if not self.is_proven and not reads_keep_failing:
            return "check the disk and the kernel log; the node serves again by itself when its disk can be read"
        if _can_rebuild_from_others(metrics):
            return Hint(run("rebuild this node from the others", "raftctl rejoin-node", metrics.me.node_id))
        newest = self._snapshots.newest()
        if newest is not None and newest.is_point:
            return NO_SOUND_NODE_HINT
        return f"stop this node, move {quote(str(self._directory))} away and start it: its snapshot and log have every write"

    # -- findings ----------------------------------------------------------------------------------

    def blame(self, description: str) -> None:
        """Record that a comparison has found the state to differ from that of the other nodes.

        The state has been compared, so it is no longer an unverified copy. If digests prove nothing
        (`may_blame` is false), the note is left without any difference.
        """
        proven_difference = description if self.may_blame else _NO_DIFFERENCE
        self._update(differs=proven_difference, is_copy=False)

    def acquit(self, damage_count_at_start: int, *, equals_majority: bool) -> None:
        """Clear the findings that a complete read of the state, and the comparison of its digest,
        have disproved.

        Args:
            damage_count_at_start: How often the store had recorded damage when that read began.
                If it has recorded more since, the read may have missed that damage, and the record stays.
            equals_majority: Whether a majority of the voters has the same state.
        """
        if not self.is_halted:  # a halted node keeps the finding that says why it has halted
            self._read_findings.clear(damage_count_at_start)
        remaining_difference = _NO_DIFFERENCE if equals_majority else self.note.differs
        self._update(is_copy=False, differs=remaining_difference)

    def record_split(self, index: int) -> None:
        """Record the entry after which no majority had one state, or 0. That is no damage, so the node stays in service."""
        self._update(split_at=index)

    def halt_unless_only_voter(self, error: BaseException) -> bool:
        """Record the error with which applying has stopped, and halt the node unless it is the only voter.

        Return whether the node has halted. If so, its engine goes on voting; otherwise the engine fails.
        """
        self._read_findings.record_error(error)
        metrics = self._engine.watch.current()
        is_only_voter = metrics.membership.membership.voters() == {metrics.me}
        self.is_halted = not is_only_voter
        self._update_soon()
        return self.is_halted

    def state_replaced(self) -> None:
        """Forget the findings about a state that a leader's snapshot has replaced.

        The state machine has cleared `KnownDamage` itself. A read may since have found damage in the new state.
        """
        self.is_halted = False
        self._update(differs=_NO_DIFFERENCE, is_copy=False)

    def _update_soon(self) -> None:
        with suppress(RuntimeError):  # the event loop is closed
            self._loop.call_soon_threadsafe(self._update)

    def _update(self, **changes: object) -> None:
        """Set the fields `changes` of the note, tell the engine about the findings, and let a thread store the note."""
        if self._engine.is_over:
            return
        proven_reason = self._read_findings.reason if self._read_findings.is_proven else ""
        self.note = msgspec.structs.replace(self.note, reason=proven_reason, **changes)
        self._update_doubt()
        self._engine.set_damage(self.damage)
        self._store_in_thread()

    def _store_in_thread(self) -> None:
        # If the note changes from A to B and back while a thread writes B, it equals `_note_on_disk` but must be written.
        is_being_replaced = self._note_file_lock.locked()
        if is_being_replaced or self.note != self._note_on_disk:
            self._engine._threads.run(self.store, lambda _: None)  # noqa: SLF001 (these threads end before a wipe)

    def _update_doubt(self) -> None:
        """Set or clear the event `in_doubt`, and remember when the doubt began."""
        has_unproven_finding = bool(self._read_findings.reason) and not self._read_findings.is_proven
        is_in_doubt = self.is_halted or has_unproven_finding
        if not is_in_doubt:
            self.in_doubt.clear()
        elif not self.in_doubt.is_set():
            self.in_doubt.set()
            self._doubted_since = self._loop.time()

    def store(self) -> None:
        """Store the note if it has changed. Blocks; may be called in any thread."""
        with self._note_file_lock:
            note = self.note
            try:
                if note != self._note_on_disk:
                    write_note(self._directory, note)
                    self._note_on_disk = note
                    with suppress(OSError):
                        make_markers(self._directory)
            except OSError as error:
                logger.warning("the record of the damage cannot be stored in %s: %s", self._directory, error)
                if note.reason or note.differs:  # neither the next engine nor a purge may take the state for intact
                    with suppress(OSError):
                        mark_damage(self._directory, note)
                    self._note_on_disk = read_note(self._directory)

    def store_before_purge(self) -> None:
        """If a full disk has ended the engine, store the findings that came too late for its threads. Blocks."""
        if not is_disk_full(self._engine.fatal):
            return
        if self._read_findings.is_proven:
            self.note = msgspec.structs.replace(self.note, reason=self._read_findings.reason)
        self.store()

    def outlasts_restart(self) -> bool:
        """Try once more to store the note, and return whether it is stored. Blocks."""
        self.store()
        return self.note == self._note_on_disk


def _can_rebuild_from_others(metrics: RaftMetrics) -> bool:
    """Return whether `raftctl rejoin-node` can repair this damaged node."""
    node_id = metrics.me.node_id
    membership = metrics.membership.membership
    # A damaged leader hands over as soon as a fitter voter is ready. If it leads without a transfer, none is.
    has_no_successor = metrics.leader == node_id and metrics.transfer_to is None
    may_rejoin = membership.allows_rejoin or node_id not in membership.voter_ids()
    return may_rejoin and not has_no_successor
