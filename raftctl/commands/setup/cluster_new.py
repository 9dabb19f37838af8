"""cluster new: writes one directory for each machine of a secure cluster, with everything that it
needs.

The *typed* machines are those of the command line, and the *present* machines are those that the folder already knows.

When the command is repeated, its hosts mean one of three things:

- `ID=HOST` gives that node another host.
- A corrected list replaces the earlier one. After `a b c`, the list `a b x` is a correction, because it repeats most
  of the hosts. Before the cluster is formed, so is `x y z`, because it has the same number of hosts. A single new
  host is never a correction. numbering.py has the exact rules.
- Any other hosts are additional machines.

Settings that were added to a `node.toml` are kept, and a directory with a node's data is never deleted.

raftctl never changes the directory of a node that is already a member. You can therefore correct the host of
an additional machine only until you add that machine to the cluster. To find out which nodes are members,
raftctl asks the nodes. If no node reports any members, raftctl still assumes that the cluster exists in each
of these cases:

- The context has reached the cluster before, or sets `cluster-id`.
- A node refuses your credentials.
- There is no context, and no node answers.

The output ends with the next step, which is either `raftctl init` or `raftctl member add`.

To change the name of the cluster, delete `certs/` and the machines' directories, run
`raftctl context remove orders`, and start again.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Annotated, Final, NamedTuple

import msgspec

from raft_engine.common.net.hosts import is_domain
from raft_engine.common.system.paths import exists
from raftctl.advice import HOST, NODE, Advice, Command, EngineCommand, Labelled
from raftctl.client.cluster_client import HttpClusterClient
from raftctl.cluster.history import departures
from raftctl.cluster.models import NodeStatus
from raftctl.commands.access.credential_steps import folder_at, other_context
from raftctl.commands.options import CertDirOption, argument, option
from raftctl.config.editing import add_context, change_context, check_name, use_context
from raftctl.config.endpoint_url import host_and_port
from raftctl.config.environment import variable
from raftctl.config.file import ContextEntry, read_config
from raftctl.config.known_clusters import KnownCluster, last_reached, recall
from raftctl.config.settings import Engine, Flags
from raftctl.credentials.certificate_folder import CertificateFolder, Wanted, wanted_client
from raftctl.credentials.git_files import write_git_files
from raftctl.credentials.machine_folder import SETTINGS_FILE, Machine, parse_machine
from raftctl.credentials.machine_notes import notes_of
from raftctl.credentials.machines import can_be_services, context_of, machines_in_use, machines_of
from raftctl.credentials.numbering import check_distinct, numbered
from raftctl.credentials.tokens import has_admin
from raftctl.deadline import timeout_means
from raftctl.errors import CtlError, ExitCode, usage
from raftctl.output.render import Part
from raftctl.session import Session
from raftctl.text import listed

_ANSWER_WITHIN: Final = "2s"
_TYPED_WITHOUT_ID: Final = 0
"""The `node_id` of a machine that was typed as a mere host, until `numbered` gives it an id."""


@timeout_means(None)
def new(
    session: Session,
    name: Annotated[str, argument("NAME", "Name of the cluster, and of its context.")],
    hosts: Annotated[
        list[str] | None, argument("[HOST...]", "Name or address of a machine, or ID=HOST:PORT:RAFT-PORT.")
    ] = None,
    admin: Annotated[str, option("--admin NAME", "Name in the admin's certificate.")] = "admin",
    days: Annotated[
        int | None,
        option(
            "--days N",
            "Days of validity; default: as long as the CA for a node, 90 for a client. Apple's browsers accept at most 825.",
            min=1,
            max=36500,
        ),
    ] = None,
    directory: CertDirOption = None,
) -> None:
    """Write the files for each machine of a secure cluster.

    This also creates the CA, the admin's certificate and the context. Run it again in the same
    directory to add machines, or to correct a machine's address before its node joins.
    """
    _check_cluster_name(name)
    if not hosts:
        example = Command("cluster new", name, "10.0.0.1", "10.0.0.2", "10.0.0.3")
        raise usage("the hosts are missing", Advice("for example", example))
    machines = [parse_machine(text) for text in hosts]
    wanted_admin = wanted_client(admin, days, "admin")
    check_distinct(machines)
    folder = folder_at(session, directory, new=name)
    if exists(folder.certificate("ca")) and folder.domain != name.lower():
        raise _other_cluster_error(folder, wanted_admin)
    _write_machines(session, folder, name, machines, wanted_admin)


def _check_cluster_name(name: str) -> None:
    if "." in name or ":" in name:
        hint = Advice("write the cluster's name before the hosts", Command("cluster new", "orders", HOST))
        raise usage(f"{name!r} is not a valid cluster name", hint)
    if not is_domain(check_name(name)):
        raise usage(
            f"the name {name!r} cannot be part of a DNS name", "use only letters, digits and hyphens, as in orders-eu"
        )


def _other_cluster_error(folder: CertificateFolder, admin: Wanted) -> CtlError:
    """Return the error for another cluster's directory. Deleting it is advised only if that cluster was never formed."""
    hint = Advice("check the cluster name", "for a different cluster, work in another directory or pass --dir")
    context = context_of(folder)
    if context and not _ask_for_possible_members(folder, machines_of(folder), admin):
        context_name, _entry = context
        directories = listed(f"{path}/" for path in (folder.path, *folder.machines.values()))
        hint = Advice(hint, f"to begin again, delete {directories}, then", Command("context remove", context_name))
    return CtlError("refused", f"{folder.path} belongs to cluster {folder.domain}; nothing was written", hint=hint)


