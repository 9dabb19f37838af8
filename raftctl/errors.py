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
    NOT_EXECUTABLE = 126
    NO_COMMAND = 127
    INTERRUPTED = 130


_ERROR_CODES_BY_EXIT_CODE: Final = {
    ExitCode.BUG: ("bug", "internal", "output_lost", "target_failed"),
    ExitCode.USAGE: (
        *("usage", "confirmation_needed"),
        # the endpoint rejects the request
        *("malformed", "unknown_parameter", "method_not_allowed", "unsupported_media_type"),
        *("too_large", "headers_too_large"),
    ),
    ExitCode.CONFIG: ("config", "tls_required", "unusable_certificate"),
    ExitCode.UNREACHABLE: ("unreachable", "not_an_endpoint", "overloaded", "shutting_down", "too_many_connections"),
    ExitCode.REFUSED: (
        *("refused", "writes_refused", "newer_format", "no_healthy_member", "not_supported", "confirmation_mismatch"),
        # the node is in the wrong state
        *("not_voter", "is_leader", "recovering", "blank", "raft_stopped", "raft_running", "busy", "no_space"),
        # an election, a transfer, a snapshot or a purge is not possible
        *("pre_vote_refused", "target_lagging", "target_unreachable", "target_refused"),
        *("no_snapshot", "beyond_snapshot", "snapshot_deferred"),
        # the members do not allow it
        *("quorum_impossible", "not_in_members", "member_unreachable", "learner_not_found", "empty_membership"),
        # the node is not the expected one
        *("other_cluster", "other_node", "duplicate_id", "another_life", "incarnation_changed"),
    ),
    ExitCode.CONFLICT: (
        *("locked", "port_taken", "change_in_progress", "transfer_in_progress", "rejoin_in_progress"),
        *("precondition_failed", "not_leader", "leadership_lost", "digest_not_available", "changes_unavailable"),
        *("already_initialized", "prepared_for_another", "idempotency_key_in_use", "idempotency_key_reused"),
    ),
    ExitCode.NOT_OBSERVED: (
        *("not_observed", "reply_lost", "unclear_answer", "out_of_time", "connection_lost"),
        # the node has tried
        *("outcome_unknown", "timed_out", "transfer_timed_out", "election_lost"),
    ),
    ExitCode.UNDONE: ("undone",),
    ExitCode.ATTENTION: (
        *("needs_attention", "needs_operator", "point_of_no_return"),
        *("lock_lost", "journal_damaged", "command_failed"),
    ),
    ExitCode.DEGRADED: ("degraded", "not_recorded", "not_ready", "fatal", "storage_failed"),
    ExitCode.NO_QUORUM: ("no_cluster_leader", "no_leader", "no_quorum"),
    ExitCode.AUTH: (
        *("login_failed", "unauthorized", "forbidden", "too_many_attempts"),
        *("certificate_refused", "host_refused", "origin_refused"),
    ),
    ExitCode.NOT_FOUND: (
        "not_found_here",
        *("not_found", "not_available", "key_not_found", "node_not_found", "backup_not_found"),
    ),
    ExitCode.MISMATCH: ("digest_mismatch", "damaged"),
    ExitCode.DECLINED: ("declined",),
    ExitCode.NOT_EXECUTABLE: ("command_not_executable",),
    ExitCode.NO_COMMAND: ("command_not_found",),
    ExitCode.INTERRUPTED: ("interrupted",),
}
"""The codes of raftctl's own errors and of the nodes' errors. The `*(…)` groups only keep related codes on one line."""

EXIT_CODES: Final[Mapping[str, ExitCode]] = {
    code: exit_code for exit_code, codes in _ERROR_CODES_BY_EXIT_CODE.items() for code in codes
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


_LOGIN_IN_URL: Final = r"""(?x)
    (:/+)                             # the end of the scheme
    (?:
        [^/\s:,"'\[]*                 # either a user name,
        : (?!\d+(?:[/,"'?\#\s]|$))    # a colon that does not begin a port,
        \S*                           # and a password, even with a slash, as in https://me:a/b@host
      |
        [^/\s]*                       # or anything before the path, as in https://me@host
    ) @
"""
"""People paste passwords without encoding them, so a login ends only at the last `@`."""


def without_passwords(text: str) -> str:
    """Return `text` without the user names and passwords of its URLs."""
    if "@" not in text or ":/" not in text:
        return text
    return re.sub(_LOGIN_IN_URL, r"\1…@", text)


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
        unchanged: Whether the failed request changed nothing. Do not say so in the message. The output adds it,
            because only the session knows whether an earlier request of the command changed something.
        hint: What to do next.
        rule_ids: The rules that have refused the action.
        status: The HTTP status of the node's reply, if there was one.
        leader: The id and the URL of the leader, if the reply named one.
        measured: Figures and causes behind the error, by name.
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
        self.summary = without_passwords(message)
        self.reasons = tuple(map(without_passwords, reasons))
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
    def is_still_reading(self) -> bool:
        """Whether a node's wait has ended while its read of the data made progress. A node before 0.8 never says so."""
        return self.code == "timed_out" and self.measured.get("reading") is True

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
