"""runbook list, show, validate, run: runbooks written as TOML files."""

from __future__ import annotations

import os
import sysconfig
from pathlib import Path
from typing import Annotated, Final

from raftctl.advice import Command
from raftctl.commands.options import argument, option
from raftctl.config.paths import config_path, path_of
from raftctl.config.reading import STANDARD_INPUT
from raftctl.deadline import timeout_means
from raftctl.errors import CtlError
from raftctl.output.folding import Verbatim
from raftctl.output.tables import Column, Table
from raftctl.runbook.runner import start
from raftctl.runbook.toml.format import RunbookFile, digest_of, parse, read_text, values_of, warnings_of
from raftctl.runbook.toml.runbook import FileParams, FileRunbook
from raftctl.session import Session
from raftctl.text import counted

_TIMEOUT_S: Final = 120.0
"""The time limit for each step that has no limit of its own."""
_BUILT_IN: Final = ("rejoin-node", "replace-node", "rolling-restart", "drain")
_FileArgument = Annotated[str, argument("FILE", "TOML file, or a name from `raftctl runbook list`.")]


def list_runbooks(session: Session) -> None:
    """List the built-in runbooks, and those in the runbook directory."""
    rows: list[dict[str, str]] = [
        {"name": name, "kind": "command", "about": str(Command(name, help=True))} for name in _BUILT_IN
    ]
    for path in sorted(_directory().glob("*.toml")):
        try:
            about = parse(read_text(path), str(path)).about
        except CtlError as error:
            about = f"unusable: {error.message}"
        rows.append({"name": path.stem, "kind": "file", "about": about})
    titles = [Column(title) for title in ("NAME", "KIND", "ABOUT")]
    table = Table(titles, [[row["name"], row["kind"], row["about"]] for row in rows])
    view: list[Table | str] = [table, "", f"runbook directory: {_directory()}"]
    session.output.show("runbook-list", {"runbooks": rows}, view, names=[row["name"] for row in rows])


def show(session: Session, file: _FileArgument) -> None:
    """Show the parameters and steps of a runbook."""
    path, text, book = _load(session, file)
    view = [f"{book.name}: {book.about or 'no description'}", ""]
    view += [f"  --set {name}={entry.default or '…'}   {entry.about}" for name, entry in book.parameters.items()]
    if book.parameters:
        view.append("")
    view.append(Verbatim(text.rstrip()))
    data = {"name": book.name, "about": book.about, "path": str(path), "sha256": digest_of(text), "text": text}
    session.output.show("runbook", data, view, names=[book.name])


def validate(session: Session, file: _FileArgument) -> None:
    """Check a runbook without a cluster."""
    path, _, book = _load(session, file)
    data = {"name": book.name, "path": str(path), "steps": len(book.steps), "parameters": list(book.parameters)}
    line = f"{path}: {book.name} is valid, {counted(len(book.steps), 'step')}"
    session.output.show("runbook-valid", data, [line], names=[book.name])


@timeout_means(_TIMEOUT_S, "Time limit for planning, and for each step without its own limit")
def run(
    session: Session,
    file: _FileArgument,
    values: Annotated[list[str] | None, option("--set NAME=VALUE", "Value of a parameter; repeatable.")] = None,
) -> None:
    """Run a runbook.

    A journal records every step. If a step fails, the run is rolled back. After a crash, `raftctl runs
    resume` continues the run.
    """
    path, text, book = _load(session, file)
    membership = session.observe().membership
    drivers = {node: session.settings.node(node).driver for node in membership.members}
    parsed_values = values_of(book, values or [], str(path))
    params = FileParams(text=text, where=str(path), values=parsed_values, drivers=drivers, timeout_s=session.timeout_s)
    start(session, FileRunbook(params))


def _find(file: str) -> Path:
    """Return the file that was typed, or else the runbook or the installed example of that name."""
    typed = path_of(file, "FILE", code="usage")
    places = [typed]
    if str(typed) != STANDARD_INPUT and not typed.suffix:
        places.append(_directory() / f"{file}.toml")
    if file.startswith("examples/"):  # the example in the help also works outside a clone
        places.append(Path(sysconfig.get_path("data"), "share/raftctl", file))
    return next(filter(os.path.exists, places), typed)  # also for a name that is too long


def _load(session: Session, file: str) -> tuple[Path, str, RunbookFile]:
    path = _find(file)
    text = read_text(path)
    book = parse(text, str(path))
    for warning in warnings_of(book, text, str(path)):
        session.output.warn(warning)
    return path, text, book


def _directory() -> Path:
    return config_path().parent / "runbooks"
