"""Printed commands have the paths, the user and the service of the node that they are for."""

from __future__ import annotations

import json
import shlex

import pytest

from raft_engine.commands import deployment
from raft_engine.common.settings.deployment import SHIPPED, Deployment, here, working_on
from raft_engine.storage.inspect.diagnosis import next_steps
from raft_engine.storage.recovery_hints import REBUILD_NODE_HINT, for_node, run_here
from raftctl.advice import EngineCommand
from raftctl.cluster.models import Address, Alarm
from raftctl.cluster.sites import Site
from tests.raftctl.fake_cluster import REFUSED
from tests.raftctl.reports import entry, report

pytestmark = pytest.mark.usefixtures("clock")
SERVICE = {"config": "/etc/raft/node.toml", "is_service": True}
ENGINE = "sudo -u raft /usr/local/bin/raft-engine"


@pytest.fixture
def machine(tmp_path, monkeypatch):
    for name, file in {"SERVICE_CONFIG": "node.toml", "SERVICE_DATA": "lib", "_UNIT": "unit"}.items():
        (tmp_path / file).touch()
        monkeypatch.setattr(deployment, name, str(tmp_path / file))
    return tmp_path


def test_a_service_is_known_by_its_settings_or_its_data(machine):
    for named in ((machine / "node.toml", None), (None, machine / "lib"), (None, machine / "data")):
        with working_on(deployment.deployment_of(*named)):
            assert here() == SHIPPED
    assert here() == Deployment()


def test_a_container_with_the_same_paths_is_no_service(machine):
    (machine / "unit").unlink()
    with working_on(deployment.deployment_of(machine / "node.toml", None)):
        assert here() == Deployment(str(machine / "node.toml"))


def test_the_hint_of_a_service_reaches_raftctl_with_its_user(machine):
    with working_on(deployment.deployment_of(machine / "node.toml", None)):
        hint = for_node(for_node(REBUILD_NODE_HINT, 3), 3)
        assert shlex.join(run_here("", "raft-engine inspect", "d").command) == f"{ENGINE} inspect d"
    assert str(Alarm(hint_steps=hint.steps).advice.commands[0]) == f"{ENGINE} serve --stopped --config /etc/raft/node.toml"


@pytest.mark.parametrize("kind", ["lost_vote", "lost_entries"])
def test_inspect_advises_to_start_the_service(machine, kind):
    with working_on(deployment.deployment_of(None, machine / "lib")):
        steps = next_steps([{"kind": kind, "part": "log"}], machine / "lib", 3, None)
    assert steps[-2].endswith("sudo systemctl start raft-engine")


def test_a_word_stays_text_through_both_shells():
    command = Site(SHIPPED, Address("", "https://[fd00::1]:9101")).fit(EngineCommand("inspect", "ann's $data; x"))
    *login, remote = shlex.split(str(command))
    assert (login, shlex.split(remote)[-1]) == (["ssh", "fd00::1"], "ann's $data; x")


@pytest.mark.parametrize(
    ("fields", "command"),
    [
        (
            {"deployment": SERVICE},
            f"{ENGINE} new-cluster --config /etc/raft/node.toml --plan - --confirm orders < plan.json",
        ),
        ({"path": "/var/lib/raft"}, f"{ENGINE} new-cluster --config /etc/raft/node.toml --plan /run/raft-plan.json"),
        ({"deployment": {"config": "/srv/a b.toml"}}, ": raft-engine new-cluster --config '/srv/a b.toml' --plan plan.json"),
    ],
)
def test_a_recovery_prints_the_command_of_each_survivor(raftctl, cluster, tmp_path, monkeypatch, fields, command):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "n1.json").write_text(json.dumps(report(1, entry(5, 40)) | fields))
    assert command in raftctl("recover plan n1.json --lost 2=burnt --lost 3=burnt --to plan.json").out


def test_without_any_node_the_context_says_that_nodes_are_services(raftctl, cluster):
    raftctl.config.write_text(f'{raftctl.config.read_text()}driver = "ssh"\n')
    assert f"{ENGINE} inspect --config /etc/raft/node.toml -o json > n1.json" in raftctl("recover plan none", code=13).err


def test_doctor_names_the_service_of_a_node_that_is_down(raftctl, cluster):
    for status in cluster.nodes.values():
        status["deployment"] = SERVICE
    cluster.down[3] = REFUSED
    cluster.nodes[1]["replication"]["3"]["state"] = "unreachable"
    assert "ssh 127.0.0.1 'sudo systemctl restart raft-engine'" in raftctl("doctor", code=10).out


@pytest.mark.parametrize(
    ("known", "path", "advice"),
    [
        (SERVICE, "/etc/raft/tokens", "raftctl cluster apply"),
        ({"config": "/run/raft/node.toml"}, "/etc/raft/secret/tokens", "Kubernetes secret"),
        ({"config": "/srv/node.toml"}, "/srv/tokens", "node 2 reads /srv/tokens"),
    ],
)
def test_doctor_brings_tokens_to_the_place_that_the_nodes_read(raftctl, cluster, known, path, advice):
    for node, status in cluster.nodes.items():
        status["deployment"] = known
        cluster.settings[node] = {"settings": {"security.tokens": path}, "clients": [{"role": "admin", "name": f"a{node}"}]}
    assert advice in raftctl("doctor", code=10).out


def test_a_raftctl_in_a_pod_keeps_the_advice_for_machines(raftctl, cluster, monkeypatch):
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "10.96.0.1")
    test_doctor_names_the_service_of_a_node_that_is_down(raftctl, cluster)
