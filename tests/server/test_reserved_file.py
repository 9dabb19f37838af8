"""A leader sends the state that it has read at a mark, if that state fits: kv/disk/reserved_file.py."""

from __future__ import annotations

import pytest

from raft_engine.kv.sqlite.database import Pinned

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(("since", "fits"), [("a write", True), ("a snapshot", True), ("other members", False)])
async def test_the_state_at_the_mark_is_sent_without_another_read_if_it_fits(behind, monkeypatch, since, fits):
    async def digest_of(node, index):
        return (await cluster.ask("GET", node, f"/v1/digest?at={index}")).json()["digest"]

    cluster, follower = behind
    leader = cluster.leader()
    assert (await cluster.ask("POST", leader, "/v1/digest/prepare", json={"side": "source"})).json() == {"prepared": True}
    mark = (await cluster.ask("POST", leader, "/v1/barrier", json={"digest": True})).json()["log_id"]["index"]
    assert len({await digest_of(node, mark) for node in cluster.nodes}) == 1
    await cluster.put("c", b"3")
    if since == "a snapshot":
        await cluster.nodes[leader].raft.trigger.snapshot()
    if since == "other members":
        demoted = await cluster.ask("POST", leader, "/v1/membership/voters", json={"remove": [follower], "retain": True})
        demoted.raise_for_status()
    reads, blocks = [], Pinned.blocks
    monkeypatch.setattr(Pinned, "blocks", lambda view: reads.append(view.last_applied) or blocks(view))

    await cluster.start(follower)
    await cluster.settle()
    node = cluster.nodes[follower]
    assert node.store.get(b"c")[0] == b"3"
    assert (node.raft.metrics().purged.index == mark) == fits
    if fits:
        assert await digest_of(follower, mark) == await digest_of(leader, mark)
        assert len(reads) == 1
