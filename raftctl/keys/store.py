"""The requests of the key-value store, for any driver. Every failure is a `CtlError`.

Source: docs/clients.md.
"""

from __future__ import annotations

import copy
from collections.abc import Callable
from dataclasses import replace
from http import HTTPStatus
from urllib.parse import urlencode

import msgspec
from msgspec import UNSET, UnsetType

from raft_engine.common.ttl_keys import TTL_MAX_S, TTL_MIN_S
from raftctl.client.http_types import Reply
from raftctl.client.key_protocol import condition, decode_value, duration, escaped, list_path
from raftctl.client.replies import code_of, key_page, not_an_endpoint, require_endpoint, require_success
from raftctl.cluster.models import ChangeList, KeyPage, Value, WriteReply
from raftctl.errors import CtlError, usage
from raftctl.keys.batches import Batch
from raftctl.keys.calls import Caller, Request
from raftctl.keys.retries import Call
from raftctl.keys.values import check_key, check_seconds, check_value

PAGE_KEYS = 5000
"""Few enough that decoding a page does not hold up an event loop."""


class Store:
    """The store as one client sees it. `timeout_s` is the default for its calls."""

    def __init__(self, caller: Caller, timeout_s: float) -> None:
        self._caller = caller
        self.driver = caller.driver
        self.timeout_s = timeout_s
        self.page_keys = PAGE_KEYS

    @property
    def urls(self) -> list[str]:
        return self._caller.endpoints.urls

    @property
    def cluster(self) -> str:
        """The id of the cluster for calls that name none, or an empty string if any cluster may serve them."""
        return self._caller.identity.id

    @property
    def attempt_s(self) -> float:
        return self._caller.attempt_s

    def apart(self) -> Store:
        """Return a client with its own connections and its own choice of endpoint, whose failures do not affect this one."""
        caller = replace(self._caller, driver=type(self.driver)(), endpoints=copy.copy(self._caller.endpoints))
        return Store(caller, self.timeout_s)

    def avoid(self, url: str) -> None:
        """Send the next call elsewhere, or at least on a new connection, because this endpoint is silent."""
        if url:
            self._caller.endpoints.move_to_end(url)
            self.driver.disconnect(url)

    def call(
        self,
        timeout_s: float | None = None,
        *,
        attempt_s: float | None = None,
        cluster: str = "",
        once: bool = False,
        on_retry: Callable[[CtlError], None] | None = None,
    ) -> Call:
        """Return a new call, by default with the client's timeout."""
        return Call(self.timeout_s if timeout_s is None else timeout_s, attempt_s, cluster, once, on_retry)

    async def get(self, key: bytes, call: Call) -> Value | None:
        return await self._caller.ask(Request("GET", _path(key), _value), call)

    async def put(
        self,
        key: bytes,
        value: bytes,
        call: Call,
        *,
        revision: int | UnsetType | None = UNSET,
        create: bool = False,
        ttl_s: float | None = None,
    ) -> int:
        """Write a key, and return its revision. A `revision` of None requires the key to be absent, as `create` does."""
        if create and isinstance(revision, int):
            raise usage("a key cannot both be absent and have a revision", "pass either if_absent or if_revision")
        check_value(value)
        headers = _condition(revision, create=create)
        return await self._caller.ask(
            Request("PUT", _write_path(key, ttl_s), _revision, headers, value, is_write=True, key=key), call
        )

    async def delete(self, key: bytes, call: Call, *, revision: int | UnsetType | None = UNSET) -> None:
        request = Request("DELETE", _write_path(key), _revision, _condition(revision), is_write=True, key=key)
        await self._caller.ask(request, call)

    async def batch(self, batch: Batch, call: Call) -> int:
        """Carry out all operations or none, and return their revision."""
        headers = {"content-type": "application/json"}
        request = Request("POST", "/v1/kv?forward=proxy", _revision, headers, batch.body, is_write=True, key=batch.key)
        return await self._caller.ask(request, call)

    async def renew(self, key: bytes, call: Call, *, revision: int, ttl_s: float) -> None:
        """Give a key a full ttl again, which counts from `call.sent_at`."""
        await self._caller.ask(Request("PATCH", _write_path(key, ttl_s), _revision, _condition(revision)), call)

    async def wait_for_change(self, key: bytes, call: Call, *, revision: int | None, wait_s: float) -> bool:
        """Return True as soon as a key is absent, or has a later revision than a given one. False may come early."""
        headers = {"if-none-match": "*" if revision is None else f'"{revision}"'}

        def has_changed(reply: Reply, url: str) -> bool:
            if reply.status == HTTPStatus.NOT_MODIFIED:
                return False
            found = _value(reply, url)
            # A proxy may drop the condition or the ETag, or may answer from its cache.
            return found is None or (revision is not None and found.revision > revision)

        return await self._caller.ask(Request("GET", _path(key), has_changed, headers, wait_s=wait_s), call)

    async def changes(
        self, start: bytes, call: Call, *, is_prefix: bool, after: int | None, wait_s: float = 0.0, renewals: bool = False
    ) -> ChangeList:
        """Return the changes of a key or a prefix, or none, perhaps early. Without `after`, return only the revision."""
        query: dict[str, object] = {"prefix" if is_prefix else "key": start}
        if after is not None:
            query["after_revision"] = after
        if renewals:
            query["renewals"] = "true"
        return await self._caller.ask(Request("GET", f"/v1/changes?{urlencode(query)}", _changes, wait_s=wait_s), call)

    async def page(self, prefix: bytes, after: bytes, size: int, call: Call) -> KeyPage:
        """Return the first rows with a prefix that follow a key."""
        path = f"{list_path(prefix, after, 'linearizable')}&limit={size}&packed=rows"
        return await self._caller.ask(Request("GET", path, _page), call)


