"""Changes to many keys.

The changes are kept in a temporary file while they are planned, and are then written in batches. A key
is changed only if it still has the revision that the plan saw.
"""

from __future__ import annotations

import contextlib
import tempfile
from collections.abc import Callable, Iterable, Iterator, Sequence
from http import HTTPStatus
from itertools import chain
from typing import IO, Final, NamedTuple

import msgspec

from raft_engine.common.texts.progress import ProgressBar
from raftctl.actions.keys.key_requests import new_call
from raftctl.errors import CtlError
from raftctl.session import Session
from raftctl.text import counted, printable

OWN_PREFIX: Final = b"raftctl/"
"""The prefix of raftctl's own keys, such as the runbook lock. Bulk commands never touch these keys."""
EXPIRING: Final = "skipped (written with a ttl)"
"""What a plan says about expiring keys, which a copy would make permanent."""
NAMES_MAX: Final = 10_000
"""The number of keys of each kind that are named in JSON."""
_NAMES_IN_TEXT: Final = 5
_IN_MEMORY_BYTES: Final = 8 * 1024 * 1024
_LENGTH_BYTES: Final = 4
_BATCH_KEYS_MAX: Final = 2000
"""A request may have at most 4,096 operations, and each key takes two: a check and the change."""
_BATCH_BYTES_MAX: Final = 1024 * 1024 - 64 * 1024
"""The size of a batch as JSON. An endpoint accepts 1 MiB."""
_PER_KEY_BYTES: Final = 160
"""The allowance for the JSON of a key's two operations, without the key and the value."""
_BEFORE_ALL_KEYS: Final = b""


class Change(NamedTuple):
    """A change to one key.

    Attributes:
        value: The new value, or None for a deletion.
        revision: The key's revision when the plan was made, or None if the cluster did not have the key.
        saved: The key's revision in a backup.
    """

    key: bytes
    value: bytes | None
    revision: int | None
    saved: int | None = None

    @property
    def json_bytes(self) -> int:
        """The size in a request, which has the key twice, and all bytes in base64."""
        return _PER_KEY_BYTES + (len(self.key) * 2 + len(self.value or b"")) * 4 // 3


class Keys:
    """A count of keys, with the names of the first few keys and of the last key."""

    def __init__(self) -> None:
        self.count = 0
        self.names: list[str] = []
        self._last = b""

    def add(self, *keys: bytes) -> None:
        self.count += len(keys)
        if keys:
            self._last = keys[-1]
        if room := NAMES_MAX - len(self.names):
            self.names += [key.decode("utf-8", "backslashreplace") for key in keys[:room]]

    def line(self, what: str) -> str:
        """Return `7 keys WHAT: a, b, c, d, e and 2 more, up to g`. The last key shows how far a prefix
        reaches.
        """
        first_names = ", ".join(map(printable, self.names[:_NAMES_IN_TEXT]))
        text = f"{counted(self.count, 'key')} {what}: {first_names}"
        if self.count <= _NAMES_IN_TEXT:
            return text
        last_name = printable(self._last.decode("utf-8", "backslashreplace"))
        return f"{text} and {self.count - _NAMES_IN_TEXT:,} more, up to {last_name}"


class Changes:
    """Changes in a private temporary file.

    Each record of the file is a length in `_LENGTH_BYTES` bytes, followed by a list of changes in msgpack.

    Raises:
        CtlError: `target_failed` if the temporary file cannot be written.
    """

    def __init__(self) -> None:
        self._file: IO[bytes] = tempfile.SpooledTemporaryFile(_IN_MEMORY_BYTES)  # noqa: SIM115 (see close)
        self._withdrawn: set[bytes] = set()
        self.count = 0

    def add(self, change: Change) -> None:
        self._append([change])

    def add_deletions(self, keys: Iterable[bytes]) -> None:
        """Add deletions whose revisions are not known."""
        # A plain (key, value, revision) is made much faster than a `Change`, and is read back as one.
        self._append([(key, None, None) for key in keys])

    def withdraw(self, key: bytes) -> None:
        """Take back the change that was added for a key. This is allowed during an iteration."""
        self._withdrawn.add(key)
        self.count -= 1

    def _append(self, changes: Sequence[tuple[object, ...]]) -> None:
        encoded = msgspec.msgpack.encode(changes)
        try:
            self._file.write(len(encoded).to_bytes(_LENGTH_BYTES) + encoded)
        except OSError as error:
            raise no_room(error.strerror) from error
        self.count += len(changes)

    def __iter__(self) -> Iterator[Change]:
        decode = msgspec.msgpack.Decoder(list[Change]).decode
        try:
            self._file.seek(0)
            while length := self._file.read(_LENGTH_BYTES):
                changes = decode(self._file.read(int.from_bytes(length)))
                yield from (one for one in changes if one.key not in self._withdrawn) if self._withdrawn else changes
        except OSError as error:
            raise no_room(error.strerror) from error

    def close(self) -> None:
        with contextlib.suppress(OSError):
            self._file.close()


