"""The panels of Prometheus' console page, out of the dashboard for Grafana."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any, Final

from scripts.generated_blocks import filled

DASHBOARD: Final = Path("deploy/monitoring/dashboard.json")
PAGE: Final = Path("deploy/monitoring/raft.html")
_TYPES: Final = {"stat", "timeseries"}
_UNITS: Final = {"none", "short", "s", "ops", "reqps", "bytes", "Bps", "percentunit"}


def page() -> str:
    """Return the page with the dashboard's present panels."""
    panels = json.loads(DASHBOARD.read_text("utf-8"))["panels"]
    lines = ["<script>", "const PANELS = [", *(f"  {literal(panel)}," for panel in panels), "];", "</script>"]
    return filled(PAGE, {"panels": "\n".join(lines)})


def literal(panel: dict[str, Any]) -> str:
    """Return a panel as JavaScript. Raises: ValueError: the page cannot draw it."""
    field = panel["fieldConfig"]["defaults"]
    if panel["type"] not in _TYPES or field.get("unit") not in _UNITS or len(panel["targets"]) != 1:
        raise ValueError(
            f"{PAGE} cannot draw {panel['title']!r}: it needs one query, a type of {sorted(_TYPES)} "
            f"and a unit of {sorted(_UNITS)}"
        )
    [target] = panel["targets"]
    drawn = {
        "title": panel["title"],
        "type": panel["type"],
        "width": panel["gridPos"]["w"],
        "expr": target["expr"],
        "legend": target["legendFormat"],
        **field,
    }
    # Prometheus would execute "{{" as a template, and "<" can end the script.
    return json.dumps(drawn).replace("{{", r"{\u007b").replace("<", r"\u003c")
