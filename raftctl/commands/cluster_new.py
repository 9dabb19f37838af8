"""cluster new: writes one directory for each machine of a secure cluster, with everything that it
needs.

When the command is repeated, `ID=HOST` gives that node another host. A list with most of the earlier hosts,
or with as many hosts as before (at least two), replaces the earlier list. Other hosts are additional machines.
Settings that were added to a `node.toml` are kept, and a directory with a node's data is never deleted.

raftctl never changes the directory of a node that is already a member. You can therefore correct the host of
an additional machine only until you add that machine to the cluster. To find out which nodes are members,
raftctl asks the nodes. If no node reports any members, raftctl still assumes that the cluster exists if the
context has reached it before or sets `cluster-id`. It assumes the same if a node refuses your credentials, or
if there is no context and no node answers. The output ends with the next step, which is either `raftctl init`
or `raftctl member add`.

To change the name of the cluster, delete `certs/` and the machines' directories, run
`raftctl context remove orders`, and start again.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import Annotated, Final

import msgspec

from raft_engine.common.hosts import is_domain
from raftctl.advice import HOST, NODE, Advice, Command, EngineCommand, Labelled
from raftctl.client.cluster_client import HttpClusterClient
from raftctl.cluster.history import removed_nodes
from raftctl.cluster.models import NodeStatus
from raftctl.commands.cert import renew as renew_certificates
from raftctl.commands.credential_steps import folder_at, other_context
from raftctl.commands.options import CertDirOption, argument, option
from raftctl.config.editing import add_context, change_context, check_name, use_context
from raftctl.config.endpoint_url import host_and_port
from raftctl.config.environment import variable
from raftctl.config.file import ContextEntry, read_config
from raftctl.config.known_clusters import last_reached, recall
from raftctl.config.settings import Engine, Flags
from raftctl.credentials.certificate_folder import CertificateFolder, Wanted, wanted_client
from raftctl.credentials.gitignore import ignore_secrets
from raftctl.credentials.machine_folder import SETTINGS_FILE, Machine, parse_machine
from raftctl.credentials.machine_notes import notes_of
from raftctl.credentials.machines import context_of, machines_in_use, machines_of
from raftctl.credentials.numbering import check_distinct, numbered
from raftctl.credentials.tokens import has_admin
from raftctl.deadline import timeout_means
from raftctl.errors import CtlError, ExitCode, usage
from raftctl.output.render import Part
from raftctl.session import Session
from raftctl.text import listed

_ANSWER_WITHIN: Final = "2s"


@timeout_means(None)
def new(
    session: Session,
    name: Annotated[str, argument("NAME", "Name of the cluster, and of its context.")],
    hosts: Annotated[
        list[str] | None, argument("[HOST...]", "Name or address of a machine, or ID=HOST:PORT:RAFT-PORT.")
    ] = None,
    admin: Annotated[str, option("--admin NAME", "Name in the admin's certificate.")] = "admin",
    renew: Annotated[bool, option("--renew", "The same as cert renew.", hidden=True)] = False,
    days: Annotated[
        int | None, option("--days N", "Days of validity; default: 365 for a node, 90 for a client.", min=1, max=36500)
    ] = None,
    directory: CertDirOption = None,
) -> None:
    """Write the files for each machine of a secure cluster.

    This also creates the CA, the admin's certificate and the context. Run it again in the same
    directory to add machines, or to correct a machine's address before its node joins.
    """
    if {".", ":"} & {*name}:
        hint = Advice("write the cluster's name before the hosts", Command("cluster new", "orders", HOST))
        raise usage(f"{name!r} is not a valid cluster name", hint)
    if not is_domain(check_name(name)):
        raise usage(
            f"the name {name!r} cannot be part of a DNS name", "use only letters, digits and hyphens, as in orders-eu"
        )
    if renew == bool(hosts):
        example = Command("cluster new", name, "10.0.0.1", "10.0.0.2", "10.0.0.3")
        raise usage("--renew takes no hosts" if renew else "the hosts are missing", Advice("for example", example))
    machines = [parse_machine(text) for text in hosts or []]
    client = wanted_client(admin, days, "admin")
    check_distinct(machines)
    folder = folder_at(session, directory, new=name)
    if folder.certificate("ca").exists() and folder.domain != name.lower():
        hint = Advice("check the cluster name", "for a different cluster, work in another directory or pass --dir")
        if (context := context_of(folder)) and not _members(folder, machines_of(folder), client):
            places = listed(f"{place}/" for place in (folder.path, *folder.machines.values()))
            hint = Advice(hint, f"to begin again, delete {places}, then", Command("context remove", context[0]))
        raise CtlError("refused", f"{folder.path} belongs to cluster {folder.domain}; nothing was written", hint=hint)
    if renew:
        renew_certificates(session, None, days, folder.path)
    else:
        _write_machines(session, folder, name, machines, client)


def _write_machines(session: Session, folder: CertificateFolder, name: str, typed: Sequence[Machine], admin: Wanted) -> None:
    is_first = not folder.certificate("ca").exists()
    with folder.together() as first:
        present = machines_of(folder)
        if not present:
            _check_is_new(session, name)
        members = _members(folder, present, admin) | notes_of(folder).former
        _check_spares_members(folder, name, typed, {node_id: present[node_id] for node_id in present.keys() & members})
        machines, dropped = numbered(typed, present, members)
        if is_first:
            folder.make_authority(name)
        if not has_admin(folder.tokens()) or not (present or folder.certificate(admin.stem).exists()):
            folder.issue([admin])
        for one in dropped:
            folder.remove_machine(one.node_id)
        changed = [one for one in machines if one != present.get(one.node_id)]
        written = [folder.put_machine(name, one, admin.days) for one in changed]
        if changed:
            ignore_secrets(folder, name)
        replaced = [(present[one.node_id], one) for one in changed if one.node_id in present]
        gone = [*dropped, *(old for old, _new in replaced)]
        others = [one for one in present.values() if one not in (*gone, *machines)]
        first.append(
            lambda: _save_context(
                folder, name, admin, machines, gone, others, is_formed=bool(members), dry_run=session.flags.dry_run
            )
        )
    if not present and (winner := next(filter(variable, ("ENDPOINT", "CONTEXT")), None)):
        session.output.warn(f"RAFTCTL_{winner} takes precedence over the context; run: unset RAFTCTL_{winner}")
    places = [folder.machines[f"node-{one.node_id}"] for one in machines]
    wrote, removed = ("Would write", "Would remove") if session.flags.dry_run else ("Wrote", "Removed")
    lines = [f"{wrote} {listed(f'{place}/' for place in written)}." if written else "The directories are up to date."]
    lines += [
        f"Node {new.node_id} is now {new.short} instead of {old.short}." for old, new in replaced if old.place != new.place
    ]
    lines += [f"{removed} node {one.node_id}, which was {one.short}." for one in dropped]
    lines += [f"Keep {folder.path}/ on this machine: it has the keys of the CA and of the admin."] * is_first
    view: list[Part] = [*map(session.output.prose, lines)]
    waiting = sorted(one for one in (*machines, *others) if one.node_id not in members)
    if len(waiting) > len(machines) and not gone:
        nodes = listed(f"{one.node_id} ({one.short})" for one in waiting)
        correct = Advice("To correct a mistyped host", folder.command(Command("cluster new", name, f"ID={HOST}")))
        view += [session.output.prose(f"Nodes {nodes} are not members yet."), correct]
    are_services = len({one.host for one in waiting if not one.is_local}) == len(waiting)
    if not session.flags.dry_run and are_services:
        apply = Labelled("  ", folder.command(Command("cluster apply", package="wheels")))
        view += ["", f"Install over ssh{'' if members else ', and form the cluster'} (wheels/ has the package):", apply]
        view += _last_step(folder, machines, is_formed=True) if members else []
    elif not session.flags.dry_run:
        shown = [(one, place) for one, place in zip(machines, places, strict=True) if place in written or not written]
        view += ["The steps for the other machines stay the same."] * (len(shown) < len(machines))
        view += ["", *_start_by_hand(shown), *_last_step(folder, machines, is_formed=bool(members))]
    items = [
        {"node": one.node_id, "folder": str(place), "raft": one.raft, "management": one.url, "changed": one in changed}
        for one, place in zip(machines, places, strict=True)
    ]
    data = {
        "cluster": name,
        "certificates": str(folder.path),
        "items": items,
        "removed": [one.node_id for one in dropped],
        "changed": bool(changed or dropped),
    }
    session.output.show("plan" if session.flags.dry_run else "machines", data, view, items=items, names=places)


def _check_is_new(session: Session, name: str) -> None:
    """Refuse to replace a context, and warn if another context has a cluster of this name."""
    contexts = read_config().contexts
    further = "to add a machine to that cluster, name its context with -c"
    if name in contexts:
        hint = Advice(Advice(further), "to begin again", Command("context remove", name))
        raise CtlError("refused", f"context {name} already exists; nothing was written", hint=hint)
    for context in contexts:
        if (known := recall(context)) is not None and known.name == name:
            session.output.warn(
                f"context {context} already has a cluster named {name}, and this command creates a second one", further
            )


def _members(folder: CertificateFolder, present: Mapping[int, Machine], admin: Wanted) -> set[int]:
    """Return the ids that are or were members. The set is empty if the cluster is not initialised.

    The nodes are polled first. If no node is a member, the members that the context remembers decide. In case
    of doubt, every node counts as a member.
    """
    if not present:
        return set()
    context = context_of(folder)
    urls = list({one.url for one in machines_in_use(folder)})
    certificate = folder.certificate(admin.stem)
    flags = Flags(endpoint=urls, cacert=folder.certificate("ca"), cert=certificate if certificate.exists() else None)
    flags = Flags(context=context[0]) if context else flags
    removed: set[int] = set()
    with closing(Session(flags.but(engine=Engine.RAFT, request_timeout=_ANSWER_WITHIN, dry_run=True, quiet=True))) as asking:
        try:
            with closing(asking.engine_at(urls)) as client:
                answers = list(client.statuses_at(urls).values())
                removed = _removed(client, answers)
        except CtlError as error:
            answers = [error]
    statuses = [one for one in answers if isinstance(one, NodeStatus) and one.cluster.lower() == folder.domain]
    known = last_reached(context[0]) if context else None
    if ids := [node_id for status in statuses for node_id in status.membership.members]:
        last = max([*ids, *removed, *(known.nodes.values() if known else ())])
        return {last, *(node_id for node_id in present if node_id < last)}
    is_denied = any(isinstance(one, CtlError) and one.exit_code is ExitCode.AUTH for one in answers)
    is_pinned = context is not None and context[1].cluster_id
    return set(present) if known or is_pinned or is_denied or not (context or statuses) else set()


def _removed(client: HttpClusterClient, answers: Sequence[NodeStatus | CtlError]) -> set[int]:
    """Return the removed nodes in the cluster's history. This copy of the directory may never have had them."""
    nodes = [one.node_id for one in answers if isinstance(one, NodeStatus) and one.membership.members]
    with suppress(CtlError):
        return removed_nodes(log.items for log in client.audit_lines(nodes).values() if not isinstance(log, CtlError))
    return set()


