"""`raft-engine new-cluster`: what it makes of a backup and of a survivor, what it refuses, and how
it is taken back.
"""

from __future__ import annotations

import errno
import io
import secrets
import shutil
import sys
from contextlib import closing
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import msgspec
import pytest

from raft_engine.__main__ import main
from raft_engine.commands import new_cluster
from raft_engine.common.recovery_plan import EntryId, Lost, RecoveryPlan, Start, Survivor, encode_plan
from raft_engine.common.ttl_keys import FLAG_KEY, record_key
from raft_engine.errors import TransportError
from raft_engine.kv.commands import Condition, Delete, encode_delete, encode_operations, encode_put
from raft_engine.kv.disk.disk_store import DiskStore
from raft_engine.kv.expiry import encode_expiring_put, encode_expiry, encode_renewal, read_records
from raft_engine.kv.memory_store import MemoryStore
from raft_engine.lifecycle import joining
from raft_engine.recipes.definition.calls import encode_call
from raft_engine.recipes.versions.announcing import REPORT, TIME_NOTE, Report, entry_of
from raft_engine.runtime.startup_recovery import restore_node
from raft_engine.storage.backup_format import UNKNOWN_CLUSTER_ID, BackupReader
from raft_engine.storage.directory import replacement
from raft_engine.storage.directory.audit_file import FILE_NAME as AUDIT_NAME
from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.storage.files import Files
from raft_engine.storage.identity import load_identity
from raft_engine.storage.log_reading import last_readable
from raft_engine.testing.storage_suite import stored, write
from raft_engine.transport.bootstrap import NoAnswerError
from raft_engine.types.bootstrap import BootstrapState
from raft_engine.types.entry import EntryKind, make_entry
from raft_engine.types.ids import Incarnation, LogIndex, NodeId, PeerId, Term
from raft_engine.types.membership import Membership, NodeAddress, uniform
from tests.certificates import Authority
from tests.commands.backups import expected_store, write_backup
from tests.commands.directories import contents, damage, first_segment
from tests.commands.prompts import answer
from tests.messages import mentions

NAMED = ["--confirm", "demo"]
NEW_ID = "e" * 32


@pytest.fixture
def config(tmp_path) -> Path:
    file = tmp_path / "node.toml"
    file.write_text(
        'cluster = "demo"\nnode_id = 1\ndata_dir = "n1"\n[listen]\nmanagement = "127.0.0.1:9101"\nraft = "127.0.0.1:9201"\n'
    )
    return file


@pytest.fixture(autouse=True)
def _no_other_node_answers(monkeypatch):
    monkeypatch.setattr(joining, "bootstrap_call", AsyncMock(side_effect=NoAnswerError("refused")))


def found_store(directory: Path) -> tuple[MemoryStore, DataDir]:
    """Start on a directory, as a node does."""
    data_dir = DataDir(directory, "demo", NodeId(1), prepare_ahead=False)
    store = MemoryStore()
    with closing(DiskStore(data_dir.state_machine_path)) as on_disk:
        store.restore(on_disk.snapshot(), restore_node(data_dir.log, data_dir.snapshots, on_disk).applied)
    return store, data_dir


def plan_for(directory: Path, **changes) -> RecoveryPlan:
    identity = load_identity(directory, Files())
    last = last_readable(directory)
    plan = RecoveryPlan(
        cluster="demo",
        old_cluster_id=identity.cluster_id,
        new_cluster_id=NEW_ID,
        made_at="2026-01-01T00:00:00Z",
        chosen=1,
        base=EntryId(900, 1, 7000),
        survivors=(Survivor(1, identity.incarnation, identity.boot_count, EntryId(last.term, last.node_id, last.index)),),
        lost=(Lost(2, "shredded"), Lost(3, "shredded")),
        starts=(Start(2, "d" * 32, 4, "f" * 16),),
    )
    return msgspec.structs.replace(plan, **changes)


def write_plan(tmp_path: Path, plan: RecoveryPlan) -> list[str]:
    (tmp_path / "plan.json").write_bytes(encode_plan(plan))
    return ["new-cluster", "--config", str(tmp_path / "node.toml"), "--plan", str(tmp_path / "plan.json")]


