"""Watches and expiring keys, beside the gRPC watches and leases of the newest etcd.

Each measurement is written once, for the `Client` of `coordination_clients.py`. All times are read from the
machine's monotonic clock, which its processes share.

A watcher also checks what it gets, so a change that is missing or a key that expires early ends the measurement.
"""

from __future__ import annotations

import asyncio
import math
import multiprocessing
import resource
import statistics
import time
from collections.abc import AsyncIterator, Coroutine, Iterator, Sequence
from concurrent.futures import Executor, ProcessPoolExecutor
from contextlib import AsyncExitStack, ExitStack, contextmanager, suppress
from itertools import islice, product
from typing import Any, Final, NamedTuple

from coordination_clients import WAIT_S, Change, Client, client_of
from coordination_memory import growth_mib
from load import Load, h2load, longest_gap_ms, wrk
from rows import Group, Options, Row, alone, trees_since, turns
from systems import BenchError, Etcd, Ours, System, installed_build, newest_etcd

PREFIX: Final = "coordination: "
WITHIN_S: Final = 900
"""For one measurement."""
PAUSE_S: Final = 0.01
PACES: Final = {"": PAUSE_S, ", without pauses": 0.0}
"""The seconds between the reply to a put and the next put. After the pause, our watcher's next poll is waiting."""
PLACES: Final = {"the leader": [0], "a follower": [1, 2]}
"""Both followers are measured, because a leader may serve one of them first."""
PUTS_PER_S: Final = 40
"""The puts that a watcher follows in one round, for each second of `--seconds`."""
WATCHERS: Final = 1000
CONNECTIONS: Final = 64
UNWATCHED: Final = "{} without watchers"
TTL_S: Final = 2
"""The shortest ttl that etcd grants with its default timeouts."""
QUIET_KEYS: Final = 20
QUIET_EVERY_S: Final = 0.137
"""No multiple of either system's period, so the keys become due in all of its phases."""
LATENESS_GOAL: Final = "1 s"
PEER_TIMES: Final = 2
"""etcd gets this multiple of our time to delete its due keys. If it needs more, its figure is a lower bound."""
FILL_WRITERS: Final = 6
FILL_BATCH: Final = 16
ONE_ELECTION: Final = "one election"
FILL_MARGIN: Final = 1.5
"""The keys are due after this multiple of the time that writing them is expected to take."""


def watches(options: Options) -> Iterator[Row]:
    """The time from a put until a watcher has it, and the rate of puts beside 1,000 watchers of other keys."""
    _allow_many_connections()
    with _running(options) as systems:
        yield from _delivery_rows(systems, options)
        yield _crowd_row(systems, options)


def _delivery_rows(systems: dict[str, System], options: Options) -> Iterator[Row]:
    rows: dict[str, Row] = {}
    count = math.ceil(PUTS_PER_S * options.seconds)
    with writing_process() as writer:
        for name in turns(list(systems), options.rounds):
            with alone(systems, name) as system:
                for (pace, pause_s), (where, offsets) in product(PACES.items(), PLACES.items()):
                    took_s = [s for offset in offsets for s in finish(deliveries_s(system, writer, offset, count, pause_s))]
                    title = f"{PREFIX}from a put to a watcher at {where}{pace}"
                    goals = {peer: 1.0 for peer in systems if peer.startswith("etcd") and pause_s}
                    rows.setdefault(title, Row(title, "µs", goals, below=True)).add(name, 1e6 * statistics.median(took_s))
    yield from rows.values()


def _crowd_row(systems: dict[str, System], options: Options) -> Row:
    row = Row(f"{PREFIX}puts beside {WATCHERS:,} watchers of other keys", "1/s", {UNWATCHED.format("ours"): 0.9})
    rounds = 2 * options.rounds  # single rounds differ by more than the goal allows
    for turn, name in enumerate(turns(list(systems), rounds)):
        with alone(systems, name) as system:
            order = [(name, WATCHERS), (UNWATCHED.format(name), 0)]
            for label, count in order if turn // len(systems) % 2 else reversed(order):
                row.add_rate(label, finish(puts_beside_watchers(system, count, options.seconds)))
    return row


