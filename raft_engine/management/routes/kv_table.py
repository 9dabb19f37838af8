"""The endpoints under /v1/kv and /v1/changes, with their roles and descriptions."""

from __future__ import annotations

from functools import partial
from typing import Final

from raft_engine.common import replies
from raft_engine.management.endpoint import Description
from raft_engine.management.protocol import schema
from raft_engine.management.protocol.access import Role

COLLECTION: Final = "/v1/kv"
ITEM: Final = "/v1/kv/{key}"
CHANGES: Final = "/v1/changes"
OCTETS: Final = "application/octet-stream"

WRITE_QUERY: Final = ("timeout", "forward", "expect")
TTL_QUERY: Final = ("ttl", *WRITE_QUERY)
READ_QUERY: Final = ("consistency", "timeout")
GET_QUERY: Final = (*READ_QUERY, "wait")
CHANGES_QUERY: Final = ("key", "prefix", "after_revision", "wait", "renewals", "key_base64", "prefix_base64", "timeout")
LIST_QUERY: Final = ("prefix", "limit", "after", "prefix_base64", "after_base64", "packed", "expiry", *READ_QUERY)
DELETE_QUERY: Final = ("prefix", "upto_revision", "after", "prefix_base64", "after_base64", "timeout", "forward")


_CONDITIONS: Final = ("If-Match", "If-None-Match")
_WRITE_CODES: Final = (
    "not_leader",
    "no_leader",
    "no_quorum",
    "precondition_failed",
    "overloaded",
    "outcome_unknown",
    "transfer_in_progress",
    "blank",
    "raft_stopped",
    "shutting_down",
)
_GROWTH_CODES: Final = (*_WRITE_CODES, "no_space")
_READ_CODES: Final = ("no_leader", "no_quorum", "recovering", "blank", "timed_out", "raft_stopped", "shutting_down")

_write: Final = partial(
    Description, role=Role.WRITE, query=WRITE_QUERY, replies={200: schema.WriteReply}, codes=_WRITE_CODES
)

KV_ENDPOINTS: Final = (
    _write(
        method="PUT",
        path=ITEM,
        summary="Write a value. The node replies once the write is durable on a quorum and applied on the leader.",
        request=OCTETS,
        codes=_GROWTH_CODES,
        query=TTL_QUERY,
        headers=_CONDITIONS,
    ),
    _write(
        method="PATCH",
        path=ITEM,
        summary="Renew a key: begin a new `ttl`, if the key has the revision in If-Match. Its value and revision stay.",
        query=TTL_QUERY,
        headers=("If-Match",),
        takes_idempotency_key=False,
        codes=_GROWTH_CODES,
    ),
    Description(
        method="GET",
        path=ITEM,
        role=Role.READ,
        summary="Read a value; its revision is the ETag. `wait` holds back a 304, or without If-None-Match a 404.",
        query=GET_QUERY,
        headers=_CONDITIONS,
        replies={200: OCTETS, 304: ""},
        codes=("key_not_found", "precondition_failed", "overloaded", *_READ_CODES),
    ),
    _write(method="DELETE", path=ITEM, summary="Delete a key, whether it exists or not.", headers=_CONDITIONS),
    Description(
        method="GET",
        path=COLLECTION,
        role=Role.READ,
        summary="List keys with their values, sorted bytewise by key. Those below raftctl/history/ need that prefix and the role `operate`.",
        query=LIST_QUERY,
        replies={200: schema.KeyValueList},
        codes=("overloaded", *_READ_CODES),
    ),
    _write(
        method="POST",
        path=COLLECTION,
        summary="Execute several operations as one atomic entry.",
        request=schema.OperationsRequest,
        codes=_GROWTH_CODES,
    ),
    Description(
        method="DELETE",
        path=COLLECTION,
        role=Role.WRITE,
        summary="Delete one batch of keys with a prefix, except those below raftctl/. Repeat until `next_base64` is null.",
        query=DELETE_QUERY,
        replies={200: replies.Deletion},
        codes=tuple(dict.fromkeys((*_WRITE_CODES, *_READ_CODES))),
    ),
    Description(
        method="GET",
        path=CHANGES,
        role=Role.READ,
        summary="The changes of a key or a prefix after a revision, in order. `wait` waits for the first one.",
        query=CHANGES_QUERY,
        replies={200: schema.ChangeList},
        codes=("changes_unavailable", "overloaded", "no_quorum", "recovering", "blank", "raft_stopped", "shutting_down"),
    ),
)
ROLE_OF: Final = {(row.method, row.path): row.role for row in KV_ENDPOINTS}
ALLOWED: Final = {
    path: ", ".join(sorted([row.method for row in KV_ENDPOINTS if row.path == path] + ["HEAD", "OPTIONS"])).encode()
    for path in (COLLECTION, ITEM, CHANGES)
}
"""The methods of each path, as the value of an `Allow` header."""
