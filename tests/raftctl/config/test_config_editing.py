"""raftctl changes the user's configuration file: comments, order, links and permissions are
kept.
"""

from __future__ import annotations

import errno
import json
import os
import random
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest.mock import Mock

import msgspec
import pytest
import tomli
import tomlkit

from raftctl.config.editing import add_context, change_context, remove_context
from raftctl.config.file import ContextEntry, NodeEntry, read_config
from raftctl.config.known_clusters import KnownCluster, recall, remember
from raftctl.local_cluster import Sandbox
from tests.messages import mentions
from tests.ports import free_sandbox_port
from tests.raftctl.fake_cluster import url

USERS = """# Mine, do not touch.
current-context = 'orders'   # where I work

[contexts.orders]            # production
endpoints = [
  "http://10.0.0.1:9101",    # Ulm
  "http://10.0.0.2:9101",
]

# The one to play with.
[contexts.staging]
endpoints = ['http://127.0.0.1:9101']
"""


def names(raftctl):
    return raftctl("context list -o name").out.split()


def test_the_current_context_is_changed_and_nothing_else(raftctl):
    raftctl.config.write_text(USERS, "utf-8")
    raftctl("context use staging")
    assert USERS.replace("'orders'   #", "'staging'   #") == raftctl.config.read_text("utf-8")


def test_a_link_stays_and_what_it_leads_to_is_changed(raftctl, tmp_path):
    there = tmp_path / "dotfiles" / "raftctl.toml"
    there.parent.mkdir()
    there.write_text(USERS, "utf-8")
    there.chmod(0o640)
    raftctl.config.unlink()
    raftctl.config.symlink_to("dotfiles/raftctl.toml")
    raftctl("context use staging")
    assert (True, "staging") == (raftctl.config.is_symlink(), tomli.loads(there.read_text("utf-8"))["current-context"])
    assert 0o640 == there.stat().st_mode & 0o777
    assert ["raftctl.toml"] == [path.name for path in there.parent.iterdir()]


@pytest.mark.slow
def test_a_context_that_is_removed_leaves_the_comments_about_the_next_one(raftctl):
    raftctl.config.write_text(USERS, "utf-8")
    raftctl("context remove orders")
    text = raftctl.config.read_text("utf-8")
    assert text.startswith("# Mine, do not touch.\n")
    assert "# The one to play with.\n[contexts.staging]\n" in text
    assert "Ulm" not in text
    raftctl("context remove staging")
    assert [] == names(raftctl)


@pytest.mark.slow
@pytest.mark.parametrize(
    "form",
    [
        'contexts = {a = {endpoints = ["http://a"]}, b = {endpoints = "http://b"}}\n',
        '[contexts]\na = {endpoints = ["http://a"]}\nb = {endpoints = ["http://b"]}\n',
        'contexts.a.endpoints = ["http://a"]\ncontexts.b.endpoints = ["http://b"]\n',
        '[contexts."a"]\nendpoints = ["http://a"]\n[contexts.a.nodes.1]\ndriver = "http"\n[contexts.b]\nendpoints = ["http://b"]',
        'current_context = "a"\r\n[contexts.a]\r\nendpoints = ["http://a"]\r\n[contexts.b]\r\nendpoints = ["http://b"]\r\n',
    ],
)
def test_every_form_that_toml_has_can_be_changed(raftctl, form):
    raftctl.config.write_bytes(form.encode())
    raftctl("context use b")
    raftctl("context add c -e http://c --driver 2=manual --timeout 5m")
    assert ["a", "b", "c"] == names(raftctl)
    raftctl("context remove a")
    raftctl("context use c")
    shown = raftctl("context show -o json").data
    assert ("c", "5m", "manual") == (shown["name"], shown["timeout"], shown["nodes"]["2"]["driver"])
    assert raftctl.config.read_bytes().count(b"\r\n") in {0, raftctl.config.read_bytes().count(b"\n")}


def test_a_header_in_a_comment_is_not_taken_for_the_next_context(raftctl):
    raftctl.config.write_text("# [contexts.staging]\n" + USERS, "utf-8")
    remove_context("orders")
    text = raftctl.config.read_text("utf-8")
    assert text.startswith("# [contexts.staging]\n")
    assert "# The one to play with.\n[contexts.staging]\nendpoints" in text


def test_a_file_that_is_mounted_by_itself_is_written_over(raftctl, monkeypatch):
    raftctl.config.write_text(USERS, "utf-8")

    def busy(*_):
        raise OSError(errno.EBUSY, "Device or resource busy")

    monkeypatch.setattr(Path, "replace", busy)
    raftctl("context use staging")
    monkeypatch.undo()
    assert "staging" == tomli.loads(raftctl.config.read_text("utf-8"))["current-context"]
    assert [] == [path.name for path in raftctl.config.parent.iterdir() if path.name.startswith(".config-")]


