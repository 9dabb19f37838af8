"""The manifest of a static pod: its reader and writer, and the script that moves it."""

from __future__ import annotations

import hashlib
import json
import os
import random
from functools import partial

import pytest
import yaml

from raftctl.config.manifest import Manifest, read_manifest
from raftctl.errors import CtlError
from raftctl.runbook.etcd.machine_report import MachineReport, Needs
from raftctl.runbook.etcd.static_pod import KUBEADM_SCRIPT, directories_of
from tests.raftctl.systemd_machine import run_script

MEMBERS = "cp1=https://10.0.0.1:2380,cp2=https://[fd00::2]:2380"
OPTIONS = {"name": "cp1", "data-dir": "/var/lib/etcd", "listen-peer-urls": "https://10.0.0.1:2380"}


def pod(host="/srv", *words, **container):
    command = ["/usr/bin/etcd", *(f"--{name}={value}" for name, value in OPTIONS.items()), *words]
    etcd = {"name": "etcd", "command": command, "volumeMounts": [{"mountPath": "/var/lib", "name": "data"}]} | container
    return {"spec": {"containers": [etcd], "volumes": [{"hostPath": {"path": str(host)}, "name": "data"}]}}


def written_somehow(generator):
    """Return one pod in a form that is drawn: of its options, of its YAML, and of its file."""
    options = [*OPTIONS.items(), ("initial-cluster", "cp1=https://10.0.0.1:2380"), ("initial-cluster-state", "new")]
    options = options[: generator.randint(3, 5)]
    generator.shuffle(options)
    words, env = ["etcd"], []
    for name, value in options:
        form = generator.randrange(4)
        if form == 3 and len(words) > 1:
            env.append({"name": f"ETCD_{name.upper().replace('-', '_')}", "value": value})
        else:
            words += [f"--{name}", value] if form == 0 else [f"{'-' * min(form, 2)}{name}={value}"]
    cut = generator.randint(0, len(words))
    data = pod(command=words[:cut], args=words[cut:], env=env)
    data["spec"]["containers"].insert(generator.randrange(2), {"name": "helper", "command": ["x", "--name=other"]})
    style = {
        "default_flow_style": generator.choice([None, False, True]),
        "default_style": generator.choice([None, "'", '"']),
    }
    text = generator.choice([yaml.safe_dump(data, width=999, **style), yaml.safe_dump(data), json.dumps(data, indent=1)])
    text = (
        generator.choice(["", "---\n"]) + "# --initial-cluster=é\n" + text.replace("\n", generator.choice(["\n", " # x\n"]))
    )
    return text.replace("\n", generator.choice(["\n", "\r\n"])).encode(generator.choice(["utf-8", "utf-8-sig"]))


@pytest.mark.slow
def test_every_form_that_is_read_is_written_and_keeps_its_comments():
    for seed in range(150):
        data = written_somehow(random.Random(seed))
        manifest = Manifest(data, str(seed))
        assert OPTIONS.items() <= manifest.options.items()
        assert directories_of(manifest) == ("/srv/etcd", None)
        joining = manifest.joining(MEMBERS)
        assert joining.count(b"#") == data.count(b"#")
        etcd = next(one for one in yaml.safe_load(joining)["spec"]["containers"] if one["name"] == "etcd")
        values = [word.partition("=")[2] if word[0] == "-" else word for word in etcd["command"] + etcd["args"]]
        values += [variable["value"] for variable in etcd["env"]]
        assert sorted(filter(None, values)) == sorted(["etcd", *OPTIONS.values(), MEMBERS, "existing"])


def test_a_volume_without_a_name_holds_no_directory_that_is_not_mounted():
    data = pod(volumeMounts=[])
    del data["spec"]["volumes"][0]["name"]
    assert Manifest(yaml.safe_dump(data).encode(), "etcd.yaml").on_host("data-dir") is None


def test_a_manifest_that_is_too_large_is_refused_rather_than_cut_off(tmp_path, monkeypatch):
    text = yaml.safe_dump(pod())
    monkeypatch.setattr("raftctl.config.manifest._BYTES_MAX", len(text))
    (tmp_path / "etcd.yaml").write_text(text + "kind: Pod\n", "utf-8")
    with pytest.raises(CtlError, match="larger than the limit"):
        read_manifest(tmp_path / "etcd.yaml")


@pytest.mark.parametrize("data", [pod(command=["sh", "-c", "exec etcd --name=cp1"]), pod("/", "--config-file=/a"), {}])
def test_a_manifest_that_cannot_be_edited_is_refused(data):
    with pytest.raises(CtlError, match="could not join"):
        Manifest(yaml.safe_dump(data).encode(), "etcd.yaml").joining(MEMBERS)


def test_a_log_directory_without_a_host_path_is_refused_whatever_the_data_directory_is():
    with pytest.raises(CtlError, match="--wal-dir"):
        directories_of(Manifest(yaml.safe_dump(pod("/srv", "--wal-dir=/wal")).encode(), ""), "/srv/etcd")


