"""cert ca, node, client, renew, show: the certificates of a cluster, kept in one directory.

`certificate_folder.py` explains the id of a client's certificate, the lines that admit it, and `folder.together()`.
A renewal normally keeps the id.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Annotated, Final, NamedTuple

from raft_engine.common.certificates import Certificate, utc
from raft_engine.common.settings.token_lines import TokenLine
from raft_engine.common.system.paths import exists
from raftctl.advice import HOST, NAME, Advice, Command, Placeholder
from raftctl.client.http_types import Tls
from raftctl.client.tls import inspect
from raftctl.commands.access.credential_steps import (
    check_stays_limited,
    folder_at,
    other_context,
    tell,
    tell_how_to_hand_over,
    tell_of_others,
    tell_of_tokens,
    tell_to_deliver,
    to_apply,
)
from raftctl.commands.options import CertDirOption, LimitOption, RenewOption, argument, option
from raftctl.config.endpoint_url import endpoint_url, machine_host, with_port
from raftctl.config.node_number import id_in
from raftctl.config.paths import path_of
from raftctl.credentials.certificate_folder import (
    AUTHORITY_DAYS,
    CertificateFolder,
    Made,
    Wanted,
    certificates_in,
    wanted_client,
    wanted_node,
)
from raftctl.credentials.machine_folder import SETTINGS_FILE, Machine
from raftctl.credentials.machine_notes import notes_of
from raftctl.credentials.machines import context_of, machines_of
from raftctl.credentials.renewal import FOLDER
from raftctl.credentials.tokens import check_role, checked_prefixes, owner_name
from raftctl.deadline import timeout_means
from raftctl.errors import CtlError, usage
from raftctl.output.tables import Cell, Column, Table, Tone
from raftctl.session import Session
from raftctl.text import counted, listed, printable

_DAY_S: Final = 86400
_FILE_ENDINGS: Final = frozenset({".crt", ".cer", ".cert", ".pem", ".der", ".key", ".p12", ".pfx", ".p7b"})


@timeout_means(None)
def ca(
    session: Session,
    domain: Annotated[str | None, option("--domain NAME", "Name of the cluster, as in node.toml.")] = None,
    days: Annotated[int | None, option("--days N", "Days of validity; default: 3650.", min=1)] = None,
    renew: RenewOption = False,
    drop_earlier: Annotated[
        bool, option("--drop-earlier", "Trust only the newest CA; renew all certificates first.")
    ] = False,
    directory: CertDirOption = None,
) -> None:
    """Create the certificate authority (CA) of a cluster.

    Copy ca.crt to every node and client. ca.key signs certificates: keep it where raftctl runs,
    never on a node.
    """
    changes_existing_ca = renew or drop_earlier
    if domain and not changes_existing_ca:  # the CA may be for a new cluster, which has no context yet
        folder = folder_at(session, directory, may_be_absent=True, new=domain)
    else:
        folder = folder_at(session, directory, may_be_absent=bool(domain))
    if drop_earlier:
        _drop_earlier(session, folder)
    else:
        _show_made(session, [folder.make_authority(domain, days or AUTHORITY_DAYS, renew=renew)])
    authority = folder.certificate("ca")
    tell_to_deliver(session, folder, str(authority))
    if not session.flags.dry_run:
        session.output.note(f"Copy {authority}, but never ca.key, to every client.")


def _is_decommissioned(folder: CertificateFolder, stem: str) -> bool:
    """Return whether a certificate belongs to a removed node whose machine is disabled or gone."""
    return stem in {f"node-{node_id}" for node_id in notes_of(folder).decommissioned}


def _drop_earlier(session: Session, folder: CertificateFolder) -> None:
    dropped = [one.subject for one in folder.drop_earlier_authorities(partial(_is_decommissioned, folder))]
    path = folder.certificate("ca")
    would = "would trust" if session.flags.dry_run else "trusts"
    text = f"{path} {would} only the newest CA; dropped: {', '.join(dropped) or 'none'}"
    kind = "plan" if session.flags.dry_run else "certificates"
    session.output.show(kind, {"dropped": dropped, "changed": bool(dropped)}, [text], names=[path])


class _TypedNode(NamedTuple):
    """One `ID=HOST,…` of the command line."""

    node_id: int
    hosts: list[str]


class _IssuedNode(NamedTuple):
    """A node's new certificate, and what else has changed with it.

    Attributes:
        lost_names: The names that the node's earlier certificate had, and the new one lacks.
        moved_machine: The machine with its new host, or None if it has not moved.
        settings_file: The local copy of the machine's node.toml, if the new host was written into it.
    """

    typed: _TypedNode
    made: Made
    lost_names: list[str]
    moved_machine: Machine | None
    settings_file: Path | None


@timeout_means(None)
def node(
    session: Session,
    nodes: Annotated[list[str], argument("ID[=HOST,…]...", "Node id, and the addresses of its machine.")],
    host: Annotated[list[str] | None, option("--host HOST", "Address to add to every certificate; repeatable.")] = None,
    days: Annotated[
        int | None,
        option(
            "--days N",
            "Days of validity; default: as long as the CA, or as before for a renewal. Apple's browsers accept at most 825.",
            min=1,
        ),
    ] = None,
    renew: RenewOption = False,
    directory: CertDirOption = None,
) -> None:
    """Create node certificates, signed by the CA.

    If a machine has moved, pass its new address and --renew. raftctl also updates your local copy of the
    machine's node.toml, and prints the remaining steps.
    """
    shared_hosts = [_host(text) for text in host or []]
    typed_nodes = [_parse_node(text) for text in nodes]
    folder = folder_at(session, directory)
    issued = _issue_nodes(folder, typed_nodes, shared_hosts, days, renew=renew)
    _show_made(session, [one.made for one in issued])
    for one in issued:
        if one.moved_machine is not None:
            _tell_of_move(session, folder, one.moved_machine, one.settings_file)
        elif one.lost_names:
            _warn_of_lost_names(session, folder, one.typed.node_id, one.lost_names, [*one.typed.hosts, *shared_hosts])
    if renew:
        # The steps of a move already cover the certificate of a node that has moved.
        if any(one.moved_machine is None for one in issued):
            _tell_to_deliver_certificates(session, folder)
    elif any(not one.is_local for one in machines_of(folder).values() if one.raft_port):  # `cluster new` has made them
        add = folder.command(Command("cluster new", folder.domain, HOST))
        tell(session, "To write all files of a new machine, and install them:", Advice(add, to_apply(folder)))
    else:
        session.output.note(
            "Copy ca.crt and each node's certificate and key to its machine, and set them under [tls] in its node.toml. "
            "On Kubernetes, put them into the nodes' secret instead."
        )


def _issue_nodes(
    folder: CertificateFolder, typed_nodes: Sequence[_TypedNode], shared_hosts: list[str], days: int | None, *, renew: bool
) -> list[_IssuedNode]:
    """Issue the certificates of nodes, and write the new host of each machine that has moved into its node.toml."""
    with folder.together():
        machines = _known_machines(folder) if renew else {}  # only a renewal can move a machine
        hosts_before = {node_id: folder.hosts_of(f"node-{node_id}") for node_id in folder.node_ids()}
        wanted = [wanted_node(typed.node_id, [*typed.hosts, *shared_hosts], days) for typed in typed_nodes]
        made = _issue_distinct(folder, wanted, renew=renew)
        issued = []
        for typed, new in zip(typed_nodes, made, strict=True):
            lost_names = [name for name in hosts_before.get(typed.node_id, ()) if name not in new.about.names]
            moved = _moved_machine(machines.get(typed.node_id), typed.hosts, shared_hosts)
            settings_file = None if moved is None else _rewrite_local_settings(folder, moved)
            issued.append(_IssuedNode(typed, new, lost_names, moved, settings_file))
    return issued


def _rewrite_local_settings(folder: CertificateFolder, moved: Machine) -> Path | None:
    """Write the new host into a machine's node.toml. Return that file, or None if it is not here."""
    # The raft port is read from the machine's node.toml, so it is 0 if that file is not here.
    has_local_directory = moved.raft_port != 0
    return folder.move_machine(moved) if has_local_directory else None


