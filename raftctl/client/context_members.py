"""Matches the endpoints of contexts with the addresses of changed members, and with addresses on the command line."""

from __future__ import annotations

from contextlib import suppress

import msgspec

from raftctl.cluster.observation import Observation
from raftctl.config.endpoint_url import host_and_port
from raftctl.config.file import ContextEntry, read_config
from raftctl.config.settings import Settings, urls_in
from raftctl.errors import CtlError


def follow_members(context: str, before: Observation, after: Observation) -> None:
    """Update a context with the addresses that the members have after a change.

    Raises:
        CtlError: `config` if the configuration file cannot be changed.
    """
    from raftctl.config.editing import change_context  # noqa: PLC0415 (loads tomlkit)

    entry = read_config().contexts.get(context)
    if entry is not None and after.membership.nodes and _following(entry, before, after) != entry:
        change_context(context, lambda now: _following(now, before, after))


def context_with(settings: Settings) -> str | None:
    """Return a context that has credentials and one of the `--endpoint` URLs, if the command was given no credentials."""
    flags = settings.flags
    if flags.endpoint and not (flags.context or flags.cert or flags.token_file):
        with suppress(CtlError):
            typed = set(map(host_and_port, settings.endpoints))
            for name, entry in read_config().contexts.items():
                if (entry.cert or entry.token_file) and typed & {
                    host_and_port(url) for url in urls_in(" ".join(entry.endpoints))
                }:
                    return name
    return None


def _following(entry: ContextEntry, before: Observation, after: Observation) -> ContextEntry:
    """Return the context with the members' new addresses in place of the addresses that they had before a change.

    Other endpoints stay, such as a balancer. A context that names no member directly gets no member
    addresses.
    """
    old, new = before.membership.nodes, after.membership.nodes
    changed = [node for node in old if node not in new or old[node].management != new[node].management]
    gone = {host_and_port(old[node].management) for node in changed} - {
        host_and_port(one.management) for one in new.values()
    }
    places = {text: {host_and_port(url) for url in urls_in(text)} for text in entry.endpoints}
    named = {place for some in places.values() for place in some}
    if named.isdisjoint(host_and_port(one.management) for one in (*old.values(), *new.values())):
        return entry
    arrived = [one.management for node, one in sorted(new.items()) if node not in old or node in changed]
    endpoints = [text for text, some in places.items() if not some <= gone]
    endpoints += [url for url in arrived if url and host_and_port(url) not in named]
    return msgspec.structs.replace(entry, endpoints=tuple(endpoints or (one.management for one in new.values())))
