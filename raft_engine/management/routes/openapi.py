"""The description of the API at `/openapi.json`, generated from the tables that the server uses.

Source: OpenAPI 3.1; RFC 9457.
"""

from __future__ import annotations

import re
from functools import cache
from typing import Any, Final

import msgspec

from raft_engine.management.endpoint import Call, Description, Routes
from raft_engine.management.page import PAGE
from raft_engine.management.protocol import schema
from raft_engine.management.protocol.access import Role
from raft_engine.management.protocol.problems import PROBLEM_JSON, PROBLEMS
from raft_engine.management.protocol.request_response import Reply
from raft_engine.management.routes.kv_table import KV_ENDPOINTS, OCTETS
from raft_engine.management.routes.reply_schemas import published, with_published_references
from raft_engine.management.routes.table import ENDPOINTS

_REF: Final = "#/components/schemas/{name}"
_ANY_REQUEST: Final = (
    "malformed",
    "unknown_parameter",
    "precondition_failed",
    "request_timeout",
    "unauthorized",
    "forbidden",
    "host_refused",
    "origin_refused",
    "headers_too_large",
    "other_cluster",
    "internal",
    "too_many_connections",
)
"""Problems that any request may have."""
_ANY_BODY: Final = ("too_large", "unsupported_media_type", "unknown_transfer_coding")
_ANY_MUTATION: Final = ("idempotency_key_in_use", "idempotency_key_reused")

_PARAMETERS: Final[dict[str, str]] = {
    "since": "The ETag of the status that the caller already has.",
    "wait": "How long to wait for the effect: 500ms, 5s, 2m or 0. The default is 5s, or 0 for a long poll.",
    "forward": "With `redirect`, a node that does not lead replies 307 with the leader's address. "
    "With `proxy`, it passes a write of keys on to the leader.",
    "expect": 'The same as `expect` in the body, as JSON, for clients that send no body: {"term":7}.',
    "resume": "The `measured.index` of a request without `at` that has timed out. The node goes on waiting for that digest.",
    "at": "The log index of a barrier that was created with `digest` set to true.",
    "consistency": "linearizable (default), lease or stale.",
    "timeout": "How long the answer may take: 500ms, 5s. Default 5s.",
    "ttl": "The key is deleted after this time, unless it is renewed: 1s to 24h. PATCH requires it.",
    "prefix": "Only keys that begin with this prefix.",
    "key": "Only this key.",
    "key_base64": "The same as key, for keys that are not UTF-8.",
    "after_revision": "Pass `upto_revision` from the previous reply. Without it, the reply only gives the present revision.",
    "skip": "Ids of members that are not asked and count as unreachable, separated by commas.",
    "limit": "Maximum number of items; default 100.",
    "after": "List or delete keys after this key. Pass `next` from the previous reply.",
    "upto_revision": "Required. Keys with a higher revision are kept. Pass the X-Raft-Applied of an earlier read.",
    "packed": "Reply in msgpack. The value is `rows`, `revisions`, `keys`, `sizes`, `count` or `usage` (docs/http-api.md).",
    "renewals": "With `true`, each renewal of a ttl is a change too. It cannot be combined with `wait`.",
    "expiry": "With `true`, a list says which of its keys have a ttl, from the same state as the values. "
    "`only` also leaves out the other keys, so a page that has a `next` may be empty.",
    "prefix_base64": "The same as prefix, for keys that are not UTF-8.",
    "after_base64": "The same as after, for keys that are not UTF-8: `next_base64` of the previous reply.",
}
_INTEGERS: Final = frozenset({"after_revision", "upto_revision", "limit", "at", "resume"})
"""The query parameters that are numbers, like the fields of the replies from which a client takes them."""
_ETAG: Final = {
    "description": "The version of what was read, in quotes. For a key, this is its revision.",
    "schema": {"type": "string"},
}
_HEADERS: Final[dict[str, str]] = {
    "X-Raft-Cluster": "The id of the node's cluster. It is missing if the node belongs to no cluster yet.",
    "X-Raft-Node": "The answering node.",
    "X-Raft-Term": "Its term.",
    "X-Raft-Leader": "The leader that the node knows, or 0.",
    "X-Raft-Applied": "Index of the last entry that the node has applied.",
}


routes: Final = Routes()


@routes.add("GET /openapi.json", Role.MONITOR, "The OpenAPI description of this API.", replies={200: "application/json"})
async def describe(_call: Call) -> Reply:
    return Reply(200, description_json())


DESCRIPTION: Final = routes.endpoints[0]


@cache
def description_json() -> bytes:
    return msgspec.json.encode(description())


