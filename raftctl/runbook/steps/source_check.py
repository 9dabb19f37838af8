"""Compares the leader with other voters before a rebuild copies the leader's data.

The problem: a disk can lose a write without breaking a checksum, and no alarm shows that until the next
scrub. A node that is rebuilt from such a leader equals its source. The two then outvote the last good copy.

So the leader needs a *witness*: another voter without known damage that has the same digest now. The node
that will be rebuilt may be that witness. A comparison counts only in the process that made it, and only for
the nodes that agreed. So it is repeated after a resume, and under a leader that was not among those nodes.

A node that runs another program cannot be a witness. If two such voters agree, one of them must lead instead.

Source: docs/rejoin.md.
"""

from __future__ import annotations

import time
from contextlib import suppress
from typing import Final, NamedTuple

from msgspec.structs import replace

from raft_engine.common.programs import hashes_own_snapshot
from raftctl.actions.reports.digest_comparison import outvoted
from raftctl.advice import Advice, Command, N
from raftctl.checks.findings import Finding, Verdict, enforce
from raftctl.cluster.majority import majority
from raftctl.cluster.models import DigestReply
from raftctl.cluster.observation import ALL_NODES, Observation
from raftctl.errors import CtlError
from raftctl.runbook.framework import Run
from raftctl.runbook.state import SourceCheck
from raftctl.runbook.steps.digest_proof import digests_at
from raftctl.runbook.steps.early_copy import EarlyCopy, can_copy_early
from raftctl.runbook.steps.goal import LEADER_CHANGED, leader_of, retry_on_leader_change
from raftctl.runbook.steps.leadership import BARRIER_WAIT_S
from raftctl.text import node_list

SOURCE_AGREES: Final = Finding(
    rule="source-agrees",
    verdict=Verdict.STEP,
    measured="the data is compared when the run begins",
    threshold="another voter confirms the leader's data",
    overridable=True,
)
"""The rule as a plan shows it. A plan compares nothing, because any time may pass at its prompt."""
PREPARED_FROM_BYTES: Final = 4 * 1024 * 1024
"""A node reads less data than this so quickly that preparing the node would save no time."""
_CANNOT_READ: Final = frozenset({"storage_failed", "fatal", "raft_stopped"})
"""The errors of a node that cannot read its data."""
_HINT: Final = Advice(
    "to see which nodes agree",
    Command("verify digest"),
    "let a node with the right data lead",
    Command("trigger transfer-leader", to=N),
    "then repeat the rebuild; if no other voter can confirm that data, add --override source-agrees",
)


class Agreement(NamedTuple):
    """The result of a comparison: the rule `source-agrees`, and the nodes that have the leader's digest."""

    finding: Finding
    agreeing: list[int]


def check_source(run: Run, target: int, copy: EarlyCopy | None = None) -> str:
    """Check the rule `source-agrees`, and return a summary. Call it before each step that gives up data
    of `target`, or lets the leader send data to it.

    Args:
        copy: Is begun during the comparison, if the target can use an early copy. The caller finishes or discards it.

    Raises:
        CtlError: `refused` if the leader's data differs, or a witness could not be compared.
    """
    begun = time.monotonic()
    observed = run.client.observe()
    if _last_comparison_holds(run, observed):
        assert run.state.source_check is not None  # it is set below, together with `run.sources`
        return run.state.source_check.measured

    agreement = _compare_with_retries(run, target, copy)
    (result,) = run.overridden([agreement.finding])
    enforce([result], f"copy unconfirmed data to node {target}")
    if result.verdict is not Verdict.OK and str(result) not in run.output.warnings:
        run.output.warn(str(result))

    if result.verdict is Verdict.OVERRIDDEN:
        run.sources = observed.membership.voters  # an override accepts the data of whichever voter leads
    else:
        run.sources = agreement.agreeing
    run.state.source_check = SourceCheck(result.verdict, result.measured, round(time.monotonic() - begun, 3))
    return result.measured


def _last_comparison_holds(run: Run, observed: Observation) -> bool:
    """Return whether no new comparison is needed. `run.sources` has the nodes whose data the last one accepted."""
    if not run.sources:
        return False
    if observed.leader is None:
        return True  # only a new leader calls for a new comparison
    return observed.leader.node_id in run.sources


