"""A backup is read completely and unaltered, or refused; with constant memory, and from a pipe."""

from __future__ import annotations

import hashlib
import io
import itertools
import os
import threading
import tracemalloc
from pathlib import Path

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raft_engine.errors import Damaged, NewerFormat
from raft_engine.kv.stream import decode_state
from raft_engine.storage import backup_format
from raft_engine.storage.backup_format import BackupChecksum, BackupReader, encode_backup, encode_header
from raft_engine.storage.snapshot_format import encode_snapshot
from raft_engine.testing.storage_cases.given import log_id
from raft_engine.types.snapshot import SnapshotMeta
from tests.storage.golden.make_backup import DESCRIPTION, MEMBERSHIP, SALVAGED, make
from tests.storage.golden.make_v1 import KEYS, LAST
from tests.storage.later_versions import later_snapshot

GOLDEN = Path(__file__).parent / "golden" / "backup" / "v1.raftbackup"
GOLDEN_SHA256 = "09602bb19627fe9e2f95b35932588efd099cb8eff1be0ada95173226802ff182"
META = SnapshotMeta(LAST, MEMBERSHIP, "T5-N2.30-000004d2")


def backup_of(*chunks: bytes) -> bytes:
    return b"".join(encode_backup(DESCRIPTION, encode_snapshot(META, chunks)))


SMALL = backup_of(b"abc", b"", b"x" * 100)


def read(data: bytes) -> list[bytes]:
    return list(BackupReader(io.BytesIO(data).read, "file").chunks())


def test_the_golden_backup_is_read_whole():
    data = GOLDEN.read_bytes()
    assert hashlib.sha256(data).hexdigest() == GOLDEN_SHA256, "a golden file is never altered: add one for the new version"
    backup = BackupReader(io.BytesIO(data).read, "file")
    assert backup.description == DESCRIPTION
    assert backup.snapshot == META
    state = decode_state(backup.chunks(), backup.snapshot.last_log_id)
    assert {key: item[0] for key, item in state.items.items()} == KEYS
    assert state.remembered
    assert (backup.size_bytes, backup.sha256) == (len(data), GOLDEN_SHA256)


def test_the_present_version_writes_the_same(tmp_path: Path):
    make(tmp_path / "made")
    assert (tmp_path / "made").read_bytes() == GOLDEN.read_bytes()


def test_a_backup_that_lacks_keys_has_a_version_that_earlier_releases_refuse(tmp_path: Path, monkeypatch):
    data = GOLDEN.with_name("v2.raftbackup").read_bytes()
    backup = BackupReader(io.BytesIO(data).read, "file")
    assert (backup.description, set(decode_state(backup.chunks(), LAST).items)) == (SALVAGED, set(KEYS))
    make(tmp_path / "made", SALVAGED)
    assert (tmp_path / "made").read_bytes() == data
    monkeypatch.setattr(backup_format, "BACKUP_VERSION", 1)
    with pytest.raises(NewerFormat):
        read(data)


@pytest.mark.slow
def test_any_byte_that_is_missing_altered_or_too_many_is_noticed():
    for at in range(len(SMALL)):
        for damaged in (
            SMALL[:at],
            SMALL[:at] + SMALL[at + 1 :],
            SMALL[:at] + bytes([SMALL[at] ^ 0x10]) + SMALL[at + 1 :],
        ):
            with pytest.raises((Damaged, NewerFormat)):
                read(damaged)
    with pytest.raises(Damaged, match="more bytes"):
        read(SMALL + b"\0")


@pytest.mark.slow
@given(st.lists(st.binary(max_size=300), max_size=8), st.lists(st.integers(1, 40), min_size=1, max_size=5))
@settings(max_examples=60)
def test_what_was_written_is_read_however_it_is_cut(chunks, cuts):
    data = backup_of(*chunks)
    stream = io.BytesIO(data)
    turn = itertools.cycle(cuts)
    backup = BackupReader(lambda count: stream.read(min(count, next(turn))), "pipe")
    assert list(backup.chunks()) == chunks
    assert (backup.size_bytes, backup.sha256) == (len(data), hashlib.sha256(data).hexdigest())


@given(st.binary(max_size=200))
def test_random_bytes_are_no_backup(data):
    for candidate in (data, SMALL[:16] + data, SMALL[: len(SMALL) - 100] + data):
        if candidate != SMALL:
            with pytest.raises((Damaged, NewerFormat)):
                read(candidate)


def test_a_backup_comes_through_a_pipe():
    reading, writing = os.pipe()

    def write() -> None:
        with os.fdopen(writing, "wb", buffering=0) as pipe:
            pipe.writelines(SMALL[at : at + 7] for at in range(0, len(SMALL), 7))

    writer = threading.Thread(target=write)
    writer.start()
    with os.fdopen(reading, "rb", buffering=0) as pipe:
        assert list(BackupReader(pipe.read, "pipe").chunks()) == [b"abc", b"", b"x" * 100]
    writer.join()


@pytest.mark.slow
def test_memory_holds_one_chunk():
    chunk = bytes(1024 * 1024)
    tracemalloc.start()
    pieces = encode_backup(DESCRIPTION, encode_snapshot(META, (chunk for _ in range(40))))
    waiting = b""

    def read_on(count: int) -> bytes:
        nonlocal waiting
        waiting = waiting or next(pieces, b"")
        piece, waiting = waiting[:count], waiting[count:]
        return piece

    assert sum(map(len, BackupReader(read_on, "pipe").chunks())) == 40 * len(chunk)
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert peak < 8 * len(chunk)


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b"", "the file is empty"),
        (b"SQLite format 3\0" * 9, "not a backup"),
        (SMALL[:12], "the backup is cut short"),
        (SMALL[:-100], "cut short"),
        (SMALL[:-1], "the backup's checksum does not match"),
        (SMALL[:-48], "the end of the backup is missing after its snapshot"),
    ],
)
def test_a_message_says_what_is_wrong(data, message):
    with pytest.raises(Damaged, match=message):
        read(data)


def test_a_later_format_is_named_as_such():
    with pytest.raises(NewerFormat, match="format 9"):
        read(later_snapshot(SMALL, 9))


def test_a_damaged_version_number_is_damage():
    with pytest.raises(Damaged, match="checksum"):
        read(SMALL[:8] + b"\x09" + SMALL[9:])


def test_a_field_that_is_not_known_is_skipped():
    fields = msgspec.to_builtins(DESCRIPTION, str_keys=True) | {"later": {"more": 1}}
    encoded = msgspec.json.encode(fields)
    plain = encode_header(DESCRIPTION)
    covered = plain[:12] + len(encoded).to_bytes(4, "little")
    header = covered + backup_format.zlib.crc32(encoded, backup_format.zlib.crc32(covered)).to_bytes(4, "little") + encoded
    checksum = BackupChecksum()
    data = header + SMALL[len(plain) : -48]
    checksum.update(data)
    assert read(data + checksum.end()) == [b"abc", b"", b"x" * 100]


def test_a_description_of_another_snapshot_is_damage():
    other = msgspec.structs.replace(DESCRIPTION, last_log_id=log_id(9, 99))
    data = b"".join(encode_backup(other, encode_snapshot(META, [b"abc"])))
    with pytest.raises(Damaged, match=r"T9-N1\.99.*T5-N2\.30"):
        read(data)


def test_a_description_that_no_reader_would_accept_is_not_written():
    with pytest.raises(ValueError, match="at most 1048576 are allowed"):
        encode_header(msgspec.structs.replace(DESCRIPTION, program="x" * 1024 * 1024))
