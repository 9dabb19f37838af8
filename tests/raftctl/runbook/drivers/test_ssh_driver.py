"""The driver `ssh`, and the patching of machines, on stand-ins for them. The scripts for the machines really run."""

from __future__ import annotations

import fcntl
import json
import re
import shlex
from pathlib import Path

import pytest

from raft_engine.storage.identity import Identity, encode_identity
from raft_engine.types.replaced import ReplacedCluster
from raftctl.errors import CtlError
from raftctl.runbook.drivers import host, ssh
from raftctl.runbook.drivers.command import CommandDriver
from raftctl.runbook.drivers.remote import run_on
from raftctl.runbook.framework import Run
from raftctl.runbook.journal import read_runs
from tests.raftctl import fake_ssh
from tests.raftctl.fake_cluster import REFUSED
from tests.raftctl.killing import dies, expire, the_run
from tests.raftctl.maintenance_cluster import OperationsCluster

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("clock")]
CLUSTER = OperationsCluster
REBOOT = "rolling-restart --reboot --yes -o json"
KILL_POINTS = 60
"""At least the number of points around the requests, logins and journal records of one reboot."""
LOGIN = """export ROOT={root}
set -- "$(printf %s "$*" | sed "s|/etc/raft|$ROOT|g; s|/proc/sys/kernel/random|$ROOT|g; s|/var/log|$ROOT|g; s|/usr/local/bin/||g")"
"""


class Machines:
    """The hosts n1 to n3. A requested reboot happens `delay` logins later."""

    def __init__(self, root, cluster, killer):
        self.root, self.cluster, self.killer = root, cluster, killer
        self.delay, self.pending, self.events = 2, {}, []
        fake_ssh.program(root, "systemctl", 'echo "$1" > "$ROOT/asked"')
        fake_ssh.program(root, "raft-engine", "")
        fake_ssh.program(root, "upgrade", 'echo upgrade > "$ROOT/asked"')
        for node in (1, 2, 3):
            (root / f"n{node}/data").mkdir(parents=True)
            (root / f"n{node}.sh").write_text(LOGIN.format(root=root / f"n{node}"))
            self.write(node, "node.toml", f'cluster = "demo"\nnode_id = {node}\ndata_dir = "data"\n')
            self.write(node, "data/identity.json", json.dumps({"cluster_id": cluster.nodes[node]["cluster_id"]}))
            self.write(node, "boot_id", "first")

    def write(self, node, name, text):
        (self.root / f"n{node}" / name).write_text(text)

    def run_on(self, host, words, what, **options):
        return self.killer.around(what, lambda: self._login(int(host[1]), words, what, options | {"poll": None}))

    def _login(self, node, words, what, options):
        if self.pending.get(node) == 0:
            del self.pending[node]
            self.events.append(f"boot {node}")
            self.write(node, "boot_id", f"boot {len(self.events)}")
            self.cluster._start_raft(node, {})
        elif node in self.pending:
            self.pending[node] -= 1
        self.write(node, "asked", "")
        try:
            return run_on(f"n{node}", words, what, **options)
        finally:
            verb = (self.root / f"n{node}/asked").read_text().strip()
            if verb == "reboot":
                self.pending.setdefault(node, self.delay)
            elif verb == "upgrade":
                self.events.append(f"upgrade {node}")
                self.cluster.nodes[node]["version"] = "0.99.0"
            elif verb in {"stop", "start"}:
                self.events.append(f"{verb} {node}")
                getattr(self.cluster, f"_{verb}_raft")(node, {})


@pytest.fixture
def machines(tmp_path, monkeypatch, cluster, killer):
    fake_ssh.install(tmp_path / "hosts", monkeypatch)
    made = Machines(tmp_path / "hosts", cluster, killer)
    monkeypatch.setattr(ssh, "run_on", made.run_on)
    monkeypatch.setattr(host, "run_on", made.run_on)
    monkeypatch.setattr(Run, "host_of", lambda _run, node: f"n{node}")
    return made


def configure(raftctl, text):
    raftctl.config.write_text(f"{raftctl.config.read_text()}{text}\n")


