"""`dev up` and `cluster apply` deploy an application's class, and a client uses it."""

from __future__ import annotations

import zipfile
from pathlib import Path

import pytest

from raft_engine import Shared
from raft_engine.sync import connect
from tests.acceptance.cluster import CALM
from tests.acceptance.deployed import Deployed, write_wheels
from tests.ports import free_sandbox_port
from tests.service.served_classes import section

pytestmark = pytest.mark.full

SHOP = "from raft_engine import Shared\nclass Shop(Shared): pass\n"
RENAMED = "from raft_engine import Shared\nclass Store(Shared): backup_kind = 'shop.Shop'\n"
WITH_OWN_PACKAGES = 'export PYTHONPATH=$(echo "$(dirname "$(readlink -f "$0")")"/../lib/python*/site-packages)'
"""The programs of the stand-in package run this checkout, so they must be told of the environment that they are in."""


def test_a_local_cluster_serves_a_class_of_the_working_directory(make_cluster):
    tool = make_cluster(1)
    tool.config.unlink()
    (tool.directory / "shop.py").write_text(SHOP)
    port = free_sandbox_port()
    up = ("dev", "up", "--base-port", str(port), "--timeout", "120s", "--state-machine")
    assert "cannot be loaded" in tool.raftctl(*up, "shop:Shpo", code=2).stderr
    assert not Path(tool.environment()["RAFTCTL_DEV_DIR"]).exists()
    try:
        assert "the nodes serve shop:Shop" in tool.raftctl(*up, "shop:Shop").stdout
        assert connect(Shared, f"http://127.0.0.1:{port}").counter("hits").add(5) == 5
        assert "serves shop:Shop, not Shared" in tool.raftctl(*up, "Shared", code=3).stderr
        tool.raftctl("rejoin-node", "3", "--yes", "--confirm", "dev", "--timeout", "120s")
        assert connect(Shared, f"http://127.0.0.1:{port + 2}").counter("hits").add() == 6
        history = tool.raftctl("history", "-o", "json").data["items"]
        assert [("rejoin-node 3", "done")] == [(one["what"], one["outcome"]) for one in history if one["recorded"]]
    finally:
        tool.raftctl("dev", "down", "--purge", code=None)


def write_package(directory, version, source):
    about = {
        "METADATA": f"Metadata-Version: 2.1\nName: shop\nVersion: {version}\nRequires-Dist: raftctl\n",
        "WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
        "RECORD": "",
    }
    with zipfile.ZipFile(directory / f"shop-{version}-py3-none-any.whl", "w") as wheel:
        wheel.writestr("shop.py", source)
        for name, text in about.items():
            wheel.writestr(f"shop-{version}.dist-info/{name}", text)


@pytest.fixture
def machine(tmp_path):
    cluster = Deployed(tmp_path, 1, name="orders", **CALM)
    cluster.describe()
    yield cluster
    cluster.end()


def test_cluster_apply_installs_a_class_refuses_another_and_deploys_a_rename(machine):
    wheels, certs = machine.directory / "wheels", machine.directory / "certs"
    file = machine.directory / "orders-1/node.toml"
    plain = file.read_text()
    machine.raftctl("token", "create", "write", "web")
    hits = connect(Shared, machine[1].url, ca_file=certs / "ca.crt", token_file=machine.directory / "web.token").counter(
        "hits"
    )
    write_wheels(wheels, first=WITH_OWN_PACKAGES)
    write_package(wheels, 1, SHOP)
    file.write_text(plain + section("shop:Shop"))
    machine.apply("--package", "wheels")
    assert hits.add(5) == 5

    process = machine[1].systemctl("show", "InvocationID")
    for wrong in ("Shared", None):
        file.write_text(plain + section(wrong))
        assert "has the data of" in machine.apply(code=5).transcript()
    assert machine[1].systemctl("show", "InvocationID") == process

    write_package(wheels, 2, RENAMED)
    file.write_text(plain + section("shop:Store"))
    machine.apply("--package", "wheels", "--override", "writes-go-on")
    assert (hits.add(), (machine[1].data / "sm/served-class").read_text()) == (6, "shop:Store\n")
