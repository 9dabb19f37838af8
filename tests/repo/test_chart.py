"""Helm renders the chart as Kubernetes and the nodes need it, and the manifests stay those of the releases."""

from __future__ import annotations

import json
import re
import shutil
import tomllib
from pathlib import Path

import kubernetes_validate
import pytest
import yaml

from scripts import generate_manifests
from scripts.generate_chart import CHART
from tests.repo.chart_rendering import ROOT, by_name, helm_template, render

NODES = Path("deploy/kubernetes/raft.yaml")
EVERYTHING = {
    "cluster": "orders.example.com",
    "replicas": 5,
    "paused": True,
    "imagePullSecrets": ["registry"],
    "storage": {"size": "1.5Ti", "className": "fast"},
    "resources": {"limits": {"cpu": 2.5, "memory": "1Gi", "ephemeral-storage": 2**30}},
    "antiAffinity": "preferred",
    "nodeSelector": {"example.com/pool": "data"},
    "tolerations": [{"key": "data", "operator": "Exists"}],
    "backup": {"enabled": True},
    "repair": {"enabled": True},
    "selectBy": "own",
    "service": {"type": "LoadBalancer", "annotations": {"example.com/internal": "true"}},
    "networkPolicy": {"enabled": True, "clients": [{"ipBlock": {"cidr": "10.0.0.0/8"}}]},
    "topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule"}],
    "extraEnv": [{"name": "TZ", "value": "UTC"}],
    "extraVolumes": [{"name": "rules", "configMap": {"name": "rules"}}],
    "extraVolumeMounts": [{"name": "rules", "mountPath": "/rules"}],
}
OWN_SECRETS = {"existingSecrets": {"nodes": "mine", "raftctl": "my-admin"}}


def settings_of(objects: dict[str, dict]) -> str:
    (container,) = objects["StatefulSet/raft"]["spec"]["template"]["spec"]["containers"]
    return next(variable["value"] for variable in container["env"] if variable["name"] == "SETTINGS")


@pytest.mark.parametrize("path", generate_manifests.TEMPLATES, ids=str)
def test_kubernetes_takes_the_manifests(path):
    for document in yaml.safe_load_all((ROOT / path).read_text()):
        kubernetes_validate.validate(document, kubernetes_validate.latest_version(), strict=True)


def test_the_manifests_keep_the_fields_that_kubernetes_cannot_change():
    objects = by_name((ROOT / NODES).read_text()) | by_name((ROOT / "deploy/kubernetes/raftctl.yaml").read_text())
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Gi"}}}
    released = {
        "StatefulSet/raft": {
            "serviceName": "raft",
            "podManagementPolicy": "Parallel",
            "selector": {"matchLabels": {"app": "raft"}},
            "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
        },
        "Service/raft": {"clusterIP": "None"},
        "Deployment/raftctl": {"selector": {"matchLabels": {"app": "raftctl"}}},
    }
    assert {name: {key: objects[name]["spec"][key] for key in fields} for name, fields in released.items()} == released


def test_an_old_pod_that_restarts_finds_no_new_setting_and_no_initial_members():
    (text,) = by_name((ROOT / NODES).read_text())["ConfigMap/raft"]["data"].values()
    settings = tomllib.loads(text.replace("@ID@", "1"))
    assert list(settings) == ["cluster", "node_id", "data_dir", "listen", "advertise", "tls", "security"]


@pytest.fixture
def clone_without_helm(tmp_path, monkeypatch):
    shutil.copytree(ROOT / "deploy", tmp_path / "deploy")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path))


def test_current_manifests_need_no_helm(clone_without_helm):
    assert generate_manifests.pages()[NODES] == NODES.read_text()


@pytest.mark.parametrize(
    "changed", [NODES, CHART / "values.yaml", CHART / "templates/nodes.yaml", CHART / "templates/_helpers.tpl"], ids=str
)
def test_drift_from_the_chart_is_found_without_helm(clone_without_helm, changed):
    changed.write_text(changed.read_text() + "# more\n")
    with pytest.raises(SystemExit, match="install helm"):
        generate_manifests.pages()


@pytest.mark.full
@pytest.mark.parametrize("path", generate_manifests.TEMPLATES, ids=str)
def test_the_manifests_are_what_helm_renders(path, monkeypatch):
    render({})
    monkeypatch.chdir(ROOT)
    assert generate_manifests.rendered(path) == path.read_text()


