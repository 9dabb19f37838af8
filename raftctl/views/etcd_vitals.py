"""Tables about etcd: what fills the database, how fast the disks are, and when the certificates expire."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from raftctl.cluster.etcd_vitals import CertificateInUse, PrefixUsage, Vitals
from raftctl.cluster.observation import Observation
from raftctl.output.tables import Column, Table
from raftctl.text import human_bytes, human_ms, human_seconds, node_list, printable

_PREFIXES: Final = 5


def vitals_view(observed: Observation, vitals: Vitals, *, wide: bool) -> list[Table | str]:
    """Return tables with an empty line after each."""
    view: list[Table | str] = []
    if vitals.usage_error:
        if observed.statuses:
            view += [f"The size of each prefix is unknown: {printable(vitals.usage_error)}", ""]
    elif vitals.usage:
        columns = [Column("PREFIX"), Column("KEYS", right=True), Column("SIZE", right=True)]
        view += [Table(columns, list(_usage_rows(observed, vitals.usage, wide=wide))), ""]
    titles = ("NODE", "UPTIME", "LEADER CHANGES", "SYNC P99", "COMMIT P99")
    rows = [_member_row(vitals, node) for node in sorted(observed.membership.nodes)]
    if vitals.metrics:
        view += [Table([Column(title, right=True) for title in titles], rows), ""]
    elif observed.statuses:
        why = printable(vitals.metrics_error) or "the client URLs serve no /metrics"
        view += [f"Disks and elections were not checked: {why}.", ""]
    if vitals.certificates:
        view += [Table([Column("CERTIFICATE"), Column("EXPIRES")], _certificate_rows(vitals.certificates)), ""]
    return view


def _usage_rows(observed: Observation, usage: Sequence[PrefixUsage], *, wide: bool) -> Iterator[list[str]]:
    """Yield a row for each of the first prefixes, and rows that sum up the others.

    If every size is exact, the last row shows the part of the database that no prefix accounts for.
    """
    measured = [one for one in usage if one.size_bytes is not None]
    unmeasured = usage[len(measured) :]  # they come last in `usage`
    shown_count = len(measured) if wide else _PREFIXES
    for prefix in measured[:shown_count]:
        yield _usage_row(printable(prefix.prefix), [prefix])
    if hidden := measured[shown_count:]:
        yield _usage_row(f"{len(hidden):,} more (-o wide lists them)", hidden)
    if unmeasured:
        yield _usage_row("not read in time (use --timeout 5m)", unmeasured)
    elif all(one.exact for one in usage):
        in_use = min(status.etcd.in_use_bytes for status in observed.statuses if status.etcd is not None)
        overhead = max(0, in_use - sum(one.size_bytes or 0 for one in usage))
        yield ["old revisions and overhead", "", human_bytes(overhead)]


def _usage_row(name: str, prefixes: Sequence[PrefixUsage]) -> list[str]:
    keys = f"{sum(one.keys for one in prefixes):,}"
    if prefixes[0].size_bytes is None:
        return [name, keys, "-"]
    size = human_bytes(sum(one.size_bytes or 0 for one in prefixes))
    return [name, keys, size if all(one.exact for one in prefixes) else f"about {size}"]


def _member_row(vitals: Vitals, node: int) -> list[str]:
    one = vitals.metrics.get(node)
    if one is None:
        return [str(node), "-", "-", "-", "-"]
    times = [human_ms(None if time_s is None else 1000 * time_s) for time_s in (one.wal_fsync_p99_s, one.commit_p99_s)]
    changes = "-" if one.leader_changes is None else str(one.leader_changes)
    return [str(node), "-" if one.uptime_s is None else human_seconds(one.uptime_s), changes, *times]


def _certificate_rows(certificates: Sequence[CertificateInUse]) -> list[list[str]]:
    """Return the rows for the certificates. Certificates with the same use and the same expiry day share a row."""
    groups: dict[tuple[str, str], list[CertificateInUse]] = {}
    for one in certificates:
        groups.setdefault((one.use, one.not_after[:10] or "unknown: no handshake"), []).append(one)
    return [[f"{'CA' if use == 'authority' else use} {_whose(some)}", day] for (use, day), some in groups.items()]


def _whose(certificates: Sequence[CertificateInUse]) -> str:
    nodes = [one.node for one in certificates if one.node is not None]
    places = dict.fromkeys(printable(one.where) for one in certificates if one.node is None)
    of_nodes = [f"of {node_list(nodes)}"] if nodes else []
    return ", ".join([*of_nodes, *places])
