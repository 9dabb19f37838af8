"""`watch`: iterates over the values of a query or a shared item as they change.

Each step is a long poll that begins with a linearizable read, and nothing is fetched ahead. So a
value is never older than the previous value or the caller's own writes, whichever member answers.
"""

# ruff: noqa: SLF001 (the queries of Shared are private, because a subclass may have any public name)
from __future__ import annotations

import asyncio
import functools
import inspect
import math
from annotationlib import Format
from collections.abc import Callable, Coroutine, Hashable
from concurrent.futures import Future
from typing import Any, Final, Self, cast, overload

from raft_engine.api.call_style import AWAITED, BLOCKING, Signal
from raft_engine.errors import ForwardToLeader, NotAdmitted, Overloaded
from raft_engine.recipes.calling.codec import EXACT_MAGIC, WATCHED, Request
from raft_engine.recipes.calling.waiting import RETRY_S, Watcher
from raft_engine.recipes.definition.calls import Query
from raft_engine.recipes.locks import SharedLock
from raft_engine.recipes.member import decoding
from raft_engine.recipes.queues import SharedQueue
from raft_engine.recipes.shared import Shared, SharedCounter, SharedDict, SharedSet
from raft_engine.recipes.values.kinds import SCALARS, fields_of, kind_of, rank
from raft_engine.types.reply import Reply, fingerprint

POLL_S: Final = 5.0
"""The longest time between two confirmations by a quorum that the value is current."""
OUTAGE_S: Final = 10.0
"""A poll is repeated for at least this long, so that a watch outlasts an election whatever its client's `timeout_s`."""


