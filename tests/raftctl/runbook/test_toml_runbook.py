"""Runbooks that are files: what is valid, how errors are reported, and what a run of one does."""

from __future__ import annotations

import sys
from pathlib import Path

import httpx
import pytest

from raftctl.runbook.journal import read_runs
from raftctl.runbook.toml.format import parse
from raftctl.runbook.toml.runbook import FileParams, FileRunbook
from tests.messages import mentions
from tests.raftctl.maintenance_cluster import OperationsCluster

pytestmark = pytest.mark.usefixtures("clock")
CLUSTER = OperationsCluster
EXAMPLES = sorted((Path(__file__).parents[3] / "examples/runbooks").glob("*.toml"))
POINTS = 52
"""More than the run below has; a test says so if it grows."""
HEAD = 'name = "mine"\n'


@pytest.fixture
def book(tmp_path: Path):
    """Return a function that writes a file and returns its path."""

    def write(text: str) -> str:
        path = tmp_path / "book.toml"
        path.write_text(HEAD + text)
        return str(path)

    return write


def python(code: str) -> str:
    """A command line that runs a piece of Python; quoted twice, for TOML and for words."""
    return f"'''{sys.executable} -c \"{code}\"'''"


@pytest.mark.parametrize("path", EXAMPLES, ids=lambda path: path.stem)
def test_the_examples_are_good(raftctl, path: Path):
    assert "is valid" in raftctl(f"runbook validate {path}").out


@pytest.mark.parametrize(("driver", "role"), [("http", "admin"), ("manual", "operate")])
def test_the_role_of_a_restart_depends_on_the_driver_that_a_parameter_names(driver: str, role: str):
    text = HEAD + '[parameters.x]\n[[steps]]\ndo = "restart"\nnodes = "all"\ndriver = "{x}"'
    assert role == FileRunbook(FileParams(text=text, where="book.toml", values={"x": driver})).role


def test_there_are_three_examples():
    assert 3 == len(EXAMPLES)


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ('[[steps]]\ndo = "snapshot"\nnodez = "all"', "line 2: step 1 has an unknown key: nodez"),
        ('\n\n[[steps]]\ndo = "snapshot"', "line 4: step 1: snapshot needs nodes"),
        ('[[steps]]\ndo = "fly"', "line 3: step 1: unknown action 'fly'"),
        ('[[steps]]\ndo = "heartbeat"\n[[steps]]\ndo = "snapshot"', "line 4: step 2: snapshot needs nodes"),
        ('[[steps]]\ndo = "heartbeat"\nrun = "true"', "step 1: heartbeat does not accept run"),
        ('[[steps]]\ndo = "snapshot"\nnodes = "some"', "nodes = 'some'"),
        ('[[steps]]\ndo = "drain"\nnodes = [1, "n2"]', "nodes = 'n2'"),
        ('[[steps]]\ndo = "command"\nrun = "echo {who}"', "unknown parameter {who}"),
        ('[[steps]]\ndo = "command"\nrun = "echo \'"', "valid command"),
        ('[[steps]]\ndo = "wait"\nuntil = "tomorrow"', "until = 'tomorrow'"),
        ('[[steps]]\ndo = "wait"\nuntil = "up"', "whole cluster"),
        ('[[steps]]\ndo = "wait"\nuntil = "healthy"\ntime-limit = "soon"', "time-limit"),
        ("steps = []", "no steps"),
        ("", "line 1: the runbook has no steps"),
        ('[[steps]]\nnodes = "all"', "line 2: step 1 has no do"),
        ("[[steps]]\ndo = 7", "line 2: step 1, do: expected `str`, got `int`"),
        (
            '[parameters]\nunit = 7\n[[steps]]\ndo = "heartbeat"',
            "the runbook, parameters[...]: expected `object`, got `int`",
        ),
        ("[[steps]\n", "not TOML"),
        *[
            (f'[[steps]]\ndo = "command"\nnodes = "all"\nrun = "{run}"', f"line 5: step 1: run: {message}")
            for run, message in {
                "systemctl stop a && systemctl stop b": "&& needs a shell",
                "df -h > /tmp/df": "> needs a shell",
                "df -h 2>&1": "2>&1 needs a shell",
                "cat x | wc": "| needs a shell",
                "cd /srv; ls": "/srv; needs a shell",
                "ls a\\nls b": "the command has several lines",
            }.items()
        ],
        ('[[steps]]\ndo = "command"\nrun = "ssh n{node} true"', "unknown parameter {node}"),
        ('[[steps]]\ndo = "purge-log"\nnodes = "all"\nupto = "latest"', "line 5: step 1: upto = 'latest'"),
        ('[[steps]]\ndo = "purge-log"\nnodes = "all"\nupto = 0', "line 5: step 1: upto = '0'"),
        ('[[steps]]\ndo = "manual"\nsay = "x"\nuntil = "down"', "needs nodes"),
        ('[parameters.node]\n[[steps]]\ndo = "heartbeat"', "parameters.node "),
    ],
)
def test_an_error_is_reported_with_its_place(raftctl, book, text: str, why: str):
    ended = raftctl(f"runbook validate {book(text)} -o json", code=3)
    assert why in ended.error["message"]


