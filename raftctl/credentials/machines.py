"""The machines for which a directory of certificates has nodes."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Collection
from contextlib import suppress

from raftctl.config.endpoint_url import MANAGEMENT_PORT, host_and_port
from raftctl.config.file import ContextEntry, read_config
from raftctl.config.known_clusters import last_reached
from raftctl.config.paths import config_path, path_of
from raftctl.credentials.certificate_folder import CertificateFolder
from raftctl.credentials.machine_folder import Machine, machine_in
from raftctl.credentials.machine_notes import notes_of
from raftctl.errors import CtlError


def context_names(folder: CertificateFolder) -> list[str]:
    """Return the possible names of a directory's context: the cluster's name, and a fallback if that name is taken."""
    with suppress(CtlError):
        place = hashlib.sha256(os.fsencode(folder.path.resolve())).hexdigest()[:6]
        return [folder.domain, f"{folder.domain[:57]}-{place}"]
    return []


def context_of(folder: CertificateFolder) -> tuple[str, ContextEntry] | None:
    """Return the context that `cluster new` or `cluster apply` made for this copy of a directory."""
    with suppress(CtlError):
        names = context_names(folder)
        authority = folder.certificate("ca").resolve()
        for name, entry in read_config().contexts.items():
            if name.lower() not in names:
                continue
            trusted = path_of(entry.cacert or "", "cacert", config_path().parent)
            if trusted.resolve() == authority:
                return name, entry
    return None


def machines_of(folder: CertificateFolder) -> dict[int, Machine]:
    """Return the machine of each node that has a certificate, by id.

    The machine's directory has its addresses. Without that directory, the host comes from the certificate
    and the port from the context, and the raft port is 0.
    """
    found: dict[int, Machine] = {}
    for directory in folder.machines.values():
        if (machine := machine_in(directory)) is not None:
            found[machine.node_id] = machine
    taken = {one.place for one in found.values()}
    free = [place for place in _endpoints(folder) if place not in taken]
    without_directory = set(folder.node_ids()) - found.keys()
    # If several nodes share a host, they get its endpoints in order: the highest id takes the last endpoint.
    for node_id in sorted(without_directory, reverse=True):
        hosts = folder.hosts_of(f"node-{node_id}")
        fitting = [(host, port) for host, port in free if host in hosts]
        host, port = fitting[-1] if fitting else (hosts[0], MANAGEMENT_PORT)
        free = [place for place in free if place != (host, port)]
        found[node_id] = Machine(node_id, f"[{host}]" if ":" in host else host, port, raft_port=0)
    return dict(sorted(found.items()))


def machines_in_use(folder: CertificateFolder) -> list[Machine]:
    """Return the machines, except those of former members, as far as that is known without asking a node.

    If several nodes have the same host and port, only the one with the highest id is in use.
    """
    machines = machines_of(folder).values()
    former = notes_of(folder).former | _dropped_by_context(folder, machines)
    latest_by_place = {one.place: one for one in machines if one.node_id not in former}
    return sorted(latest_by_place.values())


def can_be_services(machines: Collection[Machine]) -> bool:
    """Return whether `cluster apply` can install the nodes: each has a host of its own, which is not this machine."""
    remote_hosts = {one.host for one in machines if not one.is_local}
    return len(remote_hosts) == len(machines)


def _dropped_by_context(folder: CertificateFolder, machines: Collection[Machine]) -> set[int]:
    """Return the nodes that count as removed because the context no longer lists their endpoints.

    Version 0.5 left no other record of a removal. But a machine that a colleague has added is unlisted too, and has
    a directory here. So a node with a directory counts only if the context has seen it as a member.
    """
    context = context_of(folder)
    endpoints = _endpoints(folder)
    if context is None or not endpoints:
        return set()
    known_places = {one.place for one in machines}
    if not known_places.issuperset(endpoints):
        return set()
    name, _entry = context
    reached = last_reached(name)
    member_at = reached.nodes if reached else {}
    dropped = set()
    for one in machines:
        was_member = member_at.get(one.url) == one.node_id
        if one.place not in endpoints and (was_member or f"node-{one.node_id}" not in folder.machines):
            dropped.add(one.node_id)
    return dropped


def _endpoints(folder: CertificateFolder) -> list[tuple[str, int]]:
    """Return the host and port of each endpoint of the directory's context."""
    context = context_of(folder)
    if context is None:
        return []
    _name, entry = context
    return [place for place in map(host_and_port, entry.endpoints) if place is not None]
