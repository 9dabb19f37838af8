"""The parts of requests for keys that the operators' commands share with the client in `raftctl.keys`."""

from __future__ import annotations

from typing import Final
from urllib.parse import urlencode

from raftctl.advice import Advice, Command
from raftctl.client.http_types import Reply
from raftctl.client.replies import not_an_endpoint, require_success
from raftctl.cluster.models import Value
from raftctl.errors import CtlError

_NODES_RUNNING: Final = Advice("check that the nodes are running", Command("status"))


def condition(revision: int | None, *, create: bool) -> dict[str, str]:
    if create:
        return {"if-none-match": "*"}
    return {} if revision is None else {"if-match": f'"{revision}"'}


def escaped(key: bytes) -> str:
    """Escape everything except letters and digits: a key named `..` must not become a path."""
    return "".join(chr(byte) if chr(byte).isascii() and chr(byte).isalnum() else f"%{byte:02X}" for byte in key)


def duration(seconds: float) -> str:
    return f"{round(seconds * 1000)}ms"


def list_path(prefix: bytes, after: bytes | None, consistency: str) -> str:
    return f"/v1/kv?{urlencode({'prefix': prefix, 'after': after or b'', 'consistency': consistency})}"


def value_in(reply: Reply) -> Value:
    """Return the value and the revision in the reply to a read, or raise the reply's error."""
    require_success(reply, "the node")
    revision = reply.headers.get("etag", "").removeprefix("W/").strip('"') or "0"  # the tag is `"N"` or `W/"N"`
    if not revision.isdecimal():
        raise not_an_endpoint("the node", "its ETag is not a revision")
    return Value(reply.body, int(revision))


def deadline_error(last_error: CtlError, unknown_outcome: CtlError | None, tried_for_s: float, option: str) -> CtlError:
    """Return the error at the deadline. An unknown outcome decides its code, because that attempt may have taken effect."""
    decisive = unknown_outcome or last_error
    message = decisive.message
    if decisive is not last_error:
        message += f"; then: {last_error.message}"
    if tried_for_s:
        message += f"; gave up after {tried_for_s:g} s ({option})"
    hint = decisive.hint or last_error.hint or _NODES_RUNNING
    return CtlError(decisive.code, message, hint=hint, rule_ids=decisive.rule_ids, status=decisive.status)
