"""Chooses the context of `cluster apply`. The directory decides, and a missing context is derived from it.

A session can *switch* to a saved context, or *assume* one that exists only in memory.
"""

from __future__ import annotations

from contextlib import closing

import msgspec

from raftctl.config.editing import add_context
from raftctl.config.endpoint_url import host_and_port
from raftctl.config.environment import variable
from raftctl.config.file import ContextEntry, find_context, read_config
from raftctl.config.settings import Settings
from raftctl.credentials.certificate_folder import CertificateFolder
from raftctl.credentials.folder_choice import choose_folder, has_authority_of
from raftctl.credentials.folder_context import derived_context
from raftctl.credentials.machines import context_names, context_of, machines_of
from raftctl.errors import CtlError
from raftctl.session import Session


def use_context_of(session: Session, folder: CertificateFolder) -> None:
    """Point the session at the directory's cluster, unless the command line names a cluster.

    The first of these that exists is used:

    1. `-e` or `-c` on the command line.
    2. The context that was made for this copy of the directory.
    3. The endpoint in the environment.
    4. A context that trusts the directory's CA, such as an imported one.
    5. The current cluster, if the directory has no machines, or if the current context names one of them and has no CA.
    6. A new context that is derived from the directory.

    Raises:
        CtlError: The context belongs to another cluster, or none can be derived.
    """
    settings = session.settings
    flags = session.flags
    if flags.endpoint:
        return
    if flags.context:
        # `-c CLUSTER` also works in a fresh clone, in which that context does not exist yet.
        if _is_name_of_cluster(flags.context, folder) and flags.context not in read_config().contexts:
            _use_derived_context(session, folder, flags.context)
        return
    if own := context_of(folder):  # case 2
        own_name, _entry = own
        _switch_unless_current(session, own_name)
    elif variable("ENDPOINT"):  # case 3: the session already uses that endpoint
        _refuse_folder_of_other_cluster(session, folder)
    elif trusting_name := _context_trusting_authority(settings, folder):  # case 4
        _switch_unless_current(session, trusting_name)
    elif not folder.machines or _current_context_fits(settings, folder):  # case 5: the session stays as it is
        _refuse_folder_of_other_cluster(session, folder)
    else:  # case 6
        _use_derived_context(session, folder, _free_context_name(folder))


def _switch_unless_current(session: Session, name: str) -> None:
    if session.settings.context_name != name:
        session.switch_context(name)


def _refuse_folder_of_other_cluster(session: Session, folder: CertificateFolder) -> None:
    """Check that the directory does not belong to another cluster than the current one, which stays in use.

    `choose_folder` makes that check only for a cluster that is named. So the current context is passed as if by `-c`.

    Raises:
        CtlError: `other_cluster` if something shows that it does.
    """
    naming_current_context = session.flags.but(context=session.settings.context_name)
    choose_folder(Settings(naming_current_context), folder.path)


def _is_name_of_cluster(name: str, folder: CertificateFolder) -> bool:
    """Return whether `name` is the name of the directory's cluster, which is the first choice for its context."""
    names = context_names(folder)
    return bool(names) and name.lower() == names[0]


def _context_trusting_authority(settings: Settings, folder: CertificateFolder) -> str | None:
    """Return the current context if it trusts the directory's CA, or else one that does and names one of its machines."""
    if settings.context_name and has_authority_of(folder, settings):
        return settings.context_name

    def trusts_and_shares_machine(name: str, _entry: ContextEntry) -> bool:
        other = Settings(settings.flags.but(context=name))
        return bool(has_authority_of(folder, other)) and _shares_machine(other, folder)

    return find_context(trusts_and_shares_machine)


def _current_context_fits(settings: Settings, folder: CertificateFolder) -> bool:
    """Return whether the current context names one of the directory's machines, and has no CA to compare instead."""
    return _shares_machine(settings, folder) and settings.cacert is None


def _free_context_name(folder: CertificateFolder) -> str | None:
    """Return the first possible name for the directory's context that is not taken, or None if all are."""
    free_names = [name for name in context_names(folder) if name not in read_config().contexts]
    return free_names[0] if free_names else None


def _shares_machine(settings: Settings, folder: CertificateFolder) -> bool:
    """Return whether there is a context, and one of its endpoints is a machine of the directory."""
    host_ports = {one.host_port for one in machines_of(folder).values()}
    if settings.context_if_readable is None:
        return False
    return any(host_and_port(url) in host_ports for url in settings.endpoints_if_any)


def _use_derived_context(session: Session, folder: CertificateFolder, name: str | None) -> None:
    """Derive a context from the directory, and use it.

    It is also saved under `name`, unless that is None, so that the commands in advice reach this cluster too.
    """
    _drop_current_context(session)
    entry = derived_context(folder, session.settings)
    session.assume_context(entry)
    if not session.flags.dry_run and name is not None:
        _save_and_switch(session, folder, name, entry)


def _drop_current_context(session: Session) -> None:
    """Replace the current context with an empty one, so that the credential of another cluster does not count."""
    session.assume_context(ContextEntry(()))


def _save_and_switch(session: Session, folder: CertificateFolder, name: str, entry: ContextEntry) -> None:
    """Save a derived context with the addresses of the cluster's members, and use the saved context.

    If it cannot be saved, the session goes on with the derived one.
    """
    with closing(session.engine_at(entry.endpoints)) as client:
        member_urls = tuple(address.management for address in client.observe().membership.nodes.values())
    try:
        add_context(name, msgspec.structs.replace(entry, endpoints=member_urls or entry.endpoints))
    except CtlError as error:
        session.output.warn(f"context {name} was not saved: {error.message}")
        return
    session.output.note(f"added context {name} for the cluster of {folder.path}")
    session.assume_context(None)  # back to the saved contexts, which include the new one
    _switch_unless_current(session, name)