def refused(tmp_path: Path, capsys, arguments: list[str], code: int) -> str:
    """Run a command that must refuse with `code` and change no data; return its output."""
    before = {name: found for name, (found, _) in contents(tmp_path / "n1").items() if name != "lock"}
    assert main(arguments) == code
    assert {name: found for name, (found, _) in contents(tmp_path / "n1").items() if name != "lock"} == before
    out, err = capsys.readouterr()
    assert out == ""
    return err


# -- a survivor ------------------------------------------------------------------------------------


@pytest.mark.slow
def test_the_whole_log_of_the_chosen_node_becomes_a_new_cluster(tmp_path, config, directory, capsys):
    old = load_identity(directory, Files())
    assert main([*write_plan(tmp_path, plan_for(directory)), *NAMED]) == 0
    retired = Path(capsys.readouterr().out.strip())
    assert load_identity(retired, Files()) == old
    identity = load_identity(directory, Files())
    assert (identity.cluster_id, identity.bootstrap_state) == (NEW_ID, BootstrapState.STARTED)
    assert identity.incarnation != old.incarnation
    assert [replaced.cluster_id for replaced in identity.replaces] == [old.cluster_id]
    store, data_dir = found_store(directory)
    try:
        assert store.digest_view().value.result(120) == expected_store().digest_view().value.result(120)
        state, snapshot = data_dir.log.state(), data_dir.snapshots.newest()
        assert (state.purged.term, state.last.index, snapshot.last_log_id) == (900, 7000, state.last)
        assert data_dir.log.hard_state().vote.term == 900
        assert snapshot.membership.membership.configs == ({1: identity.incarnation},)
        assert snapshot.membership.membership.nodes[1].raft == "127.0.0.1:9201"
    finally:
        data_dir.close()


@pytest.mark.slow
def test_repeating_it_changes_nothing(tmp_path, config, directory, capsys):
    arguments = [*write_plan(tmp_path, plan_for(directory)), *NAMED]
    assert main(arguments) == 0
    capsys.readouterr()
    assert "part of cluster" in refused(tmp_path, capsys, arguments, 0)


@pytest.mark.slow
def test_a_repetition_reports_what_it_completed(tmp_path, config, directory, capsys, monkeypatch):
    arguments = [*write_plan(tmp_path, plan_for(directory)), *NAMED]
    with monkeypatch.context() as patch:
        patch.setattr(replacement, "_finish", Mock(side_effect=OSError(errno.EIO, "interrupted")))
        assert main(arguments) != 0
    capsys.readouterr()
    assert main(arguments) == 0
    out, err = capsys.readouterr()
    assert "completed" in err
    assert load_identity(Path(out.strip()), Files()) is not None
    assert Path(out.strip()).name in (directory / AUDIT_NAME).read_text()


@pytest.mark.slow
def test_joining_its_own_cluster_leaves_a_node_its_data(tmp_path, config, directory, capsys):
    assert main([*write_plan(tmp_path, plan_for(directory)), *NAMED]) == 0
    before = load_identity(directory, Files())
    assert main(["new-cluster", "--config", str(config), "--join", NEW_ID, *NAMED]) == 0
    assert load_identity(directory, Files()) == before


@pytest.mark.slow
def test_another_survivor_becomes_an_empty_node_that_only_this_cluster_takes_in(tmp_path, config, directory, capsys):
    plan = plan_for(directory, chosen=2)
    plan = msgspec.structs.replace(plan, survivors=(*plan.survivors, Survivor(2, "d" * 32, 4, EntryId(1, 1, 9))))
    assert main([*write_plan(tmp_path, plan), *NAMED]) == 0
    assert Path(capsys.readouterr().out.strip()).name.startswith("retired-")
    identity = load_identity(directory, Files())
    assert (identity.cluster_id, identity.bootstrap_state, identity.log_created) == (NEW_ID, BootstrapState.BLANK, False)
    store, data_dir = found_store(directory)
    data_dir.close()
    assert store.last_applied.index == 0


