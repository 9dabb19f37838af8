"""A queue that all processes of a cluster share, with waiting and acknowledgement.

A claimed item stays in the state until it is acknowledged. Like a lock, a claim is a lease
(recipes/stored/leases.py). An entry that takes over an expired claim names the index of the claim's last
change. If the claim was renewed meanwhile, that index differs, and the claim stays with its holder.

`claim`, and a `take` that waits, work in two steps, so that waiting writes nothing to the log:

1. The query `_queue_next` finds an *offer*, which is a pair of numbers. For an expired claim, these are its token
   and the index of its last change. (0, 0) offers the oldest item, and is the only offer that `take` gets.
2. A command *accepts* the offer. It returns None if other callers were faster, and the caller goes back to step 1.

Each method serves both asyncio and blocking callers. `style.run` returns an awaitable or blocks (api/call_style.py),
and `@styled` tells type checkers which of the two happens (styles.py).
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Protocol, Self, cast, overload

from raft_engine.api.call_style import Style
from raft_engine.recipes.calling.codec import Request
from raft_engine.recipes.calling.waiting import SECONDS_MAX, Place, deadline_after, ttl_in_ms
from raft_engine.recipes.definition.styles import Awaited, Recipe, styled
from raft_engine.recipes.shared_state import Claim, SharedState

# Everything from here to `SharedQueue` is only for type checkers. It gives `SharedQueue.claim` these result types:
#
#                                  blocking        with asyncio
#   wait_s=None       (Sure)       Claim           a coroutine that returns Claim
#   any other wait_s  (Maybe)      Claim | None    a coroutine that returns Claim | None
#
# `@styled` can choose the column, but not the row, because its `ParamSpec` cannot carry overloads.


class _ClaimCall[Sure, Maybe](Protocol):
    """The bound method `claim`, whose `wait_s` chooses the row. A wait without a limit never returns None."""

    @overload
    def __call__(self, *, ttl_s: float = 30, wait_s: None) -> Sure: ...
    @overload
    def __call__(self, *, ttl_s: float = 30, wait_s: float | None = 0) -> Maybe: ...


class _StyledClaim(Protocol):
    """The attribute `claim`, whose queue chooses the column. A queue that is used with asyncio is a `Recipe[Awaited]`."""

    @overload
    def __get__(self, owner: None, cls: type | None = None, /) -> Self: ...
    @overload
    def __get__(
        self, owner: Recipe[Awaited], cls: type | None = None, /
    ) -> _ClaimCall[Coroutine[Any, Any, Claim], Coroutine[Any, Any, Claim | None]]: ...
    @overload
    def __get__(self, owner: object, cls: type | None = None, /) -> _ClaimCall[Claim, Claim | None]: ...


def _styled_claim(method: Callable[..., Claim | None]) -> _StyledClaim:
    """Return the method unchanged, with the types of the table above."""
    return cast("_StyledClaim", method)


class SharedQueue[Owner = Any](Recipe[Owner]):
    """A first-in, first-out queue, created by `Shared.queue`.

    `take` delivers an item at most once. `claim` with `ack` delivers it at least once.
    """

    def __init__(self, shared: SharedState, name: str) -> None:
        self._shared = shared
        self.name = name

    @styled
    def put(self, item: Any) -> int:
        """Append an item.

        Args:
            item: Any value of `Shared` except None, with which `take` reports an empty queue.

        Returns:
            The new number of items.

        Raises:
            ValueError: The item is None.
        """
        if item is None and not self._shared.raft_is_inside:  # a command must replay as it did when it was written
            raise ValueError("a queue cannot hold None, with which take reports an empty queue; use another marker")
        return self._shared.queue_put(self.name, item)

    @styled
    def take(self, *, wait_s: float | None = 0) -> Any:
        """Remove and return the oldest item. The item is lost if the caller dies or is cancelled.

        Args:
            wait_s: How long to wait for an item. None waits without a limit.

        Returns:
            The item, or None if the queue is empty. A None that a command has put is returned like any item.

        Raises:
            ForwardToLeader: The cluster does not answer, so the queue may not be empty.
        """
        if wait_s == 0:
            return self._shared.queue_take(self.name)
        style = self._waiting_style("take with wait_s")

        async def take_oldest(_expired_token: int, _last_change: int) -> list[Any]:
            """Accept an offer. Without claims, every offer is (0, 0), so its numbers are not needed."""
            request = Request(self._shared.raft_codec, type(self._shared).queue_take, {"name": self.name})
            item = await style.result(self._shared.raft_client.call(request))
            return [item] if item is not None or request.has_taken_none else []

        return style.run(self._next(take_oldest, deadline_after(wait_s), with_claims=False))

    @_styled_claim
    def claim(self, *, ttl_s: float = 30, wait_s: float | None = 0) -> Claim | None:
        """Reserve an item until `ack`. Items whose claim has expired come first, then the oldest.

        Args:
            ttl_s: After this time without `ack` or `renew`, another caller may claim the item.
            wait_s: How long to wait for an item; None: without a limit.

        Returns:
            A `Claim`, or None if there is no item.

        Raises:
            ForwardToLeader: The cluster does not answer, so the queue may not be empty.
        """
        ttl_ms = ttl_in_ms(ttl_s)
        style = self._waiting_style("claim")

        async def claim(expired_token: int, last_change: int) -> list[Any]:
            claimed = await style.result(self._shared._queue_claim(self.name, ttl_ms, expired_token, last_change))
            return [] if claimed is None else [claimed]

        return cast("Claim | None", style.run(self._next(claim, deadline_after(wait_s), with_claims=True)))

    def _waiting_style(self, what: str) -> Style:
        """Return how the caller waits, by awaiting or by blocking. Inside a command or query, refuse the call `what`."""
        if self._shared.raft_is_inside:
            raise RuntimeError(f"{what} depends on a node's clock, so a command or query cannot call it; use take()")
        return self._shared.raft_client.style

    async def _next(self, accept: Callable[[int, int], Awaitable[list[Any]]], deadline: float, *, with_claims: bool) -> Any:
        """Pass each offer to `accept`, until its list has a result, and return that result. Return None at the deadline.

        Args:
            with_claims: Whether expired claims are offered too.
        """
        watch = self._shared.raft_watch_queue(self.name, with_claims=with_claims)
        # First try without waiting.
        while (offer := await watch.now()) is not None:
            if found := await accept(*offer):
                return found[0]

        # The callers of this process wait in a line, in which only the first one watches the queue.
        with Place((id(self._shared), "queue", self.name, with_claims), self._shared.raft_client.style) as place:
            while time.monotonic() < deadline:
                await place.until_first(deadline)
                # Any other caller reads once at its deadline, so that an outage does not pass for an empty queue.
                offer = await watch.next(deadline)
                if offer is None:  # nothing has arrived yet
                    continue
                if found := await accept(*offer):
                    return found[0]
                watch.forget()  # the watch reports only changes, and the next offer may look the same as this one
        return None

    @styled
    def ack(self, token: int) -> bool:
        """Remove a claimed item permanently.

        Args:
            token: The `token` of the claim.

        Returns:
            False if the claim was already acknowledged or released, or if another caller has
                claimed the item. So at most one call returns True for each item.
        """
        return self._shared._queue_ack(self.name, _checked(token))

    @styled
    def renew(self, token: int) -> bool:
        """Make a claim last for another `ttl_s`.

        Args:
            token: The `token` of the claim.

        Returns:
            False if the claim has ended.
        """
        return self._shared._queue_renew(self.name, _checked(token))

    @styled
    def release(self, token: int, *, delay_s: float = 0) -> bool:
        """End a claim, so that the item is claimed again.

        Args:
            token: The `token` of the claim.
            delay_s: How long the item is held back.

        Returns:
            False if the claim had ended before.

        Raises:
            ValueError: `delay_s` is negative or more than ten years.
        """
        if not 0 <= delay_s <= SECONDS_MAX:
            raise ValueError(f"delay_s is {delay_s:g}; it must be 0 or more, and at most ten years")
        return self._shared._queue_release(self.name, _checked(token), int(delay_s * 1000))

    @styled
    def delete(self) -> bool:
        """Remove the queue with its items and claims.

        Returns:
            Whether the queue had any item or claim.
        """
        return self._shared._delete_name("queues", self.name)

    @styled
    def size(self) -> int:
        """Return the number of items that were never taken or claimed."""
        return self._shared._queue_size(self.name)

    @styled
    def claimed(self) -> int:
        """Return the number of items that were claimed and are not acknowledged yet."""
        return self._shared._queue_claimed(self.name)


def _checked(token: int) -> int:
    if not isinstance(token, int) or token <= 0:
        raise ValueError(f"pass the token of a claim, a positive number, not this {type(token).__name__}")
    return token