def _known_machines(folder: CertificateFolder) -> dict[int, Machine]:
    """Return the cluster's machines, or none if the folder has neither directories of machines nor a context."""
    if folder.machines or context_of(folder):
        return machines_of(folder)
    return {}


def _moved_machine(machine: Machine | None, typed_hosts: list[str], shared_hosts: list[str]) -> Machine | None:
    """Return the machine with its new host, or None if it is unknown or has not moved.

    A machine has moved if hosts were typed for it, and its present host is not among them. The first typed host
    is the new one. `shared_hosts` are those of `--host`, which apply to every node.
    """
    if machine is None or not typed_hosts:
        return None
    present_host, _port = machine.host_port
    if present_host in (*typed_hosts, *shared_hosts):
        return None
    return machine._replace(host=machine_host(typed_hosts[0], "HOST"))


def _warn_of_lost_names(
    session: Session, folder: CertificateFolder, node_id: int, lost_names: Sequence[str], typed_hosts: Sequence[str]
) -> None:
    """Warn that a node's new certificate lacks names that its earlier certificate had."""
    all_names = ",".join([*lost_names, *typed_hosts])
    session.output.warn(
        f"the certificate of node {node_id} no longer has the name {listed(lost_names)}; to keep that name",
        folder.command(Command("cert node", f"{node_id}={all_names}", renew=True)),
    )


