"""The parts of a restore of etcd that need no member: the snapshot's members, the rules, the script."""

from __future__ import annotations

import fcntl
import hashlib
import json
import os
import random
import shutil
import struct
import subprocess
import tarfile
from unittest import mock

import msgspec
import pytest

from raftctl.actions.backups.backup_retention import Retention
from raftctl.actions.etcd.backups import SnapshotTarget
from raftctl.actions.etcd.snapshot_contents import members_in
from raftctl.checks.etcd.restore import etcdutl_rules, members_known, same_cluster
from raftctl.checks.findings import refusal
from raftctl.client.etcd.messages import Member
from raftctl.cluster.observation import Observation
from raftctl.commands.backups import etcd_restore
from raftctl.config.reading import parse_toml
from raftctl.errors import CtlError
from raftctl.runbook.etcd.etcdutl import TO_GET_ETCDUTL
from raftctl.runbook.etcd.restore import EtcdRestore
from raftctl.runbook.etcd.restore_plan import EtcdRestoreParams, EtcdRestoreState
from raftctl.runbook.etcd.static_pod import DATA_SCRIPT, static_pod

PAGE = 512
CP1, CP2 = Member(1, "cp1", ("https://10.0.0.1:2380",)), Member(2, "", ("https://10.0.0.2:2380",))
NOBODY = Observation(nodes=(), is_etcd=True)


def leaf(*pairs: tuple[bytes, bytes]) -> bytes:
    elements, data = b"", b""
    for at, (key, value) in enumerate(pairs):
        elements += struct.pack("<4xIII", 16 * (len(pairs) - at) + len(data), len(key), len(value))
        data += key + value
    return struct.pack("<8xHH4x", 2, len(pairs)) + elements + data


def stored(member: Member) -> tuple[bytes, bytes]:
    return b"%x" % member.id, json.dumps({"id": member.id, "name": member.name, "peerURLs": member.peer_urls}).encode()


def database(*, second_child: int = 6) -> bytes:
    """The older transaction has its one member inline, the newer one two below a branch."""
    pages = [
        struct.pack("<24xI4xQ24xQ", PAGE, 2, 7),
        struct.pack("<24xI4xQ24xQ", PAGE, 3, 8),
        leaf((b"members", bytes(16) + leaf(stored(CP1)))),
        leaf((b"key", bytes(16)), (b"members", struct.pack("<Q8x", 4))),
        struct.pack("<8xHH4x8xQ8xQ", 1, 2, 5, second_child),
        leaf(stored(CP1)),
        leaf(stored(CP2)),
    ]
    return b"".join(page.ljust(PAGE, b"\0") for page in pages)


def test_the_members_are_those_of_the_latest_transaction():
    data = bytearray(database())
    assert members_in(bytes(data)) == [CP1, CP2]
    data[64] = 9
    assert members_in(bytes(data)) == [CP1]


@pytest.mark.slow
def test_a_damaged_database_raises_nothing():
    assert members_in(database(second_child=4)) == []
    generator = random.Random(1)
    for _ in range(2000):
        data = bytearray(database())
        for _ in range(3):
            data[generator.randrange(7) * PAGE + generator.randrange(100)] = generator.randrange(256)
        assert len(members_in(bytes(data[: generator.randrange(2 * len(data))]))) <= 1000


def test_a_snapshot_whose_keys_cannot_be_read_is_verified_with_a_warning(raftctl, tmp_path):
    data = bytearray(database())
    data[16:20] = bytes.fromhex("edda0ced")
    (tmp_path / "cp.db").write_bytes(data + hashlib.sha256(data).digest())
    result = raftctl(f"backup verify {tmp_path}/cp.db -o json")
    assert (result.data["keys"], "not counted" in result.document["warnings"][0]) == (None, True)


def test_keep_deletes_no_recent_backup_after_the_revision_went_back(tmp_path):
    tmp_path = tmp_path.resolve()
    paths = [
        tmp_path / f"cp-7-2026010{day}T000000Z-{revision}.db" for day, revision in enumerate((40, 42, 44, 10, 12, 14), 1)
    ]
    for path in paths:
        path.write_bytes(database() + hashlib.sha256(database()).digest())
    target = SnapshotTarget(tmp_path, str(tmp_path))
    assert target.expendable("cp", "7", Retention(2), None, saved=paths[-1], current=True) == [paths[3], paths[0]]


