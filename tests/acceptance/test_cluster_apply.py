"""`cluster apply` with real nodes. tests/commands/test_install.py has the cases of a single machine."""

from __future__ import annotations

import shutil
import signal
import subprocess
import sys
from functools import partial

import pytest

from raft_engine import __version__
from raftctl.runbook.apply import runbook
from tests.acceptance import forked
from tests.acceptance.cluster import CALM, Load, missing
from tests.acceptance.deployed import Deployed, write_wheels
from tests.acceptance.faulty_raftctl import plant
from tests.acceptance.releases import RELEASED, source_of
from tests.samples import commands, sections

pytestmark = pytest.mark.full


@pytest.fixture
def machines(request, tmp_path):
    cluster = Deployed(tmp_path, getattr(request, "param", 3), name="orders-eu", **CALM)
    yield cluster
    cluster.end()


def boots(cluster):
    return [node.status()["boot_count"] for node in cluster]


def accepts(node, token_file):
    return node.client.get("/v1/status", headers={"authorization": f"Bearer {token_file.read_text().strip()}"}).is_success


@pytest.mark.slow
@pytest.mark.parametrize("machines", [1], indirect=True)
def test_an_empty_machine_becomes_a_cluster_once(machines):
    machines.describe()
    words = "--package", "wheels", "--backups-on", "1"
    unconfirmed = machines.raftctl("cluster", "apply", *words, "-o", "json", code=2)
    first = machines.raftctl(*unconfirmed.error["hint_commands"][0][1:])
    token = machines[1].config.with_name("backup.token")
    assert (first.data["formed"], accepts(machines[1], token)) == (True, True)
    journals = "".join(path.read_text() for path in machines.directory.glob("home/state/raftctl/runs/*"))
    assert "cluster-apply" in journals
    assert token.read_text().strip() not in first.stdout + first.stderr + journals
    assert 'driver = "ssh"' in machines.config.read_text()
    assert "Up to date: node 1" in machines.raftctl("runs", "resume", first.data["run"]).stdout
    assert machines.apply(*words).data["changed"] is False
    machines[1].kill()
    shutil.rmtree(machines[1].data)
    assert machines.apply().data["formed"] is False
    assert machines[1].status()["bootstrap_state"] == "blank"


@pytest.mark.parametrize("machines", [1], indirect=True)
def test_a_first_installation_goes_on_after_a_kill_in_each_step(machines):
    machines.describe()
    here, words = machines.directory, ("--package", "wheels", "--backups-on", "1")
    for place in ("install/$install", "form/init"):
        fault = partial(plant, here, here / "places", place, "killed after", machines[1].data / "lock")
        killed = forked.run(["cluster", "apply", *words, "--yes"], machines.environment(), fault)
        assert killed.returncode == -signal.SIGKILL, killed.stderr
    machines.healthy()
    assert machines.apply(*words).data["formed"] is False
    assert accepts(machines[1], machines[1].config.with_name("backup.token"))
    assert boots(machines) == [1]


def load_files_slowly(timer, states):
    """Make the node seem to lack its files twice, and note each time whether the timer is enabled."""
    why_not_applied, late = runbook.why_not_applied, ["has not loaded the tokens"] * 2

    def judge(*arguments):
        if not late:
            return why_not_applied(*arguments)
        with states.open("a") as file:
            print(timer.exists(), file=file)
        return late.pop()

    runbook.why_not_applied = judge


@pytest.mark.parametrize("machines", [1], indirect=True)
def test_a_timer_is_enabled_only_once_the_nodes_have_loaded_its_token(machines):
    timer, states = machines[1].directory / "run/raft-backup.timer", machines.directory / "states"
    machines.describe()
    words = ["cluster", "apply", "--package", str(machines.directory / "wheels"), "--backups-on", "1", "--yes"]
    applied = forked.run(words, machines.environment(), partial(load_files_slowly, timer, states))
    assert applied.returncode == 0, applied.stderr
    assert (states.read_text().split(), timer.exists()) == (["False", "False"], True)


