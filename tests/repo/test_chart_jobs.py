"""The Jobs of the chart decide rightly, also when they are killed or repeated. The lab runs them on real Kubernetes."""

from __future__ import annotations

import base64
import hashlib
import itertools
import json
import os
import subprocess
import sys
from dataclasses import replace

import httpx
import pytest

from raft_engine.common.certificates import read_certificates
from raftctl.errors import ExitCode
from tests.repo.chart_stand_ins import CLAIM, FILES, MARKER, SECRETS, KilledError, Platform, Template, load, load_jobs
from tests.service.served_classes import RENAMED, SHOP

OLD, NEW, BAD = Template("old"), Template("new"), Template("bad", fails_on=frozenset(range(1, 10)))
UNMARKED = Template(None)
RELEASED = Template("released", has_own_label=False)
THREE = dict.fromkeys((1, 2, 3), "voter")
FIVE = dict.fromkeys((1, 2, 3, 4, 5), "voter")


@pytest.fixture
def platform():
    return Platform()


@pytest.fixture
def jobs(platform, monkeypatch, tmp_path):
    return load_jobs(platform, monkeypatch, tmp_path)


@pytest.fixture
def setup(jobs):
    return jobs.setup


@pytest.fixture
def guard(jobs):
    jobs.guard.accepts_settings = lambda _release: True
    return jobs.guard


@pytest.fixture
def release(jobs):
    return jobs.release.Release(
        name="raft",
        helm_release="shop",
        cluster="orders",
        replicas=3,
        init=True,
        paused=False,
        settings="",
        makes_secrets=True,
        node_secret="raft",
        admin_secret="raftctl",
        cluster_domain="cluster.local",
        extra_names=["kv.example.com"],
        pod_template=NEW.hash,
        keeps_apart=True,
        storage_size="10Gi",
    )


@pytest.fixture
def formed(setup, release, platform):
    """The secrets and the marker exist, as after `helm uninstall`."""
    setup.set_up(release, platform)


def delete_secrets(platform, *names):
    for name in names:
        del platform.objects["secrets", name]


@pytest.mark.parametrize("creations", range(6))
def test_a_killed_setup_ends_with_one_ca_and_one_cluster(setup, release, platform, creations):
    platform.apply(NEW, 3)
    platform.creations = creations
    with pytest.raises(KilledError):
        setup.set_up(release, platform)
    platform.creations = sys.maxsize
    setup.set_up(release, platform)
    authorities = [one["data"]["ca.crt"] for (kind, _), one in platform.objects.items() if kind == "secrets"]
    assert (len(authorities), len(set(authorities)), platform.formations, MARKER in platform.objects) == (5, 1, 1, True)


def test_the_log_says_once_what_the_setup_waits_for(setup, release, platform, capsys):
    platform.errors = ["no node answers"] * 3 + ["node 3 does not answer"]
    setup.set_up(release, platform)
    assert capsys.readouterr().out.splitlines()[1:] == [
        "not yet: no node answers",
        "not yet: node 3 does not answer",
        "The cluster orders is formed.",
    ]


def test_only_its_own_secret_has_the_key_of_the_ca(formed, platform):
    assert [name for (_, name), one in platform.objects.items() if "ca.key" in one["data"]] == ["raft-ca"]
    assert platform.get("secrets", "raft")["data"].keys() == {"ca.crt", "tokens", "node-1.key"}


def test_lost_volumes_and_secrets_give_no_second_cluster_and_no_second_ca(formed, setup, release, platform):
    platform.roles = {}
    delete_secrets(platform, *SECRETS)
    with pytest.raises(SystemExit, match="secrets raft and raftctl are missing"):
        setup.set_up(release, platform)
    assert (platform.formations, list(platform.objects)) == (1, [MARKER])


@pytest.mark.parametrize("name", ["raft", "raftctl"])
def test_the_guard_names_a_secret_that_pods_need(formed, guard, release, platform, name):
    delete_secrets(platform, name)
    assert f"secret {name} is missing" in guard.why_refused(release, platform)


