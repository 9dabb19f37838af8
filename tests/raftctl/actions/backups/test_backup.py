"""backup: files that are read without a cluster, retention, the choice of a node, the record."""

from __future__ import annotations

import datetime as dt
import errno
import gzip
import hashlib
import os
from functools import partial
from itertools import pairwise
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from raft_engine.common.backup_record import BackupRecord, RecordedLogId, decode_record, encode_record
from raft_engine.common.system.durable import WRITE_BEHIND_BYTES
from raft_engine.storage.backup_format import file_name
from raftctl.actions.backups import backup_target
from raftctl.actions.backups.backup_retention import Retention, Stored
from raftctl.actions.backups.backup_target import FREED_BYTES, Target, UnfinishedFile
from raftctl.checks.backup_rules import age_check, sources
from raftctl.checks.health import Condition
from raftctl.client.cluster_client import HttpClusterClient
from raftctl.cluster.models import BackupPart, BackupReply, KeyValueCounts, LogId, Membership, NodeStatus, Replication
from raftctl.cluster.observation import NodeReport, Observation
from raftctl.commands.observe import doctor
from raftctl.errors import CtlError
from tests.messages import mentions
from tests.raftctl.backups import KEYS, backup_of
from tests.raftctl.fake_cluster import log_id, problem
from tests.storage.golden.make_backup import DESCRIPTION


@pytest.fixture
def file(tmp_path: Path) -> Path:
    path = tmp_path / "x.raftbackup"
    path.write_bytes(backup_of(KEYS))
    return path


# --- reading files --------------------------------------------------------------------------------


def test_a_sound_file_is_described(raftctl, file):
    out = raftctl(f"backup verify {file}").out
    assert "cluster golden: entry 4, 4 keys, " in out
    assert "holds every write acknowledged before 2026-01-01 00:00:00Z" in out
    data = raftctl(f"backup verify {file} -o json").data
    assert (data["keys"], data["size_bytes"], data["recorded"]) == (4, file.stat().st_size, False)


@pytest.mark.slow
def test_keys_are_listed_and_a_value_is_printed(raftctl, file):
    lines = raftctl(f"backup list {file} cfg/").out.splitlines()
    assert lines[1:] == ["           2          2  cfg/x", "           3          7  cfg/\\xff"]
    assert raftctl(f"backup list {file} -o name").out.splitlines() == ["a", "cfg/x", "cfg/\\xff", "z"]
    assert [item["revision"] for item in raftctl(f"backup list {file} -o json").data["items"]] == [1, 2, 3, 4]
    assert raftctl(f"backup get {file} a").out == "1"
    assert raftctl(f"backup get {file}", os.fsdecode(b"cfg/\xff")).out == "odd key"
    assert raftctl(f"backup get {file} b -o json", code=13).error["code"] == "key_not_found"


@pytest.mark.slow
def test_damage_anywhere_is_14(raftctl, file):
    data = file.read_bytes()
    for at in range(0, len(data), 293):
        file.write_bytes(data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :])
        raftctl(f"backup verify {file}", code=14)
        file.write_bytes(data[:at])
        raftctl(f"backup verify {file}", code=14)
    file.write_bytes(data[:-1])
    found = raftctl(f"backup get {file} a", code=14)
    assert (found.out, "the checksum of this value matches" in found.err) == ("1", True)


@pytest.mark.slow
def test_what_cannot_be_read_has_its_message(raftctl, file, tmp_path):
    assert "there is no file" in raftctl(f"backup verify {tmp_path}/none", code=13).err
    assert "is a directory" in raftctl(f"backup list {tmp_path}", code=2).err
    (tmp_path / "text").write_text("hello, this is some text and no backup")
    assert "is not a backup" in raftctl(f"backup verify {tmp_path}/text", code=14).err
    (tmp_path / "b.gz").write_bytes(gzip.compress(file.read_bytes()))
    assert "it is compressed; unpack it first with gunzip" in raftctl(f"backup verify {tmp_path}/b.gz", code=14).err
    file.write_bytes(backup_of(KEYS, state_machine="shop.Shop"))
    assert "state of shop.Shop" in raftctl(f"backup verify {file}").out
    assert "not of the bundled key-value store" in raftctl(f"backup list {file}", code=5).err
    assert "--prefix, --only and --all" in raftctl(f"backup restore-keys {file}", code=2).err


