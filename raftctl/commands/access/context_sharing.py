"""context export, import: hands a cluster's endpoints, its CA certificate and one credential to a
colleague.

They travel in one *access file* (`AccessFile`), which holds certificates, key and token as text. An import unpacks them
into `credentials/NAME/` next to the configuration file, and adds a context that points to those files.
"""

from __future__ import annotations

import re
import ssl
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Annotated, Final
from urllib.parse import urlsplit

import msgspec

from raft_engine.common.certificates import Certificate
from raft_engine.common.tls import Credentials, TlsFileError, client_context, read_credentials
from raftctl.advice import FILE, NAME, Advice, Command
from raftctl.commands.access.credential_steps import check_confirmed
from raftctl.commands.options import argument, option
from raftctl.config.access_file import VERSION, AccessFile, read_access
from raftctl.config.editing import add_context, change_context, check_name
from raftctl.config.endpoint_url import endpoint_url
from raftctl.config.file import ContextEntry, read_config
from raftctl.config.locking import exclusive
from raftctl.config.paths import config_path, path_of
from raftctl.config.reading import as_config_error, read_text
from raftctl.config.settings import Engine, Flags, Settings
from raftctl.credentials.certificate_folder import CertificateFolder, certificates_in
from raftctl.credentials.folder_choice import cluster_of, reported_name
from raftctl.credentials.secret_files import PUBLIC, SECRET, NewFile, write
from raftctl.credentials.tokens import digest_of
from raftctl.deadline import timeout_means
from raftctl.errors import CtlError, usage
from raftctl.output.render import Part
from raftctl.session import Session
from raftctl.text import printable

_KEY: Final = re.compile(r"^-----BEGIN [A-Z0-9 ]*PRIVATE KEY-----[^-]+-----END [A-Z0-9 ]+-----", re.MULTILINE)
"""One private key. OpenSSL uses only the first key of a file, and the rest may be other secrets."""


@timeout_means(None)
def export(
    session: Session,
    to: Annotated[Path | None, option("--to FILE", "File to write; default: OWNER-CONTEXT.toml.")] = None,
) -> None:
    """Write one file that gives a colleague access to the cluster.

    The file holds the endpoints and the CA certificate of the context, and the credential that you pass
    with --cert or --token-file. Your own credential is not included. raftctl refuses to export CA or node keys.
    """
    flags = session.flags
    settings = session.settings
    name = settings.context_name
    entry = settings.context
    if name is None or entry is None:
        raise usage("no context is in use, so there is none to export", "choose a context with -c NAME")
    credential_file = _credential_to_export(session)
    folder = CertificateFolder(settings.cacert.parent) if settings.cacert else None
    check_confirmed(session, _cluster_name(settings, folder))
    access, chain = _access_file(session, name, entry.engine)
    _refuse_privileged_key(access, credential_file)
    path = _export_path(to, credential_file, name)
    write(
        [NewFile(path, access.encoded())],
        replaces=_is_access_file(path),
        hint="name another file with --to",
        dry_run=flags.dry_run,
    )
    if folder is not None:
        _warn_if_not_admitted(session, folder, credential_file, chain, access.token)
    _show_exported(session, name, path, access.endpoints)


def _cluster_name(settings: Settings, folder: CertificateFolder | None) -> str:
    """Return the name that the cluster has reported, or else the name that its directory gives it."""
    reported = reported_name(settings)
    if reported or folder is None:
        return reported
    return cluster_of(folder, settings)


def _refuse_privileged_key(access: AccessFile, credential_file: Path) -> None:
    """Refuse to export the key of a CA or of a node."""
    credentials = _verified_credentials(access, credential_file)
    if holder := _privileged_holder(access, credentials):
        message = f"{credential_file} is the certificate of {holder}, whose key is never exported"
        raise CtlError("refused", message, unchanged=True, hint="pass a certificate that is only for a client")


