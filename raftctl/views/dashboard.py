"""The screen of `raftctl top`, and its one line per sample for pipes.

`Screen` is the only part with I/O. It restores the terminal at the end.
"""

from __future__ import annotations

import contextlib
import os
import select
import signal
import sys
import termios
import time
import tty
from collections.abc import Sequence
from typing import Any, Final, Self

from raftctl import signals
from raftctl.checks.limits import tolerates
from raftctl.cluster.client_load import CredentialLoad, Load
from raftctl.cluster.majority import majority
from raftctl.output.folding import folded
from raftctl.output.tables import Column, Table, Tone, paint, plain
from raftctl.text import counted, human_bytes, human_ms, node_list, printable
from raftctl.views.cluster import STATE_TONES, condition_tone
from raftctl.views.samples import NodeSample, Sample, Sampler, sparkline

_ENTER: Final = "\x1b[?1049h\x1b[?25l"
"""Switches to the alternate screen, and hides the cursor. `_LEAVE` undoes both."""
_LEAVE: Final = "\x1b[?25h\x1b[?1049l"
_CURSOR_HOME: Final = "\x1b[H"
_ERASE_REST_OF_LINE: Final = "\x1b[K"
_ERASE_BELOW: Final = "\x1b[J"
_TITLES: Final = ("NODE", "ROLE", "STATE", "TERM", "APPLIED", "/S", "LAG", "CONTACT")
_LOAD_TITLES: Final = ("CREDENTIAL", "READS/S", "WRITES/S", "WRITTEN/S", "WRITTEN", "POLLS")
_LOAD_NUMBERS_WIDTH: Final = 50
_EVENTS_HEIGHT_MIN: Final = 5
"""The lines that the table of credentials leaves for events, if there are any."""
_NAMES_IN_LINE: Final = 3
_NARROW: Final = 72
"""A terminal that is narrower than this shows only numbers."""
_SPARE_WIDTH_FOR_NOTE: Final = 8
"""The title NOTE is shown only if more columns than this are left beside the numbers."""
_SPARE_WIDTH_FOR_HISTORY: Final = 20
"""LAG OVER TIME is shown only if more columns than this are left beside the numbers."""
_HISTORY_WIDTH_MAX: Final = 30

_FULL_RATE: Final = 10.0
"""The smallest rate that fills a bar."""
_FULL_LAG: Final = 100.0
"""The smallest lag that fills a bar, so that a lag of one entry is not conspicuous."""

_QUIT: Final = "q: quit"
_NOTE_INDENT: Final = " " * 6

Line = tuple[str, Tone]


def lines(
    sample: Sample,
    sampler: Sampler,
    happened: Sequence[str],
    *,
    width: int,
    height: int,
    unicode: bool,
    runs: Sequence[str] = (),
) -> list[Line]:
    """Return at most `height` lines of at most `width` characters. `runs` has the lines that `status` prints
    about runbooks.
    """
    shown: list[Line] = [(_title(sample, width), condition_tone(sample.condition)), (_quorum(sample), Tone.PLAIN)]
    for about_run in runs:
        shown += [(part, Tone.WARN) for part in folded(about_run, width, "  ").split("\n")]
    shown += [(_commit(sample, sampler, width, unicode=unicode), Tone.PLAIN), ("", Tone.PLAIN)]
    shown += _table(sample, sampler, width, unicode=unicode)
    if sample.load is not None:
        kept_for_events = len(_event_lines(happened, _EVENTS_HEIGHT_MIN))
        shown += _load_lines(sample.load, width, height - len(shown) - kept_for_events)
    shown += _event_lines(happened, height - len(shown))
    return [(printable(text)[:width], tone) for text, tone in shown[:height]]


def _title(sample: Sample, width: int) -> str:
    """Return the first line, with the key that quits at its right edge if there is room."""
    title = f"{sample.cluster or 'no node answers'}: {_leader(sample)}  [{sample.condition}]"
    if len(title) + len(_QUIT) + 2 <= width:
        title += _QUIT.rjust(width - len(title))
    return title


def _event_lines(events: Sequence[str], height: int) -> list[Line]:
    """Return a heading and the latest events, in at most `height` lines. Return nothing if no event fits."""
    heading: list[Line] = [("", Tone.PLAIN), ("Events:", Tone.STRONG)]
    room = height - len(heading)
    if not events or room <= 0:
        return []
    return heading + [(f"  {text}", Tone.PLAIN) for text in list(events)[-room:]]


