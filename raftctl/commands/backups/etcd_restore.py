"""backup restore on etcd: finds the snapshot, the members and their drivers for its runbook.

In this module, `pod_options` are the options of etcd in the manifest of this machine's static pod. They are empty if
this machine has no such manifest.

Unless its name says otherwise, a mapping of members has node numbers as keys.

A member that is typed as `--member NAME=PEER-URL,CLIENT-URL` has no id yet. It gets a negative one, which no real
member has, and by which `_has_typed_urls` recognises it.
"""

from __future__ import annotations

import fcntl
import hashlib
import mmap
import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

import msgspec

from raftctl.actions.backups.backup_file import opened, require_file
from raftctl.actions.etcd.members import parse_member
from raftctl.actions.etcd.snapshot import has_hash, is_snapshot, verify
from raftctl.actions.etcd.snapshot_contents import lacks_authentication, members_in
from raftctl.advice import FILE, NAME, URL, Advice, Command, see
from raftctl.checks.recovery_advice import FROM_A_DATABASE
from raftctl.client.etcd.client_urls import ambiguous_urls, on_machine_of
from raftctl.client.etcd.messages import Member
from raftctl.client.etcd.naming import node_named
from raftctl.client.etcd.numbering import Numbering
from raftctl.client.parallel import ask_each
from raftctl.cluster.etcd_vitals import Metrics
from raftctl.cluster.observation import ALL_NODES, UNTRUSTED, Observation
from raftctl.config.endpoint_url import endpoint_url, host_and_port
from raftctl.config.etcdctl import PORT
from raftctl.config.file import ContextEntry
from raftctl.config.known_clusters import recall
from raftctl.deadline import poll
from raftctl.errors import CtlError, ExitCode, usage
from raftctl.runbook.etcd.driver import member_driver
from raftctl.runbook.etcd.etcdutl import Etcdutl, find_etcdutl
from raftctl.runbook.etcd.restore import EtcdRestore
from raftctl.runbook.etcd.restore_plan import EtcdRestoreParams, SnapshotFile
from raftctl.runbook.etcd.static_pod import manifest_of, own_manifest
from raftctl.runbook.journal import name_unfinished_run, unfinished_runs
from raftctl.runbook.runner import start
from raftctl.session import Session, no_answer_error
from raftctl.text import counted, for_shell, listed, printable

_SHELL_SAFE: Final = re.compile(r"\w[\w.:@%+/\[\]-]*")
"""A name or a URL: word characters and the punctuation of URLs. It cannot begin with `-`, as an option does."""
_NAME_EACH: Final = "name each member with --member NAME=PEER-URL,CLIENT-URL"
_NAME_OTHERS: Final = "name any other voter with --member NAME=PEER-URL,CLIENT-URL"
_DEAD_LEADER_FORGOTTEN_S: Final = 10.0
"""The time after which a follower has forgotten a leader that has just died."""


def restore_etcd(
    session: Session,
    file: Path | None,
    member_options: Sequence[str],
    *,
    driver: str | None,
    program: Path | None,
    bump: int,
) -> None:
    """Restore from `file`, or from a survivor if there is no file. `member_options` has the values of --member.

    The *existing* members are those before the restore. They come from the cluster or the context, and from the snapshot
    only if neither knows any. The members *to restore* are those of --member, or else the existing voters.
    """
    entry = _required_context(session)
    etcdutl = find_etcdutl(program)
    snapshot = None if file is None else _snapshot(file, etcdutl)
    observed = _observe(session, needs_survivor=snapshot is None)

    # Find the existing members.
    of_cluster = session.etcd.listed_members()
    numbering = _numbering(entry, of_cluster)
    of_cluster_or_context = _members_known_without_snapshot(session, observed, of_cluster)
    pod_options = _pod_options(session)
    is_list_from_snapshot = not of_cluster_or_context
    if is_list_from_snapshot:
        of_snapshot = _numbered(numbering, _members_of_snapshot(session, snapshot, pod_options))
        existing = _started(of_snapshot)
    else:
        existing = _started(of_cluster_or_context)

    # Choose the members to restore.
    requested = _numbered(numbering, _requested_members(member_options, existing))
    if is_list_from_snapshot and not requested:
        _check_list_of_snapshot(existing, entry, pod_options)
    to_restore = _members_to_restore(requested, existing, pod_options)

    params = EtcdRestoreParams(
        file=snapshot,
        members=to_restore,
        left_out={number: member for number, member in existing.items() if number not in to_restore},
        drivers={number: member_driver(session, number, driver, wipes=False, loads=True) for number in to_restore},
        etcdutl=etcdutl,
        bump=bump,
        timeout_s=session.timeout_s,
        before=_changed_members_as_they_are(to_restore, existing),
        # Any snapshot matches its own member list, so other URLs must show that it belongs to this cluster.
        own_urls=_urls_not_from_snapshot(session, requested.values(), pod_options) if is_list_from_snapshot else None,
        quota_bytes=_quota(session, observed, pod_options),
    )
    session.seen = observed
    start(session, EtcdRestore(params))


