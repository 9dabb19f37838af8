"""The shipped scripts for members of etcd, and the driver `ssh` that sends them. Each obeys only for its own member."""

from __future__ import annotations

import fcntl
import os
import shutil
import subprocess
from pathlib import Path
from types import SimpleNamespace

import pytest
import yaml

from raftctl.checks.findings import refusal
from raftctl.client.etcd.messages import Location
from raftctl.config.manifest import Manifest
from raftctl.deadline import poll
from raftctl.errors import CtlError
from raftctl.runbook.etcd.local_driver import MemberProcess, joining
from raftctl.runbook.etcd.machine import Machine, check_machines, drivers_work
from raftctl.runbook.etcd.machine_report import MachineReport, Needs
from raftctl.runbook.etcd.static_pod import DATA_SCRIPT
from tests.raftctl import fake_ssh

pytestmark = pytest.mark.slow
URL, OTHER_URL = "https://127.0.0.1:2380", "https://127.0.0.11:2380"
MEMBERS = f"cp1={URL},cp2={OTHER_URL}"
SESSION = SimpleNamespace(settings=SimpleNamespace(context=None, context_name=None))


def pod(*options):
    return {"spec": {"containers": [{"name": "etcd", "command": ["etcd", "--name=cp1", *options]}]}}


@pytest.fixture(params=["systemd", "kubeadm", "docker"])
def manager(request, tmp_path, monkeypatch):
    """The service manager of a machine that has the member cp1. The file `calls` appears if the manager has to act."""
    fake_ssh.install(tmp_path / "bin", monkeypatch)
    for name in ("systemctl", "docker", "crictl"):
        fake_ssh.program(tmp_path / "bin", name, f"case $1 in show | version | ps) ;; *) touch {tmp_path}/calls ;; esac")
    (tmp_path / "etcd/member/snap").mkdir(parents=True)
    (tmp_path / "etcd/member/snap/db").touch()
    paths = {"ENV_FILE": "systemd", "MANIFEST": "kubeadm", "OPTIONS_FILE": "docker", "ASIDE": "aside", "DATA_DIR": "etcd"}
    for variable, name in paths.items():
        monkeypatch.setenv(variable, str(tmp_path / name))
    texts = {
        "systemd": f'ETCD_NAME="cp1"\nETCD_INITIAL_ADVERTISE_PEER_URLS="{URL}"\n',
        "kubeadm": yaml.safe_dump(pod(f"--initial-advertise-peer-urls={URL}")),
        "docker": f'IMAGE=etcd\nRUN_OPTIONS=\nETCD_OPTIONS="--name cp1 --initial-advertise-peer-urls {URL}"\n',
    }
    (tmp_path / request.param).write_text(texts[request.param])
    return request.param


def member(name="cp1", url=URL):
    return Machine(1, "ssh", Location(name, "a", url, ""), None, None)


def over_ssh(machine, verb, **values):
    words = machine.words(SESSION, verb, {"retired": "retired-1", "initial_cluster": MEMBERS, **values})
    return MachineReport(machine.run(None, words, verb, 120.0, poll, lambda _line: None), 1)


@pytest.mark.sampled(3)
@pytest.mark.parametrize(("name", "url"), [("cp2", OTHER_URL), ("cp1", OTHER_URL), ("cp2", "https://127.0.0.1:238")])
def test_no_verb_acts_on_the_machine_of_another_member(manager, tmp_path, name, url):
    before = {*tmp_path.rglob("*")}
    for verb in ("check", "stop", "wipe", "start", "load", "restore"):
        with pytest.raises(CtlError, match="this machine has cp1"):
            over_ssh(member(name, url), verb)
    assert {*tmp_path.rglob("*")} == before


@pytest.mark.parametrize(("name", "url"), [("cp1", URL), ("127.0.0.1", URL), ("cp1", "http://127.0.0.1:2381")])
def test_a_member_is_known_by_its_peer_url_or_by_its_name_and_host(manager, name, url):
    member(name, url).judge(over_ssh(member(name, url), "check"), Needs(load_bytes=1))


@pytest.mark.parametrize("needs", [Needs(), Needs(wipes=True), Needs(load_bytes=1)])
def test_a_check_that_names_no_member_shows_the_wrong_machine(manager, needs):
    output = subprocess.check_output(["sh", DATA_SCRIPT.with_name(f"{manager}.sh"), "check"], text=True)
    member().judge(MachineReport(output, 1), needs)
    with pytest.raises(CtlError, match="machine of cp1"):
        member("cp2", OTHER_URL).judge(MachineReport(output, 1), needs)