def description() -> dict[str, Any]:
    """Return the OpenAPI document."""
    rows: list[Description] = [PAGE, *ENDPOINTS, DESCRIPTION, *KV_ENDPOINTS]
    types = {kind for row in rows for kind in (row.request, *row.replies.values()) if isinstance(kind, type)}
    types.add(schema.Problem)
    ordered = sorted(types, key=lambda kind: kind.__name__)
    references, components = msgspec.json.schema_components(ordered, ref_template=_REF)
    reference_of = dict(zip(ordered, references, strict=True))
    _, of_requests = msgspec.json.schema_components([row.request for row in rows if isinstance(row.request, type)])
    for name in of_requests:
        _move_defaults_to_text(components[name])
    paths: dict[str, dict[str, Any]] = {}
    for row in rows:
        paths.setdefault(row.path, {})[row.method.lower()] = _operation(row, reference_of)
    return {
        "openapi": "3.1.0",
        "info": {"title": "raft-engine management endpoint and key-value API", "version": "1"},
        "paths": with_published_references(paths),
        "components": {
            "schemas": with_published_references(published(components)),
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
            "headers": {
                name: {"description": text, "schema": {"type": "string" if name == "X-Raft-Cluster" else "integer"}}
                for name, text in sorted(_HEADERS.items())
            },
        },
    }


def _move_defaults_to_text(component: dict[str, Any]) -> None:
    """Describe the defaults of a request in words, because openapi-typescript requires each field that has a `default`."""
    for field in component.get("properties", {}).values():
        if (default := field.pop("default", None)) is not None:
            sentence = f"The default is {msgspec.json.encode(default).decode()}."
            field["description"] = f"{field.get('description', '')} {sentence}".lstrip()


def _operation(row: Description, reference_of: dict[type, dict[str, Any]]) -> dict[str, Any]:
    operation: dict[str, Any] = {
        "operationId": f"{row.method.lower()}{re.sub('[^a-z0-9]+', '_', row.path)}".rstrip("_"),
        "summary": row.summary,
        "x-role": str(row.role),
        "x-prefix-rights": row.admits_limited,
        "security": [] if row.role is Role.OPEN else [{"token": []}],
        "parameters": _parameters(row),
        "responses": {
            **{str(status): _success(row, kind, reference_of) for status, kind in row.replies.items()},
            **_problems(row, reference_of[schema.Problem]),
        },
    }
    if isinstance(row.request, type):
        content = {"application/json": {"schema": reference_of[row.request]}}
        operation["requestBody"] = {"required": False, "content": content}
    elif row.request:
        operation["requestBody"] = {"required": True, "content": _raw_content(row.request)}
    return operation


def _raw_content(media_type: str) -> dict[str, Any]:
    """Describe a body without fields. Generators of clients recognise bytes only by the format `binary`."""
    return {media_type: {"schema": {"type": "string", "format": "binary"} if media_type == OCTETS else {}}}


def _parameters(row: Description) -> list[dict[str, Any]]:
    text = {"type": "string"}
    found: list[dict[str, Any]] = [
        {"name": name, "in": "path", "required": True, "schema": text} for name in re.findall(r"{(\w+)}", row.path)
    ]
    for name in row.parameters:
        kind = {"type": "integer", "format": "int64"} if name in _INTEGERS else text
        found.append({"name": name, "in": "query", "description": _PARAMETERS[name], "schema": kind})
    headers = [*row.headers, "X-Raft-Cluster", "X-Raft-Node"]
    if _takes_idempotency_key(row):
        headers.append("Idempotency-Key")
    return found + [{"name": name, "in": "header", "schema": text} for name in headers]


def _takes_idempotency_key(row: Description) -> bool:
    return row.mutates and row.takes_idempotency_key and not row.is_method_call


def _success(row: Description, kind: type | str, reference_of: dict[type, dict[str, Any]]) -> dict[str, Any]:
    """Return a successful response. `kind` is the type of a JSON body, another media type, or "" for a reply of 304."""
    reply: dict[str, Any] = {
        "description": "Success." if kind else "Not modified.",
        "headers": {name: {"$ref": f"#/components/headers/{name}"} for name in sorted(_HEADERS)},
    }
    if 304 in row.replies:
        reply["headers"]["ETag"] = _ETAG
    if isinstance(kind, type):
        reply["content"] = {"application/json": {"schema": reference_of[kind]}}
    elif kind:
        reply["content"] = _raw_content(kind)
    return reply


def _problems(row: Description, reference: dict[str, Any]) -> dict[str, Any]:
    """Return one response per status, with its possible codes."""
    of_body = _ANY_BODY if row.request else ()
    of_key = _ANY_MUTATION if _takes_idempotency_key(row) else ()
    by_status: dict[int, list[str]] = {}
    for code in (*row.codes, *_ANY_REQUEST, *of_body, *of_key):
        by_status.setdefault(PROBLEMS[code].status, []).append(code)
    if row.mutates:
        by_status.setdefault(307, []).append("not_leader")
    return {
        str(status): {
            "description": "; ".join(f"`{code}`: {PROBLEMS[code].title}" for code in sorted(set(names))),
            "content": {PROBLEM_JSON.decode(): {"schema": reference}},
        }
        for status, names in sorted(by_status.items())
    }
