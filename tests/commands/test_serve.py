"""What a service manager and its log get from a node that cannot start."""

from __future__ import annotations

import errno
import json
import os
import sys
from pathlib import Path

import pytest

from raft_engine.__main__ import main
from raft_engine.commands import serve
from raft_engine.errors import StorageFailed
from raft_engine.storage.files import storage_failed


def serve_on_failing_disk(monkeypatch, number: int, *options: str) -> int:
    def fail(_options):
        raise storage_failed(OSError(number, os.strerror(number)), "opening the data directory", Path("/srv/orders"))

    monkeypatch.setattr(serve, "_serve", fail)
    return main(["serve", "--config", "node.toml", *options])


def test_the_reason_is_a_line_of_the_json_log(tmp_path, capsys):
    code = main(["serve", "--log-format", "json", "--config", str(tmp_path / "missing.toml")])
    line = json.loads(capsys.readouterr().err)
    assert (code, line["level"]) == (3, "error")
    assert "missing.toml" in line["message"]


def test_the_reason_is_an_error_in_the_journal(tmp_path, capfd, monkeypatch):
    stream = os.fstat(sys.stderr.fileno())
    monkeypatch.setenv("JOURNAL_STREAM", f"{stream.st_dev}:{stream.st_ino}")
    main(["serve", "--config", str(tmp_path / "missing.toml")])
    assert capfd.readouterr().err.startswith("<3>raft-engine: error: ")


@pytest.mark.parametrize(
    ("number", "options", "code"),
    [
        (errno.ENOSPC, ["--exit-on-failure"], 10),
        (errno.EDQUOT, ["--exit-on-failure"], 10),
        (errno.EIO, ["--exit-on-failure"], 10),
        (errno.EROFS, ["--exit-on-failure"], 4),
        (errno.ENOSPC, [], 4),
    ],
)
def test_a_service_is_restarted_until_its_disk_has_room(monkeypatch, number, options, code):
    assert serve_on_failing_disk(monkeypatch, number, *options) == code


@pytest.mark.parametrize(("value", "options", "code"), [("1", [], 10), ("0", [], 4), ("0", ["--stay-on-damage"], 10)])
def test_the_environment_can_switch_off_stay_on_damage(monkeypatch, value, options, code):
    monkeypatch.setenv("RAFT_ENGINE_STAY_ON_DAMAGE", value)
    assert serve_on_failing_disk(monkeypatch, errno.EIO, "--exit-on-failure", *options) == code


@pytest.mark.parametrize("writable", ["/var/lib/raft", ""])
def test_a_read_only_directory_names_the_sandbox_if_there_is_one(monkeypatch, capsys, writable):
    monkeypatch.setenv("STATE_DIRECTORY", writable)
    serve_on_failing_disk(monkeypatch, errno.EROFS)
    assert ("ReadWritePaths=" in capsys.readouterr().err) == bool(writable)


@pytest.mark.parametrize(
    ("cause", "code"),
    [
        (OSError(errno.ENOSPC, "full"), 10),
        (StorageFailed("full", error_name="SQLITE_FULL"), 10),
        (OSError(errno.EIO, "failed with ENOSPC: only in the text"), 4),
        (None, 4),
    ],
)
def test_a_full_disk_is_recognised_by_the_name_of_the_error(monkeypatch, cause, code):
    def fail(_options):
        raise StorageFailed(str(cause)) from cause

    monkeypatch.setattr(serve, "_serve", fail)
    assert main(["serve", "--config", "node.toml", "--exit-on-failure"]) == code
