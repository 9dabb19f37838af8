"""Errors, and the exit code of each: one table.

Scripts branch on the exit code; people read the message and the hint. A message says what failed,
where, and what was measured. The hint is an `Advice`. Error codes of the endpoint are used unchanged.
Source: docs/cli.md (exit codes); docs/http-api.md (errors).
"""

from __future__ import annotations

import enum
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Final, ParamSpec, TypeVar

from raftctl.advice import Advice, Hint

P = ParamSpec("P")
T = TypeVar("T")


class ExitCode(enum.IntEnum):
    """The exit codes of raftctl. 0 means done *and observed*, never merely "accepted"."""

    DONE = 0
    BUG = 1
    USAGE = 2
    CONFIG = 3
    UNREACHABLE = 4
    REFUSED = 5
    CONFLICT = 6
    NOT_OBSERVED = 7
    UNDONE = 8
    ATTENTION = 9
    DEGRADED = 10
    NO_QUORUM = 11
    AUTH = 12
    NOT_FOUND = 13
    MISMATCH = 14
    DECLINED = 20
    INTERRUPTED = 130


EXIT_CODES: Final[Mapping[str, ExitCode]] = {
    # found by raftctl itself
    "bug": ExitCode.BUG,
    "output_lost": ExitCode.BUG,
    "target_failed": ExitCode.BUG,
    "usage": ExitCode.USAGE,
    "confirmation_needed": ExitCode.USAGE,
    "config": ExitCode.CONFIG,
    "unreachable": ExitCode.UNREACHABLE,
    "not_an_endpoint": ExitCode.UNREACHABLE,
    "refused": ExitCode.REFUSED,
    "writes_refused": ExitCode.REFUSED,
    "locked": ExitCode.CONFLICT,
    "port_taken": ExitCode.CONFLICT,
    "not_observed": ExitCode.NOT_OBSERVED,
    "reply_lost": ExitCode.NOT_OBSERVED,
    "unclear_answer": ExitCode.NOT_OBSERVED,
    "out_of_time": ExitCode.NOT_OBSERVED,
    "undone": ExitCode.UNDONE,
    "needs_attention": ExitCode.ATTENTION,
    "needs_operator": ExitCode.ATTENTION,
    "lock_lost": ExitCode.ATTENTION,
    "journal_damaged": ExitCode.ATTENTION,
    "point_of_no_return": ExitCode.ATTENTION,
    "command_failed": ExitCode.ATTENTION,
    "connection_lost": ExitCode.NOT_OBSERVED,
    "login_failed": ExitCode.AUTH,
    "degraded": ExitCode.DEGRADED,
    "no_cluster_leader": ExitCode.NO_QUORUM,
    "not_found_here": ExitCode.NOT_FOUND,
    "digest_mismatch": ExitCode.MISMATCH,
    "damaged": ExitCode.MISMATCH,
    "newer_format": ExitCode.REFUSED,
    "no_healthy_member": ExitCode.REFUSED,
    "not_recorded": ExitCode.DEGRADED,
    "declined": ExitCode.DECLINED,
    "interrupted": ExitCode.INTERRUPTED,
    # the endpoint rejects the request
    "malformed": ExitCode.USAGE,
    "unknown_parameter": ExitCode.USAGE,
    "too_large": ExitCode.USAGE,
    "headers_too_large": ExitCode.USAGE,
    "method_not_allowed": ExitCode.USAGE,
    "unsupported_media_type": ExitCode.USAGE,
    "tls_required": ExitCode.CONFIG,
    "unauthorized": ExitCode.AUTH,
    "certificate_refused": ExitCode.AUTH,
    "forbidden": ExitCode.AUTH,
    "too_many_attempts": ExitCode.AUTH,
    "host_refused": ExitCode.AUTH,
    "origin_refused": ExitCode.AUTH,
    "key_not_found": ExitCode.NOT_FOUND,
    "node_not_found": ExitCode.NOT_FOUND,
    "not_found": ExitCode.NOT_FOUND,
    "not_available": ExitCode.NOT_FOUND,
    "backup_not_found": ExitCode.NOT_FOUND,
    # the cluster refuses; nothing was changed
    "not_voter": ExitCode.REFUSED,
    "is_leader": ExitCode.REFUSED,
    "target_lagging": ExitCode.REFUSED,
    "target_unreachable": ExitCode.REFUSED,
    "target_refused": ExitCode.REFUSED,
    "not_supported": ExitCode.REFUSED,
    "pre_vote_refused": ExitCode.REFUSED,
    "recovering": ExitCode.REFUSED,
    "blank": ExitCode.REFUSED,
    "no_snapshot": ExitCode.REFUSED,
    "beyond_snapshot": ExitCode.REFUSED,
    "snapshot_deferred": ExitCode.REFUSED,
    "quorum_impossible": ExitCode.REFUSED,
    "raft_stopped": ExitCode.REFUSED,
    "raft_running": ExitCode.REFUSED,
    "confirmation_mismatch": ExitCode.REFUSED,
    "not_in_members": ExitCode.REFUSED,
    "member_unreachable": ExitCode.REFUSED,
    "other_cluster": ExitCode.REFUSED,
    "other_node": ExitCode.REFUSED,
    "duplicate_id": ExitCode.REFUSED,
    "another_life": ExitCode.REFUSED,
    "incarnation_changed": ExitCode.REFUSED,
    "learner_not_found": ExitCode.REFUSED,
    "busy": ExitCode.REFUSED,
    "empty_membership": ExitCode.REFUSED,
    # conflicts with another change
    "precondition_failed": ExitCode.CONFLICT,
    "already_initialized": ExitCode.CONFLICT,
    "prepared_for_another": ExitCode.CONFLICT,
    "change_in_progress": ExitCode.CONFLICT,
    "transfer_in_progress": ExitCode.CONFLICT,
    "rejoin_in_progress": ExitCode.CONFLICT,
    "idempotency_key_in_use": ExitCode.CONFLICT,
    "idempotency_key_reused": ExitCode.CONFLICT,
    "digest_not_available": ExitCode.CONFLICT,
    "not_leader": ExitCode.CONFLICT,
    "leadership_lost": ExitCode.CONFLICT,
    # tried, and the effect was not observed
    "outcome_unknown": ExitCode.NOT_OBSERVED,
    "timed_out": ExitCode.NOT_OBSERVED,
    "transfer_timed_out": ExitCode.NOT_OBSERVED,
    "election_lost": ExitCode.NOT_OBSERVED,
    # The cluster or the node cannot carry out the request.
    "no_leader": ExitCode.NO_QUORUM,
    "no_quorum": ExitCode.NO_QUORUM,
    "overloaded": ExitCode.UNREACHABLE,
    "shutting_down": ExitCode.UNREACHABLE,
    "too_many_connections": ExitCode.UNREACHABLE,
    "not_ready": ExitCode.DEGRADED,
    "fatal": ExitCode.DEGRADED,
    "storage_failed": ExitCode.DEGRADED,
    "internal": ExitCode.BUG,
}
"""The exit code of each error code. An unknown code from a newer endpoint gets the exit code of its HTTP status."""

