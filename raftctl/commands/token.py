"""token create, list, revoke: the clients in the tokens file of a cluster."""

from __future__ import annotations

import sys
from contextlib import nullcontext
from pathlib import Path
from typing import Annotated

import typer

from raft_engine.common.token_lines import ROLES
from raftctl.actions.action import Plan
from raftctl.actions.perform import approve
from raftctl.checks.findings import finding
from raftctl.cluster.models import Client, NodeSettings
from raftctl.commands.cert import folder_at, report_tokens
from raftctl.commands.completers import complete_roles, complete_tokens
from raftctl.commands.options import CertDirOption
from raftctl.config.paths import path_of
from raftctl.config.reading import STANDARD_INPUT
from raftctl.credentials.secret_files import NewFile
from raftctl.credentials.tokens import has_admin, has_id, new_token
from raftctl.deadline import timeout_means
from raftctl.errors import CtlError, ExitCode, usage
from raftctl.output.folding import Verbatim
from raftctl.output.prompt import Tier
from raftctl.output.tables import Cell, Column, Table
from raftctl.session import Session
from raftctl.text import for_shell, listed, printable


@timeout_means(None)
def create(
    session: Session,
    role: Annotated[
        str, typer.Argument(metavar="ROLE", help="monitor, read, write, operate or admin.", autocompletion=complete_roles)
    ],
    name: Annotated[str, typer.Argument(metavar="NAME", help="Owner: a person or a program.")],
    to: Annotated[
        Path | None, typer.Option("--to", metavar="FILE", help="New file for the token; default: NAME.token; -: stdout.")
    ] = None,
    directory: CertDirOption = None,
) -> None:
    """Create a token, and add it to certs/tokens.

    The token itself is written to a file that only you can read. Nodes store only its hash: that
    line is printed, and added to the tokens file if its directory exists.
    """
    if name in ROLES and role not in ROLES:
        raise usage("the role comes first", f"raftctl token create {name} {for_shell(role)}")
    created = new_token(role, name)
    path = Path(f"{name}.token") if to is None else path_of(str(to), "--to", code="usage")
    folder = folder_at(session, directory)
    is_added, is_piped = (
        directory is not None or folder.tokens_file.exists() or folder.certificate("ca").exists(),
        str(to) == STANDARD_INPUT,
    )
    if session.flags.dry_run:
        text = f"would write a token to {path}" + f", and its hash to {folder.tokens_file}" * is_added
        session.output.show("plan", {"file": str(path)}, [text], names=[path])
        return
    if is_piped and sys.stdout.isatty():
        raise usage("--to - writes the token to standard output, which is a terminal", "name a file, or use a pipe")
    secret = created.secret.encode() + b"\n"
    with folder.together() if is_added else nullcontext():
        if not is_piped:
            folder.write([NewFile(path, secret)], hint="choose another --to; a token that is in use stays valid")
        if is_added:
            folder.change_tokens(add=[created.line])
    if is_piped:
        session.output.say(Verbatim(f"line for the tokens file: {created.line}"))
        session.output.raw(secret)
    else:
        data = {"role": role, "name": name, "file": str(path), "line": str(created.line)}
        session.output.show("token", data, [Verbatim(created.line)], names=[created.line])
        session.output.note(f"the token is in {path}")
    if is_added:
        report_tokens(session, folder)
    else:
        session.output.note(f"there is no {folder.tokens_file} here; add the line to the tokens file that the nodes have")


def list_tokens(session: Session, directory: CertDirOption = None) -> None:
    """List the names and roles of tokens and client certificates.

    Reads certs/tokens. Without that file, or with --context or --endpoint, asks the nodes.
    """
    folder = folder_at(session, directory)
    asks = directory is None and (session.flags.context or session.flags.endpoint or not folder.tokens_file.exists())
    found: dict[Client, list[int]] = (
        _of_nodes(session)
        if asks
        else {Client(one.role, one.name, one.host or None): [] for one in folder.tokens(must_exist=True)}
    )
    items = [
        {"name": one.name, "role": one.role, "certificate": one.certificate, "nodes": nodes if asks else None}
        for one, nodes in found.items()
    ]
    columns = [Column("NAME"), Column("ROLE"), Column("CREDENTIAL"), *([Column("NODES")] if asks else [])]
    rows: list[list[Cell | str]] = []
    for one, nodes in found.items():
        credential = f"certificate {one.certificate}" if one.certificate else "token"
        rows.append([one.name, one.role, credential, *([", ".join(map(str, nodes))] if asks else [])])
    view: list[Table | str] = [Table(columns, rows) if rows else "no tokens are known"]
    session.output.show("tokens", {"items": items}, view, items=items, names=list(dict.fromkeys(one.name for one in found)))
    if not asks:
        session.output.note(f"from {folder.tokens_file}; raftctl doctor says whether the nodes have it")


def _of_nodes(session: Session) -> dict[Client, list[int]]:
    """Return the nodes that admit each client."""
    answers = session.client.settings(
        [node.node_id for node in session.observe().nodes if node.node_id and not node.is_misplaced]
    )
    found: dict[Client, list[int]] = {}
    for node, answer in answers.items():
        if isinstance(answer, NodeSettings):
            for client in dict.fromkeys(answer.clients):
                found.setdefault(client, []).append(node)
        else:
            session.output.warn(f"the tokens of node {node} are unknown: {answer.message}")
            session.exit_code = ExitCode.DEGRADED
    return found


@timeout_means(None)
def revoke(
    session: Session,
    names: Annotated[
        list[str], typer.Argument(metavar="NAME...", help="As shown by token list.", autocompletion=complete_tokens)
    ],
    directory: CertDirOption = None,
) -> None:
    """Remove tokens and client certificates from certs/tokens.

    They stay valid until that file is copied to every node.
    """
    folder = folder_at(session, directory)
    with folder.together():
        lines = folder.tokens(must_exist=True)
        if missing := [name for name in names if name not in {line.name for line in lines}]:
            message = f"{folder.tokens_file} has no token of {printable(listed(missing))}; nothing was changed"
            raise CtlError("not_found_here", message, hint="see: raftctl token list")
        gone, left = [line for line in lines if line.name in names], [line for line in lines if line.name not in names]
        hint = "first: raftctl token create admin NAME"
        rules = [
            finding("token-left", bool(left), f"{len(left)} left", "one, as nodes ignore an empty file", hint=hint),
            finding(
                "admin-left",
                has_admin(left) or not has_admin(lines),
                "an admin is left" if has_admin(left) else "no admin would be left",
                "an admin, to change members and rebuild nodes",
                hint=hint,
                overridable=True,
            ),
        ]
        what = f"revoking {printable(listed(names))} in {folder.tokens_file}"
        if not approve(
            session, Plan(name="revoke", what=what, cluster=session.flags.confirm or "", tier=Tier.MILD, findings=rules)
        ):
            return
        folder.change_tokens(revoke=gone)
    items = [{"name": line.name, "role": line.role} for line in gone]
    view = [f"removed: {printable(line.name)} ({line.role})" for line in gone]
    session.output.show("tokens", {"items": items}, view, items=items, names=names)
    for host in (line.host for line in gone if line.host and not has_id(line.host)):
        session.output.note(
            f"never write cert:{host} into the file again: that line would admit the revoked certificate, too"
        )
    report_tokens(session, folder)
