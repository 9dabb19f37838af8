"""cert ca, node, client, show: the certificates of a cluster, in one folder."""

from __future__ import annotations

import time
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated, Final

import typer

from raft_engine.common.certificates import Certificate, utc
from raftctl.client.http_types import Tls
from raftctl.client.tls import inspect
from raftctl.commands.options import CertDirOption, DaysOption, RenewOption
from raftctl.config.endpoint_url import endpoint_url, machine_host
from raftctl.config.paths import path_of
from raftctl.credentials.certificate_folder import (
    AUTHORITY_DAYS,
    CLIENT_DAYS,
    NODE_DAYS,
    CertificateFolder,
    Made,
    Wanted,
    certificates_in,
    wanted_client,
    wanted_node,
)
from raftctl.credentials.renewal import FOLDER
from raftctl.credentials.tokens import check_role, has_admin
from raftctl.deadline import timeout_means
from raftctl.errors import CtlError, usage
from raftctl.output.tables import Cell, Column, Table, Tone
from raftctl.session import Session
from raftctl.text import counted, printable

_DAY_S: Final = 86400


@timeout_means(None)
def ca(
    session: Session,
    domain: Annotated[
        str | None, typer.Option("--domain", metavar="NAME", help="Name of the cluster, as in node.toml.")
    ] = None,
    days: DaysOption = None,
    renew: RenewOption = False,
    drop_earlier: Annotated[
        bool, typer.Option("--drop-earlier", help="Trust only the latest authority; renew all certificates first.")
    ] = False,
    directory: CertDirOption = None,
) -> None:
    """Create the certificate authority of a cluster.

    Copy ca.crt to every node and client. ca.key signs certificates: keep it where raftctl runs,
    never on a node.
    """
    folder = folder_at(session, directory)
    if drop_earlier:
        _drop_earlier(session, folder)
    else:
        made = folder.make_authority(domain, days or AUTHORITY_DAYS, renew=renew)
        show_made(session, [made])
        session.output.note(f"copy {made.certificate.name} to every node and client; keep {made.key.name} on none of them")


def _drop_earlier(session: Session, folder: CertificateFolder) -> None:
    dropped = [one.subject for one in folder.drop_earlier_authorities()]
    path = folder.certificate("ca")
    would = "would trust" if session.flags.dry_run else "trusts"
    text = f"{path} {would} the latest authority alone; dropped: {', '.join(dropped) or 'none'}"
    kind = "plan" if session.flags.dry_run else "certificates"
    session.output.show(kind, {"dropped": dropped}, [text], names=[path])


@timeout_means(None)
def node(
    session: Session,
    nodes: Annotated[list[str], typer.Argument(metavar="ID[=HOST,…]...", help="Node id, and the addresses of its machine.")],
    host: Annotated[
        list[str] | None, typer.Option("--host", metavar="HOST", help="Address of the machine of each node; repeatable.")
    ] = None,
    days: DaysOption = None,
    renew: RenewOption = False,
    directory: CertDirOption = None,
) -> None:
    """Create node certificates, signed by the authority.

    --renew keeps the addresses of a node unless others are given.
    """
    shared = [_host(text) for text in host or []]
    wanted = [wanted_node(node_id, [*own, *shared], days or NODE_DAYS) for node_id, own in map(_parse_node, nodes)]
    show_made(session, _issue(folder_at(session, directory), wanted, renew=renew))
    session.output.note(
        "copy the two files of a node to its machine; it loads them without a restart"
        if renew
        else "copy ca.crt and the two files of a node to its machine, and name them in [tls] of its node.toml"
    )


@timeout_means(None)
def client(
    session: Session,
    names: Annotated[list[str], typer.Argument(metavar="NAME...", help="Name of a person or a program.")],
    role: Annotated[
        str | None,
        typer.Option(
            "--role", metavar="ROLE", help="Role to record in the tokens file: monitor, read, write, operate or admin."
        ),
    ] = None,
    days: DaysOption = None,
    renew: RenewOption = False,
    directory: CertDirOption = None,
) -> None:
    """Create client certificates, signed by the authority.

    The nodes' tokens file assigns each client a role. --role updates that file in the same
    directory: copy it to every node.
    """
    if role is not None:
        check_role(role)
    folder = folder_at(session, directory)
    wanted = [wanted_client(name, days or CLIENT_DAYS, role or "") for name in names]
    with folder.together():
        present = [one.stem for one in wanted if folder.certificate(one.stem).exists()]
        revoked = [stem for stem in present if folder.is_revoked(stem)]
        before = {stem: [line.host for line in folder.lines_of(stem)] for stem in present}
        made = _issue(folder, wanted, renew=renew or bool(revoked and revoked == present))
    show_made(session, made)
    for one, new in zip(wanted, made, strict=True):
        name, (owner, credential) = one.stem.removeprefix("client-"), new.about.hosts
        if one.stem in revoked:
            session.output.note(f"the revoked certificate of {name} stays refused")
        if role is not None and owner in before.get(one.stem, ()):
            session.output.note(f"earlier certificates of {name} are refused once the nodes have the new tokens file")
        elif before.get(one.stem):
            revoke = folder.command(f"revoke {name}", group="token")
            session.output.note(
                f"the earlier certificate of {name} stays valid until it expires; if it was stolen: {revoke}"
            )
        elif role is None and (one.stem in revoked or one.stem not in present):
            line = f"ROLE {name} cert:{credential}"
            session.output.note(f"to give it a role, add this line to the tokens file of the nodes: {line}")
    if role is not None:
        session.output.note(f"{folder.tokens_file} gives the role {role} to {', '.join(one.about.hosts[0] for one in made)}")
        report_tokens(session, folder)


