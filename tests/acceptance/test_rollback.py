"""The steps of "Roll back" in docs/deploys.md on real nodes, followed by a rebuild, a new node and the next deploy."""

from __future__ import annotations

import re
import shlex
from contextlib import suppress

import pytest

from raft_engine import NotYetSupported, prepare_deploy
from raft_engine.sync import connect
from tests.acceptance.cluster import CALM, DEADLINE_S, STEADY, wait_until
from tests.acceptance.stock import SitedStock, Stock
from tests.samples import sections

pytestmark = pytest.mark.full

YES = "--yes", "--confirm", "demo"


def steps_of(heading):
    return re.findall(r"^\d\. .*(?:\n {3}.*)*", sections("deploys.md")[heading], re.MULTILINE)


class Shop:
    """Three members and a fourth machine. Each call of `add` is checked on all members."""

    def __init__(self, make_cluster):
        self.cluster = make_cluster(4, **STEADY | CALM)
        self.members = [*self.cluster][:3]
        self.apples = 0
        for node in self.members:
            self.start(node, Stock)
        self.cluster.init(dict([*self.cluster.members.items()][:3]))
        self.add()
        self.deploy(SitedStock)
        self.use_sites(is_on=True)

    def start(self, node, cls):
        node.start("--state-machine", f"{cls.__module__}:{cls.__name__}")

    def client(self, cls, node=None):
        return connect(cls, (node or self.members[0]).url, timeout_s=DEADLINE_S)

    def add(self, node=None):
        self.apples += 1
        assert self.apples == self.client(Stock, node).add("apples", 1)
        assert {self.apples} == {self.client(Stock, member).count("apples") for member in self.members if member.alive}

    def follow(self, steps, actions):
        """Take each step of a list with the action whose words it contains."""
        for step, (words, action) in zip(steps, actions.items(), strict=True):
            assert words in step
            action(step)
            self.add()

    def deploy(self, cls):
        actions = {
            "prepare_deploy(": lambda _: prepare_deploy(self.client(Stock), cls),
            "`raftctl": self.run,
            "Restart the nodes": lambda _: self.restart(cls),
        }
        self.follow(steps_of("Deploy a new version of a class")[1:], actions)

    def restart(self, cls):
        for node in self.members:
            node.terminate()
            self.start(node, cls)
            self.add(node)

    def use_sites(self, *, is_on):
        def is_done():
            with suppress(NotYetSupported):
                return self.client(SitedStock).use_sites(is_on) is None

        wait_until(is_done, "every member has the command")
        self.add()

    def run(self, step):
        for command in re.findall(r"`raftctl ([^`]+)`", step):
            self.cluster.raftctl(*shlex.split(command), *YES)

    def rebuild_and_grow(self):
        self.cluster.raftctl("rejoin-node", "3", *YES)
        self.start(self.cluster[4], Stock)
        self.cluster.raftctl("member", "add", self.cluster[4].member, *YES)
        self.members.append(self.cluster[4])
        self.add()


def test_the_steps_leave_a_cluster_that_can_be_rebuilt_and_upgraded_again(make_cluster):
    shop = Shop(make_cluster)
    actions = {
        "the clients": lambda _: None,  # `add` has the earlier class already
        "Clear each flag": lambda _: shop.use_sites(is_on=False),
        "steps 2 to 4 of a deploy": lambda _: shop.deploy(Stock),
    }
    shop.follow(steps_of("Roll back"), actions)
    shop.rebuild_and_grow()
    shop.deploy(SitedStock)
    shop.use_sites(is_on=True)
    shop.cluster.raftctl("verify", "digest")


@pytest.mark.parametrize("is_prepared", [True, False], ids=["prepared", "only clean stops"])
def test_a_rollback_that_keeps_the_log_does_not_break_a_rebuild(make_cluster, is_prepared):
    shop = Shop(make_cluster)
    if is_prepared:
        prepare_deploy(shop.client(SitedStock), Stock)
        shop.cluster.raftctl("trigger", "snapshot", "--all")
    else:
        shop.use_sites(is_on=False)
    for node in shop.members:
        node.terminate()
        shop.start(node, Stock)
    shop.add()
    for node in shop.members:
        node.wait(lambda status: status["purged"] and 1 == status["purged"]["index"], "it has purged its first entry")
    shop.rebuild_and_grow()