def _tell_to_deliver_certificates(session: Session, folder: CertificateFolder) -> None:
    tell_to_deliver(session, folder, "the new certificates and keys")


def _tell_of_move(session: Session, folder: CertificateFolder, machine: Machine, settings: Path | None) -> None:
    """Print the steps that move a member to its new address. `settings` is its node.toml, if that file
    is here.
    """
    edit_settings = Advice(None if settings else f"on the machine, write the address {machine.host} into {SETTINGS_FILE}")
    restart = Advice(f"restart node {machine.node_id}") if machine.is_local else to_apply(folder)
    tell_cluster = Command("member set-address", machine.short, **other_context(folder))
    steps = Advice(edit_settings, restart, tell_cluster)
    changed = f"{settings} has the new address. " if settings else ""
    tell(session, f"{changed}To move node {machine.node_id} to {machine.host_port[0]}:", steps)


@timeout_means(None)
def client(
    session: Session,
    names: Annotated[list[str], argument("NAME...", "Name of a person or a program.")],
    role: Annotated[
        str | None, option("--role ROLE", "Role to record in the tokens file: monitor, read, write, operate or admin.")
    ] = None,
    days: Annotated[
        int | None, option("--days N", "Days of validity; default: 90, or as before for a renewal.", min=1)
    ] = None,
    renew: RenewOption = False,
    new_id: Annotated[
        bool, option("--new-id", "Make a second certificate; the first stays valid until you revoke it.")
    ] = False,
    directory: CertDirOption = None,
    prefix: LimitOption = None,
) -> None:
    """Create client certificates, signed by the CA.

    Nodes look up a client's role in the tokens file. With --role, raftctl updates your local tokens file.
    Run `cluster apply` to copy it to the nodes. With --prefix, the client can use no other keys.
    """
    if role is not None:
        check_role(role)
    elif prefix:
        raise usage("--prefix limits a role, but --role is missing", "add --role read or --role write")
    prefixes = checked_prefixes(role or "", prefix or ())
    folder = folder_at(session, directory)
    wanted = [wanted_client(name, days, role or "")._replace(has_new_id=new_id, prefixes=prefixes) for name in names]
    if new_id and role is None:
        # The new certificate overwrites the files of the earlier one, but the tokens file has no line for the new id.
        # Carry the earlier role over, so that the client keeps its access.
        wanted = [_with_present_rights(folder, one) for one in wanted]
    for one in wanted:
        _check_stays_limited(folder, one)
    _issue_and_report(session, folder, wanted, renew=renew or new_id)


def _with_present_rights(folder: CertificateFolder, wanted: Wanted) -> Wanted:
    """Return the request with the role and the prefixes of the existing certificate, if that has a role."""
    lines = folder.lines_of(wanted.stem) if exists(folder.certificate(wanted.stem)) else []
    return wanted._replace(role=lines[0].role, prefixes=lines[0].prefixes) if lines else wanted


def _check_stays_limited(folder: CertificateFolder, wanted: Wanted) -> None:
    if wanted.prefixes or not wanted.role or not any(line.prefixes for line in folder.tokens()):
        return
    name = wanted.stem.removeprefix("client-")
    is_issued = exists(folder.certificate(wanted.stem))
    again = Command("cert client", name, renew=is_issued and not wanted.has_new_id, new_id=wanted.has_new_id)
    replaced = folder.lines_of(wanted.stem) if is_issued else []
    check_stays_limited(folder, name, wanted.role, lambda kept: again.with_options(role=kept), replaced)


