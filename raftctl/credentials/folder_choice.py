"""Chooses the certificate directory of a command, so that no command changes another cluster's credentials.

No node is asked, because credentials must be repairable while the nodes are down or refuse them.

A context's directory is recognised by its CA. Without TLS, the cluster's name or the user's token is
used instead.

Source: docs/configuration.md (which cluster a command changes).
"""

from __future__ import annotations

import enum
from contextlib import suppress
from pathlib import Path

from raft_engine.common.system.paths import exists
from raftctl.config.endpoint_url import host_and_port
from raftctl.config.environment import variable
from raftctl.config.file import ContextEntry, find_context
from raftctl.config.known_clusters import last_reached
from raftctl.config.paths import config_path, path_of
from raftctl.config.settings import Engine, Flags, Settings
from raftctl.config.warning import warn
from raftctl.credentials.certificate_folder import CertificateFolder, certificates_in
from raftctl.credentials.renewal import FOLDER, folder_beside
from raftctl.credentials.tokens import digest_of
from raftctl.errors import CtlError


class _Owner(enum.Enum):
    """Whose a directory is, as seen from the cluster of some settings."""

    THIS_CLUSTER = enum.auto()
    OTHER_CLUSTER = enum.auto()
    UNKNOWN = enum.auto()


def choose_folder(settings: Settings, directory: Path | None, *, may_be_absent: bool = False) -> CertificateFolder:
    """Return the first of these: `--dir`, the named cluster's directory, `./certs`, the current context's directory.

    Args:
        settings: The settings, in which `-c`, `-e` or RAFTCTL_CONTEXT may name a cluster.
        directory: The value of `--dir`. Like every option, it takes precedence over the variable.
        may_be_absent: Whether the command also works without an existing directory. Such a command may be
            meant for a new cluster, so it uses the current context's directory only with `--confirm`.

    Raises:
        CtlError: `other_cluster` if a cluster is named and something shows that the directory belongs to another one.
    """
    flags = settings.flags
    path = _chosen_path(settings, directory, may_be_absent=may_be_absent)
    folder = CertificateFolder(path, dry_run=flags.dry_run)

    has_dir_option = directory is not None
    is_named_by_option = bool(flags.context or flags.endpoint)
    is_cluster_named = is_named_by_option or (not has_dir_option and bool(variable("CONTEXT")))
    if is_cluster_named and (folder.files() or exists(folder.tokens_file)):
        _check_belongs(folder, settings, has_dir_option=has_dir_option)
    return folder


def _chosen_path(settings: Settings, directory: Path | None, *, may_be_absent: bool) -> Path:
    """Return the path of the directory, as `choose_folder` describes. Warn if the user may expect another one."""
    flags = settings.flags
    of_context = folder_beside(_authority(settings))
    if directory is not None:
        return path_of(str(directory), "--dir", code="usage")

    local = path_of(str(FOLDER), "--dir", code="usage")
    if of_context is None or of_context.resolve() == local.resolve():  # there is nothing to choose
        return local
    if flags.context or flags.endpoint:
        return of_context
    if variable("CONTEXT"):
        if exists(local):
            warn(f"this command uses {of_context} instead of ./{local}, because RAFTCTL_CONTEXT is set")
        return of_context
    if exists(local):
        warn(f"this command uses ./{local}, but the current cluster has its certificates in {of_context}")
        return local
    may_be_for_new_cluster = may_be_absent and not flags.confirm
    return local if may_be_for_new_cluster else of_context


def _check_belongs(folder: CertificateFolder, settings: Settings, *, has_dir_option: bool) -> None:
    """Refuse a directory if something shows that it belongs to another cluster.

    The first case that applies decides:

    1. Its CA shows whose it is, or its name or the caller's token shows that it is this cluster's (`_owner_of`).
    2. The user has named it with `--dir`, so it is trusted.
    3. A weaker sign points to another cluster, so it is refused.
    4. Nothing is known. That is only a warning, because a script may issue certificates before it adds the context.
    """
    owner = _owner_of(folder, settings)
    if owner is _Owner.THIS_CLUSTER:
        return
    if owner is _Owner.OTHER_CLUSTER:
        raise _other_cluster_error(folder, _cluster_in_words(settings), "it has another CA")
    if has_dir_option:
        return
    cluster = _cluster_in_words(settings)
    if sign := _sign_of_other_cluster(folder, settings):
        raise _other_cluster_error(folder, cluster, sign)
    warn(f"this command uses {folder.path}, which is not known to belong to {cluster}")