def test_secrets_that_no_pod_mounts_may_be_kept_elsewhere(formed, guard, setup, release, platform):
    delete_secrets(platform, "raft-ca", "raft-client", "raft-monitor")
    setup.set_up(release, platform)
    assert (guard.why_refused(release, platform), len(platform.objects)) == ("", 3)


def test_own_secrets_may_come_with_the_release(formed, guard, setup, release, platform, capsys):
    own = replace(release, makes_secrets=False, node_secret="mine")
    assert guard.why_refused(own, platform) == ""
    setup.set_up(own, platform)
    assert "secret mine is missing" in capsys.readouterr().out


@pytest.mark.parametrize(("lost", "is_old"), [(["raft"], False), (SECRETS[1:], True)])
def test_the_first_tokens_never_come_back(formed, setup, release, platform, lost, is_old):
    delete_secrets(platform, *lost)
    del platform.objects[MARKER]
    if is_old:
        platform.get("secrets", "raft-ca")["metadata"]["creationTimestamp"] = "2020-01-01T00:00:00Z"
    with pytest.raises(SystemExit, match="may have been revoked"):
        setup.set_up(release, platform)
    assert platform.get("secrets", "raft") is None


def test_an_installation_for_a_restore_never_forms_a_cluster(setup, release, platform):
    setup.set_up(replace(release, init=False), platform)
    setup.set_up(release, platform)
    assert platform.formations == 0


@pytest.mark.parametrize("name", ["raft", "raftctl"])
def test_secrets_that_were_not_named_get_no_ca_beside_them(setup, release, platform, name):
    platform.create("secrets", name, "", {})
    with pytest.raises(SystemExit, match="existingSecrets"):
        setup.set_up(release, platform)
    assert len(platform.objects) == 1


@pytest.mark.slow
def test_every_possible_node_has_a_certificate_for_its_pod_and_the_service(release, monkeypatch):
    files = load("setup", monkeypatch).new_credentials(release, "data")
    last = json.loads((FILES.parent / "values.schema.json").read_text())["properties"]["replicas"]["maximum"]
    (certificate,) = read_certificates(base64.b64decode(files[f"node-{last}.crt"]))
    pod = f"raft-{last - 1}.raft"
    needed = {pod, f"{pod}.data.svc.cluster.local", "raft-client", "raft-client.data.svc", "kv.example.com"}
    assert needed | {f"node-{last}.orders"} <= set(certificate.names)


@pytest.mark.slow
def test_without_the_marker_the_ca_tells_the_name_of_the_cluster(guard, release, platform, monkeypatch):
    load("setup", monkeypatch).create_secrets(release, platform)
    assert guard.why_refused(release, platform) == ""
    assert "--set cluster=orders" in guard.why_refused(replace(release, cluster="raft"), platform)


@pytest.mark.parametrize(
    ("volumes", "values", "refusal"),
    [
        (3, {}, ""),
        (3, {"replicas": 5}, ""),
        (5, {"replicas": 5}, ""),
        (5, {}, "--set replicas=5"),
        (9, {"replicas": 8}, "delete pvc data-raft-8"),
        (3, {"cluster": "raft"}, "--set cluster=orders"),
    ],
)
def test_an_installation_must_fit_the_kept_volumes(formed, guard, release, platform, volumes, values, refusal):
    platform.apply(OLD, volumes)
    platform.delete_stateful_set()
    reason = guard.why_refused(replace(release, **values), platform)
    assert refusal in reason if refusal else reason == ""


def start(platform, pods, **state):
    """Give the nodes these pods. The StatefulSet has the template of the highest, and by default all nodes vote."""
    platform.pods = {node: pod for node, pod in enumerate(pods, 1) if pod}
    defaults = {"template": pods[-1], "replicas": len(pods), "roles": dict.fromkeys(range(1, len(pods) + 1), "voter")}
    vars(platform).update(defaults | state)