@pytest.mark.slow
@pytest.mark.parametrize("has_database", [False, True])
def test_a_damaged_log_is_taken_up_to_the_damage_unless_the_database_is_beyond_it(tmp_path, config, directory, has_database):
    if not has_database:
        shutil.rmtree(directory / "sm")
    damage(first_segment(directory), first_segment(directory).read_bytes().index(b"value 6"))
    plan = plan_for(directory)
    assert plan.survivors[0].last.index == 5
    assert main([*write_plan(tmp_path, plan), *NAMED]) == 0
    store, data_dir = found_store(directory)
    data_dir.close()
    assert store.get(b"key5") is not None
    assert (store.get(b"key6") is not None) == has_database


@pytest.mark.slow
@pytest.mark.parametrize(
    ("changes", "code", "message"),
    [
        ({"cluster": "orders"}, 6, "cluster 'orders'"),
        ({"survivors": ()}, 5, "node 1 as lost"),
        ({"old_cluster_id": "0" * 32}, 6, "was reported"),
    ],
)
def test_a_plan_that_does_not_fit_changes_nothing(tmp_path, config, directory, capsys, changes, code, message):
    assert message in refused(tmp_path, capsys, [*write_plan(tmp_path, plan_for(directory, **changes)), *NAMED], code)


@pytest.mark.slow
def test_a_node_that_ran_since_its_report_is_refused(tmp_path, config, directory, capsys):
    plan = plan_for(directory)
    found_store(directory)[1].close()
    assert "its report" in refused(tmp_path, capsys, [*write_plan(tmp_path, plan), *NAMED], 6)


@pytest.mark.slow
def test_a_log_that_ends_elsewhere_than_reported_is_refused(tmp_path, config, directory, capsys):
    plan = plan_for(directory)
    other = msgspec.structs.replace(plan.survivors[0], last=EntryId(1, 1, 8))
    arguments = [*write_plan(tmp_path, msgspec.structs.replace(plan, survivors=(other,))), *NAMED]
    assert mentions(refused(tmp_path, capsys, arguments, 6), "T1-N1.9", "T1-N1.8")


def test_a_changed_plan_is_refused(tmp_path, config, directory, capsys):
    arguments = write_plan(tmp_path, plan_for(directory))
    plan = tmp_path / "plan.json"
    plan.write_text(plan.read_text().replace('"chosen": 1', '"chosen": 2'))
    assert "the plan was changed" in refused(tmp_path, capsys, [*arguments, *NAMED], 3)


@pytest.mark.slow
def test_old_data_is_only_set_aside_when_the_cluster_is_named(tmp_path, config, directory, capsys, monkeypatch):
    arguments = write_plan(tmp_path, plan_for(directory))
    assert "--confirm" in refused(tmp_path, capsys, arguments, 2)
    assert "--confirm" in refused(tmp_path, capsys, [*arguments, "--confirm", "other"], 2)
    answer(monkeypatch, "no")
    assert "nothing was changed" in refused(tmp_path, capsys, arguments, 20)
    answer(monkeypatch, "demo")
    assert main(arguments) == 0


def test_a_running_node_is_left_alone(tmp_path, config, directory, capsys):
    plan = plan_for(directory)
    _store, running = found_store(directory)
    try:
        assert "directory open" in refused(tmp_path, capsys, [*write_plan(tmp_path, plan), *NAMED], 6)
    finally:
        running.close()


# -- a backup --------------------------------------------------------------------------------------


def test_a_backup_becomes_a_new_cluster_on_an_empty_machine(tmp_path, config, capsys):
    backup = write_backup(tmp_path / "demo.raftbackup")
    assert main(["new-cluster", "--config", str(config), "--from", str(backup)]) == 0
    out, err = capsys.readouterr()
    assert out == ""
    identity = load_identity(tmp_path / "n1", Files())
    assert f"--join {identity.cluster_id}" in err
    assert identity.replaces == ()
    store, data_dir = found_store(tmp_path / "n1")
    data_dir.close()
    assert store.digest_view().value.result(120) == expected_store().digest_view().value.result(120)
    assert store.last_applied.index > 10**13