@pytest.mark.full
@pytest.mark.parametrize(
    "values", [{}, EVERYTHING, OWN_SECRETS, {"settings": {"kv": None}, "resources": {"requests": None}}]
)
def test_kubernetes_takes_the_chart(values):
    for document in render(values).values():
        kubernetes_validate.validate(document, kubernetes_validate.latest_version(), strict=True)


@pytest.mark.full
def test_the_values_of_the_service_and_of_the_nodes_arrive():
    objects = render(EVERYTHING)
    service, pod = objects["Service/raft-client"], objects["StatefulSet/raft"]["spec"]["template"]["spec"]
    (container,), (spread,) = pod["containers"], pod["topologySpreadConstraints"]
    (apart,) = pod["affinity"]["podAntiAffinity"]["preferredDuringSchedulingIgnoredDuringExecution"]
    assert spread.pop("labelSelector") == apart["podAffinityTerm"]["labelSelector"]
    arrived = {
        "service": {"type": service["spec"]["type"], "annotations": service["metadata"]["annotations"]},
        "topologySpreadConstraints": [spread],
        "extraEnv": container["env"][-1:],
        "extraVolumes": pod["volumes"][-1:],
        "extraVolumeMounts": container["volumeMounts"][-1:],
    }
    assert arrived == {key: EVERYTHING[key] for key in arrived}


@pytest.mark.full
def test_two_releases_share_no_object():
    assert not render(EVERYTHING, "red").keys() & render(EVERYTHING, "blue").keys()


@pytest.mark.full
def test_rendering_again_gives_the_same_objects_and_no_secret():
    objects = render({})
    assert render({}) == objects
    assert not [name for name in objects if name.startswith("Secret/")]


@pytest.mark.full
def test_no_pod_may_change_or_delete_an_object():
    objects = render(EVERYTHING)
    accounts = set(re.findall(r'"serviceAccountName": "([\w-]+)"', json.dumps(objects)))
    rules = [rule for account in accounts for rule in objects[f"Role/{account}"]["rules"]]
    assert {verb for rule in rules for verb in rule["verbs"]} == {"get", "create"}
    assert all(rule["resourceNames"] for rule in rules if "get" in rule["verbs"])


@pytest.mark.full
def test_own_secrets_are_mounted_and_none_can_be_created():
    objects = render(OWN_SECRETS)
    volumes = [objects[name]["spec"]["template"]["spec"]["volumes"] for name in ("StatefulSet/raft", "Deployment/raftctl")]
    assert [one["secret"]["secretName"] for own in volumes for one in own if "secret" in one] == ["mine", "my-admin"]
    assert [rule["resources"] for rule in objects["Role/raft-setup"]["rules"] if "create" in rule["verbs"]] == [
        ["configmaps"]
    ]


@pytest.mark.full
def test_the_setup_job_gets_a_new_name_with_a_new_pod():
    names = [name for values in ({}, {"image": "raft-engine:2"}) for name in render(values) if "Job/raft-setup" in name]
    assert len(set(names)) == 2


@pytest.mark.full
@pytest.mark.parametrize("values", [{"replicas": 5}, {"paused": True}, {"backup": {"enabled": True}}, {"init": False}])
def test_these_values_restart_no_pod(values):
    before, after = render({}), render(values)
    for name in ("StatefulSet/raft", "Deployment/raftctl"):
        assert after[name]["spec"]["template"] == before[name]["spec"]["template"]


@pytest.mark.full
def test_argo_cd_keeps_what_helm_keeps():
    annotated = {name: one["metadata"].get("annotations", {}) for name, one in render({"backup": {"enabled": True}}).items()}
    assert {"PersistentVolumeClaim/raft-backups": "Prune=false,Delete=false"} == {
        name: annotations.get("argocd.argoproj.io/sync-options")
        for name, annotations in annotated.items()
        if annotations.get("helm.sh/resource-policy") == "keep"
    }


@pytest.mark.full
def test_settings_reach_only_the_pods_that_start_with_them():
    settings = {
        "raft": {"max_uncommitted_bytes": 134217728, "enable_pre_vote": False},
        "security": {"trusted_proxies": ["10.0.0.0/8"]},
        "state_machine": {"kind": "memory"},
    }
    objects = render({"settings": settings})
    assert objects["ConfigMap/raft"] == render({})["ConfigMap/raft"]
    whole = tomllib.loads(objects["ConfigMap/raft"]["data"]["node.toml"].replace("@ID@", "1") + settings_of(objects))
    assert all(keys.items() <= whole[section].items() for section, keys in settings.items())
    assert type(whole["raft"]["max_uncommitted_bytes"]) is int
    assert whole["kv"] == {"forward_writes": True}


