"""Turns raftctl's errors into those of `connect`, which the public client raises."""

from __future__ import annotations

from typing import Final

from raft_engine.errors import (
    AccessDenied,
    ConfigError,
    ForwardToLeader,
    OutcomeUnknown,
    Overloaded,
    PreconditionFailed,
    RaftError,
    Refused,
    Rejected,
    TransportError,
)
from raft_engine.types.outcomes import Refusal, RefusalCode
from raftctl.client.tls import DistrustError
from raftctl.errors import CtlError, ExitCode
from raftctl.keys.retries import is_other_server, is_worth_repeating


class Unavailable(ForwardToLeader):
    """No node could serve the call in time, and nothing was written. Try again later."""


_REFUSALS: Final[dict[str, type[Refused]]] = {
    "precondition_failed": PreconditionFailed,
    "overloaded": Overloaded,
    "no_space": Refused,
}
_UNKNOWN_REQUEST: Final = frozenset({"unknown_parameter", "method_not_allowed", "not_found"})


def public(error: CtlError, *, is_read: bool = False) -> RaftError:
    """Return the exception for an error. A read has no effect, so its outcome is never unknown."""
    hint = str(error.hint)
    meaning = error.meaning
    if error.code in _REFUSALS:
        return _REFUSALS[error.code](Refusal(RefusalCode(error.code), error.message, hint=hint))
    if meaning.may_have_taken_effect and not is_read:
        return OutcomeUnknown(Refusal(RefusalCode.OUTCOME_UNKNOWN, error.message, hint="read the key before you retry"))
    if error.code in _UNKNOWN_REQUEST:
        return ConfigError(f"{error.message}; the URL is not that of a management endpoint, such as https://HOST:9101")
    if is_other_server(error):
        return ConfigError(f"{error.message}; check the endpoints")
    if isinstance(error, DistrustError):
        return TransportError(f"{error.message}; check the endpoint, the node's certificate and this client's CA (ca_file)")
    if error.code == "certificate_refused":
        return TransportError(f"{error.message}; use a valid certificate from the cluster's CA (cert_file and key_file)")
    if not meaning.is_lasting and is_worth_repeating(error):
        return Unavailable(Refusal(RefusalCode.NO_LEADER, error.message, hint=hint))
    kind = {ExitCode.AUTH: AccessDenied, ExitCode.USAGE: Rejected}.get(error.exit_code, ConfigError)
    return kind(f"{error.message}; {hint}" if hint else error.message)


class public_errors:  # noqa: N801 (like `contextlib.suppress`; a generator would cost each call more)
    """Raises the `public` exception for a `CtlError` of the block."""

    def __init__(self, *, is_read: bool = False) -> None:
        self._is_read = is_read

    def __enter__(self) -> None:
        pass

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        if isinstance(error, CtlError):
            raise public(error, is_read=self._is_read) from None