BACK = {"pod_template": OLD.hash}
OWN = {"selects_own_label": True}
SHARED = {"machines": {1: "a", 2: "b", 3: "a"}}
CHANGES = {
    # the pods, the rest of the state, the values that differ from a new template, and the refusal
    "an upgrade": ([OLD] * 3, {}, {}, ""),
    "a machine for each node": ([OLD] * 3, {"machines": {1: "a", 2: "b", 3: "c"}}, {}, ""),
    "a shared machine": ([OLD] * 3, SHARED, {}, "raft-0 and raft-2 share the machine a"),
    "a shared machine in a pause": ([OLD] * 3, SHARED, {"paused": True}, "--set antiAffinity=preferred"),
    "a machine that may be shared": ([OLD] * 3, SHARED, {"keeps_apart": False}, ""),
    "a machine shared with a surplus pod": ([OLD] * 4, {"roles": THREE, "machines": {1: "a", 4: "a"}}, {}, ""),
    "an upgrade from pods without the label": ([RELEASED] * 3, {}, {}, ""),
    "the label on every pod": ([NEW] * 3, {}, OWN, ""),
    "a rollback that selects by a label that no pod has": ([RELEASED] * 3, {}, OWN, "selectBy=auto"),
    "one pod without the label in a pause": ([RELEASED, NEW, NEW], {}, OWN | {"paused": True}, "selectBy=auto"),
    "a template without the label": ([NEW] * 3, {"template": RELEASED}, OWN, "selectBy=auto"),
    "the same size in another unit": ([OLD] * 3, {}, {"storage_size": "10240Mi"}, ""),
    "another class of volumes": ([NEW] * 3, {}, {"storage_class": "fast"}, "Keep storage.size=10Gi,storage.className=,"),
    "orphans of which one is down": ([OLD] * 3, {"template": None, "down": {1}}, {}, "stop raft-2 while raft-0 is down"),
    "orphans that stay": ([NEW] * 3, {"template": None, "down": {1}}, {}, ""),
    "growth": ([OLD] * 3, {}, {"replicas": 5}, ""),
    "deleting the pods of no members": ([OLD] * 5, {"roles": THREE}, {}, ""),
    "a pause without a quorum": ([OLD] * 3, {"down": {1, 2}}, {"paused": True}, ""),
    "the end of a pause": ([NEW, OLD, OLD], {"template": NEW, "paused": True}, {}, ""),
    "the same pods without a quorum": ([OLD] * 3, {"down": {1, 2}}, BACK, ""),
    "pods for voters that have none": ([OLD] * 3, {"roles": FIVE}, BACK | {"replicas": 5}, ""),
    "a rollback of a halted rollout": ([OLD, OLD, BAD], {}, BACK, ""),
    "a rollback when no pod was admitted": ([OLD, OLD, None], {"template": BAD}, BACK, ""),
    "a rollback of new values with more pods": ([OLD, OLD, OLD, BAD, BAD], {"roles": THREE}, BACK, ""),
    "a correction of a halted rollout": ([OLD, OLD, BAD], {}, {}, ""),
    "a repair of only the lowest pod": ([BAD, OLD, OLD], {}, BACK, ""),
    "a node that the leader has lost": ([OLD] * 3, {"silent": {3}, "link_to_silent": "unreachable"}, {}, ""),
    "a node of unknown state": ([OLD] * 3, {"silent": {3}}, {}, "not healthy"),
    "a lower pod that is down": ([OLD] * 3, {"down": {1}}, {}, "stop raft-2 while raft-0 is down"),
    "a second pod of five": ([OLD] * 5, {"down": {4}}, {"replicas": 5}, "stop raft-4 while raft-3 is down"),
    "a rollout that halted further down": ([OLD, NEW, NEW], {"down": {2}}, BACK, "stop raft-2 while raft-1 is down"),
    "pods without a hash above one that is down": ([UNMARKED] * 3, {"down": {1}}, BACK, "not healthy"),
    "pods that were edited by hand": ([OLD] * 3, {"down": {1}, "managers": ("helm", "kubectl-set")}, BACK, "not healthy"),
    "a repair without a quorum": ([OLD, BAD, BAD], {}, BACK, "not healthy"),
    "a repair without a leader": ([OLD, OLD, BAD], {"has_leader": False}, BACK, "not healthy"),
    "an alarm": ([OLD] * 3, {"alarms": {1: "disk_stalled"}}, {}, "not healthy"),
    "a correction beside an alarm": ([OLD, OLD, BAD], {"alarms": {1: "disk_stalled"}}, {}, "not healthy"),
    "a rollback beside an alarm": ([OLD, OLD, BAD], {"alarms": {1: "disk_stalled"}}, BACK, ""),
    "a rollout that goes on": ([OLD, NEW, NEW], {}, BACK, "rollout has not ended"),
    "a smaller size without a quorum": ([OLD] * 5, {"roles": THREE, "down": {1, 2}}, {"paused": True}, "not healthy"),
    "deleting a learner": ([OLD] * 4, {"roles": THREE | {4: "learner"}}, {}, "member remove 4"),
    "deleting voters in a pause": ([OLD] * 5, {}, {"paused": True}, "member remove 4 5"),
    "deleting a voter that is down": ([OLD, OLD, OLD, BAD], {}, BACK, "member remove 4"),
    "two voters": ([OLD] * 3, {"roles": THREE | {3: "learner"}}, {}, "fewer than 3 voters"),
    "another name": ([OLD] * 3, {}, {"cluster": "raft", "paused": True}, "--reset-then-reuse-values --set cluster=orders"),
    "another secret": ([OLD] * 3, {}, {"admin_secret": "other", "makes_secrets": False}, "other does not exist"),
    "no pod that runs": ([BAD] * 3, {}, {}, "kubectl -n data delete statefulset raft"),
}