def source_agrees(source: int, digests: dict[int, DigestReply], target: int) -> Agreement:
    """Judge the digests of undamaged voters at one position. `source` is the leader.

    Without any digests, the finding warns that nothing could be compared.
    """
    agreeing = sorted(node for node, reply in digests.items() if reply.digest == digests[source].digest)
    if source in outvoted(digests):
        return Agreement(_source_differs(source, digests, agreeing), agreeing)
    if len(agreeing) > 1:
        confirmed = replace(SOURCE_AGREES, verdict=Verdict.OK, measured=f"{node_list(agreeing)} have the same data")
        return Agreement(confirmed, agreeing)
    return Agreement(_better_source(source, digests, target) or _no_witness(), agreeing)


def _better_source(source: int, digests: dict[int, DigestReply], target: int) -> Finding | None:
    """Return the finding for a leader that is alone in its version, if other voters have a witness for their data."""
    for node in sorted(digests.keys() - {target, *outvoted(digests)}):
        agreeing = sorted(other for other, reply in digests.items() if reply.digest == digests[node].digest)
        if len(agreeing) > 1:
            measured = (
                f"no voter runs the version of the leader, node {source}, but {node_list(agreeing)} have the same data"
            )
            hint = Advice("let one of them lead", Command("trigger transfer-leader", to=node), "then repeat the rebuild")
            return replace(SOURCE_AGREES, verdict=Verdict.FAIL, measured=measured, hint=hint)
    return None


def _source_differs(source: int, digests: dict[int, DigestReply], agreeing: list[int]) -> Finding:
    """Return the finding for an outvoted leader. It is only a warning if equal states may have different digests."""
    differing = sorted(node for node in digests if node not in agreeing)
    measured = f"the data of the leader, node {source}, differs from that of {node_list(differing)}"
    if any(hashes_own_snapshot(reply.program) for reply in digests.values()):
        measured = f"{measured}, but the application may encode equal states differently"
        return replace(SOURCE_AGREES, verdict=Verdict.WARN, measured=measured)
    return replace(SOURCE_AGREES, verdict=Verdict.FAIL, measured=measured, hint=_HINT)


def _no_witness() -> Finding:
    return replace(SOURCE_AGREES, verdict=Verdict.WARN, measured="no other undamaged voter can be compared with the leader")


def _compare_with_retries(run: Run, target: int, copy: EarlyCopy | None) -> Agreement:
    """Return the result of `_compare`, or an unknown verdict without any nodes if the comparison fails.

    Raises:
        CtlError: The run has lost its lock, or the retries have found no steady leader.
    """
    try:
        return retry_on_leader_change(run, lambda: _compare(run, target, copy), passing={"digest_not_available"})
    except CtlError as error:
        if error.code in {"lock_lost", *LEADER_CHANGED}:
            raise
        return Agreement(replace(SOURCE_AGREES, verdict=Verdict.UNKNOWN, measured=error.message), [])


def _compare(run: Run, target: int, copy: EarlyCopy | None, *, may_spare: bool = True) -> Agreement:
    """Compare the leader with the undamaged voters. If a spared target turns out to be needed, compare again with it."""
    if copy is not None:
        copy.discard()  # a copy belongs to the marker entry of one comparison
    observed = run.client.observe(full_timeout_for=ALL_NODES)
    up = [node for node in observed.membership.voters if observed.is_up(node)]
    intact = [node for node in up if (status := observed.status(node)) is not None and not status.is_damaged]
    # A leader without a witness still reads its data, so that damage is found before another copy is given up.
    has_data_to_read = len(intact) >= 2 or observed.leader_id in intact
    if not has_data_to_read or not observed.quorum.reached:
        return Agreement(_no_witness(), [])
    source = leader_of(observed).node_id
    witnesses = sorted({*intact} - {source})
    if not expects_early_copy(observed, target):
        copy = None
    if copy is not None and source == target:
        copy.postpone(f"node {target} has become the leader")
        copy = None
    is_spared = may_spare and _is_worth_preparing(observed) and _is_needless(observed, intact, target)
    if _is_worth_preparing(observed):
        _prepare(run, observed, witnesses, target, is_spared=is_spared, early_copy=copy is not None)
    try:
        return source_agrees(source, _digests(run, observed, witnesses, target, copy), target)
    except CtlError as error:
        if not is_spared or error.code != "digest_not_available":
            raise
    run.note(f"not every voter has confirmed the leader's data, so node {target} is compared too")
    return _compare(run, target, copy, may_spare=False)