@pytest.mark.parametrize("manager", ["systemd", "kubeadm"], indirect=True)
def test_a_script_that_is_installed_alone_can_wipe(manager, tmp_path):
    script = shutil.copy(DATA_SCRIPT.with_name(f"{manager}.sh"), tmp_path / "etcd-member")
    report = MachineReport(subprocess.check_output(["sh", script, "check"], text=True), 1)
    member().judge(report, Needs(wipes=True))
    for verb in ("stop", "wipe"):
        subprocess.run(["sh", script, verb], check=True)
    assert [path.name[:8] for path in (tmp_path / "etcd").iterdir()] == ["retired-"]


def test_a_rebuild_needs_room_beside_the_old_data(manager):
    with pytest.raises(CtlError, match="data disk"):
        member().judge(over_ssh(member(), "check"), Needs(wipes=True, join_bytes=1 << 60))


def test_a_log_on_another_disk_needs_room_too():
    with pytest.raises(CtlError, match="log disk"):
        member().judge(MachineReport("raftctl: wal-free-kib=100000", 1), Needs(wipes=True, join_bytes=1 << 30))


def test_the_data_of_a_running_member_is_not_wiped(manager, tmp_path):
    over_ssh(member(), "stop")
    with (tmp_path / "etcd/member/snap/db").open() as database:
        fcntl.flock(database, fcntl.LOCK_EX)
        with pytest.raises(CtlError, match="etcd is running"):
            over_ssh(member(), "wipe")


@pytest.mark.parametrize("manager", ["systemd"], indirect=True)
@pytest.mark.parametrize("line", ["ETCD_DISCOVERY_ENDPOINTS=a:1", 'DAEMON_ARGS="--discovery-srv a"'])
def test_a_service_that_uses_discovery_is_restarted_but_not_rebuilt(manager, tmp_path, line):
    (tmp_path / manager).write_text(text := f"ETCD_NAME=cp1\n{line}\n")
    with pytest.raises(CtlError, match="could not join"):
        member().judge(over_ssh(member(), "check"), Needs(wipes=True))
    over_ssh(member(), "start")
    assert (tmp_path / manager).read_text() == text


@pytest.mark.sampled(4)
@pytest.mark.parametrize("manager", ["systemd"], indirect=True)
@pytest.mark.parametrize("data", ["etcd", "etcd/lost/default"])
@pytest.mark.parametrize("needs", [Needs(wipes=True, join_bytes=1), Needs(load_bytes=1)])
def test_the_user_of_a_service_must_be_able_to_write_its_new_data(manager, tmp_path, monkeypatch, data, needs):
    def check(runuser, properties="*=User"):
        fake_ssh.program(tmp_path / "bin", "systemctl", f"case $2 in {properties}) echo etcd ;; esac")
        fake_ssh.program(tmp_path / "bin", "runuser", runuser)
        return over_ssh(member(), "check")

    monkeypatch.setenv("DATA_DIR", str(tmp_path / data))
    allowed, denied, unknown = 'shift 3; "$@"', 'sh -c "$6" sh "$8/absent" "$9"', "exit 1"
    with pytest.raises(CtlError, match=f"the user etcd cannot write to .*/{data}"):
        member().judge(check(denied), needs)
    member().judge(check(denied), Needs())
    for report in (check(allowed), check(unknown), check(denied, "*=User | *StateDirectory*")):
        member().judge(report, needs)


def test_a_log_on_a_mount_point_refuses_only_the_jobs_that_move_it(tmp_path):
    report = MachineReport(subprocess.check_output(["sh", DATA_SCRIPT, "check", "-", tmp_path, "/proc"], text=True), 1)
    member().judge(report, Needs())
    for needs in (Needs(wipes=True), Needs(load_bytes=1)):
        with pytest.raises(CtlError, match="mount point"):
            member().judge(report, needs)


@pytest.mark.parametrize("manager", ["docker"], indirect=True)
@pytest.mark.parametrize("options", ["--name cp1 --discovery-srv a", "--name cp1 --data-dir /d", ""])
def test_a_container_that_cannot_be_made_again_is_restarted_as_it_is(manager, tmp_path, options):
    def docker(removes):
        inspect = f"case $3 in *AutoRemove*) echo {removes} ;; *) echo ' --name cp1' ;; esac"
        fake_ssh.program(
            tmp_path / "bin", "docker", f"case $1 in inspect) {inspect} ;; *) echo $1 >> {tmp_path}/calls ;; esac"
        )

    (tmp_path / manager).write_text(f'CONTAINER=etcd\nIMAGE=etcd\nRUN_OPTIONS=\nETCD_OPTIONS="{options}"\n')
    docker("false")
    member().judge(report := over_ssh(member(), "check"), Needs())
    with pytest.raises(CtlError, match="could not join"):
        member().judge(report, Needs(wipes=True))
    over_ssh(member(), "start")
    docker("true")
    with pytest.raises(CtlError, match="would remove"):
        over_ssh(member(), "stop")
    assert (tmp_path / "calls").read_text().split() == ["version", "start"]


