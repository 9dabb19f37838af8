"""The parts of requests for keys that the operators' commands share with the client in `raftctl.keys`."""

from __future__ import annotations

from typing import Final
from urllib.parse import urlencode

from raftctl.client.http_types import Reply
from raftctl.client.replies import not_an_endpoint
from raftctl.cluster.models import Value

_ESCAPES: Final = [chr(byte) if bytes([byte]).isalnum() else f"%{byte:02X}" for byte in range(256)]


def condition(revision: int | None, *, create: bool) -> dict[str, str]:
    if create:
        return {"if-none-match": "*"}
    return {} if revision is None else {"if-match": f'"{revision}"'}


def escaped(key: bytes) -> str:
    """Escape everything except letters and digits: a key named `..` must not become a path."""
    return key.decode("latin-1").translate(_ESCAPES)


def duration(seconds: float) -> str:
    return f"{round(seconds * 1000)}ms"


def list_path(prefix: bytes, after: bytes | None, consistency: str) -> str:
    return f"/v1/kv?{urlencode({'prefix': prefix, 'after': after or b'', 'consistency': consistency})}"


def decode_value(reply: Reply) -> Value:
    """Return the value and the revision in the successful reply to a read."""
    revision = reply.headers.get("etag", "").removeprefix("W/").strip('"') or "0"  # the tag is `"N"` or `W/"N"`
    if not revision.isdecimal():
        raise not_an_endpoint("the node", "its ETag is not a revision")
    return Value(reply.body, int(revision))
