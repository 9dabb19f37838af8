"""Refuses to send a token or a password without TLS, except to loopback or with the user's permission."""

from __future__ import annotations

from typing import Final

from raft_engine.common.net.endpoint_urls import exposes_secret, origin_of
from raftctl.advice import Advice
from raftctl.cluster.observation import Observation
from raftctl.errors import CtlError, without_passwords
from raftctl.text import printable

_CODE: Final = "plaintext_refused"
_HINT: Final = Advice(
    "if the cluster uses TLS, write https://, or pass --cacert FILE",
    "otherwise accept the risk with --insecure-allow-plaintext, or with insecure-allow-plaintext = true in the context",
)


def check_may_send(secret: str, url: str, *, allows_plaintext: bool) -> None:
    """Check that a secret may go to a URL. `secret` names its kind, such as `token`.

    Raises:
        CtlError: `plaintext_refused` if the secret would cross the network in clear text.
    """
    if not allows_plaintext and exposes_secret(url):
        origin = printable(without_passwords(origin_of(url)))
        message = f"the {secret} would be sent to {origin} without encryption"
        raise CtlError(_CODE, message, hint=_HINT)


def check_all_were_asked(observed: Observation) -> None:
    """Refuse a poll that had to leave a member out, because the rules would take that member for down.

    Raises:
        CtlError: `plaintext_refused` if `check_may_send` has refused the only address of a member.
    """
    for node in observed.nodes:
        if node.error is not None and node.error.code == _CODE:
            raise CtlError(_CODE, node.error.detail, hint=_HINT)