@pytest.mark.parametrize(
    "run",
    [
        "sh -c 'a && b > c'",
        "ssh n{node} 'echo $HOME; ls'",
        "ssh n{node} echo $HOME",
        "curl http://h/?a=1&b=2",
        "find . -name x -exec rm y \\\\;",
        "awk '{{print $1}}' f",
        "awk '{{print}}' f",
        "pip install a>=1",
    ],
)
def test_a_command_that_needs_no_shell_of_ours_is_good(raftctl, book, run: str):
    raftctl(
        f"runbook validate {book(f'[[steps]]{chr(10)}do = {chr(34)}command{chr(34)}{chr(10)}nodes = {chr(34)}all{chr(34)}{chr(10)}run = {chr(34)}{run}{chr(34)}')}"
    )


@pytest.mark.parametrize(
    ("text", "given", "why"),
    [
        ('do = "purge-log"\nnodes = "all"\nupto = "{x}"', "x=latest", "line 8: step 2: upto = 'latest'"),
        ('do = "command"\nrun = "{x} a"', "x=no-such-program", "line 7: step 2: run: there is no program 'no-such-program'"),
        ('do = "command"\nrun = "true"\nundo = "{x} a"', "x=", "line 8: step 2: undo: the program has no name"),
        ('do = "restart"\nnodes = "all"\ndriver = "{x}"', "x=ftp", "line 8: step 2: there is no driver 'ftp'"),
        ('do = "restart"\nnodes = "all"\ndriver = "{x}"', "x=command", "line 8: step 2: the driver command needs"),
        ('do = "snapshot"\nnodes = "{x}"', "x=9", "step 2: '9'"),
    ],
)
def test_a_value_that_a_later_step_rejects_is_found_before_a_node_is_changed(cluster, raftctl, book, text, given, why):
    path = book(f'[parameters.x]\n[[steps]]\ndo = "heartbeat"\n[[steps]]\n{text}\n')
    error = raftctl(f"runbook run {path} --yes --set {given} -o json", code=3).error
    assert why in error["message"]
    assert [] == cluster.mutations


def test_a_driver_whose_commands_cannot_run_stops_no_node(cluster, raftctl):
    raftctl.config.write_text(
        raftctl.config.read_text()
        + '[contexts.demo.nodes.1]\ndriver = "command"\nwipe = "true"\nstop = "true && true"\nstart = "true"\n'
    )
    assert "stop of node 1: && needs a shell" in raftctl("rolling-restart --yes", code=3).err
    assert [] == cluster.mutations


