"""Compares the state machines of all nodes by their digests at one log entry.

Nodes at rest are at the same entry anyway. While writes are in progress, the leader appends a mark, and
every node computes its digest at that entry.

Nodes that run different versions of an application may hold the same data in different forms, so
a node can only differ from nodes with the same program.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from statistics import multimode
from typing import Any, Final, NamedTuple

import msgspec

from raft_engine.common.programs import ENCODING_CAUSE, SUPPLY_DIGEST, differing_parts, hashes_own_snapshot, in_parts
from raftctl.actions.reports.digest_wait import await_digests
from raftctl.advice import Advice, Command, EngineCommand, Hint, Labelled
from raftctl.checks.advice import workable
from raftctl.cluster.models import DigestReply, index_of
from raftctl.cluster.observation import ALL_NODES, Observation
from raftctl.cluster.sites import site_among
from raftctl.errors import CtlError, ExitCode
from raftctl.output.render import Part
from raftctl.output.tables import Cell, Column, Table, Tone
from raftctl.session import Session
from raftctl.text import node_list, printable

MARK_WAIT_S: Final = 30.0
"""How long to wait for the marker entry to be committed."""
WAIT_S_MAX: Final = 600.0
"""The longest wait that a node accepts."""
ROUNDS_MAX: Final = 3
"""The number of attempts to compare the nodes.

