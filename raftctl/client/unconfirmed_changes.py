"""Keeps track of the changes that a command has sent, for its record and for the message after Ctrl-C.

A runbook is rolled back by Ctrl-C. A single request cannot be taken back once it was sent.
"""

from __future__ import annotations

import getpass
import os
import re
import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from http import HTTPStatus
from typing import Final

from raft_engine.common.texts.wording import utc_text
from raftctl.advice import Advice, Command
from raftctl.cluster.history import ID_SEPARATOR
from raftctl.errors import CtlError
from raftctl.text import listed

_UNDECIDED_STATUSES: Final = frozenset(
    {HTTPStatus.ACCEPTED, HTTPStatus.INTERNAL_SERVER_ERROR, HTTPStatus.BAD_GATEWAY, HTTPStatus.GATEWAY_TIMEOUT}
)
"""HTTP statuses after which the change may still take effect."""
_BOOKKEEPING: Final = re.compile(
    r"/v1/(kv/raftctl%2F|barrier|backup|digest/|node/(discard-)?early-copy|node/drop-cache)|Txn|Lease"
)
"""Matches the requests that do not count as a change. They affect only raftctl's own records, such as the lock, or
prepare work.

The paths are those of raft_engine. `Txn` and `Lease` match the gRPC methods of etcd.
"""
_RECORD_PATH: Final = "/v1/kv/raftctl%2Fhistory%2F"
_NODE_TIMEOUT: Final = re.compile(r"[?&]timeout=\w+$")
"""The part of a URL that differs between the attempts of one request."""
_TYPED_MAX: Final = 400
"""The length limit of the command line, in characters. Nodes record 500 characters, which must include the invocation id."""


class UnconfirmedChanges:
    """The changes that one command has sent, and the texts with which the nodes' audit logs record them.

    Args:
        on_change: Called before each request other than a GET is sent, and before a change on a machine.

    Attributes:
        check_with: The command that shows whether the changes took effect.
        reason: The value of `--reason`, for the audit logs of the nodes.
        run: The id of the run, for the audit logs.
        command: The audit label for the next write of keys. Without it, such a write is not recorded.
        typed: The command line, which is the audit label for every other change.
        has_changed: Whether a node has accepted a change, or may have.
        has_changed_members: Whether a request to change the membership was answered, whatever the status.
        invocation_id: The id by which the history groups the requests of this invocation, and finds its record.
        is_notable: Whether the command has changed more than single keys, or may have, and so needs a record.
        began_at: When the first such change began.
        on_begin: Records the command before its first change.
        forbids_further_writes: Whether a write would undo the command's change.
    """

    def __init__(self, on_change: Callable[[], None] = lambda: None) -> None:
        self.check_with = Command("status")
        self.reason = ""
        self.run = ""
        self.command = ""
        self.typed = ""
        self.has_changed = False
        self.has_changed_members = False
        self.invocation_id = os.urandom(4).hex()
        self.is_notable = False
        self.began_at = ""
        self.on_begin: Callable[[], None] = lambda: None
        self.forbids_further_writes = False

        self._on_change = on_change
        self._unconfirmed: dict[str, None] = {}
        """The requests with an unknown outcome, as an ordered set."""

    def begin(self, *, records_first: bool) -> None:
        """Note that a change is about to begin. The command is recorded before one change at most."""
        self.began_at = self.began_at or utc_text(datetime.now(UTC))
        if records_first:
            record, self.on_begin = self.on_begin, lambda: None
            record()

    def record_at_end(self) -> None:
        """Note a change that needs no earlier record, such as a restore, which would replace that record."""
        self.is_notable = True
        self.begin(records_first=False)

    def begin_on_machine(self) -> None:
        """Note that a change is about to begin which no request shows, such as a command over ssh."""
        self._on_change()
        self.has_changed = True
        self.is_notable = True
        self.begin(records_first=True)

    @contextmanager
    def track(self, method: str, url: str) -> Iterator[Callable[[int], None]]:
        """Track one request. The caller passes the status of the reply to the yielded function.

        The request is unconfirmed until a reply or an error tells its outcome. If an earlier attempt of the same
        request is unconfirmed, the request stays so: a node may refuse the retry and have carried out that attempt.
        """
        if method == "GET" or _RECORD_PATH in url:
            yield lambda _status: None
            return
        self._on_change()
        request = f"{method} {_NODE_TIMEOUT.sub('', url)}"
        is_change = not _BOOKKEEPING.search(url)
        is_ordinary_write = "/v1/kv" in url and not self.command
        is_notable = is_change and not is_ordinary_write and "/heartbeat" not in url
        if is_notable:
            self.begin(records_first=bool(self.run))
        is_retry = request in self._unconfirmed
        self._unconfirmed[request] = None

        def record_outcome(*, is_known: bool, has_succeeded: bool) -> None:
            may_take_effect = has_succeeded or not is_known
            if is_change and may_take_effect:
                self.has_changed = True
                self.is_notable |= is_notable
            if is_known and not is_retry:
                self._unconfirmed.pop(request, None)

        def answered(status: int) -> None:
            if "/v1/membership/" in url:
                self.has_changed_members = True
            record_outcome(is_known=status not in _UNDECIDED_STATUSES, has_succeeded=200 <= status < 300)

        try:
            yield answered
        except CtlError as error:
            record_outcome(is_known=not error.outcome_unknown, has_succeeded=False)
            raise

    def command_of(self, url: str) -> str:
        """Return the label of a request in the audit log: `command` for a write of keys, or else `typed`.

        The record of a run has a label too. A node then verifies the author of a run that sends no other change.
        """
        is_record_of_run = _RECORD_PATH in url and bool(self.run)
        label = self.command if "/v1/kv" in url and not is_record_of_run else self.typed
        return label and f"{label[:_TYPED_MAX]}{ID_SEPARATOR}{self.invocation_id}"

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
    except KeyError, OSError:
        return "unknown"


def operator_and_host() -> str:
    return f"{operator()}@{socket.gethostname()}"
