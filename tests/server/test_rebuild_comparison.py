"""raftctl rebuilds a real node, after the other voters have compared their data: runbook/steps/source_check.py."""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
from subprocess import PIPE

import pytest

from raft_engine.common.system import pacer
from raft_engine.kv import digests
from raft_engine.kv.disk import rebuild_source
from raft_engine.kv.disk.state_files import StateFiles
from raft_engine.kv.sqlite.database import Pinned
from raft_engine.management.routes import digest as routes
from raft_engine.storage.early_copy_file import EarlyCopyFile
from raftctl.runbook.steps.source_check import PREPARED_FROM_BYTES
from tests.kv.database_files import execute
from tests.polling import until
from tests.server.node_cluster import ALTER, Cluster

pytestmark = pytest.mark.full
FLIP = "import os, sys; os.pwrite(os.open(sys.argv[1], os.O_WRONLY), b'?', os.path.getsize(sys.argv[1]) // 2 + 100)"
FAULTS = ["bytes", "row", "diverged"]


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

    def spoil(self, node, fault):
        """Break the checksum of a page, or only that of a row, or none."""
        if fault == "bytes":
            self.nodes[node].store.shrink()
            path = self.database(node)
            subprocess.run([sys.executable, "-c", FLIP, path], check=True)  # closing the file here would drop SQLite's locks
        elif fault == "row":
            self.alter(node, b"k3")
        else:
            self.make_differ(node)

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
async def test_every_voter_but_the_target_reads_its_data_once(cluster, monkeypatch):
    hashed = count_calls(monkeypatch, digests, "xxh3_128")
    checked = count_calls(monkeypatch, Pinned, "check_structure")
    code, receipt = await cluster.rejoin()
    assert (code, cluster.is_wiped) == (0, True), receipt
    proof = receipt["data"]["proof"]
    code, compared = await cluster.raftctl("verify", "digest", "--at", proof["index"])
    assert (code, compared["data"]["digest"]) == (0, proof["digest"])
    for node in cluster.nodes.keys() - {cluster.target}:
        await until(lambda node=node: (last := cluster.nodes[node].scrub.last) and last.is_in_majority)
    assert len(hashed) == len(checked) == len(cluster.nodes) - 1, receipt

    assert (await cluster.raftctl("verify", "digest"))[0] == 0
    assert len(hashed) >= 2 * len(cluster.nodes) - 1


async def test_the_question_of_a_scrub_does_not_make_the_target_read_its_new_copy(cluster, monkeypatch):
    def ask_and_discard(files, replaced):
        node = cluster.nodes[cluster.target]
        question = node.scrub.answer(node.store.last_applied.index)
        answers.append(json.loads(asyncio.run_coroutine_threadsafe(question, loop).result()))
        discard(files, replaced)

    answers, discard, loop = [], StateFiles.discard, asyncio.get_running_loop()
    monkeypatch.setattr(StateFiles, "discard", ask_and_discard)
    checked = count_calls(monkeypatch, Pinned, "check_structure")
    code, receipt = await cluster.rejoin()
    assert (code, len(answers), len(checked)) == (0, 1, 2), receipt
    assert receipt["data"]["proof"]["digest"] in answers[0].values()


async def test_the_question_of_a_scrub_does_not_make_a_spared_target_read(cluster, monkeypatch):
    hashed = count_calls(monkeypatch, digests, "xxh3_128")
    await cluster.prepare(cluster.target, "target", spared=True)
    await cluster.digest_at_new_mark(cluster.target)
    await until(lambda: (last := cluster.nodes[cluster.source].scrub.last) and last.equal)
    answer = json.loads(await cluster.nodes[cluster.target].scrub.answer(cluster.nodes[cluster.source].scrub.last.index))
    assert (answer.keys(), len(hashed)) == ({"program"}, 2)
    assert not any(map(cluster.alarms, cluster.nodes))


@pytest.mark.parametrize("fault", FAULTS)
async def test_wrong_data_on_the_target_is_replaced(cluster, fault):
    cluster.spoil(cluster.target, fault)
    code, receipt = await cluster.rejoin()
    assert (code, (await cluster.raftctl("verify", "digest"))[0]) == (0, 0), receipt


async def test_an_altered_row_in_the_targets_copy_is_not_installed(cluster, monkeypatch):
    def alter_and_hash(file):
        execute(file._path, ALTER, b"wrong", b"k3")  # every page keeps a valid checksum
        return own_hash(file)

    own_hash = EarlyCopyFile._own_hash
    monkeypatch.setattr(EarlyCopyFile, "_own_hash", alter_and_hash)
    code, receipt = await cluster.rejoin()
    assert (code, receipt["data"]["evidence"]) == (0, "digest"), receipt
    assert (await cluster.raftctl("verify", "digest"))[0] == 0


@pytest.mark.parametrize("fault", FAULTS)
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
    cluster.spoil(node, fault)
    code, reply = await cluster.rejoin()
    assert (code, cluster.is_wiped) == (5, False), reply
    await until(lambda: "state_damaged" in cluster.alarms(node))


@pytest.mark.parametrize("cluster", [5], indirect=True)
async def test_a_diverged_witness_is_found_although_the_majority_does_not_need_it(cluster):
    cluster.make_differ(cluster.witness)
    await cluster.rejoin()
    await until(lambda: "state_damaged" in cluster.alarms(cluster.witness))


async def test_the_preparation_of_a_killed_run_holds_for_one_mark_and_expires(cluster, monkeypatch):
    await cluster.prepare(cluster.witness, "target", spared=True)
    assert (await cluster.digest_at_new_mark(cluster.witness)).json()["code"] == "digest_not_available"
    assert (await cluster.digest_at_new_mark(cluster.witness)).is_success
    monkeypatch.setattr(rebuild_source, "PREPARED_S", 0)
    await cluster.prepare(cluster.witness, "target", spared=True)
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
            node, side if node == cluster.source else "target", spared=True, keep_state=True, early_copy=True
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