def test_one_setting_gives_every_node_without_a_table_its_driver(raftctl, machines, cluster):
    configure(raftctl, 'driver = "ssh"\n[contexts.demo.nodes.3]\ndriver = "http"')
    raftctl("rolling-restart --yes")
    assert (machines.events, cluster.starts()) == (["stop 2", "start 2", "stop 1", "start 1"], [2, 2, 2])


def test_context_add_takes_a_driver_for_all_nodes(raftctl, cluster):
    raftctl("context add other -e http://127.0.0.1:9101 --driver ssh")
    assert raftctl.config.read_text().endswith('driver = "ssh"\n')


@pytest.mark.parametrize(
    ("name", "text", "code"),
    [
        ("node.toml", "# node_id = 2\n node_id=3 # ours\r\ncluster = 'demo' # 'other'\r\n", 0),
        ("node.toml", 'cluster = "demo"\nnode_id = 33\n', 5),
        ("node.toml", 'cluster = "demo2"\nnode_id = 3\n', 5),
        ("data/identity.json", '{"cluster_id": "0123"}', 5),
        ("data/identity.json", '{"cluster_id": ""}', 0),
        ("data/identity.json", "\0damaged", 0),
    ],
)
def test_only_the_machine_of_the_node_obeys(raftctl, machines, monkeypatch, name, text, code):
    machines.write(3, name, text)
    raftctl("rolling-restart --only 3 --driver ssh --dry-run", code=code)
    monkeypatch.setattr(CommandDriver, "check", lambda _driver: None)
    raftctl("rolling-restart --only 3 --driver ssh --yes", code=8 if code else 0)
    assert bool(machines.events) == (code == 0)


@pytest.mark.parametrize(
    ("own", "replaced", "code"), [("{id}", "0123", 0), ("", "0123", 0), ("damaged!", "0123", 0), ("0123", "{id}", 5)]
)
def test_the_ids_of_replaced_clusters_do_not_count(raftctl, machines, cluster, own, replaced, code):
    identity = Identity("demo", 3, "3" * 32, cluster_id=own, replaces=(ReplacedCluster(replaced),))
    text = encode_identity(identity).decode().replace("{id}", cluster.nodes[3]["cluster_id"])
    machines.write(3, "data/identity.json", text)
    raftctl("rolling-restart --only 3 --driver ssh --dry-run", code=code)


@pytest.mark.parametrize("mode", ["--dry-run", "--yes"])
def test_every_machine_that_cannot_be_used_is_named_before_any_change(raftctl, machines, cluster, mode):
    (machines.root / "n1.sh").write_text("echo Host key verification failed. >&2; exit 255")
    (machines.root / "n3/node.toml").unlink()
    error = raftctl(f"rolling-restart --driver ssh {mode} -o json", code=5).error
    assert error["hint_commands"] == [["raftctl", "cluster", "apply", "--package", "DIR"], ["ssh", "n1", "true"]]
    assert (error["rule_ids"], machines.events, cluster.mutations) == (["tools-work"], [], [])


@pytest.mark.parametrize("mode", ["--dry-run", "--yes --confirm demo", "--blank --yes --confirm demo"])
def test_the_rejoin_of_an_unreachable_host_fails_in_its_plan_and_leads_to_a_replacement(raftctl, machines, cluster, mode):
    cluster._stop_raft(3, {})
    cluster.down[3] = REFUSED
    cluster.target(3).update(state="unreachable", last_ack_ms_ago=60_000)
    (machines.root / "n3.sh").write_text("echo No route to host >&2; exit 255")
    ended = raftctl(f"rejoin-node 3 --driver ssh {mode}", code=5)
    assert re.search(r"fail +tools-work|tools-work +fail", ended.out + ended.err)
    assert re.findall(r"(?m): ((?:ssh n3|raftctl|raft-engine) .*)", ended.err.partition("hint")[2]) == [
        "ssh n3 true",
        "raftctl replace-node 3 --with URL",
    ]


def test_a_command_gets_the_host_from_the_membership(raftctl, cluster):
    configure(
        raftctl, '[contexts.demo.nodes.3]\ndriver = "command"\nstop = "true"\nstart = "true"\ncheck = "echo at {host}"'
    )
    assert "| at 127.0.0.1" in raftctl("rolling-restart --dry-run").err