def test_a_failed_handshake_is_a_sign_of_life(tmp_path, config, directory, monkeypatch, capsys):
    monkeypatch.setattr(joining, "bootstrap_call", AsyncMock(side_effect=TransportError("unknown authority")))
    backup = write_backup(tmp_path / "demo.raftbackup")
    assert "(unknown authority)" in refused(
        tmp_path, capsys, ["new-cluster", "--config", str(config), "--from", str(backup), *NAMED], 5
    )


@pytest.mark.slow
def test_a_backup_comes_through_a_pipe_and_may_replace_its_cluster(tmp_path, config, directory, monkeypatch):
    data = write_backup(tmp_path / "demo.raftbackup").read_bytes()
    monkeypatch.setattr(sys, "stdin", type("Stdin", (), {"buffer": io.BytesIO(data), "isatty": lambda _self: False})())
    assert main(["new-cluster", "--config", str(config), "--from", "-", "--replace", *NAMED]) == 0
    assert [replaced.cluster_id for replaced in load_identity(directory, Files()).replaces] == ["a" * 32]


def test_a_backup_without_a_cluster_id_cannot_replace_its_cluster(tmp_path, config, directory, capsys):
    backup = write_backup(tmp_path / "demo.raftbackup", cluster_id="0" * 32)
    restore = ["new-cluster", "--config", str(config), "--from", str(backup), *NAMED]
    assert "without --replace" in refused(tmp_path, capsys, [*restore, "--replace"], 5)
    assert main(restore) == 0


@pytest.mark.slow
@pytest.mark.parametrize("named_by_store", ["", "c1"])
def test_data_that_was_wiped_before_a_new_cluster_is_not_saved_as_its_data(tmp_path, config, directory, named_by_store):
    with closing(DiskStore(directory / "sm", cluster_id=lambda: named_by_store)) as store:
        store.apply([make_entry(Term(1), NodeId(1), LogIndex(10), EntryKind.NORMAL, encode_put(b"key", b""))])
        store.flush()
    assert main(["wipe", str(directory), "--recover-until", "T5-N1.60", *NAMED]) == 0
    [wiped] = directory.glob("retired-*")
    assert main(["new-cluster", "--config", str(config), "--from", str(write_backup(tmp_path / "old")), *NAMED]) == 0
    [replaced] = set(directory.glob("retired-*")) - {wiped}
    replaced.rename(tmp_path / "moved away")
    assert main(["backup", str(wiped), str(tmp_path / "wiped")]) == 0
    with (tmp_path / "wiped").open("rb") as file:
        assert BackupReader(file.read, "wiped").description.cluster_id == (named_by_store or UNKNOWN_CLUSTER_ID)


def test_two_clusters_out_of_one_backup_have_nothing_in_common(tmp_path, config, monkeypatch):
    backup = write_backup(tmp_path / "demo.raftbackup")
    seen = []
    for _ in range(2):
        assert main(["new-cluster", "--config", str(config), "--from", str(backup), *NAMED]) == 0
        identity = load_identity(tmp_path / "n1", Files())
        seen.append((identity.cluster_id, identity.incarnation, last_readable(tmp_path / "n1").index))
    assert all(first != second for first, second in zip(*seen, strict=True))


@pytest.mark.parametrize(
    ("spoil", "code", "message"),
    [
        (lambda data: data[:-1], 14, "checksum"),
        (lambda data: data[:-100], 14, "cut short"),
        (lambda data: data[:900] + b"?" + data[901:], 14, "checksum"),
        (lambda _data: b"something else", 14, "not a backup"),
    ],
)
def test_a_damaged_backup_changes_nothing(tmp_path, config, directory, capsys, spoil, code, message):
    backup = write_backup(tmp_path / "demo.raftbackup")
    backup.write_bytes(spoil(backup.read_bytes()))
    assert message in refused(
        tmp_path, capsys, ["new-cluster", "--config", str(config), "--from", str(backup), *NAMED], code
    )


def test_the_state_of_another_program_is_refused(tmp_path, config, directory, capsys):
    backup = write_backup(tmp_path / "demo.raftbackup", state_machine="bank.Ledger")
    message = refused(tmp_path, capsys, ["new-cluster", "--config", str(config), "--from", str(backup), *NAMED], 5)
    assert "bank.Ledger" in message