_BY_STATUS: Final[Mapping[int, ExitCode]] = {
    400: ExitCode.USAGE,
    401: ExitCode.AUTH,
    403: ExitCode.AUTH,
    404: ExitCode.NOT_FOUND,
    409: ExitCode.REFUSED,
    412: ExitCode.CONFLICT,
    413: ExitCode.USAGE,
    421: ExitCode.CONFLICT,
    429: ExitCode.AUTH,
    422: ExitCode.REFUSED,
    423: ExitCode.CONFLICT,
    503: ExitCode.UNREACHABLE,
    504: ExitCode.NOT_OBSERVED,
}

UNKNOWN_OUTCOMES: Final = frozenset({"outcome_unknown", "timed_out", "reply_lost", "unclear_answer"})
"""After these errors the change may still take effect. The user should check the outcome, and not repeat the change."""


_TRANSIENT: Final = (UNKNOWN_OUTCOMES - {"unclear_answer"}) | {
    *("no_leader", "no_quorum", "not_leader", "leadership_lost", "transfer_in_progress", "overloaded", "unreachable"),
    "out_of_time",
}


def without_passwords(text: str) -> str:
    """Return `text` without the user names and passwords of its URLs."""
    if "@" not in text or ":/" not in text:
        return text
    return re.sub(r"(:/+)[^/\s@]*@", r"\1…@", text)


