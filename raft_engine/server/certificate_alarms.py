"""Finds what is wrong with a node's TLS settings and certificates, or what would be wrong with new
settings.
"""

from __future__ import annotations

import time
from typing import Final
from urllib.parse import urlsplit

from raft_engine.common.certificate_path import CertificatePath
from raft_engine.common.certificates import Certificate, utc
from raft_engine.server.file_hints import to_change_settings, to_deliver
from raft_engine.transport.credentials import LoadedTls
from raft_engine.types.hints import Hint, run
from raft_engine.types.ids import NodeId
from raft_engine.types.metrics import Alarm

_SIGHUP: Final = "then send SIGHUP"


def alarms_of(loaded: LoadedTls | None, node_id: NodeId) -> list[Alarm]:
    """Return the alarms of a node that uses these settings."""
    if loaded is None:
        return []
    now = time.time()
    return [*_settings_alarms(loaded, node_id), *_validity_alarms(loaded, node_id, now)]


def _settings_alarms(loaded: LoadedTls, node_id: NodeId) -> list[Alarm]:
    """Return the alarms about settings that weaken TLS, or that refuse the node's own certificate."""
    settings = loaded.settings
    alarms = []
    if settings.mode == "allow":
        detail = "connections without TLS are accepted, so a process between two nodes can force plaintext"
        edit = 'set tls.mode = "require" in every node.toml'
        alarms.append(Alarm("tls_not_required", detail, to_change_settings(edit, _SIGHUP), node_id))
    if settings.accept_expired:
        detail = "expired certificates are accepted"
        edit = "renew the expired certificates, and remove accept_expired from [tls] in every node.toml"
        hint = to_change_settings(edit, _SIGHUP)
        alarms.append(Alarm("expired_accepted", detail, hint, node_id))
    if loaded.own.chain[0].fingerprint in settings.refuse:
        detail = f"tls.refuse lists the certificate of this node, {settings.cert}, so others refuse it, too"
        renew = run("renew it", "raftctl cert node", node_id, "--renew")
        hint = to_deliver(renew, by_hand=Hint(renew, "then copy both files here"))
        alarms.append(Alarm("own_certificate_refused", detail, hint, node_id))
    return alarms


def _validity_alarms(loaded: LoadedTls, node_id: NodeId, now: float) -> list[Alarm]:
    """Return an alarm for each certificate on the node's path that is not valid yet, or is due for renewal."""
    alarms = []
    path = loaded.own.path(now)
    for certificate in path.certificates:
        if now < certificate.not_before:
            detail = _describe_validity(loaded, path, certificate, now)
            hint = "correct the clock of this machine, or of the machine that issued the certificate"
            alarms.append(Alarm("certificate_not_yet_valid", detail, hint, node_id))
        elif now > certificate.renewal_due:
            code = "certificate_expires" if certificate.is_valid_at(now) else "certificate_expired"
            detail = _describe_validity(loaded, path, certificate, now)
            hint = _renewal_hint(loaded, path, certificate, node_id)
            alarms.append(Alarm(code, detail, hint, node_id))
    return alarms


def why_worse(new: LoadedTls, present: LoadedTls, management: str) -> str:
    """Return why a node that is reachable with the settings `present` would be unreachable with the
    settings `new`, or "" if there is no such reason.

    Args:
        management: The URL of the node.
    """
    now = time.time()
    if not present.own.path(now).is_valid_at(now):  # no new settings can be worse than invalid ones
        return ""
    path = new.own.path(now)
    for certificate in path.certificates:
        if not certificate.is_valid_at(now):
            return _describe_validity(new, path, certificate, now)
    refuse = new.settings.refuse
    new_certificate = path.own
    present_chain = present.own.chain  # the node's own certificate comes first
    if new_certificate.fingerprint in refuse and present_chain[0].fingerprint not in refuse:
        return f"tls.refuse lists the certificate in {new.settings.cert}"
    if why_misnamed(present, management):  # clients refuse the present certificate too
        return ""
    return why_misnamed(new, management)


def why_misnamed(loaded: LoadedTls | None, management: str) -> str:
    """Return why clients refuse the certificate at the URL of this node, or ""."""
    host = urlsplit(management).hostname
    if loaded is None or host is None or not management.startswith("https:"):
        return ""
    certificate = loaded.own.chain[0]
    if certificate.covers(host):
        return ""
    names = certificate.names
    parent_domain = host.partition(".")[2]
    wildcard = " (a wildcard needs two labels after it)" if f"*.{parent_domain}" in names else ""
    return (
        f"advertise.management = {management!r}, but {loaded.settings.cert} does not name {host}, "
        f"only {', '.join(names)}{wildcard}; clients will refuse it"
    )


def _describe_validity(loaded: LoadedTls, path: CertificatePath, certificate: Certificate, now: float) -> str:
    """Return a sentence that compares the validity of one certificate of the path with this machine's clock."""
    file = loaded.settings.ca if certificate is path.authority else loaded.settings.cert
    if now < certificate.not_before:
        when = f"is not valid before {utc(certificate.not_before)}"
    elif certificate.is_valid_at(now):
        when = f"expires on {utc(certificate.not_after)}"
    else:
        when = f"expired on {utc(certificate.not_after)}"
    return f"{path.name_of(certificate)} in {file} {when}; this machine's clock says {utc(now)}"


def _renewal_hint(loaded: LoadedTls, path: CertificatePath, certificate: Certificate, node_id: NodeId) -> str:
    """Return advice on how to renew a certificate.

    The advice depends on whether `raftctl cert` issued it. An authority of raftctl is recognised by its only name,
    which is the cluster's domain.
    """
    has_raftctl_authority = path.authority is not None and path.authority.names == (loaded.settings.domain,)
    if certificate in path.intermediates or not has_raftctl_authority:
        renew = "renew it with its issuer, which is not raftctl"
        place = "unless that issuer's tool writes the files on the machine, put them into the cluster's directory"
        return to_deliver(renew, place, by_hand=f"{renew} (the node reloads the files automatically)")
    if certificate is path.own:
        command = run("", "raftctl cert node", node_id, "--renew")
    else:
        command = run("", "raftctl cert ca --renew")
    return to_deliver(command, by_hand=Hint(command, "or use the tool that manages that file"))