@pytest.mark.slow
def test_a_backup_that_is_not_there_is_named(tmp_path, config, directory, capsys):
    message = refused(tmp_path, capsys, ["new-cluster", "--config", str(config), "--from", str(tmp_path / "no"), *NAMED], 13)
    assert str(tmp_path / "no") in message


# -- joining, and back -----------------------------------------------------------------------------


@pytest.fixture(autouse=True)
def found(monkeypatch) -> dict[str, Membership | None]:
    """The running cluster to join, as the node finds it."""
    found: dict[str, Membership | None] = {"members": None}
    monkeypatch.setattr(new_cluster, "members_of", lambda *_: found["members"])
    return found


def members_at(**ports: int) -> Membership:
    nodes = {NodeId(int(name[1:])): NodeAddress(f"127.0.0.1:{port}", "") for name, port in ports.items()}
    return uniform([PeerId(node, Incarnation(f"{node:032x}")) for node in nodes], nodes)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("members", "expected"),
    [
        (None, "if it lists node 1 at 127.0.0.1:9201: raftctl rejoin-node 1"),
        (None, "if raftctl nodes lists no node 1: raftctl member add 1=127.0.0.1:9201,http://127.0.0.1:9101"),
        (members_at(n2=9202), "start it, then: raftctl member add 1=127.0.0.1:9201,http://127.0.0.1:9101"),
        (members_at(n1=9201, n2=9202), "start it, then: raftctl rejoin-node 1"),
    ],
)
def test_the_next_command_fits_the_cluster_to_join(config, directory, capsys, found, members, expected):
    found["members"] = members
    assert main(["new-cluster", "--config", str(config), "--join", NEW_ID, *NAMED]) == 0
    assert expected in capsys.readouterr().err


@pytest.mark.slow
def test_a_cluster_that_speaks_tls_is_asked_with_the_certificates_of_node_toml(tmp_path, config, directory, monkeypatch):
    authority = Authority(tmp_path / "ca")
    authority.node(1)
    names = {"cert": authority.folder / "node-1.crt", "key": authority.folder / "node-1.key", "ca": authority.file}
    config.write_text(config.read_text() + "[tls]\n" + "".join(f'{key} = "{path}"\n' for key, path in names.items()))
    asked = []
    monkeypatch.setattr(new_cluster, "members_of", lambda *given: asked.append(given[-1].loaded is not None))
    assert main(["new-cluster", "--config", str(config), "--join", NEW_ID, *NAMED]) == 0
    assert asked == [True]


@pytest.mark.slow
def test_an_id_that_the_cluster_uses_is_refused_and_a_free_one_named(tmp_path, config, directory, capsys, found):
    found["members"] = members_at(n1=9207, n4=9204)
    arguments = ["new-cluster", "--config", str(config), "--join", NEW_ID, *NAMED]
    assert "set node_id = 5 in node.toml" in refused(tmp_path, capsys, arguments, 5)
    config.write_text(config.read_text().replace("node_id = 1", "node_id = 5"))
    assert main(arguments) == 0
    assert "raftctl member add 5=127.0.0.1:9201" in capsys.readouterr().err
    assert load_identity(directory, Files()).node_id == 5


def test_a_node_waits_for_the_cluster_that_it_is_to_join(tmp_path, config, directory):
    assert main(["new-cluster", "--config", str(config), "--join", NEW_ID, *NAMED]) == 0
    assert load_identity(directory, Files()).cluster_id == NEW_ID


@pytest.mark.parametrize("wrong", [["--join", "abc"], ["--join", NEW_ID, "--replace"], []])
def test_wrong_usage_ends_before_anything_else(config, wrong):
    with pytest.raises(SystemExit) as ended:
        main(["new-cluster", "--config", str(config), *wrong])
    assert ended.value.code == 2


