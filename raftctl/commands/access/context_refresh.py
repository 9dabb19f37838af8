"""context refresh: updates a context with the current members of its cluster, or with new credentials."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

import msgspec

from raftctl.advice import NAME, URL, Advice, Command
from raftctl.checks.recovery_advice import no_leader
from raftctl.cluster.observation import Observation
from raftctl.commands.access.context import absolute_file
from raftctl.config.editing import change_context
from raftctl.config.endpoint_url import endpoint_url
from raftctl.config.file import ContextEntry
from raftctl.config.settings import Flags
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
    name, entry = _context_to_refresh(session)
    observed = session.observe_with_leader()
    session.check_name(observed.cluster)
    if observed.leader is None:
        message, hint = no_leader(observed)
        raise CtlError("no_leader", f"{message}, so the current members are unknown", hint=hint)
    urls = _urls_of_members(observed, session.settings.endpoints)
    files = _files_on_command_line(session.flags)
    added = [url for url in urls if url not in entry.endpoints]
    removed = [url for url in entry.endpoints if url not in urls]
    new_files = {setting: path for setting, path in files.items() if getattr(entry, setting) != path}
    changed = bool(added or removed or new_files)
    dry_run = session.flags.dry_run
    if changed:
        change_context(name, lambda stored: msgspec.structs.replace(stored, endpoints=urls, **files), dry_run=dry_run)
    data = {"name": name, "endpoints": list(urls), "added": added, "removed": removed, "changed": changed}
    what = _summary(added, removed, new_files)
    if dry_run:
        session.output.show(
            "plan", data, [f"context {name} would change: {what}", "Nothing was done: --dry-run."], names=[name]
        )
    else:
        session.output.show("context", data, [f"context {name}: {what}"], names=[name])


def _context_to_refresh(session: Session) -> tuple[str, ContextEntry]:
    """Return the name and the entry of the context in use.

    Raises:
        CtlError: No context is in use, or `--endpoint` takes its place.
    """
    name = session.settings.context_name
    entry = session.settings.context_if_readable
    if session.flags.endpoint:
        remove = Command("context remove", NAME)
        add = Command("context add", NAME, endpoint=URL)
        advice = Advice(Advice("leave out --endpoint"), "if no endpoint of the context answers", remove, "then", add)
        raise usage("--endpoint replaces the context, so there is none to refresh", advice)
    if name is None or entry is None:
        choose = Advice("to choose a context", Command("context refresh", c=NAME))
        raise CtlError("config", "no context is in use, so there is none to refresh", hint=choose)
    return name, entry


def _urls_of_members(observed: Observation, endpoints: Sequence[str]) -> tuple[str, ...]:
    """Return a URL for each member. An endpoint at which a member has answered is preferred to its advertised URL."""
    reached = {node.node_id: node.management for node in observed.nodes if node.status and node.management in endpoints}
    members = sorted(observed.membership.nodes.items())
    urls = [reached.get(node) or endpoint_url(address.management, f"node {node}") for node, address in members]
    return tuple(dict.fromkeys(urls))


def _files_on_command_line(flags: Flags) -> dict[str, str | None]:
    """Return the absolute path of each credential on the command line, by the name of its setting."""
    typed = {name: getattr(flags, name) for name in _FILES}
    return {name: absolute_file(path, f"--{name.replace('_', '-')}") for name, path in typed.items() if path is not None}


def _summary(added: Sequence[str], removed: Sequence[str], files: Mapping[str, str | None]) -> str:
    parts = []
    if added:
        parts.append(f"added {listed(added)}")
    if removed:
        parts.append(f"removed {listed(removed)}")
    parts += [f"{name.replace('_', '-')} is {path}" for name, path in files.items()]
    return "; ".join(parts) or "its endpoints already match the members"
