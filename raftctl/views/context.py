"""A context as text: its settings, and a table of its nodes."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from raftctl.output.folding import Verbatim
from raftctl.output.tables import Column, Table
from raftctl.text import printable

_IN_TABLE: Final = frozenset({"member", "driver"})


def context_view(data: Mapping[str, Any]) -> list[Table | str]:
    """Return the text for the JSON data of a context. Settings that are not set are left out."""
    settings = {key: value for key, value in data.items() if key != "nodes"}
    settings["endpoints"] = ", ".join(data["endpoints"])
    view: list[Table | str] = [*_lines(settings)]
    nodes = dict(sorted(data["nodes"].items(), key=lambda item: int(item[0])))
    if nodes:
        view += ["", _table(nodes)]
    for node_id, node in nodes.items():
        not_in_table = {key: value for key, value in node.items() if key not in _IN_TABLE}
        if lines := _lines(not_in_table, indent="  "):
            view += ["", f"node {node_id}:", *lines]
    return view


def _lines(settings: Mapping[str, Any], indent: str = "") -> list[str]:
    return [Verbatim(printable(f"{indent}{key}: {value}")) for key, value in settings.items() if value is not None]


def _table(nodes: Mapping[str, Mapping[str, Any]]) -> Table:
    keys = ["member", "driver"] if any(node["member"] for node in nodes.values()) else ["driver"]
    rows = [[node_id, *(printable(node[key] or "-") for key in keys)] for node_id, node in nodes.items()]
    return Table([Column("NODE", right=True), *(Column(key.upper()) for key in keys)], rows)
