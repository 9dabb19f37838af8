"""`systemd.sh` finds etcd's options wherever a unit has them, and each job needs only its own conditions."""

from __future__ import annotations

import json
import random
import re
import shlex
import shutil
import subprocess
from contextlib import contextmanager
from functools import partial

import pytest
import yaml

from raftctl.errors import CtlError
from raftctl.runbook.etcd.machine_report import Needs
from raftctl.runbook.etcd.script_files import answer_to
from tests.raftctl.systemd_machine import SCRIPT, URL, SystemdMachine

pytestmark = pytest.mark.slow
RESTART, RESTORE, REBUILD = Needs(), Needs(load_bytes=1), Needs(wipes=True)
OLD, NEW = f"cp1={URL}", f"cp2=https://[fd00::2]:2380,cp1={URL}"
UNIT, DROP_IN = "etc/etcd.service", "etc/etcd.service.d/raftctl-join.conf"
FLAGS = "ExecStart=etcd --name cp1 --data-dir @/data"
VARIABLES = "ETCD_NAME=cp1\nETCD_DATA_DIR=@/data\n"
CONFIG = "name: cp1\ndata-dir: @/data\n"

# In these files, a rebuild must replace LIST and STATE, and nothing else.
EDITED = {
    "flags": {UNIT: f"# --initial-cluster {OLD}\n{FLAGS} \\\n --initial-cluster \\\n LIST -initial-cluster-state=STATE\n"},
    "quoted flags": {
        UNIT: f"""{FLAGS} "--initial-cluster=LIST" --initial-cluster-state 'STATE' --initial-cluster-token new\n"""
    },
    "drop-in": {
        UNIT: f"ExecStart=etcd --name other --initial-cluster {OLD} --initial-cluster-state new\n",
        "etc/etcd.service.d/a.conf": f"ExecStart=\n{FLAGS} --initial-cluster LIST --initial-cluster-state STATE\n",
    },
    "flags in a variable": {
        UNIT: "Environment=ARGS=\nEnvironmentFile=@/env\nExecStart=etcd $ARGS $UNSET\n",
        "env": """ARGS="--name 'cp1' --data-dir=@/data \\\n --initial-cluster LIST --initial-cluster-state STATE"\n""",
    },
    "values in variables": {
        UNIT: f"Environment=HOW=STATE\nEnvironmentFile=@/env\n{FLAGS} --initial-cluster=${{ALL}} --initial-cluster-state $HOW\n",
        "env": 'ALL="LIST"\nOTHER=new\n',
    },
    "Environment": {
        UNIT: 'Environment=ETCD_NAME=cp1 "ETCD_INITIAL_CLUSTER=LIST"\nEnvironment=ETCD_DATA_DIR=@/data\nExecStart=etcd\n',
        "etc/etcd.service.d/a.conf": 'Environment=ETCD_INITIAL_CLUSTER_STATE="STATE"\n',
    },
    "several files": {
        UNIT: "Environment=ETCD_NAME=x\nEnvironmentFile=@/*.env\nEnvironmentFile=-@/absent\nExecStart=etcd\n",
        "a.env": 'ETCD_INITIAL_CLUSTER_STATE=new\nETCD_INITIAL_CLUSTER="LIST"\n# the end\nETCD_DATA_DIR=/x\n',
        "b.env": f'ETCD_INITIAL_CLUSTER_STATE="STATE"\n{VARIABLES}'.replace("\n", "\r\n"),
    },
    "a shell": {
        UNIT: """EnvironmentFile=@/env\nExecStart=/bin/bash -c 'GOMAXPROCS=$(nproc) /usr/bin/etcd --name="${N}" --data-dir $D'\n""",
        "env": 'N=cp1\nD=@/data\nETCD_INITIAL_CLUSTER="LIST"\nETCD_INITIAL_CLUSTER_STATE="STATE"\n',
    },
    "a wrapper that passes flags on": {
        UNIT: "Environment=ETCD_NAME=cp1\nExecStart=run-it --data-dir @/data --initial-cluster LIST --initial-cluster-state STATE\n"
    },
    "--config-file": {
        UNIT: "WorkingDirectory=@\nEnvironment=ETCD_WAL_DIR=/ignored\nExecStart=etcd --name ignored --config-file yaml\n",
        "yaml": """---\n# name: x\nname: 'cp1' # x\ninitial-cluster: "LIST"\ndata-dir: data\nwal-dir:\ninitial-cluster-state: "STATE"\n""",
    },
    "JSON with a byte order mark": {
        UNIT: "Environment=ETCD_CONFIG_FILE=@/json\nExecStart=etcd\n",
        "json": '\ufeff{"data-dir": "@/data",\n\t"name": "cp1", "initial-cluster": "LIST", "initial-cluster-state": "STATE"}',
    },
}
NOT_EDITED = {
    "an alias": {UNIT: "ExecStart=etcd --config-file @/y\n", "y": f"{CONFIG}initial-cluster: &a x\nother: *a\n"},
    "discovery": {UNIT: "ExecStart=etcd --config-file=@/yaml\n", "yaml": f"{CONFIG}discovery-srv: example.org\n"},
    "a list from parts": {UNIT: f"Environment=A={URL}\n{FLAGS} --initial-cluster cp1=${{A}}\n"},
    "a repeated flag": {UNIT: f"{FLAGS} --initial-cluster-state new --initial-cluster-state new\n"},
}


