"""doctor: problems of the cluster, and the command that fixes each.

`_gather` collects the *facts* from the nodes and from this machine's files. `examine` applies the rules to the facts, and
returns a *report* of findings. `_view` and `_data` turn that report into text and JSON.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Any

import msgspec

from raft_engine.common.certificates import utc
from raft_engine.common.settings.token_lines import TokenLine, tag_of
from raft_engine.common.tls import read_credentials, why_exposed
from raftctl import __version__
from raftctl.actions.backups import last_backup
from raftctl.actions.etcd.vitals import vitals_of
from raftctl.actions.recovery.new_cluster import init_rule
from raftctl.actions.reports.node_reports import Reports
from raftctl.advice import Advice, Labelled
from raftctl.checks.backup_rules import age_check, dated_ahead
from raftctl.checks.diagnosis import Clock, Diagnosis, DoctorInput, Leftovers, Severity
from raftctl.checks.doctor import Report, examine, exit_code, title_of
from raftctl.checks.doctor_settings_rules import admitted_by_name
from raftctl.checks.doctor_space_rules import short_of_space
from raftctl.checks.doctor_tls_rules import lasting_authorities
from raftctl.checks.findings import Finding
from raftctl.checks.health import EXIT_OF, Check, Condition, Health
from raftctl.client.links import with_links
from raftctl.client.tls import certificates_due_for_renewal
from raftctl.cluster.etcd_vitals import Vitals
from raftctl.cluster.history import revoked_names
from raftctl.cluster.models import Certificate, Client, NodeSettings, Space
from raftctl.cluster.observation import Observation
from raftctl.cluster.releases import why_too_old
from raftctl.commands.observe.all_contexts import show_all
from raftctl.commands.observe.doctor_fix import heal, healing_view
from raftctl.commands.options import AllContextsOption, option
from raftctl.config.durations import parse_duration
from raftctl.config.known_clusters import recall
from raftctl.credentials.renewal import folder_of
from raftctl.credentials.tokens import TOKENS_FILE, read_lines
from raftctl.deadline import Deadline
from raftctl.errors import CtlError, ExitCode, usage
from raftctl.output.render import Part
from raftctl.output.tables import Tone
from raftctl.runbook.lock import current_run, visible_lock
from raftctl.runbook.past_runs import open_runs
from raftctl.session import Session
from raftctl.text import counted, printable
from raftctl.views import cluster
from raftctl.views.etcd_vitals import vitals_view
lazy from raftctl.actions.reports.leftovers import find_leftovers
lazy from raftctl.credentials.certificate_folder import CertificateFolder, certificates_in
lazy from raftctl.credentials.folder_context import folders_of
lazy from raftctl.runbook.resume_advice import has_mixed_data, how_to_end

_POLL_AGAIN_S = 0.25
"""The two polls are this time apart, so that repeated elections become visible."""
_SECOND_POLL_NEEDS_S = 0.75
"""A second poll is made only if more time than this is left, for the pause and the poll together."""


def doctor(
    session: Session,
    all_contexts: AllContextsOption = False,
    fix: Annotated[bool, option("--fix", "Run the fixes that are safe to run unattended.")] = False,
    rebuild_interval: Annotated[
        str, option("--rebuild-interval TIME", "With --fix: do not rebuild a node twice within this time.")
    ] = "24h",
) -> None:
    """Find problems, and print the command that fixes each.

    Exit codes: 0 no problems, 4 no node answers, 10 problems, 11 no quorum. With --fix, the exit code
    describes the cluster after the last fix. A failed fix always causes a nonzero exit code.
    """
    interval_s = parse_duration(rebuild_interval, "--rebuild-interval", may_be_zero=True)
    if fix and (all_contexts or session.flags.override):
        raise usage(f"--fix cannot be used with {'--all-contexts' if all_contexts else '--override'}")
    session.shows_old_nodes = True
    if all_contexts:
        show_all(session, _examine_as_health, timeout="5s")
        return
    session.flags = session.flags.but(rebuild_interval_s=interval_s)
    if fix:
        _fix_and_report(session)
    else:
        _report(session)


def _report(session: Session) -> None:
    """Examine the cluster, print the findings, and set the exit code."""
    facts = _gather(session)
    report = examine(facts)
    _show(session, report, _data(facts, report), _view(session, facts, report))
    session.exit_code = exit_code(facts, report)


def _fix_and_report(session: Session) -> None:
    """Run the automatic fixes, print them with the findings that remain, and set the exit code."""
    healing = heal(session, lambda polls_twice: _gather(session, polls_twice=polls_twice))
    facts = healing.facts
    report = examine(facts)
    data = _data(facts, report) | {"fixes": healing.fixes, "stopped": healing.stopped, "changed": healing.changed}
    view = _view(session, facts, report) + healing_view(session, healing)
    _show(session, report, data, view)
    session.exit_code = exit_code(facts, report)
    if session.exit_code == ExitCode.DONE and healing.has_failed:
        session.exit_code = ExitCode.DEGRADED


def _show(session: Session, report: Report, data: dict[str, Any], view: list[Part]) -> None:
    rules = list(dict.fromkeys(one.rule for one in report.found))
    session.output.show("diagnosis", data, view, items=data["findings"], names=rules)


def diagnosis(session: Session) -> dict[str, Any]:
    """Examine the cluster, and return what `doctor -o json` prints."""
    facts = _gather(session)
    return _data(facts, examine(facts))


def _data(facts: DoctorInput, report: Report) -> dict[str, Any]:
    data = {
        "cluster": facts.now.cluster or None,
        "worst": report.worst.value if report.worst is not None else None,
        "findings": [_item(one) for one in report.found],
        "rules": list(report.rules),
    }
    if facts.now.is_etcd:
        data["etcd"] = msgspec.to_builtins(facts.etcd, str_keys=True)
    return data


def _examine_as_health(session: Session) -> tuple[Observation, Health]:
    """Examine the cluster, and return the result as the health checks that `--all-contexts` shows."""
    facts = _gather(session, only_judged=True)
    report = examine(facts)
    condition_by_exit_code = {code: condition for condition, code in EXIT_OF.items()}
    condition = condition_by_exit_code.get(exit_code(facts, report), Condition.UNREACHABLE)
    problems = [one for one in report.found if one.severity is not Severity.INFO]
    failed_checks = tuple(Check(title_of(one.rule), condition, one.evidence) for one in problems)
    return facts.now, Health(condition, failed_checks)


def _gather(session: Session, *, only_judged: bool = False, polls_twice: bool = True) -> DoctorInput:
    """Collect everything that the rules examine.

    Args:
        only_judged: Whether to leave out the figures of etcd that are only displayed.
        polls_twice: Whether to poll a second time, which the rules about elections and links need.
    """
    session.warns_of_credentials = False  # the rules report these problems as findings

    # The nodes. With only one poll, `before` and `now` are the same.
    before = session.client.observe()
    if why_too_old(before.statuses):  # such nodes lack the further requests, and `examine` reports nothing else
        return DoctorInput(before=before, now=before, has_two_polls=False)
    clocks = _clocks(session, before)
    second_poll = _second_poll(session, before) if polls_twice else None
    has_two_polls = second_poll is not None
    now = before if second_poll is None else second_poll
    node_settings = _node_settings(session, now)

    # This machine: its context and, on an admin's machine, the certificate directory with the tokens file.
    entry = session.settings.context_if_readable
    known_cluster, lost_cluster = _remembered_ids(session)
    folder = _own_folder(session)
    tokens = None if folder is None else _tokens_in(folder)

    # The runbooks that are running or were interrupted.
    run = current_run(session, now)
    lock = visible_lock(session, now) if run is not None and run.running else None
    unfinished, half_restored = _unfinished(session, now)

    if has_two_polls:
        now = with_links(session.client, now)
    voters = set(now.membership.voters)

    return DoctorInput(
        before=before,
        now=now,
        has_two_polls=has_two_polls,
        context=session.settings.context_name,
        endpoints=session.settings.endpoints,
        are_endpoints_typed=not session.settings.endpoints_are_of_context,
        clocks=clocks,
        exposed_token=_exposed_token(session.settings.token_file),
        ending_certificates=_ending_certificates(session, now),
        authorities=_authorities(session),
        certificate_folder=folder or folder_of(session.settings.cacert),
        version=__version__,
        is_local=entry is not None and bool(entry.sandbox),
        known_cluster=known_cluster,
        lost_cluster=lost_cluster,
        living_cluster=_refusal_of_init(session, now),
        unfinished_runs=unfinished,
        half_restored=half_restored,
        etcd=vitals_of(session, now, only_judged=only_judged) if now.is_etcd else Vitals(),
        run=run,
        lock_left_s=lock.left_s if lock is not None else None,
        broken_links={link for link in now.broken_links or () if voters.issuperset(link)},
        backup_problem=_backup_problem(session, now),
        settings=node_settings,
        retired={} if now.is_etcd else Reports(now, "retired data", session.engine.retired).found,
        space=_space(session, now),
        uses_admins_tokens=_uses_admins_tokens(session, node_settings, tokens),
        own_clients=[Client(*one.words, one.host or None) for one in tokens or ()],
        latest_certificates=_latest_certificates(folder, now) if folder and tokens is not None else {},
        revoked_names=_revoked_names(session, now, node_settings),
        leftovers=_leftovers(session, now) if run is None else Leftovers(),
    )


def _clocks(session: Session, observed: Observation) -> dict[int, Clock]:
    answering = [node.node_id for node in observed.nodes if node.status is not None and node.node_id]
    return {node: Clock(*ahead_s) for node, ahead_s in session.client.clocks(answering).items()}


def _space(session: Session, observed: Observation) -> dict[int, Space]:
    """Return what takes the space of each node that is short of it. The finding says if a node has not reported that."""
    nodes = [status.node_id for status in short_of_space(observed)]
    if observed.is_etcd or not nodes:
        return {}
    return {node: reply for node, reply in session.engine.space(nodes).items() if isinstance(reply, Space)}


def _remembered_ids(session: Session) -> tuple[str, str]:
    """Return the id of the context's cluster, and that of a lost cluster that it has replaced. Each may be empty."""
    if not session.settings.endpoints_are_of_context:
        return "", ""
    known = recall(session.settings.context_name or "")
    return ("", "") if known is None else (known.id, known.lost)