def _export_path(to: Path | None, credential_file: Path, context_name: str) -> Path:
    """Return the file of `--to`, or else one that is named after the credential's owner and the context."""
    owner = credential_file.stem.removeprefix("client-")
    path = path_of(str(to or f"{owner}-{context_name}.toml"), "--to", code="usage")
    if str(path) == "-":
        raise usage("--to -: the file holds a secret, so it is never printed", "name a file")
    return path


def _show_exported(session: Session, name: str, path: Path, endpoints: Sequence[str]) -> None:
    data = {"name": name, "file": str(path), "endpoints": list(endpoints)}
    if session.flags.dry_run:
        session.output.show("plan", data, [f"would write {printable(str(path))}"], names=[path])
        return
    text = f"Wrote {printable(str(path))}. It holds a secret, so send it privately. The recipient runs:"
    # As text, the command does not get the sender's --config, which the recipient lacks.
    view: list[Part] = [session.output.prose(text), f"  {Command('context import', path.name)}"]
    session.output.show("context", data, view, names=[path])


def _credential_to_export(session: Session) -> Path:
    """Return the file of `--cert` or `--token-file`.

    Raises:
        CtlError: `usage` unless exactly one of them was given.
    """
    flags = session.flags
    if flags.cert and flags.token_file:
        raise usage(
            "an access file holds only one credential", "pass either --cert or --token-file; the CA is included anyway"
        )
    if credential_file := flags.cert or flags.token_file:
        return credential_file
    if session.settings.engine is Engine.ETCD:
        hint = Advice("an access file holds no password, so a colleague who logs in with one adds a context instead")
        raise usage("pass the colleague's client certificate with --cert", hint)
    make = Command("cert client", NAME, role="operate")
    pack = Command("context export", cert=FILE)
    hint = Advice("make a certificate", make, "then export it", pack)
    raise usage("pass the colleague's credential with --cert or --token-file", hint)


def _access_file(session: Session, name: str, engine: str | None) -> tuple[AccessFile, Sequence[Certificate]]:
    """Return the access file with the credential of the command line, and the chain of its certificate, if it has one."""
    flags = session.flags
    endpoints = session.settings.endpoints
    # Resolve the colleague's credential from these flags, apart from the context and the operator's own credential.
    colleague_settings = Settings(Flags(endpoint=endpoints, cert=flags.cert, key=flags.key, token_file=flags.token_file))
    cert = None
    key = None
    if flags.cert:
        cert = colleague_settings.cert
        key = colleague_settings.key or colleague_settings.cert
    with as_config_error():
        credentials = read_credentials(cert, key, session.settings.cacert)
        client_context(credentials)  # raises unless OpenSSL accepts the certificate with the key
    private_key = _KEY.search(read_text(key)) if key else None
    token = colleague_settings.token if flags.token_file else None
    access = AccessFile(
        raftctl_access=VERSION,
        name=name,
        endpoints=endpoints,
        engine=engine,
        cacert=_pem(credentials.authorities),
        cert=_pem(credentials.chain),
        key=f"{private_key[0]}\n" if private_key else "",
        token=token or "",
    )
    return access, credentials.chain


def _privileged_holder(access: AccessFile, credentials: Credentials) -> str:
    """Return "a CA" or "a node" if the key of an access file can act as one, otherwise "".

    The certificate decides, not the name of its file. It is a node's in either of two cases:

    - It has a name such as `node-1.DOMAIN`.
    - It has the purpose `serverAuth`, and is valid for the host of an endpoint or, on etcd, for any host. The
      purpose alone is not enough, because some CAs give it to every certificate.
    """
    if not credentials.chain:
        return ""
    leaf = credentials.chain[0]
    if leaf.is_authority or leaf in credentials.authorities:
        return "a CA"
    if access.engine == Engine.ETCD:
        covers_a_server = any(map(leaf.covers, leaf.names))  # any host will do, so try the certificate's own names
    else:
        endpoint_hosts = [urlsplit(url).hostname or "" for url in access.endpoints]
        covers_a_server = any(map(leaf.covers, endpoint_hosts))
    is_server = leaf.serves("serverAuth") and covers_a_server
    has_name_of_node = any(re.match(r"node-[0-9]+\.", host) for host in leaf.hosts)
    return "a node" if is_server or has_name_of_node else ""


