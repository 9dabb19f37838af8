"""Matches the endpoints of contexts with the addresses of changed members, and with addresses on the command line."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import msgspec

from raftctl.cluster.observation import Observation
from raftctl.config.endpoint_url import host_and_port
from raftctl.config.file import ContextEntry, find_context, read_config
from raftctl.config.settings import Settings, urls_in
lazy from raftctl.config.editing import change_context


def addresses_in(observed: Observation) -> dict[str, str]:
    """Return the management URL of each member by its id, in the form that a journal holds."""
    return {str(node): address.management for node, address in sorted(observed.membership.nodes.items())}


def follow_members(context: str, before: Mapping[str, str], after: Mapping[str, str]) -> None:
    """Update a context with the addresses that the members have after a change.

    Raises:
        CtlError: `config` if the configuration file cannot be changed.
    """
    entry = read_config().contexts.get(context)
    if entry is not None and after and _with_new_addresses(entry, before, after) != entry:
        change_context(context, lambda current: _with_new_addresses(current, before, after))


def context_with_credentials(settings: Settings) -> str | None:
    """Return a context that has credentials and one of the `--endpoint` URLs, if the command was given no credentials."""
    flags = settings.flags
    if not flags.endpoint or flags.context or flags.cert or flags.token_file:
        return None

    def has_credentials_for_endpoint(_name: str, entry: ContextEntry) -> bool:
        if not entry.cert and not entry.token_file:
            return False
        in_context = _addresses(urls_in(" ".join(entry.endpoints)))
        return not in_context.isdisjoint(_addresses(settings.endpoints))

    return find_context(has_credentials_for_endpoint)


def _with_new_addresses(entry: ContextEntry, old: Mapping[str, str], new: Mapping[str, str]) -> ContextEntry:
    """Return the context with the members' new addresses in place of the addresses that they had before a change.

    An *endpoint* is an item of the context, and may hold several URLs. URLs are compared by their *address*, which
    is the host and the port. Other endpoints stay, such as a balancer. A context that names no member directly gets
    no member addresses.
    """
    old_addresses = _addresses(old.values())
    new_addresses = _addresses(new.values())
    addresses_of = {endpoint: _addresses(urls_in(endpoint)) for endpoint in entry.endpoints}
    in_context = {address for addresses in addresses_of.values() for address in addresses}
    if in_context.isdisjoint(old_addresses | new_addresses):
        return entry
    given_up = old_addresses - new_addresses
    kept = [endpoint for endpoint, addresses in addresses_of.items() if not addresses.issubset(given_up)]
    changed_urls = [url for node, url in new.items() if url != old.get(node)]
    added = [url for url in changed_urls if url and host_and_port(url) not in in_context]
    endpoints = [*kept, *added] or [*new.values()]  # never leave a context without endpoints
    return msgspec.structs.replace(entry, endpoints=tuple(endpoints))


def _addresses(urls: Iterable[str]) -> set[tuple[str, int] | None]:
    """Return the host and port of each URL."""
    return set(map(host_and_port, urls))
