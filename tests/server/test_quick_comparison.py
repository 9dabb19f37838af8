"""raftctl rebuilds a real node, and only the leader computes SHA-256: runbook/steps/quick_comparison.py, kv/digests.py."""

from __future__ import annotations

import asyncio
import json
import os
import sys
from subprocess import PIPE

import pytest

from raft_engine.common.system import pacer
from raft_engine.kv.disk import rebuild_source
from raft_engine.kv.hashing import OverlappedHash
from raft_engine.kv.sqlite.database import Pinned
from raft_engine.management.routes import digest as routes
from raftctl.runbook.steps.source_check import PREPARED_FROM_BYTES
from tests.polling import until
from tests.server.node_cluster import Cluster

pytestmark = pytest.mark.full


class Operated(Cluster):
    async def fill(self):
        await self.put("a", b"new")
        for number in range(8):
            await self.put(f"k{number}", bytes(PREPARED_FROM_BYTES // 8))
        for node in self.nodes.values():
            await node.raft.trigger.snapshot()
            await node.raft.trigger.purge_log(node.raft.metrics().snapshot.index)
        self.source = self.leader()
        *_, self.witness, self.target = sorted(self.nodes.keys() - {self.source})

    async def raftctl(self, *words):
        """Return the exit code and the JSON output."""
        endpoints = ",".join(address.management for address in self.files.addresses.values())
        own_files = {"RAFTCTL_CONFIG": str(self.path / "raftctl.toml"), "RAFTCTL_STATE": str(self.path / "raftctl")}
        line = [sys.executable, "-m", "raftctl", *map(str, words), "-e", endpoints, "-o", "json"]
        process = await asyncio.create_subprocess_exec(*line, stdout=PIPE, stderr=PIPE, env=os.environ | own_files)
        out, error = await process.communicate()
        return process.returncode, json.loads(out or error)

    async def rejoin(self):
        name = (await self.ask("GET", self.source, "/v1/status")).json()["cluster"]
        return await self.raftctl("rejoin-node", self.target, "--yes", "--confirm", name)

    @property
    def is_wiped(self):
        return any(self.path.rglob("*retired*"))

    async def prepare(self, node, side, **body):
        (await self.ask("POST", node, "/v1/digest/prepare", json={"side": side, **body})).raise_for_status()

    async def digest_at_new_mark(self, node):
        mark = (await self.ask("POST", self.source, "/v1/barrier", json={"digest": True})).json()["log_id"]["index"]
        return await self.ask("GET", node, f"/v1/digest?at={mark}&wait=30s")


@pytest.fixture
async def cluster(tmp_path, request):
    timers = {"election_timeout_min_ms": 1500, "election_timeout_max_ms": 2000}
    made = Operated(tmp_path, getattr(request, "param", 3), 3600, **timers)
    await made.start()
    await made.fill()
    yield made
    await made.stop()
    await made.http.aclose()


def count_calls(monkeypatch, owner, name):
    calls, original = [], getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *arguments: calls.append(name) or original(*arguments))
    return calls


@pytest.mark.parametrize("cluster", [3, 5], indirect=True)
async def test_one_sha256_gives_every_node_the_digest_of_the_proof(cluster, monkeypatch):
    hashed = count_calls(monkeypatch, OverlappedHash, "hexdigest")
    checked = count_calls(monkeypatch, Pinned, "check_structure")
    code, receipt = await cluster.rejoin()
    assert (code, cluster.is_wiped) == (0, True), receipt
    proof = receipt["data"]["proof"]
    code, compared = await cluster.raftctl("verify", "digest", "--at", proof["index"])
    assert (code, compared["data"]["digest"]) == (0, proof["digest"])
    assert (len(hashed), len(checked)) == (1, len(cluster.nodes) - 1)
    for node in (cluster.source, cluster.witness):
        await until(lambda node=node: (last := cluster.nodes[node].scrub.last) and last.is_in_majority)

    assert (await cluster.raftctl("verify", "digest"))[0] == 0
    assert len(hashed) >= 1 + len(cluster.nodes)


async def test_an_unprepared_witness_confirms_the_leader_at_the_same_mark(cluster, monkeypatch):
    monkeypatch.setattr(cluster.nodes[cluster.witness].store.source, "hash_next_mark", lambda _hashing: None)
    hashed = count_calls(monkeypatch, OverlappedHash, "hexdigest")
    code, receipt = await cluster.rejoin()
    assert (code, len(hashed)) == (0, 2), receipt


@pytest.mark.parametrize("fault", ["damaged", "diverged"])
@pytest.mark.parametrize("side", ["source", "witness"])
async def test_wrong_data_on_another_voter_ends_the_run_before_the_wipe(cluster, monkeypatch, side, fault):
    async def answer_after_the_alarm(call, store):
        """An outvoted witness stops the run by its own alarm. The target's vote must not overtake that alarm."""
        digest = await digest_of_mark(call, store)
        if side == "witness" and store is cluster.nodes[cluster.target].store and await asyncio.wrap_future(digest.value):
            await until(lambda: cluster.alarms(node))
        return digest

    node, digest_of_mark = getattr(cluster, side), routes._digest_of_mark
    monkeypatch.setattr(routes, "_digest_of_mark", answer_after_the_alarm)
    if fault == "damaged":
        cluster.alter(node, b"k3")
    else:
        cluster.make_differ(node)
    code, reply = await cluster.rejoin()
    assert (code, cluster.is_wiped) == (5, False), reply
    await until(lambda: "state_damaged" in cluster.alarms(node))


@pytest.mark.parametrize("cluster", [5], indirect=True)
async def test_a_diverged_witness_is_found_although_the_majority_does_not_need_it(cluster):
    cluster.make_differ(cluster.witness)
    await cluster.rejoin()
    await until(lambda: "state_damaged" in cluster.alarms(cluster.witness))


async def test_the_preparation_of_a_killed_run_holds_for_one_mark_and_expires(cluster, monkeypatch):
    for side in ("witness", "target"):
        await cluster.prepare(cluster.witness, side, quick=True)
        assert (await cluster.digest_at_new_mark(cluster.witness)).json()["code"] == "digest_not_available"
        assert (await cluster.digest_at_new_mark(cluster.witness)).is_success
    monkeypatch.setattr(rebuild_source, "PREPARED_S", 0)
    await cluster.prepare(cluster.witness, "witness", quick=True)
    assert (await cluster.digest_at_new_mark(cluster.witness)).is_success
    assert not cluster.alarms(cluster.witness)


async def test_the_target_of_an_older_raftctl_can_be_a_witness(cluster):
    await cluster.prepare(cluster.target, "target")
    assert (await cluster.digest_at_new_mark(cluster.target)).is_success


@pytest.fixture
def factors(monkeypatch):
    """The pause after each step of a read, as a multiple of the step, on nodes that are busy with clients."""
    found = []
    monkeypatch.setattr(pacer.Demand, "factor", 1.0)
    monkeypatch.setattr(pacer, "blocks_read", lambda: 0)
    monkeypatch.setattr(pacer.ReadPacer, "pause", lambda self: found.append(self.factor))
    return found


@pytest.mark.slow
@pytest.mark.parametrize("side", ["source", "witness"])
async def test_the_read_for_a_rebuild_does_not_pause(cluster, factors, side):
    for node in cluster.nodes:
        await cluster.prepare(
            node, side if node == cluster.source else "target", quick=True, keep_state=True, early_copy=True
        )
    await cluster.digest_at_new_mark(cluster.source)
    assert set(factors) == {0}


@pytest.mark.slow
async def test_the_read_for_a_backup_does_not_pause(cluster, factors):
    begun = (await cluster.ask("POST", cluster.source, "/v1/backup-stream", json={})).json()
    (await cluster.ask("GET", cluster.source, f"/v1/backup/{begun['id']}")).raise_for_status()
    assert set(factors) == {0}


@pytest.mark.slow
async def test_the_read_of_the_scrub_pauses(cluster, factors):
    await asyncio.wrap_future(cluster.nodes[cluster.source].store.digest_view().value)
    assert set(factors) == {1}
