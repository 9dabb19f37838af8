"""Reads the whole state machine regularly, and compares its digest with those of the voters.

The problem: checksums find altered bytes, but only when the bytes are read. They cannot find old
pages, torn copies, foreign files, or a state machine that is not deterministic.

The simple answer is that every node computes a digest now and then. That answer fails because the
nodes are at different entries, so even correct nodes have different digests. Stopping the writes
for the comparison is not acceptable, and a mark on every timer would make an idle cluster write for
ever.

So a round compares the states after one entry. Any node whose round is due begins it:

    the log is idle    The node reads its state, and asks the voters for their digests at that entry.
                       The question makes the voters read their states. Nothing is written.
    the log grows      The leader appends a mark, at which every node reads its state.

A mark is a log entry that changes no data. Each node that has read its state asks the voters for their
digests, and judges only itself. `raftctl verify digest` begins a round as well.

The question for a digest is part of the request for a member's status.

A *copy* is a node whose data directory was copied from a running node. It serves no requests until a
round has verified its state.

A node leaves service only if its digest proves damage. The bytes of an application's own snapshot
may differ for equal states, so there a difference only raises an alarm. `damage.may_blame` is false in that case.

The voters of a replicated class are *split* if all have given a digest, and no majority agrees. Each node that sees
this refuses the application's linearizable reads, until it is in a majority again. It stays in service otherwise: the
repair needs a leader, raftctl's keys and ready nodes, and a command or a deploy may be what ends the split.

Each round also checks that no log segment was removed or cut short.

A node that is halted, or whose disk has failed a read, does not wait for a round: see `Scrub.examine`.

Rounds take a fixed small share of the time, so a small state is compared often. The time and the
duration of the last clean read are kept in a file, so a restart does not postpone the next round.
Source: etcd's periodic corruption check; CockroachDB's consistency checker; ZFS `scrub`.
"""

from __future__ import annotations

import asyncio
import enum
import logging
import math
import random
import time
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, Protocol

import msgspec

from raft_engine.api.raft import Raft
from raft_engine.common.programs import (
    ENCODING_CAUSE,
    SUPPLY_DIGEST,
    differing_parts,
    hashes_own_snapshot,
    in_parts,
    is_replicated_class,
)
from raft_engine.common.system.threads import in_thread
from raft_engine.errors import Damaged, RaftError
from raft_engine.kv.digests import MARK_DATA, Digest
from raft_engine.kv.disk.disk_store import DiskStore
from raft_engine.kv.store import KeyValueStore
from raft_engine.lifecycle.member import Member
from raft_engine.server.damage_watch import UNVERIFIED, DamageWatch
from raft_engine.storage.directory.data_dir import SCRUB_FILE, DataDir
from raft_engine.storage.files import FILE_MODE
from raft_engine.storage.identity import Copied
from raft_engine.types.comparison import SPLIT_VOTERS_MIN, Comparison, DigestAnswer, compare
from raft_engine.types.hints import Hint, HintStep, run
from raft_engine.types.ids import NodeId
from raft_engine.types.membership import NodeAddress
from raft_engine.types.metrics import Alarm
from raft_engine.types.outcomes import Refusal, RefusalCode
from raft_engine.types.unreadable import UNREADABLE