class _Changes(NamedTuple):
    """What the command line means for the machines of a directory.

    Attributes:
        typed: The machines of the command line, each with an id.
        to_write: The typed machines that are new, or differ from the present machine with their id.
        replaced: The present and the typed machine of each node that gets other addresses.
        dropped: The present machines that are removed.
        untouched: The present machines that stay, although they were not typed.
        protected_ids: The ids whose directories must not change, because they are, were or may be members.
    """

    typed: list[Machine]
    to_write: list[Machine]
    replaced: list[tuple[Machine, Machine]]
    dropped: list[Machine]
    untouched: list[Machine]
    protected_ids: set[int]

    @property
    def dropped_or_replaced(self) -> list[Machine]:
        return [*self.dropped, *(old for old, _new in self.replaced)]

    @property
    def not_yet_members(self) -> list[Machine]:
        return sorted(one for one in (*self.typed, *self.untouched) if one.node_id not in self.protected_ids)

    @property
    def is_formed(self) -> bool:
        """Whether the cluster exists, or may exist. Only then is any id protected."""
        return bool(self.protected_ids)


def _plan_changes(
    folder: CertificateFolder, name: str, typed: Sequence[Machine], present: Mapping[int, Machine], admin: Wanted
) -> _Changes:
    """Ask the nodes who is a member, and work out what the `typed` machines mean for the `present` ones.

    Raises:
        CtlError: A typed machine has the id or the address of a member.
    """
    possible_members = _ask_for_possible_members(folder, present, admin)
    removed_ids = notes_of(folder).former
    protected_ids = possible_members | removed_ids
    protected_machines = {node_id: present[node_id] for node_id in present.keys() & protected_ids}
    _check_no_member_is_typed(folder, name, typed, protected_machines)
    typed_with_ids, dropped = numbered(typed, present, protected_ids)
    to_write = [one for one in typed_with_ids if one != present.get(one.node_id)]
    affected = {one.node_id for one in (*typed_with_ids, *dropped)}
    return _Changes(
        typed=typed_with_ids,
        to_write=to_write,
        replaced=[(present[one.node_id], one) for one in to_write if one.node_id in present],
        dropped=dropped,
        untouched=[one for one in present.values() if one.node_id not in affected],
        protected_ids=protected_ids,
    )


def _write_machines(session: Session, folder: CertificateFolder, name: str, typed: Sequence[Machine], admin: Wanted) -> None:
    """Bring the directories and the context in line with the `typed` machines, and show the result."""
    creates_ca = not exists(folder.certificate("ca"))
    earlier_context = read_config().current_context
    # The block only collects files. At its end, the callbacks in `before_writing_files` run, and the files are written.
    with folder.together() as before_writing_files:
        present = machines_of(folder)
        is_new_cluster = not present
        if is_new_cluster:
            _check_is_new(session, name)
        changes = _plan_changes(folder, name, typed, present, admin)
        if creates_ca:
            folder.make_authority(name)
        if _needs_admin(folder, admin, is_new_cluster=is_new_cluster):
            folder.issue([admin])
        for one in changes.dropped:
            folder.remove_machine(one.node_id)
        for one in changes.to_write:
            folder.put_machine(name, one, admin.days)
        if changes.to_write:
            write_git_files(folder, name)
        # If the context cannot be saved, no file is written.
        before_writing_files.append(partial(_save_context, folder, name, admin, changes, dry_run=session.flags.dry_run))
    if earlier_context and earlier_context != read_config().current_context:
        session.output.note(
            Advice(f"{name} is now the current context; to go back", Command("context use", earlier_context))
        )
    if is_new_cluster:
        _warn_of_variable(session)
    _show_machines(session, folder, name, changes, creates_ca=creates_ca)


