"""The values for tab completion: node ids and contexts.

A completion prints no errors and gives up early.
"""

from __future__ import annotations

from typing import Any, Final

import typer

from raftctl.commands.invocation import Invocation
from raftctl.config.environment import is_on
from raftctl.config.file import ContextEntry, read_config
from raftctl.config.settings import Engine, Flags
from raftctl.errors import CtlError
lazy from raftctl.cluster.observation import Observation

ANSWER_WITHIN: Final = "700ms"
COMPLETE_WITHIN: Final = "2s"
"""The limit of all requests together, which also ends the wait for a slow name server."""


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
        # `dry_run` makes the session read-only.
        flags = _flags_so_far(ctx).but(request_timeout=ANSWER_WITHIN, timeout=COMPLETE_WITHIN, dry_run=True, quiet=True)
        session = Invocation(flags=flags).session
        settings = session.settings
        if settings.engine is Engine.ETCD:
            candidates = _members_of_etcd(settings.context)
        else:
            candidates = _nodes_with_states(session.client_of(settings.endpoints).observe())
    except CtlError, OSError, ValueError:
        return []
    return [(word, description) for word, description in candidates if word.startswith(incomplete)]


def _flags_so_far(ctx: typer.Context) -> Flags:
    """Return the options that choose the cluster, as far as they were typed."""
    engine = typed_option(ctx, "engine")
    return Flags(
        context=typed_option(ctx, "context"),
        endpoint=typed_option(ctx, "endpoint") or [],
        engine=Engine(engine.lower()) if engine else None,
        token_file=typed_option(ctx, "token_file"),
        cacert=typed_option(ctx, "cacert"),
        cert=typed_option(ctx, "cert"),
        key=typed_option(ctx, "tls_key"),
        insecure_allow_plaintext=bool(typed_option(ctx, "insecure_allow_plaintext")),
    )


def _members_of_etcd(context: ContextEntry | None) -> list[tuple[str, str]]:
    """Return the names of the members, and then their numbers. The context knows both, so no member is asked."""
    if context is None:
        return []
    nodes = sorted(context.nodes.items())
    names = [(node.member, f"node {number}") for number, node in nodes if node.member]
    numbers = [(str(number), node.member or "") for number, node in nodes]
    return names + numbers


def _nodes_with_states(observed: Observation) -> list[tuple[str, str]]:
    nodes = [node for node in observed.nodes if node.node_id is not None]
    return [(str(node.node_id), "unreachable" if node.status is None else node.status.state) for node in nodes]


def typed_option(ctx: typer.Context, name: str) -> Any:
    """Return the value of an option that was typed before or after the command."""
    return ctx.params.get(name) or ctx.find_root().params.get(name)
