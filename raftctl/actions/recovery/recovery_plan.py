"""Plans a recovery: reads the reports, checks that the lost nodes are really down, shows which data is
kept, and writes the plan.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from pathlib import Path

import msgspec

from raft_engine.common.recovery_plan import EntryId, Lost, Member, RecoveryPlan, Start, Survivor, encode_plan
from raft_engine.common.start_position import first_numbers
from raftctl.actions.recovery.survey import survey
from raftctl.advice import Advice
from raftctl.checks.findings import refusal, with_overrides
from raftctl.checks.recovery import TO_REPORT, Choice, Report, choose, read_report, rules
from raftctl.cluster.models import LogId
from raftctl.config.locking import write_synced
from raftctl.config.paths import path_of
from raftctl.config.reading import as_argument_error, read_bytes
from raftctl.config.writable import check_writable
from raftctl.errors import CtlError, usage
from raftctl.session import Session
from raftctl.views.recovery import recovery_view


def plan_recovery(
    session: Session, names: Sequence[str], lost: Mapping[int, str], to: str | None, *, skip_damaged: bool
) -> None:
    """Show the plan, and write it to the new file `to`.

    A refused plan is shown too, but is not written. A dry run only checks that the file could be written.

    Raises:
        CtlError: `refused` if a check failed; `usage` if the input is invalid.
    """
    reports = [_read(name).skipping_damaged(skips=skip_damaged) for name in names]
    choice = choose(reports, lost)
    session.check_name(choice.cluster)
    signs_of_life = survey(session, choice.configuration.nodes.values(), session.settings.endpoints_if_any)
    findings = with_overrides(rules(choice, signs_of_life), session.flags.override)
    plan = make_plan(choice, time.time())
    error = refusal(findings, f"recover cluster {choice.cluster}")
    session.warn_of(findings)

    written_file = None
    if to is not None and error is None:
        _write(path_of(to, "--to", code="usage"), encode_plan(plan), dry_run=session.flags.dry_run)
        if not session.flags.dry_run:
            written_file = to

    data = msgspec.to_builtins(plan, str_keys=True) | {
        "committed": msgspec.to_builtins(choice.committed),
        "level_until": choice.level_until,
        "loses_nothing": choice.loses_nothing and not plan.skips_damaged,
        "rules": list(findings),
        "file": written_file,
        "changed": to is not None and error is None,  # in a dry run: whether the file would be written
    }
    view = recovery_view(choice, written_file, is_refused=error is not None)
    session.output.show("recovery-plan", data, view, names=[plan.chosen])
    if error is not None:
        raise error


def make_plan(choice: Choice, now_s: float) -> RecoveryPlan:
    """Return the plan. Its term and index are higher than any term and index that the old cluster can have used."""
    highest_term = max(report.last.term for report in choice.survivors)
    highest_index = max(report.last.index for report in choice.survivors)
    term, index = first_numbers(highest_term, highest_index, now_s)
    chosen = choice.chosen
    # The plan lists the last known start (boot) of each old node. A removed node is left out, so that it is told to
    # stop if it still runs, and is not taken for a sign that the old majority is alive.
    starts = tuple(start for start in _starts(choice.survivors) if not choice.was_removed(start.node_id))
    return RecoveryPlan(
        cluster=choice.cluster,
        old_cluster_id=choice.cluster_id,
        new_cluster_id=secrets.token_hex(16),
        made_at=f"{datetime.fromtimestamp(now_s, UTC):%Y-%m-%dT%H:%M:%SZ}",
        chosen=chosen.node_id,
        base=EntryId(term, chosen.node_id, index),
        survivors=tuple(
            Survivor(report.node_id, report.identity.incarnation, report.identity.boot_count, _entry(report.last))
            for report in choice.survivors
        ),
        lost=tuple(Lost(node, why) for node, why in sorted(choice.lost.items())),
        members=tuple(
            Member(node, address.raft, address.management) for node, address in sorted(choice.configuration.nodes.items())
        ),
        starts=starts,
        skips_damaged=chosen.leaves_keys_out,
    )


def _entry(log_id: LogId) -> EntryId:
    return EntryId(log_id.term, log_id.node_id, log_id.index)


def _starts(reports: Sequence[Report]) -> tuple[Start, ...]:
    """Return the latest start of each incarnation of a node, as far as any survivor knows it."""
    latest: dict[tuple[int, str], Start] = {}
    for report in reports:
        for start in _starts_known_to(report):
            incarnation = (start.node_id, start.incarnation)
            if incarnation not in latest or latest[incarnation].number < start.number:
                latest[incarnation] = start
    return tuple(latest[incarnation] for incarnation in sorted(latest))


def _starts_known_to(report: Report) -> list[Start]:
    """Return a survivor's own start, and the starts of other nodes that it has recorded."""
    identity = report.identity
    starts = []
    if identity.start is not None:
        starts.append(Start(identity.node_id, identity.incarnation, *identity.start))
    starts += [Start(other.node_id, other.incarnation, *other.boot) for other in identity.known_starts]
    return starts


_REPORT_BYTES_MAX = 64 * 1024 * 1024
"""The size limit of a report. The limit is large because a report lists every segment of a log."""


def _read(name: str) -> Report:
    with as_argument_error(name, TO_REPORT):
        try:
            return read_report(read_bytes(path_of(name, "REPORT", code="usage").absolute(), _REPORT_BYTES_MAX), name)
        except IsADirectoryError as error:
            raise usage(f"{name} is a directory, not a report", TO_REPORT) from error


def _write(path: Path, data: bytes, *, dry_run: bool) -> None:
    """Write a new file, durably.

    Raises:
        CtlError: `usage` if the file exists; `output_failed` if the file cannot be written.
    """
    try:
        if dry_run:
            check_writable(path)
            return
        with path.open("xb") as file:
            write_synced(file, data)
    except FileExistsError as error:
        raise usage(
            f"{path} already exists",
            Advice("choose a new file name, or remove this file", "never apply two different plans"),
        ) from error
    except OSError as error:
        raise CtlError("output_failed", f"{path} cannot be written: {error.strerror}") from error
