"""The errors of raftctl. `error_codes` says what each code means.

Scripts branch on the exit code; people read the message and the hint. A message says what failed,
where, and what was measured. The hint is an `Advice`. Error codes of the endpoint are used unchanged.
Source: docs/cli.md (exit codes); docs/http-api.md (errors).
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Final

from raftctl.advice import Advice, Hint
from raftctl.error_codes import ExitCode as ExitCode  # noqa: PLC0414 (exported)
from raftctl.error_codes import Meaning, Trait, meaning_of

CREDENTIALS_HINT: Final = "pass a token with --token-file; a certificate (--cert and --key) counts only if no token is set"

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
        never replaced or repeated.
        """
        added = Advice(*(step for step in Advice(*parts).steps if step not in self._hint.steps))
        self._hint = Advice(added, self._hint) if first else Advice(self._hint, added)

    @property
    def meaning(self) -> Meaning:
        return meaning_of(self.code, self.status)

    @property
    def exit_code(self) -> ExitCode:
        return self.meaning.exit_code

    @property
    def outcome_unknown(self) -> bool:
        """Whether the request may have been carried out."""
        return self.meaning.has(Trait.UNKNOWN)

    @property
    def is_still_reading(self) -> bool:
        """Whether a node's wait has ended while its read of the data made progress."""
        return self.code == "timed_out" and self.measured.get("reading") is True

    @property
    def is_transient(self) -> bool:
        """Whether the same request may succeed in a moment. A change must be repeated with the same request id."""
        return self.meaning.has(Trait.TRANSIENT)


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


def or_error[**P, T](call: Callable[P, T], *arguments: P.args, **options: P.kwargs) -> T | CtlError:
    """Return the result of a call, or the `CtlError` that it raises."""
    try:
        return call(*arguments, **options)
    except CtlError as error:
        return error
