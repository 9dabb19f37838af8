"""The protobuf codec, and etcd's replies from bytes."""

from __future__ import annotations

import contextlib
import hashlib
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftctl.actions.backups.backup_target import UnfinishedFile
from raftctl.actions.etcd.snapshot import save
from raftctl.client.etcd.alarms import alarms_of, node_and_code
from raftctl.client.etcd.messages import Member, header_of, members_of, status_of
from raftctl.client.etcd.numbering import Numbering
from raftctl.client.etcd.protobuf import decode, encode, leading_blob
from raftctl.errors import CtlError
from tests.properties import examples

VALUES = st.one_of(st.integers(1, 2**64 - 1), st.binary(min_size=1, max_size=300))


@pytest.mark.slow
@settings(max_examples=examples(100))
@given(st.dictionaries(st.integers(1, 2**20), VALUES, max_size=8))
def test_a_message_is_read_as_it_was_written(fields: dict[int, int | bytes]):
    assert decode(encode(fields)) == {number: [value] for number, value in fields.items()}


@settings(max_examples=examples(200))
@given(st.binary(max_size=60))
def test_damaged_replies_are_one_kind_of_error(data: bytes):
    for read in (status_of, members_of, header_of):
        try:
            read(data)
        except ValueError as error:
            assert "protobuf" in str(error)  # noqa: PT017 (most inputs are errors, some are messages)


@settings(max_examples=examples(100))
@given(st.binary(max_size=300), VALUES)
def test_the_first_field_is_read_alone(key: bytes, other: int | bytes):
    assert leading_blob(encode({1: key, 2: other})) == (key or None)
    if key:
        with pytest.raises(ValueError, match="cut short"):
            leading_blob(encode({1: key})[:-1])


def test_the_fields_of_a_status():
    header = encode({1: 2**63 + 5, 2: 7, 3: 40, 4: 3})
    reply = encode(
        {1: header, 2: "3.6.1", 3: 4096, 4: 7, 5: 90, 6: 3, 7: 88, 8: "memberID:7 alarm:NOSPACE ", 9: 1024, 12: 8192}
    )
    status = status_of(reply)
    assert (status.header.cluster, status.header.revision, status.applied) == (2**63 + 5, 40, 88)
    assert (status.alarms, status.quota_bytes, status.is_learner) == (((7, "NOSPACE"),), 8192, False)


def test_alarms_of_silent_and_removed_members_are_reported_by_one():
    alarms = "memberID:7 alarm:NOSPACE  memberID:8  alarm:CORRUPT memberID:9 alarm:CORRUPT  alarm:CORRUPT "
    status = status_of(encode({1: encode({2: 7}), 8: alarms}))
    numbers = {7: 1, 8: 2}
    found = [(alarm.node, alarm.code) for alarm in alarms_of(status, numbers, {7}, include_absent=True)]
    assert found == [(1, "nospace"), (2, "corrupt"), (None, "leftover"), (None, "corrupt")]
    assert [alarm.node for alarm in alarms_of(status, numbers, {7}, include_absent=False)] == [1]
    assert [node_and_code(member, name.lower(), numbers) for member, name in status.alarms] == found


def test_a_number_stays_with_its_name():
    kept: dict[str, int] = {}
    numbering = Numbering({"b": 1, "gone": 5}, kept.update)
    members = [Member(10, "c"), Member(11, "b"), Member(12, "")]
    assert numbering.of(members) == {11: 1, 10: 6, 12: 7}
    assert kept == {"c": 6}
    assert numbering.of([Member(12, "a"), Member(10, "c"), Member(99, "b")]) == {12: 7, 10: 6, 99: 1}


@pytest.mark.parametrize("data", [b"\x08", b"\x12\x05ab", b"\x0b", b"\x08" + b"\xff" * 11])
def test_what_is_cut_short_or_unknown_is_refused(data: bytes):
    with pytest.raises(ValueError, match="protobuf message"):
        decode(data)


@pytest.mark.parametrize("size", [1, 31, 33, 100, 2000])
def test_only_a_whole_snapshot_replaces_a_file(tmp_path: Path, size: int):
    whole = b"a" * 1024 + hashlib.sha256(b"a" * 1024).digest()
    pieces = [whole[at : at + size] for at in range(0, len(whole), size)]
    path = tmp_path / "cp.db"
    assert save(pieces, path) == (len(whole), hashlib.sha256(whole).hexdigest())
    for damaged in (pieces[:-1], [b"b" + whole[1:]], []):
        with pytest.raises(CtlError, match="nothing was saved"):
            save(damaged, path)
    assert path.read_bytes() == whole
    assert list(tmp_path.iterdir()) == [path]


def test_what_a_killed_snapshot_has_left_is_removed_unless_it_is_being_written(tmp_path):
    whole = b"a" * 1024 + hashlib.sha256(b"a" * 1024).digest()
    for name in ("cp-1.db.part", "cp-3.db.part", "other.db.part"):
        (tmp_path / name).write_bytes(whole * 2)
    with contextlib.closing(UnfinishedFile(tmp_path / "cp-2.db.part")):
        save([whole], tmp_path / "cp-3.db", earlier="cp-*.db")
    assert sorted(path.name for path in tmp_path.iterdir()) == ["cp-2.db.part", "cp-3.db", "other.db.part"]
    assert (tmp_path / "cp-3.db").read_bytes() == whole


def test_a_downgrade_counts_only_while_it_is_enabled():
    assert [status_of(encode({13: encode({1: on, 2: "3.5.0"})})).downgrade_to for on in (0, 1)] == ["", "3.5.0"]
