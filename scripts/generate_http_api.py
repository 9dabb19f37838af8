"""The blocks of `docs/http-api.md`: every route, reply and error code, out of the description at
`/openapi.json`.
"""

from __future__ import annotations

import re
import textwrap
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, Final

from raft_engine.management.protocol.problems import PROBLEMS
from raft_engine.management.routes.openapi import description
from scripts.generated_blocks import filled

PAGE: Final = Path("docs/http-api.md")
EXAMPLES: Final = {
    "GET /v1/events": "-N $NODE/v1/events",
    "POST /v1/trigger/elect": "--json '{\"pre_vote\": true}' $NODE/v1/trigger/elect",
    "POST /v1/trigger/transfer-leader": "--json '{\"to\": 2}' $NODE/v1/trigger/transfer-leader",
    "POST /v1/trigger/allow-next-revert": '--json \'{"to": 3, "ttl_ms": 600000}\' $NODE/v1/trigger/allow-next-revert',
    "POST /v1/init": '--json \'{"members": {"1": {"raft": "10.0.0.1:7101", "management": "http://10.0.0.1:9101"}}}\' $NODE/v1/init',
    "PATCH /v1/runtime-config": "-X PATCH --json '{\"enable_elect\": false}' $NODE/v1/runtime-config",
    "POST /v1/barrier": "--json '{\"exclude\": [3]}' $NODE/v1/barrier",
    "POST /v1/backup": '-X POST "$NODE/v1/backup?wait=1m"',
    "GET /v1/backup/{id}": "-OJ $NODE/v1/backup/8a3f01c29be47d50",
    "POST /v1/node/wipe": '--json \'{"confirm_node": 3, "confirm_cluster": "orders", '
    '"recover_until": {"term": 4, "node_id": 1, "index": 3731}}\' $NODE/v1/node/wipe',
    "POST /v1/membership/learners": '--json \'{"id": 4, "raft": "10.0.0.4:7101", '
    '"management": "http://10.0.0.4:9101"}\' $NODE/v1/membership/learners',
    "POST /v1/membership/voters": '--json \'{"add": [4], "remove": [3]}\' $NODE/v1/membership/voters',
    "PATCH /v1/kv/{key}": '-X PATCH -H \'If-Match: "12"\' "$NODE/v1/kv/web-1?ttl=10s"',
    "DELETE /v1/kv": '-X DELETE "$NODE/v1/kv?prefix=sessions/&upto_revision=1200"',
}
"""What follows `curl -s` in the examples. A route has none if it is called like its neighbour, or is shown elsewhere."""
_COMMON_FIELDS: Final = ("expect",)
_COMMON_PARAMETERS: Final = ("expect", "forward", "Idempotency-Key", "wait")
"""Of requests that change something; described once, above the routes."""
_ACTION_REPLY: Final = "Reply: `ActionReply` (200 or 202)"
"""The reply of most changes, which is also described above the routes."""
COMMON: Final = 0.45
"""An error that a larger share of the routes can have is not repeated at each of them."""


def page() -> str:
    """Return the whole page."""
    document = description()
    operations = {
        f"{method.upper()} {path}": operation
        for path, methods in document["paths"].items()
        for method, operation in methods.items()
    }
    schemas = document["components"]["schemas"]
    counts = Counter(code for operation in operations.values() for code in _codes(operation))
    common = {code for code, count in counts.items() if count > COMMON * len(operations)}
    queries = {
        (one["name"], one.get("description", ""))
        for operation in operations.values()
        for one in operation["parameters"]
        if one["in"] == "query" and one["name"] not in _COMMON_PARAMETERS
    }
    routes = "\n".join(line for name, each in operations.items() for line in _route(name, each, schemas, common))
    named = sorted({"Problem", *re.findall(r"\w+", routes)} & schemas.keys())
    blocks = {
        "queries": "\n".join(f"- `{name}`: {text}" for name, text in sorted(queries)),
        "routes": routes,
        "replies": "\n".join(line for name in named for line in _body(name, schemas[name])),
        "errors": "\n".join(_errors(common)),
    }
    return filled(PAGE, blocks)


def _errors(common: set[str]) -> Iterator[str]:
    yield textwrap.fill(f"These errors are too common to be listed at each route: {_spans(sorted(common))}.", 100)
    for status in sorted({row.status for row in PROBLEMS.values()}):
        yield f"\n**{status}**\n"
        for code, row in sorted(PROBLEMS.items()):
            if row.status == status:
                yield f"- `{code}`: {row.title}"


