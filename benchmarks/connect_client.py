"""One process of a service that coordinates through `connect` or through kazoo. It prints its actions a second.

    python benchmarks/connect_client.py threads|tasks|kazoo ENDPOINTS ACTION CALLERS SECONDS

The process prints "ready", and begins when its standard input ends. Each caller repeats the action on names of
its own, which the same caller of another process shares. The action `pass` differs: all callers wait for one
lock, and the time from its release until the last caller has had it is measured.
"""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

VALUE = "v" * 20
WARM_UP_CALLS = 20
QUIET_CPU_S = 0.05
"""All waiters have queued once the process uses less CPU time than this in a second."""


def start() -> float:
    """Wait until all processes are ready, and return the time."""
    print("ready", flush=True)
    sys.stdin.read()
    return time.monotonic()


class Ours:
    def __init__(self, endpoints: str, _callers: int) -> None:
        from raft_engine.recipes import Shared
        from raft_engine.sync import connect

        self.shared = connect(Shared, endpoints, timeout_s=60)

    def write(self, caller: int) -> None:
        self.shared.dict("d").set(f"k{caller}", VALUE)

    def read(self, caller: int) -> None:
        self.shared.dict("d").get(f"k{caller}")

    def lock(self, caller: int):
        return self.shared.lock(f"l{caller}")

    def job(self, caller: int) -> None:
        queue = self.shared.queue(f"q{caller}")
        queue.put("x")
        queue.ack(queue.claim().token)


class Kazoo:
    def __init__(self, endpoints: str, callers: int) -> None:
        from kazoo.client import KazooClient

        self.client = KazooClient(endpoints, timeout=30, randomize_hosts=False)
        self.client.start(90)
        self.queues = [self.client.LockingQueue(f"/q{caller}") for caller in range(callers)]
        for caller in range(callers):
            self.client.ensure_path(f"/k{caller}")

    def write(self, caller: int) -> None:
        self.client.set(f"/k{caller}", VALUE.encode())

    def read(self, caller: int) -> None:
        self.client.sync(f"/k{caller}")  # as linearizable as ZooKeeper reads get
        self.client.get(f"/k{caller}")

    def lock(self, caller: int):
        return self.client.Lock(f"/l/l{caller}")

    def job(self, caller: int) -> None:
        queue = self.queues[caller]
        queue.put(b"x")
        queue.get()
        queue.consume()


def in_threads(client: Ours | Kazoo, action: str, callers: int, seconds: float) -> tuple[int, float]:
    """Return the number of finished actions, and the time at which they began."""

    def lock_and_release(caller: int) -> None:
        with client.lock(caller):
            pass

    def repeat(caller: int) -> int:
        count = 0
        while time.monotonic() < begun + seconds:
            once(caller)
            count += 1
        return count

    once: Callable[[int], None] = lock_and_release if action in {"lock", "pass"} else getattr(client, action)
    for _ in range(WARM_UP_CALLS):
        once(0)
    with ThreadPoolExecutor(callers) as pool:
        if action != "pass":
            begun = start()
            return sum(pool.map(repeat, range(callers))), begun
        with client.lock(0):
            waiters = pool.map(once, [0] * callers)
            used = -1.0
            while time.process_time() - used > QUIET_CPU_S:
                used = time.process_time()
                time.sleep(1)
            begun = start()
        return len(list(waiters)), begun


async def in_tasks(endpoints: str, action: str, callers: int, seconds: float) -> tuple[int, float]:
    from raft_engine import connect
    from raft_engine.recipes import Shared

    items = connect(Shared, endpoints, timeout_s=60).dict("d")
    once = {"write": lambda key: items.set(key, VALUE), "read": items.get}[action]

    async def repeat(key: str) -> int:
        count = 0
        while time.monotonic() < begun + seconds:
            await once(key)
            count += 1
        return count

    for _ in range(WARM_UP_CALLS):
        await items.set("k0", VALUE)
    begun = start()
    return sum(await asyncio.gather(*(repeat(f"k{caller}") for caller in range(callers)))), begun


def main(kind: str, endpoints: str, action: str, callers: int, seconds: float) -> None:
    if kind == "tasks":
        count, begun = asyncio.run(in_tasks(endpoints, action, callers, seconds))
    else:
        client = (Kazoo if kind == "kazoo" else Ours)(endpoints, 1 if action == "pass" else callers)
        count, begun = in_threads(client, action, callers, seconds)
    print(count / (time.monotonic() - begun))


if __name__ == "__main__":
    main(*sys.argv[1:4], int(sys.argv[4]), float(sys.argv[5]))
