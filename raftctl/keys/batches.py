"""Encodes the operations of a batch, and refuses the batch at the first operation that exceeds a limit."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

import msgspec

from raftctl.errors import CtlError, usage
from raftctl.keys.values import Check, Delete, Put, as_bytes, check_key, check_value

OPERATIONS_MAX: Final = 4096
BATCH_BYTES_MAX: Final = 8 * 1024 * 1024
_BODY: Final = b'{"ops":[%b]}'


class Batch(NamedTuple):
    """The body of a request, and one of its keys."""

    body: bytes
    key: bytes


def encode_batch(operations: Iterable[Put | Delete | Check]) -> Batch:
    """Return the request for a batch. Call this before the batch takes a slot, because a generator may make calls."""
    if isinstance(operations, Put | Delete | Check):
        raise TypeError(f"operations must be a list, not {type(operations).__name__}")
    encoded: list[bytes] = []
    size = len(_BODY % b"") - 1  # each operation but the first needs a comma
    key = b""
    for operation in operations:
        if len(encoded) == OPERATIONS_MAX:
            raise CtlError("too_large", f"the batch has more than {OPERATIONS_MAX} operations", hint="split it")
        fields = _fields_besides_key(operation)
        key = check_key(as_bytes(operation.key))
        encoded.append(msgspec.json.encode(fields | {"key_base64": key}))
        size += len(encoded[-1]) + 1
        if size > BATCH_BYTES_MAX:
            raise CtlError("too_large", f"in base64, the batch has more than {BATCH_BYTES_MAX} bytes", hint="split it")
    if not encoded:
        raise usage("the batch has no operations")
    return Batch(_BODY % b",".join(encoded), key)


def _fields_besides_key(operation: object) -> dict[str, object]:
    match operation:
        case Put(value=value):
            return {"op": "put", "value_base64": check_value(as_bytes(value, "value"))}
        case Delete():
            return {"op": "delete"}
        case Check(revision=revision):
            return {"op": "check", "revision": revision}
        case _:
            raise TypeError(f"a batch takes Put, Delete and Check, not {type(operation).__name__}")