PAUSE_PER_READ: Final = 1000
"""The pause between two rounds, in multiples of the duration of a read."""
USUAL_READ_BYTES_PER_S: Final = 100e6
"""The speed from which the duration of a read is estimated, if the node has not measured it."""
PAUSE_PER_FAILED_READ: Final = 4
"""The additional pause after an examination has failed, in multiples of its duration."""
PAUSE_MIN_S: Final = 60.0
"""The shortest pause between two rounds. It also limits how long a node that has just started waits
before an overdue round.
"""
SHARE_OF_PAUSE: Final = (0.8, 0.95)
"""The range of a random factor for the pause. A round begins early so that it ends in time, and
begins at a different moment on each node.
"""
_SHARE_AFTER_START: Final = min(SHARE_OF_PAUSE)
"""The share of the shortest pause for which an overdue round waits after a start."""
IDLE_S: Final = 0.5
"""The log counts as idle if it does not grow for this time."""
_POLL_WAIT_MIN_S: Final = 0.05
_POLL_WAIT_MAX_S: Final = 5.0
"""The wait for a voter that is still reading doubles from the minimum up to this length."""
_MARK_WAIT_MIN_S: Final = 5.0
"""A requested mark counts as lost when the next round is due, but not before this time has passed."""
_SLOW_VOTER_WAIT_S: Final = 1.0
"""Once a majority agrees, a node stops asking the other voters when its wait has grown to this length."""
DIGESTS_MAX: Final = 8
"""How many of its latest digests a node keeps for the questions of other nodes."""
AFTER_A_DEPLOY: Final = "if a deploy changed what a command stores, the majority may be wrong, so check its data first"
_SPLIT: Final = "no majority of the voters is known to have this node's state"
_REFUSED_WHILE_SPLIT: Final = Refusal(
    RefusalCode.RECOVERING,
    f"reads are refused, because {_SPLIT} (alarm state_differs)",
    hint=Hint(run("an operator must choose the data to keep", "raftctl doctor")),
)
NEW_MARK: Final = 0
"""A value that a question carries in place of an index. It asks the leader to append a mark."""

Ask = Callable[[NodeId, NodeAddress, int], Awaitable[bytes]]
"""A function that sends a member the index of an entry, and returns the result of that member's
`Scrub.answer`.
"""

_decode_answer: Callable[[bytes], DigestAnswer | None] = msgspec.json.Decoder(DigestAnswer | None).decode
"""A node whose engine is stopped answers with null."""

logger = logging.getLogger("raft_engine.node")


class ProgramIdentity(Protocol):
    """Tells which code a state machine runs. The answers may change while the members are upgraded."""

    @property
    def program(self) -> str:
        """The name and version of the state machine. Only the digests of equal programs are compared."""

    @property
    def version(self) -> str:
        """The version of the application. If digests differ between versions, no node is blamed, but an alarm is raised."""


class _Verdict(enum.Enum):
    """What a comparison says about this node's own state."""

    CONFIRMED = enum.auto()
    WRONG = enum.auto()
    EXPLAINED_BY_DEPLOY = enum.auto()
    UNDECIDED = enum.auto()


