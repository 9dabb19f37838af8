"""Keeps track of changes that were sent and whose outcome is unknown, for the message after Ctrl-C.

A runbook is rolled back by Ctrl-C. A single request cannot be taken back once it was sent.
"""

from __future__ import annotations

import getpass
import os
import re
import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http import HTTPStatus
from typing import Final

from raftctl.advice import Advice, Command
from raftctl.cluster.history import MARK
from raftctl.errors import CtlError
from raftctl.text import listed

_UNDECIDED_STATUSES: Final = frozenset(
    {HTTPStatus.ACCEPTED, HTTPStatus.INTERNAL_SERVER_ERROR, HTTPStatus.BAD_GATEWAY, HTTPStatus.GATEWAY_TIMEOUT}
)
"""HTTP statuses after which the change may still take effect."""
_BOOKKEEPING: Final = re.compile(r"/v1/(kv/raftctl%2F|barrier|backup)|Txn|Lease")
"""Matches the requests that change only raftctl's own records, such as the lock, and so do not count as a change."""
_TYPED_MAX: Final = 400
"""The length limit of the command line, in characters. Nodes record 500 characters, which must include the invocation id."""


class UnconfirmedChanges:
    """The changes that one command has sent, and the texts with which the nodes' audit logs record them.

    Args:
        on_change: Called before each request other than a GET is sent.

    Attributes:
        check_with: The command that shows whether the changes took effect.
        reason: The value of `--reason`, for the audit logs of the nodes.
        run: The id of the run, for the audit logs.
        command: The label for the next write of keys, for the audit logs. Without it, such a write is not recorded.
        typed: The command line, which is the label for every other change.
    """

    def __init__(self, on_change: Callable[[], None] = lambda: None) -> None:
        self.check_with = Command("status")
        self.reason = ""
        self.run = ""
        self.command = ""
        self.typed = ""
        self.has_changed_members = False
        """Whether a request to change the membership was answered, whatever the status."""
        self._invocation_id = os.urandom(4).hex()
        """The id of this invocation, by which the history groups its requests."""
        self.has_changed = False
        """Whether a node has accepted a change, or may have."""
        self._on_change = on_change
        self._unconfirmed: dict[str, None] = {}
        """Requests with an unknown outcome, in order."""

    @contextmanager
    def track(self, method: str, url: str) -> Iterator[Callable[[int], None]]:
        """Track one request. The caller passes the status of the reply to the yielded function.

        The request counts as unconfirmed from the moment that it is sent. A reply or an error that tells its
        outcome settles it. After anything else, such as Ctrl-C or a lost reply, `interrupted` names the request.
        """
        if method == "GET":
            yield lambda _status: None
            return
        self._on_change()
        what = f"{method} {url}"
        is_change = not _BOOKKEEPING.search(url)
        is_repetition = what in self._unconfirmed  # an answer to a repeated request does not settle its first attempt

        def settle() -> None:
            if not is_repetition:
                self._unconfirmed.pop(what, None)

        def answered(status: int) -> None:
            may_take_effect = 200 <= status < 300 or status in _UNDECIDED_STATUSES
            self.has_changed |= is_change and may_take_effect
            self.has_changed_members |= "/v1/membership/" in url
            if status not in _UNDECIDED_STATUSES:
                settle()

        self._unconfirmed[what] = None
        try:
            yield answered
        except CtlError as error:
            self.has_changed |= is_change and error.outcome_unknown
            if not error.outcome_unknown:
                settle()
            raise

    def command_of(self, url: str) -> str:
        """Return the label of a request in the audit log: `command` for a write of keys, or else `typed` if it is set."""
        if "/v1/kv" in url or not self.typed:
            return self.command
        return f"{self.typed[:_TYPED_MAX]}{MARK}{self._invocation_id}"

    def seen(self) -> None:
        """Record that all changes are known to have taken effect."""
        self._unconfirmed.clear()

    def interrupted(self) -> CtlError:
        """Return the error to print after Ctrl-C."""
        if not self._unconfirmed:
            return CtlError("interrupted", "interrupted")
        were = "was" if len(self._unconfirmed) == 1 else "were"
        message = f"interrupted; {listed(self._unconfirmed)} {were} sent and may have been carried out"
        return CtlError("interrupted", message, hint=Advice("check with", self.check_with))


def operator() -> str:
    try:
        return getpass.getuser()
    except (KeyError, OSError):
        return "unknown"


def operator_and_host() -> str:
    return f"{operator()}@{socket.gethostname()}"
