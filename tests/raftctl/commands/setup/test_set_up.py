"""What needs no cluster: contexts, configuration, completion, version, the manual; and init and the
runtime configuration.
"""

from __future__ import annotations

import errno
import os
import socket
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import httpx
import pytest

from raftctl import local_cluster
from raftctl.commands.setup import dev
from raftctl.config.settings import Flags
from raftctl.deadline import Deadline
from raftctl.errors import CtlError
from raftctl.local_cluster import Sandbox, listens
from raftctl.session import Session
from scripts import generate_programs
from tests.messages import mentions
from tests.ports import free_sandbox_port
from tests.raftctl.fake_cluster import url


def cli_page():
    return next(text for path, text in generate_programs.pages().items() if path.name == "cli.md")


@pytest.mark.slow
def test_every_command_has_an_example():
    assert "raftctl rejoin-node 3 --dry-run" in cli_page()


@pytest.mark.slow
def test_an_installed_program_prints_the_reference_of_all_commands(raftctl):
    text = raftctl("help cli").out
    assert "### rejoin-node\n" in text
    assert cli_page().partition("### rejoin-node\n")[2].strip() in text


@pytest.mark.slow
def test_a_context_is_added_used_shown_and_removed(raftctl):
    raftctl("context add other -e http://10.0.0.1:9101 -e http://10.0.0.2:9101")
    raftctl("context use other")
    assert raftctl("context show -o json").data["endpoints"] == ["http://10.0.0.1:9101", "http://10.0.0.2:9101"]
    assert "endpoints: http://10.0.0.1:9101, http://10.0.0.2:9101\n" in raftctl("context show").out
    raftctl("context use demo")
    raftctl("context remove other --yes")
    assert "other" not in raftctl("context list -o name").out.split()


def test_an_invalid_output_format_is_reported_in_one_plain_sentence(raftctl):
    message = "Invalid value for '--output' / '-o': 'yaml' is not one of 'table', 'wide', 'json', 'jsonl', 'name'."
    assert message in raftctl("status -o yaml", code=2).err


def test_a_context_that_is_not_there_is_3_and_the_known_ones_are_named(raftctl):
    assert "demo" in raftctl("-c nowhere status", code=3).err


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish", "powershell"])
def test_a_completion_script_is_printed(raftctl, shell):
    assert "raftctl" in raftctl(f"completion {shell}").out


def test_the_path_of_the_configuration_is_printed(raftctl):
    assert raftctl("config path").out.strip() == str(raftctl.config)


def test_help_lists_every_command_under_its_heading(raftctl):
    out = raftctl("--help").out
    for word in ("Main", "Observe", "Operate", "Set-up", "rejoin-node", "member"):
        assert word in out


@pytest.mark.slow
@pytest.mark.parametrize("group", ["runs", "trigger", "explain member"])
def test_a_group_without_a_command_is_one_document_with_json_and_its_help_without(raftctl, group):
    error = raftctl(f"-o json {group}", code=2).error
    assert (error["code"], mentions(error["message"], f"raftctl {group}:", "missing")) == ("usage", True)
    assert raftctl(group, code=2).err.startswith(f"Usage: raftctl {group} ")


@pytest.fixture
def blank(cluster):
    """Nodes that are in no cluster yet."""
    nothing = {"configs": [], "learners": [], "nodes": {}, "log_id": None, "committed": False}
    for status in cluster.nodes.values():
        status |= {"bootstrap_state": "blank", "leader": None, "state": "follower", "membership": nothing, "cluster_id": ""}
    return cluster


def test_init_names_all_endpoints_as_members(blank, cluster, raftctl):
    raftctl("init")
    ((_, _, path, body),) = cluster.mutations
    assert (path, sorted(body["members"])) == ("/v1/init", ["1", "2", "3"])


@pytest.mark.parametrize("options", ["", "--yes", "--dry-run"])
def test_init_of_another_cluster_than_the_one_named_is_refused(cluster, raftctl, options):
    for node, status in cluster.nodes.items():
        status |= {"bootstrap_state": "blank", "leader": None, "state": "follower", "node_id": node}
    error = raftctl(f"init {options} --confirm wrong -o json", code=5).error
    assert ("confirmation_mismatch", True) == (error["code"], "cluster 'demo'" in error["message"])
    assert [] == cluster.mutations
    raftctl("init --yes --confirm demo")
    assert ["/v1/init"] == cluster.paths