def no_room(why: object) -> CtlError:
    """Return the error for a temporary file that cannot be written."""
    message = f"the planned changes cannot be kept in a temporary file: {why}"
    return CtlError("target_failed", message, hint="set TMPDIR to a directory with more space")


def key_progress(session: Session, title: str, total: int) -> ProgressBar:
    """Return the progress bar for work on `total` keys. No bar is shown for only a few keys."""
    return session.output.progress(title, hidden=total <= _BATCH_KEYS_MAX)


class _PlannedKeys:
    """Tells whether keys are in a plan. The plan and the questions are both sorted by key, so one pass is enough."""

    def __init__(self, planned: Changes) -> None:
        self._remaining = (change.key for change in planned)
        self._current: bytes | None = _BEFORE_ALL_KEYS
        """The key that was last read from the plan, or None once the plan has ended."""

    def advance_to(self, key: bytes) -> bool:
        """Skip the planned keys before `key`, and return whether the plan has `key` itself."""
        while self._current is not None and self._current < key:
            self._current = next(self._remaining, None)
        return self._current == key


class KeyWriter:
    """Carries out changes, and counts the acknowledged ones.

    A *step* writes one batch, or deletes one part of a prefix. After each step comes a call of `end_step`,
    which `_in_steps` provides. It updates the progress bar, and gives the next step a `--timeout` of its own.

    Attributes:
        raced: The keys that were skipped, because a client changed them after the plan was made.
        created: The keys under a deleted prefix that were kept, because a client created them after the plan.
        on_raced: Is called with each key that `apply` skips, because `raced` names only the first ones.
    """

    def __init__(self, session: Session) -> None:
        self._session = session
        self.written = 0
        self.deleted = 0
        self.raced = Keys()
        self.created = Keys()
        self.on_raced: Callable[[bytes], None] = lambda _key: None
        self._has_lost_reply = False
        """Whether a request to delete a part of a prefix got no reply, so that `deleted` may be too low."""

    def apply(self, planned: Changes, command: str, participle: str) -> None:
        """Write in atomic batches.

        Args:
            planned: The changes of an approved plan.
            command: Describes the operation in the history of the cluster.
            participle: What is done to the keys, as in "12 keys are restored".

        Raises:
            CtlError: A batch failed. Earlier batches stay written, and the message counts their keys.
        """
        with self._in_steps(planned, command, title="writing", participle=participle) as end_step:
            for batch in _batches(planned):
                self._write(batch)
                end_step()

    def delete_prefix(self, prefix: bytes, upto_revision: int, planned: Changes, command: str) -> None:
        """Delete the keys with a prefix whose revision is at most `upto_revision`.

        The node deletes one part of the prefix for each request. Its reply names the keys that were too new, and the
        key after which the next part begins.

        Args:
            planned: The keys that the plan has listed. The listing must be at least as recent as `upto_revision`.
                Afterwards each of these keys is gone or `raced`.

        Raises:
            CtlError: As in `apply`.
        """
        planned_keys = _PlannedKeys(planned)
        with self._in_steps(planned, command, title="deleting", participle="deleted") as end_step:
            self._delete_in_parts(prefix, upto_revision, planned_keys, end_step)
        if self._has_lost_reply:
            # The repeated request does not count the keys that the unanswered one has deleted. So count by the plan.
            self.deleted = planned.count - self.raced.count

    def _delete_in_parts(
        self, prefix: bytes, upto_revision: int, planned_keys: _PlannedKeys, end_step: Callable[[], None]
    ) -> None:
        """Have the node delete one part after another."""
        after = _BEFORE_ALL_KEYS
        while True:
            call = new_call(self._session)
            try:
                part = self._session.engine.kv_delete_prefix(prefix, call, after=after, upto_revision=upto_revision)
            finally:
                self._has_lost_reply |= call.may_be_written
            self._stop_naming_command()
            self.deleted += part.deleted
            self._count_kept(part.kept, planned_keys)
            end_step()
            if part.next is None:
                return
            after = part.next

    def _count_kept(self, kept: Iterable[bytes], planned_keys: _PlannedKeys) -> None:
        """Count the keys that were too new to be deleted: as `raced` if they are in the plan, and otherwise as `created`."""
        for key in kept:
            if planned_keys.advance_to(key):
                self.raced.add(key)
            else:
                self.created.add(key)

    def _stop_naming_command(self) -> None:
        """Send further requests without the command, so that only the first one enters the history of the cluster."""
        self._session.changes.command = ""

    @contextlib.contextmanager
    def _in_steps(self, planned: Changes, command: str, *, title: str, participle: str) -> Iterator[Callable[[], None]]:
        """Run a block under the name `command` in the history of the cluster, and yield its `end_step`.

        If the block fails or is interrupted, tell the user how far it came.
        """
        session = self._session
        session.changes.command = command
        try:
            with key_progress(session, title, planned.count) as bar:

                def end_step() -> None:
                    session.deadline.restart()
                    bar.update(self.written + self.deleted + self.raced.count, planned.count, "keys")

                session.deadline.restart()
                yield end_step
                bar.finish()
        except CtlError as error:
            self._add_progress_to(error, planned, participle)
            raise
        except KeyboardInterrupt:
            session.output.note(f"{self._progress(planned, participle)}; to finish the rest, repeat the command")
            raise
        session.changes.seen()

    def _add_progress_to(self, error: CtlError, planned: Changes, participle: str) -> None:
        error.summary += f"; {self._progress(planned, participle)}"
        if error.is_transient:
            error.add_hint("to finish the rest, repeat the command when the cluster takes writes")
        elif self.written + self.deleted:
            error.add_hint("to finish the rest, fix the cause and repeat the command")
        error.measured |= {"written": self.written, "deleted": self.deleted}

    def _progress(self, planned: Changes, participle: str) -> str:
        return f"{self.written + self.deleted:,} of {counted(planned.count, 'key')} are known to be {participle}"

    def _write(self, batch: Sequence[Change]) -> None:
        """Write a batch.

        If a key of the batch has changed since the plan, split the batch until only that key is skipped. Also
        split a batch that is larger than a proxy allows.
        """
        try:
            self._send(batch)
        except CtlError as error:
            has_raced = error.code == "precondition_failed"
            if len(batch) > 1 and (has_raced or error.status == HTTPStatus.REQUEST_ENTITY_TOO_LARGE):
                middle = len(batch) // 2
                self._write(batch[:middle])
                self._write(batch[middle:])
                return
            if has_raced:  # the batch is down to the key that has changed
                self.raced.add(batch[0].key)
                self.on_raced(batch[0].key)
                return
            raise
        self._stop_naming_command()
        deleted = sum(change.value is None for change in batch)
        self.deleted += deleted
        self.written += len(batch) - deleted

    def _send(self, batch: Sequence[Change]) -> None:
        """Send a batch as one atomic request, and repeat that request until its outcome is known."""
        call = new_call(self._session)
        first = batch[0]
        client = self._session.engine
        # A value that is too large for JSON is alone in its batch, and is sent as a raw body.
        if len(batch) == 1 and first.value is not None and first.json_bytes > _BATCH_BYTES_MAX:
            client.kv_put(first.key, first.value, revision=first.revision, create=first.revision is None, call=call)
        else:
            client.kv_write_all(list(chain.from_iterable(map(_operations, batch))), call, key=first.key)


def _batches(changes: Iterable[Change]) -> Iterator[list[Change]]:
    batch: list[Change] = []
    size = 0
    for change in changes:
        if batch and (size + change.json_bytes > _BATCH_BYTES_MAX or len(batch) == _BATCH_KEYS_MAX):
            yield batch
            batch = []
            size = 0
        batch.append(change)
        size += change.json_bytes
    if batch:
        yield batch


def _operations(change: Change) -> list[dict[str, object]]:
    key = change.key  # bytes become base64 in JSON
    check: dict[str, object] = {"op": "check", "key_base64": key, "revision": change.revision}
    if change.value is None:
        return [check, {"op": "delete", "key_base64": key}]
    return [check, {"op": "put", "key_base64": key, "value_base64": change.value}]