@pytest.mark.parametrize(
    "line",
    [
        "save none/x",
        "save /dev/null",
        "save - --keep 3",
        "save x --keep 3",
        "save none/",
        "save . --keep-within 7",
        "save . --keep-within 6m",
        "save x --keep-within 7d",
    ],
)
def test_a_target_that_cannot_be_one_is_refused_before_anything_is_asked(raftctl, cluster, tmp_path, monkeypatch, line):
    monkeypatch.chdir(tmp_path)
    raftctl(f"backup {line}", code=2)
    assert cluster.requests == []


# --- where it is saved ----------------------------------------------------------------------------


@pytest.mark.slow
def test_only_backups_of_this_cluster_are_counted_and_deleted(tmp_path):
    tmp_path = tmp_path.resolve()
    mine = []
    for day in range(1, 6):
        about = msgspec.structs.replace(DESCRIPTION, taken_at=f"2026-01-0{day}T00:00:00.5Z")
        mine.append(tmp_path / file_name(about))
        mine[-1].write_bytes(backup_of(KEYS, taken_at=about.taken_at))
    others = [
        tmp_path / "golden-20250101T000000Z-1.raftbackup",  # of another cluster with this name
        tmp_path / "golden-eu-20250101T000000Z-1.raftbackup",
        tmp_path / "golden-20250101T000000Z-2.raftbackup",  # damaged
        tmp_path / "notes.txt",
    ]
    others[0].write_bytes(backup_of(KEYS, cluster_id="another"))
    others[1].write_bytes(backup_of(KEYS))
    for path in others[2:]:
        path.write_bytes(b"something")
    target = Target(tmp_path, str(tmp_path))
    expendable = partial(target.expendable, "golden", "cluster-id", saved=mine[-1], current=True)
    assert expendable(Retention(2), None) == mine[:3]
    assert expendable(Retention(), "cluster") == []
    assert expendable(Retention(), "anot") == others[:1]


def saved_in(directory: Path, *years: int, cluster_id: str = "c" * 32) -> list[Path]:
    """Backups of cluster demo with these dates, each one entry later than the one before."""
    paths = []
    for count, year in enumerate(years, 1):
        at = f"{year}-01-01T00:00:00Z"
        keys = {b"%d" % number: b"v" * 500 for number in range(count)}
        paths.append(directory / f"demo-{year}0101T000000Z-{count}.raftbackup")
        paths[-1].write_bytes(backup_of(keys, cluster="demo", cluster_id=cluster_id, taken_at=at))
    return paths


def would_delete(raftctl, line: str) -> list[Path]:
    return [Path(path) for path in raftctl(f"backup save {line} --dry-run -o json").data["removed"]]


@pytest.mark.slow
def test_keep_counts_by_log_id_whatever_the_dates_are(raftctl, cluster, tmp_path):
    tmp_path = tmp_path.resolve()
    ahead, _right, _behind = saved_in(tmp_path, 2999, 2020, 1971)
    assert would_delete(raftctl, f"{tmp_path} --keep 3") == [ahead]
    assert ahead.exists()


