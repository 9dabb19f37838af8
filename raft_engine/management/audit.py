"""The audit log: which client changed what at this node, whose tokens were refused, and which
elections and membership changes the node saw.

Each change has one line before it and one line after it, with the same `id`. A change without its
second line was interrupted. Refused tokens are counted instead of listed, so that guessing cannot
fill the disk. The lines contain neither tokens nor values. Reads of keys are not logged, and a write
of keys is logged only if it comes from an operator and names a command of raftctl.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any, Final
from urllib.parse import unquote

import msgspec

from raft_engine.common.settings.token_lines import shown_prefixes
from raft_engine.common.system.tasks import Tasks
from raft_engine.common.system.threads import in_daemon_thread
from raft_engine.common.texts.text import printable_json
from raft_engine.common.texts.wording import utc_text
from raft_engine.management.authentication import Caller
from raft_engine.management.protocol.access import Security, Token
from raft_engine.management.protocol.problems import ProblemError
from raft_engine.management.protocol.request_response import Reply, Scope
from raft_engine.management.request_state import Change, state_of
from raft_engine.storage.directory.audit_file import FILE_NAME, AuditFile
from raft_engine.types.ids import NodeId
from raft_engine.types.metrics import Alarm
from raft_engine.types.unreadable import UNREADABLE

REFUSALS: Final = frozenset({"unauthorized", "forbidden", "too_many_attempts"})
"""The codes of refused clients."""
WRITE_S: Final = 1.0
"""The longest time that a change waits for its line to be written. The wait is limited because
repairing a disk that hangs may itself need a change.
"""
COUNTING_S: Final = 60.0
"""The refusals of one address within this time share one line."""
_ADDRESSES_MAX: Final = 1024
_WAITING_MAX: Final = 2 * _ADDRESSES_MAX
"""The most lines that may wait for the disk. Further lines go only to the logger. The limit leaves room for
`close`, which writes a line for every counted address at once.
"""
_TEXT_MAX: Final = 500
logger = logging.getLogger("raft_engine.audit")


class _Outcome(msgspec.Struct):
    """The parts of a reply that are logged."""

    code: str | None = None
    effective: Any = None
    changed: bool | None = None


class _RepeatedRefusals(msgspec.Struct):
    """The refusals of one address after the first, which got its own line. `timer` ends the counting."""

    timer: asyncio.TimerHandle
    count: int = 0
    last: ProblemError | None = None


class AuditLog:
    """The audit log of one node. `alarms` reports a line that is lost or late, until the next successful write.

    Each line is appended to the file by a task in `_writing`, and a lock keeps these tasks in order. A caller waits
    at most `WRITE_S` for its task, which goes on afterwards. So `_writing` grows while the disk hangs.
    """

    def __init__(self, file: AuditFile, node_id: NodeId) -> None:
        self.alarms: tuple[Alarm, ...] = ()
        self.dropped = 0
        """The lines that are missing in the file."""
        self._file = file
        self._node_id = node_id
        self._in_order = asyncio.Lock()
        self._writing = Tasks()
        self._logging = Tasks()
        """The calls of `_log_and_append` that no request waits for."""
        self._refused: dict[str, _RepeatedRefusals] = {}
        """The addresses whose refusals are being counted."""

    async def begin(self, scope: Scope, caller: Caller, asked: object) -> Change:
        """Write the line before a change. `asked` is the decoded body of the request."""
        state = state_of(scope)
        fields = state.headers
        change = Change(secrets.token_hex(8), asyncio.get_running_loop().time())
        await self._log_and_append(
            id=change.id,
            event="begin",
            who=caller.name,
            by=caller.by,
            **{"from": _address_of(scope)},
            proxy=state.proxy,
            method=scope["method"],
            path=scope["path"],
            asked=_shown(asked),
            reason=_text(fields.x_raft_reason) or getattr(asked, "reason", "") or None,
            run=_text(fields.x_raft_run) or None,
            operator=_text(fields.x_raft_operator) or None,
            command=_text(fields.x_raft_command) or None,
        )
        return change

    async def end(self, change: Change, reply: Reply) -> None:
        """Write the line after a change."""
        outcome = _Outcome()
        with suppress(*UNREADABLE):
            outcome = msgspec.json.decode(reply.body, type=_Outcome)
        took_ms = round((asyncio.get_running_loop().time() - change.begun) * 1000)
        await self._log_and_append(
            id=change.id, event="end", status=reply.status, **msgspec.structs.asdict(outcome), took_ms=took_ms
        )

    def record_refusal(self, scope: Scope, problem: ProblemError) -> None:
        """Write a line about a refused client. If the address got a line within the last minute,
        only count the refusal.
        """
        client = _address_of(scope)
        if client not in self._refused and len(self._refused) >= _ADDRESSES_MAX:
            client = "other addresses"
        if client in self._refused:
            repeated = self._refused[client]
            repeated.count += 1
            repeated.last = problem
            return
        timer = asyncio.get_running_loop().call_later(COUNTING_S, self._end_counting, client)
        self._refused[client] = _RepeatedRefusals(timer)
        self._log_refused(client, 1, problem)

    def _end_counting(self, client: str) -> None:
        """Stop counting the refusals of an address, and write one line about those that were counted, if any."""
        repeated = self._refused.pop(client)
        repeated.timer.cancel()
        if repeated.last is not None:
            self._log_refused(client, repeated.count, repeated.last)

    def _log_refused(self, client: str, count: int, last: ProblemError) -> None:
        self._logging.start(
            self._log_and_append(event="refused", **{"from": client}, count=count, code=last.code, detail=last.detail)
        )

    def record_access(self, before: Security, now: Security) -> None:
        """Write a line if the reloaded files have changed who may use this endpoint."""
        old = set(before.tokens)
        new = set(now.tokens)
        newly_refused = sorted(_refused_certificates(now) - _refused_certificates(before))
        if old != new or newly_refused:
            granted = sorted(map(_client_text, new - old))
            revoked = sorted(map(_client_text, old - new))
            self._logging.start(self._log_and_append(event="access", granted=granted, revoked=revoked, refuse=newly_refused))

    def note(self, event: str, **facts: object) -> None:
        """Write a line about an event that the node's log also reports. No caller waits for the
        line, and its loss raises no alarm.
        """
        if len(self._writing) < _WAITING_MAX // 2:  # the other half is kept for lines whose loss raises the alarm
            self._writing.start(
                self._append_in_order(self._line({"event": event, **facts}).encode(), is_loss_alarming=False)
            )
        else:
            self.dropped += 1

    async def newest(self, limit: int) -> tuple[list[dict[str, Any]], bool]:
        """Return the last lines, oldest first and without refused clients, and whether the log has
        no older lines.

        Raises:
            OSError: The file cannot be read.
        """

        def read() -> list[dict[str, Any]]:
            records: list[dict[str, Any]] = []
            for line in self._file.newest_first():
                with suppress(*UNREADABLE):  # a full disk may have cut the line off
                    if b'"event":"refused"' not in line:
                        records.append(msgspec.json.decode(line, type=dict))
                if len(records) > limit:  # the extra record shows that the log has older lines
                    break
            return records

        await self._wait_for_writes()
        newest_first = await in_daemon_thread(read, "raft-history")
        oldest_first = newest_first[:limit][::-1]
        is_whole_log = len(newest_first) <= limit
        return oldest_first, is_whole_log

    async def close(self) -> None:
        """Write what was counted, and wait a moment for the disk."""
        for client in list(self._refused):
            self._end_counting(client)
        await self._wait_for_writes()

    async def _wait_for_writes(self) -> None:
        if tasks := self._logging | self._writing:
            await asyncio.wait(tasks, timeout=WRITE_S)

    def _line(self, facts: dict[str, object]) -> str:
        at = utc_text(datetime.now(UTC))
        given = {name: fact for name, fact in facts.items() if fact is not None}
        return printable_json(msgspec.json.encode({"at": at, "node": self._node_id} | given).decode())

    async def _log_and_append(self, **facts: object) -> None:
        """Write one line to the logger and the file; return when it is written, or after a second. Never raises."""
        text = self._line(facts)
        line = text.encode()
        summary = " ".join(str(facts[name]) for name in ("event", "method", "path") if facts.get(name))
        extra = {"detail": summary, "audit": msgspec.Raw(line)}
        logger.info("%s", text, extra=extra)
        is_in_file = await self._append_with_timeout(line)
        if not is_in_file and not logger.isEnabledFor(logging.INFO):
            # The alarm promises that the node's log has the line, so use a level that is enabled.
            logger.log(logging.WARNING if logger.isEnabledFor(logging.WARNING) else logging.ERROR, "%s", text, extra=extra)

    async def _append_with_timeout(self, line: bytes) -> bool:
        """Append a line, and return whether that has succeeded within a second."""
        if len(self._writing) >= _WAITING_MAX:
            self.dropped += 1
            self._set_alarm("too many lines are waiting for the disk")
            return False
        appending = self._writing.start(self._append_in_order(line))
        done, _ = await asyncio.wait([appending], timeout=WRITE_S)
        if done:
            return appending.result()
        self._set_alarm("the disk has not responded for one second")
        return False

    async def _append_in_order(self, line: bytes, *, is_loss_alarming: bool = True) -> bool:
        """Append a line after all earlier ones, and return whether that succeeded. A success clears the alarm."""
        async with self._in_order:
            try:
                await in_daemon_thread(lambda: self._file.append(line), "raft-audit")
            except OSError as error:
                self.dropped += 1
                if is_loss_alarming:
                    self._set_alarm(error.strerror or str(error))
                return False
            self.alarms = ()
            return True

    def _set_alarm(self, why: str) -> None:
        detail = f"changes are missing in {FILE_NAME}: {why}; the node's log has the missing lines"
        alarm = Alarm("audit_not_written", detail, "free disk space, or check the data directory", self._node_id)
        if alarm not in self.alarms:
            logger.warning("%s (hint: %s)", alarm.detail, alarm.hint)
        self.alarms = (alarm,)


def _client_text(token: Token) -> str:
    """Return `write shop`, or `write shop on shop/, jobs/` for a limited client."""
    line = token.line
    return f"{line.role} {line.name}" + (f" on {shown_prefixes(line.prefixes)}" if line.prefixes else "")


def _refused_certificates(security: Security) -> frozenset[str]:
    return security.tls.refuse if security.tls else frozenset()


def _address_of(scope: Scope) -> str:
    client = scope.get("client")
    return str(client[0]) if client else ""


def _shown(asked: object) -> object:
    """Return a request's body without binary data and empty fields."""
    return _without_empty(msgspec.to_builtins(asked, builtin_types=(bytes,), str_keys=True)) or None


def _without_empty(value: object) -> object:
    if not isinstance(value, dict):
        return value
    items = ((name, _without_empty(inner)) for name, inner in value.items() if not isinstance(inner, bytes))
    return {name: inner for name, inner in items if inner not in (None, "", [], {})}


def _text(header: bytes | None) -> str:
    """Return the text of a percent-encoded header, shortened."""
    return unquote((header or b"").decode("latin-1"))[:_TEXT_MAX]