def _load_lines(load: Load, width: int, height: int) -> list[Line]:
    """Return a table of the busiest credentials, in at most `height` lines. Return nothing if no row fits."""
    notes = [_not_counted(load)] if load.missing_nodes else []
    notes += _refusals(load)
    room = height - len(notes) - 2  # an empty line and the titles
    if len(load.credentials) > room:
        room -= 1
        notes.insert(0, f"and {len(load.credentials) - room} more; -o json lists all")
    if room <= 0 or not (load.credentials or notes):
        return []
    name_width = max(len(_LOAD_TITLES[0]), width - _LOAD_NUMBERS_WIDTH)
    columns = [Column(title, right=title != "CREDENTIAL") for title in _LOAD_TITLES]
    head, *rows = plain(Table(columns, [_load_cells(one, name_width) for one in load.credentials[:room]])).split("\n")
    return [("", Tone.PLAIN), (head, Tone.STRONG), *((text, Tone.PLAIN) for text in (*rows, *notes))]


def _load_cells(load: CredentialLoad, name_width: int) -> tuple[str, ...]:
    name = printable(load.name)
    return (
        name if len(name) <= name_width else f"{name[: name_width - 3]}...",
        _number(load.reads_per_s),
        _number(load.writes_per_s),
        _size(load.written_bytes_per_s),
        _size(load.written_bytes),
        _number(load.polls),
    )


def _load_phrases(load: Load) -> list[str]:
    """Return the load of the busiest credentials, for a pipe. Idle ones are left out."""
    phrases = [
        f"{one.name}: {_number(one.reads_per_s)} reads/s, {_number(one.writes_per_s)} writes/s, "
        f"{_size(one.written_bytes_per_s)}/s written, {counted(one.polls, 'poll')}"
        for one in load.credentials[:_NAMES_IN_LINE]
        if one.requests_per_s or one.polls
    ]
    if phrases and load.missing_nodes:
        phrases.append(_not_counted(load))
    return phrases + _refusals(load)


def _refusals(load: Load) -> list[str]:
    return [f"{counted(load.refused_writes, 'write')} refused so far for lack of disk space"] if load.refused_writes else []


def _not_counted(load: Load) -> str:
    return f"without the clients of {node_list(load.missing_nodes)} (no answer)"


def _size(count: float | None) -> str:
    return "-" if count is None else human_bytes(round(count))


def _leader(sample: Sample) -> str:
    return f"no leader (term {sample.term})" if sample.leader is None else f"node {sample.leader} leads term {sample.term}"


def _quorum(sample: Sample) -> str:
    contact_ms = sample.last_quorum_acked_ms_ago
    heard = "" if contact_ms is None else f"; last quorum contact {human_ms(contact_ms)} ago"
    up = f"{sample.up} of {sample.voters} voters up"
    if sample.voters and sample.up < majority(sample.voters):
        return f"{up}, {majority(sample.voters)} needed for a quorum{heard}"
    if sample.leader is None:
        return up
    return f"{up}, {tolerates(sample.failure_tolerance)}{heard}"


def _commit(sample: Sample, sampler: Sampler, width: int, *, unicode: bool) -> str:
    text = f"committed {sample.committed:,}, {_number(sample.committed_per_s)}/s  "
    return text + sparkline(list(sampler.rates), width - len(text), full=_FULL_RATE, unicode=unicode)


def _table(sample: Sample, sampler: Sampler, width: int, *, unicode: bool) -> list[Line]:
    columns = [Column(title, right=title not in {"ROLE", "STATE"}) for title in _TITLES]
    head, *rows = plain(Table(columns, [_cells(node) for node in sample.nodes])).split("\n")
    spare_width = width - len(head) - 2
    history_width = _history_width(width, spare_width)
    if history_width:
        head += "  " + "LAG OVER TIME".ljust(history_width)
    if spare_width > _SPARE_WIDTH_FOR_NOTE:
        head += "  NOTE"

    table_lines: list[Line] = [(head, Tone.STRONG)]
    for node, row in zip(sample.nodes, rows, strict=True):
        history = ""
        if history_width:
            lags = list(sampler.lags.get(node.node or 0, ()))
            history = "  " + sparkline(lags, history_width, full=_FULL_LAG, unicode=unicode).ljust(history_width)
        tone = STATE_TONES.get(node.state, Tone.PLAIN)
        table_lines += [(text, tone) for text in _with_note(row + history, node.note, width)]
    return table_lines


