"""A service as a type checker sees it. Exactly the lines that end with `wrong` have a mistake."""

# ruff: noqa: B018
# fmt: off
from dataclasses import dataclass
from typing import assert_type

from raft_engine import AsyncShared, Awaited, Claim, Shared, command, connect, prepare_deploy, query, sync, watch
from raft_engine.recipes.queues import SharedQueue
from raft_engine.testing.replicated import in_memory


@dataclass
class Booking:
    seat: str


class Theatre(Shared):
    bookings: dict[str, Booking]

    @command
    def book(self, seat: str, *, notes: int = 0) -> Booking:
        self.bookings[seat] = Booking(seat)
        self.counter("sold").add(notes + self.count())
        return self.bookings[seat]

    @command(since=2)
    def cancel(self, seat: str) -> bool:
        return self.bookings.pop(seat, None) is not None

    @query
    def count(self) -> int:
        return len(self.bookings)


class AsyncTheatre(Theatre, Awaited): ...


def size(jobs: SharedQueue) -> object:
    return jobs.size()


def blocking() -> int:
    theatre = sync.connect(Theatre, "http://127.0.0.1:9101")
    assert_type(theatre.book("1A", notes=1), Booking)
    assert_type(theatre.cancel("1A"), bool)
    assert_type(in_memory(Theatre).count(), int)
    assert_type(theatre.queue("jobs").claim(wait_s=None), Claim)
    assert_type(theatre.queue("jobs").claim(wait_s=5), Claim | None)
    prepare_deploy(theatre, None)
    assert_type(theatre.set("seen").items(), set[str | int])
    with theatre.lock("nightly") as lock:
        assert_type(lock.inspect().holder, str | None)
    for count in watch(theatre.count):
        assert_type(count, int)
    assert_type(next(watch(theatre.lock("nightly").inspect)).holder, str | None)
    watch(theatre.dict("names").get, "a", default=1).close()
    watch(theatre.count, 1)  # wrong
    watch(theatre.dict("names").get, 1)  # wrong
    theatre.book(1)  # wrong
    theatre.book("1A", 1)  # wrong
    theatre.cancel()  # wrong
    theatre.bok("1A")  # wrong
    theatre.count().upper()  # wrong
    theatre.counter("hits").add("1")  # wrong
    theatre.queue("jobs").claim().token  # wrong
    theatre.dict("names").set(1, 2)  # wrong
    theatre.bookngs = {}  # wrong
    return theatre.counter("hits").value()


async def awaited() -> int:
    theatre = connect(AsyncTheatre, "http://127.0.0.1:9101", timeout_s=5)
    assert_type(await theatre.book("1A"), Booking)
    assert_type(await theatre.lock("nightly").acquire(), bool)
    assert_type(await AsyncShared().queue("jobs").claim(), Claim | None)
    assert_type(await theatre.queue("jobs").claim(ttl_s=5, wait_s=None), Claim)
    await prepare_deploy(theatre, Theatre)
    prepare_deploy(theatre, Theatre)  # wrong
    await connect(Theatre, "http://127.0.0.1:9101").book("1A")
    async with theatre.lock("nightly") as lock:
        assert_type(await lock.revoke(), bool)
    async for count in watch(theatre.count):
        assert_type(count, int)
    assert_type(await anext(watch(theatre.set("seen").items)), set[str | int])
    watch(theatre.dict("names").get)  # wrong
    await theatre.book(1)  # wrong
    theatre.book("1A")  # wrong
    theatre.counter("hits").add()  # wrong
    theatre.queue("jobs").ack(1)  # wrong
    theatre.count() + 1  # wrong
    await sync.connect(Theatre, "http://127.0.0.1:9101").count()  # wrong
    connect(AsyncTheatre, "http://127.0.0.1:9101", timeout=5)  # wrong
    return await theatre.counter("hits").value()