def _members_known_without_snapshot(
    session: Session, observed: Observation, of_cluster: Mapping[int, Member]
) -> Mapping[int, Member]:
    """Return the members that the cluster lists and, if that list may be incomplete, those that the context remembers."""
    if not of_cluster:
        return _members_of_context(session)
    has_lost_data = observed.went_back_from != 0
    if has_lost_data:  # only the context still describes the cluster as it was before
        return {**_members_of_context(session), **of_cluster}
    return of_cluster


def _required_context(session: Session) -> ContextEntry:
    entry = session.settings.context
    if entry is None:
        hint = Advice(
            Command("context add", NAME, from_kubeadm=True), "or", Command("context add", NAME, engine="etcd", endpoint=URL)
        )
        raise CtlError("config", "a restore of etcd needs a context to store the members' node numbers", hint=hint)
    return entry


def _pod_options(session: Session) -> Mapping[str, str]:
    manifest = own_manifest(manifest_of(session))
    return {} if manifest is None else manifest.options


def _observe(session: Session, *, needs_survivor: bool) -> Observation:
    """Poll the members. A restore from a file can go on although none answers.

    Raises:
        CtlError: The members refuse raftctl, or a survivor is needed and none answers.
    """
    observed = session.etcd.observe(full_timeout_for=ALL_NODES)
    # A restore from a survivor is meant for a lost quorum. For a few seconds after the loss, a survivor may still lead or
    # name its dead leader, as if the cluster worked. Poll until that has ended.
    again = poll(_DEAD_LEADER_FORGOTTEN_S, every_s=0.5)
    while needs_survivor and observed.doubt_of_lost_quorum and again():
        observed = session.unless_cut_short(session.etcd.observe(full_timeout_for=ALL_NODES), observed)
    if observed.statuses:
        return observed
    error = no_answer_error(observed)
    # With wrong credentials or settings, raftctl could not observe the restored cluster either.
    if error.exit_code in {ExitCode.AUTH, ExitCode.CONFIG}:
        raise error
    if needs_survivor and any(node.error is not None and node.error.cause == UNTRUSTED for node in observed.nodes):
        raise error
    if needs_survivor:
        error = CtlError(error.code, f"there is no survivor to restore from: {error.message}", hint=FROM_A_DATABASE)
        raise name_unfinished_run(error, unfinished_runs(session.settings.context_name or "", cluster_id=""))
    return observed


def _numbering(entry: ContextEntry, members: Mapping[int, Member]) -> Numbering:
    """Return the source of node numbers. A known name keeps its number, and the number of a new name is not saved."""
    of_context = {node.member: number for number, node in entry.nodes.items() if node.member is not None}
    of_cluster = {member.name: number for number, member in members.items()}
    number_by_name = of_context | of_cluster
    return Numbering(number_by_name, keep=lambda _new_numbers: None)


def _started(members: Mapping[int, Member]) -> dict[int, Member]:
    return {number: member for number, member in members.items() if member.name and member.peer_urls}


def _check_list_of_snapshot(members: Mapping[int, Member], entry: ContextEntry, pod_options: Mapping[str, str]) -> None:
    """Ask for --member if the voters of a snapshot may not be all voters of the cluster.

    Voters that a restore leaves out can form the old cluster again, beside the new one.
    """
    doubt = _doubt_of_snapshot(members.values(), entry, pod_options)
    if not members or not doubt:
        return
    in_snapshot = listed(f"{member.name} at {member.peer_urls[0]}" for member in members.values())
    hint = Advice(printable(f"name each voter with --member NAME; the snapshot lists {in_snapshot}"), _NAME_OTHERS)
    raise usage(printable(f"the voters are not known: {doubt}"), hint)


