"""A recovery plan for people under stress: what is kept, what may be lost, and what to type next."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import PurePath

from raft_engine.common.settings.deployment import SHIPPED, Deployment
from raft_engine.common.settings.service_layout import SERVICE_DATA, SERVICE_USER
from raftctl.advice import DIR, Advice, Command, EngineCommand, Labelled
from raftctl.checks.recovery import Choice, Report
from raftctl.cluster.majority import majority
from raftctl.cluster.models import Address
from raftctl.cluster.pods import raftctl_pod
from raftctl.cluster.sites import Site
from raftctl.output.render import Part
from raftctl.output.tables import Cell, Column, Table, Tone
from raftctl.text import node_list


def recovery_view(choice: Choice, written: str | None, *, is_refused: bool) -> list[Part]:
    """Return the view of a recovery. `written` is the file with the plan, or None if no file was written."""
    voters = choice.configuration.voters
    remaining = choice.sound_voters
    columns = [Column("NODE", right=True), *map(Column, ("LOG ENDS", "COMMITTED", "LAST UP TO DATE", "NOTE"))]
    count = f"{len(remaining)} of {len(voters)} voters left, {majority(len(voters))} needed"
    lines: list[Part] = [
        f"Cluster {choice.cluster} ({choice.cluster_id[:8]}): {count}",
        "",
        Table(columns, [_row(choice, report, is_refused=is_refused) for report in choice.survivors]),
        "",
    ]
    if is_refused:
        return lines
    lines += _kept(choice)
    if choice.chosen.leaves_keys_out:
        lines.append(f"Left out  the keys that are damaged on node {choice.chosen.node_id}; new-cluster lists them")
    lines += [*_losses(choice), ""]
    if written is None:
        return [*lines, "Nothing was written. Add --to plan.json to write the plan."]
    return [*lines, *_next_steps(choice, written)]


def _next_steps(choice: Choice, plan_file: str) -> list[Part]:
    others = [report for report in choice.survivors if report is not choice.chosen]
    reports = [choice.chosen, *others]
    served_class = next((report.served_class for report in reports if report.served_class), None)
    new_cluster = EngineCommand(
        "new-cluster", config="node.toml", plan=plan_file, confirm=choice.cluster, state_machine=served_class
    )
    sites = [_site(choice, report) for report in reports]
    start_commands = Advice(*(site.pod.to_release if site.pod else site.service("start") for site in sites))
    has_services = any(site.deployment.is_service for site in sites)
    install = Command("cluster apply", package=DIR) if has_services else None
    new_cluster_advice = Advice(*(_new_cluster_advice(choice, report, new_cluster, plan_file) for report in reports))
    if pod := raftctl_pod():
        fetch = pod.typed(["cat", plan_file]).into(PurePath(plan_file).name)
        new_cluster_advice = Advice("fetch the plan", fetch, new_cluster_advice)
    return [
        f"The plan is in {plan_file}. Next:",
        Labelled("  1. ", new_cluster_advice),
        Labelled("  2. ", Advice("start these nodes", start_commands)),
        Labelled("  3. ", Advice("start an empty node in place of each lost one", install)),
        Labelled("  4. ", Command("recover finish", plan_file, add=_to_add(choice))),
    ]


def _site(choice: Choice, report: Report) -> Site:
    """Return how and where a survivor runs.

    A report from before 0.5.0 names no deployment. Its data directory then shows whether the node is a service.
    """
    has_path_of_service = report.path in {SERVICE_DATA, "/etc/raft/data"}
    guessed = SHIPPED if has_path_of_service else Deployment()
    address = choice.configuration.nodes.get(report.node_id, Address())
    return Site(report.deployment or guessed, address)


def _new_cluster_advice(choice: Choice, report: Report, command: Command, plan_file: str) -> Advice:
    """Return how a survivor runs `command`, which needs the plan from the operator's `plan_file`."""
    site = _site(choice, report)
    node = f"node {report.node_id}"
    if site.pod:  # a pod cannot read the operator's files
        copy = PurePath(plan_file).name if raftctl_pod() else plan_file
        return Advice(f"{node}, with a copy of {copy} beside kubectl", site.fit(_with_plan_on_stdin(command, copy)))
    if not site.deployment.is_service:  # the command reads the file itself
        return Advice(f"on the machine of {node}", site.fit(command))
    # The user of a service cannot read the operator's files either.
    is_before_0_5 = report.deployment is None
    if is_before_0_5:
        return _with_copy_of_plan(node, site, command, plan_file)
    return Advice(node, site.fit(_with_plan_on_stdin(command, plan_file)))


