"""recover plan, recover finish: recovers a cluster that has permanently lost its majority."""

from __future__ import annotations

from typing import Annotated, Final

from raft_engine.common.recovery_plan import PLAN_BYTES_MAX, RecoveryPlan, UnreadablePlanError, decode_plan
from raftctl.actions.recovery.recovery_plan import plan_recovery
from raftctl.advice import FILE, REPORT, URL, Advice, Command
from raftctl.checks.recovery import TO_REPORT
from raftctl.cluster.models import Address, NodeStatus
from raftctl.commands.member_addresses import ask_members
from raftctl.commands.options import argument, option
from raftctl.config.endpoint_url import host_and_port
from raftctl.config.node_number import id_in
from raftctl.config.paths import path_of
from raftctl.config.reading import as_argument_error
from raftctl.deadline import TIMEOUT_S, timeout_means
from raftctl.errors import CtlError, usage
from raftctl.runbook.builtin.recover_finish import FinishRecovery, GrowParams
from raftctl.runbook.runner import start
from raftctl.session import Session

_CATCH_UP_S: Final = 900.0

_PLAN: Final = Command("recover plan", REPORT, to=FILE)


@timeout_means(TIMEOUT_S, "How long to check whether the lost nodes answer")
def plan(
    session: Session,
    report: Annotated[
        list[str], argument("REPORT...", "Output of `raft-engine inspect DIR -o json` for each surviving node.")
    ],
    lost: Annotated[
        list[str] | None, option("--lost NODE=WHY", "A node whose data is destroyed, not just unreachable; repeatable.")
    ] = None,
    to: Annotated[str | None, option("--to FILE", "Write the plan to a new file.")] = None,
    skip_damaged: Annotated[
        bool, option("--skip-damaged", "If the newest data is damaged, continue without the damaged keys.")
    ] = False,
) -> None:
    """Plan the recovery of a cluster that lost its majority.

    This command changes nothing. The surviving nodes must be stopped. raft-engine new-cluster then
    carries out the plan on each of them.
    """
    plan_recovery(session, report, _reasons(lost or []), to, skip_damaged=skip_damaged)


def _reasons(given: list[str]) -> dict[int, str]:
    reasons: dict[int, str] = {}
    for text in given:
        node, equals, why = text.partition("=")
        if (number := id_in(node)) is None or not equals or not why.strip():
            raise usage(f"--lost {text}: expected NODE=WHY", 'give an id and a reason, as in --lost 2="disk destroyed"')
        reasons[number] = why.strip()
    return reasons


@timeout_means(_CATCH_UP_S, "How long to wait for the new nodes to catch up", is_extended=True)
def finish(
    session: Session,
    plan_file: Annotated[str, argument("PLAN", "Plan file from `raftctl recover plan`.")],
    add: Annotated[
        list[str] | None, option("--add URL", "URL (or ID=RAFT,URL) of an empty node that replaces a lost node; repeatable.")
    ] = None,
) -> None:
    """Add the remaining voters to a recovered cluster.

    The surviving nodes and the nodes given with --add become voters, and their data is compared. Repeat
    the command to add more nodes. No voter is removed.
    """
    recovery = read_plan(plan_file)
    members = {
        member.node_id: Address(member.raft, member.management)
        for member in recovery.members
        if recovery.survivor(member.node_id) is not None
    }
    members |= ask_members(session, add or [])
    if members.keys() <= {recovery.chosen}:
        lost = [member.management or URL for member in recovery.members if member.node_id not in members]
        raise usage(
            f"there is no node to add: node {recovery.chosen} is the only survivor of cluster {recovery.cluster}",
            Advice("start an empty node for each lost one, then", Command("recover finish", plan_file, add=lost or URL)),
        )
    params = GrowParams(
        cluster_id=recovery.new_cluster_id,
        first=recovery.chosen,
        members=members,
        timeout_s=session.timeout_s,
        has_timeout=session.has_timeout,
    )
    urls = [address.management for address in members.values() if address.management]
    # Each host and port is asked once. A configured endpoint replaces the plan's URL for the same pair.
    by_host_port = {host_and_port(url): url for url in (*urls, *session.settings.endpoints_if_any)}
    session.aim_at(list(by_host_port.values()), recovery.new_cluster_id)
    _check_plan_was_carried_out(session, recovery, plan_file, list(by_host_port.values()))
    start(session, FinishRecovery(params))


def _check_plan_was_carried_out(session: Session, recovery: RecoveryPlan, plan_file: str, urls: list[str]) -> None:
    """Check that the plan was carried out.

    Raises:
        CtlError: `refused` if the chosen node still belongs to the old cluster.
    """
    for status in session.engine.statuses_at(urls).values():
        if not isinstance(status, NodeStatus):
            continue
        if status.node_id == recovery.chosen and status.cluster_id == recovery.old_cluster_id:
            message = f"node {recovery.chosen} still belongs to the old cluster, so the plan was not carried out"
            why = f"the node was started after its report was made, so {plan_file} is out of date"
            hint = Advice(why, TO_REPORT, "then", _PLAN)
            raise CtlError("refused", message, unchanged=True, hint=hint, rule_ids=["all-prepared"])


def read_plan(name: str) -> RecoveryPlan:
    """Return the plan in a file.

    Raises:
        CtlError: `not_found_here` if there is no such file; `usage` if the file cannot be read or is not a
            plan.
    """
    try:
        with as_argument_error(name, Advice("to write it", _PLAN)), path_of(name, "PLAN", code="usage").open("rb") as file:
            return decode_plan(file.read(PLAN_BYTES_MAX))
    except UnreadablePlanError as error:
        raise usage(f"{name}: {error}", Advice("create it again", _PLAN)) from error
