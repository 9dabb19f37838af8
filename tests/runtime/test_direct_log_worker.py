"""The log writer of the compiled build: raft_engine/runtime/direct_log_worker.py,
storage/log/tail.py, storage/_appender.c.

The crash points are explored on the log's own `append`. They hold here too because the files are
the same after every batch, and the calls are (test_appender_order.py).
tests/acceptance/test_storage_errors.py fails its system calls.
"""

from __future__ import annotations

import asyncio
import errno
import os
import random
import select
import sys
from concurrent.futures import Future
from unittest.mock import Mock

import pytest

from raft_engine.core.commands import AppendEntries, PurgeLog, ResetLog, SaveHardState, TruncateLog
from raft_engine.errors import StorageFailed
from raft_engine.runtime.direct_log_worker import DirectLogWorker
from raft_engine.runtime.log_worker import perform
from raft_engine.storage.files import Files
from raft_engine.storage.hard_state import Generations
from raft_engine.storage.log.segment_log import SegmentLog
from raft_engine.testing.storage_cases.given import entry, log_id, membership_entry, write
from raft_engine.types.hard_state import HardState, Recovery
from raft_engine.types.vote import Vote
from tests.c_modules import ROOT, build
from tests.service.services import Services

MODULE = "raft_engine.storage._appender"


@pytest.fixture(scope="module", autouse=True)
def appender(tmp_path_factory):
    source = ROOT / "raft_engine" / "storage" / "_appender.c"
    module = build(MODULE, source, tmp_path_factory.mktemp("c"), "-Wall", "-Wextra", "-Werror")
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(sys.modules, MODULE, module)
        yield module


def open_log(directory, **options):
    return SegmentLog(directory, **{"segment_bytes": 4096, "prepare_ahead": False, **options})


class Writer:
    """A worker on a real log. `reports`: what it has flushed, and its failure."""

    def __init__(self, directory, **options):
        self.log = open_log(directory, **options)
        self.reports = asyncio.Queue()
        self.appends_in_python = 0
        loop, append = asyncio.get_running_loop(), self.log.append

        def counted(entries):
            self.appends_in_python += 1
            append(entries)

        self.log.append = counted
        self.worker = DirectLogWorker(
            self.log, self.reports.put_nowait, lambda error: loop.call_soon_threadsafe(self.reports.put_nowait, error)
        )

    async def do(self, *commands):
        self.worker.put(list(commands))
        return await self.report()

    async def report(self):
        return await asyncio.wait_for(self.reports.get(), 120)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.worker.detach()
        self.worker.stop()
        self.log.close()


def append(index, size=10):
    return AppendEntries(index, (entry(1, index, b"x" * size),))