def _leftovers(session: Session, observed: Observation) -> Leftovers:
    """Return what removed nodes have left behind, in a cluster that `cluster apply` has deployed."""
    if observed.knows_members and observed.are_services:
        try:
            return find_leftovers(session, observed)
        except CtlError as error:
            session.output.warn(f"removed nodes were not checked: {error.message}")
    return Leftovers()


def _latest_certificates(path: Path, observed: Observation) -> dict[int, tuple[str, Path]]:
    """Return, for each node's certificate in the CA's directory, the start of its validity and its key
    file.
    """
    folder = CertificateFolder(path)
    found = {}
    for node in observed.membership.nodes:
        with suppress(CtlError):
            name = f"node-{node}"
            certificate = certificates_in(folder.certificate(name))[0]
            found[node] = utc(certificate.not_before), folder.key(name)
    return found


def _revoked_names(session: Session, observed: Observation, settings: Mapping[int, NodeSettings]) -> frozenset[str]:
    """Return the owners whose credential was revoked, according to the audit logs.

    The logs are read only if a node admits all certificates of some owner, which may include a revoked one.
    """
    if not admitted_by_name(observed, settings.values()):
        return frozenset()
    audit_logs = Reports(observed, "history", session.engine.audit_lines).found
    return revoked_names(log.items for log in audit_logs.values())


