"""The bundled key-value store: put, get, delete, list."""

from __future__ import annotations

import base64
import functools
import sys
import time
import uuid
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Annotated, Final, TypeVar

import typer

from raftctl.client.http import NoTimeLeftError
from raftctl.cluster.models import Item, ItemList, WriteReply
from raftctl.commands.options import ConsistencyOption, KeyArgument
from raftctl.config.paths import path_of
from raftctl.config.reading import read_bytes
from raftctl.deadline import timeout_means
from raftctl.errors import CtlError, usage
from raftctl.output.render import Page
from raftctl.output.tables import Column
from raftctl.session import Session
from raftctl.text import for_shell, printable

T = TypeVar("T")

_PAGE = 1000
"""Keys of one request: the most that an endpoint returns."""
_TRY_FOR_S = 10.0
"""Long enough for an election and a slow disk; --timeout changes it."""
_REPORT_AFTER_S = 1.0
"""After this time the user is informed of the retries."""
_NODES_RUNNING = "are the nodes running? see: raftctl status"
_LONGER = "a longer --timeout retries it, and the write still happens only once"


@timeout_means(_TRY_FOR_S)
def put(
    session: Session,
    key: KeyArgument,
    value: Annotated[str | None, typer.Argument(metavar="[VALUE]", help="Value; - reads stdin.")] = None,
    file: Annotated[Path | None, typer.Option("--file", metavar="FILE", help="Read the value from a file.")] = None,
    if_revision: Annotated[
        int | None, typer.Option("--if-revision", min=1, metavar="N", help="Only if this is the revision of the key.")
    ] = None,
    if_absent: Annotated[bool, typer.Option("--if-absent", help="Only if the key does not exist.")] = False,
) -> None:
    """Write a value. It is durable on a quorum when the command returns."""
    if if_absent and if_revision is not None:
        raise usage("--if-absent and --if-revision are mutually exclusive")
    data = _value(value, file)
    request_id = str(uuid.uuid4())
    if session.flags.dry_run:
        session.output.show(
            "plan", {"key": key, "bytes": len(data)}, [f"would write {len(data)} bytes to {key}"], names=[key]
        )
        return
    _check_cluster_name(session)
    reply = _written(
        session,
        key,
        lambda: session.client.kv_put(_bytes(key), data, revision=if_revision, create=if_absent, request_id=request_id),
    )
    _show_write(session, key, "written", reply)


@timeout_means(_TRY_FOR_S)
def delete(
    session: Session,
    key: KeyArgument,
    if_revision: Annotated[
        int | None, typer.Option("--if-revision", min=1, metavar="N", help="Only if this is the revision of the key.")
    ] = None,
) -> None:
    """Delete a key. Exit code 0 also if it does not exist."""
    request_id = str(uuid.uuid4())
    if session.flags.dry_run:
        session.output.show("plan", {"key": key}, [f"would delete {key}"], names=[key])
        return
    _check_cluster_name(session)
    if if_revision is None and not _exists(session, key):
        data = {"key": key, "revision": None, "log_id": None, "changed": False, "observed": True}
        session.output.show("kv-write", data, [f"nothing to delete: there is no key {printable(key)}"], names=[key])
        return
    reply = _written(
        session, key, lambda: session.client.kv_delete(_bytes(key), revision=if_revision, request_id=request_id)
    )
    _show_write(session, key, "deleted", reply)


def _exists(session: Session, key: str) -> bool:
    """Whether the key exists, by a linearizable read."""
    try:
        until_decided(session, lambda: session.client.kv_get(_bytes(key), consistency="linearizable"))
    except CtlError as error:
        if error.code != "key_not_found":
            raise
        return False
    return True


@timeout_means(_TRY_FOR_S)
def get(session: Session, key: KeyArgument, consistency: ConsistencyOption = "linearizable") -> None:
    """Print a value. A pipe gets its exact bytes."""
    _check_consistency(consistency)
    try:
        found = until_decided(session, lambda: session.client.kv_get(_bytes(key), consistency=consistency))
    except CtlError as error:
        if error.code != "key_not_found":
            raise
        raise CtlError(error.code, f"there is no key {key}", status=error.status) from error
    if session.output.for_people:
        session.output.raw(found.value)
        return
    data = {
        "key": key,
        "value_base64": base64.b64encode(found.value).decode(),
        "value": _text(found.value),
        "revision": found.revision,
    }
    session.output.show("kv", data, [], names=[key])


@timeout_means(_TRY_FOR_S, f"Time for each {_PAGE} keys")
def list_keys(
    session: Session,
    prefix: Annotated[str, typer.Argument(metavar="[PREFIX]", help="Only keys with this prefix.")] = "",
    limit: Annotated[
        int | None, typer.Option("--limit", min=1, metavar="N", help="Maximum number of keys; default: all.")
    ] = None,
    consistency: ConsistencyOption = "linearizable",
) -> None:
    """List keys and values, in byte order."""
    _check_consistency(consistency)
    listing = _Listing(session, _bytes(prefix), limit, consistency)
    columns = [Column("KEY"), Column("REVISION", right=True), Column("VALUE")]
    session.output.show_pages("kv-list", columns, listing.pages(), lambda: {"complete": not listing.has_more})


