"""Processes of earlier releases with a replicated class are upgraded one by one, and never disagree."""

from __future__ import annotations

import ast
import os
import subprocess
import sys

import pytest

from tests.acceptance.cluster import ROOT
from tests.acceptance.releases import source_of
from tests.ports import free_ports

pytestmark = pytest.mark.full
PROGRAM = ROOT / "tests" / "recipes" / "golden" / "shop.py"
SNAPSHOT = "raft.read(id) and raft.run(lambda raft: raft.trigger.snapshot(wait_s=60)).observed"
PURGE = "raft.run(lambda raft: raft.trigger.purge_log(raft.metrics().snapshot.index, wait_s=60)).observed"


class Shops:
    """The processes of one cluster."""

    def __init__(self, directory, class_name, count):
        self.directory, self.class_name = directory, class_name
        self.ports = free_ports(2 * count)
        self.running = {}

    def start(self, node, source):
        words = [PROGRAM, self.class_name, self.directory / str(node), node, *self.ports]
        self.running[node] = subprocess.Popen(
            [sys.executable, *map(str, words)],
            env={**os.environ, "PYTHONPATH": str(source)},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )

    def ask(self, node, expression):
        print(expression, file=self.running[node].stdin, flush=True)
        return ast.literal_eval(self.running[node].stdout.readline())

    def stop(self, node):
        self.running.pop(node).communicate(timeout=60)

    def assert_equal_digests(self):
        endpoints = ",".join(f"http://127.0.0.1:{port}" for port in self.ports[1::2])
        for node in self.running:
            self.ask(node, "raft.read(id)")
        own_files = {"RAFTCTL_CONFIG": str(self.directory / "config"), "RAFTCTL_STATE": str(self.directory / "state")}
        words = [
            sys.executable,
            "-m",
            "raftctl",
            "verify",
            "digest",
            "-e",
            endpoints,
            "--request-timeout",
            "30s",
            "--timeout",
            "120s",
        ]
        done = subprocess.run(words, cwd=ROOT, env={**os.environ, **own_files}, capture_output=True, text=True, check=False)
        assert 0 == done.returncode, done.stdout + done.stderr


@pytest.fixture
def make_shops(tmp_path):
    made = []
    yield lambda class_name, count: made.append(Shops(tmp_path, class_name, count)) or made[-1]
    for process in (process for shops in made for process in shops.running.values()):
        process.kill()
        process.communicate()


def test_a_cluster_is_upgraded_node_by_node_under_load(make_shops, tmp_path):
    old, shops = source_of("ef15685", tmp_path), make_shops("Shop", 3)
    for node in (1, 2, 3):
        shops.start(node, old)
    assert "0.2.0" == shops.ask(1, "__import__('raft_engine').__version__")
    for item in ("pears", "melons", "apples"):
        shops.ask(1, f"shop.order({item!r}, '1.50')")
    assert shops.ask(2, SNAPSHOT)  # so node 2 will have its dicts sorted, and the others will not
    shops.ask(3, "load.start()")
    for node in (1, 2):
        shops.stop(node)
        shops.start(node, ROOT)
        shops.ask(node, f"shop.set('seen').add({node}), shop.set('seen').discard({node}), shop.order('new {node}', '2')")
        shops.assert_equal_digests()
    assert "NotYetSupported" == shops.ask(1, "shop.counter('hits').delete()")
    sums = shops.ask(3, "ending.set() or load.join() or sums")
    assert [*range(1, len(sums) + 1)] == sums

    shops.stop(3)  # it returns with 0.2.0, and needs a snapshot of the new version
    shops.ask(1, "shop.order('figs', '3')")
    for node in (1, 2):
        assert (True, True) == (shops.ask(node, SNAPSHOT), shops.ask(node, PURGE))
    shops.start(3, old)
    shops.assert_equal_digests()
    assert shops.ask(3, "raft.metrics().snapshot.index") > 0

    shops.stop(3)
    shops.start(3, ROOT)
    shops.ask(3, "raft.run(lambda raft: raft.wait(60).metrics(lambda _: shop.raft_state.is_exact, 'version 3')).term")
    assert "apples" == shops.ask(1, "shop.serve_oldest()")
    shops.assert_equal_digests()
    assert len(sums) == shops.ask(2, "shop.counter('hits').value()")
    assert shops.ask(1, "shop.counter('hits').delete()")


