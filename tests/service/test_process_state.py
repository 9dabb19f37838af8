"""An embedded node leaves its process as it found it, and gives advice that an application can follow."""

from __future__ import annotations

import gc
import json
import shutil
import subprocess
import sys

import pytest

from raft_engine.errors import Damaged, WrongDirectory
from raft_engine.recipes.stored.state_writing import _without_collections
from tests.certificates import Authority
from tests.ports import free_ports
from tests.service import process_state

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("entrance", ["object", "class", "sync", "store"])
def test_open_raft_leaves_the_process_unchanged(tmp_path, entrance):
    Authority(tmp_path / "certs").node(1, "raft")
    command = [sys.executable, process_state.__file__, entrance, *map(str, free_ports(2))]
    seen = json.loads(subprocess.check_output(command, cwd=tmp_path, timeout=180))
    for moment in ("before", "during"):  # a replicated class pauses the collector while it encodes its state
        assert seen[moment] | {"gc": ""} == seen["after"] | {"gc": ""}
    assert (seen["after"]["gc"], seen["leftovers"]) == (seen["before"]["gc"], [])


def test_overlapping_snapshots_leave_the_collector_on(monkeypatch):
    first, is_enabled = _without_collections(), gc.isenabled
    first.__enter__()

    def end_first_meanwhile():
        seen = is_enabled()
        first.__exit__(None, None, None)
        return seen

    with monkeypatch.context() as patch:
        patch.setattr(gc, "isenabled", end_first_meanwhile)
        with _without_collections():
            pass
    assert gc.isenabled()


@pytest.mark.parametrize(("fault", "words"), [("moved", "cluster="), ("lost log", "rejoin-node 1")])
async def test_a_refused_start_names_no_settings_file(started, tmp_path, fault, words):
    services = await started(1)
    await services.stop()
    if fault == "moved":
        services.directory(1).rename(tmp_path / "other")
    else:
        shutil.rmtree(services.directory(1) / "log")
    with pytest.raises((WrongDirectory, Damaged), match=words) as raised:
        await services.open(1)
    assert not any(word in raised.value.hint for word in ("node.toml", "data_dir"))
