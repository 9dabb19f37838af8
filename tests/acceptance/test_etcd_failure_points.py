"""The failure points of etcd's runbooks that have done harm; `make etcd-failure-points` runs all."""

from __future__ import annotations

import json
import re
import shutil
from functools import partial
from pathlib import Path

import pytest

from raftctl.client.listening import accepts_connections
from raftctl.runbook.etcd.restore import EtcdRestore
from tests.acceptance import etcd_faults
from tests.acceptance.etcd_cluster import YES, EtcdCluster, needs_etcdutl
from tests.acceptance.etcd_failure_points import Case, Lab, play

pytestmark = [needs_etcdutl, pytest.mark.full]


def test_the_undo_of_a_restore_goes_on_past_a_machine_that_is_off(tmp_path: Path):
    lab = play(tmp_path, Case("restore", "command", "load-cp2-1", "machine-off", "nothing", "abort"))
    assert (lab.codes[:2], lab.up_after_fault) == ([9, 9], [1, 3])
    assert "node 2 was not rolled back" in lab.log


@pytest.mark.parametrize("place", ["start-cp1-1", "step-stop"])
def test_a_restore_keeps_the_writes_of_an_old_cluster_that_returned_and_went_off_again(tmp_path: Path, place):
    lab = play(tmp_path, Case("survivor", "kubeadm", place, "killed", "members-visit", "resume"))
    assert (lab.codes[1:], "key-meanwhile" in lab.written) == ([5, 0], True)
    assert "kubeadm.sh load" not in lab.log.partition("raftctl runs resume")[2]


def test_an_abort_does_not_stop_the_old_cluster_that_it_keeps(tmp_path: Path):
    lab = play(tmp_path, Case("survivor", "command", "load-cp1-1", "killed", "started-by-hand", "abort"))
    abort = lab.log.partition("raftctl runs abort")[2]
    assert re.findall(r"/(cp\d)/etcd.yaml.stopped sh \S+ (\w+)", abort) == [
        ("cp1", verb) for verb in ("stop", "restore", "start")
    ]


def record_no_load(folder: Path):
    """Make raftctl act like 0.9.0, which does not update `never_loaded` when it resumes a run."""
    etcd_faults.plant(folder)
    EtcdRestore._note_load = lambda *_: None


def test_an_abort_sees_the_restored_cluster_although_the_journal_lacks_the_loads(tmp_path: Path):
    with Lab(tmp_path, Case("restore", "command", "load-cp3-1", "killed")) as lab:
        lab.prepare()
        (tmp_path / "fault.load-cp3-1").write_text("killed", "utf-8")
        lab.type(lab.line, partial(record_no_load, tmp_path))
        lab.happen("started-by-hand")
        lab.settle(3)
        code, printed = lab.type(f"runs abort {lab.first_run().run_id}")
        assert (code, "may have accepted writes" in printed) == (9, True), lab.log


def test_a_restored_cluster_that_was_started_during_the_load_stays_when_its_members_are_down(tmp_path: Path):
    with Lab(tmp_path, Case("restore", "command", "load-cp3-1", "killed")) as lab:
        lab.prepare()
        lab.break_run()
        lab.happen("started-by-hand")
        lab.settle(3)
        abort = f"runs abort {lab.first_run().run_id}"
        assert lab.type(abort)[0] == 9, lab.log
        lab.power_off(1, 2, 3)
        for node in (1, 2, 3):
            (tmp_path / f"cp{node}/off").unlink(missing_ok=True)
        code, printed = lab.type(abort)
        assert (code, "may have accepted writes" in printed) == (9, True), lab.log
        assert not [*tmp_path.glob("cp*/data/undone-*")]


@pytest.mark.parametrize("has_check", [True, False])
def test_an_abort_keeps_the_writes_of_a_restored_cluster_that_no_command_has_seen(tmp_path: Path, has_check):
    with Lab(tmp_path, Case("restore", "command", "load-cp3-1", "killed")) as lab:
        lab.prepare()
        if not has_check:
            config = tmp_path / "config.toml"
            config.write_text(re.sub("(?m)^check = .*", "", config.read_text("utf-8")), "utf-8")
        lab.break_run()
        for number in (2, 3):
            lab.aside(number).rename(lab.manifest(number))
        lab.settle(2)
        assert lab.put("key-unseen")
        lab.power_off(2, 3)
        for number in (2, 3):
            (tmp_path / f"cp{number}/off").unlink(missing_ok=True)
        run = lab.first_run().run_id
        code, printed = lab.type(f"runs abort {run}")
        assert (code, "may have accepted writes" in printed) == (9, True), lab.log
        put_back = [path.parts[-3] for path in tmp_path.glob("cp*/data/undone-*")]
        assert put_back == ([] if has_check else ["cp1"])
        assert lab.type(f"runs resume {run}")[0] == 0, lab.log
        assert [lab.keys_of(number) for number in lab.settle(3)] == [{"key-early", "key-unseen"}] * 3