def filled(files, members=OLD, state="new"):
    return {name: re.sub(r"\bSTATE", state, text).replace("LIST", members) for name, text in files.items()}


def judge(report, needs):
    report.check("cp1", needs)


def rebuild(machine):
    for words in (["stop"], ["wipe"], ["start", NEW]):
        machine.run(*words)


@pytest.mark.sampled(4)
@pytest.mark.parametrize("layout", EDITED | NOT_EDITED)
def test_a_restart_and_a_restore_edit_nothing(tmp_path, layout):
    machine = SystemdMachine(tmp_path, files := filled((EDITED | NOT_EDITED)[layout]))
    report = machine.check()
    judge(report, RESTART)
    judge(report, RESTORE)
    (tmp_path / "data/member").rename(tmp_path / "data/retired-1")
    machine.run("restore", "retired-1")
    machine.run("start", NEW)
    assert (tmp_path / "data/member/snap/db").exists()
    assert (machine.files(), (tmp_path / "calls").read_text().split()) == (files, ["reset-failed", "start"])


@pytest.mark.sampled(3)
@pytest.mark.parametrize("layout", EDITED)
def test_a_rebuild_changes_two_values_in_the_files_that_the_check_names(tmp_path, layout):
    machine = SystemdMachine(tmp_path, before := filled(EDITED[layout]))
    judge(report := machine.check(), REBUILD)
    rebuild(machine)
    assert machine.files() == (after := filled(EDITED[layout], NEW, "existing"))
    assert {*report.changed_files} == {str((tmp_path / name).resolve()) for name in after if after[name] != before[name]}
    assert not (tmp_path / "data/member").exists()


@pytest.mark.parametrize("layout", NOT_EDITED)
def test_an_unsafe_rebuild_is_refused_and_offers_the_driver_manual(tmp_path, layout):
    machine = SystemdMachine(tmp_path, NOT_EDITED[layout])
    with pytest.raises(CtlError, match="could not join") as refused:
        judge(machine.check(), REBUILD)
    assert [str(one) for one in refused.value.hint.commands] == ["raftctl rejoin-node 1 --driver manual"]
    assert "cannot-join" in machine.run("stop")


@pytest.mark.parametrize(
    ("files", "name", "added"),
    [
        ({UNIT: f"{FLAGS}\n"}, DROP_IN, "[Service]\nEnvironment={0}_STATE=existing\nEnvironment={0}={1}\n"),
        ({UNIT: "EnvironmentFile=@/e\nExecStart=etcd\n", "e": VARIABLES}, "e", '{0}_STATE="existing"\n{0}="{1}"\n'),
        ({UNIT: "ExecStart=etcd --config-file @/y\n", "y": CONFIG}, "y", '{2}-state: "existing"\n{2}: "{1}"\n'),
    ],
)
def test_missing_options_are_added(tmp_path, files, name, added):
    machine = SystemdMachine(tmp_path, files)
    assert machine.check().changed_files == [str((tmp_path / name).resolve())]
    rebuild(machine)
    assert machine.files() == files | {
        name: files.get(name, "") + added.format("ETCD_INITIAL_CLUSTER", NEW, "initial-cluster")
    }


def test_an_edit_keeps_a_link_and_a_mode_and_replaces_all_lines_of_a_value(tmp_path):
    text = f"initial-cluster: >-\n  {OLD},\n  x=y\ninitial-cluster-state: existing\n{CONFIG}"
    machine = SystemdMachine(tmp_path, {UNIT: "ExecStart=etcd --config-file @/link\n", "yaml": text})
    (tmp_path / "link").symlink_to("yaml")
    (tmp_path / "yaml").chmod(0o640)
    rebuild(machine)
    assert machine.files()["yaml"] == f'initial-cluster: "{NEW}"\ninitial-cluster-state: existing\n{CONFIG}'
    assert ((tmp_path / "link").is_symlink(), (tmp_path / "yaml").stat().st_mode & 0o777) == (True, 0o640)


