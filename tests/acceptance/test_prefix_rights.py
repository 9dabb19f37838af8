"""A token that is limited to prefixes, with raftctl and real nodes."""

from __future__ import annotations

import base64
import json
from pathlib import Path

import pytest

from tests.acceptance.cluster import Cluster
from tests.acceptance.conftest import ClusterMaker
from tests.tokens import hash_token

pytestmark = pytest.mark.full

SHOP = {"authorization": "Bearer shop"}


def begin(cluster: Cluster) -> None:
    """Start nodes that know the tokens `root` and `shop`. The test's clients use the first, and raftctl the second."""
    lines = f"admin ann {hash_token('root')}\nmonitor shop:prefix-rights:write:shop/,jobs/ {hash_token('shop')}\n"
    for name, text in (("tokens", lines), ("token", "shop")):
        (cluster.directory / name).write_text(text)
        (cluster.directory / name).chmod(0o600)
    for node in cluster:
        node.extra = f'\n[security]\ntokens = "{cluster.directory / "tokens"}"\n'
        cluster.write_config(node)
        node.client.headers["authorization"] = "Bearer root"
    cluster.config.write_text(cluster.config.read_text() + 'token-file = "token"\n')
    cluster.begin()


def export_of(path: Path, *keys: str) -> str:
    value = base64.b64encode(b"imported").decode()
    path.write_text("".join(json.dumps({"key": key, "value_base64": value}) + "\n" for key in keys))
    return str(path)


def test_the_kv_commands_work_inside_the_prefixes_and_name_them_outside(make_cluster: ClusterMaker, tmp_path: Path):
    cluster = make_cluster()
    begin(cluster)
    cluster.put("bank/a", b"theirs")
    for line in ("put shop/a 1 --dry-run", "put shop/a 1", "put shop/b 2", "delete shop/b --dry-run", "delete shop/b"):
        cluster.raftctl("kv", *line.split())
    assert cluster.raftctl("kv", "get", "shop/a", "-o", "json").data["value"] == "1"
    inside = export_of(tmp_path / "inside", "jobs/a", "shop/a", "shop/c")
    imported = cluster.raftctl("kv", "import", inside, "--yes", "-o", "json")
    assert (imported.data["written"], "not recorded" in imported.stdout) == (3, False)
    assert cluster.raftctl("kv", "list", "shop/", "--count", "-o", "json").data["count"] == 2
    assert cluster.raftctl("kv", "usage", "-o", "json").data["keys"] == 3
    assert (
        cluster.raftctl("kv", "delete", "--prefix", "shop/", "--yes", "--confirm", "demo", "-o", "json").data["deleted"] == 2
    )

    mixed = export_of(tmp_path / "mixed", "jobs/b", "zoo/a")
    outside = ("get bank/a", "put bank/a 1", "put bank/a 1 --dry-run", "delete bank/a", "list", "delete --prefix b --yes")
    for line in (*outside, f"import {mixed} --yes"):
        assert "shop/ or jobs/" in cluster.raftctl("kv", *line.split(), "-o", "json", code=12).error["message"]
    assert [cluster.leader().read(key) for key in ("bank/a", "jobs/b")] == [b"theirs", None]


def test_a_limited_token_renews_an_expiring_key_and_sees_it_go(make_cluster: ClusterMaker):
    cluster = make_cluster()
    begin(cluster)
    follower = cluster.followers()[0]
    cluster.raftctl("kv", "put", "jobs/plain", "v")
    path = "/v1/kv/jobs/owner?forward=proxy&ttl="
    revision = follower.client.put(f"{follower.url}{path}1h", content=b"me", headers=SHOP).json()["revision"]
    assert follower.client.get(f"{follower.url}/v1/kv?prefix=raftctl/ttl/", headers=SHOP).status_code == 403
    assert [item["expiring"] for item in cluster.raftctl("kv", "list", "jobs/", "-o", "json").data["items"]] == [True, False]
    assert "jobs/owner" not in cluster.raftctl("kv", "export", "jobs/").stdout
    renewal = follower.client.patch(f"{follower.url}{path}1s", headers=SHOP | {"if-match": f'"{revision}"'})
    assert renewal.json()["revision"] == revision
    watch = "kv", "watch", "--after", str(revision), "--count", "1", "-o", "jsonl"
    change = cluster.raftctl(*watch, "--prefix", "jobs/").data
    assert (change["op"], change["key"]) == ("delete", "jobs/owner")
    assert "shop/ or jobs/" in cluster.raftctl(*watch, "--prefix", "bank/", code=12).stderr