def test_troubles_are_found_before_the_first_change(machines):
    machines.describe()
    write_wheels(machines.directory / "other", tag="cp39-cp39-win32")
    (machines[2].directory / "run/systemd/system").rmdir()
    machines[3].switch_off()
    before = sorted(machines.directory.glob("machines/**/*"))
    assert "--package" in machines.apply(code=5).stderr
    assert "pip wheel" in machines.apply("--package", "other", code=5).stderr
    refused = machines.apply("--package", "wheels", code=5)
    assert ("systemd" in refused.stderr, "No route" in refused.stderr) == (True, True)
    assert sorted(machines.directory.glob("machines/**/*")) == before


def test_a_revocation_needs_no_quorum_and_an_older_copy_does_not_undo_it(machines):
    machines.describe()
    machines.raftctl("token", "create", "read", "viewer")
    machines.apply("--package", "wheels")
    tokens, token = machines.directory / "certs/tokens", machines.directory / "viewer.token"
    older = tokens.read_text()
    machines[2].switch_off()
    machines[3].switch_off()
    machines.raftctl("token", "revoke", "viewer")
    machines.raftctl("cert", "renew")
    with (machines.directory / "orders-eu-1/node.toml").open("a") as file:
        file.write("[storage]\nsnapshots_to_keep = 2\n")
    result = machines.apply(code=10).data
    assert (sorted(result["left"]), result["restarted"], accepts(machines[1], token)) == (["1", "2", "3"], [], False)
    machines[2].start()
    machines[3].start()
    machines.healthy()
    tokens.write_text(older)
    assert machines.apply(code=5).error["rule_ids"] == ["stays-revoked"]
    assert machines.apply("--override", "stays-revoked").data["restarted"] == [1]
    assert accepts(machines[1], token)


@pytest.mark.parametrize("machines", [1], indirect=True)
def test_limits_to_prefixes_are_delivered_and_an_older_copy_does_not_lift_them(machines):
    machines.describe()
    machines.raftctl("cert", "client", "shop", "--role", "write")
    machines.apply("--package", "wheels")
    tokens = machines.directory / "certs/tokens"
    older = tokens.read_text()
    machines.raftctl("cert", "client", "shop", "--role", "write", "--renew", "--prefix", "shop/")
    viewer = machines.raftctl("token", "create", "read", "viewer", "--prefix", "shop/", "-o", "json").data["id"]
    machines.apply()
    as_shop = "--cert", "certs/client-shop.crt", "--key", "certs/client-shop.key"
    machines.raftctl("kv", "put", "shop/a", "1", *as_shop)
    machines.raftctl("kv", "put", "bank/a", "1", *as_shop, code=12)
    limited = tokens.read_text()
    tokens.write_text(older)
    assert machines.apply(code=5).error["rule_ids"] == ["stays-revoked"]
    tokens.write_text("".join(line for line in limited.splitlines(keepends=True) if "viewer" not in line))
    machines.apply("--keep", viewer)
    machines.raftctl("kv", "get", "shop/a", "--token-file", "viewer.token")
    machines.raftctl("kv", "get", "bank/a", "--token-file", "viewer.token", code=12)


def test_an_upgrade_ends_at_a_node_that_does_not_return_and_goes_on_with_a_better_package(machines):
    machines.begin()
    earlier = {node.software for node in machines}
    write_wheels(machines.directory / "bad", first='[ "$1" != serve ] || { echo no module; exit 1; }')
    write_wheels(machines.directory / "it's $good", first=": good")
    with Load(machines, "load/") as load:
        assert "no module" in machines.apply("--package", "bad", code=8).error["message"]
        assert [(node.answers(), node.software in earlier) for node in machines] == [(True, True)] * 3
        machines.apply("--package", "it's $good")
        load.more(2)
    assert (sorted(boots(machines)), missing(load, machines[1])) == ([2, 2, 3], [])
    assert earlier.isdisjoint(node.software for node in machines)
    assert not any(run["resumable"] for run in machines.raftctl("runs", "list", "-o", "json").data["items"])


def test_a_node_that_starts_but_is_not_reached_gets_its_settings_back(machines):
    machines.begin()
    before = [node.config.read_text() for node in machines]
    for file in machines.directory.glob("orders-eu-*/node.toml"):
        file.write_text(file.read_text().replace(":7101", ":7102"))
    machines.apply("--timeout", "15s", code=8)
    machines.healthy()
    assert ([node.config.read_text() for node in machines], sorted(boots(machines))) == (before, [1, 1, 3])