def test_a_snapshot_with_other_or_no_members_is_refused():
    assert [same_cluster(listed, ["a"]).verdict for listed in (["a"], ["a", "b"], [])] == ["ok", "fail", "unknown"]


def test_what_runs_and_does_not_answer_is_not_taken_for_dead():
    assert [members_known(NOBODY, found).verdict for found in ({1: "https://10.0.0.1:2379"}, {})] == ["unknown", "ok"]


def test_a_snapshot_is_not_compared_with_itself():
    urls = ["https://10.0.0.1:2380"]
    assert [same_cluster(urls, urls, [f"https://10.0.0.{n}:2379"]).verdict for n in (1, 2)] == ["ok", "unknown"]


def test_the_old_address_of_a_member_that_moves_is_given_up():
    old = msgspec.structs.replace(CP1, client_urls=("https://10.0.0.1:2379",))
    for new, given_up in ((CP2, {1: old}), (msgspec.structs.replace(old, peer_urls=CP2.peer_urls), {})):
        rest = {"file": None, "left_out": {}, "drivers": {}, "etcdutl": None, "bump": 1, "timeout_s": 1}
        assert EtcdRestoreParams(members={1: new}, before={1: old}, **rest).given_up == given_up


def test_a_version_that_cannot_bump_says_what_happens():
    fits, bumped = etcdutl_rules(NOBODY, "3.4.23", bumps=False, hint="get another")
    assert refusal([msgspec.structs.replace(fits, verdict=bumped.verdict), bumped], "it").hint == bumped.hint
    assert (bumped.verdict, bumped.overridable) == ("fail", True)
    assert "keys that no longer exist" in bumped.measured
    assert (fits.verdict, fits.measured.endswith("members: unknown")) == ("warn", True)


def test_the_hint_for_etcd_3_4_names_an_etcdutl_that_can_bump():
    _fits, bumped = etcdutl_rules(NOBODY, "3.4.23", bumps=False, hint=TO_GET_ETCDUTL)
    assert "3.5" in str(bumped.hint)


def test_only_the_member_of_the_manifest_is_on_this_machine(tmp_path):
    manifest = tmp_path / "etcd.yaml"
    options = ("name=cp1", f"initial-advertise-peer-urls={CP1.peer_urls[0]}", "data-dir=/var/lib/etcd")
    container = {
        "command": [f"--{option}" for option in options],
        "volumeMounts": [{"mountPath": "/var/lib", "name": "data"}],
    }
    pod = {"spec": {"containers": [container], "volumes": [{"name": "data", "hostPath": {"path": "/srv"}}]}}
    manifest.write_text(json.dumps(pod), "utf-8")
    assert static_pod(manifest, "cp1", CP1.peer_urls[0]).data_dir == "/srv/etcd"
    assert static_pod(manifest, "cp1", CP2.peer_urls[0]).data_dir is None


@pytest.fixture
def exchange(tmp_path):
    for place, text in (
        ("new/member/snap/db", "new"),
        ("new/member/wal/0", "new"),
        ("data/member/snap/db", "old"),
        ("wal/0", "old"),
    ):
        (tmp_path / place).parent.mkdir(parents=True)
        (tmp_path / place).write_text(text, "utf-8")
    with tarfile.open(tmp_path / "1.tar", "w") as file:
        file.add(tmp_path / "new/member", "member")

    def run(verb: str) -> tuple[int, str, str]:
        with (tmp_path / "1.tar").open("rb") as archive:
            done = subprocess.run(
                ["sh", DATA_SCRIPT, verb, "retired-1", "data", "wal"], cwd=tmp_path, stdin=archive, check=False
            )
        return done.returncode, *((tmp_path / place).read_text("utf-8") for place in ("data/member/snap/db", "wal/0"))

    return run


@pytest.mark.slow
def test_a_repeated_load_keeps_what_the_member_has_written_since(tmp_path, exchange):
    assert exchange("load") == (0, "new", "new")
    (tmp_path / "wal/0").write_text("voted", "utf-8")
    assert exchange("load") == (0, "new", "voted")
    assert exchange("restore") == exchange("restore") == (0, "old", "old")