@timeout_means(None)
def renew(
    session: Session,
    names: Annotated[list[str] | None, argument("[NAME...]", "A node (such as node-2) or a client; default: all.")] = None,
    days: Annotated[
        int | None,
        option("--days N", "Days of validity; default: as before, but a node's 365 days become those of the CA.", min=1),
    ] = None,
    directory: CertDirOption = None,
) -> None:
    """Renew the certificates of nodes and clients.

    Hosts, roles and ids stay the same, so the tokens file does not change. The old certificate stays
    valid until it expires or is revoked. To renew the CA, use cert ca --renew.
    """
    folder = folder_at(session, directory)
    nodes = [f"node-{node_id}" for node_id in folder.node_ids()]
    clients = [file.stem for file in folder.files() if file.stem.startswith("client-")]
    if names:
        stems = [_stem_to_renew(folder, name, [*nodes, *clients]) for name in names]
    else:
        admitted = [stem for stem in clients if folder.lines_of(stem)]
        stems = [*(stem for stem in nodes if not _is_decommissioned(folder, stem)), *admitted]
    if not stems:
        message = f"there are no certificates to renew in {folder.path}"
        raise CtlError("not_found_here", message, hint="pass the certificate directory with --dir")
    _issue_and_report(session, folder, [Wanted(stem, (), days) for stem in dict.fromkeys(stems)], renew=True)


def _stem_to_renew(folder: CertificateFolder, name: str, stems: Sequence[str]) -> str:
    """Return the stem that a name means. `client-alice` may be typed as `alice`, and `node-2` as `2`.

    Raises:
        CtlError: There is no such certificate, or it was revoked.
    """
    matching = (one for one in stems if owner_name(name) in {one, _without_kind(one)})
    stem = next(matching, None)
    if stem is None:
        hint = folder.renewing("ca") if name == "ca" else Advice("see", folder.command(Command("cert show")))
        raise CtlError("not_found_here", f"{folder.path} has no node or client {printable(name)}", hint=hint)
    if folder.is_revoked(stem):
        again = folder.command(Command("cert client", stem.removeprefix("client-"), role=Placeholder("ROLE")))
        raise CtlError("refused", f"{stem} was revoked; nothing was written", hint=Advice("to give access again", again))
    return stem


def _without_kind(stem: str) -> str:
    """Return `alice` for `client-alice`, and `2` for `node-2`."""
    return stem.partition("-")[2]


class _Earlier(NamedTuple):
    """What is known about the certificate that a new one replaces.

    Attributes:
        admitted_names: The names of that certificate to which the tokens file gives a role.
    """

    exists: bool = False
    is_revoked: bool = False
    admitted_names: Sequence[str] = ()


def _earlier(folder: CertificateFolder, stem: str) -> _Earlier:
    if not exists(folder.certificate(stem)):
        return _Earlier()
    return _Earlier(
        exists=True, is_revoked=folder.is_revoked(stem), admitted_names=[line.host for line in folder.lines_of(stem)]
    )


def _issue_and_report(session: Session, folder: CertificateFolder, wanted: Sequence[Wanted], *, renew: bool) -> None:
    """Issue certificates. Say what happens to the earlier certificates, and where the new files must be copied."""
    with folder.together():
        earlier = {one.stem: _earlier(folder, one.stem) for one in wanted}
        replaced = [one for one in earlier.values() if one.exists]
        # Revoked certificates may be overwritten without --renew.
        replaces_only_revoked = bool(replaced) and all(one.is_revoked for one in replaced)
        tokens_before = set(folder.tokens())
        made = _issue_distinct(folder, wanted, renew=renew or replaces_only_revoked)
    _show_made(session, made)
    if session.flags.dry_run:
        return
    clients = [(request, new) for request, new in zip(wanted, made, strict=True) if not request.is_node]
    for request, new in clients:
        _tell_if_earlier_stays_refused(session, request, earlier[request.stem])
        _tell_of_access(session, folder, request, new, earlier[request.stem])
    if set(folder.tokens()) != tokens_before:
        tell_of_tokens(session, folder)
    if any(request.is_node for request in wanted):
        _tell_to_deliver_certificates(session, folder)
    tell_how_to_hand_over(session, folder, [new.certificate for _request, new in clients])


