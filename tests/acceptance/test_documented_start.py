"""The README's first screen, the quick start and the page on scripting, run as a script runs them.

There is no terminal, and no command is repeated.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from raftctl.local_cluster import Sandbox
from tests.acceptance.cluster import DEADLINE_S, RAFT, ROOT
from tests.acceptance.pages import calm
from tests.ports import free_sandbox_port
from tests.samples import commands, comparing, sections

QUICKSTART, SCRIPTING = "quickstart.md", "scripting.md"
needs_jq = pytest.mark.skipif(not (shutil.which("jq") and shutil.which("curl")), reason="needs jq and curl")


class Script:
    """Runs lines in a shell. Only the ports and the timeouts of the local cluster differ from those on the pages."""

    def __init__(self, tool):
        self.port = free_sandbox_port()
        self._directory = tool.directory
        programs = tool.directory / "bin"
        programs.mkdir()
        (programs / "raftctl").write_text(f'#!/bin/sh\nexec "{sys.executable}" -m raftctl "$@"\n')
        (programs / "raftctl").chmod(0o755)
        Path(tool.directory, "examples").symlink_to(ROOT / "examples")
        self._environment = tool.environment(PATH=f"{programs}:{os.environ['PATH']}", NO_PROXY="*")

    def prepare_calm_cluster(self):
        """Write the files that `dev up` will find, so that leadership changes only when a command asks for it."""
        sandbox = Sandbox.create(Path(self._environment["RAFTCTL_DEV_DIR"]), 3, self.port)
        for settings in sandbox.directory.glob("*/node.toml"):
            calm(settings, RAFT)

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
    tool = make_cluster(1)
    tool.config.unlink()
    made = Script(tool)
    yield made
    made.run("raftctl dev down --purge", code=None)


@pytest.mark.essential
def test_the_first_screen_of_the_readme(script):
    first_screen = "".join((ROOT / "README.md").read_text("utf-8").splitlines(keepends=True)[:24])
    lines = [line for line in commands(first_screen) if line.startswith("raftctl ")]
    assert {"elect", "purge-log", "rejoin-node"} <= set(" ".join(lines).split())
    script.prepare_calm_cluster()
    script.run("set -e\n" + "\n".join(lines))
    assert [run["outcome"] for run in script.data("raftctl runs list")["items"]] == ["done"]


def test_the_readme_sets_up_three_machines_as_the_tested_page_does():
    tested = commands(sections("cluster.md")["A cluster on three machines"])
    assert commands(sections("../README.md")["On three machines"]) == tested


def test_the_quick_start(script):
    script.prepare_calm_cluster()
    script.follow(comparing(QUICKSTART, "Start a cluster"))
    script.follow(comparing(QUICKSTART, "Write and read"))
    script.follow(comparing(QUICKSTART, "Force an election"))
    pid = next(node["pid"] for node in script.data("raftctl dev status")["items"] if node["node"] == 2)
    script.follow(comparing(QUICKSTART, "Kill the leader"), {"raftctl health": 10}, {"PID": pid})
    script.follow(comparing(QUICKSTART, "Purge the log"))
    script.follow(comparing(QUICKSTART, "Rebuild a node"))
    assert script.run("raftctl kv get greeting").stdout.strip() == "again"
    script.follow(comparing(QUICKSTART, "Clean up"))


@needs_jq
def test_the_script_for_cron(script):
    script.prepare_calm_cluster()
    script.run("raftctl dev up")
    script.follow(comparing(SCRIPTING, "A complete script"))
    assert "no snapshot" not in script.run("examples/nightly.sh dev").stdout
    assert json.loads(script.run("examples/nightly.sh nowhere", code=3).stderr)["code"] == "config"
    (cron,) = (line for line in sections(SCRIPTING)["A complete script"].splitlines() if line.startswith("17 3 "))
    script.run(cron.partition("/opt/raft/bin/")[2].replace("orders", "dev"))


def test_the_json_documents(script):
    script.prepare_calm_cluster()
    script.run("raftctl dev up")
    refusal = "raftctl purge-log --upto 1200 --node 2 --yes -o json"
    assert script.follow(comparing(SCRIPTING, "Errors"), {refusal: 5}).stdout == ""
    assert script.follow(comparing(SCRIPTING, "Results")).stderr == ""
    script.follow(comparing(SCRIPTING, "The receipt of a rejoin"))
    for unconfirmed in ("purge-log --upto 1200 --snapshot --node 2", "rejoin-node 3 --yes"):
        assert json.loads(script.run(f"raftctl {unconfirmed} -o json", code=2).stderr)["code"] == "confirmation_needed"


@needs_jq
def test_the_samples_of_the_http_api(script):
    script.prepare_calm_cluster()
    script.run("raftctl dev up")
    script.run("raftctl trigger snapshot --all")
    leader = script.data("raftctl status")["leader"]
    urls = {node["node"]: node["management"] for node in script.data("raftctl dev status")["items"]}
    script.follow(comparing("http-api.md", "Requests"), words={"$NODE": urls[leader]})
    script.follow(comparing("http-api.md", "Replies"), words={"$NODE": urls[leader % 3 + 1]})