@pytest.mark.parametrize(("pods", "state", "values", "refusal"), CHANGES.values(), ids=CHANGES)
def test_the_guard_refuses_only_what_could_cost_the_quorum(formed, guard, release, platform, pods, state, values, refusal):
    start(platform, pods, **state)
    reason = guard.why_refused(replace(release, **values), platform)
    assert refusal in reason if refusal else reason == ""


@pytest.mark.parametrize(
    ("pods", "down", "is_refused"),
    [([BAD] * 3, set(), True), ([OLD] * 3, {2}, True), ([OLD] * 3, set(), True), ([OLD] * 3, {3}, False)],
)
def test_before_the_cluster_is_formed_a_correction_must_reach_the_pods(guard, release, platform, pods, down, is_refused):
    start(platform, pods, roles={}, down=down)
    assert ("kubectl -n data delete statefulset" in guard.why_refused(release, platform)) == is_refused


def test_a_cluster_that_serves_is_guarded_without_its_marker(formed, guard, release, platform):
    del platform.objects[MARKER]
    start(platform, [OLD] * 3, down={1})
    assert "not healthy" in guard.why_refused(release, platform)


def test_a_halted_rollout_that_goes_on_during_the_check_is_refused(formed, guard, release, platform):
    start(platform, [OLD, OLD, NEW], down={3})

    def nodes():
        seen = platform.nodes()
        platform.pods[2], platform.down = NEW, {2}
        return seen

    guard.nodes = nodes
    assert "rollout has not ended" in guard.why_refused(replace(release, **BACK), platform)


@pytest.mark.slow
@pytest.mark.parametrize("size", [3, pytest.param(4, marks=pytest.mark.full)])
def test_no_accepted_change_stops_a_working_pod_while_another_is_down(formed, guard, release, platform, size):
    for pods in itertools.product([OLD, NEW, BAD], repeat=size):
        for down, wanted in itertools.product(range(size + 1), [OLD, NEW, BAD]):
            start(platform, pods, down={down})
            if not guard.why_refused(replace(release, replicas=size, pod_template=wanted.hash), platform):
                platform.apply(wanted, size)
                assert not platform.second_stops, (pods, down, wanted)