def _refusal_of_init(session: Session, observed: Observation) -> Finding | None:
    """If the nodes know no cluster, return the finding that refuses `init` because a cluster exists nevertheless."""
    if observed.is_etcd or observed.membership.configs:
        return None
    rule = init_rule(session, {status.node_id: status.advertised for status in observed.statuses})
    return rule if rule.verdict.refuses else None


def _node_settings(session: Session, observed: Observation) -> dict[int, NodeSettings]:
    """Return the settings of the nodes that answer."""
    found: dict[int, NodeSettings] = {}
    for node, one in session.client.settings([status.node_id for status in observed.statuses]).items():
        if isinstance(one, NodeSettings):
            found[node] = one
        else:
            session.output.warn(f"the tokens and settings of node {node} are unknown: {one.message}")
    return found


def _own_folder(session: Session) -> Path | None:
    """Return the certificate directory of the context's CA, if this machine has one.

    That is the directory of the CA's file. An imported context has only a copy of the CA, so ./certs counts too
    if it has the same CA.
    """
    authority = session.settings.cacert
    if authority is None:
        return None
    is_in_certificate_folder = authority.parent == folder_of(authority)
    if is_in_certificate_folder:
        return authority.parent

    return next((folder.path for folder in folders_of(session.settings)), None)