def _path(key: bytes) -> str:
    return f"/v1/kv/{escaped(check_key(key))}"


def _write_path(key: bytes, ttl_s: float | None = None) -> str:
    if ttl_s is None:
        return f"{_path(key)}?forward=proxy"
    check_seconds("ttl_s", ttl_s)
    if not TTL_MIN_S <= ttl_s <= TTL_MAX_S:
        raise usage(f"ttl_s is {ttl_s:g}, but it must be from {TTL_MIN_S:g} to {TTL_MAX_S:g}")
    return f"{_path(key)}?ttl={duration(ttl_s)}&forward=proxy"


def _condition(revision: object, *, create: bool = False) -> dict[str, str]:
    if revision is UNSET or revision is None:
        return condition(None, create=create or revision is None)
    if not isinstance(revision, int):
        raise TypeError(f"if_revision must be an int, not {type(revision).__name__}")
    if revision < 1:
        raise usage(f"the revision is {revision}, but revisions begin at 1", "to create a key, pass if_absent=True")
    return condition(revision, create=create)


def _value(reply: Reply, url: str) -> Value | None:
    if reply.status == HTTPStatus.NOT_FOUND and code_of(reply) == "key_not_found":
        return None
    require_success(reply, url)
    return decode_value(require_endpoint(reply, "GET", url, "/v1/kv/"))


def _page(reply: Reply, url: str) -> KeyPage:
    require_success(reply, url)
    return key_page(require_endpoint(reply, "GET", url, "/v1/kv?").body)


def _changes(reply: Reply, url: str) -> ChangeList:
    require_success(reply, url)
    try:
        return msgspec.json.decode(reply.body, type=ChangeList)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise not_an_endpoint(url, str(error)) from error


def _revision(reply: Reply, url: str) -> int:
    require_success(reply, url)
    try:
        revision = msgspec.json.decode(reply.body, type=WriteReply).revision
    except msgspec.MsgspecError, UnicodeDecodeError:
        revision = 0
    if not revision:
        raise CtlError("unclear_answer", f"{url} answered a write with status {reply.status}, but without a revision")
    return revision
