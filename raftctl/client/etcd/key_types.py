"""Explains why grpcio cannot talk to a member whose TLS works, usually because grpcio knows fewer types of keys than etcd."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from raft_engine.common.certificates import Certificate, key_type, read_certificates
from raftctl.advice import Advice
from raftctl.client.http_types import Tls
from raftctl.cluster.observation import UNUSABLE_CERTIFICATE
from raftctl.errors import CtlError

_SUPPORTED: Final = ("RSA", "P-256", "P-384")
_SUPPORTED_KEY: Final = "an RSA, P-256 or P-384 key"


def unsupported_key(url: str, presented: Certificate, tls: Tls) -> CtlError | None:
    """Return the error for a member's or raftctl's own key of a type that grpcio lacks, or None if both are supported."""
    if (kind := key_type(presented)) not in _SUPPORTED:
        message = f"{url} runs, but raftctl's library grpcio cannot use the {kind} key of its certificate"
        return CtlError(UNUSABLE_CERTIFICATE, message, hint=f"give the member a --cert-file with {_SUPPORTED_KEY}")
    own = _own_certificate(tls)
    if own is not None and (kind := key_type(own)) not in _SUPPORTED:
        message = f"{url} runs, but raftctl's library grpcio cannot use the {kind} key of {tls.cert}"
        return CtlError(UNUSABLE_CERTIFICATE, message, hint=f"use a client certificate with {_SUPPORTED_KEY}")
    return None


def failed_handshake(url: str, cause: str) -> CtlError:
    """Return the error for a handshake that only grpcio cannot complete, although the keys are supported."""
    message = f"{url} runs, but raftctl's library grpcio cannot agree on TLS with it: {cause}"
    hint = Advice("check the member's certificate, and its --cipher-suites", "or upgrade grpcio")
    return CtlError(UNUSABLE_CERTIFICATE, message, hint=hint)


def _own_certificate(tls: Tls) -> Certificate | None:
    if tls.cert is not None:
        with suppress(OSError, ValueError):  # the file was usable before, so it is being replaced
            return next(iter(read_certificates(tls.cert.read_bytes())), None)
    return None