def test_the_name_of_the_cluster_is_refused_as_a_driver(cluster, raftctl, book):
    path = book('[[steps]]\ndo = "restart"\nnodes = "all"\ndriver = "{cluster}"')
    assert mentions(raftctl(f"runbook run {path} --yes", code=3).err, "line 5", "driver")
    assert [] == cluster.mutations


def test_a_file_that_is_not_there(raftctl):
    error = raftctl("runbook validate never.toml -o json", code=13).error
    assert (error["code"], "never.toml" in error["message"]) == ("not_found_here", True)


def test_the_error_for_a_file_without_a_name_says_where_to_put_it(raftctl, tmp_path):
    nameless = tmp_path / "nameless.toml"
    nameless.write_text('[[steps]]\ndo = "heartbeat"\n')
    error = raftctl("runbook validate -o json", str(nameless), code=3).error
    assert mentions(error["message"], f"{nameless}, line 1", "no name")
    assert error["hint"] == 'put name = "…" before the first step'


def test_a_file_in_the_place_for_them_is_known_by_its_name(raftctl):
    directory = raftctl.config.parent / "runbooks"
    directory.mkdir()
    (directory / "nightly.toml").write_text(HEAD + 'about = "Each night."\n[[steps]]\ndo = "heartbeat"')
    assert "Each night." in raftctl("runbook list").out
    assert 1 == raftctl("runbook validate nightly -o json").data["steps"]


def test_each_step_is_done_on_each_of_its_nodes_the_leader_last(cluster, raftctl, book):
    path = book('[[steps]]\ndo = "snapshot"\nnodes = "all"\n[[steps]]\ndo = "purge-log"\nnodes = [2]\nupto = 60')
    data = raftctl(f"runbook run {path} --yes -o json").data
    assert ["1-snapshot-2", "1-snapshot-3", "1-snapshot-1", "2-purge-log-2"] == data["steps"]
    assert 60 == cluster.nodes[2]["purged"]["index"]


SNAPSHOT = '[[steps]]\ndo = "snapshot"\nnodes = "all"\n'
PURGE = '[[steps]]\ndo = "purge-log"\nnodes = [2]\nupto = 60\n'


@pytest.mark.parametrize(
    ("steps", "keeping", "purging"),
    [
        (SNAPSHOT + PURGE, [2], "nodes 1 and 3"),
        (PURGE + SNAPSHOT, [2], "nodes 1, 2 and 3"),
    ],
    ids=["before a purge", "after a purge"],
)
def test_an_automatic_purge_is_left_out_or_planned(cluster, raftctl, book, steps, keeping, purging):
    plan = raftctl(f"runbook run {book(steps)} --yes").err
    assert keeping == [node for _method, node, _path, body in cluster.mutations if body == {"keep_log": True}]
    assert f"automatic purge of {purging}" in plan


@pytest.mark.parametrize(("free_bytes", "code", "end"), [(2**30, 0, 60), (1000, 10, 50)])
def test_a_purge_takes_the_snapshot_that_it_needs_or_fails(cluster, raftctl, book, free_bytes, code, end):
    cluster.nodes[2]["free_bytes"] = free_bytes
    raftctl(f"runbook run {book(PURGE)} --yes", code=code)
    assert cluster.nodes[2]["purged"]["index"] == end


def test_the_plan_of_a_purge_names_a_follower_that_will_need_a_snapshot(cluster, raftctl, book):
    cluster.target(3)["matching"] = {"term": 2, "node_id": 1, "index": 55}
    assert "node 3 will need a snapshot" in raftctl(f"runbook run {book(PURGE.replace('[2]', '[1]'))} --dry-run").out


def test_the_hint_of_a_purge_without_a_snapshot_keeps_the_limit(cluster, raftctl, book):
    cluster.nodes[2] |= {"snapshot": None, "purged": None, "free_bytes": 1000}
    assert "purge-log --upto 60 --node 2 --snapshot" in raftctl(f"runbook run {book(PURGE)} --yes", code=5).err


