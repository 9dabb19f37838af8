"""Commands of the key-value store (the data of an entry), and their results.

An entry's data is the msgpack array [version, idempotency key or nil, operations]; an operation is
the array [kind, key, value, condition]. A condition is nil (none), -1 (the key must be absent) or
the revision that the key must have. A command is atomic: all conditions are checked before anything
is written.

`encode_…` is for callers, and explains what is wrong with a command. `decode_command` runs on every
node: data that it rejects is a `BadCommand` on all nodes, so the limits of `decode_command` are
part of the format.

The kind of an operation is 0 for put, 1 for delete and 2 for check.

Source: etcd `Txn` (compare, then operations).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Final

import msgspec
from msgspec import Meta

from raft_engine.types.entry import DATA_BYTES_MAX
from raft_engine.types.ids import LogIndex, NodeId, Term
from raft_engine.types.log_id import LogId
from raft_engine.types.unreadable import UNREADABLE

COMMAND_VERSION: Final = 1
KEY_BYTES_MAX: Final = 1024
VALUE_BYTES_MAX: Final = 1024 * 1024
IDEMPOTENCY_KEY_BYTES_MAX: Final = 255
OPERATIONS_MAX: Final = 4096
REVISION_MAX: Final = 2**63 - 1

PUT: Final = 0
DELETE: Final = 1
CHECK: Final = 2
ABSENT: Final = -1
"""The encoded condition which says that the key must be absent."""


class Condition(msgspec.Struct, frozen=True):
    """A condition on a key. Set exactly one of the two fields.

    Attributes:
        revision: The revision that the key must have.
        absent: Whether the key must not exist.
    """

    revision: int | None = None
    absent: bool = False


class Put(msgspec.Struct, frozen=True):
    """An operation that writes a value.

    Attributes:
        key: The key, of 1 to 1,024 bytes.
        value: The value, of at most 1 MiB.
        condition: What must hold for the whole command to be executed.
    """

    key: bytes
    value: bytes
    condition: Condition | None = None


class Delete(msgspec.Struct, frozen=True):
    """An operation that deletes a key. Deleting an absent key is not an error.

    Attributes:
        key: The key.
        condition: What must hold for the whole command to be executed.
    """

    key: bytes
    condition: Condition | None = None


class Check(msgspec.Struct, frozen=True):
    """An operation that changes nothing, but makes the whole command depend on a key.

    Attributes:
        key: The key.
        revision: The revision that the key must have, or None if the key must not exist.
    """

    key: bytes
    revision: int | None


Operation = Put | Delete | Check

# --- results --------------------------------------------------------------------------------------


class Applied(msgspec.Struct, frozen=True, tag="applied", array_like=True, gc=False):
    """The result of a command that was executed.

    Attributes:
        term: The term of its entry.
        node_id: The leader that proposed it.
        revision: The index of its entry, which is the new revision of the written keys.
        duplicate: Whether this is the result of an earlier command with the same idempotency key.
    """

    term: Term
    node_id: NodeId
    revision: LogIndex
    duplicate: bool = False

    @property
    def log_id(self) -> LogId:
        """The id of the entry that executed the command."""
        return LogId(self.term, self.node_id, self.revision)


class ConditionFailed(msgspec.Struct, frozen=True, tag="condition_failed", array_like=True, gc=False):
    """The result of a command whose condition did not hold. Nothing was changed.

    Attributes:
        key: The key of that condition.
        revision: The revision that the key has, or None if it does not exist.
        duplicate: Whether this is the result of an earlier command with the same idempotency key.
    """

    key: bytes
    revision: int | None
    duplicate: bool = False


class BadCommand(msgspec.Struct, frozen=True, gc=False):
    """The result of an entry whose data is not a command. Nothing was changed.

    Attributes:
        detail: An explanation for people, which may differ between versions.
    """

    detail: str


Result = Applied | ConditionFailed | BadCommand

# --- decoding -------------------------------------------------------------------------------------


class WireOperation(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """One operation as encoded in an entry."""

    kind: Annotated[int, Meta(ge=PUT, le=CHECK)]
    key: Annotated[bytes, Meta(min_length=1, max_length=KEY_BYTES_MAX)]
    value: Annotated[bytes, Meta(max_length=VALUE_BYTES_MAX)]
    condition: Annotated[int, Meta(ge=ABSENT, le=REVISION_MAX)] | None


class Command(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """The data of an entry."""

    version: Annotated[int, Meta(ge=COMMAND_VERSION, le=COMMAND_VERSION)]
    idempotency_key: Annotated[bytes, Meta(min_length=1, max_length=IDEMPOTENCY_KEY_BYTES_MAX)] | None
    operations: Annotated[list[WireOperation], Meta(min_length=1, max_length=OPERATIONS_MAX)]


_encode = msgspec.msgpack.Encoder().encode
decode_or_raise: Final = msgspec.msgpack.Decoder(Command).decode
"""A decoder like `decode_command` that raises one of `UNREADABLE` for invalid data. It is faster in
a loop over entries.
"""


def decode_command(data: bytes) -> Command | BadCommand:
    """Return the command in an entry's data. This function never raises, because a node that raised
    here could not apply its log.
    """
    try:
        return decode_or_raise(data)
    except UNREADABLE as error:
        return BadCommand(f"not a key-value command: {error}")


# --- encoding -------------------------------------------------------------------------------------


def encode_put(key: bytes, value: bytes, condition: Condition | None = None, idempotency_key: bytes | None = None) -> bytes:
    """Return the command that writes one value, for `Raft.client_write`.

    Args:
        key: The key, of 1 to 1,024 bytes.
        value: The value, of at most 1 MiB.
        condition: What must hold for the value to be written.
        idempotency_key: An id of 1 to 255 bytes. A command that repeats a recent id is not executed
            again, and gets the first result.

    Raises:
        ValueError: An argument is out of bounds; the message names it.
    """
    if not 1 <= len(key) <= KEY_BYTES_MAX:  # saves the call for a valid key
        _check_key(key)
    if len(value) > VALUE_BYTES_MAX:
        raise ValueError(f"the value has {len(value)} bytes; at most {VALUE_BYTES_MAX} are allowed")
    wire_condition = None if condition is None else _wire_condition(condition)
    wire_idempotency_key = None if idempotency_key is None else _validated_idempotency_key(idempotency_key)
    return _encode((COMMAND_VERSION, wire_idempotency_key, ((PUT, key, value, wire_condition),)))


def encode_delete(key: bytes, condition: Condition | None = None, idempotency_key: bytes | None = None) -> bytes:
    """Return the command that deletes one key, for `Raft.client_write`.

    Args:
        key: The key.
        condition: What must hold for the key to be deleted.
        idempotency_key: An id that makes retries safe, as in `encode_put`.

    Raises:
        ValueError: An argument is out of bounds; the message names it.
    """
    return encode_operations([Delete(key, condition)], idempotency_key)


def encode_operations(operations: Sequence[Operation], idempotency_key: bytes | None = None) -> bytes:
    """Return the command that executes several operations atomically, for `Raft.client_write`.

    Args:
        operations: From 1 to 4,096 operations. All conditions are checked before anything is
            written.
        idempotency_key: An id that makes retries safe, as in `encode_put`.

    Raises:
        ValueError: There are too few or too many operations, they exceed 64 MiB together, or one is
            out of bounds; the message names it.
    """
    if not 1 <= len(operations) <= OPERATIONS_MAX:
        raise ValueError(f"there are {len(operations)} operations; 1 to {OPERATIONS_MAX} are allowed")
    wire_operations: list[tuple[int, bytes, bytes, int | None]] = []
    for number, operation in enumerate(operations):
        if (
            type(operation) is Put
            and operation.condition is None
            and 1 <= len(operation.key) <= KEY_BYTES_MAX
            and len(operation.value) <= VALUE_BYTES_MAX
        ):
            # This is the common case, and a command may have thousands of operations.
            wire_operations.append((PUT, operation.key, operation.value, None))
            continue
        try:
            wire_operations.append(_wire_operation(operation))
        except ValueError as error:
            raise ValueError(f"operation {number}: {error}") from error
    data = _encode((COMMAND_VERSION, _validated_idempotency_key(idempotency_key), wire_operations))
    if len(data) > DATA_BYTES_MAX:
        raise ValueError(f"the operations have {len(data)} bytes together; an entry holds at most {DATA_BYTES_MAX}")
    return data


def _wire_operation(operation: Operation) -> tuple[int, bytes, bytes, int | None]:
    _check_key(operation.key)
    if isinstance(operation, Check):
        condition = Condition(absent=True) if operation.revision is None else Condition(operation.revision)
        return CHECK, operation.key, b"", _wire_condition(condition)
    wire_condition = None if operation.condition is None else _wire_condition(operation.condition)
    if isinstance(operation, Delete):
        return DELETE, operation.key, b"", wire_condition
    if len(operation.value) > VALUE_BYTES_MAX:
        raise ValueError(f"the value has {len(operation.value)} bytes; at most {VALUE_BYTES_MAX} are allowed")
    return PUT, operation.key, operation.value, wire_condition


def _wire_condition(condition: Condition) -> int:
    has_revision = condition.revision is not None
    if condition.absent == has_revision:  # both or neither
        raise ValueError("a condition needs either a revision or absent=True, but not both")
    if condition.revision is None:
        return ABSENT
    if not 0 <= condition.revision <= REVISION_MAX:
        raise ValueError(f"{condition.revision} is not a revision; a revision is the index of a log entry")
    return condition.revision


def _check_key(key: bytes) -> None:
    if not 1 <= len(key) <= KEY_BYTES_MAX:
        raise ValueError(f"the key has {len(key)} bytes; 1 to {KEY_BYTES_MAX} are allowed")


def _validated_idempotency_key(idempotency_key: bytes | None) -> bytes | None:
    if idempotency_key is not None and not 1 <= len(idempotency_key) <= IDEMPOTENCY_KEY_BYTES_MAX:
        raise ValueError(
            f"the idempotency key has {len(idempotency_key)} bytes; 1 to {IDEMPOTENCY_KEY_BYTES_MAX} are allowed"
        )
    return idempotency_key
