"""Follows keys: `GET /v1/changes`, and the read of a key with `wait`.

Both begin with a linearizable read. They then begin a watch *before* they look at the window or at the store, so no
change can fall between the look and the wait. A poll that was woken needs no second read, because it only passes on
entries that are committed.

Thousands of polls may be in progress. So none keeps changes or a value across an `await`, except in a budget
(`large_replies.py`), and except for the one search that is collecting. No search waits for a client.
"""

from __future__ import annotations

import asyncio
from contextlib import nullcontext
from functools import partial
from typing import Final, NamedTuple

from raft_engine.kv.commands import REVISION_MAX
from raft_engine.kv.recent import READ_BYTES, RECORD_OVERHEAD_BYTES, ChangeWindow, OutsideWindowError
from raft_engine.kv.store import KeyValueStore
from raft_engine.kv.views import Item
from raft_engine.management.admission import Presence
from raft_engine.management.context import Context
from raft_engine.management.large_replies import SMALL_BYTES_MAX
from raft_engine.management.protocol.conditions import Preconditions
from raft_engine.management.protocol.problems import ProblemError, malformed
from raft_engine.management.protocol.request_response import Reply, Scope, parse_count, parse_duration
from raft_engine.management.request_state import state_of
from raft_engine.management.routes.encoded_changes import EncodingCache, list_parts
from raft_engine.management.routes.kv_replies import check_has_data, found_reply
from raft_engine.management.watchers import Feed, Selection, confirm_current, engine_restarted
from raft_engine.runtime.yielding import Turns
from raft_engine.store_access.store_reads import check_absence_is_proved, prefetch

CHANGES_MAX: Final = 1000
CHANGES_BYTES_MAX: Final = 4 * 1024 * 1024
"""A reply ends with the entry that reaches this size of keys and values, or `CHANGES_MAX`."""
ROUND_BYTES: Final = 256 * 1024
"""All polls together search this much of the window in one round of the event loop, which takes some milliseconds."""
_CACHE_SPEEDUP: Final = 128
"""A record that is already encoded counts as this many times smaller, so that a full reply of large values is one step."""


class _Found(NamedTuple):
    """A `ChangeList` whose `changes` are the JSON of each revision."""

    changes: list[bytes]
    upto_revision: int


def wait_of(query: dict[str, bytes]) -> float:
    """Return the seconds of `wait`, which are 0 by default."""
    return parse_duration(query["wait"], "wait") if "wait" in query else 0.0


def room_within_s(query: dict[str, bytes]) -> float | None:
    """Return how long the client lets a large reply wait for memory, if it says so."""
    return parse_duration(query["timeout"], "timeout") if "timeout" in query else None


def selection_of(query: dict[str, bytes], key: bytes, prefix: bytes) -> Selection:
    """Return the keys that a request for changes names. `key` and `prefix` are the decoded parameters.

    Raises:
        ProblemError: The request has both parameters, or an empty key, or would wait for renewals.
    """
    renewals = query.get("renewals", b"false")
    if renewals not in {b"true", b"false"}:
        raise malformed("renewals must be true or false")
    has_renewals = renewals == b"true"
    if has_renewals and wait_of(query):
        raise malformed("a renewal ends no wait", "leave out either renewals or wait")
    if "key" not in query and "key_base64" not in query:
        return Selection(prefix, is_prefix=True, has_renewals=has_renewals)
    if "prefix" in query or "prefix_base64" in query:
        raise malformed("give either key or prefix")
    if not key:
        raise malformed("the key is empty", "to follow all keys, leave out key and prefix")
    return Selection(key, is_prefix=False, has_renewals=has_renewals)