def test_an_older_release_is_upgraded_only_once_its_pods_are_gone(formed, guard, release, platform):
    platform.apply(OLD, 3)
    platform.health = lambda: ExitCode.REFUSED
    assert "upgrade.md#older-releases" in guard.why_refused(release, platform)
    platform.delete_stateful_set()
    assert guard.why_refused(release, platform) == ""


def test_a_refusal_names_the_release_of_helm(formed, guard, release):
    with pytest.raises(SystemExit, match="owner=helm,name=shop,"):
        guard.main(replace(release, cluster="other"))


def test_the_guard_says_that_a_rollback_pauses_the_release(guard, release, capsys):
    guard.main(replace(release, paused=True))
    assert "paused=true" in capsys.readouterr().out


@pytest.mark.slow
@pytest.mark.parametrize(
    ("first", "wanted", "refusal"),
    [
        ("", "", ""),
        ("Shared", "Shared", ""),
        ("Shared", "raft_engine.recipes:Shared", ""),
        (SHOP, RENAMED, ""),
        (RENAMED, SHOP, ""),
        ("", "Shared", "--set settings.state_machine.class=null"),
        ("Shared", "", "--set settings.state_machine.class=Shared"),
        (SHOP, "Shared", 'backup_kind = "tests.service.served_classes.Shop"'),
    ],
)
def test_the_guard_keeps_the_class_that_the_cluster_was_formed_with(setup, guard, release, platform, first, wanted, refusal):
    def serving(name):
        return replace(release, paused=True, settings=f'[state_machine]\nclass = "{name}"' if name else "")

    setup.set_up(serving(first), platform)
    start(platform, [OLD] * 3)
    reason = guard.why_refused(serving(wanted), platform)
    assert refusal in reason if refusal else reason == ""


@pytest.mark.slow
@pytest.mark.parametrize(("heartbeat_ms", "is_refused"), [(100, False), (1000, True)])
def test_the_guard_lets_the_image_check_the_settings(jobs, release, platform, heartbeat_ms, is_refused):
    settings = f'trusted_proxies = ["10.0.0.1"]\n[raft]\nheartbeat_interval_ms = {heartbeat_ms}'
    assert bool(jobs.guard.why_refused(replace(release, settings=settings), platform)) == is_refused


@pytest.mark.parametrize(("failed", "is_refused"), [({"space"}, False), ({"space", "alarms"}, True), (set(), True)])
def test_a_full_store_alone_refuses_no_upgrade(setup, guard, release, platform, failed, is_refused):
    platform.apply(NEW, 3)
    setup.set_up(release, platform)
    platform.health = lambda: guard.DEGRADED
    guard.failed_checks = lambda: failed
    assert bool(guard.why_refused(replace(release, pod_template="next"), platform)) is is_refused


ENLARGE = "patch pvc data-raft-0 data-raft-1 data-raft-2 -p 'spec: {resources: {requests: {storage: 1.5Ti}}}'"
ORPHAN = "delete statefulset raft --cascade=orphan"
START_OVER = ["delete statefulset raft --cascade=foreground", "delete pvc data-raft-0 data-raft-1 data-raft-2"]


@pytest.mark.parametrize(
    ("values", "phases", "commands"),
    [
        ({"storage_size": "1.5Ti"}, ["Bound"] * 3, [ENLARGE, ORPHAN]),
        ({"storage_size": "1e+09"}, ["Bound"] * 3, [ORPHAN]),
        ({"storage_class": "fast"}, ["Pending", "Pending", "Lost"], [ORPHAN]),
        ({"storage_class": "fast"}, ["Pending"] * 3, START_OVER),
    ],
)
def test_other_volumes_are_refused_with_commands_that_keep_the_data(guard, release, platform, values, phases, commands):
    platform.apply(NEW, 3)
    for pod, phase in enumerate(phases):
        platform.objects["persistentvolumeclaims", f"data-raft-{pod}"] = {"spec": CLAIM, "status": {"phase": phase}}
    printed = " && ".join(f"kubectl -n data {words}" for words in commands)
    assert guard.why_refused(replace(release, **values), platform).endswith(f": {printed}")


