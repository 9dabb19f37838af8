"""Chooses the certificate directory of a command, so that no command changes another cluster's credentials.

No node is asked, because credentials must be repairable while the nodes are down or refuse them.

A context's directory is recognised by its CA. Without TLS, the cluster's name or the user's token is
used instead.

Source: docs/configuration.md (which cluster a command changes).
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from raftctl.config.endpoint_url import host_and_port
from raftctl.config.environment import variable
from raftctl.config.file import read_config
from raftctl.config.known_clusters import last_reached
from raftctl.config.paths import config_path, path_of
from raftctl.config.settings import Engine, Flags, Settings
from raftctl.config.warning import warn
from raftctl.credentials.certificate_folder import CertificateFolder, certificates_in
from raftctl.credentials.renewal import FOLDER, folder_beside
from raftctl.credentials.tokens import digest_of
from raftctl.errors import CtlError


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
    is_typed = directory is not None
    of_context = folder_beside(_authority(settings))
    is_cluster_named = flags.context or flags.endpoint or (not is_typed and variable("CONTEXT"))
    path = path_of(str(directory or FOLDER), "--dir", code="usage")
    if not is_typed and of_context is not None and of_context.resolve() != path.resolve():
        path = _choose_between(path, of_context, flags, may_be_absent=may_be_absent)
    folder = CertificateFolder(path, dry_run=flags.dry_run)
    if is_cluster_named and (folder.files() or folder.tokens_file.exists()):
        _check_belongs(folder, settings, is_typed=is_typed)
    return folder


def _choose_between(local: Path, of_context: Path, flags: Flags, *, may_be_absent: bool) -> Path:
    """Choose between `./certs` and the context's directory. Warn if the user may expect the one that is not used."""
    if flags.context or flags.endpoint:
        return of_context
    if variable("CONTEXT"):
        if local.exists():
            warn(f"this command uses {of_context} instead of ./{local}, because RAFTCTL_CONTEXT is set")
        return of_context
    if local.exists():
        warn(f"this command uses ./{local}, but the current cluster has its certificates in {of_context}")
        return local
    may_be_for_new_cluster = may_be_absent and not flags.confirm
    return local if may_be_for_new_cluster else of_context


def _check_belongs(folder: CertificateFolder, settings: Settings, *, is_typed: bool) -> None:
    """Refuse a directory if something shows that it belongs to another cluster.

    If nothing shows whose directory it is, only warn, because a script may issue certificates before it adds
    the cluster's context. Such a directory is trusted without a warning if it `is_typed` after `--dir`.
    """
    belongs = _belongs(folder, settings)
    if belongs:
        return
    if belongs is False:
        raise _other_cluster_error(folder, _cluster_in_words(settings), "it has another CA")
    if is_typed:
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
    """Return what shows that a directory is for another cluster, or "" if nothing does.

    Call this only if `_belongs` has returned None. Then no CA can be compared, and the name that the cluster has
    reported, if any, does not fit the directory's domain.
    """
    if folder.machines and reported_name(settings):
        return f"its machines are for cluster {folder.domain}"
    endpoints: set[object] = set()
    with suppress(CtlError):
        if settings.engine is Engine.ETCD:
            return "that cluster runs etcd"
        endpoints.update(map(host_and_port, settings.endpoints))
    owner = _owning_context_elsewhere(folder, endpoints)
    return "" if owner is None else f"it belongs to context {owner}"


def _owning_context_elsewhere(folder: CertificateFolder, endpoints: set[object]) -> str | None:
    """Return the name of a context to which the directory belongs, and which has none of these endpoints."""
    with suppress(CtlError):
        for name in read_config().contexts:
            other = Settings(Flags(context=name))
            if _belongs(folder, other) and endpoints.isdisjoint(map(host_and_port, other.endpoints)):
                return name
    return None


def cluster_of(folder: CertificateFolder, settings: Settings) -> str:
    """Return the name of a directory's cluster, or "" if it is unknown.

    The name that the nodes reported to the context is preferred, because a CA's domain may differ from it.
    """
    reported = reported_name(settings) if _belongs(folder, settings) else ""
    return reported or _domain(folder)


def reported_name(settings: Settings) -> str:
    """Return the name of the cluster that the context has reached, or "" if it has reached none."""
    if not settings.context_or_none:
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


def _belongs(folder: CertificateFolder, settings: Settings) -> bool | None:
    """Return whether a directory belongs to the cluster of the settings, or None if nothing shows that.

    The CA decides, because two clusters may have one name. Without a CA, the name or the caller's token does.
    """
    if (has_authority := has_authority_of(folder, settings)) is not None:
        return has_authority
    with suppress(CtlError):
        name = reported_name(settings) or settings.context_name
        if name and is_name_of(name, _domain(folder)):
            return True
        if settings.token and digest_of(settings.token) in {line.digest for line in folder.tokens()}:
            return True
    return None


def is_name_of(name: str, domain: str) -> bool:
    """Return whether a cluster's name fits a domain, as `Orders` fits `orders` and `orders.example.com`."""
    return f"{domain}.".lower().startswith(f"{name.lower()}.")


def _domain(folder: CertificateFolder) -> str:
    with suppress(CtlError):
        return folder.domain
    return ""