def _spans(names: Iterable[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)


def _codes(operation: Mapping[str, Any]) -> set[str]:
    """Return the error codes that an operation names."""
    texts = [reply["description"] for status, reply in operation["responses"].items() if int(status) >= 300]
    return {code for text in texts for code in re.findall(r"`(\w+)`: ", text)}


def _route(name: str, operation: Mapping[str, Any], schemas: Mapping[str, Any], common: set[str]) -> Iterator[str]:
    yield from [f"### {name}", "", *textwrap.wrap(operation["summary"], 100), ""]
    yield from (f"{fact}." for fact in _route_facts(name, operation, schemas, common))
    if name in EXAMPLES:
        yield from ["", "```console", f"$ curl -s {EXAMPLES[name]}", "```"]
    yield ""


def _route_facts(name: str, operation: Mapping[str, Any], schemas: Mapping[str, Any], common: set[str]) -> Iterator[str]:
    limited = ", which may be [limited to prefixes](security.md#limit-a-client-to-prefixes)"
    yield f"Role: `{operation['x-role']}`{limited if operation['x-prefix-rights'] else ''}"
    shared = {"X-Raft-Cluster", "X-Raft-Node", *(() if name.startswith("GET ") else _COMMON_PARAMETERS)}
    parameters = [one for one in operation["parameters"] if one["name"] not in shared]
    for place, title in (("query", "Query"), ("header", "Headers")):
        if names := [f"`{one['name']}`" for one in parameters if one["in"] == place]:
            yield f"{title}: {', '.join(names)}"
    for media, content in operation.get("requestBody", {}).get("content", {}).items():
        if "$ref" not in content["schema"]:
            yield f"Body: `{media}`"
        elif fields := _fields(schemas[_type(content["schema"])]):
            yield f"Body: `{{{fields}}}`"
    replies = {status: reply for status, reply in operation["responses"].items() if int(status) < 300 or status == "304"}
    kinds = dict.fromkeys(_content(reply) for reply in replies.values() if "content" in reply)
    statuses = "" if list(replies) == ["200"] else f" ({' or '.join(replies)})"
    if (line := f"Reply: {', '.join(kinds)}{statuses}") != _ACTION_REPLY:
        yield line
    if codes := sorted(_codes(operation) - common):
        yield f"Errors: {_spans(codes)}"


def _content(message: Mapping[str, Any]) -> str:
    ((media, content),) = message["content"].items()
    return f"`{_type(content['schema'])}`" if "$ref" in content["schema"] else f"`{media}`"


def _body(name: str, schema: Mapping[str, Any]) -> Iterator[str]:
    prose, _, attributes = schema.get("description", "").partition("Attributes:")
    text = " ".join(prose.split())
    yield from [f"**{name}** `{{{_fields(schema)}}}`", *textwrap.wrap(text, 100), ""]
    parts = re.split(r"^ {4}(\w+): ", attributes, flags=re.MULTILINE)[1:]
    for field, meaning in zip(parts[::2], parts[1::2], strict=True):
        yield from textwrap.wrap(f"- `{field}`: {' '.join(meaning.split())}", 100, subsequent_indent="  ")
    if parts:
        yield ""


def _own_fields(schema: Mapping[str, Any]) -> dict[str, Any]:
    return {name: kind for name, kind in schema["properties"].items() if name not in _COMMON_FIELDS}


def _fields(schema: Mapping[str, Any]) -> str:
    """Return the fields of a body. Fields of one type are listed together."""
    required = schema.get("required", [])
    by_type: dict[str, list[str]] = {}
    for name, kind in _own_fields(schema).items():
        remark = " (deprecated)" if kind.get("deprecated") else ""
        by_type.setdefault(_type(kind), []).append(f"{name}{'' if name in required else '?'}{remark}")
    return "; ".join(f"{', '.join(names)}: {kind}" for kind, names in by_type.items())


def _type(schema: Mapping[str, Any]) -> str:
    if "enum" in schema:
        return " | ".join(f'"{value}"' for value in schema["enum"])
    if "$ref" in schema:
        return str(schema["$ref"].rpartition("/")[2])
    if "anyOf" in schema:
        return " | ".join(dict.fromkeys(_type(each) for each in schema["anyOf"]))
    if schema.get("type") == "array":
        return f"[{_type(schema['items'])}]"
    if isinstance(schema.get("additionalProperties"), dict):
        return f"{{id: {_type(schema['additionalProperties'])}}}"
    return str(schema.get("contentEncoding") or schema.get("type", "any"))