def with_reasons(summary: str, reasons: Sequence[str]) -> str:
    """Return a message on one line."""
    return f"{summary}: {'; '.join(reasons)}" if reasons else summary


class CtlError(Exception):
    """An error that the user can act on.

    Args:
        code: A stable name in snake case.
        message: What failed, and where.
        reasons: Several causes, which are printed on one line each. `message` and JSON append the causes
            after a colon.
        unchanged: The failed request changed nothing. The output says so, because only the session
            knows whether an earlier request of the command changed something.
        hint: What to do next.
    """

    def __init__(
        self,
        code: str,
        message: str,
        *,
        reasons: Sequence[str] = (),
        unchanged: bool = False,
        hint: Hint = "",
        rule_ids: Sequence[str] = (),
        status: int | None = None,
        leader: tuple[int, str | None] | None = None,
        measured: Mapping[str, object] | None = None,
    ) -> None:
        self.summary, self.reasons = without_passwords(message), tuple(map(without_passwords, reasons))
        super().__init__(self.message)
        self.code = code
        self.unchanged = unchanged
        self._hint = Advice(hint)
        self.rule_ids = tuple(rule_ids)
        self.status = status
        self.leader = leader
        self.measured = dict(measured or {})
        self.fields: dict[str, object] = {}
        """Further fields of the JSON document, such as the id of a run."""

    @property
    def message(self) -> str:
        """The summary and the reasons on one line."""
        return with_reasons(self.summary, self.reasons)

    @property
    def hint(self) -> Advice:
        """What to do next. The hint cannot be replaced; see `add_hint`."""
        return self._hint

    def add_hint(self, *parts: Hint, first: bool = False) -> None:
        """Add steps to the hint: after the existing steps or, with `first`, before them. Existing steps are
        never replaced.
        """
        self._hint = Advice(Advice(*parts), self._hint) if first else Advice(self._hint, *parts)

    @property
    def exit_code(self) -> ExitCode:
        return EXIT_CODES.get(self.code, _BY_STATUS.get(self.status or 0, ExitCode.BUG))

    @property
    def outcome_unknown(self) -> bool:
        """Whether the request may have been carried out."""
        return self.code in UNKNOWN_OUTCOMES

    @property
    def is_transient(self) -> bool:
        """Whether the same request may succeed in a moment. A change must be repeated with the same request id."""
        return self.code in _TRANSIENT


IS_IT_THERE: Final = "is the node running, and is this its management address?"
"""The hint if a node does not answer, and nothing more is known."""


def usage(message: str, hint: Hint = "") -> CtlError:
    return CtlError("usage", message, hint=hint)


@contextmanager
def ignoring(*codes: str) -> Iterator[None]:
    """Suppress a `CtlError` that has one of these codes. Every other error is raised."""
    try:
        yield
    except CtlError as error:
        if error.code not in codes:
            raise


@contextmanager
def os_errors_as(code: str, what: str, *, hint: Hint = "") -> Iterator[None]:
    """Turn an `OSError` into a `CtlError` whose message is `what`, followed by the system's reason."""
    try:
        yield
    except OSError as error:
        raise CtlError(code, f"{what}: {error.strerror}", hint=hint) from error


def or_error(call: Callable[P, T], *arguments: P.args, **options: P.kwargs) -> T | CtlError:
    """Return the result of a call, or the `CtlError` that it raises."""
    try:
        return call(*arguments, **options)
    except CtlError as error:
        return error