def _doubt_of_snapshot(members: Collection[Member], entry: ContextEntry, pod_options: Mapping[str, str]) -> str:
    """Return why the cluster may have other voters than its snapshot lists, or an empty string."""
    # etcd 3.5.1 to 3.5.19 never write a promotion into the database.
    if learners := [member.name for member in members if member.is_learner]:
        return f"the snapshot lists {listed(learners)} as not voting, which may be out of date"
    initial_members = pod_options.get("initial-cluster", "").split(",")
    signs_of_members = {
        "endpoints in the context": set(entry.endpoints),
        "members in the context": {node.member for node in entry.nodes.values() if node.member},
        "members in the manifest": {one.partition("=")[0] for one in initial_members},
    }
    for what, found in signs_of_members.items():
        if len(found) > len(members):
            return f"there are {len(found)} {what}, but the snapshot lists only {counted(len(members), 'member')}"
    return ""


def _members_to_restore(
    requested: Mapping[int, Member], existing: Mapping[int, Member], pod_options: Mapping[str, str]
) -> dict[int, Member]:
    """Return the members of --member, or else the existing voters."""
    chosen = requested or {number: member for number, member in existing.items() if not member.is_learner}
    members = {number: _with_peer_urls_of_pod(member, pod_options) for number, member in chosen.items()}
    _check_members([*members.values()])
    return members


def _changed_members_as_they_are(members: Mapping[int, Member], existing: Mapping[int, Member]) -> dict[int, Member]:
    """Return the present state of each member whose name or URLs the restore changes."""
    return {
        number: existing[number] for number, member in members.items() if number in existing and existing[number] != member
    }


def _urls_not_from_snapshot(session: Session, requested: Iterable[Member], pod_options: Mapping[str, str]) -> list[str]:
    """Return URLs of this cluster that do not come from the snapshot. The rule `same-cluster` looks for them there.

    These are the peer URLs of the command line and of the manifest. If the manifest has none, the endpoints take
    their place.
    """
    urls = [url for member in requested if _has_typed_urls(member) for url in member.peer_urls]
    if "initial-advertise-peer-urls" in pod_options:
        return [*urls, *pod_options["initial-advertise-peer-urls"].split(",")]
    return [*urls, *session.settings.endpoints]


def _has_typed_urls(member: Member) -> bool:
    """Return whether a member was given as NAME=PEER-URL,CLIENT-URL. Such a member gets a negative id."""
    return member.id < 0


def _with_peer_urls_of_pod(member: Member, pod_options: Mapping[str, str]) -> Member:
    """Give this machine's member the peer URLs of its manifest, and return any other member unchanged.

    The member list may have a wrong peer URL, if an earlier restore used etcdutl's defaults.
    """
    client_urls = pod_options.get("advertise-client-urls", "").split(",")
    peer_urls = pod_options.get("initial-advertise-peer-urls")
    is_on_this_machine = member.name == pod_options.get("name") and any(url in client_urls for url in member.client_urls)
    if not is_on_this_machine or not peer_urls or _has_typed_urls(member):
        return member
    return msgspec.structs.replace(member, peer_urls=tuple(peer_urls.split(",")))


def _quota(session: Session, observed: Observation, pod_options: Mapping[str, str]) -> int:
    """Return the smallest quota that the members or the manifest name, or 0 if no quota is known."""
    found = ask_each(session.etcd.metrics, [status.node_id for status in observed.statuses]).values()
    quotas = [one.quota_bytes for one in found if isinstance(one, Metrics)]
    of_manifest = pod_options.get("quota-backend-bytes", "")
    if of_manifest.isdecimal():
        quotas.append(int(of_manifest))
    return min((quota for quota in quotas if quota), default=0)