def _is_worth_preparing(observed: Observation) -> bool:
    return not observed.is_etcd and (leader_of(observed).data_bytes or 0) >= PREPARED_FROM_BYTES


def _prepare(
    run: Run, observed: Observation, witnesses: list[int], target: int, *, is_spared: bool, early_copy: bool
) -> None:
    """Tell the nodes their sides. A node that misses or refuses this merely reads its data later, or once more."""
    source = leader_of(observed).node_id
    engine = run.session.engine
    keep_state = source != target and _can_send_compared_state(observed, target)
    with suppress(CtlError):
        engine.prepare_digest(source, "source", keep_state=keep_state, early_copy=early_copy)
    for node in sorted({*witnesses, target} if is_spared else witnesses):
        with suppress(CtlError):
            if is_spared and node == target:
                engine.prepare_digest(node, "target", spared=True)
            else:
                engine.prepare_digest(node, "witness")


def expects_early_copy(observed: Observation, target: int) -> bool:
    """Return whether the target would copy the leader's data during a comparison under another leader than itself."""
    if not can_copy_early(observed, target):
        return False
    return _is_worth_preparing(observed) and _can_send_compared_state(observed, target)


def _can_send_compared_state(observed: Observation, target: int) -> bool:
    """Return whether the state that the leader reads for the comparison can also be the target's snapshot.

    That works only if the members do not change in between.
    """
    if target not in observed.membership.voters:
        return False  # the rebuild changes the members
    status = observed.status(target)
    if status is not None and observed.is_new_incarnation(status):
        return False  # admitting a new data directory changes them too
    return leader_of(observed).purged is not None  # with a complete log, the leader sends no snapshot


def _is_needless(observed: Observation, intact: list[int], target: int) -> bool:
    """Return whether the target need not read its data, because it is damaged or the other voters are a majority."""
    status = observed.status(target)
    if status is None or observed.leads(target):
        return False
    others = [node for node in intact if node != target]
    return status.is_damaged or (target in intact and len(others) >= majority(len(observed.membership.voters)))


def _digests(
    run: Run, observed: Observation, witnesses: list[int], target: int, copy: EarlyCopy | None
) -> dict[int, DigestReply]:
    """Return digests of the leader and of witnesses, all at the same position.

    - raft_engine appends a marker entry, at which each node computes its digest. The digests are fetched one by one.
    - etcd has no such entries. A single call must ask all nodes, and an error of any node fails the call. The target
      is left out, so that it cannot block its own repair.
    """
    source = leader_of(observed).node_id
    index = run.client.mark_for_digests(wait_s=BARRIER_WAIT_S)
    if index is None:  # etcd
        return digests_at(run, [source, *(node for node in witnesses if node != target)], None)
    target_last = sorted(witnesses, key=lambda node: node == target)  # a majority may agree without it
    needed = majority(len(observed.membership.voters))
    if copy is not None:
        copy.begin(source, index)
    return _digests_until_majority(run, index, [source, *target_last], needed, copy)


def _digests_until_majority(
    run: Run, index: int, nodes: list[int], needed: int, copy: EarlyCopy | None
) -> dict[int, DigestReply]:
    """Fetch the digests at an entry until `needed` of them equal the first, which is the leader's. The nodes compute in parallel."""
    source = nodes[0]
    meanwhile = (lambda: None) if copy is None else copy.renew
    digests: dict[int, DigestReply] = {}
    for node in nodes:
        try:
            digests |= digests_at(run, [node], index, meanwhile)
        except CtlError as error:
            if error.code not in _CANNOT_READ:
                raise
            if node == source:  # a leader with a failed disk hands over leadership, so the caller tries again
                raise CtlError("no_leader", f"the leader cannot read its data: {error.message}") from error
            # A witness that cannot read its data is left out.
        agreeing = [reply for reply in digests.values() if reply.digest == digests[source].digest]
        if len(agreeing) >= needed:
            break
    return digests