def watcher_memory(options: Options) -> Iterator[Row]:
    """The memory that writing 4 MB for 500 and for 5,000 watchers adds to the leader, and the elections."""
    _allow_many_connections()
    for count, goal_mib in options.crowds:  # one round each, on a new cluster, because a process reuses freed memory
        what = f"{PREFIX}4 MB for {count:,} watchers"
        goal = f"{goal_mib} MiB"
        memory = Row(f"{what}: added memory", "MiB", {goal: 1.0}, below=True)
        elections = Row(f"{what}: elections", "elections", {ONE_ELECTION: 0.0}, below=True, is_count=True)
        with Ours(tree=installed_build(), tls=options.tls) as system:
            term = system.term()
            memory.add("ours", finish(growth_mib(system, count)))
            elections.add("ours", system.term() - term)
        memory.add(goal, goal_mib)
        elections.add(ONE_ELECTION, 1)
        yield from (memory, elections)


def expiry(options: Options) -> Iterator[Row]:
    """How late a key expires in a quiet cluster."""
    usual = Row(f"{PREFIX}how late a key expires, median", "ms", {}, below=True)
    worst = Row(f"{PREFIX}how late a key expires, the latest of {QUIET_KEYS}", "ms", {LATENESS_GOAL: 1.0}, below=True)
    with _running(options) as systems:
        for name in turns(list(systems), options.rounds):
            with alone(systems, name) as system:
                late_s = finish(lateness_s(system, QUIET_KEYS))
            usual.add(name, 1000 * statistics.median(late_s))
            worst.add(name, 1000 * max(late_s))
    worst.samples[LATENESS_GOAL] = [1000.0] * options.rounds
    yield usual
    yield worst


def mass_expiry(options: Options) -> Iterator[Row]:
    """100,000 keys that are due together, beside a writer: the time until they are gone, and the elections."""
    clusters = _clusters(options)
    what = f"{PREFIX}{options.expiring_keys:,} keys that are due together"
    gone = Row(f"{what}: until all are gone", "ms", {peer: 1.0 for peer in clusters if peer.startswith("etcd")}, below=True)
    writer = Row(f"{what}: a writer's longest time without a successful put", "ms", {}, below=True)
    elections = Row(f"{what}: elections", "elections", {ONE_ELECTION: 0.0}, below=True, is_count=True)
    within_s: float = WITHIN_S
    for name, system in clusters.items():  # one round, because it takes minutes
        with system:
            term = system.term()
            seen = finish(expire_together(system, options.expiring_keys, within_s))
            print(f"  {name}: {seen.gone:,} keys were gone after {seen.gone_s:.1f} s", flush=True)
            elections.add(name, system.term() - term)
            for node in range(len(system.urls)):
                system.kill(node)  # an orderly end would wait for the remaining deletions
        if seen.gone < options.expiring_keys:
            progress = f"{name}: not finished: {seen.gone:,} keys were gone after {seen.gone_s:.0f} s"
            if name == "ours":  # a lower bound could meet no goal
                raise BenchError(progress)
            gone.notes.append(progress)
        if name == "ours":
            within_s = PEER_TIMES * seen.gone_s
        gone.add(name, 1000 * seen.gone_s)
        gone.notes.append(f"{name}: writing the keys took {seen.fill_s:.0f} s")
        writer.add(name, seen.writer_gap_ms)
    elections.add(ONE_ELECTION, 1)
    yield from (gone, writer, elections)


def _allow_many_connections() -> None:
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))


def _clusters(options: Options) -> dict[str, System]:
    etcds = newest_etcd()
    if not etcds:
        raise BenchError("there is no etcd (sh benchmarks/install.sh)")
    ours: dict[str, System] = {name: Ours(tree=tree) for name, tree in trees_since((0, 7), options).items()}
    return ours | {name: Etcd(binary) for name, binary in etcds.items()}


@contextmanager
def _running(options: Options) -> Iterator[dict[str, System]]:
    with ExitStack() as stack:
        yield {name: stack.enter_context(system) for name, system in _clusters(options).items()}


