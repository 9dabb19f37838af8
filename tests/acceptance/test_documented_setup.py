"""The secure cluster of README.md, followed literally. Addresses on loopback stand for the machines."""

from __future__ import annotations

import json
import random
import re
import subprocess
import sys
import time

import pytest

from raftctl.client.listening import accepts_connections
from tests.acceptance.cluster import DEADLINE_S
from tests.acceptance.pages import Reader, sections

SCP = """#!/bin/sh
# scp [-r] FROM HOST:[TO], with a directory as each machine
[ "$1" = -r ] && shift
mkdir -p "machines/${2%%:*}" && cp -r "$1" "machines/${2%%:*}/${2#*:}"
"""


class Machines(Reader):
    """A reader who repeats the commands for one machine on the others."""

    def __init__(self, cluster, text):
        super().__init__(cluster, text)
        self.network = f"127.{random.randint(2, 254)}.{random.randint(0, 255)}."
        self.words["10.0.0."] = self.network
        self.processes = []

    def folder(self, node):
        return self._cluster.directory / f"machines/{self.network}{node}/orders-{node}"

    def copy_and_start(self, *nodes):
        copy, start = self.left.pop(0), self.left.pop(0)
        for node in nodes:
            self.type(re.sub(r"(?<=orders-)\d|\d(?=:)", str(node), copy))
            if node == 2:  # as under systemd
                (state := self._cluster.directory / "var-lib-raft").mkdir()
                (self.folder(node) / "data").symlink_to(state)
            words = [sys.executable, "-m", "raft_engine", *re.sub(r"\d", str(node), start).split()[1:]]
            with (self.folder(node) / "log").open("w") as log:
                environment = self._cluster.environment()
                self.processes.append(subprocess.Popen(words, cwd=self.folder(node).parent, env=environment, stderr=log))
        end = time.monotonic() + DEADLINE_S
        while not all(accepts_connections(f"{self.network}{node}:9101", 1) for node in nodes):
            assert time.monotonic() < end
            time.sleep(0.1)

    def findings(self, options=""):
        found = json.loads(self.type(f"raftctl doctor -o json {options}", code=None).stdout)["data"]["findings"]
        return {one["rule"]: one["evidence"] for one in found if one["rule"] in {"tokens", "admin", "settings", "endpoints"}}

    def until_doctor_finds(self, wanted, options=""):
        end = time.monotonic() + DEADLINE_S
        while (found := self.findings(options)) != wanted:
            assert time.monotonic() < end, found


@pytest.fixture
def page(make_cluster):
    cluster = make_cluster(name="orders")
    cluster.config.unlink()
    (cluster.directory / "bin").mkdir()
    (cluster.directory / "bin/scp").write_text(SCP)
    (cluster.directory / "bin/scp").chmod(0o755)
    reader = Machines(cluster, sections("../README.md")["On three machines"])
    yield reader
    for process in reader.processes:
        process.kill()
        process.wait()


def test_a_secure_cluster_is_formed_and_grown(page):
    page.next()
    page.copy_and_start(1, 2, 3)
    assert re.fullmatch(r"Cluster orders formed: voters 1, 2 and 3; node \d leads\n", page.next().stdout)
    page.next()
    page.copy_and_start(4, 5)
    assert "voters are 1, 2, 3, 4 and 5" in page.next().stdout
    assert page.left == []
    assert page.findings() == {}
    assert "leadership transferred" in page.type("raftctl transfer-leader").stdout

    page.type("raftctl token create write shop")
    assert "copy the tokens file" in page.type("raftctl kv put a b --token-file shop.token", code=12).stderr
    for node in range(1, 6):
        page.type(f"scp certs/tokens 10.0.0.{node}:orders-{node}/")
    page.type("raftctl token revoke shop")
    stale = f"nodes 1, 2, 3, 4 and 5 have other tokens than {page._cluster.directory}/certs/tokens, and still admit shop"
    page.until_doctor_finds({"tokens": stale})
    page.type("raftctl doctor", code=10)
    page.type("raftctl token create write shop --to new.token")
    for node in range(1, 5):
        page.type(f"scp certs/tokens 10.0.0.{node}:orders-{node}/")
    page.until_doctor_finds({"tokens": f"node 5 has other tokens than {page._cluster.directory}/certs/tokens"})

    page.type("raftctl token revoke admin --override admin-left")
    for node in range(1, 6):
        page.type(f"scp certs/tokens 10.0.0.{node}:orders-{node}/")
    page.until_doctor_finds(
        {"admin": "nodes 1, 2, 3, 4 and 5 admit no admin, so nobody can change members or rebuild a node"},
        "--token-file new.token",
    )
    assert "no admin is left" in (page.folder(2) / "log").read_text()
    assert "node 2 of cluster" in page.type(f"raft-engine inspect --config {page.folder(2)}/node.toml", code=None).stdout