def _with_copy_of_plan(node: str, site: Site, command: Command, plan_file: str) -> Advice:
    """Return how a service runs `command` with a copy of the plan that belongs to the service's user."""
    copy = site.typed(["sudo", "install", "-o", SERVICE_USER, "/dev/stdin", "/run/raft-plan.json"]).reading(plan_file)
    return Advice(node, copy, "then", site.fit(command.with_options(plan="/run/raft-plan.json")))


def _with_plan_on_stdin(command: Command, plan_file: str) -> Command:
    return command.with_options(plan="-").reading(plan_file)


def _to_add(choice: Choice) -> list[str]:
    """Return the values of `--add` for empty nodes at the addresses of the lost nodes."""
    nodes = choice.configuration.nodes
    lost = {node: nodes[node] for node in choice.configuration.voters if choice.survivor(node) is None and node in nodes}
    return [f"{node}={address.raft},{address.management or 'URL'}" for node, address in lost.items()]


def _row(choice: Choice, report: Report, *, is_refused: bool) -> list[Cell | str]:
    is_chosen = report is choice.chosen and not is_refused
    notes = ["continue with this log"] if is_chosen else []
    notes += _notes(choice, report)
    last_contact = report.contact.at if report.contact is not None else "not known"
    committed = f"entry {report.committed.index}" if report.committed.index else "-"
    tone = Tone.GOOD if is_chosen else Tone.PLAIN
    log_end = Cell(f"entry {report.last.index}, term {report.last.term}", tone)
    return [str(report.node_id), log_end, committed, last_contact, "; ".join(notes)]


def _notes(choice: Choice, report: Report) -> Iterator[str]:
    if report.node_id in choice.configuration.learners:
        yield "learner"
    if report.node_id in choice.forks:
        yield f"log differs from entry {choice.forks[report.node_id]} onwards"
    if report.log is not None and not report.log.is_complete:
        yield "its log is damaged after this entry"
    if not report.has_vote_and_log:
        yield "lost entries that it acknowledged"
    elif not report.is_sound:
        yield "its data is damaged"


def _kept(choice: Choice) -> list[Part]:
    """Return the lines about what the chosen log keeps. Its end may lie beyond the last entry known as committed."""
    last = choice.chosen.last.index
    committed = choice.committed.index
    if last <= committed:
        return [f"Kept      everything up to entry {last}"]
    first_unsure = committed + 1
    unsure = f"entry {last}" if last == first_unsure else f"entries {first_unsure} to {last}"
    inspect = EngineCommand("inspect", choice.chosen.path, entries=f"{first_unsure}..{last}")
    return [
        f"Kept      everything up to entry {last}; {unsure} may never have been acknowledged",
        Labelled(" " * 10, Advice("to read them", _site(choice, choice.chosen).fit(inspect))),
    ]


def _losses(choice: Choice) -> list[str]:
    """Return the lines about the writes that are lost, or that may be."""
    if choice.loses_nothing:
        nothing = "nothing else" if choice.chosen.leaves_keys_out else "nothing"
        return [f"Lost      {nothing} that was acknowledged, because every quorum included one of these nodes"]
    if not choice.keeps_committed:
        first_missing = choice.chosen.last.index + 1
        committed = choice.committed.index
        if first_missing > committed:  # the chosen log is long enough, but has other entries
            return [f"Lost      committed entries up to {committed} in which this log differs, and any later write"]
        return [f"Lost      the committed entries {first_missing} to {committed}, and any later write"]
    if not choice.configuration.configs:
        return ["At risk   every write, because none of these nodes knows the cluster's members"]
    gone = [node for node in choice.configuration.voters if node not in choice.sound_voters]
    last_up_to_date_at = choice.level_until
    if last_up_to_date_at is None:
        since = "at any time (this node has no record of contact with its leader)"
    else:
        since = f"after {last_up_to_date_at}"
    return [
        f"At risk   writes that only {node_list(gone)} stored {since}",
        f"          any write with a revision above {choice.chosen.last.index} is lost",
    ]
