"""cluster new: everything that the machines of a secure cluster need, one folder for each."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Annotated

import msgspec
import typer

from raft_engine.common.tls import is_domain
from raftctl.commands.cert import folder_at, show_made
from raftctl.commands.options import CertDirOption
from raftctl.config.editing import add_context, change_context, check_name, use_context
from raftctl.config.environment import variable
from raftctl.config.file import ContextEntry, read_config
from raftctl.credentials.certificate_folder import (
    CLIENT_DAYS,
    NODE_DAYS,
    CertificateFolder,
    Wanted,
    wanted_client,
    wanted_node,
)
from raftctl.credentials.machine_folder import SETTINGS_FILE, Machine, addresses_in, parse_machine, settings_of
from raftctl.credentials.tokens import has_admin
from raftctl.deadline import timeout_means
from raftctl.errors import CtlError, usage
from raftctl.session import Session
from raftctl.text import for_shell, listed


@timeout_means(None)
def new(
    session: Session,
    name: Annotated[str, typer.Argument(metavar="NAME", help="Name of the cluster, and of its context.")],
    hosts: Annotated[
        list[str] | None,
        typer.Argument(metavar="[HOST...]", help="Name or address of a machine; in full: ID=HOST:PORT:RAFT-PORT."),
    ] = None,
    admin: Annotated[str, typer.Option("--admin", metavar="NAME", help="Name in the admin's certificate.")] = "admin",
    renew: Annotated[bool, typer.Option("--renew", help="Renew the certificates of all nodes and clients.")] = False,
    days: Annotated[
        int | None, typer.Option("--days", min=1, max=36500, metavar="N", help="Validity; default: node 365, client 90.")
    ] = None,
    directory: CertDirOption = None,
) -> None:
    """Write a folder for each machine of a secure cluster.

    Also creates the certificate authority, the admin's certificate and the context. Run it again in
    the same directory for further machines. It contacts no machine, and overwrites no folder.
    """
    if {".", ":"} & {*name}:
        raise usage(f"{name!r} is no name for a cluster", "the name comes before the hosts: raftctl cluster new orders HOST")
    if not is_domain(check_name(name)):
        raise usage(f"the name {name!r} cannot be a part of a DNS name", "use letters, digits and -, as in orders")
    if renew == bool(hosts):
        raise usage("give either hosts or --renew", f"as in: raftctl cluster new {name} 10.0.0.1 10.0.0.2 10.0.0.3")
    machines, client = [parse_machine(text) for text in hosts or []], wanted_client(admin, days or CLIENT_DAYS, "admin")
    folder = folder_at(session, directory)
    if folder.certificate("ca").exists() and folder.domain != name.lower():
        message = f"{folder.path} belongs to cluster {folder.domain}; nothing was written"
        raise CtlError(
            "refused",
            message,
            hint="correct the name; for another cluster, work in another directory or name one with --dir",
        )
    if renew:
        _renew(session, folder, days)
    else:
        _add_machines(session, folder, name, machines, client, days or NODE_DAYS)


def _add_machines(
    session: Session, folder: CertificateFolder, name: str, typed: Sequence[Machine], admin: Wanted, days: int
) -> None:
    entry = read_config().contexts.get(name)
    is_first, grows = not folder.certificate("ca").exists(), bool(folder.node_ids())
    if not grows and entry is not None:
        hint = f"for a further machine, work where its certs directory is; to begin again: raftctl context remove {name}"
        raise CtlError("refused", f"the context {name} exists already; nothing was written", hint=hint)
    with folder.together() as first:
        machines = _numbered(folder, typed)
        if is_first:
            folder.make_authority(name)
        if not has_admin(folder.tokens()) or not (grows or folder.certificate(admin.stem).exists()):
            folder.issue([admin])
        places = [
            folder.add_machine(wanted_node(one.node_id, [one.host.strip("[]")], days), settings_of(name, one))
            for one in machines
        ]
        if entry is not None or not grows:
            first.append(lambda: _save_context(folder, name, entry, machines, admin))
    if not grows and (winner := next(filter(variable, ("ENDPOINT", "CONTEXT")), None)):
        session.output.warn(f"RAFTCTL_{winner} takes precedence over the context; run: unset RAFTCTL_{winner}")
    items = [
        {"node": one.node_id, "folder": str(place), "raft": one.raft, "management": one.url}
        for one, place in zip(machines, places, strict=True)
    ]
    did = "Would write" if session.flags.dry_run else "Wrote"
    lines = [f"{did} {listed(f'{place}/' for place in places)}."]
    if is_first:
        lines += [f"Keep {folder.path}/ here: it has the key of the authority and that of the admin."]
    last = ["Form the cluster:", "  raftctl init"]
    if grows:
        named = (one.host.strip("[]") if one.has_usual_port else for_shell(one.management) for one in machines)
        context = "" if entry is None or session.settings.context_name == name else f" -c {name}"
        last = ["Add to the cluster:", f"  raftctl member add {' '.join(named)} --voter" + context]
    steps = [] if session.flags.dry_run else [*_copy_and_start(machines, places), *last]
    view = [*map(session.output.prose, lines), *steps]
    data = {"cluster": name, "certificates": str(folder.path), "items": items}
    session.output.show("plan" if session.flags.dry_run else "machines", data, view, items=items, names=places)


def _numbered(folder: CertificateFolder, typed: Sequence[Machine]) -> list[Machine]:
    """Return the machines with ids after the highest one in use.

    Raises: CtlError: an id or an address is taken. With an id, a machine may take over the address
    of an earlier one.
    """
    last = max([0, *folder.node_ids(), *(one.node_id for one in typed)])
    earlier = {address: place for place in folder.machines.values() for address in addresses_in(place)}
    machines: list[Machine] = []
    for one in typed:
        addresses = [address for other in (*machines, one) for address in (other.management, other.raft)]
        if twice := next((address for address in addresses if addresses.count(address) > 1), None):
            raise usage(f"{twice} is named twice", f"on one machine each node needs its own ports: {one.host}:9102")
        if one.node_id in {other.node_id for other in machines}:
            raise usage(f"node {one.node_id} is named twice", "every node needs an id of its own")
        if not one.node_id and (taken := next((address for address in addresses[-2:] if address in earlier), None)):
            hint = f"name only new machines; for a new node at the same address: {last + 1}={one.management}"
            raise CtlError("refused", f"{earlier[taken]} is for {taken} already; nothing was written", hint=hint)
        last += not one.node_id
        machines.append(one._replace(node_id=one.node_id or last))
    return machines


def _save_context(
    folder: CertificateFolder, name: str, entry: ContextEntry | None, machines: Sequence[Machine], admin: Wanted
) -> None:
    """Add the context and make it the current one, or add the machines to it."""
    urls = tuple(one.url for one in machines)
    authority, certificate = (str(folder.certificate(stem).absolute()) for stem in ("ca", admin.stem))
    if entry is None:
        add_context(name, ContextEntry(endpoints=urls, cacert=authority, cert=certificate))
        use_context(name)
    elif entry.cacert == authority:
        change_context(
            name, lambda now: msgspec.structs.replace(now, endpoints=tuple(dict.fromkeys((*now.endpoints, *urls))))
        )


def _copy_and_start(machines: Sequence[Machine], places: Sequence[Path]) -> list[str]:
    """Return the commands that get the nodes running."""
    copies, starts = [], []
    for one, place in zip(machines, places, strict=True):
        if not one.is_local:
            copies.append(f"  scp -r {for_shell(str(place))} {for_shell(f'{one.host}:')}")
        settings = (place if one.is_local else Path(place.name)) / SETTINGS_FILE
        starts.append(
            f"  raft-engine serve --config {for_shell(str(settings))}" + (" &" if one.is_local else f"   # on {one.host}")
        )
    return ["", *(["Copy each folder to its machine:", *copies] if copies else []), "Start each node:", *starts]


def _renew(session: Session, folder: CertificateFolder, days: int | None) -> None:
    """Renew all certificates but those of the authority and of revoked clients."""
    with folder.together():
        admitted = {file.stem for file in folder.files() if file.stem.startswith("client-") and folder.lines_of(file.stem)}
        wanted = [wanted_node(node_id, (), days or NODE_DAYS) for node_id in folder.node_ids()]
        wanted += [Wanted(file.stem, (), days or CLIENT_DAYS) for file in folder.files() if file.stem in admitted]
        if not wanted:
            raise CtlError(
                "not_found_here", f"there are no certificates to renew in {folder.path}", hint="name it with --dir"
            )
        made = folder.issue(wanted, renew=True)
    show_made(session, made)
    session.output.note("copy each certificate and its key to its machine; no restart is needed")
