"""The log never waits for its reader, and shows foreign text as text."""

from __future__ import annotations

import json
import logging
import os
import signal
import subprocess

import httpx
import pytest

from raft_engine.commands.logs import JsonFormatter, TextFormatter
from raft_engine.diagnostics import log_writer
from raft_engine.diagnostics.log_writer import LogWriter
from tests.management.program import start_program, wait_until_ready
from tests.server.node_files import Files

HOSTILE = "a\x1b[31m\nb\x9b\u202e\u2028"


def full_pipe() -> tuple[int, int]:
    reading, writing = os.pipe()
    os.set_blocking(writing, False)
    with pytest.raises(BlockingIOError):  # noqa: PT012
        while True:
            os.write(writing, b"\n" * 4096)
    os.set_blocking(writing, True)
    return reading, writing


@pytest.mark.parametrize("is_blocking", [True, False])
def test_a_stalled_reader_loses_the_oldest_lines_and_is_told_how_many(monkeypatch, is_blocking):
    monkeypatch.setattr(log_writer, "QUEUE_BYTES_MAX", 1000)
    reading, writing = full_pipe()
    os.set_blocking(writing, is_blocking)
    writer = LogWriter(writing)
    for number in range(2000):
        writer.write(f"line {number}")
    written = missing = 0
    with os.fdopen(reading) as log:
        for line in log:
            written += line.startswith("line")
            missing += int(line.split()[0]) if "missing" in line else 0
            if line == "line 1999\n":
                break
    writer.close()
    os.close(writing)
    assert missing == writer.dropped == 2000 - written > 0


def test_lines_that_cannot_be_written_are_counted(monkeypatch):
    monkeypatch.setattr(log_writer, "FLUSH_S", 120)
    with open("/dev/full", "wb") as full:  # noqa: PTH123
        writer = LogWriter(full.fileno())
        writer.write("lost")
        writer.flush()
        writer.close()
    assert writer.dropped == 1


def test_control_characters_are_escaped_in_both_formats():
    record = logging.LogRecord("raft_engine.node", logging.INFO, "", 0, "%s", (HOSTILE,), None)
    text, as_json = TextFormatter().format(record), JsonFormatter().format(record)
    assert text.endswith(r"a\x1b[31m\x0ab\x9b\u202e\u2028")
    assert as_json.isprintable()
    assert json.loads(as_json)["message"] == HOSTILE


@pytest.mark.full
def test_a_node_with_a_full_pipe_serves_counts_and_ends(tmp_path):
    files, (reading, writing) = Files(tmp_path, bootstrap=True), full_pipe()
    url = files.addresses[1].management
    process = start_program(
        files, writing, "from raft_engine.diagnostics import log_writer; log_writer.QUEUE_BYTES_MAX = 500"
    )
    try:
        wait_until_ready(process, url)
        for _ in range(5):
            assert httpx.post(f"{url}/v1/trigger/heartbeat", timeout=60).status_code == 200
        assert 'raft_log_lines_dropped_total{log="stderr"} 0\n' not in httpx.get(f"{url}/metrics", timeout=60).text
        process.terminate()
        assert process.wait(120) == 0
    finally:
        process.kill()
        process.wait()
        os.close(reading)
        os.close(writing)


@pytest.mark.slow
def test_a_node_survives_sighup_while_it_loads_and_writes_its_last_line(tmp_path):
    files = Files(tmp_path, bootstrap=True)
    hook = f"sys.addaudithook(lambda event, args: event == 'import' and args[0] == 'uvloop' and os.kill(os.getpid(), {signal.SIGHUP:d}))"
    with start_program(files, subprocess.PIPE, f"import os; {hook}") as process:
        try:
            wait_until_ready(process, files.addresses[1].management)
        finally:
            process.terminate()
        log = process.communicate(timeout=120)[1].decode()
    assert "was read again" in log
    assert "node 1 shuts down" in log
