"""The values for tab completion: node ids, contexts, roles, tokens and runs.

A completion prints no errors and gives up early.
"""

from __future__ import annotations

from typing import Any, Final

import typer

from raft_engine.common.token_lines import ROLES
from raftctl.config.environment import is_on
from raftctl.config.file import read_config
from raftctl.config.settings import Engine, Flags, Settings
from raftctl.errors import CtlError
from raftctl.runbook.journal import runs_path
from raftctl.session import Session

ANSWER_WITHIN: Final = "700ms"


def complete_contexts(incomplete: str) -> list[str]:
    """Return contexts of the configuration file."""
    try:
        return sorted(name for name in read_config().contexts if name.startswith(incomplete))
    except CtlError:
        return []


def complete_nodes(ctx: typer.Context, incomplete: str) -> list[tuple[str, str]]:
    """Return node ids with the present state of each node."""
    if is_on("COMPLETE_OFFLINE"):
        return []
    try:
        given = {name: _typed(ctx, name) for name in ("context", "token_file", "cacert", "cert")}
        flags = Flags(**given, key=_typed(ctx, "tls_key"), endpoint=_typed(ctx, "endpoint") or [])
        session = Session(flags.but(request_timeout=ANSWER_WITHIN, dry_run=True, quiet=True))
        settings = session.settings
        if settings.engine is Engine.ETCD:  # the context knows its members
            nodes = settings.context.nodes if settings.context is not None else {}
            named = [(node.member, f"node {number}") for number, node in sorted(nodes.items()) if node.member]
            named += [(str(number), node.member or "") for number, node in sorted(nodes.items())]
            return [(typed, description) for typed, description in named if typed.startswith(incomplete)]
        observed = session.client_of(settings.endpoints).observe()
    except (CtlError, OSError, ValueError):
        return []
    rows = [(node.node_id, node.status.state if node.status is not None else "unreachable") for node in observed.nodes]
    return [(str(node_id), state) for node_id, state in rows if node_id is not None and str(node_id).startswith(incomplete)]


def _typed(ctx: typer.Context, name: str) -> Any:
    """Return the value of an option that was typed before or after the command."""
    return ctx.params.get(name) or ctx.find_root().params.get(name)


def complete_runs(incomplete: str) -> list[str]:
    """Return ids of journalled runs."""
    folder = runs_path()
    names = [path.stem for path in folder.glob("*.jsonl")] if folder.is_dir() else []
    return sorted((name for name in names if name.startswith(incomplete)), reverse=True)


def complete_roles(incomplete: str) -> list[str]:
    """Return roles of a token."""
    return [role for role in ROLES if role.startswith(incomplete)]


def complete_tokens(ctx: typer.Context, incomplete: str) -> list[str]:
    """Return the names in the tokens file, or its ids if no name fits."""
    from raftctl.credentials.folder_choice import choose_folder  # noqa: PLC0415 (loads cryptography)

    try:
        clients = choose_folder(Settings(Flags(context=_typed(ctx, "context"))), ctx.params.get("directory")).tokens()
    except CtlError:
        return []
    names = {line.name for line in clients if line.name.startswith(incomplete)}
    return sorted(names or {line.id for line in clients if line.id.startswith(incomplete)})
