"""Processes with a replicated class are upgraded one by one from the last release, and together from older ones."""

from __future__ import annotations

import ast
import json
import os
import re
import subprocess
import sys

import pytest

from tests.acceptance.cluster import ROOT
from tests.acceptance.releases import LAST_RELEASE, OLDER_RELEASES, RELEASED, source_of
from tests.ports import free_ports

pytestmark = pytest.mark.full
PROGRAM = ROOT / "tests" / "recipes" / "golden" / "shop.py"
SNAPSHOT = "raft.read(id) and raft.run(lambda raft: raft.trigger.snapshot(wait_s=60)).observed"
VERSION = "__import__('raft_engine').__version__"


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

    def raftctl(self, *words):
        endpoints = ",".join(f"http://127.0.0.1:{port}" for port in self.ports[1::2])
        own_files = {"RAFTCTL_CONFIG": str(self.directory / "config"), "RAFTCTL_STATE": str(self.directory / "state")}
        options = ["-e", endpoints, "--request-timeout", "30s", "--timeout", "120s", "-o", "json"]
        command = [sys.executable, "-m", "raftctl", *words, *options]
        done = subprocess.run(
            command, cwd=ROOT, env={**os.environ, **own_files}, capture_output=True, text=True, check=False
        )
        assert 0 == done.returncode, done.stdout + done.stderr
        return json.loads(done.stdout)["data"]

    def assert_equal_digests(self):
        for node in self.running:
            self.ask(node, "raft.read(id)")
        assert self.raftctl("verify", "digest")["equal"]


@pytest.fixture
def make_shops(tmp_path):
    made = []
    yield lambda class_name, count: made.append(Shops(tmp_path, class_name, count)) or made[-1]
    for process in (process for shops in made for process in shops.running.values()):
        process.kill()
        process.communicate()


@pytest.mark.parametrize("version", OLDER_RELEASES[1:])  # the first release had no replicated classes
def test_an_older_cluster_is_stopped_and_started_with_all_its_data(make_shops, tmp_path, version):
    older, shops = source_of(RELEASED[version], tmp_path), make_shops("Shop", 3)
    for node in (1, 2, 3):
        shops.start(node, older)
    assert version == shops.ask(1, VERSION)
    for item in ("pears", "melons"):
        shops.ask(1, f"shop.order({item!r}, '1.50')")
    assert shops.ask(2, SNAPSHOT)  # with 0.2.0, node 2 will have its dicts sorted, and the others will not
    shops.ask(1, "shop.order('apples', '2'), shop.counter('hits').add()")
    for node in (1, 2, 3):
        shops.stop(node)

    for node in (1, 2, 3):
        shops.start(node, ROOT)
    assert 2 == shops.ask(3, "shop.counter('hits').add()")
    waiting = [shops.ask(node, "shop.look(lambda shop: [*shop.waiting])") for node in (1, 2, 3)]
    assert [waiting[0]] * 3 == waiting
    assert ["apples", "melons", "pears"] == sorted(waiting[0])
    shops.assert_equal_digests()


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


def test_the_last_release_is_upgraded_comes_back_and_is_upgraded_for_good(make_shops, tmp_path):
    released, shops = source_of(RELEASED[LAST_RELEASE], tmp_path), make_shops("Shop", 3)

    def let_clients_call(node):
        for source in (released, ROOT):
            words = [sys.executable, "-c", CLIENT, f"http://127.0.0.1:{shops.ports[2 * node - 1]}", "pears"]
            environment = {**os.environ, "PYTHONPATH": str(source)}
            done = subprocess.run(words, cwd=PROGRAM.parent, env=environment, capture_output=True, text=True, check=False)
            assert (0, "{8}\n") == (done.returncode, done.stdout), done.stderr

    for node in (1, 2, 3):
        shops.start(node, released)
    assert LAST_RELEASE == shops.ask(1, VERSION)
    sums = []
    for source in (ROOT, released, ROOT):
        for node, writer in ((1, 2), (2, 3), (3, 1)):
            assert shops.ask(node, SNAPSHOT)
            shops.ask(writer, "(load := Load(shop)).start()")
            shops.stop(node)
            shops.start(node, source)
            let_clients_call(node)
            sums += shops.ask(writer, "load.end()")
        shops.assert_equal_digests()
        assert [[]] * 3 == [node["status"]["alarms"] for node in shops.raftctl("nodes")["nodes"]]
    shops.ask(1, "(load := Load(shop)).start()")
    assert shops.raftctl("finish-upgrade", "--yes", "--confirm", "raft")["changed"]
    sums += shops.ask(1, "load.end()")
    shops.stop(3)
    shops.start(3, ROOT)
    assert [*range(1, len(sums) + 1)] == sums
    assert len(sums) == shops.ask(3, "shop.counter('hits').value()")


def test_private_state_and_constants_survive_the_upgrade_and_the_way_back(make_shops, tmp_path):
    released, shops = source_of(RELEASED[LAST_RELEASE], tmp_path), make_shops("Numbered", 3)
    for node in (1, 2, 3):
        shops.start(node, released)
    numbers = [shops.ask(1, "shop.number()")]
    for source in (ROOT, released):
        for node, writer in ((1, 2), (2, 3), (3, 1)):
            assert node == 2 or shops.ask(node, SNAPSHOT)
            shops.ask(writer, "(load := Load(shop, shop.number)).start()")
            shops.running[node].kill()
            shops.stop(node)
            shops.start(node, source)
            numbers += [shops.ask(node, "shop.number()"), *shops.ask(writer, "load.end()")]
            for member in (1, 2, 3):
                numbers.append(shops.ask(member, "shop.number()"))
                assert shops.ask(member, "shop._raft_set_aside([1, 2, 3])") is None
        shops.assert_equal_digests()
    assert [(number,) * 4 for number in range(1, len(numbers) + 1)] == sorted(numbers)


def test_an_edit_is_not_prepared_through_either_release_while_a_member_has_the_last_one(make_shops, tmp_path):
    released, shops = source_of(RELEASED[LAST_RELEASE], tmp_path), make_shops("Shop", 3)
    for node, source in ((1, released), (2, ROOT), (3, ROOT)):
        shops.start(node, source)
    for node in (1, 2, 3):
        shops.ask(node, "shop.order('pears', '1.50')")
    (tmp_path / "shop.py").write_text(PROGRAM.read_text().replace("self.waiting[item] = ", "self.waiting[item * 2] = "))

    def prepare(node):
        url = f"http://127.0.0.1:{shops.ports[2 * node - 1]}"
        line = f"from shop import Shop; import raft_engine.sync as s, raft_engine as r; r.prepare_deploy(s.connect(Shop, {url!r}), Shop)"
        environment = {**os.environ, "PYTHONPATH": str(ROOT)}
        return subprocess.run(
            [sys.executable, "-c", line], cwd=tmp_path, env=environment, capture_output=True, text=True, check=False
        )

    for node in (1, 2):
        assert re.search(r"prepare_deploy of raft_engine 0\.10|node 1 of an earlier release", prepare(node).stderr)
    shops.stop(1)
    shops.start(1, ROOT)
    shops.ask(1, "shop.order('figs', '2')")
    assert 0 == prepare(2).returncode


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
    shops.start(1, source_of(RELEASED["0.2.0"], tmp_path))
    for call in calls:
        shops.ask(1, call)
    shops.stop(1)
    for _ in range(2):
        shops.start(1, ROOT)
        assert (True, True) == (shops.ask(1, check), shops.ask(1, SNAPSHOT))
        shops.stop(1)