@pytest.fixture
def secret(jobs, release, platform, monkeypatch):
    """The data of the nodes' secret, with real credentials."""
    load("setup", monkeypatch).create_secrets(release, platform)
    return platform.get("secrets", "raft")["data"]


@pytest.mark.slow
@pytest.mark.parametrize(
    "values", [{"extra_names": ["KV2.example.com", "FD00:0::1", "10.0.0.1"]}, {"cluster_domain": "k8s.example"}], ids=str
)
def test_the_printed_command_adds_a_later_name_and_keeps_the_others(secret, guard, release, platform, tmp_path, values):
    later = replace(release, **values)
    refusal = guard.why_refused(later, platform)
    assert not set(refusal) & set('"\\\n'), "Helm 4 would escape these"
    (renewal,) = [command for command in refusal.split(" && ") if command.startswith("raftctl ")]
    (tmp_path / "certs").mkdir(0o700)
    for name, data in (secret | {"ca.key": platform.get("secrets", "raft-ca")["data"]["ca.key"]}).items():
        (tmp_path / "certs" / name).write_bytes(base64.b64decode(data))
    subprocess.run(["sh", "-c", renewal], check=True)
    secret |= {file.name: base64.b64encode(file.read_bytes()).decode() for file in tmp_path.glob("certs/node-*")}
    assert (guard.why_refused(later, platform), guard.why_refused(release, platform)) == ("", "")


@pytest.mark.slow
def test_own_certificates_need_only_the_extra_names(secret, guard, release, platform):
    own = replace(release, makes_secrets=False, cluster_domain="k8s.example")
    assert guard.why_refused(own, platform) == ""
    assert "other.example.com" in guard.why_refused(replace(own, extra_names=["other.example.com"]), platform)


@pytest.mark.slow
def test_a_token_is_created_and_revoked_beside_another_change(secret, jobs, platform):
    def lines():
        return base64.b64decode(secret["tokens"]).decode()

    def change_secret(_read, data):
        if "theirs" not in lines():
            secret["tokens"] = base64.b64encode(f"{lines()}read theirs sha256:{'0' * 64}\n".encode()).decode()
            return False
        secret.update(data)
        return True

    platform.change_secret = change_secret
    created = json.loads(jobs.tokens.run(platform, "raft", ["create", "write", "my_shop"]))
    digest = hashlib.sha256(base64.b64decode(created["data"]["token"])).hexdigest()
    assert (created["metadata"]["name"], created["data"].keys()) == ("raft-token-my-shop", {"ca.crt", "token"})
    assert (f"write my_shop sha256:{digest}" in lines(), "theirs" in lines()) == (True, True)
    jobs.tokens.run(platform, "raft", ["revoke", "my_shop"])
    assert (digest in lines(), "theirs" in lines()) == (False, True)


def test_a_script_reaches_kubernetes_without_the_proxy(jobs, tmp_path, monkeypatch):
    (tmp_path / "namespace").write_text("data")
    variables = {
        "KUBERNETES_SERVICE_HOST": "127.0.0.1",
        "KUBERNETES_SERVICE_PORT": "1",
        "HTTPS_PROXY": "wrong://127.0.0.1:1",
    }
    monkeypatch.setattr(os, "environ", variables)
    monkeypatch.setattr(jobs.release, "ACCOUNT", tmp_path)
    monkeypatch.setattr("ssl.SSLContext.load_verify_locations", lambda *_: None)
    with pytest.raises(ValueError, match="proxy"):
        httpx.Client()
    assert jobs.release.Kubernetes().namespace == "data"