@overload
def watch[**P, R](read: Callable[P, Coroutine[Any, Any, R]], /, *args: P.args, **kwargs: P.kwargs) -> Changes[R]: ...
@overload
def watch[**P, R](read: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> Changes[R]: ...
def watch(read: Any, /, *args: Any, **kwargs: Any) -> Changes[Any]:
    """Return an iterator over the current result of `read(*args, **kwargs)`, and then its changes.

    The query runs again only after an entry was applied, so it must depend on the state alone.
    When you watch a lock, it appears as expired once the leader has recorded that, usually within half
    a second.
    To follow the leader, use `Raft.leader_changes`.

    Args:
        read: A `@query` method of a member's or a client's object, or a reading method of a shared
            item: `value`, `get`, `items`, `size`, `claimed` or `inspect`.
        *args: The arguments of `read`.
        **kwargs: Its keyword arguments.

    Returns:
        The iterator. It sends nothing until it is asked for a value.

    Raises:
        TypeError: `read` is a command or another function, or does not take these arguments.
        Rejected: An argument does not fit its annotation.
        RuntimeError: The caller is a command or a query.
    """
    if _is_query_method(read):
        app = read.func.__self__
        request = _request_of_query(app, read, args, kwargs)
    elif query := _query_behind(read):
        app = read.__self__._shared
        request = _request_of_shared_item(app, query, read, args, kwargs)
    else:
        example = 'watch(shop.stock, "apples") or watch(shared.counter("hits").value)'
        raise TypeError(f"watch takes a query or a shared item's reading method, not a command or a result; write {example}")
    if app.raft_is_inside:
        raise RuntimeError("a command or query cannot watch, because the state does not change while it runs")
    return Changes(app.raft_client, request)


def _is_query_method(read: object) -> bool:
    """Return whether `read` is `app.some_query`, which is implemented as `partial(app.raft_send, query)`."""
    return isinstance(read, functools.partial) and len(read.args) > 0 and isinstance(read.args[0], Query)


def _request_of_query(app: Any, read: functools.partial[Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Request:
    """Return the request for `app.some_query`, to which the caller may have bound arguments with a further `partial`."""
    query, *bound_args = read.args
    arguments = query.arguments(app, (*bound_args, *args), read.keywords | kwargs)
    return Request(app.raft_codec, query, arguments, WATCHED)


def _query_behind(read: object) -> Query[..., Any] | None:
    """Return the query that a shared item's reading method sends, such as `counter.value`. Return None for anything else."""
    # This table is local, because mypy cannot type it at module level within the cycle of imports.
    queries: dict[object, Query[..., Any]] = {
        SharedCounter.value: Shared._counter_value,
        SharedDict.get: Shared._dict_get,
        SharedDict.items: Shared._dict_items,
        SharedSet.items: Shared._set_items,
        SharedQueue.size: Shared._queue_size,
        SharedQueue.claimed: Shared._queue_claimed,
        SharedLock.inspect: Shared._lock_info,
    }
    return queries.get(getattr(read, "__func__", None))


def _request_of_shared_item(
    app: Any, query: Query[..., Any], read: Any, args: tuple[Any, ...], kwargs: dict[str, Any]
) -> Request:
    """Return the request for the reading method `read` of a shared item, which sends `query`."""
    arguments = inspect.signature(read, annotation_format=Format.FORWARDREF).bind(*args, **kwargs).arguments
    default = arguments.pop("default", None)  # `SharedDict.get` applies its default in the caller, not in the query
    request = Request(app.raft_codec, query, {"name": read.__self__.name, **arguments}, WATCHED)
    if query is Shared._dict_get:  # it returns a sequence with the value, or an empty one
        request.then = lambda found: found[0] if found else default
    return request


class Changes[R]:
    """The iterator that `watch` returns, for one task or thread at a time.

    Use `async for` if the object's calls are awaited, and otherwise `for`. A step raises what a call
    of the query would raise, such as the query's own exception, `AccessDenied`, or `ForwardToLeader`
    after an outage. After an exception or a cancellation, you can continue with the same iterator.
    It holds nothing between two steps, so it does not need to be closed.
    """

    def __init__(self, client: Watcher, request: Request) -> None:
        self._client = client
        self._request = request
        self._fingerprint: bytes | None = None
        """Identifies the bytes of the latest reply."""
        self._content: Hashable = None
        """The data of the latest value (`_content_of`). Replies with other bytes may have the same data."""
        self._is_closed = False
        self._signal: Signal | None = None
        """Wakes the step that is in progress."""

    def close(self) -> None:
        """End the iteration, even while it waits for a change. Any thread may call this method."""
        self._is_closed = True
        if signal := self._signal:
            signal.set()

    def __iter__(self) -> Self:
        return self

    def __aiter__(self) -> Self:
        return self

    def __next__(self) -> R:
        if self._client.style is AWAITED:
            raise TypeError("the calls of this object are awaited, so iterate over its watch with async for")
        try:
            return BLOCKING.run(self._step())
        except StopAsyncIteration:
            raise StopIteration from None

    async def __anext__(self) -> R:
        if self._client.style is BLOCKING:
            raise TypeError("the calls of this object block, so iterate over its watch with for, not async for")
        return await self._step()

    async def _step(self) -> R:
        """Return the next value. After `close`, this method and those below it raise `StopAsyncIteration`."""
        is_step_in_progress = self._signal is not None
        if is_step_in_progress:
            raise RuntimeError("another task or thread is waiting for this watch; call watch() once for each of them")
        try:
            self._signal = self._client.style.signal()
            return await self._poll_until_changed(self._signal)
        finally:
            self._signal = None

    async def _poll_until_changed(self, signal: Signal) -> R:
        """Poll until the value differs from the previous one, and return it.

        A reply is compared twice. Equal bytes show cheaply that nothing has changed. Other bytes are decoded and
        compared as data, because another member may encode the same value differently.
        """
        while not self._is_closed:
            reply = await self._retried_reply(signal)
            new_fingerprint = fingerprint(reply.value)
            if new_fingerprint == self._fingerprint:
                continue
            if self._client.style is AWAITED:  # `decoding` moves a large reply to a thread, so the event loop stays free
                value, content = await decoding(reply.value, functools.partial(self._decode, reply))
            else:
                value, content = self._decode(reply)
            self._fingerprint = new_fingerprint
            if content != self._content:
                self._content = content
                return value
        raise StopAsyncIteration

    async def _retried_reply(self, signal: Signal) -> Reply:
        """Return one reply. The request is repeated for `OUTAGE_S` while there is no leader or the member is overloaded."""
        style = self._client.style
        until = style.now() + OUTAGE_S
        while not self._is_closed:
            try:
                if self._fingerprint is None:
                    return await self._first_reply()
                return await self._long_poll(self._fingerprint, signal)
            except (ForwardToLeader, Overloaded) as error:
                if isinstance(error, NotAdmitted):
                    raise  # this is not an outage, because only an operator can end it
                # A request with the default time limit may give up just before `until`. Another one would double the wait.
                if style.now() + RETRY_S >= until:
                    raise
            await style.sleep(RETRY_S)
        raise StopAsyncIteration

    async def _first_reply(self) -> Reply:
        """Ask for the current value, without waiting for a change."""
        return cast("Reply", await self._client.style.result(self._client.watch(self._request, None, 0)))

    async def _long_poll(self, known: bytes, signal: Signal) -> Reply:
        """Return a reply once its fingerprint differs from `known`, or after at most `POLL_S`.

        A long poll runs in the background, because `close` could not interrupt a blocking request.
        The caller waits for `signal` instead, which both the end of the poll and `close` set.
        """
        style = self._client.style
        outcome: Future[Reply] = Future()

        async def poll() -> None:
            try:
                outcome.set_result(await style.result(self._client.watch(self._request, known, POLL_S)))
            except BaseException as error:  # noqa: BLE001 (raised in the caller)
                outcome.set_exception(error)
            signal.set()

        polling = style.start(poll(), "raft-watch")
        try:
            await signal.wait(math.inf)
        finally:
            if isinstance(polling, asyncio.Task):  # a thread cannot be cancelled, and ends with its poll
                polling.cancel()
        if self._is_closed:
            raise StopAsyncIteration
        return outcome.result()

    def _decode(self, reply: Reply) -> tuple[R, Hashable]:
        value = self._request.finish(reply)
        try:
            return value, _content_of(value, has_order=reply.value.startswith(EXACT_MAGIC))
        except RecursionError:  # the value contains itself, or is very deep
            return value, reply.value


def _content_of(value: Any, *, has_order: bool) -> Hashable:
    """Return a key that is equal for equal data, by which a change is told from a repeat.

    The encoded bytes cannot serve, because members may encode one value differently. Nor can `==`, because it fails
    for NaN and for objects without `__eq__`, and an application's `__eq__` may ignore the field that has changed.

    Args:
        has_order: Whether the order of a dict counts. It does not in a result that only the plain form can hold.
    """
    cls: type = type(value)
    if cls in SCALARS:
        return rank(value)  # tells 1 from 1.0, and makes NaN equal to itself
    key_of = functools.partial(_content_of, has_order=has_order)
    if cls is dict:
        items = map(key_of, value.items())
        return (cls, *items) if has_order else frozenset(items)
    kind = kind_of(cls)
    if kind is None:
        return repr(value)
    # A value may have both attributes and contents, as an instance of a subclass of `list` does.
    attributes = frozenset(map(key_of, fields_of(value).items()))
    contents = map(key_of, kind.parts(value))
    return (cls, attributes, *contents)
