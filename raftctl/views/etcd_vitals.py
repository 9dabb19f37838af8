"""Tables about etcd: what fills the database, how fast the disks are, and when the certificates expire."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from raftctl.cluster.etcd_vitals import CertificateInUse, Vitals
from raftctl.cluster.key_usage import PrefixUsage
from raftctl.cluster.observation import Observation
from raftctl.output.tables import Column, Table
from raftctl.text import human_bytes, human_ms, human_seconds, node_list, printable
from raftctl.views.key_usage import USAGE_COLUMNS, prefix_rows, usage_row

_PREFIXES: Final = 5
"""How many prefixes get a row of their own without `-o wide`."""


def vitals_view(observed: Observation, vitals: Vitals, *, wide: bool) -> list[Table | str]:
    """Return the sections, with an empty line after each. A section is a table, or a sentence that says why it is missing."""
    sections = [
        _usage_section(observed, vitals, wide=wide),
        _members_section(observed, vitals),
        _certificates_section(vitals),
    ]
    view: list[Table | str] = []
    for section in sections:
        if section is not None:
            view += [section, ""]
    return view


def _usage_section(observed: Observation, vitals: Vitals, *, wide: bool) -> Table | str | None:
    if vitals.usage_error:
        return f"The size of each prefix is unknown: {printable(vitals.usage_error)}" if observed.statuses else None
    if not vitals.usage:
        return None
    return Table(USAGE_COLUMNS, list(_usage_rows(observed, vitals.usage, wide=wide)))


def _members_section(observed: Observation, vitals: Vitals) -> Table | str | None:
    if vitals.metrics:
        titles = ("NODE", "UPTIME", "LEADER CHANGES", "SYNC P99", "COMMIT P99")
        rows = [_member_row(vitals, node) for node in sorted(observed.membership.nodes)]
        return Table([Column(title, right=True) for title in titles], rows)
    if not observed.statuses:
        return None
    why = printable(vitals.metrics_error) or "the client URLs serve no /metrics"
    return f"Disks and elections were not checked: {why}."


def _certificates_section(vitals: Vitals) -> Table | None:
    if not vitals.certificates:
        return None
    return Table([Column("CERTIFICATE"), Column("EXPIRES")], _certificate_rows(vitals.certificates))


def _usage_rows(observed: Observation, usage: Sequence[PrefixUsage], *, wide: bool) -> Iterator[list[str]]:
    """Yield a row for each of the first prefixes, and rows that sum up the others.

    If every size is exact, the last row shows the part of the database that no prefix accounts for.
    """
    measured = [one for one in usage if one.size_bytes is not None]
    unmeasured = usage[len(measured) :]  # they come last in `usage`
    yield from prefix_rows(measured, len(measured) if wide else _PREFIXES)
    if unmeasured:
        yield usage_row("not read in time (use --timeout 5m)", unmeasured)
    elif all(one.exact for one in usage):
        in_use = min(status.etcd.in_use_bytes for status in observed.statuses if status.etcd is not None)
        overhead = max(0, in_use - sum(one.size_bytes or 0 for one in usage))
        yield ["old revisions and overhead", "", human_bytes(overhead)]


def _member_row(vitals: Vitals, node: int) -> list[str]:
    metrics = vitals.metrics.get(node)
    if metrics is None:
        return [str(node), "-", "-", "-", "-"]
    uptime = "-" if metrics.uptime_s is None else human_seconds(metrics.uptime_s)
    leader_changes = "-" if metrics.leader_changes is None else str(metrics.leader_changes)
    return [str(node), uptime, leader_changes, _latency(metrics.wal_fsync_p99_s), _latency(metrics.commit_p99_s)]


def _latency(seconds: float | None) -> str:
    return human_ms(None if seconds is None else 1000 * seconds)


def _certificate_rows(certificates: Sequence[CertificateInUse]) -> list[list[str]]:
    """Return the rows for the certificates. Certificates with the same use and the same expiry day share a row."""
    by_use_and_day: dict[tuple[str, str], list[CertificateInUse]] = {}
    for certificate in certificates:
        day = certificate.not_after[: len("YYYY-MM-DD")] or "unknown: no handshake"
        by_use_and_day.setdefault((certificate.use, day), []).append(certificate)
    rows = []
    for (use, day), group in by_use_and_day.items():
        label = "CA" if use == "authority" else use
        rows.append([f"{label} {_whose(group)}", day])
    return rows


def _whose(certificates: Sequence[CertificateInUse]) -> str:
    """Name the nodes that have these certificates, and then each place of a certificate that belongs to no node."""
    nodes = [one.node for one in certificates if one.node is not None]
    places = dict.fromkeys(printable(one.where) for one in certificates if one.node is None)
    of_nodes = [f"of {node_list(nodes)}"] if nodes else []
    return ", ".join([*of_nodes, *places])