@pytest.mark.parametrize("first", ["version", "context use demo"])
@pytest.mark.parametrize("options", ["", "-e 127.0.0.1:9101,127.0.0.1:9102,127.0.0.1:9103"])
def test_init_asks_before_it_replaces_a_known_cluster(cluster, raftctl, request, first, options):
    raftctl("status")
    request.getfixturevalue("blank")
    raftctl(first)
    assert raftctl(f"init {options} -o json", code=2).error["code"] == "confirmation_needed"
    assert cluster.mutations == []
    assert "first-cluster" in raftctl(f"init {options} --yes").err
    assert cluster.paths == ["/v1/init"]


def test_an_init_of_a_cluster_that_is_formed_changes_nothing(cluster, raftctl):
    assert raftctl("init -o json").data["changed"] is False
    assert "cluster demo is already formed by nodes 1, 2 and 3" in raftctl("init").out
    assert [] == cluster.mutations


def test_two_machines_with_the_same_id_form_no_cluster_and_both_addresses_are_named(blank, cluster, raftctl):
    blank.nodes[3].update(node_id=2)
    error = raftctl("init -o json", code=5).error
    assert mentions(error["message"], "http://127.0.0.1:9103", "second node 2", "http://127.0.0.1:9102")
    assert "node_id = 3" in error["hint"]
    assert [] == cluster.mutations
    fix = raftctl("doctor -o json", code=11).data["findings"][0]["fix"]
    assert fix.startswith("http://127.0.0.1:9103: stop the node, correct its settings")
    assert fix.endswith("raftctl init")
    rows = raftctl("status -o json").data["nodes"]
    assert [1, 2, None] == [row["node_id"] for row in rows]
    assert "as a second node 2, besides http://127.0.0.1:9102" in raftctl("status").out


def test_nodes_that_are_set_up_for_different_clusters_form_none(blank, cluster, raftctl):
    blank.nodes[3].update(cluster="orders")
    error = raftctl("init -o json", code=5).error
    assert mentions(error["message"], "http://127.0.0.1:9103", "'orders'")
    assert [] == cluster.mutations


def test_a_member_that_is_named_twice_forms_no_cluster(blank, cluster, raftctl):
    raftctl("init --member 1=h:1,http://h:2 --member 1=h:3,http://h:4", code=2)
    assert [] == cluster.mutations


def test_init_without_all_of_them_is_refused(cluster, raftctl):
    cluster.down[3] = httpx.ConnectError("[Errno 111] Connection refused")
    assert "http://127.0.0.1:9103" in raftctl("init", code=4).err
    assert [] == cluster.mutations


def test_an_abort_goes_to_a_node_that_is_prepared(blank, cluster, raftctl):
    blank.nodes[3].update(bootstrap_state="prepared")
    raftctl("init --abort")
    assert [("POST", 3, "/v1/init", {"abort": True})] == cluster.mutations


@pytest.mark.slow
@pytest.mark.parametrize(("afterwards", "code"), [("blank", 0), ("prepared", 7), ("started", 7)])
def test_an_abort_whose_reply_is_lost_succeeds_only_if_the_node_is_blank(blank, cluster, raftctl, afterwards, code):
    def reply_is_lost(request):
        blank.nodes[3].update(bootstrap_state=afterwards)
        raise httpx.ReadError("connection reset", request=request)

    blank.nodes[3].update(bootstrap_state="prepared")
    cluster.answers("/v1/init", reply_is_lost)
    assert ("discarded" in raftctl("init --abort", code=code).out) == (code == 0)


def test_a_timer_is_switched(cluster, raftctl):
    raftctl("runtime-config set enable_elect=off --node 2 --yes")
    assert cluster.nodes[2]["runtime_config"]["enable_elect"] is False
    raftctl("runtime-config set enable_elect=on --node 2")
    assert cluster.nodes[2]["runtime_config"]["enable_elect"] is True


def test_a_node_that_does_not_report_its_timers_is_a_row_and_a_warning(cluster, raftctl):
    cluster.down[3] = httpx.ReadTimeout("paused")
    document = raftctl("runtime-config get -o json").document
    last = document["data"]["items"][-1]
    assert (3, None) == (last["node"], last["enable_tick"])
    assert "no answer in 1 s" in last["error"]
    (warning,) = document["warnings"]
    assert mentions(warning, "node 3", "http://127.0.0.1:9103/v1/status", "1 s")
    shown = raftctl("runtime-config get")
    assert [["3", "-", "-", "-", "-"]] == [row.split()[:5] for row in shown.out.splitlines() if row.startswith("   3")]
    assert "warning: node 3 did not answer" in shown.err