def test_a_rollback_names_the_node_that_a_wrong_command_has_stopped(raftctl, cluster, monkeypatch):
    def stop_another(_driver):
        cluster._stop_raft(3, {})
        raise CtlError("not_observed", "node 2 has not stopped")

    configure(raftctl, '[contexts.demo.nodes.2]\ndriver = "command"\nstop = "true"\nstart = "true"')
    monkeypatch.setattr(CommandDriver, "_stop", stop_another)
    assert "node 3 is down" in raftctl("rolling-restart --only 2 --yes -o json", code=8).error["message"]


def test_a_rollback_waits_for_a_node_that_answers_only_some_time_after_its_start(raftctl, cluster, monkeypatch):
    requests_left = []

    def fail_after_stop(_driver):
        cluster._stop_raft(2, {})
        raise CtlError("command_failed", "stop has failed")

    def come_up(_request):
        if requests_left and requests_left.pop() == 0:
            cluster._start_raft(2, {})

    configure(raftctl, '[contexts.demo.nodes.2]\ndriver = "command"\nstop = "true"\nstart = "true"')
    monkeypatch.setattr(CommandDriver, "_stop", fail_after_stop)
    monkeypatch.setattr(CommandDriver, "start", lambda _driver: requests_left.extend(range(30)))
    cluster.hooks.append(come_up)
    message = raftctl("rolling-restart --only 2 --yes -o json", code=8).error["message"]
    assert ("is down" in message, cluster.all_run()) == (False, True)


@pytest.mark.parametrize("status", [0, 255])
def test_a_delayed_reboot_is_awaited_even_if_it_ends_the_connection(raftctl, machines, cluster, status):
    fake_ssh.program(machines.root, "systemctl", f'echo "$1" > "$ROOT/asked"; [ "$1" != reboot ] || exit {status}')
    assert raftctl(REBOOT).data["restarted"] == [2, 3, 1]
    assert (machines.events, cluster.sins) == (
        [f"{verb} {node}" for node in (2, 3, 1) for verb in ("stop", "boot", "start")],
        [],
    )


def test_a_restart_of_the_service_is_no_reboot(raftctl, machines, cluster):
    machines.delay = 1000
    raftctl(f"{REBOOT} --timeout 4s", code=9)
    cluster._start_raft(2, {})
    raftctl(f"{REBOOT} --timeout 4s", code=9)
    assert machines.events == ["stop 2", "stop 2"]


def test_a_refused_reboot_is_rolled_back(raftctl, machines):
    fake_ssh.program(machines.root, "systemctl", '[ "$1" != reboot ] && echo "$1" > "$ROOT/asked"')
    raftctl(REBOOT, code=8)
    assert machines.events == ["stop 2", "start 2"]


@pytest.mark.parametrize("point", ["after stop of node 3", "after reboot of node 3", "before start of node 3"])
def test_a_killed_run_is_finished_with_one_reboot_of_each_machine(raftctl, machines, killer, point):
    machines.delay = 4  # the reboot comes between the resumed run's question and its request
    assert killer.kills(REBOOT, point)
    killer.again()
    raftctl(REBOOT)
    assert [event for event in machines.events if event.startswith("boot")] == ["boot 2", "boot 3", "boot 1"]
    assert (machines.pending, the_run().outcome) == ({}, "done")


def test_a_resumed_run_waits_for_a_machine_that_is_booting(raftctl, machines, killer, monkeypatch):
    monkeypatch.setattr(CommandDriver, "check", lambda _driver: None)  # as on etcd, while a member is stopped
    assert killer.kills(f"{REBOOT} --only 2 --timeout 4s", "after reboot of node 2")
    login = machines.root / "n2.sh"
    text, machines.pending[2] = login.read_text(), 1000
    login.write_text("echo No route to host >&2; exit 255")
    killer.go_on("resume", code=9)
    login.write_text(text)
    machines.pending[2] = 0
    assert killer.go_on("resume").data["restarted"] == [2]