def _needs_admin(folder: CertificateFolder, admin: Wanted, *, is_new_cluster: bool) -> bool:
    if not has_admin(folder.tokens()):
        return True
    return is_new_cluster and not exists(folder.certificate(admin.stem))


def _warn_of_variable(session: Session) -> None:
    """Warn if a variable keeps later commands from using the new context."""
    for name in ("ENDPOINT", "CONTEXT"):
        if variable(name):
            session.output.warn(f"RAFTCTL_{name} takes precedence over the context; run: unset RAFTCTL_{name}")
            return


def _check_is_new(session: Session, name: str) -> None:
    """Refuse to replace a context, and warn if another context has a cluster of this name."""
    contexts = read_config().contexts
    further = "to add a machine to that cluster, name its context with -c"
    if session.settings.flags.context:
        further = "to add a machine, name the cluster's certs/ with --dir; without one, start the node yourself (docs/raft-engine.md)"
    if name in contexts:
        second = "for a second cluster, such as one to rehearse a restore, choose another name"
        hint = Advice(further, second, "only if that cluster is no longer needed", Command("context remove", name))
        raise CtlError("refused", f"context {name} already exists; nothing was written", hint=hint)
    for context in contexts:
        if (known := recall(context)) is not None and known.name == name:
            session.output.warn(
                f"context {context} already has a cluster named {name}, and this command creates a second one", further
            )


def _ask_for_possible_members(folder: CertificateFolder, present: Mapping[int, Machine], admin: Wanted) -> set[int]:
    """Ask the nodes, and return the ids that are, were or may be members. There are none before the cluster is formed."""
    if not present:
        return set()
    context, entry = context_of(folder) or (None, None)
    answers, removed_ids = _ask_nodes(folder, context, admin)
    statuses = [one for one in answers if isinstance(one, NodeStatus) and one.cluster.lower() == folder.domain]
    remembered = last_reached(context) if context else None

    are_members_reported = any(status.membership.members for status in statuses)
    if are_members_reported:
        return _ids_up_to(_highest_id(statuses, removed_ids, remembered), present)

    # No node names a member. If the cluster may exist nevertheless, any machine may be one.
    is_known_to_context = bool(remembered) or (entry is not None and bool(entry.cluster_id))
    is_unverifiable = context is None and not statuses  # neither a context nor a node can tell
    may_be_formed = is_known_to_context or _is_denied(answers) or is_unverifiable
    return set(present) if may_be_formed else set()


def _ids_up_to(highest_member: int, present: Mapping[int, Machine]) -> set[int]:
    """Return the ids that members may have had, given that ids are handed out in ascending order.

    With the members 1, 2 and 4, node 3 may have been a member, but not node 5.
    """
    lower_ids = {node_id for node_id in present if node_id < highest_member}
    return lower_ids | {highest_member}  # even if the folder lacks that machine, new ids must begin above it


def _is_denied(answers: Sequence[NodeStatus | CtlError]) -> bool:
    """Return whether a node has refused the credentials."""
    return any(isinstance(one, CtlError) and one.exit_code is ExitCode.AUTH for one in answers)


def _highest_id(statuses: Sequence[NodeStatus], removed: set[int], remembered: KnownCluster | None) -> int:
    """Return the highest id that a member is known to have had."""
    ids = {node_id for status in statuses for node_id in status.membership.members} | removed
    if remembered is not None:
        ids.update(remembered.nodes.values())
    return max(ids)


def _ask_nodes(
    folder: CertificateFolder, context: str | None, admin: Wanted
) -> tuple[list[NodeStatus | CtlError], set[int]]:
    """Return the answers of the directory's machines, and the nodes that were removed from their cluster."""
    urls = list({one.url for one in machines_in_use(folder)})
    if context:
        flags = Flags(context=context)
    else:
        certificate = folder.certificate(admin.stem)
        flags = Flags(endpoint=urls, cacert=folder.certificate("ca"), cert=certificate if exists(certificate) else None)
    flags = flags.but(engine=Engine.RAFT, request_timeout=_ANSWER_WITHIN, dry_run=True, quiet=True)
    with closing(Session(flags)) as asking:
        try:
            with closing(asking.engine_at(urls)) as client:
                answers = list(client.statuses_at(urls).values())
                return answers, _removed(client, answers)
        except CtlError as error:
            return [error], set()