An attempt can fail because a write between two replies puts the nodes at different entries, because a node that
installs a snapshot skips the marker entry, or because the leader changes before that entry is committed.
"""
_NO_ENTRY: Final = 0
"""The index of a comparison at rest in which no node returned a digest."""

Answers = Mapping[int, DigestReply | CtlError]


class _Digests(NamedTuple):
    """The answers of the nodes at the entry `entry_index`, and whether that entry is a mark."""

    answers: Answers
    entry_index: int
    marked: bool


def outvoted(replies: Mapping[int, DigestReply]) -> list[int]:
    """Return the nodes whose digest is not the single most common one among the nodes with the same program."""
    return [node for node, reply in replies.items() if not _has_prevailing_digest(reply, replies.values())]


def _has_prevailing_digest(judged: DigestReply, replies: Collection[DigestReply]) -> bool:
    """Return whether the digest of `judged` is more common than any other digest that it can be compared with.

    A node that runs another program can support the digest by having it too, but never counts against it.
    """
    votes = [reply.digest for reply in replies if reply.is_comparable(judged) or reply.digest == judged.digest]
    most_common = multimode(votes)  # several digests in a tie
    return most_common == [judged.digest]


class Comparison(msgspec.Struct, frozen=True, kw_only=True):
    """The result of comparing the digests of all members.

    Some examples, with the digests A and B on nodes 1, 2 and 3:

        digests   programs    result
        A A B     v1 v1 v1    Node 3 is outvoted, and so is `differing`.
        A A B     v1 v1 v2    No node with its program contradicts node 3, so it is only `not_comparable`.
        A B -     v1 v1 v1    Node 3 is `missing`. Nodes 1 and 2 are both `differing`, and `is_tied` is true.

    Attributes:
        answers: The digest of each member at `index`, or the member's error.
        marked: Whether a marker entry was appended for the comparison.
        damaged: The fix for each node that reports damage in its own data.
    """

    cluster: str
    index: int | None
    marked: bool
    answers: Answers
    damaged: Mapping[int, Hint]

    @property
    def _replies(self) -> dict[int, DigestReply]:
        return {node: reply for node, reply in self.answers.items() if isinstance(reply, DigestReply)}

    @property
    def digests(self) -> dict[int, str]:
        return {node: reply.digest for node, reply in self._replies.items()}

    @property
    def is_etcd(self) -> bool:
        """Whether the digests are from etcd, which alone uses CRC-32C."""
        return any(reply.algorithm == "crc32c" for reply in self._replies.values())

    @property
    def common(self) -> str | None:
        """The most common digest, or None if no node returned one. In a tie, it is the one that sorts first."""
        digests = list(self.digests.values())
        return max(sorted(set(digests)), key=digests.count, default=None)

    @property
    def differing(self) -> list[int]:
        """The nodes whose digest differs from that of most nodes that run the same program. In a tie, all differ."""
        return outvoted(self._replies)

    @property
    def attributes(self) -> list[str]:
        """The attributes of a replicated class that differ between nodes with the same program."""
        replies = self._replies.values()
        names: set[str] = set()
        for program in {reply.program for reply in replies}:
            names.update(differing_parts([reply.parts for reply in replies if reply.program == program]))
        return sorted(names)

    @property
    def is_tied(self) -> bool:
        """Whether even a node with the most common digest is outvoted, so that this digest may be the wrong one.

        That happens if the node's program has another digest that is as common.
        """
        with_common_digest = [node for node, digest in self.digests.items() if digest == self.common]
        return any(node in self.differing for node in with_common_digest)

    @property
    def not_comparable(self) -> list[int]:
        """The nodes whose digest differs from the most common one, but which run a different program.

        These are the nodes that have another digest without being outvoted. Such a digest prevails among the nodes
        that it can be compared with, so the programs must differ.
        """
        with_other_digest = [node for node, digest in self.digests.items() if digest != self.common]
        return [node for node in with_other_digest if node not in self.differing]

    @property
    def missing(self) -> list[int]:
        """The nodes that returned no digest."""
        return [node for node in self.answers if node not in self.digests]

    @property
    def unknown(self) -> list[int]:
        """The nodes that returned no digest, and report no damage either."""
        return [node for node in self.missing if node not in self.damaged]

    @property
    def names(self) -> list[str]:
        """The distinct digests, which `-o name` prints."""
        return sorted(set(self.digests.values()))

    @property
    def exit_code(self) -> ExitCode:
        if self.differing or self.damaged:
            return ExitCode.MISMATCH
        return ExitCode.DEGRADED if self.missing or self.not_comparable else ExitCode.DONE


def compare(session: Session, at: int | None) -> Comparison:
    """Return every member's digest at one entry, which is the entry `at` if that is given.

    Otherwise the nodes are compared at rest if possible, because that writes nothing, and else at a mark.

    Raises:
        CtlError: No node answers, or no node may be asked; `not_observed` if the nodes were never at the same
            entry.
    """
    observed = session.observe(full_timeout_for=ALL_NODES)
    members = _hashable_members(session, observed)
    reasons = {node: _why_skipped(observed, node) for node in members}
    skipped = {node: CtlError("unreachable", f"node {node} {why}") for node, why in reasons.items() if why}
    asked = [node for node in members if node not in skipped]
    _note_stalls(session, observed, asked)

    if at is None:
        digests = _at_a_common_entry(session, observed, asked)
    else:
        digests = _Digests(_digests_at(session, asked, at), at, marked=False)
    damaged = {node: _to_rebuild(observed, node) for node in _find_damaged(session, observed, digests.answers)}
    return Comparison(
        cluster=observed.cluster,
        index=digests.entry_index,
        marked=digests.marked,
        answers={**skipped, **digests.answers},
        damaged=damaged,
    )


def _at_a_common_entry(session: Session, observed: Observation, nodes: Sequence[int]) -> _Digests:
    """Return the digests of the nodes at rest if possible, and otherwise at a mark.

    The nodes are asked at rest up to `ROUNDS_MAX` times in all. For example, nodes that look idle are asked once.
    If they are then at different entries, a mark is written. A client that may not write it asks twice more instead.

    Raises:
        CtlError: The nodes were not found at rest, and the mark cannot be written.
    """
    can_mark = not session.flags.dry_run and observed.leader is not None
    first_rounds = _rounds_before_mark(observed, nodes) if can_mark else ROUNDS_MAX
    at_rest = _try_at_rest(session, nodes, first_rounds)
    if at_rest is not None:
        return at_rest
    if not can_mark:
        raise _no_common_entry(dry_run=session.flags.dry_run)
    try:
        return _at_a_mark(session, nodes)
    except CtlError as error:
        if error.exit_code is not ExitCode.AUTH:
            raise
        # This client may not write a mark, so its only chance is that the nodes come to rest.
        rounds_left = ROUNDS_MAX - first_rounds
        at_rest = _try_at_rest(session, nodes, rounds_left)
        if at_rest is None:
            raise  # the denial of the mark
        return at_rest


def _rounds_before_mark(observed: Observation, nodes: Sequence[int]) -> int:
    """Return how often to ask for the present digests before a mark is written."""
    if observed.is_etcd:
        return ROUNDS_MAX  # only raft_engine has marker entries
    if _are_at_same_entry(observed, nodes):
        return 1
    return 0  # writes are in progress, so the present digests could not be compared


def _hashable_members(session: Session, observed: Observation) -> Collection[int]:
    membership = observed.membership
    if not observed.is_etcd or not membership.learners:
        return membership.members
    learners_are = node_list(membership.learners, "is", "are")
    session.output.note(f"{learners_are} skipped, because etcd cannot hash the data of a learner")
    return sorted(membership.voters)


def _no_common_entry(*, dry_run: bool) -> CtlError:
    when = "in a dry run" if dry_run else "without a leader"
    message = f"the nodes are at different log entries, and the entry that marks a common position cannot be written {when}"
    return CtlError("not_observed", message, hint=Advice("see their positions", Command("status")))


def _note_stalls(session: Session, observed: Observation, asked: Sequence[int]) -> None:
    for node in asked:
        if stall := observed.stall(node):
            session.output.note(f"node {node} {stall}, so the comparison may take long; --timeout limits the wait")


def _find_damaged(session: Session, observed: Observation, answers: Answers) -> list[int]:
    """Return the members that report a damage alarm, or that found a damaged row while computing the
    digest.
    """
    codes = {node: reply.code for node, reply in answers.items() if isinstance(reply, CtlError)}
    if "fatal" in codes.values():  # the node's alarms tell whether the fatal error came from damage
        observed = session.client.observe()
    alarmed = {status.node_id for status in observed.of_members if status.has_alarm("state_damaged")}
    return sorted(alarmed | {node for node, code in codes.items() if code == "storage_failed"})


def _to_rebuild(observed: Observation, node: int) -> Hint:
    if observed.membership.voters == (node,):
        inspect = site_among(observed.statuses, node).fit(EngineCommand("inspect", config="node.toml"))
        return Advice("it is the only voter", "to see the recovery steps, run on its machine", inspect)
    return workable(observed, Advice("rebuild it with", Command("rejoin-node", node)))


def _why_skipped(observed: Observation, node: int) -> str:
    """Return why a node is not asked, or an empty string. A node that has halted would never reach the entry."""
    status = observed.status(node)
    if status is not None:
        has_unapplied = index_of(status.applied) < index_of(status.committed)
        if status.is_damaged and status.out_of_service and has_unapplied:
            return "is out of service, and has not applied its log"
        if status.has_alarm("snapshot_rejected") and observed.stall(node):
            return "is behind, and cannot install the leader's snapshot (alarm snapshot_rejected)"
    report = observed.report(node)  # how the poll of the node went
    if report is not None and (report.is_unknown or report.is_unusable) and report.error is not None:
        return f"was not polled: {report.error.detail}"
    return "does not answer, or its engine is stopped" if node in observed.down else ""


def _digests_at(session: Session, nodes: Sequence[int], index: int | None) -> Answers:
    return await_digests(session, nodes, index, wait_s=session.deadline.server_wait_s(WAIT_S_MAX, is_needed=True))


def _are_at_same_entry(observed: Observation, nodes: Sequence[int]) -> bool:
    """Return whether all logs end at the same index, and every node has applied its whole log."""
    statuses = [status for status in observed.statuses if status.node_id in nodes]
    applied_indexes = {index_of(status.applied) for status in statuses}
    last_indexes = {index_of(status.last_log) for status in statuses}
    return len(applied_indexes | last_indexes) <= 1


def _try_at_rest(session: Session, nodes: Sequence[int], rounds: int) -> _Digests | None:
    """Ask for the present digests up to `rounds` times, until all are of one entry. Return them with its index.

    The result is None if the nodes were never at the same entry.
    """
    for _ in range(rounds):
        answers = _digests_at(session, nodes, None)
        indexes = {reply.index for reply in answers.values() if isinstance(reply, DigestReply)}
        if len(indexes) == 1:
            return _Digests(answers, indexes.pop(), marked=False)
        if not indexes:
            check_allowed(answers)
            return _Digests(answers, _NO_ENTRY, marked=False)
    return None


def check_allowed(answers: Answers) -> None:
    """Check that the caller may ask for digests.

    Raises:
        CtlError: Every node denied access.
    """
    errors = [reply for reply in answers.values() if isinstance(reply, CtlError) and reply.exit_code is ExitCode.AUTH]
    if errors and len(errors) == len(answers):
        raise errors[0]


def _at_a_mark(session: Session, nodes: Sequence[int]) -> _Digests:
    """Append a marker entry, and return the digests at that entry.

    A new mark is appended if it is unknown whether the mark was committed, or if a node has missed it. The outcome of
    the last round stands, whatever it is.
    """
    for _ in range(ROUNDS_MAX - 1):
        try:
            mark_index = _append_mark(session)
        except CtlError as error:
            if error.code == "outcome_unknown":
                continue
            raise
        digests = _digests_of_mark(session, nodes, mark_index)
        if not _has_any_node_missed_mark(digests.answers):
            return digests
    return _digests_of_mark(session, nodes, _append_mark(session))


def _append_mark(session: Session) -> int:
    """Have the leader append a marker entry, and return its index."""
    wait_s = session.deadline.server_wait_s(MARK_WAIT_S, is_needed=True)
    return session.engine.barrier([], digest=True, expect=None, wait_s=wait_s).log_id.index


def _digests_of_mark(session: Session, nodes: Sequence[int], mark_index: int) -> _Digests:
    session.output.note(f"writes are in progress; comparing at entry {mark_index}")
    return _Digests(_digests_at(session, nodes, mark_index), mark_index, marked=True)


def _has_any_node_missed_mark(answers: Answers) -> bool:
    return any(isinstance(answer, CtlError) and answer.code == "digest_not_available" for answer in answers.values())


# -- showing ---------------------------------------------------------------------------------------


def comparison_data(verdict: Comparison) -> dict[str, Any]:
    """Return the JSON data."""
    return {
        "cluster": verdict.cluster,
        "equal": _are_equal(verdict),
        "complete": not (verdict.missing or verdict.not_comparable),
        "index": None if verdict.index == _NO_ENTRY else verdict.index,
        "digest": None if verdict.is_tied else verdict.common,
        "marked": verdict.marked,
        "differing": verdict.differing,
        "attributes": verdict.attributes,
        "not_comparable": verdict.not_comparable,
        "damaged": list(verdict.damaged),
        "nodes": [_row(node, reply) for node, reply in sorted(verdict.answers.items())],
    }


def _are_equal(verdict: Comparison) -> bool | None:
    """Return whether the nodes that answered are equal, or None if none answered or they run different programs."""
    if verdict.differing:
        return False
    if not verdict.digests or verdict.not_comparable:
        return None
    return True


def _row(node: int, reply: DigestReply | CtlError) -> dict[str, Any]:
    if isinstance(reply, CtlError):
        return {"node": node, "index": None, "digest": None, "error": {"code": reply.code, "detail": reply.message}}
    return {"node": node, "index": reply.index, "digest": reply.digest, "error": None}


def view_of(verdict: Comparison) -> list[Part]:
    """Return the output for people: one row per node, a sentence, and what to do."""
    view: list[Part] = [_table(verdict), "", Cell(*_sentence(verdict))]
    if (advice := _advice(verdict)) is not None:
        view.append(Labelled("  ", advice))
    for node, fix in verdict.damaged.items():
        view += [Cell(f"DAMAGED: node {node} reports damage in its data", Tone.BAD), Labelled("  ", fix)]
    return view


def _table(verdict: Comparison) -> Table:
    rows: list[list[Cell | str]] = []
    for node, reply in sorted(verdict.answers.items()):
        if isinstance(reply, CtlError):
            rows.append([str(node), "-", "-", Cell(reply.message, Tone.WARN)])
        elif node in verdict.not_comparable:
            rows.append([str(node), str(reply.index), Cell(reply.digest, Tone.WARN), "runs a different version"])
        else:
            differs = node in verdict.differing
            rows.append([str(node), str(reply.index), Cell(reply.digest, Tone.BAD if differs else Tone.GOOD), ""])
    index_title = "REVISION" if verdict.is_etcd else "ENTRY"
    digest_title = "HASH-COMPACTED REVISION" if verdict.is_etcd else "DIGEST OF THE STATE MACHINE"
    # A narrow table can do without the index: it has 14 digits after a restore, and the sentence below names it too.
    columns = [Column("NODE", right=True), Column(index_title, right=True, spare=1), Column(digest_title)]
    if verdict.missing or verdict.not_comparable:
        return Table([*columns, Column("NOTE", below=True)], rows)
    rows_without_note = [row[:-1] for row in rows]
    return Table(columns, rows_without_note)


def _advice(verdict: Comparison) -> Advice | None:
    programs = [reply.program for reply in verdict.answers.values() if isinstance(reply, DigestReply)]
    if verdict.differing and any(map(hashes_own_snapshot, programs)):
        return Advice(ENCODING_CAUSE, SUPPLY_DIGEST)
    if verdict.is_tied:
        return Advice("rebuild no node until you know which data is right: docs/rejoin.md#the-source")
    if verdict.differing:
        node = verdict.differing[0]
        return Advice(f"to rebuild node {node}", Command("rejoin-node", node))
    if verdict.not_comparable:
        return Advice("once all nodes run the same version", Command("verify digest"))
    return None


def _sentence(verdict: Comparison) -> tuple[str, Tone]:
    """Return the verdict in one line, and the tone to print it in."""
    unit = "revision" if verdict.is_etcd else "entry"
    in_attributes = printable(in_parts(verdict.attributes))
    position = f"{unit} {verdict.index}{in_attributes}"
    if verdict.is_tied:
        return f"NOT EQUAL at {position}: no majority of the nodes has the same data", Tone.BAD
    if verdict.differing:
        return f"NOT EQUAL at {position}: {node_list(verdict.differing, 'differs', 'differ')} from the others", Tone.BAD
    if verdict.not_comparable:
        runs = node_list(verdict.not_comparable, "runs", "run")
        return (
            f"NOT COMPARABLE at {position}: {runs} a different version of the application or engine; this does not mean that data is damaged",
            Tone.WARN,
        )
    if verdict.missing:
        text = _partial_agreement(verdict, position)
        if verdict.unknown:
            text += f"; {node_list(verdict.unknown)} could not be checked"
        return text, Tone.WARN
    return f"equal on all {len(verdict.digests)} nodes at {position}", Tone.GOOD


def _partial_agreement(verdict: Comparison, position: str) -> str:
    """Return what is known when no digests differ, but some are missing."""
    answering = list(verdict.digests)
    if not answering:
        return "no node returned a digest"
    if len(answering) == 1:
        return f"only node {answering[0]} returned a digest"
    return f"{len(answering)} of {len(verdict.answers)} nodes are equal at {position}"