def _check_spares_members(
    folder: CertificateFolder, name: str, typed: Sequence[Machine], members: Mapping[int, Machine]
) -> None:
    """Refuse a machine that has the id of a member.

    Also refuse a machine at the address of a member, unless the machine is given a new id to take over that
    address.
    """
    in_use = machines_in_use(folder) if members else []
    taken = {address: one for one in members.values() if one in in_use for address in (one.management, one.raft)}
    next_id = max([0, *folder.node_ids(), *notes_of(folder).former, *(one.node_id for one in typed)]) + 1
    for one in typed:
        other_id = folder.command(Command("cluster new", name, f"{next_id}={one.full}"))
        if one.node_id in notes_of(folder).former:
            message = f"node {one.node_id} was removed from cluster {name}; nothing was written"
            raise CtlError("refused", message, hint=Advice("use another id", other_id))
        if one.node_id in members:
            move = folder.command(Command("cert node", f"{one.node_id}={one.place[0]}", renew=True))
            hint = Advice("if its machine has moved", move, "for a new machine, use another id", other_id)
            raise CtlError(
                "refused", f"node {one.node_id} is already part of cluster {name}; nothing was written", hint=hint
            )
        if not one.node_id and (owner := taken.get(one.management) or taken.get(one.raft)):
            hint = Advice(Advice("list only the new machines"), "for a new node at the same address", other_id)
            message = f"node {owner.node_id} of cluster {name} is already at {owner.short}; nothing was written"
            raise CtlError("refused", message, hint=hint)