def _tell_if_earlier_stays_refused(session: Session, wanted: Wanted, earlier: _Earlier) -> None:
    """Say so if the nodes refuse a client's earlier certificate, and the new certificate does not change that."""
    name = wanted.stem.removeprefix("client-")
    if earlier.is_revoked:
        session.output.note(f"The revoked certificate of {name} stays invalid.")
    elif wanted.role and earlier.exists and not earlier.admitted_names:
        session.output.note(f"The earlier certificate of {name} does not get the role, so {name} needs the new one.")


def _tell_of_access(session: Session, folder: CertificateFolder, wanted: Wanted, new: Made, earlier: _Earlier) -> None:
    """Say which certificates of a client the nodes admit from now on.

    A client's certificate has two DNS names: that of its owner, and the same with the id of this certificate.
    A line of the tokens file with the first name admits every certificate of the owner. A line with the second
    name admits only the certificates with that id.
    """
    name = wanted.stem.removeprefix("client-")
    name_without_id, name_with_id = new.about.hosts
    had_line_for_owner = name_without_id in earlier.admitted_names
    had_line_for_id = name_with_id in earlier.admitted_names

    if wanted.role and had_line_for_owner:
        # `--role` has replaced the owner's line with a line for the new id.
        session.output.note(f"The earlier certificates of {name} are refused once the nodes have the new tokens file.")
    elif had_line_for_owner or had_line_for_id:
        # One line admits both the earlier and the new certificate.
        session.output.note(f"The earlier certificate of {name} stays valid until it expires or {name} is revoked.")
    elif wanted.role:
        # `--role` has added a line for the new id. The owner's other lines, if any, stay.
        tell_of_others(session, folder, name, TokenLine(wanted.role, name, host=name_with_id).id)
    else:
        # The new certificate has no role here. After a plain renewal that is no change, and needs no advice.
        is_plain_renewal = earlier.exists and not earlier.is_revoked and not wanted.has_new_id
        if not is_plain_renewal:
            _tell_how_to_give_role(session, folder, name, name_with_id)


def _tell_how_to_give_role(session: Session, folder: CertificateFolder, name: str, name_with_id: str) -> None:
    again = folder.command(Command("cert client", name, renew=True, role=Placeholder("ROLE")))
    tell(session, f"To give {name} a role, issue the certificate again:", again)
    session.output.note(f"Or add this line to the tokens file of the nodes: ROLE {name} cert:{name_with_id}")


@timeout_means(None)
def show(
    session: Session,
    file: Annotated[
        str | None,
        argument("[FILE|HOST]", "A certificate file or a node's address; default: all certificates in the directory."),
    ] = None,
    directory: CertDirOption = None,
) -> None:
    """Show certificate details: names, issuer, dates, fingerprint.

    For a node, show the certificate that it presents, and whether raftctl trusts it. HOST:PORT may also
    be the node's raft address.
    """
    if file is None:
        _show_files(session, _certificate_files(folder_at(session, directory)), details=False)
    elif _is_address(file):
        authority = path_of(str(directory or FOLDER), "--dir", code="usage") / "ca.crt"
        _show_node(session, file, authority)
    else:
        _show_files(session, [path_of(file, "FILE", code="usage")], details=True)


def _certificate_files(folder: CertificateFolder) -> list[Path]:
    files = folder.files()
    if not files:
        hint = folder.command(Command("cert ca", domain=NAME))
        raise CtlError("not_found_here", f"there are no certificates in {folder.path}", hint=hint)
    return files


def _is_address(text: str) -> bool:
    """Return whether the text is a URL or a host, and not a file."""
    if "://" in text:
        return True
    looks_like_file = any(mark in text for mark in "/~$") or Path(text).suffix.lower() in _FILE_ENDINGS
    return not looks_like_file and not exists(Path(text))


def _show_node(session: Session, text: str, authority: Path) -> None:
    """Show the certificate that a node presents. `authority` is the CA to trust unless the user names a different CA."""
    after_scheme = text.partition("://")[2]  # empty if no scheme was typed
    url = endpoint_url(after_scheme or with_port(text), "URL", "https")
    settings = session.settings
    trusted = settings.cacert or (authority if exists(authority) else None)
    about, distrust = inspect(url, Tls(trusted, settings.cert, settings.key), settings.request_timeout_s)
    data = {"url": url, **_data(about), "trusted": distrust is None, "distrust": distrust}
    verdict = "yes" if distrust is None else f"no: {distrust}"
    lines = [*_details(about), f"trusted:     {verdict}"]
    session.output.show_items("certificates", [data], lines, names=[url])


