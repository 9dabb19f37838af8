"""snapshot list: the latest snapshot of each node, and how many entries came after it."""

from __future__ import annotations

from raftctl.cluster.models import index_of
from raftctl.cluster.observation import NodeReport
from raftctl.output.tables import Cell, Column, Table, Tone
from raftctl.session import Session, no_answer_error


def list_snapshots(session: Session) -> None:
    """List the latest snapshot of each node."""
    observed = session.client.observe()
    items = [_item(node) for node in observed.nodes]
    rows = [_row(node, item) for node, item in zip(observed.nodes, items, strict=True)]
    columns = [
        Column("NODE", right=True),
        Column("SNAPSHOT"),
        Column("ENTRIES SINCE", right=True),
        Column("LOG BEGINS", right=True),
        Column("STATE BYTES", right=True),
        Column("NOTE"),
    ]
    names = [item["last_log_id"] for item in items if item["last_log_id"] is not None]
    session.output.show_items("snapshots", items, [Table(columns, rows)], names=names)
    if not observed.statuses:
        raise no_answer_error(observed)


def _item(node: NodeReport) -> dict[str, object]:
    """Return the JSON item of a node. `log_begins` is the index of the first entry that was not purged."""
    status = node.status
    if status is None:
        known: dict[str, object] = dict.fromkeys(("last_log_id", "entries_since", "log_begins", "state_bytes", "building"))
        return {"node": node.node_id, **known, "error": node.why_no_status}
    return {
        "node": node.node_id,
        "last_log_id": status.snapshot.as_argument if status.snapshot is not None else None,
        "entries_since": index_of(status.last_log) - index_of(status.snapshot),
        "log_begins": index_of(status.purged) + 1,
        "state_bytes": status.data_bytes,
        "building": status.building_snapshot,
        "error": None,
    }


def _row(node: NodeReport, item: dict[str, object]) -> list[Cell | str]:
    snapshot = None if node.status is None else node.status.snapshot
    values = [item["node"], snapshot, item["entries_since"], item["log_begins"], item["state_bytes"]]
    cells = ["-" if value is None else str(value) for value in values]
    if item["error"]:
        return [*cells, Cell(str(item["error"]), Tone.BAD)]
    return [*cells, "in progress" if item["building"] else ""]
