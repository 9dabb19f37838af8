"""The machines for which a certificate folder has nodes.

A *machine directory* lies beside the certificate directory, and holds what one node needs, including its addresses. It
may be missing on this computer. The *endpoints* are the hosts and ports that the folder's context lists.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from typing import Final

from raftctl.config.endpoint_url import MANAGEMENT_PORT, host_and_port
from raftctl.config.file import ContextEntry, find_context, read_config
from raftctl.config.known_clusters import last_reached
from raftctl.config.paths import config_path, path_of
from raftctl.credentials.certificate_folder import CertificateFolder
from raftctl.credentials.machine_folder import Machine, machine_in
from raftctl.credentials.machine_notes import notes_of
from raftctl.errors import CtlError

_NAME_PREFIX_MAX: Final = 57
"""With the dash and the hash of six digits, a fallback name has at most 64 characters."""


def context_names(folder: CertificateFolder) -> list[str]:
    """Return the possible names of a certificate folder's context: the cluster's name, and a fallback if that name is taken."""
    with suppress(CtlError):
        path_hash = hashlib.sha256(os.fsencode(folder.path.resolve())).hexdigest()[:6]
        return [folder.domain, f"{folder.domain[:_NAME_PREFIX_MAX]}-{path_hash}"]
    return []


def context_of(folder: CertificateFolder) -> tuple[str, ContextEntry] | None:
    """Return the context that `cluster new` or `cluster apply` made for this copy of a certificate folder."""
    names = context_names(folder)

    def is_of_folder(name: str, entry: ContextEntry) -> bool:
        if name.lower() not in names or not entry.cacert:
            return False
        trusted = path_of(entry.cacert, "cacert", config_path().parent)
        return trusted.resolve() == folder.certificate("ca").resolve()

    found = find_context(is_of_folder)
    return None if found is None else (found, read_config().contexts[found])


def machines_of(folder: CertificateFolder) -> dict[int, Machine]:
    """Return the machine of each node that has a certificate, by id.

    The addresses come from the node's machine directory. If there is none, they are guessed, and the raft port
    is 0, which means unknown.
    """
    from_directories: dict[int, Machine] = {}
    for directory in folder.machines.values():
        if (machine := machine_in(directory)) is not None:
            from_directories[machine.node_id] = machine
    machines = from_directories | _machines_without_directory(folder, from_directories)
    return dict(sorted(machines.items()))


def _machines_without_directory(folder: CertificateFolder, from_directories: Mapping[int, Machine]) -> dict[int, Machine]:
    """Guess the address of each node that has no machine directory.

    Such a node gets an unused endpoint of the context, on a host that its certificate names. Nodes on one host are
    matched from the end: with nodes 1, 2 and 3 and the ports 8001 and 8002, node 3 gets 8002, node 2 gets 8001,
    and node 1 gets the default port.
    """
    taken_endpoints = {one.host_port for one in from_directories.values()}
    free_endpoints = [endpoint for endpoint in _endpoints(folder) if endpoint not in taken_endpoints]
    node_ids = set(folder.node_ids()) - from_directories.keys()
    machines = {}
    for node_id in sorted(node_ids, reverse=True):
        host, port = _last_endpoint_on(folder.hosts_of(f"node-{node_id}"), free_endpoints)
        free_endpoints = [endpoint for endpoint in free_endpoints if endpoint != (host, port)]
        host_in_url = f"[{host}]" if ":" in host else host
        machines[node_id] = Machine(node_id, host_in_url, port, raft_port=0)
    return machines


def _last_endpoint_on(certified_hosts: Sequence[str], endpoints: Sequence[tuple[str, int]]) -> tuple[str, int]:
    """Return the last endpoint on one of these hosts, or else the first host with the default port."""
    for host, port in reversed(endpoints):
        if host in certified_hosts:
            return host, port
    return certified_hosts[0], MANAGEMENT_PORT


def machines_in_use(folder: CertificateFolder) -> list[Machine]:
    """Return the machines, except those of former members, as far as that is known without asking a node.

    If several nodes have the same host and port, only the one with the highest id is in use.
    """
    machines = machines_of(folder).values()
    former = notes_of(folder).former | _dropped_by_context(folder, machines)
    # The machines are sorted by id, so a higher id replaces a lower one with the same host and port.
    latest_by_host_port = {one.host_port: one for one in machines if one.node_id not in former}
    return sorted(latest_by_host_port.values())


def can_be_services(machines: Collection[Machine]) -> bool:
    """Return whether `cluster apply` can install the nodes: each has a host of its own, which is not this machine."""
    remote_hosts = {one.host for one in machines if not one.is_local}
    return len(remote_hosts) == len(machines)


def _dropped_by_context(folder: CertificateFolder, machines: Collection[Machine]) -> set[int]:
    """Return the nodes that count as removed because the context no longer lists their endpoints.

    Version 0.5 recorded a removal only by dropping the endpoint from the context. But a node that a colleague has just
    added is not listed either. So an unlisted node counts as:

    - removed, if it was a member when the context last reached the cluster;
    - removed, if it has no machine directory;
    - newly added otherwise.

    This is a guess, so it is never written into the notes, which allow `cluster apply` to disable a machine.
    """
    context = context_of(folder)
    endpoints = _endpoints(folder)
    if context is None or not endpoints:
        return set()
    machine_host_ports = {one.host_port for one in machines}
    if any(endpoint not in machine_host_ports for endpoint in endpoints):
        return set()  # that endpoint may be another address of a node that only seems to be unlisted
    name, _entry = context
    reached = last_reached(name)
    member_at_url = reached.nodes if reached else {}
    unlisted = [one for one in machines if one.host_port not in endpoints]
    dropped = set()
    for one in unlisted:
        was_member = member_at_url.get(one.url) == one.node_id
        if was_member or not _has_machine_directory(folder, one.node_id):
            dropped.add(one.node_id)
    return dropped


def _has_machine_directory(folder: CertificateFolder, node_id: int) -> bool:
    return f"node-{node_id}" in folder.machines


def _endpoints(folder: CertificateFolder) -> list[tuple[str, int]]:
    """Return the host and port of each endpoint of the certificate folder's context."""
    context = context_of(folder)
    if context is None:
        return []
    _name, entry = context
    return [host_port for host_port in map(host_and_port, entry.endpoints) if host_port is not None]
