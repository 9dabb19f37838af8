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
    of_context = folder_beside(_authority(settings))
    names_cluster = flags.context or flags.endpoint or (directory is None and variable("CONTEXT"))
    path = path_of(str(directory or FOLDER), "--dir", code="usage")
    if directory is None and of_context is not None and of_context.resolve() != path.resolve():
        path = _choose_between(path, of_context, flags, may_be_absent=may_be_absent)
    folder = CertificateFolder(path, dry_run=flags.dry_run)
    if names_cluster and (folder.files() or folder.tokens_file.exists()):
        _check_belongs(folder, settings, is_typed=directory is not None)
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
    return local if may_be_absent and not flags.confirm else of_context


def _check_belongs(folder: CertificateFolder, settings: Settings, *, is_typed: bool) -> None:
    """Refuse a directory if something shows that it belongs to another cluster.

    If nothing shows whose directory it is, only warn, because a script may issue certificates before it adds
    the cluster's context. Such a directory is trusted without a warning if it `is_typed` after `--dir`.
    """
    belongs = _belongs(folder, settings)
    is_unknown = belongs is None
    if belongs or (is_unknown and is_typed):
        return
    named = f"context {settings.context_name}" if settings.context_name else "these endpoints"
    hint = "pass that cluster's directory with --dir"
    why = _sign_of_other_cluster(folder, settings) if is_unknown else "it has another CA"
    if why:
        message = f"{folder.path} does not belong to the cluster of {named}: {why}"
        raise CtlError("other_cluster", message, unchanged=True, hint=hint)
    warn(f"this command uses {folder.path}, which is not known to belong to the cluster of {named}")


def _sign_of_other_cluster(folder: CertificateFolder, settings: Settings) -> str:
    """Return what shows that a directory is for another cluster although no CA can be compared, or ""."""
    if folder.machines and reported_name(settings):  # `_belongs` has found that this name does not fit the domain
        return f"its machines are for cluster {folder.domain}"
    endpoints: set[object] = set()
    with suppress(CtlError):
        if settings.engine is Engine.ETCD:
            return "that cluster runs etcd"
        endpoints.update(map(host_and_port, settings.endpoints))
    with suppress(CtlError):
        for name in read_config().contexts:
            other = Settings(Flags(context=name))
            if _belongs(folder, other) and endpoints.isdisjoint(map(host_and_port, other.endpoints)):
                return f"it belongs to context {name}"
    return ""


def cluster_of(folder: CertificateFolder, settings: Settings) -> str:
    """Return the name of a directory's cluster, or "" if it is unknown.

    The name that the nodes reported to the context is preferred, because a CA's domain may differ from it.
    """
    reported = reported_name(settings) if _belongs(folder, settings) else ""
    return reported or _domain(folder)


def reported_name(settings: Settings) -> str:
    """Return the name of the cluster that the context has reached, or "" if it has reached none."""
    known = last_reached(settings.context_name or "") if settings.context_or_none else None
    return known.name if known else ""


def _authority(settings: Settings) -> Path | None:
    """Return the CA file of the cluster, or None if there is none or the cluster runs etcd.

    The context's own file comes first, as a variable may be meant for another cluster. The files of etcd have
    the same names as ours, but raftctl must never change them.
    """
    with suppress(CtlError):
        if settings.engine is not Engine.ETCD:
            written = settings.context.cacert if settings.context else None
            return path_of(written, "cacert", config_path().parent) if written else settings.cacert
    return None


def has_authority_of(folder: CertificateFolder, settings: Settings) -> bool | None:
    """Return whether a directory has the CA that the settings trust, or None if either has no readable CA."""
    with suppress(CtlError):
        if (authority := _authority(settings)) is not None:
            is_beside = authority.parent.resolve() == folder.path.resolve()
            return is_beside or not {*certificates_in(authority)}.isdisjoint(certificates_in(folder.certificate("ca")))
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
