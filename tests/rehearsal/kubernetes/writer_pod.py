"""Runs in the pod `writer`, as an application that follows docs/clients.md.

`write` writes new keys for ever, and adds a line to `RECORDS` for each. `report` compares these lines with the cluster.
"""

# ruff: noqa: T201 (this is a command, and printing is what it does)

from __future__ import annotations

import fcntl
import itertools
import json
import os
import ssl
import sys
import time
import uuid
from pathlib import Path
from typing import Any, Final

import httpx

from tests.rehearsal.programs import Failure
from tests.rehearsal.store import PREFIX, Store

RECORDS: Final = Path("/records/writes")
REST: Final = Path("/records/rest")
"""While this file exists, no write begins. `RECORDS` is locked during a write."""
THINK_TIME_S: Final = 0.2


def connect() -> Store:
    http = httpx.Client(
        verify=ssl.create_default_context(cafile="/secret/ca.crt"),
        headers={"Authorization": f"Bearer {Path('/secret/token').read_text().strip()}"},
    )
    return Store(http, os.environ["HOSTS"].split())


def value_of(key: str) -> bytes:
    return f"the value of {key}".encode()


def write() -> None:
    """After a rest, the writer reads its credentials again."""
    store = None
    run = uuid.uuid4().hex[:8]
    for number in itertools.count():
        with RECORDS.open("a") as records:
            fcntl.flock(records, fcntl.LOCK_EX)
            if REST.exists():
                store = None
            else:
                store = store or connect()
                records.write(json.dumps(_write_once(store, f"{PREFIX}{run}/{number:06}")) + "\n")
        time.sleep(THINK_TIME_S)


def _write_once(store: Store, key: str) -> dict[str, Any]:
    began = time.monotonic()
    error = None
    try:
        store.write({key: value_of(key)})
    except Failure as failure:
        error = str(failure)
    return {"key": key, "seconds": time.monotonic() - began, "error": error}


def judge(records: list[dict[str, Any]], stored: dict[str, bytes], first: int) -> dict[str, Any]:
    """Return what happened to the writes from number `first` on, and every acknowledged write that the cluster lacks."""
    recent = records[first:]
    acknowledged = [record["key"] for record in records if not record["error"]]
    problems = [
        f"the acknowledged key {key} is missing or wrong" for key in acknowledged if stored.get(key) != value_of(key)
    ]
    problems += [f"the writer gave up: {record['error']}" for record in recent if record["error"]]
    return {
        "writes": len(recent),
        "longest_pause_s": max((record["seconds"] for record in recent), default=0),
        "problems": problems,
    }


def report(first: int) -> None:
    whole_lines = RECORDS.read_text().split("\n")[:-1]
    store = connect()
    stored = dict(store.read_all(store.addresses[0]))
    print(json.dumps(judge([json.loads(line) for line in whole_lines], stored, first)))


if __name__ == "__main__":
    if sys.argv[1] == "write":
        write()
    else:
        report(int(sys.argv[2]))
