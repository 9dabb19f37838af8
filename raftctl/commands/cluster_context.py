"""Chooses the context of `cluster apply`. The directory decides, and a missing context is derived from it."""

from __future__ import annotations

from contextlib import closing

import msgspec

from raftctl.config.editing import add_context
from raftctl.config.endpoint_url import host_and_port
from raftctl.config.environment import variable
from raftctl.config.file import ContextEntry, read_config
from raftctl.config.settings import Settings
from raftctl.credentials.certificate_folder import CertificateFolder
from raftctl.credentials.folder_choice import choose_folder, has_authority_of
from raftctl.credentials.folder_context import derived_context
from raftctl.credentials.machines import context_names, context_of, machines_of
from raftctl.errors import CtlError
from raftctl.session import Session


def use_context_of(session: Session, folder: CertificateFolder) -> None:
    """Point the session at the directory's cluster, unless the command line names a cluster.

    An existing context of that cluster is preferred. Without one, a context is derived from the directory.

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
            _derive(session, folder, flags.context)
        return
    if existing := _existing_context(settings, folder):
        if existing != settings.context_name:
            session.switch_context(existing)
        return
    if _needs_derived_context(settings, folder):
        _derive(session, folder, _free_context_name(folder))
        return
    # The current cluster stays. This call only refuses a directory that belongs to another cluster.
    choose_folder(Settings(flags.but(context=settings.context_name)), folder.path)


def _is_name_of_cluster(name: str, folder: CertificateFolder) -> bool:
    """Return whether `name` is the name of the directory's cluster, which is the first choice for its context."""
    names = context_names(folder)
    return bool(names) and name.lower() == names[0]


def _existing_context(settings: Settings, folder: CertificateFolder) -> str | None:
    """Return the context of this copy of the directory, or else one that trusts its CA, such as an imported one."""
    if own := context_of(folder):
        own_name, _entry = own
        return own_name
    if variable("ENDPOINT"):
        return None
    if settings.context_name and has_authority_of(folder, settings):
        return settings.context_name
    for name in read_config().contexts:
        other = Settings(settings.flags.but(context=name))
        if has_authority_of(folder, other) and _shares_machine(other, folder):
            return name
    return None


def _needs_derived_context(settings: Settings, folder: CertificateFolder) -> bool:
    """Return whether a directory that has no context gets one, in place of the cluster that is current."""
    if not folder.machines:
        return False
    if variable("ENDPOINT"):
        return False
    # A context without a CA cannot be recognised by its CA, so a shared machine is enough to keep it.
    is_current_context_of_folder = _shares_machine(settings, folder) and settings.cacert is None
    return not is_current_context_of_folder


def _free_context_name(folder: CertificateFolder) -> str | None:
    """Return the first possible name for the directory's context that is not taken, or None if all are."""
    free_names = [name for name in context_names(folder) if name not in read_config().contexts]
    return free_names[0] if free_names else None


def _shares_machine(settings: Settings, folder: CertificateFolder) -> bool:
    """Return whether there is a context, and one of its endpoints is a machine of the directory."""
    places = {one.place for one in machines_of(folder).values()}
    if settings.context_or_none is None:
        return False
    return any(host_and_port(url) in places for url in settings.endpoints_or_none)


def _derive(session: Session, folder: CertificateFolder, name: str | None) -> None:
    """Derive a context from the directory, and use it.

    It is also saved under `name`, unless that is None, so that the commands in advice reach this cluster too.
    """
    session.assume_context(ContextEntry(()))  # the credential of another cluster's context must not count
    entry = derived_context(folder, session.settings)
    session.assume_context(entry)
    if not session.flags.dry_run and name is not None:
        _save_and_switch(session, folder, name, entry)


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
    session.assume_context(None)
    if session.settings.context_name != name:
        session.switch_context(name)
