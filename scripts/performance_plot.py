"""Draws the plot of docs/performance.md. It uses no library, so that `generate --check` can compare it exactly."""

from __future__ import annotations

import html
import math
from typing import Final

from scripts.published_results import (
    BUSY_REBUILD,
    BYTES,
    CONNECT,
    COORDINATION,
    EQUAL_WITHIN,
    KEYS,
    OUTAGE,
    SECURED,
    TRANSFER,
    Row,
    Rows,
    caveats,
    usual_run,
)

SHOWN: Final = {
    "secured PUT, one at a time": f"{SECURED}PUT, one at a time",
    "secured PUT, 64 at a time": f"{SECURED}PUT",
    "the same, with Idempotency-Key": f"{SECURED}PUT with an `Idempotency-Key`",
    "secured linearizable GET": f"{SECURED}linearizable GET",
    "write through connect, 1 thread": f"{CONNECT}writes, 1 thread",
    "delay of a watcher at a follower": f"{COORDINATION}from a put to a watcher at a follower",
    "outage after kill -9 of the leader": f"kill -9 of the leader: {OUTAGE}",
    "outage in a planned transfer": TRANSFER + OUTAGE,
    "outage under a frozen disk": f"frozen disk of the leader: {OUTAGE}",
    "idle rebuild, a million small keys": f"{KEYS}rejoin, until a voter",
    "rebuild under writes, 1 GiB, TLS": BUSY_REBUILD,
    "backup, 1 GiB of large values": f"{BYTES}backup",
    "memory of a node after the puts": "memory of a node after these loads (largest of three)",
}
"""The rows by which users choose a system, whichever system wins them: the title of each, and its name in the results."""

_WIDTH: Final = 900
_OURS_X: Final = 320
_PEER_X: Final = 404
_MIDDLE_X: Final = 706
_TOP_Y: Final = 84
_STEP: Final = 28
_PER_DOUBLING: Final = 48
_LONGEST: Final = 110
_BLUE, _ORANGE, _GREY = "#2f6fde", "#b45a00", "#52606d"


def plot(rows: Rows) -> str:
    """Return an SVG with both figures and a bar for each row of `SHOWN`."""
    shown = {title: rows[name] for title, name in SHOWN.items()}
    bottom = _TOP_Y + len(shown) * _STEP
    notes = ["The bars are logarithmic, and end at a factor of five.", *caveats(shown.values())]
    if versions := sorted({row.run.version for row in shown.values() if row.run.footnote}):
        notes.append(f"† marks a separate run of {' or '.join(versions)}.")
    heading = f"raft_engine and its peers: {usual_run(rows).version}, compiled, three nodes"
    return "\n".join(
        [
            f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {_WIDTH} {bottom + 18 * len(notes) + 20}" width="{_WIDTH}"',
            ' font-family="system-ui, sans-serif" font-size="13"><rect width="100%" height="100%" rx="8" fill="#fff"/>',
            f'<text x="16" y="30" font-size="16" font-weight="600">{heading}</text>',
            _text(_OURS_X, 60, "raft_engine", _GREY, "end"),
            _text(_PEER_X, 60, "peer", _GREY, "end"),
            _text(_MIDDLE_X - 8, 60, "← the peer is better", _ORANGE, "end"),
            _text(_MIDDLE_X + 8, 60, "raft_engine is better →", _BLUE),
            *(part for n, (title, row) in enumerate(shown.items()) for part in _line(title, row, _TOP_Y + n * _STEP)),
            f'<path d="M{_MIDDLE_X} 48V{bottom - 16}" stroke="#9aa5b1"/>',
            *(_text(16, bottom + 16 + 18 * n, note, _GREY) for n, note in enumerate(notes)),
            "</svg>\n",
        ]
    )


def _line(title: str, row: Row, y: int) -> list[str]:
    """Return the parts of one row."""
    times = row.advantage(row.best_peer)
    width = min(round(_PER_DOUBLING * abs(math.log2(times))), _LONGEST)
    factor = max(times, 1 / times)
    verdict = "about equal" if factor <= EQUAL_WITHIN else f"{factor:.1f} times"
    if times >= 1:
        left, colour, label = _MIDDLE_X, _BLUE, _text(_MIDDLE_X + width + 8, y, verdict, _BLUE)
    else:
        left, colour, label = _MIDDLE_X - width, _ORANGE, _text(_MIDDLE_X - width - 8, y, verdict, _ORANGE, "end")
    return [
        f'<path d="M16 {y - 18}H{_WIDTH - 16}" stroke="#e4e7eb"/>',
        _text(16, y, title + row.run.footnote + row.sign_of_rounds),
        _text(_OURS_X, y, row.figure(), anchor="end"),
        _text(_PEER_X, y, row.figure(row.best_peer), anchor="end"),
        _text(_PEER_X + 10, y, row.peer_title, _GREY),
        f'<rect x="{left}" y="{y - 12}" width="{width}" height="16" fill="{colour}"/>',
        label,
    ]


def _text(x: int, y: int, text: str, colour: str = "#1f2933", anchor: str = "start") -> str:
    return f'<text x="{x}" y="{y}" fill="{colour}" text-anchor="{anchor}">{html.escape(text, quote=False)}</text>'