def finish[T](measurement: Coroutine[Any, Any, T]) -> T:
    """Run a measurement on an event loop of its own."""
    try:
        return asyncio.run(asyncio.wait_for(measurement, WITHIN_S))
    except TimeoutError as error:
        raise BenchError(f"{measurement.__name__} has timed out; a watcher may have missed a change") from error


# -- the measurements ------------------------------------------------------------------------------


def writing_process() -> Executor:
    """Return a process for the writer. On the watcher's event loop, the reply to a put would hold up its change."""
    return ProcessPoolExecutor(1, multiprocessing.get_context("spawn"))


async def deliveries_s(system: System, writer: Executor, offset: int, count: int, pause_s: float) -> list[float]:
    """Put keys at the leader, one at a time. Return how long each took to reach a watcher, `offset` nodes further."""
    leader = system.leader()
    keys = [f"watched/{number}" for number in range(count)]
    async with client_of(system.api, system.urls[(leader + offset) % 3]) as watcher:
        replies = await _begun(watcher.watch("watched/"))
        writing = asyncio.wrap_future(writer.submit(_put_in_turn, system.api, system.urls[leader], keys, pause_s))
        sent_at, arrived_at = await asyncio.gather(writing, arrivals(replies, keys))
    return [arrived - sent for sent, arrived in zip(sent_at, arrived_at, strict=True)]


def _put_in_turn(api: str, url: str, keys: list[str], pause_s: float) -> list[float]:
    """Return when each put was sent."""

    async def put() -> list[float]:
        sent_at = []
        async with client_of(api, url) as client:
            for key in keys:
                await asyncio.sleep(pause_s)
                sent_at.append(time.perf_counter())
                await client.put(key)
        return sent_at

    return finish(put())


async def puts_beside_watchers(system: System, count: int, seconds: float) -> Load:
    """Put at full speed while watchers wait at the leader, half of them for a key and half for a prefix."""
    leader = system.leader()
    starts = [f"idle/{number}{'/' * (number % 2)}" for number in range(count)]
    async with AsyncExitStack() as stack:
        waiting = []
        for number, start in enumerate(starts):
            watcher = await stack.enter_async_context(client_of(system.api, system.urls[leader]))
            replies = await _begun(watcher.watch(start, first_wait_s=WAIT_S * (number + 1) / count))
            waiting.append(asyncio.create_task(arrivals(replies, [start])))
        if isinstance(system, Etcd):
            seen = await asyncio.to_thread(h2load, system, "Put", CONNECTIONS, seconds)
        else:
            seen = await asyncio.to_thread(wrk, system, CONNECTIONS, seconds)
        writer = await stack.enter_async_context(client_of(system.api, system.urls[leader]))
        await asyncio.gather(*map(writer.put, starts), *waiting)  # every watcher was still there
    return seen


async def lateness_s(system: System, count: int) -> list[float]:
    """Return, for each of some keys, the time from the end of its ttl until a watcher at the leader has its deletion."""
    due_at: dict[str, float] = {}
    gone_at: dict[str, float] = {}
    async with client_of(system.api, system.urls[system.leader()]) as client:
        deletions = asyncio.create_task(note_deletions(await _begun(client.watch("quiet/")), due_at, gone_at, count))
        for number in range(count):
            await asyncio.sleep(QUIET_EVERY_S)
            key = f"quiet/{number}"
            due_at[key] = time.perf_counter() + TTL_S
            await client.put_expiring([key], TTL_S)
        await deletions
    return [gone_at[key] - due_at[key] for key in due_at]


class MassExpiry(NamedTuple):
    fill_s: float
    gone: int
    gone_s: float
    """From the moment at which the first key is due until a watcher at the leader has had `gone` deletions."""
    writer_gap_ms: float