@timeout_means(None)
def show(
    session: Session,
    file: Annotated[
        str | None, typer.Argument(metavar="[FILE|URL]", help="Certificate, or a node; default: all in the directory.")
    ] = None,
    directory: CertDirOption = None,
) -> None:
    """Show certificate details: names, authority, dates, fingerprint.

    For a node, shows the certificate that it presents, and whether raftctl trusts it. HOST:PORT may
    be its raft address, too.
    """
    folder = folder_at(session, directory)
    if file is not None and _is_address(file):
        _show_node(session, file, folder.certificate("ca"))
        return
    files = folder.files() if file is None else [path_of(file, "FILE", code="usage")]
    if not files:
        raise CtlError(
            "not_found_here", f"there are no certificates in {folder.path}", hint=folder.command("ca --domain NAME")
        )
    found = [(str(path), about) for path in files for about in certificates_in(path)]
    _show(session, found, details=file is not None)


def _is_address(text: str) -> bool:
    """Return whether it is a URL or HOST:PORT, and no file."""
    return "://" in text or (text.rpartition(":")[2].isdecimal() and not Path(text).exists())


def _show_node(session: Session, text: str, authority: Path) -> None:
    """Show the certificate that a node presents. `authority`: trusted if no other is named."""
    url = endpoint_url(text.partition("://")[2] or text, "URL", "https")
    settings = session.settings
    trusted = settings.cacert or (authority if authority.exists() else None)
    about, distrust = inspect(url, Tls(trusted, settings.cert, settings.key), settings.request_timeout_s)
    data = {"url": url, **_data(about), "trusted": distrust is None, "distrust": distrust}
    lines = [*_details(about), f"trusted:     {'yes' if distrust is None else f'no: {distrust}'}"]
    session.output.show("certificates", {"items": [data]}, lines, items=[data], names=[url])


def _issue(folder: CertificateFolder, wanted: Sequence[Wanted], *, renew: bool) -> Sequence[Made]:
    stems = [one.stem for one in wanted]
    twice = next((stem for stem in stems if stems.count(stem) > 1), None)
    if twice is not None:
        raise usage(f"{twice} is named twice", "name each one once")
    return folder.issue(wanted, renew=renew)


def report_tokens(session: Session, folder: CertificateFolder) -> None:
    """Say what to do with a tokens file that has changed."""
    if session.flags.dry_run:
        return
    if not has_admin(folder.tokens()):
        session.output.warn(f"{folder.tokens_file} has no admin; with it nobody can change members or rebuild a node")
    session.output.note(f"{folder.tokens_file} has changed: copy it to every node that does not read it from here")


def show_made(session: Session, made: Sequence[Made]) -> None:
    """Print the certificates that were made."""
    kind, did = ("plan", "would make") if session.flags.dry_run else ("certificates", "made")
    items = [{"file": str(one.certificate), "key": str(one.key), **_data(one.about)} for one in made]
    lines = [f"{did} {one.certificate} and {one.key.name}, valid {_validity(one.about)}" for one in made]
    session.output.show(kind, {"items": items}, lines, items=items, names=[one.certificate for one in made])


def _show(session: Session, found: Sequence[tuple[str, Certificate]], *, details: bool) -> None:
    """Print a table; of a single file everything that its certificates say."""
    items = [{"file": file, **_data(about)} for file, about in found]
    view: Sequence[Table | str] = [_table(found, wide=session.output.wide)]
    if details:
        view = [line for _file, about in found for line in ("", *_details(about))][1:]
    session.output.show("certificates", {"items": items}, view, items=items, names=[file for file, _about in found])


def _details(about: Certificate) -> list[str]:
    fields = {
        "subject": about.subject,
        "names": ", ".join(about.names),
        "for": ", ".join(_uses(about)),
        "issuer": about.issuer,
        "valid": f"from {utc(about.not_before)}, {_validity(about)}",
        "fingerprint": about.fingerprint,
    }
    return [f"{f'{name}:':<13}{printable(text)}" for name, text in fields.items()]


def _table(found: Sequence[tuple[str, Certificate]], *, wide: bool) -> Table:
    columns = [Column("FILE"), Column("NAMES"), Column("FOR", spare=1), Column("ISSUER", spare=2), Column("VALID")]
    rows: list[list[Cell | str]] = [
        [
            file,
            ", ".join(about.names),
            ", ".join(_uses(about)),
            about.issuer,
            Cell(_validity(about), Tone.PLAIN if about.not_before <= time.time() <= about.not_after else Tone.BAD),
            *([about.fingerprint] if wide else []),
        ]
        for file, about in found
    ]
    return Table([*columns, Column("FINGERPRINT")] if wide else columns, rows)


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


def folder_at(session: Session, directory: Path | None) -> CertificateFolder:
    """Return the folder that `--dir` names."""
    path = Path(FOLDER) if directory is None else path_of(str(directory), "--dir", code="usage")
    return CertificateFolder(path, dry_run=session.flags.dry_run)


def _parse_node(text: str) -> tuple[int, list[str]]:
    """Return the id and the hosts in `1=10.0.0.1,n1.example.com`."""
    node_id, equals, hosts = text.partition("=")
    if not (node_id.isascii() and node_id.isdecimal() and 0 < int(node_id) < 2**63) or (equals and not hosts.strip(", ")):
        raise usage(f"{text!r} names no node", "write its id and the address of its machine: 1=10.0.0.1")
    return int(node_id), [_host(part) for part in hosts.split(",") if part.strip()]


def _host(text: str) -> str:
    return machine_host(text, "--host").strip("[]")