def _warn_if_not_admitted(
    session: Session, folder: CertificateFolder, credential_file: Path, chain: Sequence[Certificate], token: str
) -> None:
    """Warn if the tokens file next to the CA lacks the credential. This is only a warning, as the nodes
    may have a different file.
    """
    hosts = chain[0].hosts if chain else ()
    digest = digest_of(token)
    with suppress(CtlError):
        lines = folder.tokens()
        has_token = any(line.digest == digest for line in lines)
        has_certificate = any(line.host in hosts for line in lines)
        is_admitted = has_token if token else has_certificate
        if lines and not is_admitted:
            session.output.warn(f"{folder.tokens_file} does not admit {credential_file}: it was revoked, or has no role")


def _pem(certificates: Sequence[Certificate]) -> str:
    """Return only the certificates, because their file may also hold a key."""
    return "".join(ssl.DER_cert_to_PEM_cert(one.der) for one in certificates)


def _is_access_file(path: Path) -> bool:
    with suppress(CtlError):
        return bool(read_access(path))
    return False


@timeout_means(None)
def import_context(
    session: Session,
    file: Annotated[Path, argument("FILE|-", "A file written by context export; - reads stdin.")],
    name: Annotated[str | None, option("--name NAME", "Name of the context; default: the name in the file.")] = None,
) -> None:
    """Add a context from a file written by context export.

    The credential is stored next to the configuration file, so you can delete FILE afterwards.
    Importing a newer file of the same cluster replaces the credential and the endpoints.
    """
    access = read_access(path_of(str(file), "FILE", code="usage"))
    name = _valid_context_name(name or access.name, file)
    endpoints = tuple(endpoint_url(url, f"{file}: endpoints") for url in access.endpoints)
    access = msgspec.structs.replace(access, endpoints=endpoints)
    credentials = _verified_credentials(access, file)
    if holder := _privileged_holder(access, credentials):
        session.output.warn(f"{file} holds the private key of {holder}", "tell the cluster's admin to replace that key")
    folder = config_path().absolute().parent / "credentials" / name
    new_files = _files_by_field(access, folder, _stem_of(credentials.chain))
    fields: dict[str, object] = {**_paths_for_context(new_files)}
    if session.flags.insecure_allow_plaintext:
        fields["insecure_allow_plaintext"] = True
    dry_run = session.flags.dry_run
    with exclusive(config_path(), dry_run=dry_run):
        present = read_config().contexts.get(name)
        if present is not None:
            if not _may_replace(present, folder, endpoints, access.cacert):
                raise _name_taken_error(name, file)
            if _is_older(credentials.chain, new_files["cert"].path):
                session.output.warn(f"{file} has an older certificate than context {name}, and it may have been revoked")
        save_context = partial(_save_context, name, access, fields, is_new=present is None, dry_run=dry_run)
        files_to_write = [new for new in new_files.values() if new.contents]
        # `write` creates temporary files, calls `first`, and only then renames them. So if the context cannot be saved,
        # the old files stay in place.
        write(files_to_write, replaces=True, first=[save_context], dry_run=dry_run)
    if dry_run:
        session.output.show("plan", {"add": name}, [f"would import the context {name}"], names=[name])
        return
    _show_imported(session, name, endpoints, folder, is_new=present is None)


def _save_context(name: str, access: AccessFile, fields: dict[str, object], *, is_new: bool, dry_run: bool) -> None:
    """Store the endpoints, and `fields` such as the paths of the imported files. An existing context keeps its other settings."""

    def with_access(entry: ContextEntry) -> ContextEntry:
        return msgspec.structs.replace(entry, endpoints=access.endpoints, **fields)

    if is_new:
        add_context(name, with_access(ContextEntry(endpoints=(), engine=access.engine)), dry_run=dry_run)
    else:
        change_context(name, with_access, dry_run=dry_run)


def _valid_context_name(name: str, file: Path) -> str:
    """Return the name if it is valid. Otherwise, the error advises importing `file` under another name."""
    try:
        return check_name(name)
    except CtlError as error:
        error.add_hint("choose a name", Command("context import", file, name=NAME))
        raise