async def expire_together(system: System, count: int, within_s: float) -> MassExpiry:
    """Write keys that are all due within one second, because etcd's ttls are whole seconds. Then wait until they are gone."""
    url = system.urls[system.leader()]
    gone_at: dict[str, float] = {}
    acknowledged: list[float] = []
    async with client_of(system.api, url) as client:
        fill_estimate_s = count * await _fill_s_per_key(client, math.ceil(count / 25))
        begun = time.perf_counter()
        first_due_at = begun + FILL_MARGIN * fill_estimate_s + 2 * TTL_S
        due_at = await _fill(client, "owner/", count, first_due_at)
        fill_s = time.perf_counter() - begun
        deletions = asyncio.create_task(note_deletions(await _begun(client.watch("owner/")), due_at, gone_at, count))
        await asyncio.sleep(first_due_at - time.perf_counter())
        writing = asyncio.create_task(_keep_writing(system.api, url, acknowledged))
        with suppress(TimeoutError):
            await asyncio.wait_for(deletions, within_s)
        end = time.perf_counter()
        writing.cancel()
    return MassExpiry(fill_s, len(gone_at), end - first_due_at, longest_gap_ms(acknowledged, first_due_at, end))


async def _keep_writing(api: str, url: str, acknowledged: list[float]) -> None:
    """Put one key again and again, and note when a put succeeds. An overloaded system may refuse puts."""
    while True:
        with suppress(BenchError):
            async with client_of(api, url) as client:
                while True:
                    await asyncio.sleep(PAUSE_S)
                    await client.put("written")
                    acknowledged.append(time.perf_counter())


async def _fill_s_per_key(client: Client, count: int) -> float:
    """Time a sample of keys, which outlast the measurement. The first keys only open the connections."""
    await _fill(client, "first/", CONNECTIONS, time.perf_counter() + WITHIN_S)
    begun = time.perf_counter()
    await _fill(client, "sample/", count, begun + WITHIN_S)
    return (time.perf_counter() - begun) / count


async def _fill(client: Client, prefix: str, count: int, first_due_at: float) -> dict[str, float]:
    """Write keys that are due in the second after `first_due_at`. Return the earliest time at which each may expire."""
    keys = (f"{prefix}{number}" for number in range(count))
    due_at: dict[str, float] = {}

    async def write() -> None:
        while batch := list(islice(keys, FILL_BATCH)):
            now = time.perf_counter()
            ttl_s = math.ceil(first_due_at - now)
            if ttl_s <= TTL_S:
                raise BenchError(f"only {len(due_at):,} of {count:,} keys were written before they are due")
            due_at.update(dict.fromkeys(batch, now + ttl_s))
            await client.put_expiring(batch, ttl_s)

    await asyncio.gather(*(write() for _ in range(FILL_WRITERS)))
    return due_at


async def _begun(replies: AsyncIterator[Sequence[Change]]) -> AsyncIterator[Sequence[Change]]:
    await anext(replies)
    return replies


async def arrivals(replies: AsyncIterator[Sequence[Change]], keys: list[str]) -> list[float]:
    """Return when the put of each key arrived. The next changes must be these puts, in this order."""
    arrived_at: list[float] = []
    while len(arrived_at) < len(keys):
        changes = await anext(replies)
        now = time.perf_counter()
        expected = [Change(key, is_deletion=False) for key in keys[len(arrived_at) :][: len(changes)]]
        if list(changes) != expected:
            raise BenchError(f"a watcher got {changes} instead of {expected}")
        arrived_at += [now] * len(changes)
    return arrived_at


async def note_deletions(
    replies: AsyncIterator[Sequence[Change]], due_at: dict[str, float], gone_at: dict[str, float], count: int
) -> None:
    """Note in `gone_at` when the deletion of each key arrives, until `count` keys are gone."""
    while len(gone_at) < count:
        changes = await anext(replies)
        now = time.perf_counter()
        for key in (change.key for change in changes if change.is_deletion):
            if now < due_at[key]:
                raise BenchError(f"{key} has expired {due_at[key] - now:.3f} s early")
            gone_at[key] = now


COORDINATION_GROUPS: dict[str, Group] = {
    "watches": watches,
    "watcher-memory": watcher_memory,
    "expiry": expiry,
    "mass-expiry": mass_expiry,
}
