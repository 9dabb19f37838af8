"""Compares the samples of output in the docs with what the programs print.

A sample is the text below a line `$ COMMAND` in a code block. Each of its lines must be a line of the
real output, in the same order. The comparison ignores what differs between two runs:

- Numbers, lists of numbers, sizes, durations, times, ids, absolute paths and the width of columns are masked.
- The output may have further lines, because a loaded machine adds warnings and reports of progress.
- The rows of a table may come in any order, because any node may be the leader.
- `…` stands for any text within a line. A line with only `…` tells the reader that lines are left out.

With `SAMPLES=write` in the environment, a sample that differs is written anew from the run. Lines that
still match stay as they are, and so does each `…`. For a new sample, put a line `?` below the command.
"""

from __future__ import annotations

import difflib
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

DOCS = Path(__file__).resolve().parents[1] / "docs"
GAP = "…"
HEADING = re.compile(r"^#{1,3} (.+)\n(?=\n)", re.MULTILINE)
COMMAND = re.compile(
    r"^(?P<indent> *)\$ (?P<command>(?:.*\\\n)*.+)\n(?P<output>(?:(?! *(?:\$ |```)).*\n)*)",
    re.MULTILINE,
)
MASKS = [
    (re.compile(pattern), mask)
    for pattern, mask in (
        (r"(?<![^\s(='\"])/[^\s:,;)'\"]+", "PATH"),
        (r"\bhttps?://[^\s/,;)]+", "URL"),
        (r"\b\d{8}T\d{6}Z-[\w-]+", "#"),  # the id of a run
        (r"\b(?:[0-9a-f]{8,}|(?=[a-f]*\d)[0-9a-f]{4,})\b", "#"),
        (r"\d+", "#"),
        (r"#(?:[-.,:T]#)*Z?", "#"),
        (r"#(?: m # s| h # m)\b", "#"),
        (r"#(?: ?(?:bytes?|[KMGT]?i?B|ms|s|min|m|h)\b)?", "#"),
        (r"#(?:(?:, | and | )#)+", "#"),
        (r"\bentries\b", "entry"),
        (r"(?<=\w)s(?= #)", ""),
        (r"(# \w+)s\b", r"\1"),
    )
]


def sections(page: str) -> dict[str, str]:
    """Return the text below each heading of a page. `page` is a path from `docs/`."""
    parts = HEADING.split((DOCS / page).read_text("utf-8"))
    return dict(zip(parts[1::2], parts[2::2], strict=True))


def commands(text: str) -> list[str]:
    """Return the commands of the code blocks, in their order."""
    return [_command(found) for found in COMMAND.finditer(text)]


def _command(found: re.Match[str]) -> str:
    return re.sub(r" +# .*", "", re.sub(r" *\\\n +", " ", found["command"]))


@dataclass(frozen=True)
class Sample:
    command: str
    lines: list[str]
    indent: str
    source: str
    """The command and its output, as they stand on the page."""


def samples(text: str) -> list[Sample]:
    """Return the commands that are shown with output."""
    return [
        Sample(
            _command(found),
            [line.removeprefix(found["indent"]) for line in found["output"].rstrip().splitlines()],
            found["indent"],
            found[0].rstrip() + "\n",
        )
        for found in COMMAND.finditer(text)
        if found["output"].replace(GAP, "").strip()
    ]


def masked(line: str) -> str:
    line = " ".join(line.split())
    for pattern, mask in MASKS:
        line = pattern.sub(mask, line)
    return line


def matches(shown: str, printed: str) -> bool:
    parts = [re.escape(part.strip()) for part in masked(shown).split(GAP)]
    return re.fullmatch(".*".join(parts), masked(printed)) is not None


def not_printed(sample: list[str], *streams: str) -> list[str]:
    """Return the lines of a sample that none of the streams has at that place."""
    whole = [stream.splitlines() for stream in streams]
    rest = [list(lines) for lines in whole]
    absent = []
    for shown in (line for line in sample if line.strip() not in {"", GAP}):
        is_row = re.match(r"\W*\w*#(?: |$)", masked(shown)) is not None
        places = (
            (lines, n) for lines in (whole if is_row else rest) for n, line in enumerate(lines) if matches(shown, line)
        )
        if (place := next(places, None)) is None:
            absent.append(shown)
        elif not is_row:
            del place[0][: place[1] + 1]
    return absent


def rewritten(sample: list[str], screen: str) -> list[str]:
    """Return the sample for a new output. It keeps the lines that still match, and leaves out what `…` left out."""
    printed = [line.rstrip() for line in screen.strip("\n").splitlines()]

    def key(shown: str) -> str:
        return GAP if shown.strip() == GAP else masked(next((line for line in printed if matches(shown, line)), shown))

    lines: list[str] = []
    changes = difflib.SequenceMatcher(None, [*map(key, sample)], [*map(masked, printed)], autojunk=False)
    for change, start, end, new_start, new_end in changes.get_opcodes():
        old, new = sample[start:end], printed[new_start:new_end]
        gap = next((n for n, line in enumerate(old) if line.strip() == GAP), None)
        if change == "equal":
            lines += old
        elif gap is None or len(new) < len(old):
            lines += new
        else:
            lines += [*new[:gap], old[gap], *new[len(new) - (len(old) - gap - 1) :]]
    return lines


class Comparison:
    """Holds the samples of one section that have not been compared yet."""

    def __init__(self, page: str, heading: str) -> None:
        self.text = sections(page)[heading]
        self.left = samples(self.text)
        self._page = page

    def compare(self, command: str, *streams: str, screen: str | None = None) -> None:
        """Compare the output of a command with its next sample, if the section has one.

        `command` is the command as the page has it. `screen` is the text of all streams in the order
        in which it appeared; a new sample is written from it.
        """
        __tracebackhide__ = True
        sample = next((one for one in self.left if one.command == command), None)
        if sample is None:
            return
        self.left.remove(sample)
        screen = "".join(streams) if screen is None else screen
        absent = not_printed(sample.lines, *streams)
        if absent and os.environ.get("SAMPLES") == "write":
            self._write(sample, rewritten(sample.lines, screen))
        elif absent:
            problem = f"{self._page} shows lines that `{command}` did not print; SAMPLES=write writes them anew:"
            raise AssertionError("\n".join([problem, *absent, "-- printed", screen]))

    def _write(self, sample: Sample, lines: list[str]) -> None:
        head = sample.source.splitlines()[: -len(sample.lines)]
        source = "".join(f"{line.rstrip()}\n" for line in [*head, *(sample.indent + line for line in lines)])
        path = DOCS / self._page
        path.write_text(path.read_text("utf-8").replace(sample.source, source, 1), "utf-8")


@contextmanager
def comparing(page: str, heading: str) -> Iterator[Comparison]:
    """Compare the samples of a section. At the end, every sample must have been compared.

    tests/repo/test_samples.py finds the calls of this function, so give literals or constants of the module.
    """
    comparison = Comparison(page, heading)
    yield comparison
    assert not comparison.left, f"{page}: not compared: {[sample.command for sample in comparison.left]}"
