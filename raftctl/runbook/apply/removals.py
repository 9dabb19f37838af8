"""What `cluster apply` does about removed nodes: it disables their machines, and revokes the tokens of their timers.

1. `examine` makes a dry run on these machines, for the plan.
2. The step from `disabling` carries out the planned changes.
3. `record` writes the outcome into the *notes*, which are comments in the tokens file of the certificate directory.

The notes say which removed nodes are decommissioned, so later runs skip their machines, and the members refuse their
certificates. They also say where the *timers* run, which are the systemd timers for backups and repairs. So the token
of a timer can be revoked even if its machine is gone.

The machine of a removed node may be gone or hang, so it has short time limits, and its failure never ends the
run.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Final

import msgspec

from raft_engine.common.installer.machine import Report, Request
from raft_engine.common.installer.timers import TIMERS
from raft_engine.common.settings.token_lines import TokenLine
from raftctl.actions.reports.inventory import Inventory, cluster_ids
from raftctl.advice import Advice, Hint
from raftctl.checks.findings import Finding, finding
from raftctl.cluster.observation import Observation
from raftctl.config.file import text_of
from raftctl.credentials.certificate_folder import CertificateFolder
from raftctl.credentials.machine_notes import NOWHERE, TimerNote, changing_notes, notes_of
from raftctl.errors import CtlError
from raftctl.runbook.apply.delivery import deliver, host_in
from raftctl.runbook.framework import Run, Step
from raftctl.text import node_list, printable

_EXAMINE_S: Final = 30.0
_DISABLE_S: Final = 150.0
"""Longer than systemd waits before it kills a node that does not stop."""


class Removals(msgspec.Struct, kw_only=True):
    """The part of a run's state that concerns removed nodes.

    `changes` and `failed` together say what has become of a node's machine:

    | In `changes` | In `failed` | The machine                                    |
    |--------------|-------------|------------------------------------------------|
    | no           | no          | has nothing left to disable                    |
    | yes          | no          | is disabled by this run                        |
    | yes          | yes         | was to be disabled, but the step failed there  |
    | no           | yes         | has no plan, for example because it is offline |

    Attributes:
        urls: The address of each machine that `examine` has asked.
        changes: What disabling a machine changes there, as lines of the plan.
        failed: Why a machine is not disabled.
        serving: The removed nodes that still answer, whatever their machines report.
        members: The members, if the leader has confirmed them. The machines forget that these were decommissioned.
    """

    urls: dict[int, str] = msgspec.field(default={})
    changes: dict[int, list[str]] = msgspec.field(default={})
    failed: dict[int, str] = msgspec.field(default={})
    serving: list[int] = msgspec.field(default=[])
    members: list[int] = msgspec.field(default=[])

    @property
    def disabled(self) -> list[int]:
        return [node for node in self.changes if node not in self.failed]

    @property
    def decommissioned(self) -> set[int]:
        """The nodes whose machines are disabled by this run, or had nothing left to disable."""
        return {node for node in self.urls if node not in self.failed}

    @property
    def is_incomplete(self) -> bool:
        """Whether a machine that is known to run something was not disabled."""
        known_to_run = {*self.serving, *self.changes}
        return any(node in known_to_run for node in self.failed)

    def sentences(self) -> list[Advice]:
        return [
            Advice(f"on removed node {node} ({host_in(self.urls[node])}), whose data stays:", *map(printable, changes))
            for node, changes in self.changes.items()
        ]


@dataclass(frozen=True)
class LostTokens:
    """The tokens that the timers of removed nodes have. They are *lost*, as their secrets went to those machines.

    Attributes:
        identifiers: What identifies these tokens: the hashes that the machines report, and the ids in the directory's
            notes. It is never journalled.
    """

    identifiers: set[str] = field(default_factory=set, repr=False)

    def among(self, clients: Iterable[TokenLine], member_reports: Collection[Report]) -> list[TokenLine]:
        """Return the lost tokens among `clients`, which are to be revoked.

        A token that an operator has made, or that a timer of a member uses, stays valid.
        """
        owners = {timer.owner for timer in TIMERS.values()}
        used = {digest for report in member_reports for digest in report.timers.values()}
        unused_timer_tokens = [one for one in clients if one.name in owners and one.digest.hex() not in used]
        return [one for one in unused_timer_tokens if one.id in self.identifiers or one.digest.hex() in self.identifiers]


def examine(
    folder: CertificateFolder, inventory: Inventory, observed: Observation, *, is_busy: bool
) -> tuple[Removals, LostTokens]:
    """Make a dry run on the removed machines. Return what would change there, and the tokens of their timers.

    If the removals are not certain, no machine is asked, and all of them count as failed.

    Args:
        is_busy: Whether another run is unfinished. That run may add a removed node again.
    """
    notes = notes_of(folder)
    serving = sorted(inventory.answering)
    urls = {node: url for node, url in inventory.removed.items() if node in serving or node not in notes.decommissioned}
    doubt = "another run is unfinished" if is_busy else _why_unsure(observed)
    if doubt:
        return Removals(failed=dict.fromkeys(urls, doubt), serving=serving), LostTokens()

    requests = {node: replace(_request(folder, observed, node), dry_run=True) for node in urls}
    reports, errors = deliver(urls, requests, limit_s=_EXAMINE_S) if urls else ({}, {})
    removals = _planned(urls, serving, reports, errors)
    removals.members = sorted(observed.membership.members)
    return removals, _lost_tokens(notes.timers, inventory.removed, reports.values())


def _planned(
    urls: dict[int, str], serving: list[int], reports: Mapping[int, Report], errors: Mapping[int, CtlError]
) -> Removals:
    """Return the plan that follows from a dry run, in which each machine gave either a report or an error."""
    removals = Removals(urls=urls, serving=serving, failed=_reasons(errors))
    for node, report in reports.items():
        if report.changes:
            removals.changes[node] = report.changes
        elif node in serving:
            removals.failed[node] = "it answers, but not from its machine's service"
    return removals


def _lost_tokens(noted_timers: Iterable[TimerNote], removed: Collection[int], reports: Iterable[Report]) -> LostTokens:
    """Return the tokens of the timers that the notes place on removed nodes, or that the machines of those nodes report."""
    noted_ids = {timer.token_id for timer in noted_timers if timer.node in removed}
    reported_hashes = {digest for report in reports for digest in report.timers.values()}
    return LostTokens(noted_ids | reported_hashes)


def disabling(folder: CertificateFolder, removals: Removals, again: Hint) -> Step:
    """Return the step that disables the machines of the plan. `again` says how to make a new plan."""

    def rules(_run: Run, observed: Observation) -> list[Finding]:
        return [still_removed(observed, removals.changes, again)]

    def disable(run: Run) -> str:
        observed = run.client.observe()
        run.guard()
        run.session.changes.begin_on_machine()
        requests = {node: _request(folder, observed, node) for node in removals.changes}
        reports, errors = deliver(removals.urls, requests, run.poll(_DISABLE_S), limit_s=_DISABLE_S)
        removals.failed |= _reasons(errors)
        return f"disabled {node_list([*reports])}" if reports else ""

    return Step(name="disable", title="Disable the removed machines", rules=rules, do=disable)


def still_removed(observed: Observation, nodes: Collection[int], again: Hint) -> Finding:
    """Return the rule that the leader confirms that none of `nodes` is a member."""
    readmitted = [node for node in observed.membership.members if node in nodes]
    problem = f"{node_list(readmitted, 'is', 'are')} in the cluster" if readmitted else _why_unsure(observed)
    wanted = "the leader confirms the removal"
    return finding("still-removed", not problem, problem or wanted, wanted, hint=Advice("to make a new plan", again))


def record(
    folder: CertificateFolder,
    removals: Removals,
    observed: Observation,
    reports: Mapping[int, Report],
    moved: Collection[str],
) -> None:
    """Write into the directory's notes where the timers run, and which nodes are removed or decommissioned.

    The earlier notes of a timer are kept only if it was neither found on a machine nor moved. If its machine has
    answered without it, for example after a reinstallation, a further note says so for `doctor`.

    Args:
        moved: The names of the timers that the command line has placed.
    """
    working = _working_timers(folder, reports)
    superseded_names = {*moved, *(timer.name for timer in working)}
    with changing_notes(folder) as notes:
        kept_timers = {timer for timer in notes.timers if timer.name not in superseded_names}
        missing = {timer._replace(node=NOWHERE) for timer in kept_timers if timer.node in reports}
        notes.timers = working | kept_timers | missing
        notes.removed |= removals.urls
        notes.decommissioned |= removals.decommissioned
        are_members_certain = not _why_unsure(observed)
        if are_members_certain:
            notes.readmit(observed.membership.members)  # forgets the removal of a node that was added again


def _working_timers(folder: CertificateFolder, reports: Mapping[int, Report]) -> set[TimerNote]:
    """Return a note for each timer on a machine whose token is in the directory."""
    token_id_by_digest = {line.digest.hex(): line.id for line in folder.tokens()}
    return {
        TimerNote(name, node, token_id_by_digest[digest])
        for node, report in reports.items()
        for name, digest in report.timers.items()
        if digest in token_id_by_digest
    }


def _why_unsure(observed: Observation) -> str:
    """Return why the members in a poll may not be the present ones, or ""."""
    if observed.leader is None or not observed.quorum.takes_writes:
        return "no leader with a quorum confirms the members"
    if not observed.membership.committed or len(observed.membership.configs) > 1:
        return "a change of members is in progress"
    return ""


def _request(folder: CertificateFolder, observed: Observation, node: int) -> Request:
    files = {"ca.crt": text_of(folder.certificate("ca"))}
    return Request(cluster=observed.cluster, node=node, files=files, disables=True, cluster_ids=cluster_ids(observed))


def _reasons(errors: Mapping[int, CtlError]) -> dict[int, str]:
    return {node: "; ".join(error.reasons) or error.message for node, error in errors.items()}
