"""What `raft-engine accept-copy` finds out before it believes an operator, with real engines."""

from __future__ import annotations

import asyncio
import shutil

import pytest

from raft_engine.__main__ import main
from raft_engine.storage.files import Files
from raft_engine.storage.identity import Copied, load_identity
from tests.lifecycle.trio import Trio

pytestmark = pytest.mark.slow


@pytest.fixture
def accept(trio: Trio, capsys):
    """Accept the copy `name`; return the exit code and the output."""

    async def run(name: str) -> tuple[int, str]:
        copy = trio.path / name
        cluster = load_identity(copy, Files()).cluster
        code = await asyncio.to_thread(main, ["accept-copy", str(copy), "--confirm", cluster])
        return code, capsys.readouterr().err

    return run


async def test_a_stray_copy_is_refused_while_its_node_runs(trio: Trio, accept):
    await (await trio.leader()).client_write(b"w")
    trio.copy(3, "stray")
    code, output = await accept("stray")
    assert (5, True) == (code, f"node 3 runs at {trio.members[3]}" in output)


async def test_an_older_copy_is_refused_when_a_voter_knows_a_later_start(trio: Trio, accept):
    await (await trio.leader()).client_write(b"w")
    await trio.stop(3)
    trio.copy(3, "old")
    await trio.start(3)
    await trio.until_known(3, start=2)
    await trio.stop(3, 1)
    code, output = await accept("old")
    assert (5, True) == (code, "known: node 2 reports" in output)


async def test_a_copy_that_the_others_can_confirm_needs_no_acceptance(trio: Trio, accept):
    leader = await trio.leader()
    moved = max(trio.rafts.keys() - {leader.node_id})  # a leader acknowledges a further entry when it stops
    await leader.client_write(b"w")
    await trio.settle()
    trio.copy(moved, "moved")
    await trio.stop(moved)
    code, output = await accept("moved")
    assert 0 == code
    assert f"nothing was changed: start node {moved}, and the other voters will confirm this copy" in output
    trio.put_back(moved, "moved")
    await trio.start(moved)
    index = (await leader.client_write(b"after")).log_id.index
    await trio.rafts[moved].wait().applied_index_at_least(index)


async def test_what_is_known_is_shown_and_a_node_that_is_gone_for_good_is_named(trio: Trio, accept):
    await (await trio.leader()).client_write(b"w")
    trio.copy(3, "nightly")
    await trio.rafts[3].client_write(b"later", forward=True)
    await trio.settle()
    await trio.stop(3, 1)
    trio.directory(3).rename(trio.path / "damaged")
    shutil.copytree(trio.path / "nightly", trio.directory(3))
    shutil.rmtree(trio.path / "nightly")
    code, output = await accept("3")
    assert 0 == code
    assert "this copy of node 3: 1 start, log up to " in output
    assert "node 2 runs, with a log up to " in output
    assert "node 1 does not answer" in output
    assert f"{trio.path / 'damaged'} holds node 3, too: 1 start, log up to " in output
    assert ", which is newer" in output
    await trio.start(3)
    assert Copied.NO is load_identity(trio.directory(3), Files()).copied
    assert (await trio.leader()).node_id in {2, 3}