@pytest.mark.parametrize("machines", [1], indirect=True)
def test_a_sole_voter_gets_a_setting(machines):
    machines.begin()
    with (machines.directory / "orders-eu-1/node.toml").open("a") as file:
        file.write("[storage]\nsnapshots_to_keep = 2\n")
    (planned,) = machines.apply("--override", "writes-go-on", "--dry-run").data["differences"]
    assert (planned["node"], planned["name"], planned["old"], planned["new"]) == (1, "storage.snapshots_to_keep", None, 2)
    result = machines.apply("--override", "writes-go-on").data
    assert (result["restarted"], result["differences"]) == ([1], [planned])
    assert machines.apply().data["changed"] is False
    *_, last = [one for one in machines.raftctl("history", "-o", "json").data["items"] if one["recorded"]]
    assert (last["run"], last["outcome"], last["verified"]) == (result["run"], "done", True)


@pytest.mark.parametrize("machines", [1], indirect=True)
def test_diverged_copies_are_reconciled_with_both_revocations_and_the_timer(machines):
    def create(name):
        return machines.raftctl("token", "create", "read", name, "-o", "json").data["id"]

    def copy():
        return {file: file.read_text() for file in machines.directory.glob("*/tokens")}

    def check_out(files):
        for file, text in files.items():
            file.write_text(text)

    def valid():
        files = [*machines.directory.glob("*.token"), machines[1].config.with_name("backup.token")]
        return {file.stem for file in files if accepts(machines[1], file)}

    machines.describe()
    ann = create("ann")
    create("bob")
    theirs = copy()
    shop, old = create("shop"), create("old")
    machines.raftctl("token", "revoke", "ann")
    machines.apply("--package", "wheels", "--backups-on", "1")

    check_out(theirs)
    machines.raftctl("token", "revoke", "bob")
    hint = machines.apply(code=5).error["hint"]
    assert (f"token revoke {ann}" in hint, "--override" in hint) == (True, False)
    machines.raftctl("token", "revoke", ann)
    result = machines.apply(code=10).data
    assert (result["undecided"].keys(), result["left"], valid()) == ({shop, old}, {}, {"shop", "old", "backup"})
    machines.apply("--keep", shop, "--revoke", old)
    assert valid() == {"shop", "backup"}
    assert machines.apply("--keep", shop, "--revoke", old).data["changed"] is False


def test_a_dead_machine_is_replaced_with_three_commands_and_loses_its_timer(machines):
    machines.describe()
    machines.apply("--package", "wheels", "--repairs-on", "3")
    machines[3].switch_off()
    machines.until_leader(lambda status: status["replication"]["3"]["state"] != "replicate", "node 3 is missed")
    machines.add_machine(4)
    machines.raftctl("cluster", "new", machines.name, f"{machines.network}4")
    printed = machines.raftctl("cluster", "apply", "--package", "wheels", "--yes", code=10)
    assert "--repairs-on" in printed.stderr
    assert "election_timeout_min_ms" in machines[4].config.read_text()
    words = next(line.partition("raftctl ")[2] for line in printed.stdout.splitlines() if "replace-node" in line)
    machines.raftctl(*words.split(), "--yes", "--confirm", machines.name)
    assert machines.apply("--repairs-on", "4").data["applied"] == [1, 2, 4]
    assert [accepts(machines[1], machines[node].config.with_name("doctor-fix.token")) for node in (3, 4)] == [False, True]