def test_a_restore_goes_on_without_its_snapshot_only_with_an_override(tmp_path: Path):
    with Lab(tmp_path, Case("restore", "command", "stream-snapshot", "fails-after")) as lab:
        lab.prepare()
        code, printed = lab.break_run()
        assert (code, "--override old-data-saved" in printed) == (5, True), lab.log
        assert {number: lab.pid(number) for number in lab.pids} == lab.pids
        lab.line += " --override old-data-saved"
        assert lab.break_run()[0] == 0, lab.log
        lab.check_effect()
        assert not [*tmp_path.glob("state/runs/*.db")]


def test_a_rebuild_goes_on_after_the_emptied_pod_was_started_with_its_old_manifest(tmp_path: Path):
    lab = play(tmp_path, Case("rejoin-cp2", "kubeadm", "wipe-cp2-1", "fails-after", "started-by-hand", "resume"))
    assert lab.codes[-1] == 0


def test_static_pods_are_patched_and_rebooted_after_a_kill_during_the_command(tmp_path: Path):
    assert play(tmp_path, Case("patch", "ssh", "command-cp2-1", "killed", "started-by-hand", "resume")).codes == [-9, 0]


def test_doctor_does_not_block_an_interrupted_restore(tmp_path: Path):
    lab = play(tmp_path, Case("survivor", "kubeadm", "check-cp1-2", "killed", "members-visit", "fix"))
    assert "cannot be written" not in lab.log


def test_an_abort_leaves_the_members_alone_after_a_restore_from_another_machine(tmp_path: Path):
    lab = play(tmp_path, Case("restore", "command", "load-cp2-1", "killed", "colleague", "abort"))
    assert "has replaced this restore" in lab.log


def test_a_half_done_restore_leads_the_advice_and_stops_no_member_that_serves_it(tmp_path: Path):
    with Lab(tmp_path, Case("restore", "command", "load-cp2-1", "killed")) as lab:
        lab.prepare()
        lab.break_run()
        run = lab.first_run().run_id
        fixes = [one for one in json.loads(lab.raftctl("doctor", "-o", "json").stdout)["data"]["findings"] if one["fix"]]
        assert [(one["rule"], f"runs resume {run}" in one["fix"]) for one in fixes] == [("unfinished-runs", True)]
        for number in (1, 2):
            lab.aside(number).rename(lab.manifest(number))
        assert len(lab.settle(2)) == 2
        pids = [lab.pid(1), lab.pid(2)]
        assert lab.type(f"runs resume {run}")[0] == 0, lab.log
        assert ([lab.pid(1), lab.pid(2)], len(lab.settle(3))) == (pids, 3)


def test_a_driver_that_stops_a_second_member_fails_the_campaign(tmp_path: Path):
    with Lab(tmp_path, Case("rejoin-cp2", "command")) as lab:
        lab.prepare()
        config, stop = tmp_path / "config.toml", f"{lab.script(2)} stop"
        both = f"sh -c '{stop}; {lab.script(3)} stop; {lab.script(3)} start; exit 1'"
        config.write_text(config.read_text("utf-8").replace(stop, both), "utf-8")
        with pytest.raises(AssertionError, match="the quorum needed node 3"):
            lab.type(lab.line)


def test_a_member_that_starts_as_another_cluster_is_stopped_and_emptied_again(tmp_path: Path):
    with EtcdCluster(tmp_path) as cluster:
        cluster.form()
        cluster.add_driver()
        script = tmp_path / "member.sh"
        right = script.read_text("utf-8")
        script.write_text(right.replace('"$3" --initial-cluster-state existing', '"$2=$peer"'), "utf-8")
        failed = cluster.raftctl("rejoin-node", "2", *YES)
        assert (failed.returncode, "It is stopped now" in failed.stderr) == (9, True)
        assert not accepts_connections(cluster.clients[2], 5)
        script.write_text(right, "utf-8")
        cluster.done("runs", "resume", re.search(r"runs resume (\S*\w)", failed.stderr)[1])


def test_the_timeout_ends_a_stop_and_the_undo_starts_no_member_that_did_not_run(tmp_path: Path):
    with EtcdCluster(tmp_path) as cluster:
        cluster.form()
        node = cluster.data("status")["leader"] % 3 + 1
        cluster.kill(node)
        shutil.rmtree(tmp_path / f"m{node}")
        cluster.add_commands({"stop": "sleep 600", "wipe": "true", "start": f"sh -c 'touch {tmp_path}/started'"})
        failed = cluster.raftctl("rejoin-node", str(node), "--timeout", "10s", *YES)
        assert (failed.returncode, "was killed after" in failed.stderr) == (8, True), failed
        assert not (tmp_path / "started").exists()
