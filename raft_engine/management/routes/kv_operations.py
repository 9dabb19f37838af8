"""Translates the operations of `POST /v1/kv` into those of the store. There may be thousands, so
this module is compiled.
"""

from __future__ import annotations

from raft_engine.kv.commands import VALUE_BYTES_MAX, Check, Delete, Operation, Put
from raft_engine.kv.operator_keys import KEY_PREFIX
from raft_engine.management.protocol.problems import ProblemError
from raft_engine.management.protocol.schema import DeleteOperation, OperationsRequest, PutOperation


def operations_of(request: OperationsRequest) -> tuple[list[Operation], bool]:
    """Return the store's operations, and whether any of them changes a key that belongs to raftctl.

    Raises:
        ValueError: An operation has no key, or two keys.
        ProblemError: A value is too long.
    """
    operations: list[Operation] = []
    changes_raftctl_key = False
    for operation in request.ops:
        text = operation.key
        exact = operation.key_base64
        key = exact if text is None else text.encode()
        if key is None or (text is not None and exact is not None):
            raise ValueError("an operation needs either key or key_base64")
        if isinstance(operation, PutOperation):
            value = operation.value_base64
            if len(value) > VALUE_BYTES_MAX:
                detail = f"a value has {len(value)} bytes; at most {VALUE_BYTES_MAX} are allowed"
                raise ProblemError("too_large", detail, measured={"bytes_max": VALUE_BYTES_MAX})
            operations.append(Put(key, value))
        elif isinstance(operation, DeleteOperation):
            operations.append(Delete(key))
        else:
            operations.append(Check(key, operation.revision))
            continue  # a check changes nothing
        changes_raftctl_key = changes_raftctl_key or key.startswith(KEY_PREFIX)
    return operations, changes_raftctl_key