@pytest.mark.full
def test_the_operator_of_prometheus_gets_the_alerts_and_their_label():
    objects = render({"monitoring": {"serviceMonitor": True, "rules": True}})
    assert objects["PrometheusRule/raft"]["spec"] == yaml.safe_load((ROOT / "deploy/monitoring/alerts.yml").read_text())
    monitor = objects["ServiceMonitor/raft"]["spec"]
    assert monitor["selector"]["matchLabels"] == objects["Service/raft"]["metadata"]["labels"]
    assert {"targetLabel": "service", "replacement": "raft"} in monitor["endpoints"][0]["relabelings"]


@pytest.mark.full
@pytest.mark.parametrize(
    ("values", "named"),
    [
        ({"image": ""}, "--set image="),
        ({"replica": 5}, "replica"),
        ({"replicas": None}, "replicas"),
        ({"replicas": 2}, "replicas"),
        ({"replicas": 10}, "replicas"),
        ({"cluster": 'a"b'}, "cluster"),
        ({"storage": {"size": 10}}, "storage.size=10 is no size"),
        ({"backup": {"storage": {"size": "10GB"}}}, "backup.storage.size=10GB is no size"),
        ({"resources": {"requests": {"memory": "512MB"}}}, "resources.requests.memory=512MB is no size"),
        ({"resources": {"limits": {"memory": "512m"}}}, "resources.limits.memory=512m is no size"),
        ({"resources": {"limits": {"cpu": "2 cores"}}}, "resources.limits.cpu=2 cores is no number"),
        ({"existingSecrets": {"nodes": "mine"}}, "name both existingSecrets"),
        ({"existingSecrets": {"raftctl": "mine"}}, "name both existingSecrets"),
        ({"toolResources": {"limits": {"memory": 64}}}, "toolResources.limits.memory=64 is no size"),
        ({"cluster": "a" * 64}, "at most 63 characters"),
        ({"podLabels": {"app": "shop"}}, "podLabels cannot set the label app"),
        ({"extraEnv": [{"name": "SETTINGS"}]}, "extraEnv cannot have the name SETTINGS"),
        ({"extraVolumes": [{"name": "data"}]}, "extraVolumes cannot have the name data"),
        ({"extraEnv": [{"name": "WORKERS", "value": 4}]}, "extraEnv"),
        ({"networkPolicy": {"clients": [{"namespaceSelector": {"name": "shop"}}]}}, "namespaceSelector"),
        ({"service": {"type": "ExternalName"}}, "type"),
        ({"fullnameOverride": "a.b"}, "fullnameOverride"),
        ({"enabled": False}, "condition: raft.enabled"),
        ({"backup": {"keep": 0}}, "keep"),
        ({"repair": {"schedule": "often"}}, "schedule"),
        ({"settings": {"raft": {"enable_elect": False}}}, "enable_elect"),
        ({"settings": {"raft": {"heartbeat_interval_ms": "1s"}}}, "heartbeat_interval_ms"),
        ({"settings": {"bootstrap": {}}}, "bootstrap"),
        ({"settings": {"security": {"insecure_allow_anyone": True}}}, "insecure_allow_anyone"),
        ({**OWN_SECRETS, "monitoring": {"serviceMonitor": True}}, "monitoring.secret"),
    ],
)
def test_a_wrong_value_is_refused_by_its_name(values, named):
    done = helm_template(values)
    assert (done.returncode, named in done.stderr) == (1, True), done.stderr


@pytest.mark.full
@pytest.mark.parametrize("release", ["1st", "a.b", "x" * 41])
def test_a_release_needs_a_name_that_its_objects_can_have(release):
    assert "the name of the release" in helm_template({}, release).stderr


def test_the_schema_allows_a_fraction_where_the_node_does():
    sections = json.loads((CHART / "values.schema.json").read_text())["properties"]["settings"]["properties"]
    assert sections["raft"]["properties"]["api_batch_linger_ms"] == {"type": "number"}


@pytest.mark.full
def test_a_class_reaches_the_nodes_and_the_jobs():
    objects = render({"settings": {"state_machine": {"class": "shop.state:Shop"}}})
    assert tomllib.loads(settings_of(objects))["state_machine"] == {"class": "shop.state:Shop"}
    assert "shop.state:Shop" in json.dumps(objects["Job/raft-guard"])
    assert "class" not in settings_of(render({}))
    assert helm_template({"settings": {"state_machine": {"class": "shop.Shop"}}}).returncode != 0
