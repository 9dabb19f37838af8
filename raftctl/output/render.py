"""Writes results to stdout, and everything else to stderr.

Source: clig.dev (streams, colour); no-color.org.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final, NamedTuple, TextIO

from raft_engine.common.settings.deployment import SHIPPED
from raft_engine.common.texts.progress import ProgressBar
from raftctl import signals
from raftctl.advice import Advice, Command, Hint, Labelled, TypedCommand
from raftctl.cluster.sites import Site
from raftctl.config.settings import ColorChoice, OutputFormat, Settings
from raftctl.errors import CtlError, with_reasons
from raftctl.output import document, streams
from raftctl.output.cluster_options import aimed
from raftctl.output.folding import folded, folded_step
from raftctl.output.status_line import StatusLine
from raftctl.output.tables import (
    Cell,
    Column,
    Table,
    Tone,
    cell_texts,
    drawn,
    harmless,
    is_drawn_as_records,
    paint,
    plain,
    widened,
)
from raftctl.text import printable

Part = Table | Cell | Labelled | Hint
View = Sequence[Part]
"""Output for people: tables, lines of text, coloured lines and advice, in order."""


class Page(NamedTuple):
    """One page of a long list, in the form for JSON, for people, or for `-o name`."""

    items: Sequence[object] = ()
    rows: Sequence[Sequence[Cell | str]] = ()
    names: Sequence[str] = ()


class _Frame(NamedTuple):
    """The text of a JSON document up to the `[` of its items, and the text after the last item."""

    opening: str
    closing: str


_QUOTED: Final = ("| ", "$ ")
"""The prefixes of a line that a runbook's command printed, and of a line that shows such a command."""
_UNKNOWN_CONFIG_PATH: Final = "node.toml"
"""The `--config` of a recommended `raft-engine` command whose node has not reported its real paths."""
_STAND_IN_ITEM: Final = "the items"
"""Stands in for the items of a list, so that the text of a document can be split around them."""
_UNFOLDED: Final = 100_000
"""The line width that is used for a pipe, so that nothing is folded."""
_LOG_COLUMNS: Final = 80
"""The line width for a second try in a pipe. People copy that command from logs."""
_ITEM_INDENT: Final = "\n      "
"""Where an item begins in `{"data": {"items": [`, with an indent of 2."""


