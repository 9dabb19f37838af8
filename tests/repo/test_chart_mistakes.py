"""After an ordinary mistake, the corrected command heals the cluster, or its message names the step that does.

The hooks and the Jobs are those that Helm renders. Stand-ins play Helm's part in running them, Kubernetes and the nodes.
"""

from __future__ import annotations

import contextlib
import functools
import json

import pytest

from tests.repo.chart_rendering import render
from tests.repo.chart_stand_ins import MARKER, SECRETS, Platform, StuckError, Template, load_jobs
from tests.samples import commands, sections

pytestmark = pytest.mark.full

FIRST = {"image": "raft-engine:1", "cluster": "orders"}
RIGHT = FIRST | {"image": "raft-engine:2"}
ALL = frozenset({1, 2, 3})

# The steps, by the words of the message that names them.
START_OVER = "kubectl -n data delete statefulset raft"
PAUSE = "upgrade with --set paused=true, and then delete the broken pods"
ADD_VOTERS = "Add voters first"
UNLOCK = "another operation is in progress"  # Helm's own message, which the guide explains

# The wrong values, and the nodes that cannot start with them.
MISTAKES = {
    "wrong image": ({"image": "mistyped:1"}, ALL),
    "wrong setting": ({"settings": {"raft": {"heartbeat_interval_ms": 9000}}}, ALL),
    "no node starts": ({"resources": {"requests": {"memory": "512Gi"}}}, ALL),
    "raft-2 is Pending": ({"topologyKey": "topology.kubernetes.io/zone"}, frozenset({3})),
    "raft-1 is Pending": ({"topologyKey": "topology.kubernetes.io/zone"}, frozenset({2})),
}
SITUATIONS = ("first installation", "upgrade", "kept volumes", "after a recovery")
# fmt: off
STEPS = {
    #                      first installation  upgrade   kept volumes  after a recovery
    "wrong image":        ([],                 [],       [],           [ADD_VOTERS]),
    "wrong setting":      ([],                 [],       [],           [ADD_VOTERS]),
    "no node starts":     ([START_OVER],       [],       [START_OVER], [ADD_VOTERS]),
    "raft-2 is Pending":  ([],                 [],       [],           [ADD_VOTERS]),
    "raft-1 is Pending":  ([START_OVER],       [PAUSE],  [PAUSE],      [ADD_VOTERS]),
    "killed in a hook":   ([UNLOCK],           [UNLOCK], [UNLOCK],     [UNLOCK, ADD_VOTERS]),
    "killed afterwards":  ([UNLOCK],           [UNLOCK], [UNLOCK],     [ADD_VOTERS]),
}
# fmt: on


@functools.cache
def rendered(values: str) -> dict[str, dict]:
    return render(json.loads(values))


class Helm:
    """Installs or upgrades the release `raft`."""

    def __init__(self, platform: Platform, jobs) -> None:
        self.platform, self.jobs = platform, jobs
        self.is_installed = self.is_locked = False

    def run(self, values, *, event="", fails_on=frozenset(), kill="") -> str:
        """Return the error, or "". The nodes `fails_on` cannot start with these values."""
        if self.is_locked:
            return UNLOCK
        event = event or ("pre-upgrade" if self.is_installed else "pre-install")
        self.is_installed = True
        objects = rendered(json.dumps(values))
        if kill == "killed in a hook":
            self.is_locked = True
            return "killed"
        if error := self._run_hooks(objects, event):
            return error
        spec = objects["StatefulSet/raft"]["spec"]
        template = Template(spec["template"]["metadata"]["annotations"]["raft-engine/template"], fails_on)
        self.platform.apply(template, spec["replicas"], paused=spec["updateStrategy"]["type"] == "OnDelete")
        if kill:
            self.is_locked = True
            return "killed"
        (setup,) = [one for name, one in objects.items() if name.startswith("Job/raft-setup")]
        with contextlib.suppress(StuckError):
            self.jobs.setup.set_up(self._release(setup), self.platform)
        self.platform.roll()
        return ""

    def uninstall(self) -> None:
        self.platform.delete_stateful_set()
        self.is_installed = False

    def _run_hooks(self, objects, event) -> str:
        image, guard = objects["Job/raft-image-must-start"], objects["Job/raft-guard"]
        if event in _events(image) and "mistyped" in _container(image)["image"]:
            return "raft-image-must-start failed"
        return self.jobs.guard.why_refused(self._release(guard), self.platform) if event in _events(guard) else ""

    def _release(self, job):
        variables = {one["name"]: one.get("value") for one in _container(job)["env"]}
        return self.jobs.release.Release(**json.loads(variables["RELEASE"]))


