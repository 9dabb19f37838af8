"""A `Shared` in memory whose calls can be slow or fail, on an event loop that skips every wait."""

from __future__ import annotations

import asyncio
import functools
import itertools
from types import SimpleNamespace
from typing import NamedTuple

import pytest

from raft_engine import AsyncShared, Shared
from raft_engine.errors import OutcomeUnknown, Refused
from raft_engine.recipes import locks, queues
from raft_engine.recipes.calling import leaving, waiting
from raft_engine.recipes.calling.codec import decode_any_call
from raft_engine.recipes.definition.calls import as_reply
from raft_engine.testing.memory_cluster import MemoryClient, MemoryCluster
from raft_engine.types.outcomes import Refusal, RefusalCode

START = 1000.0
"""The clock does not start at 0, so that a moment cannot pass for a duration."""
WATCH_STEP_S = 0.5
STEPS_MAX = 1000
"""A test fails after so many turns of the loop or requests of a client, so that it cannot spin."""


class _Loop(asyncio.BaseEventLoop):
    def __init__(self):
        super().__init__()
        self.now = START
        self._selector = self
        self._turns = itertools.count()

    def time(self):
        return self.now

    def select(self, timeout_s):
        assert timeout_s is not None, "all tasks wait forever"
        assert next(self._turns) < STEPS_MAX, "the test does not end"
        self.now += timeout_s

    def _process_events(self, _events):
        pass

    def _write_to_self(self):
        pass


def in_virtual_time(test):
    """Run a coroutine as a test in which the time moves only when all tasks wait."""

    @functools.wraps(test)
    def run(**arguments):
        with pytest.MonkeyPatch.context() as patch, asyncio.Runner(loop_factory=_Loop) as runner:
            for module in (leaving, locks, queues, waiting):
                patch.setattr(module, "time", SimpleNamespace(monotonic=runner.get_loop().time))
            runner.run(test(**arguments))

    return run


def now() -> float:
    """Return the seconds since the test began."""
    return asyncio.get_running_loop().time() - START


def at(moment: float, function, *arguments) -> None:
    asyncio.get_running_loop().call_at(START + moment, function, *arguments)


def stall(seconds: float) -> None:
    """Let time pass while no other task runs."""
    asyncio.get_running_loop().now += seconds


def no_quorum() -> Refused:
    return Refused(Refusal(RefusalCode.NO_QUORUM, "no quorum"))


def no_reply() -> OutcomeUnknown:
    return OutcomeUnknown(Refusal(RefusalCode.LEADERSHIP_LOST, "no reply"))


class Fate(NamedTuple):
    """What happens to one request. After an error, it was carried out only if the error is `OutcomeUnknown`."""

    error: BaseException | None = None
    request_s: float = 0
    reply_s: float = 0


PROMPT = Fate()


class Sent(NamedTuple):
    name: str
    moment: float
    arguments: dict


class _LoopClock:
    @property
    def now_ms(self) -> int:
        return round(asyncio.get_running_loop().time() * 1000)


def arguments_of(request):
    return request._codec.arguments(decode_any_call(request.data))


class Client(MemoryClient):
    """A client that records its commands and watches, and gives each the fate that a test has planned."""

    def __init__(self, cluster, machine):
        super().__init__(cluster, 1, machine)
        self.sent: list[Sent] = []
        self._fates = {}

    def plan(self, name: str, *fates: Fate, then: Fate = PROMPT) -> None:
        """Set the fates of the next requests for a command, or for "watch"."""
        self._fates[name] = itertools.chain(fates, itertools.repeat(then))

    def moments(self, name: str) -> list[float]:
        return [sent.moment for sent in self.sent if sent.name == name]

    def lease_time(self):
        return asyncio.get_running_loop().time()

    def call(self, request):
        async def call():
            return await self.style.result(MemoryClient.call(self, request))

        return self.style.run(self._send(request.method.name, arguments_of(request), call))

    def watch(self, request, unless, wait_s):
        async def watch():
            end = now() + wait_s
            while True:
                reply = as_reply(self._cluster.nodes[1].raft_outcome(request.data))
                if reply.value != unless or now() >= end:
                    return reply
                await asyncio.sleep(min(end - now(), WATCH_STEP_S))

        return self.style.run(self._send("watch", {"wait_s": wait_s}, watch))

    async def _send(self, name, arguments, carry_out):
        assert len(self.sent) < STEPS_MAX, "the requests do not end"
        self.sent.append(Sent(name, now(), arguments))
        fate = next(self._fates[name]) if name in self._fates else PROMPT
        if fate.request_s:
            await asyncio.sleep(fate.request_s)
        result = await carry_out() if fate.error is None or isinstance(fate.error, OutcomeUnknown) else None
        if fate.reply_s:
            await asyncio.sleep(fate.reply_s)
        if fate.error is not None:
            raise fate.error
        return result


class Job:
    """The lock "job", as a caller sees it through `client`, and as another process sees it at once."""

    def __init__(self, kind=AsyncShared, client=Client):
        self.cluster = cluster = MemoryCluster({1: Shared}, _LoopClock())
        self.shared = kind()
        self.client = client(cluster, self.shared)
        self.shared.raft_connect(self.client)
        self._other = cluster.client(Shared)

    def lock(self, wait_s=None):
        """Return the lock with a `ttl_s` of 8, so that a renewal is due every 2 seconds."""
        return self.shared.lock("job", ttl_s=8, wait_s=wait_s)

    def occupy(self, until=None):
        """Let the other process hold the lock."""
        self._other.lock_take("job", "other.1", 600_000, 0)
        if until is not None:
            at(until, self._other.lock_release, "job", "other.1")

    def inspect(self):
        return self._other.lock("job").inspect()

    def revoke(self):
        self._other.lock("job").revoke()