def test_doctor_leaves_a_killed_reboot_to_a_person(raftctl, machines, killer):
    assert killer.kills(REBOOT, "after stop of node 2")
    killer.again()
    result = raftctl("doctor --fix --yes --confirm demo -o json", code=10)
    assert f"runs resume {the_run().run_id}" in result.out
    assert (result.data["fixes"], machines.events, machines.pending) == ([], ["stop 2"], {})


def test_the_kill_points_cover_the_whole_reboot(raftctl, machines, killer):
    assert not killer.kills(f"{REBOOT} --only 1", KILL_POINTS), killer.where


@pytest.mark.sampled(9)
@pytest.mark.parametrize("point", range(KILL_POINTS))
def test_a_run_that_is_killed_at_any_point_reboots_the_leader_once(raftctl, machines, cluster, killer, point):
    killer.kills(f"{REBOOT} --only 1", point)
    killer.again()
    if not any(run.outcome == "done" for run in read_runs()):
        raftctl(f"{REBOOT} --only 1")
    assert [event for event in machines.events if event.startswith("boot")] == ["boot 1"]
    assert (machines.pending, cluster.all_run(), cluster.sins) == ({}, True, [])


def test_raftctl_does_not_reboot_its_own_machine(raftctl, machines):
    machines.write(1, "boot_id", Path("/proc/sys/kernel/random/boot_id").read_text("ascii"))
    assert "--only" in raftctl(REBOOT, code=5).error["hint"]


def test_a_machine_with_several_nodes_is_not_rebooted(raftctl, machines, monkeypatch):
    monkeypatch.setattr(Run, "host_of", lambda _run, _node: "n2")
    assert "several nodes" in raftctl(f"{REBOOT} --only 2", code=5).error["message"]


def test_no_other_driver_reboots(raftctl):
    raftctl(f"{REBOOT} --driver http", code=2)


class Quoted(str):
    """A command line whose words are split as in a shell."""

    __slots__ = ()

    def split(self):
        return shlex.split(self)


def patch(command="upgrade", more=""):
    return Quoted(f"rolling-restart --while-stopped {shlex.quote(command)} --yes -o json {more}")


@pytest.mark.parametrize(("more", "verbs"), [("", "stop upgrade start"), ("--reboot", "stop upgrade stop boot start")])
def test_the_command_runs_while_each_node_is_stopped(raftctl, machines, cluster, more, verbs):
    before = cluster.nodes[1]["version"]
    versions = raftctl(patch(more=more)).data["versions"]
    assert (machines.events, cluster.sins) == ([f"{verb} {node}" for node in (2, 3, 1) for verb in verbs.split()], [])
    assert versions == [{"node": node, "before": before, "after": "0.99.0"} for node in (2, 3, 1)]


@pytest.mark.parametrize("setting", ['driver = "local"', '[contexts.demo.nodes.2]\ndriver = "command"', 'sandbox = "dev"'])
def test_the_command_replaces_the_driver_of_the_context_only_on_request(raftctl, machines, setting):
    configure(raftctl, setting)
    assert "--driver ssh" in raftctl(patch(more="--only 2"), code=2).error["hint"]
    assert machines.events == []
    raftctl(patch(more="--only 2 --driver ssh"))


@pytest.mark.parametrize(("driver", "warns"), [("local", True), ("ssh", False), ("http", False)])
def test_a_reboot_warns_that_it_replaces_the_driver_of_the_context(raftctl, machines, driver, warns):
    configure(raftctl, f'driver = "{driver}"')
    assert ("this run uses ssh" in raftctl("rolling-restart --reboot --only 2 --yes").err) is warns
    assert "boot 2" in machines.events


def test_the_result_names_a_changed_version(raftctl, machines):
    assert "to 0.99.0 on node 2\n" in raftctl("rolling-restart --while-stopped upgrade --only 2 --yes").out
    assert "version" not in raftctl("rolling-restart --while-stopped upgrade --only 2 --yes").out


def test_a_node_that_the_command_has_started_is_stopped_before_the_reboot(raftctl, machines):
    raftctl(patch("systemctl start", "--reboot --only 2"))
    assert machines.events == ["stop 2", "start 2", "stop 2", "boot 2", "start 2"]


