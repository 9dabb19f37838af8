"""The pages on setting up a secure cluster, followed literally. Addresses on loopback stand for the machines."""

from __future__ import annotations

import json
import shutil
import ssl
import threading
import time

import httpx
import pytest

from tests.acceptance.cluster import DEADLINE_S, STEADY
from tests.acceptance.deployed import Deployed, write_wheels
from tests.acceptance.pages import Reader, calm, commands, sections
from tests.samples import comparing

pytestmark = pytest.mark.full

SET_UP = "A cluster on three machines"


class Machines(Reader):
    """A reader with empty machines."""

    def __init__(self, cluster):
        super().__init__(cluster, "")
        self.network = self.words["10.0.0."] = cluster.network

    def turn_to(self, page, heading):
        assert self.left == []
        self.left = commands(sections(page)[heading])

    def follow(self, page, heading):
        self.turn_to(page, heading)
        while self.left:
            self.next()

    def deploy(self):
        self.turn_to("cluster.md", SET_UP)
        self.next()
        for settings in self._cluster.directory.glob("orders-*/node.toml"):
            calm(settings, STEADY)
        self.next()

    def copy_tokens(self, *nodes):
        for node in nodes:
            shutil.copy(self._cluster.directory / "certs/tokens", self._cluster[node].config.parent)

    def findings(self, options=""):
        found = json.loads(self.type(f"raftctl doctor -o json {options}", code=None).stdout)["data"]["findings"]
        return {one["rule"]: one["evidence"] for one in found if one["rule"] in {"tokens", "admin", "settings", "endpoints"}}

    def until_doctor_finds(self, wanted, options=""):
        end = time.monotonic() + DEADLINE_S
        while (found := self.findings(options)) != wanted:
            assert time.monotonic() < end, found


@pytest.fixture
def page(tmp_path):
    cluster = Deployed(tmp_path, 5, name="orders")
    yield Machines(cluster)
    cluster.end()


def test_a_secure_cluster_is_formed_and_grown(page):
    with comparing("cluster.md", SET_UP) as page.comparison:
        page.deploy()
    with comparing("maintenance.md", "Add nodes") as page.comparison:
        page.follow("maintenance.md", "Add nodes")
    page.comparison = None
    assert page.findings() == {}
    assert "leadership transferred" in page.type("raftctl trigger transfer-leader").stdout

    page.type("raftctl token create write shop")
    page.type("raftctl kv put a b --token-file shop.token", code=12)
    page.copy_tokens(*range(1, 6))
    page.type("raftctl token revoke shop")
    stale = f"the tokens on nodes 1, 2, 3, 4 and 5 differ from those in {page._cluster.directory.resolve()}/certs/tokens, and still include shop"
    page.until_doctor_finds({"tokens": stale})
    page.type("raftctl doctor", code=10)
    page.type("raftctl token create write shop --to new.token")
    page.copy_tokens(*range(1, 5))
    page.until_doctor_finds(
        {"tokens": f"the tokens on node 5 differ from those in {page._cluster.directory.resolve()}/certs/tokens"}
    )

    page.type("raftctl token revoke admin --override admin-left")
    page.copy_tokens(*range(1, 6))
    page.until_doctor_finds(
        {
            "admin": "nodes 1, 2, 3, 4 and 5 have no client with the role admin, so members cannot be changed and nodes cannot be rebuilt"
        },
        "--token-file new.token",
    )
    assert "no admin is left" in page._cluster[2].log.read_text()


