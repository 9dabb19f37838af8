"""The application of depot.py, in both forms of the client. It runs on a host: python depot_program.py FORM URL

It counts with compare-and-swap, follows its own writes, stays registered and holds a lock. It prints a line of JSON for
each step, and exits after any error that docs/python-client.md does not tell it to expect.
"""

from __future__ import annotations

import asyncio
import fcntl
import itertools
import json
import os
import sys
import threading
import time
import traceback
from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any, Final

from raftctl.keys import AsyncKeys, Check, Delete, ForwardToLeader, Item, Keys, LockLost, Put, Update

FORM, URL = sys.argv[1:]
DATA, LOCK, INSTANCE = f"depot/data/{FORM}/", f"depot/leases/lock-{FORM}", f"depot/leases/instance-{FORM}"
COUNTER: Final = f"{DATA}counter"
ACCESS: Final = {"token_file": "depot.token", "ca_file": "ca.crt"}
PAUSE_S: Final = 0.2
WRITE_LIMIT_S: Final = 90


def record(**fields: object) -> None:
    os.write(sys.stdout.fileno(), f"{json.dumps(fields)}\n".encode())


def record_update(update: Update) -> None:
    counted = [int(change.value) for change in update.changes if change.key == COUNTER]
    record(copy={key: value.decode() for key, value in update.values.items()}, counted=counted)


def turn() -> AbstractContextManager[Any]:
    """Wait while the rehearsal lets the writer rest. The turn ends when the returned file is closed."""
    file = Path(f"{FORM}.turn").open()  # noqa: SIM115
    fcntl.flock(file, fcntl.LOCK_EX)
    return file


def position(counter: Item | None) -> tuple[int, int | None]:
    """Return the next number, and the revision that it replaces."""
    return (int(counter.value) + 1, counter.revision) if counter else (1, None)


def swap(keys: Keys | AsyncKeys, number: int, revision: int | None) -> Any:
    """Nobody else writes the counter, so the condition fails only if a write was lost or repeated."""
    if number % 2 == 0:
        return keys.put(COUNTER, str(number), if_revision=revision, timeout_s=WRITE_LIMIT_S)
    others = [Put(f"{DATA}{number % 7}", str(number)), Delete(f"{DATA}{(number + 1) % 7}")]
    return keys.batch([Check(COUNTER, revision), Put(COUNTER, str(number)), *others], timeout_s=WRITE_LIMIT_S)


def with_threads() -> None:
    def count() -> None:
        first, revision = position(keys.get(COUNTER))
        for number in itertools.count(first):
            with turn():
                began = time.monotonic()
                revision = swap(keys, number, revision)
                record(wrote=number, took_s=time.monotonic() - began)
            time.sleep(PAUSE_S)

    def hold() -> None:
        while True:
            try:
                with keys.lock(LOCK) as lock:
                    while not lock.wait_lost(PAUSE_S):
                        record(holds=lock.token)
            except LockLost, ForwardToLeader:
                traceback.print_exc()

    def exit_after(work: Callable[[], None]) -> None:
        try:
            work()
        finally:
            traceback.print_exc()
            os._exit(1)

    with Keys(URL, **ACCESS) as keys, keys.register(INSTANCE, FORM):
        for work in (count, hold):
            threading.Thread(target=exit_after, args=[work], daemon=True).start()
        for update in keys.follow(DATA):
            record_update(update)


async def with_asyncio() -> None:
    async def count() -> None:
        first, revision = position(await keys.get(COUNTER))
        for number in itertools.count(first):
            with await asyncio.to_thread(turn):
                began = time.monotonic()
                revision = await swap(keys, number, revision)
                record(wrote=number, took_s=time.monotonic() - began)
            await asyncio.sleep(PAUSE_S)

    async def hold() -> None:
        while True:
            try:
                async with keys.lock(LOCK) as lock:
                    while True:
                        record(holds=lock.token)
                        await asyncio.sleep(PAUSE_S)
            except LockLost, ForwardToLeader:
                traceback.print_exc()

    async with AsyncKeys(URL, **ACCESS) as keys, keys.register(INSTANCE, FORM), asyncio.TaskGroup() as tasks:
        tasks.create_task(count())
        tasks.create_task(hold())
        async for update in keys.follow(DATA):
            record_update(update)


if FORM == "threads":
    with_threads()
else:
    asyncio.run(with_asyncio())
