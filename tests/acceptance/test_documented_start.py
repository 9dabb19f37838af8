"""The README's commands, the quick start and the page on scripting, run as a script runs them.

Only the README is also typed on a terminal. No command is repeated.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from raft_engine.storage.files import Files
from raft_engine.storage.log.checks import segment_paths
from tests.acceptance.cluster import DEADLINE_S, ROOT
from tests.acceptance.pages import at_a_terminal, prepare_calm_sandbox
from tests.ports import free_sandbox_port
from tests.samples import commands, comparing, sections

QUICKSTART, SCRIPTING = "quickstart.md", "scripting.md"
needs_jq = pytest.mark.skipif(not (shutil.which("jq") and shutil.which("curl")), reason="needs jq and curl")


class Script:
    """Runs lines in a shell. Only the ports and the timeouts of the local cluster differ from those on the pages."""

    def __init__(self, tool):
        self.tool = tool
        self.port = free_sandbox_port()
        self._directory = tool.directory
        programs = tool.directory / "bin"
        programs.mkdir()
        (programs / "raftctl").write_text(f'#!/bin/sh\nexec "{sys.executable}" -m raftctl "$@"\n')
        (programs / "raftctl").chmod(0o755)
        Path(tool.directory, "examples").symlink_to(ROOT / "examples")
        self._environment = tool.environment(PATH=f"{programs}:{os.environ['PATH']}", NO_PROXY="*")

    def run(self, command, code=0):
        line = command.replace("raftctl dev up", f"raftctl dev up --base-port {self.port}")
        ran = subprocess.run(
            ["sh", "-c", line],
            cwd=self._directory,
            env=self._environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=4 * DEADLINE_S,
            check=False,
        )
        assert code in {None, ran.returncode}, f"{line} exited with {ran.returncode}:\n{ran.stdout}{ran.stderr}"
        return ran

    def data(self, command):
        return json.loads(self.run(f"{command} -o json").stdout)["data"]

    def follow(self, comparison, codes=None, words=None):
        """Run the commands of a section, and compare its samples. `codes` has the exit codes that are not 0."""
        with comparison as section:
            for command in commands(section.text):
                line = command
                for example, real in (words or {}).items():
                    line = line.replace(example, str(real))
                ran = self.run(line, (codes or {}).get(command, 0))
                section.compare(command, ran.stdout, ran.stderr)
        return ran


@pytest.fixture
def script(make_cluster):
    tool = make_cluster(1, name="dev")
    tool.config.unlink()
    made = Script(tool)
    prepare_calm_sandbox(tool, made.port)
    yield made
    made.run("raftctl dev down --purge", code=None)


@pytest.mark.parametrize("has_terminal", [pytest.param(True, marks=pytest.mark.slow), False])
def test_the_three_main_commands_of_the_readme(script, has_terminal):
    section = sections("../README.md")["On your computer"]
    up, *lines = (line for line in commands(section) if line.startswith("raftctl "))
    (confirmation,) = re.findall(r"`(--.*?)`", section)
    script.run(up)
    leader = script.data("raftctl status")["leader"]
    for line in lines:
        if has_terminal:
            ran, screen = at_a_terminal(script.tool, line)
            assert ran.code == 0, screen
        else:
            script.run(f"{line} {confirmation}")
        status = script.data("raftctl status")
        assert "elect" not in line or status["leader"] != leader
        assert "purge-log" not in line or any(node["status"]["purged"] for node in status["nodes"])
    assert [run["outcome"] for run in script.data("raftctl runs list")["items"]] == ["done"]


@pytest.mark.slow
def test_the_readme_sets_up_three_machines_as_the_tested_page_does():
    tested = commands(sections("cluster.md")["A cluster on three machines"])
    assert commands(sections("../README.md")["On three machines"]) == tested


@pytest.mark.full
@needs_jq
def test_the_readme_follows_an_expiring_key_and_takes_a_lock(script):
    script.run("raftctl dev up")
    # The watch must see both changes even if it starts after the key has expired.
    words = {"9101": script.port, "--ttl 10s": "--ttl 2s", "--for 15s": "--after 1 --count 2"}
    lines = commands(sections("../README.md")["Keys, watches and locks"])
    printed = [script.run(re.sub("|".join(words), lambda found: str(words[found[0]]), line)).stdout for line in lines]
    assert "blue" in printed
    assert re.search(r"put +web/1 .*\n.*delete +web/1", "".join(printed))


@pytest.mark.slow
def test_the_quick_start(script):
    script.follow(comparing(QUICKSTART, "Start a cluster"))
    script.follow(comparing(QUICKSTART, "Write and read"))
    script.follow(comparing(QUICKSTART, "Force an election"))
    script.follow(comparing(QUICKSTART, "Stop the leader"), {"raftctl health": 10})
    script.follow(comparing(QUICKSTART, "Purge the log"))
    script.follow(comparing(QUICKSTART, "Rebuild a node"))
    directory = script.data("raftctl dev status")["directory"]
    segments = segment_paths(Path(directory, "n1/data/log"), Files()).values()
    assert (
        script.data("raftctl status")["nodes"][0]["status"]["log_bytes"] == sum(one.stat().st_size for one in segments) > 0
    )
    script.run("raftctl dev stop 3")
    script.run("raftctl trigger allow-next-revert --to 3 --yes --confirm dev")
    shutil.rmtree(Path(directory, "n3/data"))
    script.run("raftctl dev start 3")
    script.run("raftctl health --wait")
    script.run("raftctl verify")
    assert script.run("raftctl kv get greeting").stdout.strip() == "again"
    script.follow(comparing(QUICKSTART, "Clean up"))


@pytest.mark.full
@pytest.mark.parametrize("start", ["", "raftctl dev start 3", "raftctl dev up"])
def test_a_damaged_node_of_the_quick_start_is_rebuilt(script, start):
    directory = script.data("raftctl dev up")["directory"]
    script.run("raftctl kv put greeting hello")
    script.run("raftctl purge-log --upto snapshot --snapshot --all --yes")
    script.run("raftctl dev stop 3")
    (database,) = Path(directory).glob("n3/data/sm/*.db")
    with database.open("r+b") as file:
        file.write(b"x" * 5000)
    if start:
        assert "raftctl doctor" in script.run(start, code=7 if start.endswith("up") else 0).stderr
        assert "raftctl rejoin-node 3" in script.run("raftctl doctor", code=None).stdout
    script.run("raftctl trigger elect --pre-vote --yes", code=None)  # node 3 may have led, and the timeouts are long
    assert script.data("raftctl rejoin-node 3 --yes --confirm dev")["proof"]["equal"]


@pytest.mark.full
@needs_jq
def test_the_script_for_cron(script):
    script.run("raftctl dev up")
    script.follow(comparing(SCRIPTING, "A complete script"))
    assert "purged up to" in script.run("examples/nightly.sh dev").stdout
    assert json.loads(script.run("examples/nightly.sh nowhere", code=3).stderr)["code"] == "config"
    (cron,) = (line for line in sections(SCRIPTING)["A complete script"].splitlines() if line.startswith("17 3 "))
    line = cron.split(maxsplit=5)[5].replace("/usr/local/bin/", "").replace("orders", "dev")
    assert script.run(f"({line}) 2>&1").stdout == ""
    script.run("raftctl dev stop 3")
    mail = script.run(line).stdout
    assert mail.startswith("exit code 10")
    assert "node 3 does not answer" in mail


@pytest.mark.full
def test_the_json_documents(script):
    script.run("raftctl dev up")
    refusal = "raftctl purge-log --upto 1200 --node 2 --no-snapshot --yes -o json"
    assert script.follow(comparing("json.md", "Errors"), {refusal: 5}).stdout == ""
    assert script.follow(comparing("json.md", "Results")).stderr == ""
    script.follow(comparing("json.md", "The receipt of a rejoin"))
    for unconfirmed in ("purge-log --upto 1200 --node 2", "rejoin-node 3 --yes"):
        assert json.loads(script.run(f"raftctl {unconfirmed} -o json", code=2).stderr)["code"] == "confirmation_needed"


@pytest.mark.full
@needs_jq
def test_the_fields_of_status(script):
    section = sections("json.md")["The result of status"]
    fields = [field for cell in re.findall(r"^\| (`.*?) \|", section, re.MULTILINE) for field in re.findall("`(.*?)`", cell)]
    assert "nodes[].status.applied.index" in fields
    script.run("raftctl dev up && raftctl purge-log --upto snapshot --all --yes")
    status = script.data("raftctl status")
    for field in fields:
        values = [status]
        for name in field.split("."):
            values = (
                [item for one in values for item in one[name[:-2]]] if name.endswith("[]") else [one[name] for one in values]
            )
        assert values, field
    (applied,) = commands(section)
    upto = int(script.run(applied).stdout)
    assert script.data(f"raftctl purge-log --upto {upto} --node 2 --strict --yes")["effective"]["upto"] == upto


@pytest.mark.full
@needs_jq
def test_the_samples_of_the_http_api(script):
    script.run("raftctl dev up")
    script.run("raftctl trigger snapshot --all")
    leader = script.data("raftctl status")["leader"]
    urls = {node["node"]: node["management"] for node in script.data("raftctl dev status")["items"]}
    script.follow(comparing("http-api.md", "Requests"), words={"$NODE": urls[leader]})
    script.follow(comparing("http-api.md", "Replies"), words={"$NODE": urls[leader % 3 + 1]})