class Output:
    """The output of one command. Warnings are printed at once, and are part of the JSON
    document.
    """

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self.settings_for_advice = settings
        """The settings of the cluster that advice is about. A run may belong to another context than the command."""
        self.warnings: list[str] = []
        self.withheld_warnings: list[Advice] = []
        self.acted = False
        """Whether a change was sent. If so, the exit code must report the change's outcome, whatever happens
        to the output.
        """
        self.reports_change = False
        """Whether the command may change something, so that its documents have `data.changed`."""
        self.has_reported_no_change = False
        """Whether the last result of a command that has sent a change says that there was nothing to change."""
        self.holds_result = False
        """Whether the JSON of a change waits for `write_held_result`, because the command's record may add a warning."""
        self._held_result: Callable[[], None] | None = None
        self.second_try = Advice()
        """The typed command with the options that it lacks, if a person at a terminal would get more."""
        self._stdout_error: streams.OutputLostError | None = None
        self.status_line = StatusLine()

    # -- data --------------------------------------------------------------------------------------

    def show(
        self,
        kind: str,
        data: object,
        view: View,
        *,
        items: Sequence[object] | None = None,
        names: Sequence[object] = (),
    ) -> None:
        """Write the result. A closed pipe does not change how the command ends.

        Args:
            data: The result for `-o json`.
            view: The result for people.
            items: The items for `-o jsonl`, one document each. With None, `data` is the only item.
            names: The names for `-o name`, one line each.

        Raises:
            CtlError: `output_lost` if the output cannot be written and no change was sent.
        """
        if self.acted:
            signals.block_interrupts()  # the outcome is known: Ctrl-C must not change the exit code
            self.has_reported_no_change = not document.with_changed(document.with_advice(data, Advice))["changed"]
        if self._settings.flags.is_fix and not self.for_people:
            return  # under `doctor --fix`, only doctor prints a document
        match self._settings.output:
            case OutputFormat.JSON:
                self._write_result(kind, [data], indent=2)
            case OutputFormat.JSONL:
                self._write_result(kind, [data] if items is None else items)
            case OutputFormat.NAME:
                self._write("".join(f"{printable(str(name))}\n" for name in names))
            case OutputFormat.TABLE | OutputFormat.WIDE:
                self._write("".join(f"{self._drawn(part, sys.stdout)}\n" for part in view))

    def _write_result(self, kind: str, items: Sequence[object], indent: int | None = None) -> None:
        self.write_held_result()
        self._held_result = lambda: self._write_documents(kind, items, indent)
        if not (self.acted and self.holds_result):
            self.write_held_result()

    def write_held_result(self) -> None:
        write, self._held_result = self._held_result, None
        if write is not None:
            write()

    def show_items(self, kind: str, items: Sequence[object], view: View, *, names: Sequence[object]) -> None:
        """Show a result that is only a list. With `-o jsonl`, each item is a document of its own."""
        self.show(kind, {"items": items}, view, items=items, names=names)

    def show_one_or_more(self, kind: str, items: Sequence[object], view: View, *, names: Sequence[object]) -> None:
        """Show a single item as the whole result. Several items form a list, whose kind is the plural."""
        if len(items) == 1:
            self.show(kind, items[0], view, items=items, names=names)
        else:
            self.show_items(f"{kind}s", items, view, names=names)

    def show_pages(
        self, kind: str, columns: Sequence[Column], pages: Iterable[Page], ending: Callable[[], dict[str, object]]
    ) -> None:
        """Write a long list page by page, with only one page in memory. The output is the same as if `show`
        got the whole list.

        Args:
            columns: The columns of the table for people.
            pages: At least one page, even if the list is empty.
            ending: Returns the fields that the JSON document has besides `items`. It is called after the last
                page.

        Raises:
            CtlError: `output_lost` if the output cannot be written.
        """
        match self._settings.output:
            case OutputFormat.JSON:
                self._write_pages_as_document(kind, pages, ending)
            case OutputFormat.JSONL:
                for page in self._until_stdout_is_lost(pages):
                    self._write_documents(kind, page.items)
            case OutputFormat.NAME:
                for page in self._until_stdout_is_lost(pages):
                    self._write("\n".join([*cell_texts(page.names), ""]))
            case OutputFormat.TABLE | OutputFormat.WIDE:
                self._write_pages_as_table(columns, pages)

    def _until_stdout_is_lost(self, pages: Iterable[Page]) -> Iterator[Page]:
        """Yield the pages, but fetch no further page once one could not be written."""
        for page in pages:
            yield page
            if self.is_stdout_lost:
                return

    def _write_pages_as_table(self, columns: Sequence[Column], pages: Iterable[Page]) -> None:
        for number, page in enumerate(self._until_stdout_is_lost(pages)):
            table = Table(columns, page.rows)
            text = self._drawn(table, sys.stdout) + "\n"
            if number > 0:  # only the first page has the titles
                has_records = sys.stdout.isatty() and is_drawn_as_records(table, terminal_columns(sys.stdout))
                text = f"\n{text}" if has_records else text.partition("\n")[2]
            self._write(text)
            columns = widened(table)

    def _write_pages_as_document(self, kind: str, pages: Iterable[Page], ending: Callable[[], dict[str, object]]) -> None:
        """Write one JSON document in pieces: its opening, the items of each page, and its closing.

        The opening waits for the first page, so that stdout stays empty if that page cannot be fetched. The closing
        is encoded separately, because its fields and warnings are known only after the last page.
        """
        has_items = False
        for number, page in enumerate(self._until_stdout_is_lost(pages)):
            if number == 0:
                self._write(self._frame_of_items(kind, {}).opening)
            if page.items:
                separator = "," if has_items else ""
                self._write(separator + _as_list_items(page.items))
                has_items = True
        closing = self._frame_of_items(kind, ending()).closing
        if not has_items:
            closing = closing.lstrip()  # an empty list is `[]`, with no line break between the brackets
        self._write(closing + "\n")

    def _frame_of_items(self, kind: str, other_fields: dict[str, object]) -> _Frame:
        """Return the text around the items of a document, by encoding it with a stand-in item and cutting that out."""
        data = {"items": [_STAND_IN_ITEM], **other_fields}
        whole = document.document(kind, self._settings.context_name, data, self.warnings, document.now())
        opening, _, closing = document.as_text(whole, indent=2).partition(f'{_ITEM_INDENT}"{_STAND_IN_ITEM}"')
        return _Frame(opening, closing)

    def show_one_of_many(self, kind: str, data: object, line: str, *, name: str) -> None:
        """Write one item of an endless stream on one line, even if the format is JSON.

        Raises:
            OutputLostError: The pipe was closed.
            CtlError: `output_lost` if the output cannot be written for another reason.
        """
        match self._settings.output:
            case OutputFormat.JSON | OutputFormat.JSONL:
                self._write_documents(kind, [data])
            case OutputFormat.NAME:
                self._write(f"{printable(name)}\n")
            case OutputFormat.TABLE | OutputFormat.WIDE:
                self._write(f"{_fitted(line, sys.stdout)}\n")
        if self._stdout_error is not None:
            raise self._stdout_error

    def _write_documents(self, kind: str, items: Sequence[object], indent: int | None = None) -> None:
        """Write a document for each item; without an indent, on one line."""
        all_data = document.with_advice(list(items), self.aim)
        if self.reports_change:
            all_data = [document.with_changed(data) for data in all_data]
        whole = document.document(kind, self._settings.context_name, _STAND_IN_ITEM, self.warnings, document.now())
        if self.second_try:
            whole |= document.with_advice({"hint": self.second_try}, self.aim)
        if indent is not None:
            self._write("".join(document.as_text(whole | {"data": data}, indent=indent) + "\n" for data in all_data))
            return
        opening, _, closing = document.as_text(whole, indent=None).partition(f'"data": "{_STAND_IN_ITEM}"')
        self._write(document.as_lines(all_data, f'{opening}"data": ', closing))

    def aim(self, hint: Hint) -> Advice:
        """Return the advice, with each recommended command aimed at this command's cluster.

        A command of raftctl gets the options that chose the cluster. A command of `raft-engine` runs on a node's
        machine, and needs the paths of that machine instead.
        """
        return Advice(hint).with_commands(self._aim_command)

    def _aim_command(self, command: Command) -> Command:
        if command.options.get("config") == _UNKNOWN_CONFIG_PATH:
            # With the driver `ssh`, assume the paths of the service that `cluster apply` installs.
            context = self._settings.context_if_readable
            return Site(SHIPPED).fit(command) if context and context.driver == "ssh" else command
        is_raftctl = command.program == Command.program  # subclasses of `Command` name other programs
        return aimed(command, self.settings_for_advice) if is_raftctl else command

    def _drawn_advice(self, label: str, hint: Hint, stream: TextIO, tone: Tone = Tone.PLAIN) -> str:
        """Return advice with one step on each line, aligned after the label."""
        indent = " " * len(label)
        word = label.rstrip()
        painted_label = paint(word, tone, color=self._colors(stream)) + label.removeprefix(word)
        lines: list[str] = []
        for number, (text, command) in enumerate(self.aim(hint).steps):
            margin = painted_label if number == 0 else indent
            words = margin + printable(text)
            if text and command:
                words += ": "
            width_in_pipe = _LOG_COLUMNS if isinstance(command, TypedCommand) else _UNFOLDED
            width = terminal_columns(stream) if stream.isatty() else width_in_pipe
            lines.append(folded_step(words, str(command or ""), width, f"{indent}  "))
        return "\n".join(lines)

    def _drawn(self, part: Part, stream: TextIO) -> str:
        if isinstance(part, Cell):
            return paint(_fitted(printable(part.text), stream, "  "), part.tone, color=self._colors(stream))
        if isinstance(part, Labelled):
            return self._drawn_advice(part.label, part.hint, stream)
        if isinstance(part, Advice | Command):
            return self._drawn_advice("", part, stream)
        if isinstance(part, str):
            return _fitted(harmless(part, color=self._colors(stream)), stream)
        return self._drawn_table(part, stream)

    def _drawn_table(self, table: Table, stream: TextIO) -> str:
        if stream.isatty():
            return drawn(table, terminal_columns(stream), color=self._colors(stream))
        if self._colors(stream):
            return drawn(table, _UNFOLDED, color=True)
        return plain(table)

    def prose(self, text: str, indent: str = "  ") -> str:
        """Return a sentence for a view, folded with this indent. `text` must be printable."""
        return _fitted(text, sys.stdout, indent)

    def line(self, text: str, tone: Tone = Tone.PLAIN) -> str:
        """Return `text` coloured for stdout, as a line of a view. `text` must be printable."""
        return paint(text, tone, color=self.colors_stdout)

    def raw(self, data: bytes) -> None:
        """Write raw bytes; on a terminal as text without control characters."""
        if sys.stdout.isatty():
            self._write(printable(data.decode("utf-8", "backslashreplace")) + "\n")
            return
        try:
            streams.write_bytes(data)
        except streams.OutputLostError as lost:
            self._handle_lost_output(lost)

    def _write(self, text: str) -> None:
        if self.is_stdout_lost:
            return  # the failure was reported already
        try:
            sys.stdout.write(text)
            sys.stdout.flush()
        except streams.OutputLostError as lost:
            self._handle_lost_output(lost)

    def _handle_lost_output(self, lost: streams.OutputLostError) -> None:
        """Remember that stdout cannot be written. Unless a pipe was closed, fail, or warn if a change was sent."""
        self._stdout_error = lost
        if lost.is_broken_pipe:
            return
        if not self.acted:
            raise CtlError("output_lost", str(lost)) from lost
        self.warn(f"{lost}; the exit code still reports the result of the command")

    @property
    def is_stdout_lost(self) -> bool:
        """Whether standard output can no longer be written."""
        return self._stdout_error is not None

    @property
    def wide(self) -> bool:
        return self._settings.output is OutputFormat.WIDE

    @property
    def for_people(self) -> bool:
        return self._settings.output in {OutputFormat.TABLE, OutputFormat.WIDE}

    @property
    def is_brief(self) -> bool:
        """Whether details are left out: a person reads the output on a terminal, and no option asks for another form."""
        flags = self._settings.flags
        if self._settings.output is not OutputFormat.TABLE or flags.verbose or flags.quiet:
            return False
        return sys.stdout.isatty() and sys.stderr.isatty()

    # -- everything else ---------------------------------------------------------------------------

    def note(self, part: Part) -> None:
        """Print a progress note on stderr. With `-o json` stderr holds only the error document."""
        if self.for_people and not self._settings.flags.quiet:
            self._write_stderr(self._drawn(part, sys.stderr))

    def status(self, text: str) -> None:
        """Show what is being done, in place of the previous status. Call it only if the output `is_brief`."""
        self.status_line.show(printable(text), terminal_columns(sys.stderr))

    def _write_stderr(self, text: str) -> None:
        self.status_line.keep()
        sys.stderr.write(text + "\n")
        sys.stderr.flush()

    def event(self, kind: str, data: object) -> None:
        """With `--progress`, print a document on one line of stderr. People get notes instead."""
        if self._settings.flags.progress and not self.for_people:
            whole = document.document(kind, self._settings.context_name, data, (), document.now())
            self._write_stderr(document.as_text(whole, indent=None))

    def progress(self, title: str = "catching up", *, hidden: bool = False) -> ProgressBar:
        """Return a progress bar. The bar is shown only if progress notes are shown, and it is not `hidden`."""
        quiet = hidden or self._settings.flags.quiet or not self.for_people
        stays = not self.status_line.is_shown  # a bar that replaces the status line disappears as that line would
        self.status_line.erase()
        return ProgressBar(quiet=quiet, color=self._colors(sys.stderr), title=title, stays=stays)

    @property
    def stderr_takes_text(self) -> bool:
        """False for a program that reads JSON. It finds warnings in the document, and expects only an error on stderr."""
        return self._settings.output not in {OutputFormat.JSON, OutputFormat.JSONL} or sys.stderr.isatty()

    def say(self, part: Part) -> None:
        """Print text that the user must read before answering. With `-o json`, print the text only if stderr
        is a terminal.
        """
        if self.stderr_takes_text:
            self._write_stderr(self._drawn(part, sys.stderr))

    def warn(self, *parts: Hint, always: bool = False) -> None:
        """Print a warning, and keep it for the JSON document. `parts` are those of an `Advice`.

        With `always`, the warning is printed in every format, and also with `--quiet`.
        """
        self.warnings.append(printable(str(self.aim(Advice(*parts)))))
        if always or (self.for_people and not self._settings.flags.quiet):
            self._print_warning(Advice(*parts))
        else:
            self.withheld_warnings.append(Advice(*parts))

    def print_withheld_warnings(self) -> None:
        """Print the warnings so far, if the format or `--quiet` has kept them from a person who must now decide."""
        for warning in self.withheld_warnings:
            self._print_warning(warning)
        self.withheld_warnings.clear()

    def _print_warning(self, warning: Advice) -> None:
        self._write_stderr(self._drawn_advice("warning: ", warning, sys.stderr, Tone.WARN))

    def note_second_try(self) -> None:
        """Print the second try, if there is one, after the result of a command. In JSON, it is part of the result."""
        if self.second_try:
            self.note(Labelled("hint: ", self.second_try))

    def tone(self, text: str, tone: Tone) -> str:
        """Return `text` coloured for stderr."""
        return paint(text, tone, color=self._colors(sys.stderr))

    def error(self, error: CtlError, judged: Advice | None = None, *, after_change: bool = False) -> None:
        """Print `error:` and `hint:`, or a document with `-o json`.

        Args:
            judged: The error's hint after `checks.advice.workable` has checked it, if the caller has done that.
            after_change: An earlier request of the command changed the cluster.
        """
        hint = self.aim(judged or error.hint)
        summary = error.summary
        if error.unchanged:
            nothing = "nothing more" if after_change else "nothing"
            summary += f"; {nothing} was changed"
        if self._settings.output_of_errors in {OutputFormat.JSON, OutputFormat.JSONL}:
            self._error_as_document(error, summary, hint)
        else:
            self._error_as_text(error, summary, hint)

    def _error_as_document(self, error: CtlError, summary: str, hint: Advice) -> None:
        settings = self._settings
        context = settings.flags.context or None
        if context is None and settings.context_if_readable is not None:
            context = settings.context_name
        whole = document.error_document(error, with_reasons(summary, error.reasons), hint, context)
        whole |= document.with_advice(error.fields, self.aim)
        is_one_line = settings.output_of_errors is OutputFormat.JSONL or settings.flags.progress
        self._write_stderr(document.as_text(whole, indent=None if is_one_line else 2))

    def _error_as_text(self, error: CtlError, summary: str, hint: Advice) -> None:
        # A failed check has a colon of its own, so even a single one gets its own line.
        has_own_lines = len(error.reasons) > 1 or error.code in {"refused", "locked"}
        listed_reasons = error.reasons if has_own_lines else ()
        headline = f"{summary}:" if listed_reasons else with_reasons(summary, error.reasons)
        self._write_stderr(_fitted(f"{self.tone('error:', Tone.BAD)} {printable(headline)}", sys.stderr, "  "))
        for reason in listed_reasons:
            self._write_stderr(_fitted(f"  {printable(reason)}", sys.stderr, "    "))
        if hint:
            self._write_stderr(self._drawn_advice("hint: ", hint, sys.stderr, Tone.STRONG))

    @property
    def colors_stdout(self) -> bool:
        return self._colors(sys.stdout)

    def _colors(self, stream: TextIO) -> bool:
        color = self._settings.color_of_errors  # the one choice for both streams
        if color is not ColorChoice.AUTO:
            return color is ColorChoice.ALWAYS
        return stream.isatty() and not os.environ.get("NO_COLOR") and os.environ.get("TERM") != "dumb"


def _as_list_items(items: Sequence[object]) -> str:
    """Return items as JSON, separated by commas and indented for their place in the list of a document."""
    nested = document.as_text([[list(items)]], indent=2)  # as deep as in a document
    return nested.removeprefix("[\n  [\n    [").removesuffix("\n    ]\n  ]\n]")


def _fitted(text: str, stream: TextIO, indent: str | None = None) -> str:
    """Return text for a stream. On a terminal the text is folded, unless it is a runbook's command or that
    command's output.
    """
    is_folded = stream.isatty() and not text.lstrip().startswith(_QUOTED)
    return folded(text, terminal_columns(stream), indent) if is_folded else text


def terminal_columns(stream: TextIO) -> int:
    """Return the width of the terminal: COLUMNS if set, otherwise the width that the terminal reports, otherwise 80."""
    named = os.environ.get("COLUMNS", "")
    if named.isdecimal() and int(named) > 0:
        return int(named)
    try:
        return os.get_terminal_size(stream.fileno()).columns or 80
    except OSError, ValueError:
        return 80