def _removed(client: HttpClusterClient, answers: Sequence[NodeStatus | CtlError]) -> set[int]:
    """Return the removed nodes in the cluster's history. This copy of the directory may never have had them."""
    nodes = [one.node_id for one in answers if isinstance(one, NodeStatus) and one.membership.members]
    with suppress(CtlError):
        gone = departures(log.items for log in client.audit_lines(nodes).values() if not isinstance(log, CtlError))
        return gone.removed | gone.withdrawn
    return set()


def _check_no_member_is_typed(
    folder: CertificateFolder, name: str, typed: Sequence[Machine], protected: Mapping[int, Machine]
) -> None:
    """Refuse a machine that has the id of a member, or of a removed node.

    Also refuse a machine at the address of a current member, unless the machine is given a new id to take over that
    address.
    """
    in_use = machines_in_use(folder) if protected else []
    current_members = [one for one in protected.values() if one in in_use]
    next_id = _next_id(folder, typed)
    for one in typed:
        with_next_id = folder.command(Command("cluster new", name, f"{next_id}={one.full}"))
        _check_id_is_free(folder, name, one, protected, with_next_id)
        if one.node_id == _TYPED_WITHOUT_ID:
            _check_address_is_free(name, one, current_members, with_next_id)


def _next_id(folder: CertificateFolder, typed: Sequence[Machine]) -> int:
    """Return an id above all that the directory has, has had, or is about to get."""
    taken_ids = [*folder.node_ids(), *notes_of(folder).former, *(one.node_id for one in typed)]
    return max([0, *taken_ids]) + 1


def _check_id_is_free(
    folder: CertificateFolder, name: str, machine: Machine, protected_ids: Container[int], with_next_id: Command
) -> None:
    """Refuse the id of a removed node or of a member. `with_next_id` adds the machine under a free id instead."""
    node_id = machine.node_id
    if node_id in notes_of(folder).former:
        message = f"node {node_id} was removed from cluster {name}; nothing was written"
        raise CtlError("refused", message, hint=Advice("use another id", with_next_id))
    if node_id in protected_ids:
        move = folder.command(Command("cert node", f"{node_id}={machine.host_port[0]}", renew=True))
        hint = Advice("if its machine has moved", move, "for a new machine, use another id", with_next_id)
        message = f"node {node_id} is already part of cluster {name}; nothing was written"
        raise CtlError("refused", message, hint=hint)


def _check_address_is_free(name: str, machine: Machine, members: Sequence[Machine], with_next_id: Command) -> None:
    """Refuse a machine at an address of one of the `members`. `with_next_id` lets a new node take over that address."""
    member_at = {address: one for one in members for address in (one.management, one.raft)}
    owner = member_at.get(machine.management) or member_at.get(machine.raft)
    if owner:
        hint = Advice(Advice("list only the new machines"), "for a new node at the same address", with_next_id)
        message = f"node {owner.node_id} of cluster {name} is already at {owner.short}; nothing was written"
        raise CtlError("refused", message, hint=hint)


def _save_context(folder: CertificateFolder, name: str, admin: Wanted, changes: _Changes, *, dry_run: bool) -> None:
    """Change the endpoints of the folder's context. If there is none, a cluster that is not formed yet gets a new one."""

    def with_new_endpoints(earlier: ContextEntry) -> ContextEntry:
        return msgspec.structs.replace(earlier, endpoints=_endpoints_after(changes, earlier.endpoints))

    if (context := context_of(folder)) is not None:
        context_name, _entry = context
        change_context(context_name, with_new_endpoints, dry_run=dry_run)
    elif not changes.is_formed and name not in read_config().contexts:
        entry = ContextEntry(
            endpoints=_endpoints_after(changes, [one.url for one in changes.untouched]),
            cacert=str(folder.certificate("ca").absolute()),
            cert=str(folder.certificate(admin.stem).absolute()),
        )
        add_context(name, entry, dry_run=dry_run)
        if not dry_run:
            use_context(name)


def _endpoints_after(changes: _Changes, earlier_urls: Sequence[str]) -> tuple[str, ...]:
    """Return the earlier endpoints that are still valid, followed by those of the typed machines."""
    # A dropped or replaced machine loses its endpoint, unless another machine has its host and port.
    host_ports_in_use = {one.host_port for one in (*changes.typed, *changes.untouched)}
    stale_host_ports = {one.host_port for one in changes.dropped_or_replaced} - host_ports_in_use
    urls = [url for url in earlier_urls if host_and_port(url) not in stale_host_ports]
    urls += [one.url for one in changes.typed]
    return tuple(dict.fromkeys(urls))


