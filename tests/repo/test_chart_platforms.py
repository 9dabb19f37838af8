"""The chart fixes nothing that a platform or a parent chart decides, and keeps what a release of 0.6.0 has."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import tomllib

import kubernetes_validate
import pytest
import yaml

from raftctl.cluster.pods import Pod, is_set_up_for
from tests.acceptance.releases import LAST_RELEASE, RELEASED
from tests.repo.chart_rendering import CHART, ROOT, by_name, helm_template, render
from tests.samples import commands, sections

pytestmark = pytest.mark.full

ALL_PODS = {"backup": {"enabled": True}, "repair": {"enabled": True}}
IDS = {"runAsUser", "runAsGroup", "fsGroup"}
MANIFESTS_GUIDE = "../deploy/kubernetes/README.md"
OPENSHIFT = "--api-versions=security.openshift.io/v1"


def pods_of(objects: dict[str, dict]) -> dict[str, dict]:
    """Return each pod template by the name of its object, without the hash in the name of the setup Job."""
    specs = {re.sub(r"-setup-\w+", "-setup", name): one.get("spec", {}) for name, one in objects.items()}
    specs = {name: spec.get("jobTemplate", {"spec": spec})["spec"] for name, spec in specs.items()}
    return {name: spec["template"] for name, spec in specs.items() if "template" in spec}


def test_what_a_platform_demands_reaches_every_pod():
    of_pods = {
        "nodeSelector": {"pool": "data"},
        "tolerations": [{"key": "data", "operator": "Exists"}],
        "priorityClassName": "high",
    }
    resources = {"requests": {"cpu": "1", "memory": "1Gi"}, "limits": {"memory": "1Gi"}}
    values = of_pods | {
        "imagePullSecrets": ["registry"],
        "podLabels": {"team": "007", "mesh": "true"},
        "podAnnotations": {"example.com/owner": "a: b", "mesh": "true"},
        "jobLabels": {"mesh": "false"},
        "jobAnnotations": {"mesh": "false"},
        "podSecurityContext": {"runAsUser": 1000680000, "supplementalGroups": [7]},
        "containerSecurityContext": {"readOnlyRootFilesystem": False},
        "resources": resources,
        "toolResources": resources,
    }
    objects = render(ALL_PODS | values)
    for document in objects.values():
        kubernetes_validate.validate(document, kubernetes_validate.latest_version(), strict=True)
    pods = pods_of(objects)
    assert len(pods) == 8
    for name, pod in pods.items():
        mesh = "false" if "Job/" in name else "true"
        assert pod["metadata"]["labels"].items() > {"team": "007", "mesh": mesh}.items(), name
        assert pod["metadata"]["annotations"].items() >= {"example.com/owner": "a: b", "mesh": mesh}.items(), name
        spec = pod["spec"]
        (container,) = spec["containers"]
        assert spec["tolerations"][-1:] == of_pods["tolerations"], name
        assert (spec["nodeSelector"], spec["priorityClassName"]) == (of_pods["nodeSelector"], "high"), name
        assert (spec["imagePullSecrets"], container["resources"]) == ([{"name": "registry"}], resources), name
        assert repr(spec["securityContext"]["runAsUser"]) == "1000680000", name
        assert (spec["securityContext"]["runAsNonRoot"], container["securityContext"]["readOnlyRootFilesystem"]) == (
            True,
            False,
        )


@pytest.mark.parametrize(
    ("user_ids", "options", "named"),
    [("auto", [], IDS), ("auto", [OPENSHIFT], set()), ("assigned", [], set()), ("fixed", [OPENSHIFT], IDS)],
)
def test_openshift_assigns_the_ids(user_ids, options, named):
    for pod in pods_of(render(ALL_PODS | {"userIds": user_ids}, "raft", *options)).values():
        assert IDS & pod["spec"]["securityContext"].keys() == named


def chart_that_finds(directory, *objects: dict):
    """Return a copy of the chart in which `lookup` finds these objects. Without a server, it finds nothing."""
    chart = shutil.copytree(CHART, directory / "raft")
    found = {f"{one['kind']}/{one['metadata']['name']}": one for one in objects}
    found["StatefulSet/"] = {"items": [one for one in objects if one["kind"] == "StatefulSet"]}
    (chart / "found.json").write_text(json.dumps(found))
    lookup = r'lookup "[\w/]+" "(\w+)" \$?\.Release\.Namespace (\([^()]*\)|[$.\w"]+)'
    for template in (chart / "templates").iterdir():
        template.write_text(
            re.sub(lookup, r'dig (print "\1/" \2) dict ($.Files.Get "found.json" | fromJson)', template.read_text())
        )
    return chart


def pod_of(stateful_set: dict, ordinal: int) -> dict:
    """Return a pod as the controller makes it."""
    pod, name = stateful_set["spec"]["template"], f"{stateful_set['metadata']['name']}-{ordinal}"
    labels = pod["metadata"]["labels"] | {"statefulset.kubernetes.io/pod-name": name}
    return pod | {"kind": "Pod", "metadata": {"name": name, "labels": labels}}


def selects(selector: dict, pod: dict) -> bool:
    labels = pod["metadata"]["labels"]
    return selector.get("matchLabels", {}).items() <= labels.items() and all(
        labels.get(one["key"]) in {"In": one.get("values"), "DoesNotExist": [None]}[one["operator"]]
        for one in selector.get("matchExpressions", [])
    )


STRANGER = {"metadata": {"labels": {"app": "raft"}}}


def selectors_of(objects: dict[str, dict]) -> list[dict]:
    of_services = [{"matchLabels": objects[f"Service/{name}"]["spec"]["selector"]} for name in ("raft", "raft-client")]
    return [*of_services, objects["PodDisruptionBudget/raft"]["spec"]["selector"]]


@pytest.mark.parametrize(
    ("template", "pods", "takes_strangers"),
    [
        ("", "", False),
        ("new", "new new new", False),
        ("new", "new new", False),
        ("old", "old old old", True),
        ("new", "old new new", True),
        ("new", "new new new old", True),
        ("old", "new new new", True),
        ("", "old old old", True),
    ],
)
def test_the_own_label_selects_only_once_every_pod_has_it(released, tmp_path, template, pods, takes_strangers):
    sets = {age: render({}, chart=chart)["StatefulSet/raft"] for age, chart in (("old", released), ("new", CHART))}
    running = [pod_of(sets[age], ordinal) for ordinal, age in enumerate(pods.split())]
    objects = render({}, chart=chart_that_finds(tmp_path, *running, *([sets[template]] if template else [])))
    assert objects["StatefulSet/raft"]["spec"]["selector"] == sets["old"]["spec"]["selector"]
    for selector in selectors_of(objects):
        assert all(selects(selector, pod) for pod in (*running, pod_of(sets["new"], 0)))
        assert selects(selector, STRANGER) == takes_strangers
    assert release_of(objects)["selects_own_label"] != takes_strangers


def test_the_manifests_select_by_the_own_label_only_after_their_rollout():
    (*_, line), (*_, again) = (commands(sections(MANIFESTS_GUIDE)[f"{step} without Helm"]) for step in ("Set up", "Upgrade"))
    *_, waiting, editing, _applying = re.split(r" && | \| ", line)
    edited = subprocess.run(["sh", "-c", editing], cwd=ROOT, capture_output=True, text=True, check=True).stdout
    assert (again.endswith(line), "rollout status" in waiting) == (True, True)
    assert all(selects(one, STRANGER) for one in selectors_of(by_name((ROOT / "deploy/kubernetes/raft.yaml").read_text())))
    assert selectors_of(by_name(edited)) == selectors_of(render({"selectBy": "own"}))


@pytest.mark.parametrize(
    ("values", "owner", "is_refused"),
    [({}, "raft", True), ({}, "other", False), *(({"backup": {"enabled": flag}}, "raft", False) for flag in (True, False))],
)
def test_an_upgrade_ends_the_backups_only_if_it_says_so(tmp_path, values, owner, is_refused):
    backups = render(ALL_PODS)["CronJob/raft-backup"]
    backups["metadata"]["annotations"] = {"meta.helm.sh/release-name": owner}
    done = helm_template(values, "raft", "--is-upgrade", chart=chart_that_finds(tmp_path, backups))
    assert (done.returncode, "backup.enabled=false" in done.stderr) == (is_refused, is_refused), done.stderr


@pytest.mark.parametrize(("name", "is_refused"), [("slow", False), ("", False), ("fast", True)])
def test_the_volume_of_the_backups_keeps_its_class(tmp_path, name, is_refused):
    claim = render({"backup": {"enabled": True, "storage": {"className": "slow"}}})["PersistentVolumeClaim/raft-backups"]
    done = helm_template(
        {"backup": {"enabled": True, "storage": {"className": name}}}, chart=chart_that_finds(tmp_path, claim)
    )
    assert (done.returncode, "kubectl -n data delete pvc raft-backups" in done.stderr) == (is_refused, is_refused)


@pytest.mark.parametrize("select_by", ["app", "own"])
def test_the_policy_admits_the_chart_s_pods_and_keeps_the_raft_port_for_nodes(released, select_by):
    """The pods have only the labels of their templates, because Cilium ignores those that the controller adds."""
    clients = [{"podSelector": {"matchLabels": {"a": "b"}}}]
    objects = render(ALL_PODS | {"selectBy": select_by, "networkPolicy": {"enabled": True, "clients": clients}})
    policy = objects["NetworkPolicy/raft"]["spec"]

    def ports(pod):
        rules = [rule for rule in policy["ingress"] if any(selects(peer["podSelector"], pod) for peer in rule["from"])]
        return {one["port"] for rule in rules for one in rule["ports"]}

    node, old_node = (pods_of(one)["StatefulSet/raft"] for one in (objects, render({}, chart=released)))
    assert (selects(policy["podSelector"], node), ports(node)) == (True, {9101, 9201})
    assert not selects(policy["podSelector"], STRANGER)
    if select_by == "app":
        assert ports(old_node) == {9101, 9201}
    else:
        assert ports(STRANGER) == set()
    for pod in (*tool_pods(objects), {"metadata": {"labels": {"a": "b"}}}):
        assert ports(pod) == {9101}


def tool_pods(objects: dict[str, dict]) -> list[dict]:
    """Return the pods that run raftctl."""
    return [pod for pod in pods_of(objects).values() if "RAFTCTL_ENDPOINT" in str(pod)]


def test_raftctl_knows_its_namespace_and_its_deployment_and_uses_no_proxy():
    objects = render(ALL_PODS, "shop")
    assert len(tool_pods(objects)) == 6
    for pod in tool_pods(objects):
        variables = {one["name"]: one.get("value") or one["valueFrom"] for one in pod["spec"]["containers"][0]["env"]}
        workload = Pod(variables["RAFTCTL_WORKLOAD"], "data")
        assert workload.name.replace("deploy", "Deployment") in objects
        assert is_set_up_for(workload, "https://shop-0.shop.data.svc:9101")
        assert (variables["RAFTCTL_NAMESPACE"]["fieldRef"]["fieldPath"], variables["no_proxy"]) == (
            "metadata.namespace",
            "*",
        )


def test_raftctl_leaves_a_dead_machine_whatever_else_it_tolerates():
    pod = pods_of(render({"tolerations": [{"operator": "Exists"}]}))["Deployment/raftctl"]["spec"]
    first = {one["key"].removeprefix("node.kubernetes.io/"): one["tolerationSeconds"] for one in pod["tolerations"][:2]}
    assert first == {"not-ready": 20, "unreachable": 20}


@pytest.mark.parametrize(("user_ids", "pods", "named"), [("fixed", 3, IDS), ("fixed", 0, set()), ("assigned", 3, set())])
def test_ids_that_openshift_has_admitted_stay(tmp_path, user_ids, pods, named):
    nodes = render({"userIds": user_ids})["StatefulSet/raft"] | {"status": {"replicas": pods}}
    for pod in pods_of(render({}, "raft", OPENSHIFT, chart=chart_that_finds(tmp_path, nodes))).values():
        assert IDS & pod["spec"]["securityContext"].keys() == named


@pytest.mark.parametrize(
    ("before", "after", "owner", "is_refused"),
    [("", "db", "raft", True), ("db", "", "raft", True), ("db", "db", "raft", False), ("db", "", "other", False)],
)
def test_an_upgrade_keeps_the_names_of_the_objects(tmp_path, before, after, owner, is_refused):
    nodes = render({"fullnameOverride": before})[f"StatefulSet/{before or 'raft'}"]
    nodes["metadata"]["annotations"]["meta.helm.sh/release-name"] = owner
    done = helm_template({"fullnameOverride": after}, "raft", "--is-upgrade", chart=chart_that_finds(tmp_path, nodes))
    assert (done.returncode, f"fullnameOverride={before or 'raft'}" in done.stderr) == (is_refused, is_refused), done.stderr


@pytest.mark.parametrize(("address", "wildcard"), [("10.0.0.7", "0.0.0.0"), ("fd00::7", "[::]")])
def test_a_node_listens_in_the_family_of_its_pod(tmp_path, address, wildcard):
    objects = render({})
    (container,) = pods_of(objects)["StatefulSet/raft"]["spec"]["containers"]
    (variable,) = [one["name"] for one in container["env"] if "status.podIP" in str(one)]
    (tmp_path / "template.toml").write_text(objects["ConfigMap/raft"]["data"]["node.toml"])
    script = container["args"][0].replace("/etc/raft/template/node", "template").replace("/run/raft/", "")
    variables = {"PATH": os.environ["PATH"], "HOSTNAME": "raft-1", variable: address}
    subprocess.run(["sh", "-ec", script.partition("exec ")[0]], cwd=tmp_path, env=variables, check=True)
    listen = tomllib.loads((tmp_path / "node.toml").read_text())["listen"]
    assert listen == {"management": f"{wildcard}:9101", "raft": f"{wildcard}:9201"}


def test_the_hash_of_the_pods_changes_with_every_value_that_restarts_them():
    changes = [
        {},
        {"image": "other"},
        {"podLabels": {"a": "b"}},
        {"podAnnotations": {"a": "b"}},
        {"antiAffinity": "preferred"},
    ]
    nodes = [pods_of(render(values))["StatefulSet/raft"] for values in changes]
    assert len({pod["metadata"]["annotations"]["raft-engine/template"] for pod in nodes}) == len(changes)


def repels(pod, other):
    """Whether a required rule of one pod keeps the other pod off its machine."""
    rules = pod["spec"]["affinity"]["podAntiAffinity"].get("requiredDuringSchedulingIgnoredDuringExecution", [])
    return any(selects(rule["labelSelector"], other) for rule in rules)


def test_only_a_pod_with_the_value_preferred_shares_a_machine():
    default, sharing = (pod_of(render(values)["StatefulSet/raft"], 0) for values in ({}, {"antiAffinity": "preferred"}))
    assert repels(default, default)
    assert not repels(default, sharing)
    assert not repels(sharing, default)
    assert not repels(default, STRANGER)


@pytest.mark.parametrize(("values", "keeps_apart"), [({}, True), ({"antiAffinity": "preferred"}, False)])
def test_the_guard_knows_whether_nodes_may_share_a_machine(values, keeps_apart):
    assert release_of(render(values))["keeps_apart"] is keeps_apart


def release_of(objects: dict[str, dict]) -> dict:
    """Return the values that the guard gets."""
    (container,) = pods_of(objects)["Job/raft-guard"]["spec"]["containers"]
    return json.loads(next(one["value"] for one in container["env"] if one["name"] == "RELEASE"))


def test_the_hooks_need_no_object_of_the_release():
    objects = render({})
    hooks = {name: one for name, one in objects.items() if "pre-install" in str(one["metadata"])}
    pods = pods_of(hooks)
    assert pods.keys() == {"Job/raft-guard", "Job/raft-image-must-start"}
    guard = pods["Job/raft-guard"]["spec"]
    (scripts,) = [volume["configMap"]["name"] for volume in guard["volumes"] if "emptyDir" not in volume]
    assert {f"{kind}/{guard['serviceAccountName']}" for kind in ("ServiceAccount", "Role", "RoleBinding")} <= hooks.keys()
    assert hooks[f"ConfigMap/{scripts}"]["data"].keys() == {"guard.py", "lasting.py", "release.py", "rollout.py"}


def test_the_chart_refuses_a_kubernetes_below_the_one_that_the_guide_names():
    (minor,) = re.findall(r"Kubernetes 1\.(\d+) or later", sections("kubernetes.md")["Set up"])
    assert helm_template({}, "raft", f"--kube-version=v1.{minor}.0-eks-1").returncode == 0
    assert "kubeVersion" in helm_template({}, "raft", f"--kube-version=v1.{int(minor) - 1}.9").stderr


@pytest.fixture
def parent(tmp_path):
    """A chart with the dependency that values.yaml shows."""
    (dependency,) = re.findall(r"^#( +- \{name: raft.*)", (CHART / "values.yaml").read_text(), re.MULTILINE)
    shutil.copytree(CHART, tmp_path / "charts/raft")
    (tmp_path / "Chart.yaml").write_text(f"apiVersion: v2\nname: shop\nversion: 1.0.0\ndependencies:\n{dependency}")
    (tmp_path / "values.yaml").write_text("raft: {enabled: true, fullnameOverride: shop-raft, image: raft-engine}")
    return tmp_path


def test_a_subchart_has_only_its_own_names(parent):
    values = ALL_PODS | {"monitoring": {"serviceMonitor": True, "rules": True}}
    done = helm_template({"raft": values, "global": {"domain": "example.com"}}, "parent.1", chart=parent)
    assert done.returncode == 0, done.stderr
    assert all(name.partition("/")[2].startswith("shop-raft") for name in by_name(done.stdout))
    assert set(re.findall(r"(\w+)\W+parent\.1", done.stdout)) == {"helm_release"}


def test_an_installation_does_not_wait_for_a_pull_secret_that_the_parent_may_create(parent):
    def checks_installation(objects):
        events = [one["metadata"].get("annotations", {}).get("helm.sh/hook", "") for one in objects.values()]
        assert any("pre-upgrade" in one for one in events)
        return any("pre-install" in one for one in events)

    values = ALL_PODS | {"imagePullSecrets": ["registry"]}
    assert not checks_installation(render({"raft": values}, "shop", chart=parent))
    assert checks_installation(render({"raft": ALL_PODS}, "shop", chart=parent))
    assert checks_installation(render(values))


def test_a_subchart_can_be_disabled(parent):
    assert render({"raft": {"enabled": False}}, "shop", chart=parent) == {}


@pytest.fixture
def released(tmp_path):
    """The chart of the last release."""
    done = subprocess.run(
        ["git", "-C", ROOT, "archive", RELEASED[LAST_RELEASE], "deploy/helm"], capture_output=True, check=False
    )
    if done.returncode != 0:
        pytest.skip("needs the history of the repository")
    subprocess.run(["tar", "-x", "-C", tmp_path], input=done.stdout, check=True)
    return tmp_path / "deploy/helm/raft"


def test_the_released_defaults_stay_except_for_the_placement(released):
    old, new = (yaml.safe_load((chart / "values.yaml").read_text()) for chart in (released, CHART))
    new["backup"]["enabled"] = bool(new["backup"]["enabled"])
    assert {key for key in old if new[key] != old[key]} == {"antiAffinity"}


@pytest.mark.parametrize("release", ["raft", "shop"])
def test_the_released_objects_stay_except_for_their_pods(released, release):
    old, new = (render(ALL_PODS, release, chart=chart) for chart in (released, CHART))
    assert pods_of(new).keys() == pods_of(old).keys()
    assert new[f"Service/{release}-client"]["spec"].pop("type") == "ClusterIP"
    for objects in (old, new):
        for pod in pods_of(objects).values():
            pod.clear()
    of_jobs = re.compile(r"Job/|(ServiceAccount|Role|RoleBinding|ConfigMap)/.*-(guard|setup|tokens)")
    old, new = ({name: one for name, one in objects.items() if not of_jobs.match(name)} for objects in (old, new))
    assert new == old


@pytest.mark.parametrize("options", [[], [OPENSHIFT]], ids=str)
def test_reusing_the_released_values_gives_the_other_defaults(released, tmp_path, options):
    """With `--reuse-values`, Helm replaces the defaults of the new chart with those of the installed one."""
    chart = shutil.copytree(CHART, tmp_path / "raft")
    shutil.copy(released / "values.yaml", chart)
    values = ALL_PODS | {"antiAffinity": "required"}
    assert render(values, "raft", "--is-upgrade", *options, chart=chart) == render(values, "raft", *options)
    assert "--reset-then-reuse-values" in helm_template({}, "raft", "--is-upgrade", *options, chart=chart).stderr
