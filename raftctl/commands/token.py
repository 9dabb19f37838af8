"""token: generate a bearer token for a client."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Annotated

import typer

from raftctl.config.paths import path_of
from raftctl.config.reading import STANDARD_INPUT
from raftctl.credentials.secret_files import NewFile, write
from raftctl.credentials.tokens import new_token
from raftctl.deadline import timeout_means
from raftctl.errors import usage
from raftctl.session import Session


@timeout_means(None)
def token(
    session: Session,
    role: Annotated[str, typer.Argument(metavar="ROLE", help="monitor, read, write, operate or admin.")],
    name: Annotated[str, typer.Argument(metavar="NAME", help="Owner: a person or a program.")],
    to: Annotated[
        Path | None, typer.Option("--to", metavar="FILE", help="New file for the token; default: NAME.token; -: stdout.")
    ] = None,
) -> None:
    """Create a token, and print its line for the tokens file.

    The token itself is written to a file that only you can read. Nodes store only its hash.
    """
    created = new_token(role, name)
    path = Path(f"{name}.token") if to is None else path_of(str(to), "--to", code="usage")
    if session.flags.dry_run:
        session.output.show("plan", {"file": str(path)}, [f"would write a token to {path}"], names=[path])
        return
    if str(to) == STANDARD_INPUT:
        if sys.stdout.isatty():
            raise usage("--to - writes the token to standard output, which is a terminal", "name a file, or use a pipe")
        session.output.say(f"line for the tokens file: {created.line}")
        session.output.raw(created.secret.encode() + b"\n")
        return
    write([NewFile(path, created.secret.encode() + b"\n")], hint="choose another --to; a token that is in use stays valid")
    session.output.note(f"the token is in {path}; the output belongs in the tokens file of every node")
    data = {"role": role, "name": name, "file": str(path), "line": created.line}
    session.output.show("token", data, [created.line], names=[created.line])
