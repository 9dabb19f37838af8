"""Proves that a node's data is complete, by comparing the node's digest with the leader's digest at one log entry.

The data can be compared at one of two entries. If the node has installed the leader's database, the last entry
of that database is tried first. Its digests cost nothing, because the node hashes the file when it installs it,
and the leader has hashed it for the source check or during the transfer. Otherwise the leader appends a *marker
entry*, at which each node computes a digest.

A node that has installed an early copy (`early_copy.py`) has hashed the bytes of the whole file instead. It reports the
leader's digest, and only if that hash equals the leader's.

Source: docs/rejoin.md.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Collection, Mapping
from typing import Any, Final, NamedTuple

import msgspec

from raft_engine.common.programs import ENCODING_CAUSE, SUPPLY_DIGEST, hashes_own_snapshot
from raftctl.advice import Advice, Command, Hint, Labelled, see
from raftctl.cluster.models import DigestReply, index_of
from raftctl.cluster.observation import Observation
from raftctl.errors import CtlError
from raftctl.runbook.framework import Run
from raftctl.runbook.steps.goal import LEADER_CHANGED, retry_on_leader_change
from raftctl.runbook.steps.leadership import BARRIER_WAIT_S

DIGEST_WAIT_S: Final = 45.0
"""How long to wait for a digest before asking again. The time is shorter than the lifetime of the lock."""
PROOF_S: Final = 1800.0
"""The time limit for the digests at one marker entry. It begins anew while a node reports progress.