@pytest.mark.slow
def test_the_old_data_comes_back_until_something_was_written(tmp_path, config, directory, capsys):
    before = load_identity(directory, Files())
    assert main([*write_plan(tmp_path, plan_for(directory)), *NAMED]) == 0
    retired = Path(capsys.readouterr().out.strip()).name
    assert main(["restore", "--config", str(config), "--retired", retired]) == 0
    aside = Path(capsys.readouterr().out.strip()).name
    assert load_identity(directory, Files()) == before
    assert main(["restore", "--config", str(config), "--retired", aside]) == 0
    retired = Path(capsys.readouterr().out.strip()).name
    _store, data_dir = found_store(directory)
    write(data_dir.log, [make_entry(Term(901), NodeId(1), LogIndex(7001), EntryKind.BLANK, b"")])
    data_dir.close()
    assert main(["restore", "--config", str(config), "--retired", retired]) == 0
    aside = Path(capsys.readouterr().out.strip()).name
    assert main(["restore", "--config", str(config), "--retired", aside]) == 0
    retired = Path(capsys.readouterr().out.strip()).name
    _store, data_dir = found_store(directory)
    write(data_dir.log, [make_entry(Term(901), NodeId(1), LogIndex(7002), EntryKind.NORMAL, b"written")])
    data_dir.close()
    message = refused(tmp_path, capsys, ["restore", "--config", str(config), "--retired", retired], 5)
    assert "T901-N1.7002" in message


@pytest.mark.slow
@pytest.mark.parametrize(("is_purged", "code"), [(False, 0), (True, 5)])
def test_a_snapshot_is_no_write_if_the_log_shows_what_is_in_it(tmp_path, config, directory, capsys, is_purged, code):
    assert main([*write_plan(tmp_path, plan_for(directory)), *NAMED]) == 0
    retired = Path(capsys.readouterr().out.strip()).name
    store, data_dir = found_store(directory)
    own = make_entry(Term(901), NodeId(1), LogIndex(7001), EntryKind.BLANK, b"")
    write(data_dir.log, [own])
    store.apply([own])
    data_dir.snapshots.build(own.log_id, stored(1, 1, 1), store.snapshot())
    if is_purged:
        data_dir.log.purge(own.log_id)
        data_dir.log.sync()
    data_dir.close()
    assert main(["restore", "--config", str(config), "--retired", retired]) == code


def expiry(*later: bytes) -> bytes:
    """Return the command with which the key `web` expires, after these further commands."""
    store = MemoryStore()
    for index, data in enumerate([encode_expiring_put(b"web", b"", 1000), *later], 1):
        store.apply([make_entry(Term(1), NodeId(1), LogIndex(index), EntryKind.NORMAL, data)])
    return encode_expiry(store, read_records(store, b"", 10)[0])[0]


BY_NODES = {
    "expiry": expiry(),
    "record of a deleted key": expiry(encode_delete(b"web")),
    "record of a permanent key": expiry(encode_put(b"web", b"")),
    "flag": encode_delete(FLAG_KEY, Condition(1)),
    "report": entry_of(REPORT, Report(-1, 5)),
    "time note": encode_call(TIME_NOTE, {}, 0),
}
BY_CLIENTS = {
    "release": encode_delete(b"web", Condition(1)),
    "renewal": encode_renewal(b"web", 1, 1000),
    "other key": encode_operations([Delete(record_key(b"web"), Condition(1)), Delete(b"db", Condition(1))]),
    "command": encode_call("sell", {}, 0),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", BY_NODES | BY_CLIENTS)
def test_only_a_client_closes_the_way_back(tmp_path, config, directory, capsys, name):
    assert main([*write_plan(tmp_path, plan_for(directory)), *NAMED]) == 0
    retired = Path(capsys.readouterr().out.strip()).name
    _store, data_dir = found_store(directory)
    write(data_dir.log, [make_entry(Term(901), NodeId(1), LogIndex(7001), EntryKind.NORMAL, (BY_NODES | BY_CLIENTS)[name])])
    data_dir.close()
    assert main(["restore", "--config", str(config), "--retired", retired]) == (5 if name in BY_CLIENTS else 0)


@pytest.mark.slow
def test_only_the_last_replacement_is_taken_back(tmp_path, config, directory, capsys):
    retired = []
    for _ in range(2):
        assert main(["new-cluster", "--config", str(config), "--join", secrets.token_hex(16), *NAMED]) == 0
        retired.append(Path(capsys.readouterr().out.strip() or "-").name)
    found_store(directory)[1].close()
    message = refused(tmp_path, capsys, ["restore", "--config", str(config), "--retired", retired[0]], 5)
    assert retired[1] in message
