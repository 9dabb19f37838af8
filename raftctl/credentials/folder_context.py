"""Relates a cluster's directory to the operator's contexts: derives a missing context, and records changes of members."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from raft_engine.common.system.paths import exists
from raftctl.advice import FILE, Advice, Command
from raftctl.config.endpoint_url import host_and_port
from raftctl.config.file import ContextEntry, find_context
from raftctl.config.settings import Settings
from raftctl.credentials.certificate_folder import CertificateFolder
from raftctl.credentials.folder_choice import has_authority_of
from raftctl.credentials.machine_notes import changing_notes
from raftctl.credentials.machines import can_be_services, context_of, machines_in_use, machines_of
from raftctl.credentials.renewal import FOLDER, folder_of
from raftctl.errors import CtlError


def derived_context(folder: CertificateFolder, settings: Settings) -> ContextEntry:
    """Return a context for a directory's cluster. It has an admin's certificate, unless `settings` have a credential.

    Raises:
        CtlError: `config` if there is no credential at all, as in a clone without the keys.
    """
    machines = machines_in_use(folder)
    return ContextEntry(
        endpoints=tuple(one.url for one in machines),
        cacert=str(folder.certificate("ca").absolute()),
        cert=None if settings.cert or settings.token else str(_admin_certificate(folder).absolute()),
        driver="ssh" if can_be_services(machines) else None,
    )


def _admin_certificate(folder: CertificateFolder) -> Path:
    clients = [file.stem for file in folder.files() if file.stem.startswith("client-")]
    admins = [stem for stem in clients if any(line.role == "admin" for line in folder.lines_of(stem))]
    admins.sort(key=lambda stem: stem != "client-admin")  # client-admin comes first
    for stem in admins:
        if folder.has_key(stem):
            return folder.certificate(stem)
    hint = Advice("ask an admin for an access file, then", Command("context import", FILE))
    if admins:
        hint = Advice(hint, f"or get {folder.key(admins[0])}; .gitignore keeps keys out of git")
    raise CtlError("config", f"{_why_no_context(folder)}, and {folder.path}/ has no admin's key", hint=hint)


def _why_no_context(folder: CertificateFolder) -> str:
    host_ports = {one.host_port for one in machines_of(folder).values()}
    name = find_context(
        lambda _name, entry: bool(entry.cacert) and any(host_and_port(url) in host_ports for url in entry.endpoints)
    )
    if name is None:
        return f"cluster {folder.domain} has no context"
    return f"context {name} does not trust the CA in {folder.certificate('ca')}, which may have been replaced"


def folders_of(settings: Settings) -> list[CertificateFolder]:
    """Return the copies of the cluster's directory that are at hand: the working directory's, then the context's."""
    found: dict[Path, CertificateFolder] = {}
    with suppress(CtlError, OSError):
        for path in (Path(FOLDER), folder_of(settings.cacert)):
            folder = CertificateFolder(path)
            if not exists(folder.tokens_file) or not has_authority_of(folder, settings):
                continue
            if folder.machines or context_of(folder):
                found.setdefault(path.resolve(), folder)
    return [*found.values()]


def record_members(folder: CertificateFolder, before: Mapping[str, str], after: Mapping[str, str]) -> list[int]:
    """Record a change of members, and return the removed nodes. The arguments have the URLs by node id.

    Nothing is recorded unless one of the members in `before` is a machine of this directory. A cluster on other
    machines, such as the rehearsal of a restore, may share the CA.
    """
    host_ports = {one.host_port for one in machines_of(folder).values()}
    is_own_cluster = any(host_and_port(url) in host_ports for url in before.values())
    if not after or not is_own_cluster:
        return []
    removed = {int(node): url for node, url in before.items() if node not in after}
    with changing_notes(folder) as notes:
        notes.readmit([int(node) for node in after])
        notes.removed |= removed
        # An earlier removal of the same id may have left this mark, but the machine must be decommissioned anew.
        notes.decommissioned -= set(removed)
    return [*removed]