def test_the_placeholder_node_in_upto_is_filled_for_each_node(cluster, raftctl, book):
    path = book('[[steps]]\ndo = "snapshot"\nnodes = "all"\n[[steps]]\ndo = "purge-log"\nnodes = [2, 3]\nupto = "{node}"')
    raftctl(f"runbook run {path} --yes")
    assert [2, 3] == [cluster.nodes[node]["purged"]["index"] for node in (2, 3)]


@pytest.mark.slow
def test_parameters_fill_templates(cluster, raftctl, book, tmp_path: Path):
    code = "import sys; open(sys.argv[1], 'w').write(sys.argv[2])"
    path = book(
        f'[parameters.where]\n[parameters.what]\ndefault = "x"\n[[steps]]\ndo = "command"\nnodes = [3]\n'
        f"run = '''{sys.executable} -c \"{code}\" {{where}} {{node}}-{{what}}-{{cluster}}'''"
    )
    raftctl(f"runbook run {path} --yes --set where={tmp_path}/out")
    assert "3-x-demo" == (tmp_path / "out").read_text()


@pytest.mark.parametrize(("more", "why"), [("", "needs --set where="), ("--set where=a --set b=c", "no such parameter")])
def test_a_parameter_that_is_missing_or_unknown(cluster, raftctl, book, more: str, why: str):
    path = book('[parameters.where]\n[[steps]]\ndo = "heartbeat"')
    assert why in raftctl(f"runbook run {path} --yes {more}", code=2).err


@pytest.mark.slow
def test_a_step_that_fails_has_the_steps_before_it_undone(cluster, raftctl, book, tmp_path: Path):
    path = book(
        f'[[steps]]\ndo = "command"\nrun = "touch {tmp_path}/there"\nundo = "rm {tmp_path}/there"\n'
        f'[[steps]]\ndo = "drain"\nnodes = [1]\n[[steps]]\ndo = "command"\nrun = {python("import sys; sys.exit(3)")}'
    )
    ended = raftctl(f"runbook run {path} --yes -o json", code=8)
    assert "exit status 3" in ended.error["message"]
    assert not (tmp_path / "there").exists()
    assert cluster.nodes[1]["runtime_config"]["enable_elect"] is True


@pytest.mark.slow
def test_a_rollback_ends_only_the_drains_of_its_run(cluster, raftctl, book):
    raftctl("drain 3 --yes")
    path = book('[[steps]]\ndo = "drain"\nnodes = [2, 3]\n[[steps]]\ndo = "command"\nrun = "false"')
    raftctl(f"runbook run {path} --yes", code=8)
    assert [cluster.nodes[node]["runtime_config"]["enable_elect"] for node in (2, 3)] == [True, False]


@pytest.mark.parametrize("action", ["restart", "snapshot"])
def test_the_plan_says_if_it_ends_a_drain(cluster, raftctl, book, action):
    cluster.nodes[3]["runtime_config"]["enable_elect"] = False
    path = book(f'[[steps]]\ndo = "{action}"\nnodes = "all"')
    assert ("ends the drain of node 3" in raftctl(f"runbook run {path} --dry-run").out) == (action == "restart")


def test_a_command_gets_the_login_that_was_exported_for_etcdctl(cluster, raftctl, book, monkeypatch):
    monkeypatch.setenv("ETCDCTL_PASSWORD", "plum")
    path = book('[[steps]]\ndo = "command"\nrun = "printenv ETCDCTL_PASSWORD"')
    raftctl(f"runbook run {path} --yes")


@pytest.mark.slow
def test_a_command_that_failed_with_nothing_to_undo_can_be_gone_on_with_or_given_up(cluster, raftctl, book, tmp_path: Path):
    path = book(f'[[steps]]\ndo = "command"\nrun = "ls {tmp_path}/there"')
    error = raftctl(f"runbook run {path} --yes -o json", code=9).error
    (run,) = read_runs()
    assert ("needs_attention", f"raftctl runs resume {run.run_id}" in error["hint"]) == (run.outcome, True)
    (tmp_path / "there").touch()
    raftctl(f"runs resume {run.run_id}")
    (run,) = read_runs()
    assert "done" == run.outcome