def _save_context(
    folder: CertificateFolder,
    name: str,
    admin: Wanted,
    machines: Sequence[Machine],
    gone: Collection[Machine],
    others: Collection[Machine],
    *,
    is_formed: bool,
    dry_run: bool,
) -> None:
    """Add the context and make it the current one, or change its endpoints."""
    stale = {one.place for one in gone} - {one.place for one in (*machines, *others)}

    def changed(now: ContextEntry) -> ContextEntry:
        urls = [*(url for url in now.endpoints if host_and_port(url) not in stale), *(one.url for one in machines)]
        return msgspec.structs.replace(now, endpoints=tuple(dict.fromkeys(urls)))

    if (context := context_of(folder)) is not None:
        change_context(context[0], changed, dry_run=dry_run)
    elif not is_formed and name not in read_config().contexts:
        authority, certificate = (str(folder.certificate(stem).absolute()) for stem in ("ca", admin.stem))
        entry = ContextEntry(endpoints=tuple(one.url for one in others), cacert=authority, cert=certificate)
        add_context(name, changed(entry), dry_run=dry_run)
        if not dry_run:
            use_context(name)


def _start_by_hand(pairs: Sequence[tuple[Machine, Path]]) -> list[Part]:
    """Return the commands for nodes that cannot be services, because they are local or share a machine."""
    starts = [
        f"  {EngineCommand('serve', config=(place if one.is_local else Path(place.name)) / SETTINGS_FILE)}"
        + (" &" if one.is_local else f"   # on {one.host}, with a copy of the directory")
        for one, place in pairs
    ]
    return ["Start each node:", *starts]


def _last_step(folder: CertificateFolder, machines: Sequence[Machine], *, is_formed: bool) -> list[Part]:
    context = other_context(folder)
    if not is_formed:
        return ["Form the cluster:", Labelled("  ", Command("init", **context))]
    add = Command("member add", *(one.short for one in machines), voter=True, **context)
    replace = Command("replace-node", NODE, with_=machines[0].short, **context)
    instead: list[Part] = ["Or use it to replace a node that is permanently lost:", Labelled("  ", replace)]
    return ["Add to the cluster:", Labelled("  ", add), *(instead if len(machines) == 1 else [])]