class ChangeRoutes:
    """Answers the polls of clients that were admitted."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._turns = Turns(ROUND_BYTES)
        self._cache = EncodingCache()
        self._collecting = asyncio.Semaphore(1)
        """Held by the search that keeps changes from one turn to the next. Unlike a lock, it tells if one would wait."""

    async def changes(self, scope: Scope, query: dict[str, bytes], selection: Selection, timeout_s: float) -> Reply:
        """Return the changes after the query's revision, and wait for one if there is none.

        Raises:
            ProblemError: The node does not have these changes, or may miss changes.
        """
        wait_s = wait_of(query)
        after = (
            parse_count(query["after_revision"], "after_revision", 0, REVISION_MAX) if "after_revision" in query else None
        )
        deadline = asyncio.get_running_loop().time() + wait_s
        watchers = self._context.watchers
        presence = state_of(scope).presence
        load = self._context.loads[state_of(scope).credential]
        with watchers.counting(presence, load) if wait_s else nullcontext():
            feed = watchers.feed()
            await confirm_current(feed.raft, timeout_s)
            if after is None:
                found = _Found([], feed.window.upto)
            elif wait_s:
                found = await self._wait_for_changes(feed, selection, after, deadline, presence)
            else:
                found = await self._search(feed.window, selection, after)
        self._check_may_reply(scope, feed)
        parts = list_parts(found.changes, found.upto_revision)
        if sum(map(len, parts)) <= SMALL_BYTES_MAX:
            return Reply(200, b"".join(parts))
        state_of(scope).large_body = self._context.poll_replies.hold(parts)
        return Reply(200)

    async def _wait_for_changes(
        self, feed: Feed, selection: Selection, after: int, deadline: float, presence: Presence | None
    ) -> _Found:
        while True:
            with feed.watch(selection, has_cursor=True) as watch:
                found = await self._search(feed.window, selection, after)
                if found.changes:
                    return found
                after = max(found.upto_revision, await feed.wait(watch, deadline, presence))
            # Search before the next watch begins, so that the usual case needs none.
            found = await self._search(feed.window, selection, after)
            if found.changes or watch.is_last or feed.is_finished:
                return found
            after = found.upto_revision

    async def _search(self, window: ChangeWindow, selection: Selection, after: int) -> _Found:
        """Return the changes from `after` to the present end of the window, or as many as fit into a reply."""
        search = _Search(window, selection, after, self._cache)
        while not search.is_done and not search.changes:
            after = search.revision
            await self._take_step(search)
        if not search.is_done:
            if self._collecting.locked():
                search.go_back_to(after)  # it must keep nothing while it waits
            async with self._collecting:
                while not search.is_done:
                    await self._take_step(search)
        return _Found(search.changes, search.revision)

    async def _take_step(self, search: _Search) -> None:
        await self._turns.take(RECORD_OVERHEAD_BYTES)
        self._turns.add(search.step())

    async def key_when_changed(
        self, scope: Scope, query: dict[str, bytes], key: bytes, wanted: Preconditions | None, timeout_s: float
    ) -> Reply:
        """Return the reply to the read of a key, once it tells the client something new or the wait is over.

        Raises:
            ProblemError: As for any read, or the node may miss changes.
        """
        if query.get("consistency", b"linearizable") != b"linearizable":
            raise malformed("a read with wait is always linearizable", "leave out consistency")
        deadline = asyncio.get_running_loop().time() + wait_of(query)
        watchers = self._context.watchers
        presence = state_of(scope).presence
        with watchers.counting(presence, self._context.loads[state_of(scope).credential]):
            feed = watchers.feed()
            store = self._context.node.store
            await confirm_current(feed.raft, timeout_s)
            is_last = has_waited = False
            while True:
                with feed.watch(Selection(key, is_prefix=False), has_cursor=False) as watch:
                    await prefetch(store, key)
                    item = _item_of(store, key)
                    if is_last or _is_news(item, wanted):
                        break
                    item = None  # thousands of waiting polls must not each keep a large value
                    await feed.wait(watch, deadline, presence)
                is_last = watch.is_last
                has_waited = True
        self._check_may_reply(scope, feed)
        if item is None or len(item[0]) <= SMALL_BYTES_MAX:
            return found_reply(item, wanted)
        state = state_of(scope)
        if has_waited:
            reply, state.large_body = self._context.poll_replies.hold_body_of(found_reply(item, wanted))
        else:  # the value need not be among the latest changes, so any number of such values may differ
            del item
            read = partial(self._read_again, scope, feed, key, wanted)
            ticket = self._context.ticket(scope)
            reply, state.large_body = await self._context.read_replies.hold_in_turn(read, ticket, room_within_s(query))
        return reply

    async def _read_again(self, scope: Scope, feed: Feed, key: bytes, wanted: Preconditions | None) -> Reply:
        if self._context.raft() is not feed.raft:
            raise engine_restarted()
        store = self._context.node.store
        await prefetch(store, key)
        self._check_may_reply(scope, feed)
        return found_reply(_item_of(store, key), wanted)

    def _check_may_reply(self, scope: Scope, feed: Feed) -> None:
        """Check again what may have changed during a wait: the client's access, and the soundness of the node's data."""
        problem = self._context.why_revoked(scope)
        if problem is not None:
            raise problem
        check_has_data(self._context.node, feed.raft)


class _Search:
    """A search of the window up to its present end. `changes` are all that it has found up to `revision`."""

    __slots__ = (
        "_cache",
        "_change_count",
        "_goal",
        "_selection",
        "_size_bytes",
        "_window",
        "changes",
        "is_done",
        "revision",
    )

    def __init__(self, window: ChangeWindow, selection: Selection, after: int, cache: EncodingCache) -> None:
        self._cache = cache
        self._window = window
        self._selection = selection
        self._goal = window.upto
        self._change_count = self._size_bytes = 0
        self.changes: list[bytes] = []
        self.revision = after
        self.is_done = after == self._goal

    def go_back_to(self, revision: int) -> None:
        """Forget the changes, all of which came after `revision`."""
        self._change_count = self._size_bytes = 0
        self.changes = []
        self.revision = revision

    def step(self) -> int:
        """Search the next records, and return the work in bytes.

        Raises:
            ProblemError: The window does not have them, and nothing was found before.
        """
        work_bytes = 0
        while work_bytes < READ_BYTES and not self.is_done:
            work_bytes += self._search_one_read()
        return work_bytes

    def _search_one_read(self) -> int:
        try:
            records, read_bytes = self._window.read(self.revision, self._goal)
        except OutsideWindowError:
            if not self.changes:
                raise _unavailable(self.revision, self._window) from None
            self.is_done = True  # the next request reports the gap
            return 0
        selection = self._selection
        revision = self.revision
        for record in records:
            revision += 1
            if not record or selection.start not in record:  # saves decoding most records of other keys
                continue
            encoded = self._cache.get(self._window, selection, revision)
            if encoded is None:
                encoded = self._cache.encode(self._window, selection, revision, record)
            else:
                read_bytes -= len(record) - len(record) // _CACHE_SPEEDUP
            if encoded.change_count:
                self.changes.append(encoded.json)
                self._change_count += encoded.change_count
                self._size_bytes += encoded.size_bytes
            if self._change_count >= CHANGES_MAX or self._size_bytes >= CHANGES_BYTES_MAX:
                self._goal = revision
                break
        self.revision = revision
        self.is_done = revision == self._goal
        return read_bytes + RECORD_OVERHEAD_BYTES * len(records)


def _item_of(store: KeyValueStore, key: bytes) -> Item | None:
    item = store.get(key)
    if item is None:
        check_absence_is_proved(store)
    return item


def _is_news(item: Item | None, wanted: Preconditions | None) -> bool:
    """Return whether the reply is other than 304, or, without If-None-Match, other than 404."""
    if wanted is None or wanted.if_none_match is None:
        return item is not None
    if item is None:
        return True
    tag = b"%d" % item[1]
    return wanted.none_match(tag) or not wanted.match(tag)


def _unavailable(after: int, window: ChangeWindow) -> ProblemError:
    if after > window.upto:
        detail = f"revision {after} is in the future: this cluster is at revision {window.upto}"
    else:
        detail = f"this node has only the changes after revision {window.after}, not those after {after}"
    hint = "start over: get the present revision without after_revision, list the keys, and follow from that revision"
    measured = {"after_revision_min": window.after, "after_revision_max": window.upto}
    return ProblemError("changes_unavailable", detail, hint=hint, measured=measured)
