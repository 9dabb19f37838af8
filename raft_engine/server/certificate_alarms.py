"""Finds what is wrong with a node's TLS settings and certificates, or what would be wrong with new
settings.
"""

from __future__ import annotations

import time
from urllib.parse import urlsplit

from raft_engine.common.certificate_path import CertificatePath
from raft_engine.common.certificates import Certificate, utc
from raft_engine.transport.credentials import LoadedTls
from raft_engine.types.hints import Hint, run
from raft_engine.types.ids import NodeId
from raft_engine.types.metrics import Alarm


def alarms_of(loaded: LoadedTls | None, node_id: NodeId) -> list[Alarm]:
    """Return the alarms of a node that uses these settings."""
    if loaded is None:
        return []
    settings = loaded.settings
    alarms = []
    now = time.time()
    if settings.mode == "allow":
        detail = "connections without TLS are accepted, so a process between two nodes can force plaintext"
        alarms.append(Alarm("tls_not_required", detail, 'set tls.mode = "require" on every node, then send SIGHUP', node_id))
    if settings.accept_expired:
        detail = "expired certificates are accepted"
        hint = "renew the expired certificates, remove accept_expired from [tls], then send SIGHUP"
        alarms.append(Alarm("expired_accepted", detail, hint, node_id))
    if loaded.own.chain[0].fingerprint in settings.refuse:
        detail = f"tls.refuse lists the certificate of this node, {settings.cert}, so others refuse it, too"
        hint = Hint(run("renew it", "raftctl cert node", node_id, "--renew"), "then copy both files here")
        alarms.append(Alarm("own_certificate_refused", detail, hint, node_id))
    path = loaded.own.path(now)
    for one in path.certificates:
        if now < one.not_before:
            hint = "correct the clock of this machine, or of the machine that issued the certificate"
            alarms.append(Alarm("certificate_not_yet_valid", _dates(loaded, path, one, now), hint, node_id))
        elif now > one.renewal_due:
            code = "certificate_expires" if one.is_valid_at(now) else "certificate_expired"
            alarms.append(Alarm(code, _dates(loaded, path, one, now), _renewal(loaded, path, one, node_id), node_id))
    return alarms


def why_worse(new: LoadedTls, present: LoadedTls, management: str) -> str:
    """Return why a node that is reachable with the settings `present` would be unreachable with the
    settings `new`, or "" if there is no such reason.

    Args:
        management: The URL of the node.
    """
    now = time.time()
    if not present.own.path(now).is_valid_at(now):
        return ""
    path = new.own.path(now)
    for one in path.certificates:
        if not one.is_valid_at(now):
            return _dates(new, path, one, now)
    refuse = new.settings.refuse
    if path.own.fingerprint in refuse and present.own.chain[0].fingerprint not in refuse:
        return f"tls.refuse lists the certificate in {new.settings.cert}"
    if why_misnamed(present, management):  # clients refuse the present certificate too
        return ""
    return why_misnamed(new, management)


def why_misnamed(loaded: LoadedTls | None, management: str) -> str:
    """Return why clients refuse the certificate at the URL of this node, or ""."""
    host = urlsplit(management).hostname
    if loaded is None or host is None or not management.startswith("https:") or loaded.own.chain[0].covers(host):
        return ""
    names = loaded.own.chain[0].names
    wildcard = " (a wildcard needs two labels after it)" if f"*.{host.partition('.')[2]}" in names else ""
    return (
        f"advertise.management = {management!r}, but {loaded.settings.cert} does not name {host}, "
        f"only {', '.join(names)}{wildcard}; clients will refuse it"
    )


def _dates(loaded: LoadedTls, path: CertificatePath, one: Certificate, now: float) -> str:
    """Return a sentence that compares the validity of one certificate of the path with this machine's clock."""
    file = loaded.settings.ca if one is path.authority else loaded.settings.cert
    if now < one.not_before:
        when = f"is not valid before {utc(one.not_before)}"
    elif one.is_valid_at(now):
        when = f"expires on {utc(one.not_after)}"
    else:
        when = f"expired on {utc(one.not_after)}"
    return f"{path.name_of(one)} in {file} {when}; this machine's clock says {utc(now)}"


def _renewal(loaded: LoadedTls, path: CertificatePath, one: Certificate, node_id: NodeId) -> str:
    """Return advice on how to renew a certificate.

    The advice depends on whether `raftctl cert` issued it. An authority of raftctl is recognised by its only name,
    which is the cluster's domain.
    """
    if one in path.intermediates or path.authority is None or path.authority.names != (loaded.settings.domain,):
        return "renew it with its issuer, which is not raftctl (the node reloads the files automatically)"
    command = run("", "raftctl cert node", node_id, "--renew") if one is path.own else run("", "raftctl cert ca --renew")
    return Hint(command, "or use the tool that manages that file")
