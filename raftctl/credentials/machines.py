"""The machines for which a directory of certificates has nodes."""

from __future__ import annotations

from contextlib import suppress

from raftctl.config.endpoint_url import MANAGEMENT_PORT, host_and_port
from raftctl.config.file import ContextEntry, read_config
from raftctl.config.paths import config_path, path_of
from raftctl.credentials.certificate_folder import CertificateFolder
from raftctl.credentials.machine_folder import Machine, machine_in
from raftctl.errors import CtlError


def context_of(folder: CertificateFolder) -> tuple[str, ContextEntry] | None:
    """Return the context that `cluster new` made for a directory. That context has the cluster's name and trusts its CA."""
    with suppress(CtlError):
        domain, authority = folder.domain, folder.certificate("ca").resolve()
        for name, entry in read_config().contexts.items():
            if name.lower() == domain and path_of(entry.cacert or "", "cacert", config_path().parent).resolve() == authority:
                return name, entry
    return None


def machines_of(folder: CertificateFolder) -> dict[int, Machine]:
    """Return the machine of each node that has a certificate, by id.

    The machine's directory has its addresses. Without that directory, the host comes from the certificate
    and the port from the context, and the raft port is 0.
    """
    found = {one.node_id: one for place in folder.machines.values() if (one := machine_in(place)) is not None}
    places = [place for place in _endpoints(folder) if place not in {one.place for one in found.values()}]
    for node_id in sorted(set(folder.node_ids()) - found.keys(), reverse=True):
        hosts = folder.hosts_of(f"node-{node_id}")
        host, port = next((place for place in reversed(places) if place[0] in hosts), (hosts[0], MANAGEMENT_PORT))
        places = [place for place in places if place != (host, port)]
        found[node_id] = Machine(node_id, f"[{host}]" if ":" in host else host, port, 0)
    return dict(sorted(found.items()))


def machines_in_use(folder: CertificateFolder) -> list[Machine]:
    """Return the machines, except the machines of former members, which the context has dropped."""
    machines = machines_of(folder).values()
    latest, endpoints = {one.place: one for one in machines}, _endpoints(folder)
    if endpoints and all(place in latest for place in endpoints):
        return sorted({latest[place] for place in endpoints})
    return list(machines)


def _endpoints(folder: CertificateFolder) -> list[tuple[str, int]]:
    context = context_of(folder)
    return [place for url in (context[1].endpoints if context else ()) if (place := host_and_port(url))]