def _tokens_in(folder: Path) -> list[TokenLine] | None:
    try:
        return [client for _text, client in read_lines(folder / TOKENS_FILE) if client is not None]
    except CtlError:
        return None


def _uses_admins_tokens(
    session: Session, settings: Mapping[int, NodeSettings], lines: Sequence[TokenLine] | None
) -> dict[int, bool]:
    """Return whether each node that reports its settings uses `lines`, the tokens file on this machine.

    The request carries a tag of the tokens, and a node with other tokens answers `precondition_failed`. Only an admin
    may ask. A node that answers with any other error is left out.
    """
    if lines is None:
        return {}
    nodes = [node for node, one in settings.items() if one is not None]
    uses_tokens = {}
    for node, answer in session.client.settings(nodes, tag_of(lines)).items():
        if not isinstance(answer, CtlError):
            uses_tokens[node] = True
        elif answer.code == "precondition_failed":
            uses_tokens[node] = False
    return uses_tokens


def _backup_problem(session: Session, observed: Observation) -> str:
    """Return why the last backup is too old for the context, or of unknown age."""
    if observed.leader is None or observed.has_stalled_leader or not observed.quorum.reached:
        return ""  # without a leader and a quorum, no backup could be saved anyway
    try:
        record = last_backup.read_record(session)
    except CtlError:
        return ""  # the token may only monitor, or other rules report the reason
    max_age_s = session.settings.backup_max_age_s
    now = last_backup.now()
    # If the context sets no maximum age, the only possible problem is a backup whose date is in the future.
    needs_check = max_age_s is not None or (record is not None and dated_ahead(record, now))
    if not needs_check:
        return ""
    check = age_check(record, max_age_s, now, observed.leader.cluster_id)
    return "" if check.condition is Condition.OK else check.measured


def _second_poll(session: Session, before: Observation) -> Observation | None:
    """Return a second poll of all nodes, None if there was no time for it. A node that still hangs is not awaited again."""
    if session.deadline.left_s > _SECOND_POLL_NEEDS_S:
        Deadline(_POLL_AGAIN_S).again(every_s=_POLL_AGAIN_S)
        silent = {node for node in before.membership.members if before.status(node) is None}
        observed = session.client.observe() if before.is_etcd else session.engine.observe(brief_for=silent)
        if not any(node.is_unknown for node in observed.nodes):
            return observed
    session.output.warn(
        f"there was time for only one poll in {session.timeout_s:g} s, so repeated elections, stuck membership changes "
        "and broken links were not checked",
        "use a longer --timeout",
    )
    return None


def _exposed_token(path: Path | None) -> Path | None:
    """Return the token file if its permissions expose it to other users."""
    try:
        return path if path is not None and why_exposed(path) else None
    except OSError:
        return None


def _ending_certificates(session: Session, observed: Observation) -> Sequence[tuple[str, Path, float]]:
    if not session.settings.always_tls:
        return ()
    due = certificates_due_for_renewal(session.tls_files, lasting_authorities(observed))
    return [(one.name, one.file, one.certificate.not_after) for one in due]


def _authorities(session: Session) -> Sequence[Certificate]:
    if session.settings.cacert is None:
        return ()
    return [
        Certificate(one.names, one.subject, one.issuer, utc(one.not_before), utc(one.not_after))
        for one in read_credentials(None, None, session.settings.cacert).authorities
    ]