def _snapshot(file: Path, etcdutl: Etcdutl) -> SnapshotFile:
    """Check a snapshot file, and return its description.

    Raises:
        CtlError: `usage` if the file is in use; `damaged` if the file is not an intact snapshot.
    """
    require_file(file)
    with opened(file) as (stream, name):
        path = Path(name).absolute()
        if not is_snapshot(stream):
            raise CtlError(
                "damaged",
                f"{name} is not a snapshot of etcd",
                hint=Advice("name a file that was written by", Command("snapshot save", FILE)),
            )
        try:  # a running etcd holds an exclusive lock on its database
            fcntl.flock(stream, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            raise usage(f"etcd is running on {name}", f"restore a copy: cp {for_shell(name)} FILE") from None
        size = path.stat().st_size
        with mmap.mmap(stream.fileno(), 0, access=mmap.ACCESS_READ) as database:
            if has_hash(size):
                sha256 = verify(stream, name)[1]
            else:  # a copy of a member's database has no checksum to verify
                sha256 = hashlib.sha256(database).hexdigest()
            members = members_in(database)
            is_open = lacks_authentication(database)
    revision = etcdutl.revision_of(path)
    return SnapshotFile(
        path=str(path),
        size_bytes=size,
        sha256=sha256,
        has_hash=has_hash(size),
        revision=revision,
        members=members,
        lacks_authentication=is_open,
    )


def _members_of_context(session: Session) -> dict[int, Member]:
    """Return the voters that the context has last seen."""
    settings = session.settings
    last_seen = recall(settings.context_name or "") if settings.endpoints_are_of_context else None
    if last_seen is None:
        return {}
    members: dict[int, Member] = {}
    for node, peer_urls in last_seen.peers.items():
        client_urls = tuple(url for url, owner in last_seen.nodes.items() if owner == node)
        # The context remembers no member ids, so the node number stands in for one.
        members[node] = Member(node, settings.node(node).member or "", peer_urls, client_urls)
    return members


def _members_of_snapshot(
    session: Session, snapshot: SnapshotFile | None, pod_options: Mapping[str, str]
) -> Iterator[Member]:
    """Yield the members of a snapshot, with missing names and client URLs filled in.

    etcd 3.5 keeps no client URLs and only some names in a snapshot. A missing or ambiguous client URL is replaced
    by an endpoint on the peer's host, or else built from that host and the context's port.
    The member with the manifest's peer URL gets the manifest's name, even if
    the snapshot has another, because the pod starts with that name. Any other missing name is the host.
    """
    if snapshot is None:
        return
    endpoint = session.settings.endpoints[0]
    scheme = endpoint.partition(":")[0]
    _host, port = host_and_port(endpoint) or ("", PORT)
    for member in snapshot.members:
        if not member.peer_urls:
            continue
        peer_url = member.peer_urls[0]
        peer_address = peer_url.partition("://")[2]
        host = peer_address.rpartition(":")[0]
        name_in_pod = pod_options.get("name") if pod_options.get("initial-advertise-peer-urls") == peer_url else None
        name = name_in_pod or member.name or host
        advertised = [url for url in member.client_urls if url not in ambiguous_urls(member, snapshot.members)]
        endpoints = on_machine_of(member, snapshot.members, session.settings.endpoints)
        client_urls = advertised or endpoints or [f"{scheme}://{host}:{port}"]
        yield Member(member.id, name, member.peer_urls, tuple(client_urls), member.is_learner)


def _numbered(numbering: Numbering, members: Iterable[Member]) -> dict[int, Member]:
    """Return the members by their node numbers, in ascending order."""
    distinct = {member.id: member for member in members}.values()  # --member may name a member twice
    number_by_id = numbering.of(distinct)
    in_order = sorted(distinct, key=lambda member: number_by_id[member.id])
    return {number_by_id[member.id]: member for member in in_order}


def _requested_members(member_options: Sequence[str], existing: Mapping[int, Member]) -> list[Member]:
    """Return the members that the values of --member name. Those with typed URLs get negative ids."""
    return [_member(text, existing, new_id=-position) for position, text in enumerate(member_options, start=1)]


def _member(text: str, existing: Mapping[int, Member], new_id: int) -> Member:
    """Return the member that a value of --member names.

    Raises:
        CtlError: `usage` if the value is malformed; `not_found_here` if there is no such member.
    """
    if "=" not in text:
        if (member := existing.get(node_named(text, existing))) is None:
            raise CtlError("not_found_here", f"--member {text}: there is no such member", hint=see("nodes"))
        return member
    name_and_peer, _, client_url = text.partition(",")
    name, peer_url = parse_member(name_and_peer)
    if not client_url:
        raise usage(f"--member {text} has no client URL", "write NAME, or NAME=PEER-URL,CLIENT-URL")
    return Member(new_id, name, (peer_url,), (endpoint_url(client_url, "--member"),))


def _check_members(members: Sequence[Member]) -> None:
    """Check that the names and URLs of the members are distinct, and are safe for a shell.

    The values may come from a file, and they reach the shells of other machines.
    """
    if not members:
        raise usage("the members are not known", _NAME_EACH)
    if unplaced := [member.name for member in members if not member.client_urls]:
        hint = Advice(
            "add each member's address to the endpoints, or correct its --advertise-client-urls", f"or {_NAME_EACH}"
        )
        raise usage(printable(f"no client URL is known to lead to {listed(unplaced)}"), hint)
    words = [word for member in members for word in (member.name, *member.peer_urls, member.client_urls[0])]
    for word in words:
        if _SHELL_SAFE.fullmatch(word) is None:
            raise usage(f"{word!r} cannot be the name or a URL of a member", _NAME_EACH)
        if words.count(word) > 1:
            raise usage(f"two members have {word}", "name each member once, with addresses of its own")