def _history_width(width: int, spare_width: int) -> int:
    """Return the width of the column LAG OVER TIME, or 0 to leave it out. It takes at most half of the spare width."""
    if width < _NARROW or spare_width <= _SPARE_WIDTH_FOR_HISTORY:
        return 0
    return min(_HISTORY_WIDTH_MAX, spare_width // 2)


def _with_note(row: str, note: str, width: int) -> list[str]:
    """Return a row with its note on the same line if that fits, or else on the lines below."""
    one_line = f"{row}  {note}"
    if len(one_line) <= width:
        return [one_line.rstrip()]
    below = folded(_NOTE_INDENT + printable(note), width, _NOTE_INDENT)
    return [row, *below.split("\n")]


def _cells(node: NodeSample) -> tuple[str, ...]:
    name = "?" if node.node is None else str(node.node)
    numbers = map(_number, (node.term, node.applied, node.applied_per_s, node.lag))
    return (name, node.role, node.state, *numbers, human_ms(node.last_ack_ms_ago))


def _number(value: float | None) -> str:
    return "-" if value is None else f"{value:,.0f}"


def plain_line(sample: Sample) -> str:
    """Return the sample on one line."""
    lags = [node.lag for node in sample.nodes if node.lag is not None and node.state not in {"unreachable", "unknown"}]
    lag = f"lag at most {max(lags)}" if lags else "lag unknown"
    rate = _number(sample.committed_per_s)
    text = f"{_leader(sample)}; {sample.up} of {sample.voters} up; committed {sample.committed} ({rate}/s); {lag}; {sample.condition}"
    load = [] if sample.load is None else _load_phrases(sample.load)
    return printable("; ".join([text, *sample.changes, *load]))


class Screen:
    """The alternate screen of the terminal, without a cursor, inside a `with` block. SIGTERM works
    like Ctrl-C.

    Keys are read as they are typed, and not shown.
    """

    def __init__(self, *, color: bool) -> None:
        self._color = color
        self._previous_sigterm_handler: Any = None
        self._terminal_settings: list[Any] | None = None
        """The terminal settings to restore; None if standard input is not a terminal."""

    def __enter__(self) -> Self:
        self._previous_sigterm_handler = signal.signal(signal.SIGTERM, signals.interrupt)
        sys.stdout.write(_ENTER)
        sys.stdout.flush()
        with contextlib.suppress(OSError, ValueError, termios.error):
            self._terminal_settings = termios.tcgetattr(sys.stdin.fileno())
            tty.setcbreak(sys.stdin.fileno())
        return self

    def __exit__(self, *_error: object) -> None:
        if self._terminal_settings is not None:
            termios.tcsetattr(sys.stdin.fileno(), termios.TCSAFLUSH, self._terminal_settings)
        sys.stdout.write(_LEAVE)
        sys.stdout.flush()
        signal.signal(signal.SIGTERM, self._previous_sigterm_handler)

    def wait(self, seconds: float) -> bool:
        """Wait for the next sample; return whether `q` was typed."""
        ends_at = time.monotonic() + seconds
        while self._terminal_settings is not None and _wait_for_input(ends_at):
            typed = os.read(sys.stdin.fileno(), 64)
            if b"q" in typed.lower():
                return True
            if not typed:  # the terminal is gone
                self._terminal_settings = None
        time.sleep(max(0.0, ends_at - time.monotonic()))
        return False

    def draw(self, shown: Sequence[Line]) -> None:
        """Replace the lines on the screen."""
        painted = [paint(text, tone, color=self._color) + _ERASE_REST_OF_LINE for text, tone in shown]
        sys.stdout.write(_CURSOR_HOME + "\r\n".join(painted) + _ERASE_BELOW)
        sys.stdout.flush()


def _wait_for_input(ends_at: float) -> bool:
    """Return whether standard input becomes readable before this time of the monotonic clock."""
    readable, _, _ = select.select([sys.stdin], [], [], max(0.0, ends_at - time.monotonic()))
    return bool(readable)