def files_in(directory):
    return {path.name: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def random_command(dice, io_id, log):
    state, chance = log.state(), dice.random()
    last, term = state.last.index, max(1, state.last.term)
    if chance < 0.04:
        return SaveHardState(io_id, HardState(Vote(io_id, 1, False)))
    if chance < 0.08:
        return TruncateLog(io_id, max(0, last - dice.randrange(8)))
    if chance < 0.14 and last > state.purged.index:
        upto = dice.choice([last, dice.randint(state.purged.index + 1, last)])
        return PurgeLog(io_id, log.read(upto - 1, upto, 0)[0].log_id)
    if chance < 0.16:
        return ResetLog(io_id, log_id(term, last + 5))
    if chance < 0.20:
        return AppendEntries(io_id, (entry(term, last + 1, b""), membership_entry(term, last + 2, 1, 2)))
    entries = []
    for index in range(last + 1, last + dice.randint(2, 4)):
        term += dice.random() < 0.03
        entries.append(entry(term, index, dice.randbytes(5000 if dice.random() < 0.01 else dice.randrange(200))))
    return AppendEntries(io_id, tuple(entries))


@pytest.mark.slow
@pytest.mark.sampled(4)
@pytest.mark.parametrize("seed", range(12))
async def test_it_writes_the_same_files_as_the_log_itself(tmp_path, monkeypatch, seed):
    dice, appends = random.Random(seed), 0
    plain = open_log(tmp_path / "plain")
    with Writer(tmp_path / "direct") as writer:
        for io_id in range(1, 150):
            monkeypatch.setattr(Files, "random_bits", lambda *_, salt=io_id: salt)
            command = random_command(dice, io_id, plain)
            appends += isinstance(command, AppendEntries)
            perform(plain, [command])
            plain.sync()
            assert io_id == await writer.do(command)
            state = plain.state()
            assert (state, plain.sizes()) == (writer.log.state(), writer.log.sizes())
            if state.last != state.purged:
                whole = state.purged.index, state.last.index, 1 << 30
                assert plain.read(*whole) == writer.log.read(*whole)
            if dice.random() < 0.2:
                await writer.do(AppendEntries(io_id, ()))  # waits for the seal
                assert files_in(tmp_path / "plain") == files_in(tmp_path / "direct")
    plain.close()
    assert files_in(tmp_path / "plain") == files_in(tmp_path / "direct")
    assert writer.appends_in_python < appends / 2


@pytest.mark.slow
async def test_what_gathers_during_an_append_becomes_one_batch(tmp_path):
    with Writer(tmp_path) as writer:
        await writer.do(append(1))
        for index in (2, 3, 4):
            writer.worker.put([append(index)])
        assert writer.log.state().last.index == 1, "readers see only what was written"
        assert [await writer.report(), await writer.report()] == [2, 4]


@pytest.mark.parametrize("last", [2, 4])
async def test_queued_commands_are_finished_at_the_end_and_not_reported(tmp_path, last):
    with Writer(tmp_path) as writer:
        await writer.do(append(1))
        for index in range(2, last + 1):
            writer.worker.put([append(index)])
    await asyncio.sleep(0)
    assert writer.reports.empty()
    log = open_log(tmp_path)
    assert log.state().last.index == last
    log.close()


@pytest.mark.parametrize(
    ("device", "error"), [("/dev/full", "append failed with ENOSPC"), ("/dev/null", "sync failed with EINVAL")]
)
async def test_after_a_failed_write_or_sync_nothing_is_reported_or_written(tmp_path, device, error):
    with Writer(tmp_path) as writer:
        await writer.do(append(1))
        before = files_in(tmp_path)
        failing = os.open(device, os.O_WRONLY)  # /dev/null takes a write, but no sync
        os.dup2(failing, writer.log._segments[-1].descriptor)
        os.close(failing)
        failure = await writer.do(append(2))
        assert isinstance(failure, StorageFailed)
        assert f"log {error}" in str(failure)
        writer.worker.put([SaveHardState(3, HardState(Vote(9, 1, False)))])
    assert (writer.appends_in_python, writer.log.state().last.index) == (1, 1)
    assert writer.reports.empty()
    assert before == files_in(tmp_path)


async def test_a_vote_is_not_reported_before_its_sync(tmp_path, monkeypatch):
    with Writer(tmp_path) as writer:
        await writer.do(append(1))
        monkeypatch.setattr(Files, "fdatasync", Mock(side_effect=OSError(errno.EIO, "I/O error")))
        assert isinstance(await writer.do(SaveHardState(2, HardState(Vote(9, 1, False)))), StorageFailed)


@pytest.mark.slow
async def test_an_engine_without_a_descriptor_for_it_writes_the_other_way(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "eventfd", Mock(side_effect=OSError(errno.EMFILE, "Too many open files")))
    services = Services(tmp_path, 1)
    try:
        leader = await services.start_without_ticks()
        assert (await leader.client_write(b"1")).result == 1
    finally:
        await services.stop()


async def test_the_next_segment_is_prepared_in_time(tmp_path):
    with Writer(tmp_path, prepare_ahead=True) as writer:
        for index in range(1, 12):
            await writer.do(append(index, 100))
    assert (tmp_path / "log" / "spare").exists()


async def test_an_entry_beyond_the_barrier_forbids_to_restore_the_retired_log(tmp_path):
    with Writer(tmp_path) as writer:
        stored = writer.log._hard_state
        stored.save(HardState(Vote(1, 1, False), Recovery(log_id(1, 2), "wiped")), Generations("new", "old"))
        for index, retired in ((1, "old"), (2, "old"), (3, "")):
            await writer.do(append(index))
            assert retired == stored.generations.retired


def test_a_log_on_a_replaced_disk_lends_no_tail(tmp_path):
    log = open_log(tmp_path, files=type("Other", (Files,), {})())
    write(log, [entry(1, 1, b"")])
    assert log.lend_tail() is None
    log.close()


def test_the_appender_refuses_what_would_overwrite_its_memory(appender):
    made = appender.Appender(-1)
    for arguments in [(), (1, 0, "text", b"", False), (1, 0, b"", bytes(65), False)]:
        with pytest.raises(TypeError):
            made.begin(*arguments)
    made.begin(1, 0, b"", b"", False)
    with pytest.raises(RuntimeError, match="not finished"):
        made.begin(1, 0, b"", b"", False)


@pytest.mark.parametrize("asks_early", [False, True])
def test_a_quiet_write_is_signalled_only_to_a_caller_that_asked_too_early(appender, tmp_path, asks_early):
    with os.fdopen(os.eventfd(0, os.EFD_NONBLOCK)) as event, (tmp_path / "file").open("wb") as file:
        made = appender.Appender(event.fileno())
        made.begin(file.fileno(), 0, b"data", b"seal", True)
        if asks_early:
            assert not made.finish()
        made.interrupt()
        made.serve()
        assert asks_early == bool(select.select([event], [], [], 0)[0])
        assert [made.finish(), made.finish()] == [True, False]
    assert (tmp_path / "file").read_bytes() == b"dataseal"


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, 3])
async def test_lone_writes_need_no_tick_to_be_answered(tmp_path, count):
    services = Services(tmp_path, count)
    try:
        leader = await services.start_without_ticks()
        assert isinstance(leader._loop._log_worker, DirectLogWorker)
        for number in range(1, 30):
            answer = Future()
            leader._home.loop.call_soon_threadsafe(leader._loop.write_from_loop, b"1", answer.set_result)
            assert number == (await asyncio.wait_for(asyncio.wrap_future(answer), 50)).result
    finally:
        await services.stop()


async def test_each_sync_is_measured_in_python_and_in_c(tmp_path):
    with Writer(tmp_path) as writer:
        for index in (1, 2, 3):
            await writer.do(append(index))
        assert writer.appends_in_python == 1
        assert [took_ms > 0 for took_ms in writer.worker.syncs.latest_ms] == [True] * 3