def _cluster_in_words(settings: Settings) -> str:
    return f"the cluster of context {settings.context_name}" if settings.context_name else "the cluster of these endpoints"


def _other_cluster_error(folder: CertificateFolder, cluster: str, why: str) -> CtlError:
    message = f"{folder.path} does not belong to {cluster}: {why}"
    return CtlError("other_cluster", message, unchanged=True, hint="pass that cluster's directory with --dir")


def _sign_of_other_cluster(folder: CertificateFolder, settings: Settings) -> str:
    """Return what shows that a directory is for another cluster although no CA can be compared, or "" if nothing does."""
    if folder.machines and (name := reported_name(settings)) and not is_name_of(name, _domain(folder)):
        return f"its machines are for cluster {folder.domain}"
    endpoints: set[object] = set()
    with suppress(CtlError):
        if settings.engine is Engine.ETCD:
            return "that cluster runs etcd"
        endpoints.update(map(host_and_port, settings.endpoints))
    owner = _owning_context_elsewhere(folder, endpoints)
    return "" if owner is None else f"it belongs to context {owner}"


def _owning_context_elsewhere(folder: CertificateFolder, endpoints: set[object]) -> str | None:
    """Return the name of a context to which the directory belongs, and which has none of these endpoints.

    Each endpoint is a host and a port. A context that shares one may be just another name for the same cluster.
    """

    def is_owner_elsewhere(name: str, _entry: ContextEntry) -> bool:
        other = Settings(Flags(context=name))
        owns_folder = _owner_of(folder, other) is _Owner.THIS_CLUSTER
        return owns_folder and endpoints.isdisjoint(map(host_and_port, other.endpoints))

    return find_context(is_owner_elsewhere)


def cluster_of(folder: CertificateFolder, settings: Settings) -> str:
    """Return the name of a directory's cluster, or "" if it is unknown.

    The name that the nodes reported to the context is preferred, because a CA's domain may differ from it.
    """
    reported = reported_name(settings) if _owner_of(folder, settings) is _Owner.THIS_CLUSTER else ""
    return reported or _domain(folder)


def reported_name(settings: Settings) -> str:
    """Return the name of the cluster that the context has reached, or "" if it has reached none."""
    if not settings.context_if_readable:
        return ""
    cluster = last_reached(settings.context_name or "")
    return cluster.name if cluster else ""


def _authority(settings: Settings) -> Path | None:
    """Return the CA file of the cluster, or None if there is none or the cluster runs etcd.

    The context's own file comes first, as a variable may be meant for another cluster. The files of etcd have
    the same names as ours, but raftctl must never change them.
    """
    with suppress(CtlError):
        if settings.engine is Engine.ETCD:
            return None
        if settings.context and settings.context.cacert:
            return path_of(settings.context.cacert, "cacert", config_path().parent)
        return settings.cacert
    return None


def has_authority_of(folder: CertificateFolder, settings: Settings) -> bool | None:
    """Return whether a directory has the CA that the settings trust, or None if either has no readable CA."""
    with suppress(CtlError):
        trusted_file = _authority(settings)
        if trusted_file is None:
            return None
        if trusted_file.parent.resolve() == folder.path.resolve():
            return True
        trusted = set(certificates_in(trusted_file))
        return not trusted.isdisjoint(certificates_in(folder.certificate("ca")))
    return None


def _owner_of(folder: CertificateFolder, settings: Settings) -> _Owner:
    """Return whether a directory belongs to the cluster of the settings.

    The CA decides, because two clusters may have one name. Without a CA, the name or the caller's token can show
    that the directory is this cluster's, but not that it is another's.
    """
    has_authority = has_authority_of(folder, settings)
    if has_authority is not None:
        return _Owner.THIS_CLUSTER if has_authority else _Owner.OTHER_CLUSTER
    with suppress(CtlError):
        name = reported_name(settings) or settings.context_name
        if name and is_name_of(name, _domain(folder)):
            return _Owner.THIS_CLUSTER
        if settings.token and digest_of(settings.token) in {line.digest for line in folder.tokens()}:
            return _Owner.THIS_CLUSTER
    return _Owner.UNKNOWN


def is_name_of(name: str, domain: str) -> bool:
    """Return whether a cluster's name fits a domain, as `Orders` fits `orders` and `orders.example.com`."""
    return f"{domain}.".lower().startswith(f"{name.lower()}.")


def _domain(folder: CertificateFolder) -> str:
    with suppress(CtlError):
        return folder.domain
    return ""