def test_an_empty_member_cannot_found_a_cluster_after_a_reboot(tmp_path):
    machine = SystemdMachine(tmp_path, filled(EDITED["flags"]))
    machine.run("wipe")
    assert machine.files() == filled(EDITED["flags"], OLD, "existing")


def test_a_member_whose_state_cannot_be_set_keeps_its_data(tmp_path):
    assert SystemdMachine(tmp_path, NOT_EDITED["an alias"]).attempt("wipe").returncode == 1
    assert (tmp_path / "data/member").exists()


def test_a_wipe_fails_unless_raftctl_has_read_the_present_file(tmp_path):
    machine = SystemdMachine(tmp_path, {UNIT: "ExecStart=etcd --config-file @/y\n", "y": "name: cp1\ndata-dir: @/old\n"})
    wipe = partial(subprocess.run, ["sh", SCRIPT, "wipe"], env=machine.environment, capture_output=True, check=False)
    unanswered = wipe(input=b"")
    machine.write("y", CONFIG)
    assert (unanswered.returncode, wipe(input=answer_to(unanswered.stdout.decode(), "node 1")).returncode) == (1, 1)
    assert (tmp_path / "data/member").exists()
    machine.run("wipe")
    machine.run("wipe")
    assert not (tmp_path / "data/member").exists()
    shutil.rmtree(tmp_path / "data")
    machine.run("wipe")


def test_a_wipe_fails_if_a_file_of_variables_has_unclear_lines(tmp_path):
    machine = SystemdMachine(
        tmp_path, {UNIT: "EnvironmentFile=@/e\nExecStart=etcd\n", "e": f"{VARIABLES[:14]}A=1\r{VARIABLES[14:]}"}
    )
    assert "set DATA_DIR" in machine.attempt("wipe").stderr


def test_an_edit_that_was_killed_before_the_reload_is_finished(tmp_path):
    machine = SystemdMachine(tmp_path, filled(EDITED["flags"]))
    machine.write(UNIT, filled(EDITED["flags"], OLD, "existing")[UNIT])
    with pytest.raises(CtlError, match="daemon-reload"):  # a new run does not load what a person has changed
        judge(machine.check(), REBUILD)
    rebuild(machine)
    assert NEW in (tmp_path / "loaded").read_text()


def test_a_rollback_does_not_let_an_empty_member_join_under_its_old_id(tmp_path):
    machine = SystemdMachine(tmp_path, files := filled(EDITED["flags"]))
    shutil.rmtree(tmp_path / "data")
    machine.run("start", NEW, RAFTCTL_HAS_DATA="yes")
    assert machine.files() == files


@pytest.mark.parametrize(
    "files",
    [
        {UNIT: f"{FLAGS} --force-new-cluster --debug\n"},
        {UNIT: "ExecStart=etcd --config-file @/yaml\n", "yaml": f"{CONFIG}force-new-cluster: true\n"},
        {UNIT: f"EnvironmentFile=@/absent\n{FLAGS}\n"},
    ],
)
def test_a_unit_that_would_not_come_back_fails_every_job(tmp_path, files):
    assert SystemdMachine(tmp_path, files).attempt("check").returncode == 1


def test_the_path_in_a_container_is_not_taken_for_the_hosts(tmp_path):
    command = "ExecStart=/usr/bin/docker run --name etcd -v /srv/etcd:/d image /bin/etcd --name cp1 --data-dir /d\n"
    machine = SystemdMachine(tmp_path, {UNIT: command})
    judge(machine.check(), RESTART)
    with pytest.raises(CtlError, match="set DATA_DIR in /etc/etcd-member"):
        judge(machine.check(OPTIONS_FILE="/etc/etcd-member"), RESTORE)
    judge(machine.check(DATA_DIR=f"{tmp_path}/data"), RESTORE)