class Scrub:
    """The scrub rounds of one running engine. The scrub runs on the engine's event loop, and ends
    with the engine.

    The rounds are a chain of tasks, of which only `_step` is current. Each step ends by starting the next:

        step                   what it does                             next step
        `_begin_after`         pauses, then begins to read the state    `_finish_or_repeat`
        `_finish_or_repeat`    compares the digests                     `_begin_after`, or `_repeat_with_mark`
        `_repeat_with_mark`    tries again for a voter that was late    `_finish`
        `_finish`              compares the digests                     `_begin_after`

    A mark or another node's question may begin a read at any time. `_join_round` then cancels the
    current step, and continues with `_finish`. That also holds for a mark that this node has asked for.

    Args:
        interval_s: The longest time between two rounds. With 0, the node is not compared with other
            nodes, and reads its state only to clear an alarm.
        machine: Names the state machine.

    Attributes:
        damage: What is known to be wrong with the state machine.
        last: The result of the last round whose read succeeded, or None.
    """

    def __init__(
        self, raft: Raft, store: KeyValueStore, data_dir: DataDir, ask: Ask, interval_s: float, machine: ProgramIdentity
    ) -> None:
        self._raft = raft
        self._store = store
        self._data_dir = data_dir
        self._machine = machine
        self._ask = ask
        self._interval_s = interval_s
        self._compares_with_voters = interval_s != 0
        self._loop = asyncio.get_running_loop()

        # What the rounds have found.
        self.damage = self._watch_damage()
        if not self._compares_with_voters:  # the operator's way out, if the digests mislead
            self.damage.record_split(0)
        self.last: Comparison | None = None
        self._digests: dict[int, Digest] = {}
        """The latest digests by index, oldest first."""
        self._disagreement = ""
        """The text of the alarm `state_differs`, or "" while there is no such alarm."""
        self._unverified_rounds = 0
        """How many rounds have ended without verifying a copied directory, or without ending a split."""

        # The schedule.
        self._stamp = data_dir.state_machine_path / SCRUB_FILE
        """The file that records when the last clean read ended, and how long it took."""
        age_s, read_s = _read_stamp(self._stamp)
        self._read_took_s = read_s
        """How long the last clean read took or would have taken, or 0 if that is not known."""
        first_pause_s = self._first_pause_s(age_s)
        due_in_s = 0 if self._has_finding or self._is_split else first_pause_s
        self._step = asyncio.create_task(self._begin_after(due_in_s), name="raft-scrub")
        self._engine_end = asyncio.create_task(raft.wait_over(), name="raft-scrub-end")
        self._engine_end.add_done_callback(lambda _: self._step.cancel())
        store.watch_marks(self._on_mark)

    def _watch_damage(self) -> DamageWatch:
        """Begin to collect the findings about the state machine. They are stored once more when the engine has stopped."""
        watch = DamageWatch(
            self._raft._loop,  # noqa: SLF001 (not for applications)
            self._store.known_damage,
            self._data_dir,
            is_copy=self._interval_s > 0 and self._data_dir.identity.copied is Copied.RUNNING,
            may_blame=not hashes_own_snapshot(self._machine.program),
        )
        self._raft.owns(watch.store)
        return watch

    @property
    def _has_finding(self) -> bool:
        """Whether the state is damaged, unreadable, different from the majority's, or an unverified copy."""
        return self.damage.damage is not None

    @property
    def _is_unverified_copy(self) -> bool:
        return self.damage.note.is_copy

    @property
    def _is_split(self) -> bool:
        return self.damage.note.split_at != 0

    @property
    def read_refusal(self) -> Refusal | None:
        """Why the application may not read this node's state linearizably, or None if it may."""
        return _REFUSED_WHILE_SPLIT if self._is_split else None

    def alarms(self) -> tuple[Alarm, ...]:
        """Return the most serious alarm about the state of this node, if there is one."""
        damage_alarms = self.damage.alarms()
        node_id = self._raft.node_id
        if damage_alarms:
            return damage_alarms
        if self._is_unverified_copy and self._unverified_rounds:
            hint = Hint(
                "start the other voters (one voter with the same state is enough)",
                run("or rebuild this node", "raftctl rejoin-node", node_id),
            )
            return (Alarm("state_unverified", f"node {node_id} is out of service: {UNVERIFIED}", hint, node_id),)
        if not self._disagreement and not self._is_split:
            return ()
        compare_nodes = run("compare the nodes with", "raftctl verify digest") if self.damage.may_blame else SUPPLY_DIGEST
        causes = Hint(
            "one cause is a deploy that changed what a command stores, even in a new field",
            "another is a state machine that uses clocks, random numbers or local files",
        )
        if not self._is_split:
            return (Alarm("state_differs", self._disagreement, Hint(compare_nodes, causes), node_id),)
        detail = f"node {node_id} refuses reads: {self._disagreement or _SPLIT}"
        return (Alarm("state_differs", detail, Hint(causes, *self._steps_to_keep_own_state(), compare_nodes), node_id),)

    def _steps_to_keep_own_state(self) -> list[HintStep]:
        """Return the commands that end a split by giving all voters this node's state, if the last round can tell them.

        The snapshot and the purge make the leader send its state. From its log, a rebuilt node would compute another one.
        """
        node_id, voters = self._raft.node_id, self._raft.voter_ids
        if self.last is None or not self.last.is_split or node_id not in voters:
            return []
        lacking_for_majority = len(voters) // 2 - len(self.last.equal)
        steps = [
            HintStep("remove the cause, and choose one node whose data replaces that of the others"),
            run(f"to keep the data of node {node_id}", "raftctl trigger snapshot --node", node_id),
            run("then", "raftctl purge-log --upto 1 --node", node_id),
            run("then", "raftctl trigger transfer-leader --to", node_id),
        ]
        for position, other in enumerate(self.last.differing):
            override = ""
            if position < lacking_for_majority:
                override = "--override source-agrees"
            elif other != self.last.differing[-1]:  # the nodes that are left are outvoted by now, and out of service
                override = "--override others-healthy"
            steps.append(run("then", f"raftctl rejoin-node {other} {override}"))
        return steps

    # -- answering other nodes ---------------------------------------------------------------------

    async def answer(self, index: int) -> bytes:
        """Return the `DigestAnswer` for an entry as JSON. If that entry is the last applied entry,
        begin to read the state.
        """
        if not self._compares_with_voters:
            return msgspec.json.encode(DigestAnswer())
        if index == NEW_MARK:
            program = self._machine.program
            is_appended = await self._append_mark()
            return msgspec.json.encode(DigestAnswer(program, is_coming=is_appended))
        if self._store.last_applied.index == index and self._digest_at(index) is None:
            self._join_round(await self._begin_read())
        return msgspec.json.encode(self._answer_about(index))

    def _answer_about(self, index: int) -> DigestAnswer:
        """Return this node's digest after an entry, or say whether the digest is still to come."""
        digest = self._digest_at(index)
        if digest is None:
            will_reach_entry = self._store.last_applied.index < index and not self.damage.is_halted
            return DigestAnswer(
                self._machine.program, is_coming=will_reach_entry, has_passed=self._store.last_applied.index > index
            )
        if not digest.is_over:
            return DigestAnswer(self._machine.program, is_coming=True)
        value = "" if digest.value.exception() else digest.value.result()
        return DigestAnswer(self._machine.program, value, parts=digest.parts, version=self._machine.version)

    def _digest_at(self, index: int) -> Digest | None:
        digest = self._digests.get(index)
        return None if digest is None or digest.value.cancelled() else digest

    # -- beginning a round -------------------------------------------------------------------------

    def _first_pause_s(self, age_s: float) -> float:
        """Return the pause before the first round, given the age of the last clean read.

        The pause that began before the restart continues. With a pause of 600 s and a read that is 200 s old, the
        round begins after 400 s. If the read is 900 s old, the round is overdue, but still waits for 48 s.
        """
        rest_of_pause_s = self._draw_pause_s() - age_s
        wait_after_start_s = min(PAUSE_MIN_S, self._draw_pause_s()) * _SHARE_AFTER_START
        return max(rest_of_pause_s, wait_after_start_s)

    def _draw_pause_s(self) -> float:
        """Return a randomised pause before the next round, or infinity if no round is wanted."""
        if not self._wants_rounds:
            return math.inf
        pause_s = self._usual_pause_s()
        if self._is_unverified_copy or self._is_split:
            # The node serves no reads until a round succeeds, so it retries early, and backs off after each failure.
            backoff_s = (IDLE_S + self._read_took_s) * 2 ** min(self._unverified_rounds, 10)
            pause_s = min(pause_s, backoff_s)
        if self._compares_with_voters:
            pause_s = min(pause_s, self._interval_s)
        return pause_s * random.SystemRandom().uniform(*SHARE_OF_PAUSE)

    @property
    def _wants_rounds(self) -> bool:
        """Whether regular rounds are switched on, or there is an alarm that a round may clear."""
        return self._compares_with_voters or self._has_finding

    def _usual_pause_s(self) -> float:
        """Return the pause with which reading takes its fixed share of the time."""
        return max(PAUSE_MIN_S, PAUSE_PER_READ * self._read_took_s)

    def _continue_with(self, work: Coroutine[Any, Any, None]) -> None:
        """Make `work` the current step. The previous step is cancelled, unless it is the caller and so about to end."""
        if self._engine_end.done():
            work.close()
            return
        if self._step is not asyncio.current_task():
            self._step.cancel()
        self._step = asyncio.create_task(work, name="raft-scrub")

    async def _begin_after(self, delay_s: float) -> None:
        """Begin a round after a delay, unless another node begins a round first."""
        if delay_s == math.inf:
            return
        await asyncio.sleep(delay_s)
        is_log_growing = await self._until_round_may_begin()
        if is_log_growing and await self._request_mark():
            await self._until_mark_is_lost()
        await self._read_without_mark(next_step=self._finish_or_repeat)

    async def _repeat_with_mark(self) -> None:
        """Repeat a round whose entry a voter has missed, with a mark even if the log is idle. This happens only once."""
        await asyncio.sleep(0)  # yields once, like `_begin_after` without a delay
        await self._until_round_may_begin()
        if await self._request_mark():
            await self._until_mark_is_lost()
        await self._read_without_mark(next_step=self._finish)

    async def _until_mark_is_lost(self) -> None:
        """Wait until the requested mark is overdue. Normally the mark arrives first, and `_join_round` cancels this step."""
        await asyncio.sleep(max(self._draw_pause_s(), _MARK_WAIT_MIN_S))

    async def _read_without_mark(self, *, next_step: Callable[[Digest], Coroutine[Any, Any, None]]) -> None:
        """Begin to read the present state, and pass its digest to `next_step`. After an error, plan another round."""
        try:
            digest = await self._begin_read()
            self._keep_digest(digest)
            self._continue_with(next_step(digest))
        except Exception as error:  # noqa: BLE001 (raised by an application's state machine)
            self._record_read_error(error)
            self._continue_with(self._begin_after(max(self._draw_pause_s(), IDLE_S)))

    async def _until_round_may_begin(self) -> bool:
        """Wait until a round may begin, and return whether the log has grown during the last `IDLE_S`."""
        while True:
            last_log_before = self._raft.metrics().last_log
            await asyncio.sleep(IDLE_S)
            if self._can_begin():
                return last_log_before != self._raft.metrics().last_log

    def _can_begin(self) -> bool:
        """Return whether a round may begin now.

        It may not while the node is halted, or while its state is being recovered or replaced. A copied
        directory also waits for a leader, because only a comparison with other nodes can verify it.
        """
        metrics = self._raft.metrics()
        awaits_first_data = metrics.leader is not None and metrics.applied.index == 0
        if awaits_first_data and not self._has_finding:
            return False  # a new member would make the voters read their states while it receives its snapshot
        awaits_leader = self._is_unverified_copy and metrics.leader is None
        return not (self.damage.is_halted or awaits_leader or metrics.recovery or metrics.restoring)

    async def _request_mark(self) -> bool:
        """Ask the leader for a mark, and return whether one is coming."""
        if not self._compares_with_voters:
            return False
        leader = self._raft.current_leader
        if leader is None or leader == self._raft.node_id:
            return await self._append_mark()
        answer = await self._ask_one(leader, NEW_MARK)
        return answer is not None and answer.is_coming

    async def _append_mark(self) -> bool:
        try:
            await self._raft.barrier(marker=MARK_DATA, wait_s=1)
        except RaftError:
            return False
        return True

    async def _begin_read(self) -> Digest:
        """Begin to read the present state. The digest's `value` is a future, which is done when the read ends."""
        store = self._store
        return await in_thread(store.digest_view) if store.views_in_thread else store.digest_view()

    def _on_mark(self, digest: Digest) -> None:
        """Take the digest of a mark that the store has applied. The store calls this in any thread."""
        if self._wants_rounds:
            with suppress(RuntimeError):  # the event loop is closed
                self._loop.call_soon_threadsafe(self._join_round, digest)

    def _join_round(self, digest: Digest) -> None:
        """Join the round that a mark or another node's question has begun."""
        self._keep_digest(digest)
        self._continue_with(self._finish(digest))

    def _keep_digest(self, digest: Digest) -> None:
        """Keep a digest for the questions of other nodes."""
        self._digests.pop(digest.log_id.index, None)  # so that the index moves to the end, as the newest
        self._digests[digest.log_id.index] = digest
        if len(self._digests) > DIGESTS_MAX:
            oldest_index = next(iter(self._digests))
            del self._digests[oldest_index]

    # -- finishing it ------------------------------------------------------------------------------

    async def _finish(self, digest: Digest) -> None:
        await self._check_log_and_state(digest)
        self._plan_next_round()

    async def _finish_or_repeat(self, digest: Digest) -> None:
        """Finish a round that this node has begun without a mark, so that the voters learn of it only from its question.

        A write may arrive before the voters have begun to read. They have then missed the entry of the digest,
        and the round is repeated at once.
        """
        index = digest.log_id.index
        await self._ask_voters(index)  # the voters must begin to read before the next entry arrives
        answers = await self._check_log_and_state(digest)
        log_has_grown = self._raft.metrics().last_log.index > index
        voter_missed_entry = any(answer is not None and answer.has_passed for answer in answers.values())
        if log_has_grown and voter_missed_entry:
            self._continue_with(self._repeat_with_mark())
        else:
            self._plan_next_round()

    def _plan_next_round(self) -> None:
        if self._is_unverified_copy or self._is_split:
            self._unverified_rounds += 1
        self._continue_with(self._begin_after(self._draw_pause_s()))

    async def _check_log_and_state(self, digest: Digest) -> Mapping[NodeId, DigestAnswer | None]:
        """Check the log, wait for the read, and compare its result. Return the voters' answers, if the read has succeeded."""
        await self._check_log()
        await _until_over(digest)
        await self._record_duration(digest)
        if digest.value.cancelled():
            return {}
        if (error := digest.value.exception()) is not None:
            self._record_read_error(error)
            return {}
        if not digest.value.result():  # a rebuild has spared this node the read
            return {}
        await in_thread(_write_stamp, self._stamp, self._read_took_s)
        return await self._poll_and_compare(digest)

    async def _record_duration(self, digest: Digest) -> None:
        """Record how long a read of the whole state takes, which decides when the next round begins.

        The duration is estimated if the digest came with an installed file, or if its read was cancelled. After the
        shortest pause, this node would make all voters read again, and its mark would interrupt their unfinished reads.
        """
        is_complete = not digest.value.cancelled() and digest.value.exception() is None
        if is_complete and digest.took_s:
            self._read_took_s = digest.took_s
        elif is_complete or not self._has_finding:  # an estimate must not delay the round that may clear a finding
            with suppress(OSError):
                file_bytes = await in_thread(lambda: self._store.file_bytes)
                self._read_took_s = max(self._read_took_s, file_bytes / USUAL_READ_BYTES_PER_S)

    async def _check_log(self) -> None:
        """Stop the engine if a log segment was removed or cut short, as a read of that segment would."""
        try:
            await in_thread(self._data_dir.check_log_files)
        except Damaged as error:
            self._raft.fail(error)
        except RaftError:
            return  # the whole directory is gone, which `Member` reports

    def _record_read_error(self, error: BaseException) -> None:
        self._store.known_damage.record_error(error)
        logger.error("the scrub could not read the state machine: %s: %s", type(error).__name__, error)

    async def _poll_and_compare(self, digest: Digest) -> Mapping[NodeId, DigestAnswer | None]:
        """Ask the voters until they have read their states, or the next round is due, and act on the result.

        The node acts as soon as a majority agrees. It then goes on asking slower voters for a short time, and
        acts again, so that the result names them too.
        """
        index = digest.log_id.index
        own_answer = DigestAnswer(self._machine.program, digest.value.result())
        wait_s = _POLL_WAIT_MIN_S
        deadline = self._loop.time() + self._usual_pause_s()
        while True:
            answers = await self._ask_voters(index)
            voters = self._raft.voter_ids if self._compares_with_voters else [self._raft.node_id]
            comparison = compare(index, self._raft.node_id, own_answer, answers, voters, time.time())
            expects_more_digests = any(answer is not None and answer.is_coming for answer in answers.values())
            if not expects_more_digests or self._loop.time() >= deadline:
                self._record_verdict(comparison, digest, answers)
                return answers
            if comparison.has_majority:
                self._record_verdict(comparison, digest, answers)
                if wait_s >= _SLOW_VOTER_WAIT_S:
                    return answers
            await asyncio.sleep(wait_s)
            wait_s = min(2 * wait_s, _POLL_WAIT_MAX_S)

    async def _ask_voters(self, index: int) -> dict[NodeId, DigestAnswer | None]:
        """Return each other voter's answer about an entry. Nobody is asked if comparisons are switched off."""
        if not self._compares_with_voters or index == 0:  # in a question, 0 would mean `NEW_MARK`
            return {}
        others = [voter for voter in self._raft.voter_ids if voter != self._raft.node_id]
        answers = await asyncio.gather(*(self._ask_one(voter, index) for voter in others))
        return dict(zip(others, answers, strict=True))

    async def _ask_one(self, node_id: NodeId, index: int) -> DigestAnswer | None:
        """Return the answer of a member, or None if it gives none."""
        address = self._raft.metrics().membership.membership.nodes.get(node_id)
        try:
            return None if address is None else _decode_answer(await self._ask(node_id, address, index))
        except (RaftError, *UNREADABLE):
            return None

    # -- judging this node's state -----------------------------------------------------------------

    def _record_verdict(self, comparison: Comparison, digest: Digest, answers: Mapping[NodeId, DigestAnswer | None]) -> None:
        """Record that this node's state is wrong, or clear earlier findings, or only raise an alarm."""
        differing_answers = [answer for node in comparison.differing if (answer := answers[node])]
        self.last = comparison
        self._update_split(comparison)
        parts_of_nodes = [digest.parts, *(answer.parts for answer in differing_answers)]
        difference = comparison.difference + in_parts(differing_parts(parts_of_nodes))

        match self._verdict(comparison, differing_answers):
            case _Verdict.CONFIRMED:
                self.damage.acquit(digest.damage_count_at_start, equals_majority=comparison.is_in_majority)
                self._update_disagreement(comparison, difference)
            case _Verdict.WRONG:
                self.damage.blame(f"{difference}; {AFTER_A_DEPLOY}" if self._machine.version else difference)
                self._update_disagreement(comparison, difference)
            case _Verdict.UNDECIDED:
                self._update_disagreement(comparison, difference)
            case _Verdict.EXPLAINED_BY_DEPLOY:
                cause = "the nodes run different code, so an edited command is the likely cause"
                self._set_disagreement(f"{difference}; {cause}; go back to the previous code before you rebuild a node")

    def _update_split(self, comparison: Comparison) -> None:
        """Begin or end the refusal of reads. A round that lacks digests does neither, unless a majority agrees."""
        if comparison.index < self.damage.note.split_at:
            return  # after a restart, the nodes may agree on a state from before the split
        if comparison.is_split and is_replicated_class(self._machine.program):
            self.damage.record_split(comparison.index)
        elif comparison.is_in_majority or len(self._raft.voter_ids) < SPLIT_VOTERS_MIN:
            self.damage.record_split(0)

    def _verdict(self, comparison: Comparison, differing_answers: list[DigestAnswer]) -> _Verdict:
        """Judge this node's state. An unverified copy is suspect from the start, so it is judged more strictly."""
        if comparison.is_in_majority:
            return _Verdict.CONFIRMED
        runs_other_code = any(answer.version != self._machine.version for answer in differing_answers)
        if runs_other_code and not self._is_unverified_copy:
            return _Verdict.EXPLAINED_BY_DEPLOY
        if comparison.has_majority:  # the majority has another state than this node
            return _Verdict.WRONG
        return self._verdict_without_majority(comparison)

    def _verdict_without_majority(self, comparison: Comparison) -> _Verdict:
        """Judge this node's state by the voters whose digests are `equal`, `differing` or `missing`."""
        if comparison.equal:
            return _Verdict.CONFIRMED  # one voter with the same state is enough
        if not comparison.differing and not comparison.missing:
            return _Verdict.CONFIRMED  # there is no voter to compare with
        is_contradicted_copy = self._is_unverified_copy and bool(comparison.differing)
        if not is_contradicted_copy:
            return _Verdict.UNDECIDED
        if not self.damage.may_blame:
            return _Verdict.WRONG  # this only raises an alarm, and lets the copy serve, so there is no need to wait
        if comparison.missing:
            return _Verdict.UNDECIDED  # a missing voter may yet confirm the copy
        return _Verdict.WRONG

    def _update_disagreement(self, comparison: Comparison, difference: str) -> None:
        """Raise the alarm `state_differs` for a difference that is not settled, and end it once a majority agrees.

        If digests prove damage, any majority settles a difference, because the minority leaves service.
        Otherwise no node leaves service, so the difference is settled only for the nodes in the majority.
        """
        is_settled = comparison.has_majority if self.damage.may_blame else comparison.is_in_majority
        if comparison.differing and not is_settled:
            self._set_disagreement(self._describe_unsettled(difference))
        elif comparison.has_majority:
            self._disagreement = ""

    def _describe_unsettled(self, difference: str) -> str:
        if self.damage.may_blame:
            return f"{difference}, and no majority agrees, so it is not known which state is right"
        return f"{difference}; {ENCODING_CAUSE}"

    def _set_disagreement(self, finding: str) -> None:
        if not self._disagreement:
            logger.error("%s", finding)
        self._disagreement = finding

    # -- examining a finding again -----------------------------------------------------------------

    def examine(self, member: Member) -> None:
        """Read the state with growing pauses, whenever the node is halted or its disk has failed a read.

        After a clean read, the failed read is forgotten, and a halted engine is restarted. The read
        comes first because a halted node still votes, whereas a node that cannot start does not.
        Proven damage outlasts the restart, until a round is clean.
        """
        task = asyncio.create_task(self._examine(member), name="raft-examine")
        self._engine_end.add_done_callback(lambda _: task.cancel())

    async def _examine(self, member: Member) -> None:
        while True:
            await self.damage.in_doubt.wait()
            await asyncio.sleep(member.retries.pauses.next_s())
            with suppress(Exception):  # an application's state machine may raise anything; the finding then stays
                await self._examine_once(member)

    async def _examine_once(self, member: Member) -> None:
        """Read the whole state. If that succeeds, restart a halted engine, or forget a failed read."""
        store = self._store
        begin_read = store.check_stored if isinstance(store, DiskStore) else store.digest_view
        digest = await in_thread(begin_read)
        await _until_over(digest)
        if digest.value.cancelled() or digest.value.exception():
            await asyncio.sleep(digest.took_s * PAUSE_PER_FAILED_READ)
            return
        if self.damage.is_halted:
            # The next engine learns of the findings from their file, so the restart must wait until they are stored.
            are_findings_stored = await in_thread(self.damage.outlasts_restart)
            if are_findings_stored:
                member.restart(self._raft)
            return
        if not store.known_damage.is_proven:
            store.known_damage.clear(digest.damage_count_at_start)


async def _until_over(digest: Digest) -> None:
    """Wait for a digest. Other callers share the digest, so cancelling this wait must not cancel
    the digest.
    """
    value = asyncio.wrap_future(digest.value)
    # Retrieve the exception, or asyncio would log it. The callers read it from the digest.
    value.add_done_callback(lambda done: done.cancelled() or done.exception())
    await asyncio.wait((value,))


def _read_stamp(stamp: Path) -> tuple[float, float]:
    """Return the age and the duration of the last clean read in seconds, or zeros if they are not known."""
    try:
        age_s = time.time() - stamp.stat().st_mtime
        read_ms = int(stamp.read_bytes())
    except OSError, ValueError:
        return 0.0, 0.0
    return max(0.0, age_s), max(0, read_ms) / 1000


def _write_stamp(stamp: Path, read_s: float) -> None:
    with suppress(OSError):  # without the file, the next round merely begins earlier
        stamp.touch(FILE_MODE)
        stamp.write_bytes(b"%d\n" % round(read_s * 1000))
