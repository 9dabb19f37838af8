"""Matches the endpoints of contexts with the addresses of changed members, and with addresses on the command line."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

import msgspec

from raftctl.cluster.observation import Observation
from raftctl.config.endpoint_url import host_and_port
from raftctl.config.file import ContextEntry, read_config
from raftctl.config.settings import Settings, urls_in
from raftctl.errors import CtlError


def addresses_in(observed: Observation) -> dict[str, str]:
    """Return the management URL of each member by its id, in the form that a journal holds."""
    return {str(node): address.management for node, address in sorted(observed.membership.nodes.items())}


def follow_members(context: str, before: Mapping[str, str], after: Mapping[str, str]) -> None:
    """Update a context with the addresses that the members have after a change.

    Raises:
        CtlError: `config` if the configuration file cannot be changed.
    """
    from raftctl.config.editing import change_context  # noqa: PLC0415 (loads tomlkit)

    entry = read_config().contexts.get(context)
    if entry is not None and after and _following(entry, before, after) != entry:
        change_context(context, lambda now: _following(now, before, after))


def context_with(settings: Settings) -> str | None:
    """Return a context that has credentials and one of the `--endpoint` URLs, if the command was given no credentials."""
    flags = settings.flags
    if not flags.endpoint or flags.context or flags.cert or flags.token_file:
        return None
    with suppress(CtlError):
        typed = set(map(host_and_port, settings.endpoints))
        for name, entry in read_config().contexts.items():
            has_credentials = entry.cert or entry.token_file
            if has_credentials and not typed.isdisjoint(map(host_and_port, urls_in(" ".join(entry.endpoints)))):
                return name
    return None


def _following(entry: ContextEntry, old: Mapping[str, str], new: Mapping[str, str]) -> ContextEntry:
    """Return the context with the members' new addresses in place of the addresses that they had before a change.

    Other endpoints stay, such as a balancer. A context that names no member directly gets no member
    addresses.
    """
    old_places = set(map(host_and_port, old.values()))
    new_places = set(map(host_and_port, new.values()))
    places_of = {endpoint: set(map(host_and_port, urls_in(endpoint))) for endpoint in entry.endpoints}
    named = {place for places in places_of.values() for place in places}
    if named.isdisjoint(old_places | new_places):
        return entry
    gone = old_places - new_places
    arrived = [url for node, url in new.items() if url != old.get(node)]
    endpoints = [endpoint for endpoint, places in places_of.items() if places - gone]
    endpoints += [url for url in arrived if url and host_and_port(url) not in named]
    return msgspec.structs.replace(entry, endpoints=tuple(endpoints or new.values()))
