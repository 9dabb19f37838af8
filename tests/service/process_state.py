"""Runs a node in a new process, and prints the process's state before, during and after the run as JSON.

Usage: python process_state.py ENTRANCE PEER_PORT MANAGEMENT_PORT, in a directory with `certs/`.
"""

from __future__ import annotations

import asyncio
import gc
import json
import locale
import logging
import os
import random
import resource
import signal
import socket
import sqlite3
import ssl
import sys
import threading
import time
import warnings
from pathlib import Path
from urllib.request import HTTPSHandler, ProxyHandler, Request, build_opener

import apsw

LOGGERS = [logging.getLogger(name) for name in ("", "asyncio", "raft_engine", "uvicorn.error", "uvicorn.access")]
RECORDS: list[logging.LogRecord] = []
UNFROZEN: list[list] = []


def umask():
    return next(line for line in Path("/proc/self/status").read_text().splitlines() if line.startswith("Umask"))


def loop_settings():
    loop = asyncio.get_running_loop()
    return loop.get_exception_handler(), loop.get_task_factory(), loop.get_debug(), loop.slow_callback_duration


SETTINGS = {
    "loggers": lambda: [(one.level, one.handlers, one.filters, one.propagate, one.disabled) for one in LOGGERS],
    "log levels": logging.getLevelNamesMapping,
    "uvicorn's log": lambda: [record.getMessage() for record in RECORDS if record.name.startswith("uvicorn")],
    "signals": lambda: [id(signal.getsignal(number)) for number in signal.valid_signals()],
    "signal mask": lambda: signal.pthread_sigmask(signal.SIG_BLOCK, ()),
    "gc": lambda: (gc.isenabled(), gc.get_threshold(), gc.callbacks, any(one is UNFROZEN[0] for one in gc.get_objects())),
    "interpreter": lambda: (sys.getswitchinterval(), sys.getrecursionlimit(), sys.path),
    "hooks": lambda: (sys.excepthook, sys.unraisablehook, threading.excepthook),
    "limits": lambda: [resource.getrlimit(value) for name, value in vars(resource).items() if name.startswith("RLIMIT_")],
    "system": lambda: (umask(), Path.cwd(), os.nice(0), locale.setlocale(locale.LC_ALL), socket.getdefaulttimeout()),
    "environment": lambda: hash(frozenset(os.environ.items())),
    "event loop": lambda: (asyncio.events._event_loop_policy, loop_settings()),
    "sqlite": lambda: (apsw.vfs_names()[0], apsw.connection_hooks, apsw.soft_heap_limit(-1), sqlite3.adapters),
    "warnings": lambda: (warnings.filters, warnings.showwarning),
    "random": lambda: hash(random.getstate()),
}


def state():
    return {name: repr(read()) for name, read in SETTINGS.items()}


def leftovers():
    """Return the other tasks and threads, except for the loop's own executor."""
    names = [task.get_name() for task in asyncio.all_tasks() - {asyncio.current_task()}]
    return names + [one.name for one in threading.enumerate() if not one.name.startswith(("MainThread", "asyncio_"))]


def restart_engine(port):
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.load_verify_locations("certs/ca.crt")
    client = build_opener(ProxyHandler({}), HTTPSHandler(context=tls))
    for action in ("stop-raft", "start-raft"):
        client.open(Request(f"https://127.0.0.1:{port}/v1/node/{action}", method="POST"), timeout=60).close()


async def main(entrance, peer_port, port):
    handler = logging.Handler()
    handler.emit = RECORDS.append
    logging.basicConfig(level=logging.DEBUG, handlers=[handler])
    gc.freeze()
    UNFROZEN.append([])
    seen = {"before": state()}

    from raft_engine import AsyncShared, Shared, open_raft, sync
    from raft_engine.kv.disk.disk_store import DiskStore

    tls = {"cert": "certs/node-1.crt", "key": "certs/node-1.key", "ca": "certs/ca.crt"}
    given = {"node_id": 1, "members": {1: f"127.0.0.1:{peer_port}"}, "management": f"127.0.0.1:{port}", "tls": tls}
    if entrance == "sync":
        raft = sync.open_raft("data", state_machine=Shared(), **given)
    else:
        store = DiskStore(Path("store")) if entrance == "store" else None
        machine = store or (AsyncShared() if entrance == "object" else AsyncShared)
        raft = await open_raft("data", state_machine=machine, **given)
    await asyncio.to_thread(restart_engine, port)
    seen["during"] = state()
    if entrance == "sync":
        raft.shutdown()
    else:
        await raft.shutdown()
        if store:
            store.close()
    end = time.monotonic() + 20
    while leftovers() and time.monotonic() < end:  # noqa: ASYNC110 (idle workers end by themselves)
        await asyncio.sleep(0.01)
    json.dump(seen | {"after": state(), "leftovers": leftovers()}, sys.stdout)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