def _directory_of(folder: CertificateFolder, machine: Machine) -> Path:
    return folder.machines[f"node-{machine.node_id}"]


def _view(session: Session, folder: CertificateFolder, name: str, changes: _Changes, *, creates_ca: bool) -> list[Part]:
    """Return the text that says what was written, and what to do next."""
    dry_run = session.flags.dry_run
    prose = session.output.prose
    view: list[Part] = [prose(line) for line in _what_changed(folder, changes, dry_run=dry_run)]
    if creates_ca:
        view.append(prose(f"Keep {folder.path}/ on this machine: it has the keys of the CA and of the admin."))
    # If machines of an earlier command are not members yet and none was replaced, the user may have meant to correct
    # one of them, but has added one more.
    are_earlier_machines_waiting = len(changes.not_yet_members) > len(changes.typed)
    if are_earlier_machines_waiting and not changes.dropped_or_replaced:
        nodes = listed(f"{one.node_id} ({one.short})" for one in changes.not_yet_members)
        correct = Advice("To correct a mistyped host", folder.command(Command("cluster new", name, f"ID={HOST}")))
        view += [prose(f"Nodes {nodes} are not members yet."), correct]
    if dry_run:
        return view
    if can_be_services(changes.not_yet_members):
        return [*view, *_steps_over_ssh(folder, changes)]
    return [*view, *_steps_by_hand(folder, changes)]


def _show_machines(session: Session, folder: CertificateFolder, name: str, changes: _Changes, *, creates_ca: bool) -> None:
    view = _view(session, folder, name, changes, creates_ca=creates_ca)
    items = [
        {
            "node": one.node_id,
            "folder": str(_directory_of(folder, one)),
            "raft": one.raft,
            "management": one.url,
            "changed": one in changes.to_write,
        }
        for one in changes.typed
    ]
    data = {
        "cluster": name,
        "certificates": str(folder.path),
        "items": items,
        "removed": [one.node_id for one in changes.dropped],
        "changed": bool(changes.to_write or changes.dropped),
    }
    directories = [_directory_of(folder, one) for one in changes.typed]
    session.output.show("plan" if session.flags.dry_run else "machines", data, view, items=items, names=directories)


def _what_changed(folder: CertificateFolder, changes: _Changes, *, dry_run: bool) -> Iterator[str]:
    wrote, removed = ("Would write", "Would remove") if dry_run else ("Wrote", "Removed")
    if changes.to_write:
        directories = listed(f"{_directory_of(folder, one)}/" for one in changes.to_write)
        yield f"{wrote} {directories}."
    else:
        yield "The directories are up to date."
    for old, new in changes.replaced:
        if old.host_port != new.host_port:
            yield f"Node {new.node_id} is now {new.short} instead of {old.short}."
    for one in changes.dropped:
        yield f"{removed} node {one.node_id}, which was {one.short}."


def _steps_over_ssh(folder: CertificateFolder, changes: _Changes) -> list[Part]:
    apply = Labelled("  ", folder.command(Command("cluster apply", package="wheels")))
    if not changes.is_formed:
        return ["", "Install over ssh, and form the cluster (wheels/ has the package):", apply]
    return ["", "Install over ssh (wheels/ has the package):", apply, *_last_step(folder, changes)]


def _steps_by_hand(folder: CertificateFolder, changes: _Changes) -> list[Part]:
    """Return the steps for nodes that cannot be services, because they are local or share a machine."""
    shown = changes.to_write or changes.typed
    steps: list[Part] = []
    if len(shown) < len(changes.typed):
        steps.append("The steps for the other machines stay the same.")
    steps += ["", "Start each node:"]
    for one in shown:
        directory = _directory_of(folder, one)
        if one.is_local:
            steps.append(f"  {EngineCommand('serve', config=directory / SETTINGS_FILE)} &")
        else:
            serve = EngineCommand("serve", config=Path(directory.name, SETTINGS_FILE))
            steps.append(f"  {serve}   # on {one.host}, with a copy of the directory")
    return [*steps, *_last_step(folder, changes)]


def _last_step(folder: CertificateFolder, changes: _Changes) -> list[Part]:
    context = other_context(folder)
    if not changes.is_formed:
        return ["Form the cluster:", Labelled("  ", Command("init", **context))]
    hosts = [one.short for one in changes.typed]
    steps: list[Part] = ["Add to the cluster:", Labelled("  ", Command("member add", *hosts, voter=True, **context))]
    if len(hosts) == 1:
        replace = Command("replace-node", NODE, with_=hosts[0], **context)
        steps += ["Or use it to replace a node that is permanently lost:", Labelled("  ", replace)]
    return steps
