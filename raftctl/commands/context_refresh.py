"""context refresh: updates a context with the current members of its cluster, or with new credentials."""

from __future__ import annotations

from typing import Final

import msgspec

from raftctl.advice import NAME, URL, Advice, Command
from raftctl.checks.recovery_advice import no_leader
from raftctl.commands.context import absolute_file
from raftctl.config.editing import change_context
from raftctl.config.endpoint_url import endpoint_url
from raftctl.errors import CtlError, usage
from raftctl.session import Session
from raftctl.text import listed

_FILES: Final = ("token_file", "cacert", "cert", "key")


def refresh(session: Session) -> None:
    """Set the endpoints of a context to the current members of its cluster.

    Use it after someone else has added, replaced or moved members, or after enabling TLS. To change the
    context's credentials, pass --cacert, --cert, --key or --token-file. They are saved only if they work.
    All other settings stay.
    """
    name = session.settings.context_name
    entry = session.settings.context_or_none
    if session.flags.endpoint:
        remove = Command("context remove", NAME)
        add = Command("context add", NAME, endpoint=URL)
        advice = Advice(Advice("leave out --endpoint"), "if no endpoint of the context answers", remove, "then", add)
        raise usage("--endpoint replaces the context, so there is none to refresh", advice)
    if name is None or entry is None:
        choose = Advice("to choose a context", Command("context refresh", c=NAME))
        raise CtlError("config", "no context is in use, so there is none to refresh", hint=choose)
    observed = session.observe_with_leader()
    session.check_name(observed.cluster)
    if observed.leader is None:
        message, hint = no_leader(observed)
        raise CtlError("no_leader", f"{message}, so the current members are unknown", hint=hint)
    members = sorted(observed.membership.nodes.items())
    named = session.settings.endpoints
    reached = {node.node_id: node.management for node in observed.nodes if node.status and node.management in named}
    urls = tuple({reached.get(node) or endpoint_url(address.management, f"node {node}"): None for node, address in members})
    added = [url for url in urls if url not in entry.endpoints]
    removed = [url for url in entry.endpoints if url not in urls]
    parts = [f"added {listed(added)}"] if added else []
    parts += [f"removed {listed(removed)}"] if removed else []
    given = {name: getattr(session.flags, name) for name in _FILES}
    files = {name: absolute_file(path, f"--{name.replace('_', '-')}") for name, path in given.items() if path is not None}
    parts += [f"{name.replace('_', '-')} is {path}" for name, path in files.items() if getattr(entry, name) != path]
    data = {"name": name, "endpoints": list(urls), "added": added, "removed": removed, "changed": bool(parts)}
    what = "; ".join(parts) or "its endpoints already match the members"
    if parts:
        change_context(
            name, lambda now: msgspec.structs.replace(now, endpoints=urls, **files), dry_run=session.flags.dry_run
        )
    if session.flags.dry_run:
        session.output.show(
            "plan", data, [f"context {name} would change: {what}", "Nothing was done: --dry-run."], names=[name]
        )
        return
    session.output.show("context", data, [f"context {name}: {what}"], names=[name])