def _events(job) -> list[str]:
    return job["metadata"]["annotations"]["helm.sh/hook"].split(",")


def _container(job) -> dict:
    return job["spec"]["template"]["spec"]["containers"][0]


@pytest.fixture
def platform():
    return Platform()


@pytest.fixture
def helm(platform, monkeypatch, tmp_path):
    jobs = load_jobs(platform, monkeypatch, tmp_path)
    jobs.guard.accepts_settings = lambda release: "9000" not in release.settings  # another test asks the real program
    return Helm(platform, jobs)


def prepare(situation: str, helm: Helm, platform: Platform) -> None:
    if situation != "first installation":
        assert helm.run(FIRST) == ""
    if situation == "kept volumes":
        helm.uninstall()
    if situation == "after a recovery":
        platform.roles = {1: "voter"}  # the other pods are empty, and wait to be added


def take(step: str, helm: Helm, platform: Platform) -> None:
    if step == START_OVER:
        platform.delete_stateful_set()
    elif step == PAUSE:
        assert helm.run(RIGHT | {"paused": True}) == ""
        platform.pods |= {node: platform.template for node in platform.pods if not platform.runs(node)}
    elif step == ADD_VOTERS:
        platform.roles = dict.fromkeys(platform.pods, "voter")
    else:
        helm.is_locked = False


def assert_healed(platform: Platform, values: dict) -> None:
    wanted = rendered(json.dumps(values))["StatefulSet/raft"]["spec"]["template"]["metadata"]["annotations"]
    assert [pod.hash for pod in platform.pods.values()] == [wanted["raft-engine/template"]] * 3
    assert (platform.health(), platform.roles.keys(), platform.formations, platform.second_stops) == (0, ALL, 1, [])


@pytest.mark.parametrize("situation", SITUATIONS)
@pytest.mark.parametrize("mistake", STEPS)
def test_the_corrected_command_heals_the_cluster(helm, platform, mistake, situation):
    prepare(situation, helm, platform)
    if mistake in MISTAKES:
        values, fails_on = MISTAKES[mistake]
        helm.run(RIGHT | values, fails_on=fails_on)
    else:
        helm.run(RIGHT, kill=mistake)
    for step in STEPS[mistake][SITUATIONS.index(situation)]:
        assert step in helm.run(RIGHT)
        take(step, helm, platform)
    assert helm.run(RIGHT) == ""
    assert_healed(platform, RIGHT)


@pytest.mark.parametrize("mistake", ["wrong image", "wrong setting", "no node starts", "raft-2 is Pending"])
def test_a_rollback_ends_a_failed_upgrade(helm, platform, mistake):
    helm.run(FIRST)
    values, fails_on = MISTAKES[mistake]
    helm.run(RIGHT | values, fails_on=fails_on)
    assert helm.run(FIRST, event="pre-rollback") == ""
    assert_healed(platform, FIRST)


def test_the_automatic_rollback_of_a_refused_upgrade_passes(helm, platform):
    helm.run(FIRST)
    platform.down = {1}
    assert "not healthy" in helm.run(RIGHT)
    assert helm.run(FIRST, event="pre-rollback") == ""


def test_the_guide_explains_the_message_of_a_locked_release():
    text = sections("kubernetes.md")["After a refused rollback"]
    (unlock,) = commands(text)
    assert UNLOCK in text
    assert all(f"pending-{operation}" in unlock for operation in ("install", "upgrade", "rollback"))


@pytest.mark.parametrize("lost", [SECRETS, ["raft"], ["raftctl"]], ids=str)
def test_the_guide_replaces_lost_secrets_with_new_ones(helm, platform, lost):
    helm.run(FIRST)
    earlier = {text for name in SECRETS for text in platform.get("secrets", name)["data"].values()}
    helm.uninstall()
    for name in lost:
        del platform.objects["secrets", name]
    assert "Replace lost secrets" in helm.run(FIRST)
    deletion, _job, upgrade = commands(sections("kubernetes.md")["Replace lost secrets"])
    assert deletion.endswith("secret/raft{-ca,,ctl,-client,-monitor} configmap/raft-formed")
    assert "--set init=false" in upgrade
    for key in (*(("secrets", name) for name in SECRETS), MARKER):
        platform.objects.pop(key, None)
    assert helm.run(FIRST | {"init": False}) == ""
    assert not earlier & {text for name in SECRETS for text in platform.get("secrets", name)["data"].values()}
    assert_healed(platform, FIRST)
