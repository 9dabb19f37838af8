"""The path from a certificate to its trusted CA, and what the dates on that path mean.

A certificate works only while every certificate on its path is valid. Other certificates in the
same files do not matter. Metrics, alarms, reloads and messages all use this module to judge
certificates. Source: RFC 5280 6.1; the order of the search is that of OpenSSL.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from raft_engine.common.certificates import Certificate, has_signed


class CertificatePath(msgspec.Struct, frozen=True):
    """A certificate, with the intermediate certificates and the CA that vouch for it."""

    own: Certificate
    intermediates: tuple[Certificate, ...] = ()
    """The intermediate certificates that are sent with `own`."""
    authority: Certificate | None = None
    """The trusted CA. None if the issuer is not among the known CAs, or if `own` is itself the CA."""

    @property
    def certificates(self) -> tuple[Certificate, ...]:
        sent = (self.own, *self.intermediates)
        return sent if self.authority is None else (*sent, self.authority)

    @property
    def first_to_end(self) -> Certificate:
        return min(self.certificates, key=lambda one: one.not_after)

    @property
    def last_to_begin(self) -> Certificate:
        return max(self.certificates, key=lambda one: one.not_before)

    def is_valid_at(self, now: float) -> bool:
        return all(one.is_valid_at(now) for one in self.certificates)

    def name_of(self, one: Certificate) -> str:
        """Return what messages call a certificate of this path."""
        if one is self.own:
            return "the certificate"
        return f"the {'CA' if one is self.authority else 'intermediate certificate'} {one.subject}".rstrip()


def path_in_use(chain: Sequence[Certificate], authorities: Sequence[Certificate], now: float) -> CertificatePath:
    """Return the path that a handshake at the time `now` uses.

    The path ends at the first trusted CA, even if `chain` continues. If a CA was renewed with the
    same key, the certificate that is valid longest is used.

    Args:
        chain: A certificate, followed by its intermediates in any order.
        authorities: The trusted CAs.
    """
    own = chain[0]
    if own in authorities:
        return CertificatePath(own)
    unused = list(chain[1:])
    intermediates: list[Certificate] = []
    last = own
    while (authority := _issuer_of(last, authorities, now)) is None:
        issuer = _issuer_of(last, unused, now)
        if issuer is None or has_signed(issuer, issuer):  # a root counts only if it is trusted
            break
        unused.remove(issuer)
        intermediates.append(issuer)
        last = issuer
    return CertificatePath(own, tuple(intermediates), authority)


def _issuer_of(certificate: Certificate, candidates: Sequence[Certificate], now: float) -> Certificate | None:
    issuers = [one for one in candidates if has_signed(one, certificate)]
    return max(issuers, key=lambda one: (one.is_valid_at(now), one.not_after), default=None)