A node computes each digest once, while writes continue. That takes 8 s for a million keys, and minutes for
ten million.
"""
MARKS_MAX: Final = 5
"""The most marker entries to try. A node that installs a snapshot may skip a marker, but at most once or twice in a row."""
_NEEDS_NEW_MARKER: Final = LEADER_CHANGED | {"digest_not_available", "unreachable"}
"""Errors after which a comparison at another marker entry may succeed."""


class Proof(msgspec.Struct, frozen=True):
    """The result of comparing a node's digest with that of `compared_with` at the applied entry `index`.

    `compared_with` is the leader, or another voter if the node itself leads. `digest` is its digest. There are three
    outcomes, and only the first proves anything, because equal states may have different digests in the others:

    - `equal`: Both nodes had this digest.
    - Not `equal`, and not `comparable`: The nodes report different programs or algorithms.
    - Not `equal`, but `comparable`: An application encodes its own snapshots.
    """

    index: int
    digest: str
    algorithm: str
    leader: int
    compared_with: int | None = None
    equal: bool = True
    comparable: bool = True

    def __str__(self) -> str:
        if not self.comparable:
            return f"not proved: node {self.compared_with} runs a different version"
        if not self.equal:
            return f"not proved: the snapshots differ at entry {self.index}"
        return f"equal at entry {self.index}: {self.algorithm} {self.digest[:16]}…"


def no_proof(proof: Mapping[str, Any]) -> Labelled:
    """Return what a receipt shows in place of a proof that is not `equal`."""
    why, remedy = _why_not_proved(proof)
    return Labelled("  proof:     ", Advice(f"none, because {why}", remedy))


def _why_not_proved(proof: Mapping[str, Any]) -> tuple[str, Hint]:
    """Return why a proof is not `equal`, and what to do about that."""
    if proof.get("comparable", True):
        return f"the snapshots differ; {ENCODING_CAUSE}", SUPPLY_DIGEST
    return f"node {proof['compared_with']} runs a different version", Advice("after the upgrade", Command("verify digest"))


def prove_equal(run: Run, target: int) -> Proof:
    """Compare the target's state machine with the leader's, or with another voter's if the target leads.

    A run that was resumed trusts nothing from before: the target reads its log and its data again.

    Raises:
        CtlError: `digest_mismatch` if the data differs, or the data or the log is damaged;
            `needs_attention` if no digest could be obtained.
    """
    was_resumed = bool(run.inherited_steps)
    if was_resumed:
        _check_log(run, target)
    # The digest of an installed database may date from before the resume.
    first_attempt = _compare_at_marker if was_resumed else _compare_installed
    proof = _compare_with_retries(run, target, first_attempt)
    if not proof.equal:
        why, remedy = _why_not_proved(msgspec.structs.asdict(proof))
        run.output.warn(f"the data of node {target} is not verified, because {why}", remedy)
    return proof


def _compare_with_retries(run: Run, target: int, first_attempt: Callable[[Run, int], Proof | None]) -> Proof:
    """Compare the data by `first_attempt`. If that gives no result, try up to `MARKS_MAX` new marker entries."""
    renew_lock_and_pause = run.poll(MARKS_MAX * DIGEST_WAIT_S, every_s=0.2)
    proof = first_attempt(run, target)
    if proof is not None:
        return proof
    for _ in range(MARKS_MAX):
        proof = _compare_at_marker(run, target)
        if proof is not None:
            return proof
        renew_lock_and_pause()  # its time limit is ignored, because the attempts are counted
    message = (
        f"node {target} has caught up, but its data could not be compared: it returned no digest in {MARKS_MAX} attempts"
    )
    raise CtlError("needs_attention", message)


def _check_log(run: Run, target: int) -> None:
    problems = retry_on_leader_change(run, lambda: run.session.engine.check_log(target, wait_s=2 * DIGEST_WAIT_S))
    if problems:
        hint = Advice("rebuild the node", Command("rejoin-node", target))
        raise CtlError("digest_mismatch", f"the log of node {target} is damaged: {problems[0]}", hint=hint)


def _compare_installed(run: Run, target: int) -> Proof | None:
    """Return the proof at the last entry of a database that the target has installed, or None if there is no such proof."""
    observed = run.client.observe()
    status = observed.status(target)
    leader = observed.leader
    if status is None or status.snapshot is None or leader is None or leader.node_id == target:
        return None
    # After the installation of a snapshot, the log is purged exactly up to that snapshot. Beside a writer, the node soon
    # takes a snapshot of its own, and only an early copy still tells which entry to ask for.
    index = status.snapshot.index if status.snapshot == status.purged else run.copied_upto
    if index is None:
        return None
    try:
        digests = digests_at(run, [leader.node_id, target], index)
    except CtlError as error:
        if error.code == "lock_lost":
            raise
        return None
    run.state.evidence = _evidence(digests[target])
    return _compare_digests(digests, target, other=leader.node_id, leader=leader.node_id)


def _compare_at_marker(run: Run, target: int) -> Proof | None:
    """Append a marker entry, and return the proof at that entry. Return None if another marker entry is needed."""
    begun = time.monotonic()
    try:
        if run.client.status(target).file_bytes:  # the node has just written its database, so the kernel has cached it
            run.session.engine.drop_cache(target, wait_s=DIGEST_WAIT_S)
        marker = run.session.engine.barrier([], digest=True, expect=None, wait_s=BARRIER_WAIT_S)
        leader = marker.log_id.node_id
        other = leader if leader != target else _furthest_voter(run.client.observe(), target)
        digests = digests_at(run, [other, target], marker.log_id.index)
    except CtlError as error:
        if error.code == "storage_failed":
            _check_undamaged(run, target, error)
        if error.code not in _NEEDS_NEW_MARKER and not error.outcome_unknown:
            raise
        run.note(f"cannot compare the data yet, after {time.monotonic() - begun:.1f} s: {error.message}")
        return None
    run.state.evidence = _evidence(digests[target])
    return _compare_digests(digests, target, other, leader)


def _check_undamaged(run: Run, target: int, failure: CtlError) -> None:
    """Raise `digest_mismatch` if a read has failed because the target's new data is damaged."""
    if run.client.status(target).is_damaged:
        hint = Advice(f"check the disk of node {target}, and then rebuild the node", Command("rejoin-node", target))
        message = f"the new data of node {target} is damaged: {failure.message}"
        raise CtlError("digest_mismatch", message, hint=hint) from failure


def _evidence(of_target: DigestReply) -> str:
    return "file_hash" if of_target.by_file_hash else "digest"


