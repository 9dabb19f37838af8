"""The pages on setting up a secure cluster, followed literally. Addresses on loopback stand for the machines."""

from __future__ import annotations

import json
import random
import re
import ssl
import subprocess
import sys
import threading
import time

import httpx
import pytest

from raftctl.client.listening import accepts_connections
from tests.acceptance.cluster import DEADLINE_S, wait_until
from tests.acceptance.pages import Reader, calm, commands, sections
from tests.samples import comparing

SET_UP = "A cluster on three machines"

SCP = """#!/bin/sh
# scp [-r] FROM... HOST:[TO], with a directory as each machine
[ "$1" = -r ] && shift
for to; do :; done
mkdir -p "machines/${to%%:*}"
while [ $# -gt 1 ]; do cp -r "$1" "machines/${to%%:*}/${to#*:}" || exit; shift; done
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
            self.start(re.sub(r"\d", str(node), start), self.folder(node))
        self.until_listening(*nodes)

    def start(self, command, folder):
        calm(folder / "node.toml")
        words = [sys.executable, "-m", "raft_engine", *command.split()[1:]]
        with (folder / "log").open("w") as log:
            self.processes.append(subprocess.Popen(words, cwd=folder.parent, env=self._cluster.environment(), stderr=log))

    def until_listening(self, *hosts):
        wait_until(lambda: all(accepts_connections(f"{self.network}{host}:9101", 1) for host in hosts), "the nodes listen")

    def turn_to(self, page, heading):
        assert self.left == []
        self.left = commands(sections(page)[heading])

    def copy_to_all(self):
        copy = self.left.pop(0)
        for node in (1, 2, 3):
            self.type(copy.replace("10.0.0.1:orders-1", f"10.0.0.{node}:orders-{node}"))

    def until_all_have_the_tokens(self):
        wait_until(lambda: "Every node has the tokens" in self.type("raftctl doctor", code=None).stdout, "doctor says so")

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
    reader = Machines(cluster, "")
    yield reader
    for process in reader.processes:
        process.kill()
        process.wait()


def test_the_readme_has_the_same_commands():
    assert commands(sections("../README.md")["On three machines"]) == commands(sections("cluster.md")[SET_UP])


def test_a_secure_cluster_is_formed_and_grown(page):
    page.turn_to("cluster.md", SET_UP)
    with comparing("cluster.md", SET_UP) as page.comparison:
        page.next()
        page.copy_and_start(1, 2, 3)
        page.next()
    page.turn_to("members.md", "Add nodes")
    with comparing("members.md", "Add nodes") as page.comparison:
        page.next()
        page.copy_and_start(4, 5)
        page.next()
    assert page.left == []
    assert page.findings() == {}
    assert "leadership transferred" in page.type("raftctl transfer-leader").stdout

    page.type("raftctl token create write shop")
    assert "copy the tokens file" in page.type("raftctl kv put a b --token-file shop.token", code=12).stderr
    for node in range(1, 6):
        page.type(f"scp certs/tokens 10.0.0.{node}:orders-{node}/")
    page.type("raftctl token revoke shop")
    stale = f"the tokens on nodes 1, 2, 3, 4 and 5 differ from those in {page._cluster.directory}/certs/tokens, and still include shop"
    page.until_doctor_finds({"tokens": stale})
    page.type("raftctl doctor", code=10)
    page.type("raftctl token create write shop --to new.token")
    for node in range(1, 5):
        page.type(f"scp certs/tokens 10.0.0.{node}:orders-{node}/")
    page.until_doctor_finds({"tokens": f"the tokens on node 5 differ from those in {page._cluster.directory}/certs/tokens"})

    page.type("raftctl token revoke admin --override admin-left")
    for node in range(1, 6):
        page.type(f"scp certs/tokens 10.0.0.{node}:orders-{node}/")
    page.until_doctor_finds(
        {
            "admin": "nodes 1, 2, 3, 4 and 5 have no client with the role admin, so members cannot be changed and nodes cannot be rebuilt"
        },
        "--token-file new.token",
    )
    assert "no admin is left" in (page.folder(2) / "log").read_text()
    assert "node 2 of cluster" in page.type(f"raft-engine inspect --config {page.folder(2)}/node.toml", code=None).stdout


def test_an_ordinary_week(page):
    here = page._cluster.directory
    _new, *steps = commands(sections("cluster.md")[SET_UP])
    page.left = [*commands(sections("cluster.md")["Correct a mistyped host"]), *steps]
    page.next()
    assert page.next().stdout.endswith("raftctl init\n")
    page.copy_and_start(1, 2, 3)
    page.next()
    assert "now belongs" not in page.type("raftctl status").stderr  # init has bound the context

    def give_access(laptop):
        page.turn_to("security.md", "Give a colleague access")
        page.next()
        page.copy_to_all()
        page.next()
        page.until_all_have_the_tokens()
        while page.left:
            page.next(on(laptop))

    def on(laptop):
        return {"raftctl ": f"RAFTCTL_CONFIG={laptop}/config.toml raftctl "}

    give_access("lost")
    page.turn_to("security.md", "Revoke a client's certificate")
    page.next()
    page.copy_to_all()
    page.until_all_have_the_tokens()
    page.next()
    give_access("new")
    page.type("raftctl status", on("lost"), code=12)

    old = page.type("raftctl token create write shop -o json").data["id"]
    page.left = ["scp certs/tokens 10.0.0.1:orders-1/"]
    page.copy_to_all()
    page.until_all_have_the_tokens()
    token, statuses, is_done = [(here / "shop.token").read_text().strip()], set(), threading.Event()

    def read():
        with httpx.Client(
            verify=ssl.create_default_context(cafile=here / "certs/ca.crt"), trust_env=False, timeout=60
        ) as client:
            while not is_done.wait(0.02):
                for node in (1, 2, 3):
                    url, headers = f"https://{page.network}{node}:9101/v1/status", {"authorization": f"Bearer {token[0]}"}
                    statuses.add(client.get(url, headers=headers).status_code)

    (reading := threading.Thread(target=read, daemon=True)).start()
    try:
        page.turn_to("security.md", "Rotate a credential")
        assert f"raftctl token revoke {old}" in page.next().stderr
        page.copy_to_all()
        page.until_all_have_the_tokens()
        page.next()
        token[0] = (here / "shop-2.token").read_text().strip()
        page.next({"5f3a9c1e": old})
        page.copy_to_all()
        page.until_all_have_the_tokens()
    finally:
        is_done.set()
        reading.join()
    assert statuses == {200}
    page.type("raftctl status --token-file shop.token", code=12)

    page.type("raftctl cert renew node-1")
    assert "node 1: does not use its latest certificate" in page.type("raftctl doctor", code=None).stdout
    page.type("raftctl health --wait")
    page.type("raftctl drain 10.0.0.3")
    page.processes[2].terminate()
    page.processes[2].wait()
    moved = page.folder(3).parent.rename(here / f"machines/{page.network}9") / "orders-3"
    page.turn_to("members.md", "Move a machine")
    page.next()
    page.next()
    page.start(page.left.pop(0), moved)
    page.until_listening(9)
    page.next()
    page.type("raftctl health --wait")
    assert page.findings() == {}
    assert f"member set-address {page.network}9" in page.type("raftctl history").stdout
