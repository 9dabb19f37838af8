"""Purged segments: writes go on while their files are removed, and none is left in the end."""

from __future__ import annotations

import threading
from pathlib import Path

import pytest

from raft_engine.storage.files import Files
from raft_engine.storage.log.segment_log import SegmentLog
from raft_engine.storage.log.spare_segment import OLD_MAX
from raft_engine.testing.storage_cases.given import entry, log_id, read
from tests.storage.logs import SEGMENT_BYTES, segments


class Held(Files):
    """Real files, but those of purged segments are removed only when the test allows it."""

    def __init__(self) -> None:
        self.allowed = threading.Event()
        self.removed_by: list[str] = []

    def unlink(self, path):
        if path.suffix == ".seg":
            self.removed_by.append(threading.current_thread().name)
            assert self.allowed.wait(60)
        super().unlink(path)


def write(log: SegmentLog, first: int, last: int) -> None:
    log.append([entry(1, index, b"x" * 100) for index in range(first, last + 1)])
    log.sync()


def filled(directory: Path, files: Files | None = None, **options) -> SegmentLog:
    log = SegmentLog(directory, files=files, segment_bytes=SEGMENT_BYTES, **options)
    write(log, 1, 400)
    assert len(segments(directory)) > 2 * OLD_MAX
    return log


@pytest.mark.slow
def test_writes_go_on_while_purged_segments_are_removed(tmp_path, endless_pauses):
    files = Held()
    log = filled(tmp_path, files)
    log.purge(log_id(1, 390))
    write(log, 401, 800)
    log.purge(log_id(1, 790))
    assert [found.index for found in read(log, 791, 800)] == list(range(791, 801))
    files.allowed.set()
    log.close()
    assert set(files.removed_by) == {"raft-log-purge"}
    assert len(segments(tmp_path)) <= 2

    again = SegmentLog(tmp_path, segment_bytes=SEGMENT_BYTES)
    assert (again.state().purged, again.state().last) == (log_id(1, 790), log_id(1, 800))
    again.close()


def test_what_cannot_be_removed_is_removed_by_the_next_start(tmp_path, caplog):
    class Failing(Files):
        def unlink(self, path):
            if path.suffix == ".seg":
                raise PermissionError(13, "Permission denied", str(path))
            super().unlink(path)

    log = filled(tmp_path, Failing())
    log.purge(log_id(1, 390))
    log.close()
    assert "the next start tries again" in caplog.text
    assert len(segments(tmp_path)) > 2
    SegmentLog(tmp_path, segment_bytes=SEGMENT_BYTES).close()
    assert len(segments(tmp_path)) <= 2


@pytest.mark.parametrize("prepare_ahead", [False, True])
def test_indexes_of_purged_segments_go_with_them(tmp_path, prepare_ahead):
    log = filled(tmp_path, prepare_ahead=prepare_ahead)
    log.purge(log_id(1, 390))
    log.close()
    assert len(segments(tmp_path, "idx")) <= 1