def _issue_distinct(folder: CertificateFolder, wanted: Sequence[Wanted], *, renew: bool) -> Sequence[Made]:
    stems = [one.stem for one in wanted]
    twice = next((stem for stem in stems if stems.count(stem) > 1), None)
    if twice is not None:
        raise usage(f"{twice} is named twice", "name each one once")
    return folder.issue(wanted, renew=renew)


def _show_made(session: Session, made: Sequence[Made]) -> None:
    """Print the certificates that were created."""
    kind, did = ("plan", "would make") if session.flags.dry_run else ("certificates", "made")
    items = [{"file": str(one.certificate), "key": str(one.key), **_data(one.about)} for one in made]
    lines = [f"{did} {one.certificate} and {one.key.name}, valid {_validity(one.about)}" for one in made]
    session.output.show_items(kind, items, lines, names=[one.certificate for one in made])


def _show_files(session: Session, files: Sequence[Path], *, details: bool) -> None:
    """Print a table of certificates or, with `details`, every field of each certificate."""
    found = [(str(path), about) for path in files for about in certificates_in(path)]
    items = [{"file": file, **_data(about)} for file, about in found]
    view: list[Table | str] = []
    if details:
        for _file, about in found:
            if view:
                view.append("")
            view.extend(_details(about))
    else:
        view.append(_table(found, wide=session.output.wide))
    session.output.show_items("certificates", items, view, names=[file for file, _about in found])


def _details(about: Certificate) -> list[str]:
    fields = {
        "subject": about.subject,
        "names": ", ".join(about.names),
        "for": ", ".join(_uses(about)),
        "issuer": about.issuer,
        "valid": f"from {utc(about.not_before)}, {_validity(about)}",
        "fingerprint": about.fingerprint,
    }
    return [f"{name}:".ljust(13) + printable(text) for name, text in fields.items()]


def _table(found: Sequence[tuple[str, Certificate]], *, wide: bool) -> Table:
    columns = [Column("FILE"), Column("NAMES"), Column("FOR", spare=1), Column("ISSUER", spare=2), Column("VALID")]
    if wide:
        columns.append(Column("FINGERPRINT"))
    rows = []
    for file, about in found:
        is_valid = about.not_before <= time.time() <= about.not_after
        validity = Cell(_validity(about), Tone.PLAIN if is_valid else Tone.BAD)
        row: list[Cell | str] = [file, ", ".join(about.names), ", ".join(_uses(about)), about.issuer, validity]
        if wide:
            row.append(about.fingerprint)
        rows.append(row)
    return Table(columns, rows)


def _validity(about: Certificate) -> str:
    if time.time() < about.not_before:
        return f"not before {utc(about.not_before)}"
    if time.time() > about.not_after:
        return f"expired {utc(about.not_after)}"
    return f"until {utc(about.not_after)[:10]}, {counted(round((about.not_after - time.time()) / _DAY_S), 'day')}"


def _uses(about: Certificate) -> list[str]:
    return [*about.purposes, *(["authority"] if about.is_authority else [])]


def _data(about: Certificate) -> dict[str, object]:
    return {
        "subject": about.subject,
        "issuer": about.issuer,
        "names": list(about.names),
        "purposes": _uses(about),
        "not_before": utc(about.not_before),
        "not_after": utc(about.not_after),
        "expired": time.time() > about.not_after,
        "fingerprint": about.fingerprint,
    }


def _parse_node(text: str) -> _TypedNode:
    """Return the id and the hosts in `1=10.0.0.1,n1.example.com`."""
    node_id, equals, hosts = text.partition("=")
    number = id_in(node_id)
    lacks_hosts = equals and not hosts.strip(", ")
    if number is None or number >= 2**63 or lacks_hosts:
        raise usage(f"{text!r} is not a valid node", "write the node's id and the address of its machine, as in 1=10.0.0.1")
    return _TypedNode(number, [_host(part) for part in hosts.split(",") if part.strip()])


def _host(text: str) -> str:
    return machine_host(text, "--host").strip("[]")