@pytest.mark.slow
def test_any_changes_in_any_order_leave_a_file_that_means_what_was_asked_for(raftctl):
    """Seeded: contexts are added, chosen and removed at random, in a file with comments between all
    lines.
    """
    for seed in range(12):
        dice = random.Random(seed)
        raftctl.config.write_text(USERS, "utf-8")
        known, current = {"orders", "staging"}, "orders"
        for step in range(8):
            match dice.choice(["add", "use", "remove"]):
                case "add":
                    name = f"n{step}"
                    raftctl(f"context add {name} -e http://127.0.0.1:{9000 + step}")
                    known.add(name)
                    current = current or name
                case "use" if known:
                    current = dice.choice(sorted(known))
                    raftctl(f"context use {current}")
                case "remove" if known:
                    name = dice.choice(sorted(known))
                    raftctl(f"context remove {name}")
                    known.discard(name)
                    current = "" if name == current else current
                case _:
                    continue
            text = raftctl.config.read_text("utf-8")
            document = tomli.loads(text)
            assert (known, current) == (set(document.get("contexts", {})), document.get("current-context", "")), (seed, text)
            assert text.startswith("# Mine, do not touch.\n")
            assert text == tomlkit.dumps(tomlkit.parse(text))


def test_an_endpoint_beside_a_context_leaves_none_to_refresh(cluster, raftctl):
    stderr = raftctl("-c demo context refresh -e http://127.0.0.1:9101", code=2).err
    assert mentions(stderr, "--endpoint", "refresh")


@pytest.mark.slow
def test_contexts_that_are_added_at_once_are_all_kept(raftctl):
    names = [f"c{number}" for number in range(12)]
    with ThreadPoolExecutor(len(names)) as threads:
        list(threads.map(lambda name: add_context(name, ContextEntry(endpoints=("http://127.0.0.1:1",))), names))
    assert set(read_config().contexts) == {"demo", *names}


def test_use_names_a_variable_that_takes_precedence(raftctl, monkeypatch):
    assert raftctl("context use demo").err == ""
    monkeypatch.setenv("RAFTCTL_ENDPOINT", "http://127.0.0.1:1")
    assert "unset RAFTCTL_ENDPOINT" in raftctl("context use demo").err


def test_changes_of_one_context_at_once_are_all_kept(raftctl):
    def number(node):
        change_context("demo", lambda now: msgspec.structs.replace(now, nodes=now.nodes | {node: NodeEntry()}))

    with ThreadPoolExecutor(8) as threads:
        list(threads.map(number, range(1, 9)))
    assert len(read_config().contexts["demo"].nodes) == 8


@pytest.mark.slow
def test_clusters_that_processes_remember_at_once_are_all_kept(raftctl):
    names = [f"c{number}" for number in range(40)]
    program = "import sys; from raftctl.config.known_clusters import *; [remember(n, KnownCluster(n, n, {})) for n in sys.argv[1:]]"
    processes = [subprocess.Popen([sys.executable, "-c", program, *names[first::2]]) for first in range(2)]
    assert [process.wait() for process in processes] == [0, 0]
    assert [recall(name).id for name in names] == names


def test_two_commands_on_the_local_cluster_keep_each_others_processes(tmp_path, monkeypatch):
    one = Sandbox.create(tmp_path / "dev", 2, free_sandbox_port())
    other = Sandbox.load(tmp_path / "dev")
    monkeypatch.setattr(subprocess, "Popen", lambda *_words, **_options: Mock(pid=os.getpid()))
    one.start(1)
    other.start(2)
    assert [Sandbox.load(tmp_path / "dev").running(node) for node in (1, 2)] == [True, True]


def test_a_context_of_the_same_name_in_another_file_has_its_own_cluster(raftctl, tmp_path, monkeypatch):
    remember("demo", KnownCluster("a", "orders", {}))
    with monkeypatch.context() as other:
        other.setenv("RAFTCTL_CONFIG", str(tmp_path / "other.toml"))
        assert recall("demo") is None
        raftctl("context add demo -e n1:1")
    assert recall("demo").id == "a"


def test_a_cluster_that_version_0_2_remembered_counts_for_the_context_with_its_endpoints(cluster, raftctl, tmp_path):
    (tmp_path / "state").mkdir()
    file = tmp_path / "state" / "known-clusters.json"
    file.write_text(json.dumps({"demo": {"id": "d" * 32, "name": "orders", "nodes": {"http://n1:9101": 1}}}))
    assert recall("demo") is None
    file.write_text(json.dumps({"demo": {"id": "d" * 32, "name": "orders", "nodes": {url(1): 1}}}))
    assert "context use" in raftctl("kv put a 1", code=None).err
    raftctl("context use demo")
    raftctl("kv put a 1")


@pytest.mark.parametrize("endpoints", ["n1:1,n2:2", "n1:1;n2:2", "n1:1 n2:2", "n1:1, n2:2"])
def test_add_splits_endpoints_and_keeps_no_format_of_its_own_output(raftctl, endpoints):
    assert raftctl("context add new -o json -e", endpoints).data["endpoints"] == ["http://n1:1", "http://n2:2"]
    assert read_config().contexts["new"].output is None


def test_the_variable_gives_colour_in_a_pipe(cluster, raftctl, monkeypatch):
    monkeypatch.setenv("RAFTCTL_COLOR", "always")
    assert "\x1b[" in raftctl("status").out