@pytest.mark.parametrize("manager", ["systemd"], indirect=True)
def test_each_failing_machine_gets_a_line_without_the_report(manager, tmp_path):
    (tmp_path / manager).write_text("ETCD_NAME=cp1\nETCD_FORCE_NEW_CLUSTER=true\n")
    machines = [Machine(node, "ssh", member().location, None, None) for node in (1, 2)]
    error = refusal(drivers_work(machines, check_machines(SESSION, machines), Needs()), "restart")
    assert (error.rule_ids, len(error.reasons), "raftctl:" in error.message) == (("drivers-work",), 2, False)
    assert error.measured["drivers-work"]["measured"].count("force-new-cluster") == 2


@pytest.mark.parametrize("manager", ["systemd"], indirect=True)
def test_only_a_member_that_joins_gets_its_options_edited(manager, tmp_path):
    over_ssh(member(), "start")
    assert MEMBERS not in (tmp_path / manager).read_text()
    over_ssh(member(), "start", member_id="b")
    assert MEMBERS in (tmp_path / manager).read_text()


@pytest.mark.parametrize("manager", ["systemd"], indirect=True)
def test_a_member_with_a_config_file_is_loaded_and_rebuilt_over_ssh(manager, tmp_path, monkeypatch):
    monkeypatch.delenv("DATA_DIR")
    (config := tmp_path / "config").write_text(f"data-dir: {tmp_path}/etcd\nname: cp1\n", "utf-16")
    (tmp_path / manager).write_text(f"ETCD_CONFIG_FILE={config}\n")
    archive = Path(shutil.make_archive(tmp_path / "new", "tar", tmp_path / "etcd", "member"))
    member().run(None, member().words(SESSION, "load", {"retired": "old"}), "load", 120.0, poll, print, archive)
    assert len([*tmp_path.glob("etcd/*/snap/db")]) == 2
    with pytest.raises(CtlError, match="this machine has cp1"):
        over_ssh(member("cp2"), "wipe")
    over_ssh(member(), "wipe")
    over_ssh(member(), "start", member_id="b")
    assert not (tmp_path / "etcd/member").exists()
    assert config.read_text("utf-16").endswith(f'initial-cluster-state: "existing"\ninitial-cluster: "{MEMBERS}"\n')


def test_a_command_that_drops_its_input_is_told_so():
    words = ["sh", "-c", "echo raftctl: read-manifest=; exit 1"]
    with pytest.raises(CtlError) as failed:
        Machine(1, "local", member().location, None, None).run(None, words, "stop", 120.0, poll, print)
    assert "ssh -n" in str(failed.value.hint)


def test_no_member_joins_with_discovery():
    with pytest.raises(CtlError, match="--discovery-endpoints"):
        Manifest(yaml.safe_dump(pod("--discovery-endpoints=a:1")).encode(), "etcd.yaml").joining(MEMBERS)
    process = MemberProcess(["etcd", "--discovery-endpoints=a:1"], "/", {"ETCD_DISCOVERY_TOKEN": "t"})
    assert "discovery" not in repr(joining(process, MEMBERS)).lower()


@pytest.mark.parametrize("doubt", ["member is a link to it", "no flock"])
def test_old_data_that_may_be_in_use_is_not_deleted(tmp_path, doubt):
    old = tmp_path / "retired-20260101T000000Z"
    (old / "snap").mkdir(parents=True)
    (tmp_path / "bin").mkdir()
    if doubt == "no flock":
        (tmp_path / "member/snap").mkdir(parents=True)
        fake_ssh.program(tmp_path / "bin", "flock", "exit 127")
    else:
        (tmp_path / "member").symlink_to(old)
    with (tmp_path / "member/snap/db").open("w") as database:
        fcntl.flock(database, fcntl.LOCK_EX)
        env = {"PATH": f"{tmp_path}/bin:{os.environ['PATH']}"}
        done = subprocess.run(["sh", DATA_SCRIPT, "delete", old.name, tmp_path], env=env, check=False)
    assert (done.returncode, old.exists()) == (1, True)
