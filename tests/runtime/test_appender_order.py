"""The appender in C writes, syncs and reports in the order of the log that the crash points test."""

from __future__ import annotations

import asyncio
import os
import random
import sys
import threading

import pytest

from raft_engine.core.commands import AppendEntries
from raft_engine.runtime.direct_log_worker import DirectLogWorker
from raft_engine.runtime.log_worker import LogWorker
from raft_engine.storage.files import Files
from raft_engine.storage.log.segment_log import SegmentLog
from raft_engine.testing.storage_cases.given import entry
from tests.c_modules import ROOT, build

pytestmark = pytest.mark.slow

MODULE = "raft_engine.storage._appender"
SOURCE = (ROOT / "raft_engine" / "storage" / "_appender.c").read_text()
RECORDER = r"""
#include <Python.h>
#include <sys/eventfd.h>
#include <unistd.h>
static ssize_t noted_pwrite(int file, const void *data, size_t size, off_t offset) {
    ssize_t written = pwrite(file, data, size, offset);
    dprintf(RECORD, "write %ld ", (long)offset);
    for (ssize_t at = 0; at < written; at++) dprintf(RECORD, "%02x", ((const unsigned char *)data)[at]);
    dprintf(RECORD, "\n");
    return written;
}
#define pwrite noted_pwrite
#define fdatasync(file) (dprintf(RECORD, "sync\n"), fdatasync(file))
#define eventfd_write(event, value) (dprintf(RECORD, "report\n"), eventfd_write(event, value))
"""
SYNC = "    while (fdatasync(write.file) < 0) {\n        if (errno != EINTR) return errno;\n    }\n"
TIMING = "    self->took_ms = now_ms() - begun_ms;\n"
REPORT = "    if (atomic_exchange(&self->state, DURABLE) == SIGNALS && eventfd_write(self->event, 1) < 0) return errno;\n"
SEAL = "    write_all(write.file, write.seal, write.seal_bytes, write.offset + write.data_bytes);\n"


def batches():
    """The first one begins the term, which Python does in both ways."""
    dice, index = random.Random(1), 1
    for io_id in range(1, 21):
        count = dice.randint(1, 4)
        yield AppendEntries(io_id, tuple(entry(1, index + at, dice.randbytes(dice.randrange(40))) for at in range(count)))
        index += count


def open_log(directory, monkeypatch):
    monkeypatch.setattr(Files, "random_bits", lambda *_: 7)
    return SegmentLog(directory, segment_bytes=1 << 16, prepare_ahead=False)


def calls_of_python(directory, monkeypatch):
    calls, sealed = [], threading.Semaphore(0)
    log = open_log(directory, monkeypatch)
    seal, pwrite, fdatasync = log.seal, os.pwrite, os.fdatasync
    with monkeypatch.context() as patch:
        patch.setattr(log, "seal", lambda: (seal(), sealed.release()))
        patch.setattr(
            os, "pwrite", lambda file, data, at: calls.append(f"write {at} {data.hex()}") or pwrite(file, data, at)
        )
        patch.setattr(os, "fdatasync", lambda file: calls.append("sync") or fdatasync(file))
        worker = LogWorker(log, lambda _: calls.append("report"), calls.append)
        for batch in batches():
            worker.put([batch])
            assert sealed.acquire(timeout=120)
            if batch.io_id == 1:
                calls.clear()
        worker.stop()
    log.close()
    return calls


async def calls_of_c(source, directory, monkeypatch):
    directory.mkdir()
    (directory / "_appender.c").write_text(RECORDER + source)
    with (directory / "calls").open("w") as record:
        module = build(MODULE, directory / "_appender.c", directory, f"-DRECORD={record.fileno()}")
        monkeypatch.setitem(sys.modules, MODULE, module)
        log, reports = open_log(directory / "log", monkeypatch), asyncio.Queue()
        worker = DirectLogWorker(log, reports.put_nowait, reports.put_nowait)
        for batch in batches():
            worker.put([batch])
            assert batch.io_id == await asyncio.wait_for(reports.get(), 120)
        worker.detach()
        worker.stop()
        log.close()
    return (directory / "calls").read_text().splitlines()


async def test_same_calls_in_the_same_order(tmp_path, monkeypatch):
    expected = calls_of_python(tmp_path / "python", monkeypatch)
    assert [call.split()[0] for call in expected] == ["write", "sync", "report", "write"] * 19
    assert await calls_of_c(SOURCE, tmp_path / "c", monkeypatch) == expected


async def test_the_recording_appender_does_not_stay_for_other_tests(tmp_path):
    before = sys.modules.get(MODULE)
    with pytest.MonkeyPatch.context() as monkeypatch:
        await calls_of_c(SOURCE, tmp_path / "c", monkeypatch)
    assert sys.modules.get(MODULE) is before


@pytest.mark.parametrize(
    "steps", [REPORT + SYNC, REPORT, SEAL + SYNC + REPORT], ids=["report before sync", "no sync", "seal before sync"]
)
async def test_another_order_is_noticed(tmp_path, monkeypatch, steps):
    source = SOURCE.replace(SYNC + TIMING + REPORT, TIMING + steps)
    assert await calls_of_c(source, tmp_path / "c", monkeypatch) != calls_of_python(tmp_path / "python", monkeypatch)