def test_nothing_is_loaded_under_a_running_member_or_from_a_cut_archive(tmp_path, exchange):
    with (tmp_path / "data/member/snap/db").open() as held:
        fcntl.flock(held, fcntl.LOCK_EX)
        assert exchange("load") == (1, "old", "old")
    (tmp_path / "1.tar").write_bytes((tmp_path / "1.tar").read_bytes()[:700])
    assert exchange("load") == (2, "old", "old")
    assert not (tmp_path / "data/incoming").exists()


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a directory away")
def test_a_lost_data_directory_is_made_for_the_owner_of_its_parent(tmp_path, exchange):
    shutil.rmtree(tmp_path / "data")
    os.chown(tmp_path, 1234, 1234)
    assert exchange("load") == (0, "new", "new")
    assert {path.stat().st_uid for path in (tmp_path / "data", tmp_path / "data/member/snap/db")} == {1234}


def test_a_second_table_for_a_member_is_refused_with_a_hint():
    with pytest.raises(CtlError) as raised:
        parse_toml("[contexts.cp.nodes.1]\n[contexts.cp.nodes.1]\n", "config.toml")
    assert "merge it with the earlier one" in str(raised.value.hint)


@pytest.mark.parametrize("line", ["", "cp.db --from-survivor"])
def test_it_takes_either_a_file_or_a_survivor(raftctl, line):
    assert "either" in raftctl(f"--engine etcd -e http://127.0.0.1:1 backup restore {line}", code=2).err


def test_a_promised_snapshot_is_not_skipped_if_the_members_fall_silent():
    restore = EtcdRestore(mock.Mock(members={}, is_from_survivor=False))
    run = mock.Mock(overridden=list, client=mock.Mock(observe=lambda **_: NOBODY))
    save = restore.steps()[0].do
    restore.state = EtcdRestoreState(promises_snapshot=False)
    save(run)
    restore.state = EtcdRestoreState(promises_snapshot=True)
    with pytest.raises(CtlError) as refused:
        save(run)
    assert refused.value.rule_ids == ("old-data-saved",)


@pytest.fixture
def restore_unseen(raftctl, monkeypatch):
    """Restores a cluster that does not answer, and that its context has never seen. Returns the restored members."""

    def restore(members, options="", *, endpoints=1, named=0, in_manifest="", code=0):
        urls = [f"https://10.0.0.{node}:2379" for node in range(1, endpoints + 1)]
        nodes = "".join(f'[contexts.cp.nodes.{node}]\nmember = "cp{node}"\n' for node in range(1, named + 1))
        raftctl.config.write_text(f'current-context = "cp"\n[contexts.cp]\nengine = "etcd"\nendpoints = {urls}\n{nodes}')
        stand_ins = {
            "find_etcdutl": None,
            "_snapshot": mock.Mock(members=members),
            "_observe": NOBODY,
            "_pod_options": {"initial-cluster": in_manifest},
            "start": None,
        }
        for name, result in stand_ins.items():
            monkeypatch.setattr(etcd_restore, name, mock.Mock(return_value=result))
        done = raftctl(f"backup restore cp.db --driver manual {options}", code=code)
        assert ("--member NAME" in done.err) == bool(code)
        return [one.name for call in etcd_restore.start.call_args_list for one in call.args[1].params.members.values()]

    return restore


def test_a_learner_in_a_snapshot_is_not_left_out_unasked(restore_unseen):
    members = [CP1, msgspec.structs.replace(CP2, name="cp2", is_learner=True)]
    assert restore_unseen(members, code=2) == []
    assert restore_unseen(members, "--member cp1 --member cp2") == ["cp1", "cp2"]
    assert restore_unseen(members, "--member cp1") == ["cp1"]


@pytest.mark.parametrize("sign", [{"endpoints": 2}, {"named": 2}, {"in_manifest": "cp1=https://a:1,cp2=https://b:1"}])
def test_a_snapshot_from_before_the_cluster_grew_does_not_decide_the_voters(restore_unseen, sign):
    assert restore_unseen([CP1], code=2, **sign) == []
    assert len(restore_unseen([CP1, CP2], **sign)) == 2