@pytest.mark.parametrize("word", ["enable_elect", "enable_elect=maybe", "gravity=off"])
def test_a_timer_that_there_is_not_is_2(cluster, raftctl, word):
    raftctl(f"runtime-config set {word} --yes", code=2)
    assert [] == cluster.mutations


def test_the_output_of_a_context_is_the_default_where_none_is_asked_for(raftctl):
    raftctl.config.write_text(raftctl.config.read_text("utf-8") + 'output = "json"\n', "utf-8")
    assert raftctl("version").document["kind"] == "version"
    assert raftctl("version -o table").out.startswith("raftctl ")


@pytest.mark.parametrize("line", ["--version", "--version status"])
def test_the_version_is_an_option_too(raftctl, line):
    assert raftctl("version").out == raftctl(line).out


@pytest.mark.slow
def test_the_option_for_the_version_obeys_the_others(raftctl):
    assert "version" == raftctl("--version -o json").document["kind"]
    assert raftctl("-o name --version").out == raftctl("version -o name").out


# -- the sandbox, without its processes ------------------------------------------------------------


@pytest.mark.parametrize("where", ["file", "file/below"])
def test_a_place_where_no_sandbox_can_be_is_named(raftctl, tmp_path, where):
    (tmp_path / "file").write_text("not a directory")
    error = raftctl(f"dev up --base-port {free_sandbox_port()} -o json --dir", str(tmp_path / where), code=3).error
    assert (error["code"], f"{tmp_path / where}: " in error["message"]) == ("config", True)
    assert error["hint"] == "choose another --dir"


@pytest.mark.parametrize(
    ("running", "message"),
    [
        (set(), "started 3 nodes in"),
        ({1}, "started nodes 2 and 3 (the others were running) in"),
        ({1, 2, 3}, "all nodes were already running in"),
    ],
)
def test_dev_up_counts_what_it_started(cluster, raftctl, monkeypatch, tmp_path, running, message):
    def start(_: Sandbox, number: int) -> bool:
        return number not in running

    monkeypatch.setattr(Sandbox, "check_ports", lambda *_: None)
    monkeypatch.setattr(Sandbox, "start", start)
    monkeypatch.setattr(dev, "_wait_until_healthy", lambda session, _: session.client.observe())
    assert message in raftctl("dev up --dir", str(tmp_path / "sandbox")).err


def test_dev_up_restarts_as_many_nodes_as_the_cluster_has(cluster, raftctl, monkeypatch, tmp_path):
    monkeypatch.setattr(Sandbox, "check_ports", lambda *_: None)
    monkeypatch.setattr(Sandbox, "start", lambda *_: True)
    monkeypatch.setattr(dev, "_wait_until_healthy", lambda session, _: session.client.observe())
    up = f"dev up --dir {tmp_path / 'sandbox'}"
    raftctl(f"{up} --nodes 5")
    assert "leave out --nodes" in raftctl(f"{up} --nodes 3", code=3).err
    assert "started 5 nodes" in raftctl(up).err


def test_a_variable_may_name_the_context_that_is_made_and_no_unknown_one(cluster, raftctl, monkeypatch, tmp_path):
    started = []
    monkeypatch.setattr(Sandbox, "check_ports", lambda *_: None)
    monkeypatch.setattr(Sandbox, "start", lambda _, number: started.append(number) or True)
    monkeypatch.setattr(dev, "_wait_until_healthy", lambda session, _: session.client.observe())
    raftctl.config.unlink()
    monkeypatch.setenv("RAFTCTL_CONTEXT", "prod")
    assert "context 'prod'" in raftctl("dev up --dir", str(tmp_path / "sandbox"), code=3).err
    assert [] == started
    monkeypatch.setenv("RAFTCTL_CONTEXT", "dev")
    raftctl("dev up --dir", str(tmp_path / "sandbox"))
    assert [1, 2, 3] == started


