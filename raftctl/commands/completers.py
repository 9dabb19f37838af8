"""The values for tab completion: node ids and contexts.

A completion prints no errors and gives up early.
"""

from __future__ import annotations

from typing import Any, Final

import typer

from raftctl.commands.invocation import Invocation
from raftctl.config.environment import is_on
from raftctl.config.file import read_config
from raftctl.config.settings import Engine, Flags
from raftctl.errors import CtlError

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
        given = {name: typed_option(ctx, name) for name in ("context", "token_file", "cacert", "cert")}
        flags = Flags(**given, key=typed_option(ctx, "tls_key"), endpoint=typed_option(ctx, "endpoint") or [])
        if engine := typed_option(ctx, "engine"):
            flags = flags.but(engine=Engine(engine.lower()))
        session = Invocation(flags=flags.but(request_timeout=ANSWER_WITHIN, dry_run=True, quiet=True)).session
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


def typed_option(ctx: typer.Context, name: str) -> Any:
    """Return the value of an option that was typed before or after the command."""
    return ctx.params.get(name) or ctx.find_root().params.get(name)