class _Listing:
    """All keys with a prefix, page by page. `has_more`: the limit has cut it off."""

    def __init__(self, session: Session, prefix: bytes, limit: int | None, consistency: str) -> None:
        self._session = session
        self._prefix = prefix
        self._limit = limit
        self._consistency = consistency
        self.has_more = False

    def pages(self) -> Iterator[Page]:
        after: bytes | None = None
        left = self._limit
        while left is None or left > 0:
            self._session.deadline.restart()
            size = _PAGE if left is None else min(_PAGE, left)
            found = until_decided(self._session, functools.partial(self._page, after, size))
            left = None if left is None else left - len(found.items)
            after = found.after
            is_last = after is None or not found.items
            self.has_more = not is_last and left == 0
            if self.has_more:
                self._session.output.warn(f"there are more keys than {self._limit}")
            yield _page(found.items)
            if is_last:
                return

    def _page(self, after: bytes | None, size: int) -> ItemList:
        return self._session.client.kv_list(self._prefix, after=after, limit=size, consistency=self._consistency)


def _page(items: Sequence[Item]) -> Page:
    return Page(
        [
            {
                "key": item.key,
                "value_base64": _base64(item.value_base64),
                "value": _text(item.value_base64),
                "revision": item.revision,
            }
            for item in items
        ],
        [[item.key, str(item.revision), item.value_base64.decode("utf-8", "backslashreplace")] for item in items],
        [item.key for item in items],
    )


def _check_cluster_name(session: Session) -> None:
    """Check `--confirm`. Without it, no node has to be polled. Raises: CtlError: it names another
    cluster.
    """
    if session.flags.confirm is not None:
        session.check_name(session.observe().cluster)


def _bytes(typed: str) -> bytes:
    """Return an argument as the bytes that were typed, also if they are not UTF-8."""
    return typed.encode("utf-8", "surrogateescape")


def _value(value: str | None, file: Path | None) -> bytes:
    if (value is None) == (file is None):
        raise usage("give a value or --file", "raftctl kv put KEY VALUE")
    if value == "-":
        return sys.stdin.buffer.read()
    if file is None:
        return _bytes(value or "")
    try:
        return read_bytes(path_of(str(file), "--file", code="usage"))
    except FileNotFoundError as error:
        raise CtlError("not_found_here", f"there is no file {file}") from error
    except OSError as error:
        raise usage(f"{file} cannot be read: {error.strerror}") from error


def _written(session: Session, key: str, attempt: Callable[[], WriteReply]) -> WriteReply:
    """Return the reply to a write. If its outcome is unknown, the error says how to check."""
    session.changes.check_with = f"raftctl kv get {for_shell(key)}"
    try:
        reply = until_decided(session, attempt)
    except CtlError as error:
        if error.code == "unclear_answer":
            error.hint = f"{error.hint}; then check with: {session.changes.check_with}"
        elif error.outcome_unknown:
            error.hint = f"it may have been carried out; check with: {session.changes.check_with}; {_LONGER}"
        raise
    session.changes.seen()
    return reply


_RESTARTING: Final = frozenset({"raft_stopped", "shutting_down"})
"""Refusals of a node that is being restarted, while the others elect a leader."""


def until_decided(session: Session, attempt: Callable[[], T]) -> T:
    """Retry until the answer is final. Repeating a write is safe: its request id makes it happen
    once.

    Raises: CtlError: the final answer, or the last one at the deadline. An attempt that may have
        been carried out takes precedence over a later one that was not.
    """
    try_for_s = session.timeout_s
    last: CtlError | None = None
    report_at: float | None = time.monotonic() + _REPORT_AFTER_S
    unknown: CtlError | None = None
    while True:
        try:
            return attempt()
        except CtlError as error:
            if not (error.is_transient or error.code in _RESTARTING):
                raise
            unknown = error if error.outcome_unknown else unknown
            if last is None or not isinstance(error, NoTimeLeftError):  # that would say nothing about the cluster
                last = error
            if not session.deadline.again(every_s=0.2):
                raise _deadline_error(last, unknown, try_for_s) from error
            if report_at is not None and time.monotonic() >= report_at:
                session.output.note(f"{error.message}; retrying for up to {try_for_s:g} s")
                report_at = None


def _deadline_error(last: CtlError, unknown: CtlError | None, tried_for_s: float) -> CtlError:
    """Return the error at the deadline."""
    whole = unknown or last
    message = whole.message if whole is last else f"{whole.message}; then: {last.message}"
    if tried_for_s:
        message += f"; gave up after {tried_for_s:g} s (--timeout)"
    hint = whole.hint or last.hint or _NODES_RUNNING
    return CtlError(whole.code, message, hint=hint, rule_ids=whole.rule_ids, status=whole.status)


def _show_write(session: Session, key: str, verb: str, reply: WriteReply) -> None:
    data = {"key": key, "revision": reply.revision, "log_id": reply.log_id, "changed": True, "observed": True}
    cluster = f" of cluster {printable(session.client.cluster)}" if session.client.cluster else ""
    session.output.show("kv-write", data, [f"{verb}: {printable(key)} (revision {reply.revision}{cluster})"], names=[key])


def _check_consistency(word: str) -> None:
    if word not in {"linearizable", "lease", "stale"}:
        raise usage(f"--consistency {word} is none of linearizable, lease, stale")


def _text(value: bytes) -> str | None:
    """Return the value as text, None if it is not UTF-8."""
    try:
        return value.decode()
    except UnicodeDecodeError:
        return None


def _base64(value: bytes) -> str:
    return base64.b64encode(value).decode()