@contextmanager
def running(machine, data, *flags):
    """Let a process that looks like etcd hold the files of a member."""
    script = f"exec 3< {shlex.quote(f'{data}/member/snap/db')} 4< {shlex.quote(f'{data}/member/wal/0.wal')}; echo; read x"
    words = ["etcd", "-c", script, *flags]
    with subprocess.Popen(words, executable="sh", stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        machine.write("pid", str(process.pid))
        yield
    machine.write("pid", "0")


def test_a_member_behind_a_script_is_known_by_its_process_and_only_restarted(tmp_path):
    machine = SystemdMachine(tmp_path, {UNIT: "ExecStart=/usr/local/bin/run-it\n"})
    with running(machine, tmp_path / "data", "--name", "cp2"):
        assert machine.attempt("stop").returncode == 1
    with running(machine, tmp_path / "data", "--name", "cp1"):
        judge(machine.check(), RESTART)
        with pytest.raises(CtlError, match="ENV_FILE"):
            judge(machine.check(), RESTORE)
    assert machine.attempt("wipe", DATA_DIR=f"{tmp_path}/data").returncode == 1
    machine.run("start", NEW)


def test_a_flag_that_a_script_adds_refuses_a_rebuild(tmp_path):
    machine = SystemdMachine(tmp_path, {UNIT: "ExecStart=/usr/local/bin/run-it\n", "env": VARIABLES})
    judge(machine.check(ENV_FILE=f"{tmp_path}/env"), REBUILD)
    with running(machine, tmp_path / "data", "--initial-cluster", OLD), pytest.raises(CtlError, match="run-it"):
        judge(machine.check(ENV_FILE=f"{tmp_path}/env"), REBUILD)


@pytest.mark.parametrize("needs", [RESTART, RESTORE, REBUILD])
@pytest.mark.parametrize("flag", ["--data-dir", "--wal-dir"])
def test_a_unit_that_names_other_directories_than_the_process_uses_is_refused(tmp_path, needs, flag):
    machine = SystemdMachine(tmp_path, {UNIT: f"{FLAGS} {flag} @/new\n"})
    with running(machine, tmp_path / "data"), pytest.raises(CtlError, match="/new"):
        judge(machine.check(), needs)


def test_a_member_whose_data_was_deleted_under_it_is_rebuilt_but_not_restarted(tmp_path):
    machine = SystemdMachine(tmp_path, {UNIT: f"{FLAGS}\n"})
    with running(machine, tmp_path / "data"):
        shutil.rmtree(tmp_path / "data/member")
        judge(report := machine.check(), REBUILD)
    with pytest.raises(CtlError, match="would start empty"):
        judge(report, RESTART)


def written_somehow(generator, options):
    """Return the files of a unit that has each option in a form that is drawn."""
    if generator.random() < 0.4:
        styles = {"default_flow_style": generator.random() < 0.3, "default_style": generator.choice([None, "'", '"'])}
        text = generator.choice(
            [yaml.safe_dump(options, width=999, **styles), json.dumps(options, indent=generator.choice([None, 2]))]
        )
        return {UNIT: "ExecStart=etcd --config-file @/config\n", "config": text}
    unit, command, lines = ["EnvironmentFile=@/env"], ["etcd"], ["; ETCD_NAME='"]
    for name, value in options.items():
        variable, quote = f"ETCD_{name.upper().replace('-', '_')}", generator.choice("'\"")
        match generator.randrange(5):
            case 0:
                command.append(f"--{name}{generator.choice(' =')}{quote}{value}{quote}")
            case 1:
                unit.append(f'Environment="{variable}={value}"')
            case 2:
                lines.append(f" {variable} = {quote}{value}{quote} ")
            case 3:
                lines.append(f"{variable}=wrong\n{variable}={value[:1]}\\\n{value[1:]}\t")
            case 4:
                lines.append(f"MY_{variable}={value}")
                command.append(f"-{name}{generator.choice(' =')}${{MY_{variable}}}")
    return {
        UNIT: "\n".join([*unit, f"ExecStart={' '.join(command)}\n"]),
        "env": generator.choice(["\n", "\r\n"]).join(lines),
    }


@pytest.mark.sampled(7)
@pytest.mark.parametrize("seed", range(40))
def test_the_directories_are_found_however_they_are_written(tmp_path, seed):
    generator = random.Random(seed)
    data, log = (tmp_path / generator.choice([name, f"the {name}", f"{name}=1", f"{name}#1"]) for name in ("d", "w"))
    machine = SystemdMachine(
        tmp_path, written_somehow(generator, {"name": "cp1", "data-dir": str(data), "wal-dir": f"{log}/"})
    )
    for folder in (data / "retired-1", log.with_name(f"{log.name}.retired-1")):
        (folder / "old").mkdir(parents=True)
    machine.run("restore", "retired-1")
    assert ((data / "member/old").exists(), (log / "old").exists()) == (True, True)
