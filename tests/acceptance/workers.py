"""The application of test_workers.py, for WSGI, ASGI, a pool and a script.

Each visit adds to a counter, passes an item through a queue and holds a lock, and appends what it
saw to a ledger. All processes of a machine share the monotonic clock.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import multiprocessing
import os
import secrets
import select
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import raft_engine
import raft_engine.sync
from raft_engine.recipes import LockLost, Shared

SETTINGS = json.loads(os.environ["WORKERS"])
KIND = os.environ["KIND"]
TTL_S = 5
shared = raft_engine.sync.connect(Shared, **SETTINGS)
awaited = raft_engine.connect(Shared, **SETTINGS)
if KIND in {"preload", "pool"}:
    shared.counter("before the fork").add()  # the children inherit a session and a connection


def note(what: str, *values: object) -> None:
    with Path(os.environ["LEDGER"]).open("a") as ledger:
        ledger.write(json.dumps([what, KIND, os.getpid(), *values]) + "\n")


def note_held(lock, since: float) -> None:
    until = time.monotonic()
    if lock.is_held:
        note("held", since, until, lock.token)


def visit(_number: int = 0) -> None:
    item, jobs = secrets.token_hex(8), shared.queue("jobs")
    note("begun", item)
    note("sum", shared.counter("visits").add())
    jobs.put(item)
    claim = jobs.claim(ttl_s=600, wait_s=None)
    note("acked", claim.item, jobs.ack(claim.token))
    with contextlib.suppress(LockLost), shared.lock("only one", ttl_s=TTL_S) as lock:
        since = time.monotonic()
        note_held(lock, since)
        shared.counter("visits").value()  # it waits while there is no leader
        note_held(lock, since)
    note("done")


async def visit_with_asyncio() -> None:
    item, jobs = secrets.token_hex(8), awaited.queue("jobs")
    note("begun", item)
    note("sum", await awaited.counter("visits").add())
    await jobs.put(item)
    claim = await jobs.claim(ttl_s=600, wait_s=None)
    note("acked", claim.item, await jobs.ack(claim.token))
    try:
        async with awaited.lock("only one", ttl_s=TTL_S) as lock:
            since = time.monotonic()
            note_held(lock, since)
            await awaited.counter("visits").value()
            note_held(lock, since)
    except LockLost:
        note("lost")
    note("done")


def wsgi(_environment, start_response):
    visit()
    start_response("204 No Content", [])
    return []


async def asgi(_scope, _receive, send):
    await asyncio.shield(visit_with_asyncio())
    await send({"type": "http.response.start", "status": 204, "headers": []})
    await send({"type": "http.response.body"})


def contend() -> None:
    while not select.select([sys.stdin], [], [], 0)[0]:
        with contextlib.suppress(LockLost), shared.lock("only one", ttl_s=TTL_S) as lock:
            since = time.monotonic()
            note_held(lock, since)
            shared.counter("visits").value()
            note_held(lock, since)


if __name__ == "__main__" and KIND.startswith("contender"):
    with ThreadPoolExecutor(3) as threads:
        for contender in [threads.submit(contend) for _ in range(3)]:
            contender.result()
elif __name__ == "__main__" and KIND == "pool":
    with multiprocessing.get_context("fork").Pool(4, maxtasksperchild=3) as pool:
        while not select.select([sys.stdin], [], [], 0)[0]:
            pool.map(visit, range(4), chunksize=1)
elif __name__ == "__main__":
    visit()