@pytest.mark.parametrize("machines", [2], indirect=True)
@pytest.mark.parametrize("is_recorded", [True, False])
def test_a_colleague_disables_a_removed_machine_and_its_timer(machines, is_recorded):
    machines.describe()
    machines.apply("--package", "wheels", "--repairs-on", "2")
    tokens = machines.directory / "certs/tokens"
    older = tokens.read_text()
    machines.raftctl("member", "remove", "2", "--yes", "--confirm", machines.name)
    assert "# removed: node 2" in tokens.read_text()
    findings = machines.doctor("-o", "json").data["findings"]
    assert {"strangers", "lost-timers"} <= {one["rule"] for one in findings}
    machines.config.unlink()
    shutil.rmtree(machines.directory / "home/state")
    if not is_recorded:
        tokens.write_text(older)
    assert machines.apply().data["disabled"] == [2]
    assert (machines[2].answers(), any(machines[2].data.glob("log/*"))) == (False, True)
    assert not accepts(machines[1], machines[2].config.with_name("doctor-fix.token"))
    assert "# decommissioned: node 2" in machines[1].config.with_name("tokens").read_text()
    assert machines.apply().data["changed"] is False
    if is_recorded:  # the manual's way back into the cluster
        machines[2].start()
        machines.raftctl("member", "add", f"{machines.network}2", "--voter", "--yes")
        assert machines.apply().data["applied"] == [1, 2]
        assert "decommissioned" not in tokens.read_text() + machines[1].config.with_name("tokens").read_text()


def test_the_machine_of_a_rolled_back_replacement_waits_for_the_next_attempt(machines):
    machines.begin()
    machines.add_machine(4)
    machines.raftctl("cluster", "new", machines.name, f"{machines.network}4")
    machines.apply("--package", "wheels", "--backups-on", "4")
    here, url = machines.directory, f"https://{machines.network}4:9101"
    words = ["replace-node", "3", "--with", url, "--yes", "--confirm", machines.name]
    fault = partial(plant, here, here / "places", "replace/set_voters", "fails before", machines[4].data / "lock")
    rolled_back = forked.run(words, machines.environment(), fault)
    assert (rolled_back.returncode, "raftctl replace-node 3" in rolled_back.stderr) == (8, True)
    printed = machines.raftctl("cluster", "apply", "--yes").stdout
    assert (f"--with {url}" in printed, "# removed" in (here / "certs/tokens").read_text()) == (True, False)
    assert machines[4].systemctl("show", "UnitFileState", "raft-backup.timer")
    machines.raftctl(*words)
    assert machines.apply().data["disabled"] == [3]


@pytest.mark.parametrize("machines", [2], indirect=True)
def test_a_node_that_a_recovery_has_lost_is_not_taken_for_a_removed_one(machines):
    def on_survivor(*words):
        return subprocess.check_output(
            [machines[2].software, *words, "--config", machines[2].config], cwd=machines.directory
        )

    machines.begin()
    for node in machines:
        node.systemctl("stop")
    shutil.rmtree(machines[1].data)
    (machines.directory / "n2.json").write_bytes(on_survivor("inspect", "-o", "json"))
    machines.raftctl("recover", "plan", "n2.json", "--lost", "1=disk shredded", "--to", "plan.json")
    on_survivor("new-cluster", "--plan", "plan.json", "--confirm", machines.name)
    machines[2].start()
    machines.raftctl("kv", "put", "key", "value")
    machines.config.unlink()
    assert machines.apply().data["applied"] == [1, 2]


@pytest.mark.parametrize("version", ["0.5.0", "0.8.0"])  # the first and the last older release with `cluster apply`
def test_an_older_cluster_is_upgraded_only_once_its_services_have_stopped(machines, tmp_path, version):
    older, here = source_of(RELEASED[version], tmp_path), machines.directory
    write_wheels(here / "older", version=version, first=f"export PYTHONPATH={older}")

    def type_line(line, **variables):
        variables = machines.environment(**variables)
        done = subprocess.run(["sh", "-ec", line], cwd=here, env=variables, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr

    machines.replace_pip()
    machines.describe()
    type_line(f"{sys.executable} -m raftctl cluster apply --package older --backups-on 1 --yes", PYTHONPATH=str(older))
    with Load(machines, "load/") as load:
        load.more(50)
    assert "upgrade.md#older-releases" in machines.apply("--package", "wheels", code=5).stderr
    assert {node.status()["version"] for node in machines} == {version}

    stopping, applying, *_ = commands(sections("upgrade.md")["Older releases"])
    type_line(stopping.replace("10.0.0.", machines.network))
    result = machines.raftctl(*applying.split()[1:], "--yes", "-o", "json").data
    assert (result["applied"], result["formed"]) == ([1, 2, 3], False)
    assert {node.status()["version"] for node in machines} == {__version__}
    assert [missing(load, node) for node in machines] == [[], [], []]
    assert accepts(machines[1], machines[1].config.with_name("backup.token"))
