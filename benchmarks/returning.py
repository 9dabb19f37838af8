"""Clients that keep their connections to the leader, and all come back at once when it is killed.

Each has one connection and sends a put a second; together they send one every few milliseconds. A
client whose connection breaks goes to the next node at once, follows a redirect at once, and waits
a little after anything else that is no success.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from urllib.parse import urlsplit

from load import HANGS_S, Gap, Writer, ask, longest_gap_ms, put_request
from prepared_tls import PreparedTls
from systems import BenchError, System

PERIOD_S = 1.0
"""Between the puts of one client."""
RETRY_S = 0.05
"""After a refusal, half to one and a half times as long."""
ARRIVE_WITHIN_S = 120
CONNECTS_WITHIN_S = 10
"""Clients that gave up sooner, and began again, would keep a busy node from ever finishing."""
PREPARED = 8
"""TLS connections that each client has prepared when the leader is killed."""
STEADY_S = PERIOD_S
"""How long all write before the action."""


def come_back(system: System, action: Callable[[], None], *, clients: int, seconds: float) -> Gap:
    """Have `clients` write to the leader, act, and watch for `seconds` how long no write succeeds.

    `failed` and `hung` count attempts after the action.
    """
    return asyncio.run(_Crowd(system, clients).run(action, seconds))


class _Crowd:
    def __init__(self, system: System, clients: int) -> None:
        self._name = system.name
        self._leader = system.leader()
        self._ports = [urlsplit(url).port for url in system.urls]
        self._context = system.context
        self._request = put_request(system.api)
        self._clients = clients
        self._prepared: list[PreparedTls] = []
        self._arrived: set[int] = set()
        self._all_here = asyncio.Event()
        self.gap = Gap(0.0, 0, 0, 0)

    async def run(self, action: Callable[[], None], seconds: float) -> Gap:
        tasks = [asyncio.create_task(self._write(number)) for number in range(self._clients)]
        try:
            await asyncio.wait_for(self._all_here.wait(), ARRIVE_WITHIN_S)
            if self._context is not None:
                self._prepared = [PreparedTls(self._context, "127.0.0.1") for _ in range(PREPARED * self._clients)]
            await asyncio.sleep(STEADY_S)
            self.gap.failed = self.gap.hung = self.gap.sent = 0
            acted_at = time.perf_counter()
            await asyncio.to_thread(action)
            await asyncio.sleep(seconds)
            self.gap.gap_ms = longest_gap_ms(self.gap.acknowledged, acted_at, time.perf_counter())
        except TimeoutError:
            raise BenchError(
                f"{self._name}: only {len(self._arrived)} of {self._clients} clients could write within {ARRIVE_WITHIN_S} s"
            ) from None
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
        return self.gap

    async def _write(self, number: int) -> None:
        """Be one client."""
        position = self._leader
        due = time.perf_counter() + PERIOD_S * number / self._clients
        await asyncio.sleep(PERIOD_S * number / self._clients)
        while True:
            pause_s = RETRY_S * random.uniform(0.5, 1.5)
            try:
                async with self._connection(position) as (reader, writer):
                    while True:
                        self.gap.sent += 1
                        async with asyncio.timeout(HANGS_S):
                            status, port = await ask(reader, writer, self._request)
                        if status != 200:
                            break
                        pause_s = 0.0
                        self._acknowledged(number)
                        due = next_slot(due, time.perf_counter())
                        await _stay_connected(reader, due)
                if port in self._ports:
                    position = self._ports.index(port)
                    continue
                self.gap.failed += 1
            except TimeoutError:
                self.gap.hung += 1
            except OSError, EOFError, ValueError:
                self.gap.failed += 1
            position = (position + 1) % len(self._ports)
            await asyncio.sleep(pause_s)

    @asynccontextmanager
    async def _connection(self, position: int) -> AsyncIterator[tuple[asyncio.StreamReader, Writer]]:
        writer: Writer
        async with asyncio.timeout(CONNECTS_WITHIN_S):
            if self._prepared:
                writer = self._prepared.pop()
                reader = await writer.open(self._ports[position])
            else:
                reader, writer = await asyncio.open_connection("127.0.0.1", self._ports[position], ssl=self._context)
        try:
            yield reader, writer
        finally:
            writer.transport.abort()

    def _acknowledged(self, number: int) -> None:
        self.gap.acknowledged.append(time.perf_counter())
        self._arrived.add(number)
        if len(self._arrived) == self._clients:
            self._all_here.set()


def next_slot(due: float, now: float) -> float:
    """Return the first time after `now` at which a client that is due at `due` sends a put."""
    return due if due > now else due + PERIOD_S * ((now - due) // PERIOD_S + 1)


async def _stay_connected(reader: asyncio.StreamReader, until: float) -> None:
    """Wait until it is time; raise an exception if the other side closes the connection."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(until - time.perf_counter()):
            await reader.read(1)
            raise ConnectionResetError
