"""The rule that a member of etcd which is stopped can connect again, as far as the certificates decide that.

A certificate is checked only when a connection is made. So a cluster with bad certificates works until a member
restarts. etcd reads its certificate files at each handshake, so a member presents now what it would start with.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from raft_engine.common.certificates import Certificate, utc
from raftctl.advice import Advice, OtherCommand
from raftctl.checks.findings import Finding, finding
from raftctl.text import counted, printable

CERTIFICATES_VALID: Final = "certificates-valid"
_WANTED: Final = "no certificate that a member needs to return has expired, or names another machine"
_AUTO_TLS: Final = "O=etcd"
"""The subject and the issuer of a certificate that etcd has made for `--peer-auto-tls`. Its peers verify nothing."""


class Listener(NamedTuple):
    """A URL at which a member listens. `use` is `server` or `peer`, as in `CertificateInUse`."""

    node: int | None
    use: str
    url: str


class _Fault(NamedTuple):
    text: str
    fix: Advice


def certificates_valid(presented: Mapping[Listener, Certificate | None], now: float) -> Finding:
    """Return the rule for the certificates that members present. One that could not be read is None, and never refuses."""
    read = {listener: certificate for listener, certificate in presented.items() if certificate is not None}
    faults = [fault for listener, certificate in read.items() if (fault := _fault_of(listener, certificate, now))]
    if faults:
        anyway = f"if the members will start with other certificates, add --override {CERTIFICATES_VALID}"
        hint = Advice(*dict.fromkeys(fault.fix for fault in faults), anyway)
        measured = printable("; ".join(fault.text for fault in faults))
        return finding(CERTIFICATES_VALID, False, measured, _WANTED, hint=hint, overridable=True)
    measured = f"{len(read)} of {counted(len(presented), 'certificate')} could be read" if presented else "none is needed"
    return finding(CERTIFICATES_VALID, True, measured, _WANTED, overridable=True)


def _fault_of(listener: Listener, certificate: Certificate, now: float) -> _Fault | None:
    if listener.use == "peer" and certificate.subject == certificate.issuer == _AUTO_TLS:
        return None
    what = f"the {listener.use} certificate of node {listener.node} at {listener.url}"
    if certificate.not_after < now:
        return _Fault(f"{what} expired at {utc(certificate.not_after)}", to_renew(listener.use, certificate.issuer))
    host = (urlsplit(listener.url).hostname or "").removesuffix(".")
    if _names_another_machine(certificate, host):
        fix = f"give node {listener.node} a {_option_of(listener.use)} that names {host} (etcd needs no restart)"
        return _Fault(f"{what} names only {', '.join(certificate.names)}", Advice(printable(fix)))
    return None


def _names_another_machine(certificate: Certificate, host: str) -> bool:
    if not certificate.names:
        return False  # older builds of etcd compare the common name instead
    wildcard = f"*.{host.partition('.')[2]}"  # unlike OpenSSL, Go accepts a wildcard that has only one label after it
    return not certificate.covers(host) and wildcard not in certificate.hosts


def to_renew(use: str, issuer: str) -> Advice:
    """Return how to renew the `server` or `peer` certificate of a member."""
    is_of_kubeadm = issuer == "CN=etcd-ca"
    if is_of_kubeadm:
        renew = OtherCommand("kubeadm certs renew", f"etcd-{use}")
        return Advice("on its machine", renew, "then", OtherCommand("kubeadm certs check-expiration"))
    return Advice(f"replace its {_option_of(use)} and key (etcd needs no restart)")


def _option_of(use: str) -> str:
    return "--peer-cert-file" if use == "peer" else "--cert-file"