class Machine:
    """A static pod with data, and a crictl that fails."""

    def __init__(self, folder):
        self.folder, self.manifest = folder, folder / "manifests/etcd.yaml"
        for path in (self.manifest, folder / "etcd/member/snap/db", folder / "wal/0.wal"):
            path.parent.mkdir(parents=True)
            path.touch()
        self.manifest.write_text(yaml.safe_dump(pod(folder, "--wal-dir=/var/lib/wal")), "utf-8")
        (folder / "crictl").write_text("#!/bin/sh\nexit 1\n", "utf-8")
        (folder / "crictl").chmod(0o755)

    def run(self, *words, stdin=""):
        env = {"PATH": f"{self.folder}:{os.environ['PATH']}", "MANIFEST": self.manifest, "ASIDE": self.folder / "stopped"}
        return run_script(["sh", KUBEADM_SCRIPT, *words], env, stdin)

    def report(self, verb):
        done = self.run(verb)
        assert done.returncode == 0, done.stderr
        return MachineReport(done.stdout, 1)


@pytest.fixture
def machine(tmp_path):
    return Machine(tmp_path)


def test_a_failing_crictl_stops_nothing_half(machine):
    before = machine.manifest.read_bytes()
    assert [machine.run(*words).returncode for words in (["stop"], ["start", MEMBERS])] == [0, 0]
    assert machine.manifest.read_bytes() == before


@pytest.mark.slow
def test_an_empty_member_starts_only_with_the_whole_manifest_for_joining(machine):
    joining = machine.report("stop").manifest.joining(MEMBERS)
    assert machine.run("wipe").returncode == 0
    assert not (machine.folder / "wal").exists()
    whole = f"{hashlib.sha256(joining).hexdigest()}\n{joining.decode()}"
    for stdin in ("", whole[:-9]):
        assert (machine.run("start", MEMBERS, stdin=stdin).returncode, machine.manifest.exists()) == (1, False)
    assert machine.run("start", MEMBERS, stdin=whole).returncode == 0
    assert machine.manifest.read_bytes() == joining


@pytest.mark.parametrize("write", [lambda data: yaml.safe_dump(data).replace("\n", " \n"), partial(json.dumps, indent="\t")])
def test_the_directory_that_the_manifest_mounts_is_wiped_in_any_form(machine, write):
    machine.manifest.write_text(write(pod(machine.folder)), "utf-8-sig")
    assert [machine.run(verb).returncode for verb in ("stop", "wipe", "wipe")] == [0, 0, 0]
    assert [path.name[:8] for path in (machine.folder / "etcd").iterdir()] == ["retired-"]


@pytest.mark.parametrize("data", [pod(volumeMounts=[]), pod("/srv", "--config-file=/etc/etcd.yaml")])
def test_no_member_is_stopped_whose_directory_is_unknown(machine, data):
    machine.manifest.write_text(yaml.safe_dump(data), "utf-8")
    assert (machine.run("stop").returncode, machine.manifest.exists()) == (1, True)


def test_a_wipe_that_is_typed_twice_keeps_what_was_stored_since(machine):
    machine.run("stop")
    machine.run("wipe", "retired-1")
    (machine.folder / "etcd/member").mkdir()
    assert machine.run("wipe", "retired-1").returncode == 0
    assert (machine.folder / "etcd/member").exists()


@pytest.mark.parametrize("may_have_joined", [False, True])
def test_a_repeated_wipe_retires_a_new_log_only_if_the_member_cannot_have_joined(machine, may_have_joined):
    joining = machine.report("stop").manifest.joining(MEMBERS)
    machine.run("wipe", "retired-1")
    if may_have_joined:
        (machine.folder / "stopped").write_bytes(joining)
    for name in ("etcd/member", "wal"):
        (machine.folder / name).mkdir()
    (machine.folder / "wal/0.wal").touch()
    assert machine.run("wipe", "retired-1").returncode == 0
    assert [(machine.folder / name).exists() for name in ("etcd/member", "wal/0.wal")] == [may_have_joined] * 2
    assert (machine.folder / "etcd/retired-1/snap/db").exists()
    assert len([*machine.folder.glob("wal*/0.wal")]) == 2


@pytest.mark.slow
@pytest.mark.parametrize("verb", ["check", "stop"])
def test_a_copy_of_the_manifest_is_refused(machine, verb):
    machine.manifest.with_name("kube-apiserver.yaml").write_text("- --etcd-servers=https://10.0.0.1:2380\n", "utf-8")
    machine.report("check")
    machine.manifest.with_name("etcd.yaml.backup").write_text(json.dumps(pod()), "utf-8")
    assert "etcd.yaml.backup" in machine.run(verb).stderr
    assert machine.manifest.exists()


@pytest.mark.slow
def test_the_check_finds_a_full_disk_another_machine_and_a_directory_without_a_host_path(machine):
    machine.report("check").check("cp1", Needs(wipes=True, load_bytes=1))
    for name, needs, message in (("cp1", Needs(load_bytes=1 << 60), "data disk"), ("cp2", Needs(), "machine of cp1")):
        with pytest.raises(CtlError, match=message):
            machine.report("check").check(name, needs)
    machine.manifest.write_text(json.dumps(pod(volumeMounts=[])), "utf-8")
    with pytest.raises(CtlError, match="cannot find the --data-dir"):
        machine.report("check").check("cp1", Needs())