def test_a_processlistens_where_it_has_the_socket():
    """Nodes of another local cluster may answer at the same addresses."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        assert (True, False) == (listens(os.getpid(), port), listens(os.getppid(), port))
    assert not listens(os.getpid(), port)


def test_dev_up_does_not_wait_for_a_failed_node_and_says_how_to_start_it_anew(cluster, raftctl, monkeypatch, tmp_path):
    cluster.nodes[2].update(state="shutdown", fatal="no space left")
    monkeypatch.setattr(Deadline, "again", lambda *_, **__: pytest.fail("it waits"))
    sandbox = SimpleNamespace(
        dir_option=None,
        endpoints=[url(node) for node in (1, 2, 3)],
        check_alive=lambda: None,
        state=SimpleNamespace(nodes={1: 0, 2: 0, 3: 0}),
        client_files=None,
        log_path=lambda node: tmp_path / f"n{node}" / "node.log",
    )
    with pytest.raises(CtlError) as caught:
        dev._wait_until_healthy(Session(Flags()), sandbox)
    assert mentions(caught.value.hint, f"{tmp_path}/n2/node.log", "raftctl dev down", "raftctl dev up")
    cluster.nodes[2].update(state="follower", fatal=None, alarms=[{"code": "older_copy", "detail": "d"}])
    sandbox.directory = tmp_path
    monkeypatch.setattr(Deadline, "again", lambda *_, **__: False)
    with pytest.raises(CtlError) as caught:
        dev._wait_until_healthy(Session(Flags()), sandbox)
    assert "raftctl doctor -c dev" in caught.value.hint


@pytest.mark.slow
def test_a_sandbox_that_cannot_be_removed_wholly_says_what_remains_and_can_be_purged_again(raftctl, monkeypatch, tmp_path):
    directory = tmp_path / "dev"
    Sandbox.create(directory, 2, free_sandbox_port())
    mounted = directory / "n1" / "data"
    (mounted / "log").mkdir(parents=True)
    rmdir = Path.rmdir

    def busy(path: Path) -> None:
        if path == mounted:
            raise OSError(errno.EBUSY, os.strerror(errno.EBUSY))
        rmdir(path)

    with monkeypatch.context() as meanwhile:
        meanwhile.setattr(Path, "rmdir", busy)
        stderr = raftctl("dev down --purge", code=3).err
    assert mentions(stderr, "stopped", directory, f"{mounted}: Device or resource busy")
    assert mentions(stderr, "hint:", "mounted")
    assert ["n1", "sandbox.json"] == sorted(path.name for path in directory.iterdir())
    raftctl("dev down --purge")
    assert not directory.exists()


@pytest.mark.slow
def test_a_node_that_had_to_be_killed_is_not_simply_stopped(raftctl, monkeypatch, tmp_path):
    waits_s, poll = iter([0.0, 60.0]), local_cluster.poll  # after SIGTERM, after SIGKILL
    monkeypatch.setattr(local_cluster, "poll", lambda _seconds, every_s: poll(next(waits_s), every_s=every_s))
    sandbox = Sandbox.create(tmp_path / "dev", 1, free_sandbox_port())
    deaf = "import signal; signal.signal(signal.SIGTERM, signal.SIG_IGN); print(flush=True); signal.pause()"
    with subprocess.Popen([sys.executable, "-c", deaf], stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        node = sandbox.state.nodes[1]
        node.pid, node.began = process.pid, local_cluster._began(process.pid)
        sandbox._save()
        assert mentions(raftctl(f"dev down --dir {sandbox.directory}").err, "node 1", "killed")


def test_a_start_writes_the_files_of_a_deleted_node_again_and_keeps_edited_ones(monkeypatch, tmp_path):
    monkeypatch.setattr(Sandbox, "check_ports", lambda *_: None)
    monkeypatch.setattr(subprocess, "Popen", lambda *_, **__: local_cluster.NodeProcess("", ""))
    sandbox = Sandbox.create(tmp_path / "dev", 2, 9101)
    deleted, edited = sorted(sandbox.directory.glob("*/node.toml"))
    text = deleted.read_text()
    deleted.unlink()
    deleted.parent.rmdir()
    edited.write_text("# edited")
    assert (sandbox.start(1), sandbox.start(2)) == (True, True)
    assert (deleted.read_text(), edited.read_text()) == (text, "# edited")


def test_stopping_a_local_cluster_that_is_not_there_is_done(raftctl, tmp_path):
    assert "no local cluster" in raftctl(f"dev down --dir {tmp_path / 'none'}").out


@pytest.fixture
def sandbox(raftctl, monkeypatch, tmp_path):
    """Two nodes that look as if they ran."""
    monkeypatch.setattr(Sandbox, "check_ports", lambda *_: None)
    made = Sandbox.create(tmp_path / "sandbox", 2, 9101)
    monkeypatch.setattr(Sandbox, "running", lambda *_: True)
    return made


@pytest.mark.slow
def test_a_dry_run_of_dev_down_says_what_it_would_remove(raftctl, sandbox):
    line = f"dev down --dir {sandbox.directory} --purge --dry-run"
    output = raftctl(line).out
    assert "would stop nodes 1 and 2\n" in output
    assert f"would remove {sandbox.directory} with all data of its nodes" in output
    assert ([1, 2], str(sandbox.directory)) == tuple(raftctl(f"{line} -o json").data[name] for name in ("stop", "remove"))
    assert sandbox.directory.exists()


def test_a_dry_run_of_dev_down_without_purge_speaks_of_no_removal(raftctl, sandbox):
    assert "remove" not in raftctl(f"dev down --dir {sandbox.directory} --dry-run").out


# -- times -----------------------------------------------------------------------------------------


@pytest.mark.parametrize("line", ["version", "status", "health", "kv list", "heartbeat", "runs list"])
@pytest.mark.parametrize(
    ("option", "time"),
    [(option, time) for option in ("--timeout", "--request-timeout") for time in ("abc", "-1s", "5 parsecs", "")]
    + [("--request-timeout", time) for time in ("0", "0ms", "0.0s")],
)
def test_a_time_that_is_none_is_2_whether_it_is_needed_or_not(cluster, raftctl, line, option, time):
    assert f"{option}" in raftctl(line, f"{option}={time}", code=2).err
    assert [] == cluster.requests


@pytest.mark.parametrize("line", ["status --watch --interval", "top --count 1 --interval", "watch --count 1 --for"])
def test_no_time_between_two_polls_or_for_watching_is_2(cluster, raftctl, monkeypatch, line):
    monkeypatch.setattr("time.sleep", lambda _: pytest.fail("it goes on"))
    assert "than zero" in raftctl(f"{line} 0s", code=2).err


@pytest.mark.parametrize("time", ["0", "0s"])
def test_no_time_for_an_effect_is_one_poll(cluster, raftctl, clock, monkeypatch, time):
    monkeypatch.setattr(clock, "sleep", lambda _: pytest.fail("it waits"))
    raftctl(f"health --wait --timeout {time}")


def test_a_time_in_the_environment_or_a_context_is_no_better(cluster, raftctl, monkeypatch):
    raftctl.config.write_text(raftctl.config.read_text("utf-8") + 'timeout = "soon"\n', "utf-8")
    assert f"{raftctl.config}: contexts.demo.timeout: 'soon'" in raftctl("health --wait", code=3).err
    monkeypatch.setenv("RAFTCTL_CONTEXT", "")
    raftctl.config.write_text(raftctl.config.read_text("utf-8").replace('"soon"', "300"), "utf-8")
    monkeypatch.setenv("RAFTCTL_TIMEOUT", "abc")
    assert "RAFTCTL_TIMEOUT: 'abc'" in raftctl("health --wait", code=3).err
    assert [] == cluster.requests


def test_a_client_of_known_endpoints_needs_no_context(cluster, raftctl):
    """`dev up` waits for its nodes before there is a context for them."""
    raftctl.config.unlink()
    client = Session(Flags()).client_of([url(1)])
    assert client.observe().leader is not None
    client.close()


def test_the_credentials_of_another_cluster_are_no_business_of_the_local_one(cluster, raftctl, tmp_path):
    """The current context may be the one of production, with a token and over TLS."""
    (tmp_path / "token").write_text("s3cret", "ascii")
    endpoint = 'endpoints = ["https://10.0.0.1:9101"]\ntoken-file = "token"\n'
    raftctl.config.write_text(f'current-context = "orders"\n[contexts.orders]\n{endpoint}', "utf-8")
    sandbox = SimpleNamespace(
        endpoints=[url(1)], check_alive=lambda: None, is_listening=bool, state=SimpleNamespace(nodes=[1]), client_files=None
    )
    assert dev._wait_until_healthy(Session(Flags()), sandbox).leader is not None
    assert [] == [headers["authorization"] for headers in cluster.headers if "authorization" in headers]


def test_exit_of_a_local_node_quotes_no_earlier_start(tmp_path):
    sandbox = Sandbox.create(tmp_path / "dev", 1, free_sandbox_port())
    sandbox.log_path(1).write_text("an earlier error\nthe last error\n")
    with pytest.raises(CtlError, match="exited: the last error"):
        sandbox.check_alive()