def _name_taken_error(name: str, file: Path) -> CtlError:
    hint = Advice("choose another name", Command("context import", file, name=f"{name}-2"))
    message = f"context {name} already exists, and was not imported from a file of this cluster"
    return CtlError("refused", message, unchanged=True, hint=hint)


def _files_by_field(access: AccessFile, folder: Path, stem: str) -> dict[str, NewFile]:
    """Return a file for each field of `ContextEntry` that an import sets. A part that `access` lacks has no contents."""
    return {
        "cacert": NewFile(folder / "ca.crt", access.cacert.encode(), PUBLIC),
        "cert": NewFile(folder / f"{stem}.crt", access.cert.encode(), PUBLIC),
        "key": NewFile(folder / f"{stem}.key", access.key.encode(), SECRET),
        "token_file": NewFile(folder / "token", access.token.encode(), SECRET),
    }


def _paths_for_context(new_files: dict[str, NewFile]) -> dict[str, str | None]:
    """Return the value of each of these fields of the context. None clears the path of an earlier import."""
    paths = {field: str(new.path) if new.contents else None for field, new in new_files.items()}
    paths["key"] = None  # the key is found next to the certificate
    return paths


def _stem_of(chain: Sequence[Certificate]) -> str:
    """Return the base name of an imported certificate. The hint for renewing it takes the owner from that name."""
    if not chain or not chain[0].hosts:
        return "client"
    owner = chain[0].hosts[0].partition(".")[0]
    return owner if re.fullmatch("client-[a-z0-9-]+", owner) else "client"


def _is_older(chain: Sequence[Certificate], stored: Path) -> bool:
    """Return whether a certificate was issued before the one in a file."""
    with suppress(CtlError):  # there may be no earlier certificate
        return bool(chain) and chain[0].not_before < certificates_in(stored)[0].not_before
    return False


def _show_imported(session: Session, name: str, endpoints: Sequence[str], folder: Path, *, is_new: bool) -> None:
    is_current = Settings(Flags()).context_name == name
    verb = "added" if is_new else "updated"
    label = f"{name} (current)" if is_current else name
    view: list[Part] = [
        printable(f"{verb}: {label}; its credential is in {folder}"),
        Advice("to try it", Command("status", c=None if is_current else name)),
    ]
    session.output.show("context", {"name": name, "current": is_current, "endpoints": list(endpoints)}, view, names=[name])


def _verified_credentials(access: AccessFile, file: Path) -> Credentials:
    """Return the certificates of an access file, once OpenSSL has accepted them together with the key."""
    with tempfile.TemporaryDirectory() as directory:
        cert = _write_unless_empty(Path(directory, "cert"), access.cert)
        key = _write_unless_empty(Path(directory, "key"), access.key)
        cacert = _write_unless_empty(Path(directory, "cacert"), access.cacert)
        try:
            credentials = read_credentials(cert, key, cacert)
            client_context(credentials)
        except TlsFileError as error:
            message = f"{file}: a certificate or the key is damaged, or they do not belong together"
            raise CtlError("config", message, hint="ask the cluster's admin to export the file again") from error
    return credentials


def _write_unless_empty(path: Path, text: str) -> Path | None:
    """Write a file and return its path, or return None if there is no text."""
    if not text:
        return None
    path.write_text(text, "utf-8")
    return path


def _may_replace(present: ContextEntry, folder: Path, endpoints: Sequence[str], new_ca_pem: str) -> bool:
    """Return whether a context was imported earlier, from a file of the same cluster.

    An imported context has its credential in `folder`. The cluster counts as the same if it shares a CA or an endpoint.
    """
    credential = Path(present.cert or present.token_file or "")
    if credential.parent != folder:
        return False
    with suppress(TlsFileError):
        stored_authorities = read_credentials(None, None, folder / "ca.crt").authorities
        if any(_pem([one]) in new_ca_pem for one in stored_authorities):
            return True
    return not set(endpoints).isdisjoint(present.endpoints)