@pytest.mark.slow
def test_a_restart_of_all_takes_the_leader_last(cluster, raftctl, book):
    path = book('[[steps]]\ndo = "restart"\nnodes = "all"\n[[steps]]\ndo = "wait"\nuntil = "healthy"')
    raftctl(f"runbook run {path} --yes")
    assert [2, 2, 2] == cluster.starts()


@pytest.mark.slow
def test_two_steps_restart_the_same_node_twice(cluster, raftctl, book):
    path = book('[[steps]]\ndo = "restart"\nnodes = [2]\n' * 2)
    raftctl(f"runbook run {path} --yes")
    assert [1, 3, 1] == cluster.starts()


@pytest.mark.slow
@pytest.mark.parametrize("options", ["", "-o json", "--quiet"])
def test_an_imported_run_shows_its_commands_before_the_question(cluster, raftctl, screen, book, tmp_path, options):
    path = book('[[steps]]\ndo = "command"\nrun = "false --on-purpose"')
    raftctl(f"runbook run {path} --yes --confirm demo", code=9)
    [run] = read_runs()
    copy = run.path.rename(tmp_path / "copy.jsonl")
    _, shown = screen(f"runs resume {copy} {options}")
    before, question, _ = shown.partition("[y/N]")
    assert "the runbook runs: false --on-purpose" in before
    assert (bool(question), list(read_runs())) == (True, [])


@pytest.mark.slow
def test_a_resume_can_override_a_rule_of_a_trigger(cluster, raftctl, killer, book):
    path = book('[[steps]]\ndo = "transfer-leader"\nnodes = [2]\ntime-limit = "1s"')
    assert killer.kills(f"runbook run {path} --yes", "before trigger/transfer-leader")
    killer.again()
    cluster.down[2] = httpx.ReadTimeout("paused")
    (run,) = read_runs()
    resumed = raftctl(f"runs resume {run.run_id} --override all-healthy --override target-reachable", code=None)
    assert "/v1/trigger/transfer-leader" in cluster.paths, resumed.err


def test_a_dry_run_only_reads(cluster, raftctl, book):
    path = book('[[steps]]\ndo = "drain"\nnodes = "leader"\n[[steps]]\ndo = "elect"\nnodes = [2]')
    assert "drain on node 1" in raftctl(f"runbook run {path} --dry-run").out
    assert [] == cluster.mutations


def test_a_node_that_is_no_member_is_found_before_any_change(cluster, raftctl, book):
    path = book('[[steps]]\ndo = "snapshot"\nnodes = [1, 9]')
    assert f"{path}, line 2: step 1: '9'" in raftctl(f"runbook run {path} --yes", code=3).err
    assert [] == cluster.mutations


@pytest.mark.slow
@pytest.mark.parametrize("point", range(POINTS))
def test_a_run_that_died_is_finished_although_its_file_is_gone(cluster, killer, book, point: int):
    path = book(
        '[[steps]]\ndo = "drain"\nnodes = [1]\n[[steps]]\ndo = "restart"\nnodes = [1]\n'
        '[[steps]]\ndo = "undrain"\nnodes = [1]\n[[steps]]\ndo = "wait"\nuntil = "healthy"'
    )
    if not killer.kills(f"runbook run {path} --yes", point):
        assert point > POINTS - 12
    Path(path).unlink()
    if killer.end_with("resume", cluster) is None:
        return
    assert (2, True) == (cluster.nodes[1]["engine_starts"], cluster.nodes[1]["runtime_config"]["enable_elect"])


def test_the_words_of_the_documentation_are_those_that_are_known():
    text = (Path(__file__).parents[3] / "docs/runbooks.md").read_text()
    block = text.split("```toml\n# patch.toml")[1].split("```")[0]
    assert 4 == len(parse(block, "docs").steps)