def test_timers_a_renewal_an_upgrade_and_the_way_back(page):
    cluster = page._cluster
    page.deploy()
    page.follow("backups.md", "Daily backup")
    page.follow("repairs.md", "On a timer")
    page.type(f"RAFTCTL_CONFIG={cluster[1].config.with_name('raftctl.toml')} raftctl backup save saved.raftbackup")
    page.type(f"RAFTCTL_CONFIG={cluster[2].config.with_name('doctor-fix.toml')} raftctl rejoin-node 3 --dry-run")
    page.follow("security.md", "Renew a certificate")
    assert cluster[3].config.with_name("node-3.crt").read_text() == (cluster.directory / "certs/node-3.crt").read_text()
    cluster[3].software.write_text("#!/no/such/python\n")
    page.follow("maintenance.md", "Upgrade the operating system")
    assert cluster[3].software.parents[1].name.endswith("-rebuilt")
    earlier = cluster[1].software
    shutil.copytree(cluster.directory / "wheels", cluster.directory / "wheels-0.9.0")
    write_wheels(cluster.directory / "wheels", first=": newer")
    page.follow("upgrade.md", "Upgrade node by node")
    assert cluster[1].software != earlier
    page.follow("upgrade.md", "The way back")
    assert cluster[1].software == earlier
    page.follow("upgrade.md", "Finish")


def test_a_node_moves_to_a_larger_disk(page):
    page.deploy()
    node, settings = page._cluster[3], page._cluster.directory / "orders-3/node.toml"
    disk = node.directory / "srv"
    settings.write_text(settings.read_text().replace('"data"', f'"{disk}"'))
    page.words |= {"/var/lib/raft": str(node.data), "/srv/raft": str(disk)}
    page.follow("maintenance.md", "Move to a larger disk")
    assert (disk / "lock").read_text() == node.systemctl("show", "InvocationID")


def test_an_ordinary_week(page):
    here = page._cluster.directory
    page.type(commands(sections("cluster.md")[SET_UP])[0].replace("10.0.0.3", "10.0.0.33"))
    page.deploy()
    assert "now belongs" not in page.type("raftctl status").stderr  # the context is bound already

    def give_access(laptop):
        page.turn_to("security.md", "Give a colleague access")
        page.next()
        page.next()
        page.next()
        while page.left:
            page.next(on(laptop))

    def on(laptop):
        return {"raftctl ": f"RAFTCTL_CONFIG={laptop}/config.toml raftctl "}

    give_access("lost")
    page.follow("security.md", "Revoke a client's certificate")
    give_access("new")
    page.type("raftctl status", on("lost"), code=12)

    old = page.type("raftctl token create write shop -o json").data["id"]
    page.type("raftctl cluster apply")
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
        page.next()
        token[0] = (here / "shop-2.token").read_text().strip()
        page.next({"5f3a9c1e": old})
        page.next()
    finally:
        is_done.set()
        reading.join()
    assert statuses == {200}
    page.type("raftctl status --token-file shop.token", code=12)

    page.type("raftctl cert renew node-1")
    assert "node 1: does not use its latest certificate" in page.type("raftctl doctor", code=None).stdout
    page.type("raftctl health --wait")
    page.type("raftctl drain 10.0.0.3")
    (moved := page._cluster[3]).systemctl("stop")
    moved.directory.with_name(f"{page.network}9").symlink_to(moved.directory)
    page.follow("maintenance.md", "Move a machine")
    page.type("raftctl health --wait")
    assert page.findings() == {}
    assert f"member set-address {page.network}9" in page.type("raftctl history").stdout


def test_a_cluster_outlives_its_lost_directory(page):
    here = page._cluster.directory
    page.deploy()
    shop = page.type("raftctl token create write shop -o json").data["id"]
    page.type("raftctl cluster apply")
    page.type("raftctl kv put key kept")
    for place in (here / "certs", *here.glob("orders-*")):
        shutil.rmtree(place)
    page.turn_to("cluster-apply.md", "If `certs/` is lost")
    while len(page.left) > 1:
        page.next()
    result = page.type(f"{page.left.pop()} -o json", code=10).data
    (admin,) = result["undecided"].keys() - {shop}
    assert (result["formed"], result["left"]) == (False, {})
    page.type(f"raftctl cluster apply --keep {shop} --revoke {admin}")
    assert "kept" in page.type("raftctl kv get key --token-file shop.token").stdout