def _unfinished(session: Session, observed: Observation) -> tuple[dict[str, Advice], str | None]:
    """Return how to end each open run, by its id, and the id of a half-done restore.

    The latest run counts as a half-done restore if it has left the nodes with mixed data.
    """
    if not (runs := open_runs(session, observed)):
        return {}, None

    advice = {run.run_id: how_to_end(session, observed, run) for run in runs}
    half_restored = runs[0].run_id if has_mixed_data(runs[0]) else None
    return advice, half_restored


def _item(one: Diagnosis) -> dict[str, object]:
    return {
        "rule": one.rule,
        "title": title_of(one.rule),
        "severity": one.severity.value,
        "node": one.node,
        "evidence": one.evidence,
        "fix": one.advice or None,
        "fix_commands": [],  # `output/document.py` fills this in from the advice in `fix`
    }


def _figures_of_etcd(session: Session, facts: DoctorInput, *, has_problems: bool) -> Sequence[Part]:
    """Return the tables about etcd. Without a problem or `-o wide`, only say which figures could not be read."""
    view = vitals_view(facts.now, facts.etcd, wide=session.output.wide)
    if has_problems or session.output.wide:
        return view
    # Besides its tables, the view has only blank lines and the sentences about figures that could not be read.
    gaps = [part for part in view if isinstance(part, str) and part]
    return [*gaps, "For the figures on keys, disks and certificates, add -o wide."]


def _view(session: Session, facts: DoctorInput, report: Report) -> list[Part]:
    observed = facts.now
    prose = session.output.prose
    headline = prose(cluster.headline(observed)) if observed.statuses else cluster.no_status_headline(observed)
    fixes = [one.likely_advice if session.output.is_brief else one.advice for one in report.found]
    passed = _passed_lines(session, report) if session.output.wide else []  # first, so that the fixes stay on the screen
    lines: list[Part] = [headline, "", *passed, *_finding_lines(session, report.found, fixes)]
    if report.found or session.output.wide:
        lines.append("")
    problems = dict.fromkeys(title_of(one.rule) for one in report.found if one.severity is not Severity.INFO)
    if observed.is_etcd:
        lines += _figures_of_etcd(session, facts, has_problems=bool(problems))
    members = observed.membership.nodes
    if members and all(facts.uses_admins_tokens.get(node) for node in members):
        lines.append(prose(printable(f"Every node has the tokens of {facts.certificate_folder / TOKENS_FILE}.")))
    lines.append(_summary(report, fixes))
    if problems and observed.is_etcd:  # the tables push the findings off a small terminal
        lines.append(prose(f"Problems, with their fixes above: {', '.join(problems)}."))
    return lines


def _finding_lines(session: Session, found: Sequence[Diagnosis], fixes: Sequence[Advice]) -> Iterator[Part]:
    """Yield each finding with its fix. Consecutive findings with the same fix print the fix once."""
    for one, fix, next_fix in itertools.zip_longest(found, fixes, fixes[1:]):
        yield _finding_line(session, one)
        is_last_with_this_fix = fix != next_fix
        if fix and is_last_with_this_fix:
            yield Labelled("      fix: ", fix)


def _finding_line(session: Session, finding: Diagnosis) -> str:
    """Return a finding as wrapped text. The label is coloured after wrapping, so its escape codes take no width."""
    tones = {Severity.BAD: Tone.BAD, Severity.WARN: Tone.WARN, Severity.INFO: Tone.DIM}
    where = f"node {finding.node}: " if finding.node is not None else ""
    evidence = printable(where + finding.evidence)
    label = f"{finding.severity.value:<4}"
    wrapped = session.output.prose(f"{label}  {title_of(finding.rule)}: {evidence}", indent=" " * 6)
    return session.output.line(label, tones[finding.severity]) + wrapped.removeprefix(label)


def _passed_lines(session: Session, report: Report) -> list[str]:
    failed = {one.rule for one in report.found}
    return [f"{session.output.line('ok  ', Tone.GOOD)}  {title_of(rule)}" for rule in report.rules if rule not in failed]


def _summary(report: Report, shown_fixes: list[Advice]) -> str:
    found = counted(len(report.found), "finding") if report.found else "no problems"
    summary = f"{len(report.rules)} rules checked: {found}."
    if shown_fixes != [one.advice for one in report.found]:
        summary += " If a fix does not help, -o wide shows others."
    return summary