def _compare_digests(digests: dict[int, DigestReply], target: int, other: int, leader: int) -> Proof:
    """Return the proof of two digests at one entry.

    Raises:
        CtlError: `digest_mismatch` if the digests prove that the data differs.
    """
    of_other = digests[other]
    of_target = digests[target]
    proof = Proof(of_other.index, of_other.digest, of_other.algorithm, leader=leader, compared_with=other)
    if of_other.digest == of_target.digest:
        return proof
    if not of_other.is_comparable(of_target):
        return msgspec.structs.replace(proof, equal=False, comparable=False)
    if hashes_own_snapshot(of_other.program) or hashes_own_snapshot(of_target.program):
        return msgspec.structs.replace(proof, equal=False)
    message = (
        f"at entry {of_other.index} node {target} has the digest {of_target.digest[:16]}…, "
        f"but node {other} has {of_other.digest[:16]}…"
    )
    hint = Advice(f"keep clients away from node {target}, and keep its old data", see("status"))
    raise CtlError("digest_mismatch", message, hint=hint, measured={"leader": of_other.digest, "target": of_target.digest})


def _furthest_voter(observed: Observation, target: int) -> int:
    """Return the running voter, apart from the target, that has applied most."""
    voters = [status for node in observed.up_without(target) if (status := observed.status(node)) is not None]
    if not voters:
        raise CtlError("unreachable", f"node {target} leads, and no other voter answers")
    return max(voters, key=lambda status: index_of(status.applied)).node_id


def digests_at(
    run: Run, nodes: list[int], index: int | None, meanwhile: Callable[[], None] = lambda: None
) -> dict[int, DigestReply]:
    """Return the digest of each node at the log entry `index`. The nodes compute in parallel.

    On etcd, `index` is None, and the client finds a common revision. `meanwhile` is called before each request.

    Raises:
        CtlError: A node has no digest at that entry, or does not return the digest in time.
    """
    digests: dict[int, DigestReply] = {}
    again = run.poll(PROOF_S, every_s=0.2)
    while True:
        meanwhile()
        missing = [node for node in nodes if node not in digests]
        replies = _ask_for_digests(run, missing, index)
        digests |= replies.digests
        if not replies.timeouts:
            return digests
        _check_will_reach(run, replies.timeouts, index)
        first_timeout = next(iter(replies.timeouts.values()))
        run.note(f"{first_timeout.message}; still waiting")
        if any(timeout.is_still_reading for timeout in replies.timeouts.values()):
            again = run.poll(PROOF_S, every_s=0.2)
        if not again():
            raise first_timeout


class _Replies(NamedTuple):
    """The replies to one request for digests, by node."""

    digests: dict[int, DigestReply]
    timeouts: dict[int, CtlError]


def _ask_for_digests(run: Run, nodes: list[int], index: int | None) -> _Replies:
    """Ask each node once, and raise the first error that is not a timeout."""
    replies = _Replies(digests={}, timeouts={})
    for node, reply in run.client.digests(nodes, index, wait_s=DIGEST_WAIT_S).items():
        if isinstance(reply, DigestReply):
            replies.digests[node] = reply
        elif reply.code == "timed_out":
            replies.timeouts[node] = reply
        else:
            raise reply
    return replies


def _check_will_reach(run: Run, late_nodes: Collection[int], index: int | None) -> None:
    """Raise `digest_not_available` if waiting is useless, because one of the nodes will not apply the entry."""
    observed = run.client.observe(full_timeout_for=late_nodes)
    for node in late_nodes:
        if _will_not_reach(observed, node, index or 0):
            raise CtlError("digest_not_available", f"node {node} does not reach entry {index}")


def _will_not_reach(observed: Observation, node: int, index: int) -> bool:
    """Return whether a node has not applied an entry, and is damaged or does not follow the leader."""
    status = observed.status(node)
    if status is None or index_of(status.applied) >= index:
        return False
    follows_leader = observed.has_caught_up(node, lag_max=math.inf)
    return status.is_damaged or not follows_leader