@pytest.mark.parametrize(
    ("command", "limit", "named"),
    [("echo no mirror >&2; exit 255", "15m", "255: no mirror"), ("sleep 600", "1s", "was ended")],
)
def test_a_command_that_fails_or_hangs_ends_the_run_with_its_node_started(raftctl, machines, command, limit, named):
    assert named in raftctl(patch(command, f"--reboot --timeout {limit}"), code=8).error["message"]
    assert machines.events == ["stop 2", "start 2"]


@pytest.mark.parametrize(("command", "code"), [("", 2), ("COMMAND", 2), ("echo 'open", 5)])
def test_an_unusable_command_changes_nothing(raftctl, machines, command, code):
    raftctl(patch(command), code=code)
    assert machines.events == []


def test_the_text_of_the_command_reaches_neither_the_cluster_nor_sudo(raftctl, machines, cluster):
    sent = []
    cluster.hooks.append(lambda request: sent.append((request.headers.raw, request.content)))
    fake_ssh.program(machines.root, "sudo", f'echo "$*" >> "$ROOT/sudo.log"\n{fake_ssh.SUDO}')
    line = patch("PASSWORD=hunter2 upgrade")
    assert "hunter2" in raftctl(line, "--dry-run").out
    raftctl(line)
    assert "--while-stopped COMMAND" in str(sent)
    assert "hunter2" not in str(sent) + (machines.root / "n2/sudo.log").read_text()


@pytest.mark.parametrize("verb", ["resume", "abort"])
def test_nothing_is_started_or_rebooted_while_the_command_of_a_killed_run_goes_on(
    raftctl, machines, killer, monkeypatch, verb
):
    monkeypatch.setattr(host, "_AWAIT", host._AWAIT.replace('"$1"', "0"))  # the machines have a real clock
    assert killer.kills(patch(more="--reboot --only 2"), "after command of node 2")
    with (machines.root / "n2/raftctl-command.log").open() as log:
        fcntl.flock(log, fcntl.LOCK_EX)
        killer.go_on(verb, code=9)
    assert machines.events == ["stop 2", "upgrade 2"]
    killer.go_on(verb)
    assert machines.events[-1] == "start 2"


def test_no_run_begins_beside_the_command_of_another(raftctl, machines):
    with (machines.root / "n3/raftctl-command.log").open("w") as log:
        fcntl.flock(log, fcntl.LOCK_EX)
        assert raftctl(patch(), code=5).error["rule_ids"] == ["tools-work"]


def test_a_daemon_of_the_command_is_not_awaited(raftctl, machines):
    with (machines.root / "n2/daemon").open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        raftctl(patch('flock "$ROOT/daemon" true &', "--only 2"))
        raftctl(patch(more="--only 2"))


@pytest.mark.parametrize(("again", "upgraded"), [("upgrade", [2, 3, 1]), ("upgrade # another", [2, 3, 3, 2, 1])])
def test_a_repetition_keeps_the_progress_only_of_the_same_command(raftctl, machines, killer, again, upgraded):
    assert killer.kills(patch(), "before start of node 3")
    killer.again()
    raftctl(patch(again))
    assert [event for event in machines.events if event.startswith("upgrade")] == [f"upgrade {node}" for node in upgraded]


def test_another_machine_runs_its_own_command_everywhere(raftctl, machines, cluster, killer):
    assert dies(killer, patch("true", "--reboot"), "after reboot of node 3")
    expire(cluster)
    assert "--while-stopped COMMAND --reboot" in raftctl("doctor", code=10).out
    machines.events.clear()
    raftctl(patch(more="--reboot"))
    for node in (1, 2, 3):
        assert f"boot {node}" in machines.events[machines.events.index(f"upgrade {node}") :]


def test_a_failed_start_is_reported_with_the_nodes_own_error(raftctl, machines):
    script = '[ "$1" != start ] || { echo Job failed >&2; exit 1; }; echo "$1" > "$ROOT/asked"'
    fake_ssh.program(machines.root, "systemctl", script)
    fake_ssh.program(machines.root, "journalctl", "echo the address is in use")
    printed = raftctl("rolling-restart --only 3 --driver ssh --yes -o json", code=9).error["message"]
    assert ("address is in use" in printed, "Job failed" in printed) == (True, False)