@pytest.mark.parametrize("spoil", [lambda data: data[: len(data) // 2], lambda data: data.replace(b"vvv", b"vwv", 1)])
def test_a_damaged_file_takes_no_place_of_keep(raftctl, cluster, tmp_path, spoil):
    tmp_path = tmp_path.resolve()
    oldest, _good, damaged = saved_in(tmp_path, 2020, 2021, 2022)
    damaged.write_bytes(spoil(damaged.read_bytes()))
    assert would_delete(raftctl, f"{tmp_path} --keep 2") == [oldest]
    assert f"{damaged} is damaged" in raftctl(f"backup save {tmp_path} --keep 2 --dry-run").err


def test_a_dry_run_names_what_forget_deletes(raftctl, cluster, tmp_path):
    tmp_path = tmp_path.resolve()
    earlier = saved_in(tmp_path, 2020, 2021, cluster_id="a" * 32)
    assert would_delete(raftctl, f"{tmp_path} --forget aaaaaaaa") == earlier
    assert f"then delete {earlier[0]}" in raftctl(f"backup save {tmp_path} --forget aaaaaaaa --dry-run").out


def test_a_pipe_is_refused_where_a_file_is_needed(raftctl, cluster):
    reading, writing = os.pipe()
    try:
        assert "a pipe" in raftctl(f"backup save /dev/fd/{writing}", code=2).err
        assert "a pipe" in raftctl(f"backup restore /dev/fd/{reading} --member 1=n1:7101,http://n1:9101", code=2).err
    finally:
        os.close(reading)
        os.close(writing)


@pytest.mark.parametrize(("number", "hint"), [(errno.EROFS, "permissions"), (errno.EBUSY, "mounted file")])
def test_a_target_that_cannot_be_replaced_says_why_and_leaves_nothing(tmp_path, monkeypatch, number, hint):
    def refuse(*_):
        raise OSError(number, os.strerror(number))

    part = UnfinishedFile(tmp_path / "x.part")
    monkeypatch.setattr(Path, "replace", refuse)
    with pytest.raises(CtlError) as error:
        part.finish(tmp_path / "x")
    part.close()
    assert hint in error.value.hint
    assert list(tmp_path.iterdir()) == []


NOW = dt.datetime(2026, 3, 31, tzinfo=dt.UTC)


def intact(_path: Path) -> bool:
    return True


def stored(*ages: float, current: bool = True) -> list[Stored]:
    """Backups of so many days ago, oldest first."""
    taken_at = [(age, (NOW - dt.timedelta(days=age)).isoformat()) for age in ages]
    return [
        Stored(Path(str(age)), msgspec.structs.replace(DESCRIPTION, taken_at=at, current=current)) for age, at in taken_at
    ]


@pytest.mark.parametrize(
    ("rule", "left"),
    [
        (Retention(), ["40", "8", "6", "1", "0"]),
        (Retention(latest=2), ["1", "0"]),
        (Retention(latest=9), ["40", "8", "6", "1", "0"]),
        (Retention(within_s=7 * 86400), ["6", "1", "0"]),
        (Retention(latest=4, within_s=86400), ["8", "6", "1", "0"]),
        (Retention(latest=1, within_s=7 * 86400), ["6", "1", "0"]),
    ],
    ids=str,
)
def test_a_backup_stays_if_one_rule_keeps_it(rule, left):
    found = stored(40, 8, 6, 1, 0)
    expired = rule.expired(found, found[-1].path, NOW, intact)
    assert [str(each.path) for each in found if each.path not in expired] == left


@pytest.mark.parametrize("rule", [Retention(latest=1), Retention(within_s=3600)], ids=str)
def test_the_latest_good_backup_and_the_new_one_always_stay(rule):
    whole, stale = stored(9, 5), stored(3, 0, current=False)
    assert rule.expired([*whole, *stale], stale[-1].path, NOW, intact) == [whole[0].path, stale[0].path]
    # a node's clock was ahead when it made the last one, or is ahead now
    ahead = stored(2, 1, -400)
    assert ahead[1].path not in rule.expired(ahead, ahead[1].path, NOW, intact)
    assert Retention(within_s=7 * 86400).expired(ahead, ahead[-1].path, NOW, intact) == []


@pytest.mark.parametrize(
    ("ages", "expired"), [((9, -400, 8, 1, 0), ["9", "-400", "8"]), ((9, 2, 20_000, 0), ["9"]), ((2, 1, 20_000), [])]
)
def test_a_wrong_date_neither_keeps_a_backup_for_ever_nor_ends_it_early(ages, expired):
    found = stored(*ages)
    assert Retention(within_s=7 * 86400).expired(found, found[-1].path, NOW, intact) == list(map(Path, expired))


def test_an_unfinished_file_has_one_writer_and_is_private(tmp_path):
    part = UnfinishedFile(tmp_path / "x.part")
    part.append(b"abc")
    with pytest.raises(CtlError) as caught:
        UnfinishedFile(tmp_path / "x.part")
    assert caught.value.code == "locked"
    with pytest.raises(CtlError, match="backup needs"):
        part.need(2**60)
    part.finish(tmp_path / "x")
    part.close()
    assert ((tmp_path / "x").read_bytes(), (tmp_path / "x").stat().st_mode & 0o777) == (b"abc", 0o600)


def test_a_backup_whose_directory_cannot_be_synced_is_not_reported_as_missing(tmp_path, monkeypatch):
    def fail(_directory):
        raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr("raft_engine.common.system.atomic_file.sync_directory", fail)
    part = UnfinishedFile(tmp_path / "x.part")
    part.append(b"abc")
    with pytest.raises(CtlError, match="x was saved, but a power failure may lose it") as caught:
        part.finish(tmp_path / "x")
    part.close()
    assert "target_failed" == caught.value.code
    assert b"abc" == (tmp_path / "x").read_bytes()


def test_a_node_on_the_same_disk_never_waits_for_much(tmp_path, monkeypatch):
    synced = [0]
    monkeypatch.setattr(backup_target, "write_behind", lambda descriptor: synced.append(os.fstat(descriptor).st_size))
    part = UnfinishedFile(tmp_path / "x.part")
    data = os.urandom(5 * WRITE_BEHIND_BYTES + 1)
    part.append(data)
    assert (synced[-1], part.size) == (len(data) - 1, len(data))
    assert max(after - before for before, after in pairwise(synced)) == WRITE_BEHIND_BYTES
    assert b"".join(part.pieces()) == data
    part.close()


@pytest.fixture
def old(tmp_path: Path) -> Path:
    """A backup that is too large to be freed in one step."""
    path = tmp_path / "old"
    with path.open("wb") as file:
        file.truncate(3 * FREED_BYTES + 1)
    return path


def test_the_space_of_a_deleted_backup_is_freed_in_steps(old, monkeypatch):
    opened = []
    sizes = []

    def grant_lease(descriptor, *_):
        """Stand in for the kernel, because not every file system has leases."""
        opened.append(descriptor)

    monkeypatch.setattr(backup_target.fcntl, "fcntl", grant_lease)
    monkeypatch.setattr(backup_target.time, "sleep", lambda _: sizes.append(os.fstat(opened[0]).st_size))
    backup_target.delete(old)
    assert sizes == [3 * FREED_BYTES, 2 * FREED_BYTES, FREED_BYTES]
    assert not old.exists()


def test_a_deleted_backup_stays_whole_under_its_other_name(old, tmp_path):
    (tmp_path / "kept").hardlink_to(old)
    backup_target.delete(old)
    assert (tmp_path / "kept").stat().st_size == 3 * FREED_BYTES + 1
    assert not old.exists()


def test_a_deleted_backup_stays_whole_for_its_reader(old):
    with old.open("rb") as uploading:
        backup_target.delete(old)
        assert uploading.seek(0, os.SEEK_END) == 3 * FREED_BYTES + 1
    assert not old.exists()


def test_a_link_stays_and_leads_to_the_new_backup(tmp_path):
    tmp_path = tmp_path.resolve()
    (tmp_path / "disk").mkdir()
    (tmp_path / "latest").symlink_to("disk/orders.raftbackup")
    assert Target(tmp_path / "latest", "latest").path == tmp_path / "disk" / "orders.raftbackup"
    (tmp_path / "here").symlink_to("disk")
    assert Target(tmp_path / "here", "here").is_directory


# --- judging --------------------------------------------------------------------------------------


def observed(**of: dict[str, object]) -> Observation:
    """Node 1 leads, 2 and 3 lag by 5 and by 2; `n2={...}` changes a status."""
    membership = Membership(configs=((1, 2, 3),))
    plain = {"cluster": "demo", "term": 2, "leader": 1, "applied": LogId(2, 1, 100), "membership": membership}
    lags = {2: Replication(lag=5, state="replicate"), 3: Replication(lag=2, state="replicate")}
    statuses = [
        NodeStatus(
            **{
                **plain,
                "node_id": node,
                "state": "leader" if node == 1 else "follower",
                "replication": lags if node == 1 else None,
                **of.get(f"n{node}", {}),
            }
        )
        for node in (1, 2, 3)
    ]
    return Observation(nodes=tuple(NodeReport(node_id=s.node_id, management="", status=s) for s in statuses))


def order(seen: Observation, *, stale: bool = False, failed: dict[int, str] | None = None) -> list[int]:
    return [status.node_id for status in sources(seen, stale=stale, failed=failed or {})]


def test_the_follower_that_lags_least_is_asked_first_and_then_the_leader():
    assert order(observed()) == [3, 2, 1]
    assert order(observed(), failed={3: "busy"}) == [2, 1]
    assert order(observed(n3={"node_id": 9})) == [2, 1, 9]  # no member
    assert order(observed(n3={"free_bytes": 1000, "application": "a"})) == [2, 1]
    store = {"free_bytes": 1000, "kv": KeyValueCounts(keys=1, bytes=10**9)}
    assert order(observed(n3=store)) == [3, 2, 1]  # it streams
    assert order(observed(n3={"state": "shutdown"}, n2={"bootstrap_state": "blank"})) == [1]
    assert order(observed(n2={"applied": LogId(2, 1, 101)}), stale=True)[0] == 2
    with pytest.raises(
        CtlError, match="node 1 has no running engine; node 2 has no data yet; node 3 has 1000 B free"
    ) as error:
        order(observed(n1={"fatal": "disk"}, n2={"applied": None}, n3={"free_bytes": 1000, "application": "a"}))
    assert error.value.exit_code == 5
    with pytest.raises(CtlError, match="node 1 failed: a; node 2 failed: b; node 3 failed: c"):
        order(observed(), failed={1: "a", 2: "b", 3: "c"})


@pytest.mark.parametrize("options", ["", "--node 2", "--timeout 0"])
def test_nodes_that_stay_busy_are_named_as_busy(cluster, raftctl, clock, tmp_path, options):
    def busy(_request):
        return problem(409, "busy", "backup 7 is being created or read", hint="try again")

    cluster.hooks.append(lambda _request: clock.sleep(0.02))
    cluster.answers("/v1/backup-stream", *[busy] * 200)
    error = raftctl(f"backup save {tmp_path}/new --timeout 20s {options} -o json", code=5).error
    assert error["code"] == "busy"
    assert "another backup" in error["message"]


def test_a_backup_is_asked_for_again_after_a_change_of_leader(cluster, raftctl, clock, tmp_path):
    cluster.answers("/v1/backup-stream", problem(421, "not_leader"), problem(403, "forbidden"))
    raftctl(f"backup save {tmp_path}/new --node 2", code=12)


def test_a_download_that_times_out_asks_for_more_time(cluster, raftctl, clock, tmp_path, monkeypatch):
    data = backup_of(KEYS)

    def hang_after_first_part(_client, _node, _backup_id, begin, _count, **_options):
        if begin == 0:
            return BackupPart(data[:-100], len(data), None)
        clock.sleep(21)
        raise CtlError("unreachable", "the node does not answer")

    written = []
    monkeypatch.setattr("raftctl.output.streams.write_bytes", written.append)
    monkeypatch.setattr(HttpClusterClient, "begin_backup", lambda *_arguments, **_options: BackupReply("7"))
    monkeypatch.setattr(HttpClusterClient, "backup_part", hang_after_first_part)
    monkeypatch.setattr(HttpClusterClient, "drop_backup", lambda *_arguments: None)

    of_pipe = raftctl("backup save - --timeout 20s -o json", code=7).error
    assert written == [data[:-100]]
    assert of_pipe["code"] == "out_of_time"
    assert mentions(of_pipe["message"], len(data) - 100, "not a usable backup")
    assert "--timeout" in of_pipe["hint"]

    of_file = raftctl(f"backup save {tmp_path}/new --timeout 20s -o json", code=7).error
    assert of_file["code"] == "out_of_time"
    assert "--timeout" in of_file["hint"]


@pytest.mark.parametrize(
    ("option", "reading", "code"), [("", True, 0), ("", False, 7), ("--timeout 1h", True, 7), ("--timeout 3h", True, 7)]
)
def test_only_an_explicit_timeout_ends_a_backup_that_makes_progress(
    cluster, raftctl, clock, monkeypatch, option, reading, code
):
    data, written, made_at = backup_of(KEYS), [], clock.now + 7200

    def slow_part(client, _node, _backup_id, begin, _count, **_options):
        clock.sleep(1000)
        if clock.now < made_at:
            raise CtlError("timed_out", "the backup is still being created", measured={"reading": reading})
        if client._http.deadline.is_over:
            raise CtlError("out_of_time", "no time is left")
        return BackupPart(data[begin : begin + 10] if begin else data[:-100], len(data), hashlib.sha256(data).hexdigest())

    monkeypatch.setattr("raftctl.output.streams.write_bytes", written.append)
    monkeypatch.setattr(HttpClusterClient, "begin_backup", lambda *_arguments, **_options: BackupReply("7"))
    monkeypatch.setattr(HttpClusterClient, "backup_part", slow_part)
    monkeypatch.setattr(HttpClusterClient, "drop_backup", lambda *_arguments: None)
    raftctl(f"backup save - {option}", code=code)
    assert (b"".join(written) == data) == (code == 0)


RECORD = BackupRecord(
    taken_at="2026-01-01T00:00:00Z",
    last_log_id=RecordedLogId(1, 1, 9),
    size_bytes=100,
    sha256="5a",
    host="h",
    path="/b/x",
)


def test_the_age_of_a_backup_is_judged():
    at = dt.datetime(2026, 1, 2, 3, tzinfo=dt.UTC)
    assert age_check(RECORD, 28 * 3600, at, "").condition is Condition.OK
    assert age_check(RECORD, None, at, "").condition is Condition.OK
    late = age_check(RECORD, 26 * 3600, at, "")
    assert late.condition is Condition.DEGRADED
    assert mentions(late.measured, "27 h 00 m", "h:/b/x", "26 h 00 m")
    assert age_check(None, None, at, "").condition is Condition.DEGRADED


@pytest.mark.slow
def test_verify_says_whether_it_has_recorded_the_backup(raftctl, cluster, tmp_path):
    (file,) = saved_in(tmp_path, 2020)
    for options, is_recorded in (("", False), ("--record --dry-run", False), ("--record", True)):
        assert ("recorded in the cluster" in raftctl(f"backup verify {file} {options}").err) == is_recorded


@pytest.mark.slow
def test_a_record_from_the_future_is_reported_and_replaced(raftctl, cluster, tmp_path, monkeypatch):
    monkeypatch.setattr(doctor, "_POLL_AGAIN_S", 0.0)
    ahead, later = saved_in(tmp_path, 2999, 2020)
    assert "clocks" in raftctl(f"backup verify {ahead} --record").err
    assert "the future" in raftctl("backup status --max-age 26h", code=10).out
    assert "the future" in raftctl("doctor", code=10).out
    assert raftctl(f"backup verify {later} --record -o json").data["recorded"]
    assert not raftctl(f"backup verify {ahead} --record -o json").data["recorded"]
    assert raftctl("backup status -o json").data["backup"]["path"] == str(later)
    assert "backup" not in raftctl("doctor -o name", code=None).out.split()


def test_the_backup_of_a_replaced_cluster_does_not_count():
    at, record = dt.datetime(2026, 1, 1, 1, tzinfo=dt.UTC), msgspec.structs.replace(RECORD, cluster_id="old")
    assert age_check(record, None, at, "old").condition is Condition.OK
    check = age_check(record, None, at, "new")
    assert check.condition is Condition.DEGRADED
    assert "old cluster is at h:/b/x" in check.measured


@given(st.binary(max_size=200))
def test_anything_in_the_key_of_the_record_is_a_record_or_none(data):
    assert decode_record(encode_record(RECORD)) == RECORD
    try:
        decode_record(data)
    except ValueError:
        return


def test_an_option_of_snapshot_before_its_subcommand_is_named_as_typed(raftctl, tmp_path):
    assert "--all is not an option of save" in raftctl(f"snapshot --all save {tmp_path / 'x'}", code=2).err


@pytest.fixture
def served(cluster, clock, monkeypatch):
    """A backup on node 1. The first requests for it fail with the codes in `failures`, each after ten seconds."""
    data = backup_of(KEYS, id="7", node_id=1, cluster_id=cluster.nodes[1]["cluster_id"])
    backup = SimpleNamespace(data=data, failures=[], freed=[])
    for status in cluster.nodes.values():
        status["last_log"] = log_id(len(KEYS))

    def send_part(_client, _node, _backup_id, begin, count, **_options):
        if backup.failures:
            clock.sleep(10)
            raise CtlError(backup.failures.pop(0), "the request has failed")
        return BackupPart(backup.data[begin : begin + count], len(data), hashlib.sha256(data).hexdigest())

    monkeypatch.setattr(HttpClusterClient, "begin_backup", lambda *_arguments, **_options: BackupReply("7"))
    monkeypatch.setattr(HttpClusterClient, "backup_part", send_part)
    monkeypatch.setattr(HttpClusterClient, "drop_backup", lambda _client, _node, backup_id: backup.freed.append(backup_id))
    return backup


@pytest.mark.slow
@pytest.mark.parametrize(
    ("failures", "is_resumed"), [(["unreachable"] * 2, True), (["unreachable"] * 3, False), (["backup_not_found"], False)]
)
def test_a_download_is_resumed_unless_the_node_or_its_backup_is_gone(raftctl, served, tmp_path, failures, is_resumed):
    (tmp_path / "x.part").write_bytes(served.data[:-100])
    served.failures += failures
    assert raftctl(f"backup save {tmp_path}/x -o json").data["resumed"] == is_resumed
    assert (tmp_path / "x").read_bytes() == served.data


@pytest.mark.parametrize(("ahead", "is_resumed"), [([1], True), ([1, 2], False), ([2, 3], False)])
def test_a_download_starts_over_if_a_quorum_may_have_a_later_write(raftctl, cluster, served, tmp_path, ahead, is_resumed):
    (tmp_path / "x.part").write_bytes(served.data[:-100])
    for node in ahead:
        cluster.nodes[node]["last_log"] = log_id(len(KEYS) + 1)
    assert raftctl(f"backup save {tmp_path}/x -o json").data["resumed"] == is_resumed
    assert len(served.freed) == (1 if is_resumed else 2)


@pytest.mark.slow
def test_a_timeout_while_resuming_keeps_the_download(raftctl, served, tmp_path):
    (tmp_path / "x.part").write_bytes(served.data[:-100])
    served.failures += ["unreachable"] * 2
    raftctl(f"backup save {tmp_path}/x --timeout 9s", code=4)
    assert raftctl(f"backup save {tmp_path}/x -o json").data["resumed"]


def test_a_damaged_download_is_removed_and_freed_on_the_node(raftctl, served, tmp_path):
    served.data = served.data[:-100] + bytes(100)
    raftctl(f"backup save {tmp_path}/x", code=14)
    assert (list(tmp_path.glob("x*")), served.freed) == ([], ["7"])


@pytest.mark.parametrize(("application", "purges"), [("", False), ("Orders/1", True)], ids=["keys", "application"])
def test_the_plan_names_the_purge_that_follows_a_snapshot(cluster, raftctl, tmp_path, application, purges):
    cluster.nodes[2]["application"] = application
    assert ("purges its log" in raftctl(f"backup save {tmp_path} --node 2 --dry-run").out) == purges
