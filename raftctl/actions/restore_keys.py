"""Writes the planned changes of `backup restore-keys`, each only if its key still has the revision
that the plan saw.
"""

from __future__ import annotations

import base64
import secrets
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain
from typing import Final, NamedTuple, Protocol, TypeVar

from raftctl.errors import CtlError
from raftctl.session import Session

_BATCH_KEYS_MAX: Final = 2000
"""A write takes two operations, and a request at most 4,096."""
_BATCH_BYTES_MAX: Final = 1024 * 1024 - 64 * 1024
"""Of JSON; an endpoint takes 1 MiB."""
_PER_KEY_BYTES: Final = 160
T = TypeVar("T")


class Repeat(Protocol):
    """Calls a request until its answer is final."""

    def __call__(self, attempt: Callable[[], T], /) -> T: ...


class Change(NamedTuple):
    """One key that is not as it was. `value` None: the backup does not have it. `revision` None:
    the cluster does not. `saved`: the revision in the backup.
    """

    key: bytes
    value: bytes | None
    revision: int | None
    saved: int | None = None

    @property
    def json_bytes(self) -> int:
        return _PER_KEY_BYTES + (len(self.key) * 2 + len(self.value or b"")) * 4 // 3


class KeyWriter:
    """Carries out changes, and counts those that were acknowledged.

    Args:
        session: Has the client.
        repeat: Retries a request.
        skip: Called with each key that a client has changed since the plan.
    """

    def __init__(self, session: Session, repeat: Repeat, skip: Callable[[bytes], None]) -> None:
        self._session = session
        self._repeat = repeat
        self._skip = skip
        self.written = 0
        self.deleted = 0

    def apply(self, changes: Iterable[Change]) -> None:
        """Write in atomic batches. Raises: CtlError: what was done until then stays done."""
        for batch in _batches(changes):
            self._session.deadline.restart()
            self._write(batch)

    def _write(self, batch: Sequence[Change]) -> None:
        """Write a batch. If a key in it was changed meanwhile, split the batch until only that key
        is skipped.
        """
        request_id = secrets.token_hex(16)
        change = batch[0]
        try:
            if len(batch) == 1 and change.value is not None and change.json_bytes > _BATCH_BYTES_MAX:
                key, value, revision = change.key, change.value, change.revision
                self._repeat(
                    lambda: self._session.client.kv_put(
                        key, value, revision=revision, create=revision is None, request_id=request_id
                    )
                )
            else:
                operations = list(chain.from_iterable(map(_operations, batch)))
                self._repeat(lambda: self._session.client.kv_write_all(operations, request_id=request_id))
        except CtlError as error:
            if error.code != "precondition_failed":
                raise
            if len(batch) == 1:
                self._skip(change.key)
                return
            middle = len(batch) // 2
            self._write(batch[:middle])
            self._write(batch[middle:])
        else:
            deleted = sum(change.value is None for change in batch)
            self.deleted += deleted
            self.written += len(batch) - deleted


def _batches(changes: Iterable[Change]) -> Iterator[list[Change]]:
    batch: list[Change] = []
    size = 0
    for change in changes:
        if batch and (size + change.json_bytes > _BATCH_BYTES_MAX or len(batch) == _BATCH_KEYS_MAX):
            yield batch
            batch, size = [], 0
        batch.append(change)
        size += change.json_bytes
    if batch:
        yield batch


def _operations(change: Change) -> list[dict[str, object]]:
    key = base64.b64encode(change.key).decode()
    check: dict[str, object] = {"op": "check", "key_base64": key, "revision": change.revision}
    if change.value is None:
        return [check, {"op": "delete", "key_base64": key}]
    return [check, {"op": "put", "key_base64": key, "value_base64": base64.b64encode(change.value).decode()}]