CLIENT = """
import sys
from decimal import Decimal
from raft_engine.sync import connect
from shop import Order, Shop
shop = connect(Shop, sys.argv[1], timeout_s=120)
shop.order(sys.argv[2], "1.50")
shop.queue("jobs").put(Order("figs", Decimal(2)))
with shop.lock("nightly", ttl_s=60):
    claim = shop.queue("jobs").claim(ttl_s=600)
    assert ({"item": "figs", "price": "2", "size": "s"}, True) == (claim.item, shop.queue("jobs").ack(claim.token))
assert shop.serve_oldest() == shop.queue("served").take() == sys.argv[2]
shop.set("tags").add(8)
print(shop.set("tags").items())
"""


def test_members_and_clients_of_0_3_0_work_with_those_of_this_release(make_shops, tmp_path):
    old, shops = source_of("488896d", tmp_path), make_shops("Shop", 3)

    def let_clients_call(node):
        for source in (old, ROOT):
            words = [sys.executable, "-c", CLIENT, f"http://127.0.0.1:{shops.ports[2 * node - 1]}", "pears"]
            environment = {**os.environ, "PYTHONPATH": str(source)}
            done = subprocess.run(words, cwd=PROGRAM.parent, env=environment, capture_output=True, text=True, check=False)
            assert (0, "{8}\n") == (done.returncode, done.stdout), done.stderr

    def restart(node, source):
        shops.stop(node)
        shops.start(node, source)
        shops.ask(node, "shop.counter('restarts').add()")

    for node in (1, 2, 3):
        shops.start(node, old)
    assert "0.3.0" == shops.ask(1, "__import__('raft_engine').__version__")
    shops.ask(3, "load.start()")
    let_clients_call(1)
    assert shops.ask(2, SNAPSHOT)
    for node in (1, 2):
        restart(node, ROOT)
    let_clients_call(1)
    assert "NotYetSupported" == shops.ask(1, "shop.lock('nightly').revoke()")
    assert shops.ask(2, SNAPSHOT)
    shops.assert_equal_digests()
    restart(2, old)  # until the last member is upgraded, there is a way back
    shops.assert_equal_digests()
    restart(2, ROOT)
    sums = shops.ask(3, "ending.set() or load.join() or sums")
    assert [*range(1, len(sums) + 1)] == sums

    restart(3, ROOT)
    assert shops.ask(1, "raft.run(lambda raft: raft.wait(60).metrics(lambda seen: seen.snapshot.index, 'a snapshot')).term")
    let_clients_call(2)
    assert (False, len(sums)) == shops.ask(1, "shop.lock('nightly').revoke(), shop.counter('hits').value()")
    shops.assert_equal_digests()


def test_members_of_0_4_0_work_with_those_of_this_release(make_shops, tmp_path):
    old, shops = source_of("493996a", tmp_path), make_shops("Shop", 3)

    def until_version(node, version):
        is_reached = f"lambda _: shop.raft_versions.get(0) == {version}"
        assert True is shops.ask(node, f"bool(raft.run(lambda raft: raft.wait(60).metrics({is_reached}, 'the version')))")

    for node in (1, 2, 3):
        shops.start(node, old)
    until_version(1, 4)
    steps = [(1, ROOT, 4), (2, ROOT, 4), (2, old, 4), (2, ROOT, 4), (3, ROOT, 5)]
    for number, (node, source, version) in enumerate(steps):
        assert shops.ask(node, SNAPSHOT)
        shops.stop(node)
        shops.start(node, source)
        until_version(node, version)
        shops.ask(node, f"shop.order('item {number}', '2')")
    for node in (1, 2, 3):
        assert [f"item {number}" for number in range(len(steps))] == shops.ask(
            node, "shop.look(lambda shop: [*shop.waiting])"
        )
    shops.assert_equal_digests()


DEEP = "__import__('json').loads('[' * 600 + ']' * 600)"


@pytest.mark.parametrize(
    ("class_name", "calls", "check"),
    [
        ("Unreadable", ["shop.fill()", SNAPSHOT], "shop.look(lambda shop: shop.versions) == {'shop': '1.4'}"),
        ("Fatal", ["shop.refuse()"], "shop.look(lambda shop: [*shop.recent]) == [2**64]"),
        ("Shop", [f"shop.dict('a').set('b', {DEEP})", SNAPSHOT], f"shop.dict('a').get('b') == {DEEP}"),
    ],
    ids=["unreadable snapshot", "exception in the log", "deep value"],
)
def test_a_directory_that_stopped_the_earlier_version_opens(make_shops, tmp_path, class_name, calls, check):
    shops = make_shops(class_name, 1)
    shops.start(1, source_of("ef15685", tmp_path))
    for call in calls:
        shops.ask(1, call)
    shops.stop(1)
    for _ in range(2):
        shops.start(1, ROOT)
        assert (True, True) == (shops.ask(1, check), shops.ask(1, SNAPSHOT))
        shops.stop(1)
