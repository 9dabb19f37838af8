"""--all-contexts: one line a cluster, worst first, each with the credentials of its own context."""

from __future__ import annotations

import httpx
import pytest

from tests.raftctl.fake_cluster import url

REFUSED = httpx.ConnectError("refused")


@pytest.fixture
def contexts(raftctl):
    """`demo`, `twin` with the same nodes, and `gone`, whose node is not running."""
    endpoints = ", ".join(f'"{url(node)}"' for node in (1, 2, 3))
    with raftctl.config.open("a") as file:
        file.write(f'[contexts.twin]\nendpoints = [{endpoints}]\n[contexts.gone]\nendpoints = ["{url(4)}"]\n')
    return raftctl


@pytest.mark.parametrize("command", ["status", "health", "doctor"])
def test_the_worst_cluster_comes_first_and_decides(contexts, cluster, command):
    cluster.down[4] = REFUSED
    clusters = contexts(f"{command} --all-contexts -o json", code=4).data["clusters"]
    assert [one["context"] for one in clusters] == ["gone", "demo", "twin"]
    assert clusters[0]["condition"] == "unreachable"
    assert clusters[1]["cluster"] == "demo"


def test_a_table_names_the_first_problem(contexts, cluster):
    cluster.down |= dict.fromkeys((3, 4), REFUSED)
    text = contexts("health --all-contexts", code=4).out
    assert text.startswith("3 clusters: 3 with problems.")
    assert "degraded" in text
    assert "node 3" in text


@pytest.mark.parametrize("name", ["TOKEN", "TOKEN_FILE", "PASSWORD", "PASSWORD_FILE"])
def test_a_secret_goes_to_no_other_cluster(contexts, cluster, monkeypatch, tmp_path, name):
    (tmp_path / "file").write_text("hunter2")
    monkeypatch.setenv(f"RAFTCTL_{name}", str(tmp_path / "file") if "FILE" in name else "hunter2")
    stderr = contexts("status --all-contexts", code=2).err
    assert "hunter2" not in stderr
    assert cluster.requests == []


@pytest.mark.parametrize("option", ["-c demo", "-e http://127.0.0.1:9101", "--watch"])
def test_what_contradicts_it_is_refused(contexts, option):
    assert "--all-contexts" in contexts(f"status --all-contexts {option}", code=2).err


def test_without_a_context_it_says_how_to_add_one(raftctl):
    raftctl.config.write_text("")
    assert "raftctl context add" in raftctl("health --all-contexts", code=3).err
