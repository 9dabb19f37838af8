"""History, support bundle, retired data and keys in bulk, on a cluster with a past."""

from __future__ import annotations

import base64
import hashlib
import json
import tarfile

import pytest

from tests.acceptance.cluster import wait_until
from tests.acceptance.lived_in import KEYS

pytestmark = pytest.mark.full

CONFIRMED = ("--yes", "--confirm", "orders")


def events(cluster, *options):
    return cluster.raftctl("history", *options, "-o", "json").data["items"]


def test_history_says_who_and_why_after_all_nodes_have_restarted(lived_in):
    old, new = lived_in.leader().node_id, lived_in.followers()[0].node_id
    lived_in.raftctl("transfer-leader", "--to", str(new), "--reason", "patch night", "--yes")
    lived_in.settled()  # the next leader names its predecessor by the last entry in its log
    wait_until(  # the audit log is written in the background
        lambda: any(one["reason"] == "patch night" and one["cause"] for one in events(lived_in, "--kind", "election")),
        "the history has the election",
    )
    lived_in[new].kill()
    third = lived_in.leader(among=[node.node_id for node in lived_in if node.alive]).node_id
    warnings = lived_in.raftctl("history", "-o", "json").document["warnings"]
    assert [f"no history from node {new}"] == [warning.partition(",")[0] for warning in warnings]
    lived_in[new].start()
    for node in lived_in:
        node.terminate()
    for node in lived_in:
        node.start()
    lived_in.settled()
    elections = events(lived_in, "--kind", "election")
    terms = [one["term"] for one in elections]
    assert sorted(set(terms)) == terms
    place = next(place for place, one in enumerate(elections) if one["reason"] == "patch night")
    assert (new, "alice", f"node {old} handed over") == tuple(elections[place][name] for name in ("node", "who", "cause"))
    assert third == elections[place + 1]["node"]
    assert f"the previous leader, node {new}, was unreachable" == elections[place + 1]["cause"]
    members = events(lived_in, "--kind", "members")
    assert ("node 7 removed; voters are 1, 2 and 3", "alice") in [(one["what"], one["who"]) for one in members]
    assert len(members) == len({one["index"] for one in members})


def test_retired_data_is_reported_and_removed(lived_in):
    node = lived_in.followers()[0]
    lived_in.raftctl("rejoin-node", str(node.node_id), *CONFIRMED)
    lived_in.settled()  # doctor reports no retired data while a node still shows the run
    [directory] = node.data.glob("retired-*")
    assert directory.name in lived_in.raftctl("retired", "list").stdout
    findings = lived_in.raftctl("doctor", "-o", "json", code=None).data["findings"]
    [fix] = [one["fix"] for one in findings if one["rule"] == "retired"]
    lived_in.raftctl(*fix.split()[1:], "--dry-run")
    assert directory.exists()
    lived_in.raftctl(*fix.split()[1:], *CONFIRMED)
    assert not directory.exists()
    assert any(one["what"].startswith("retired remove") for one in events(lived_in))
    lived_in.raftctl("verify", "digest")


def test_a_bundle_has_all_nodes_that_answer_and_no_secret(lived_in):
    value = b"planted-value-8c1f0d"
    lived_in.raftctl("kv", "put", "planted-key", value.decode(), "--reason", "a test")
    down = lived_in.followers()[0]
    down.kill()
    manifest = lived_in.raftctl("support-bundle", "bundle.tar.gz", "-o", "json").data
    down.start()
    wait_until(lived_in.is_whole, "the node is back")
    assert [f"no report from node {down.node_id}"] == [gap.partition(",")[0] for gap in manifest["missing"]]
    with tarfile.open(lived_in.directory / "bundle.tar.gz") as archive:
        files = {member.name.partition("/")[2]: archive.extractfile(member).read() for member in archive}
    for node in set(lived_in.nodes) - {down.node_id}:
        assert b"raft_term" in files[f"node-{node}/metrics.txt"]
        assert node == json.loads(files[f"node-{node}/settings.json"])["settings"]["node_id"]
    assert all(json.loads(files[name]) for name in ("status.json", "doctor.json", "history.json"))
    token = lived_in.token.read_bytes().strip()
    keys = [path.read_bytes().splitlines()[1] for path in lived_in.ca.parent.glob("*.key")]
    secrets = [value, b"planted-key", *KEYS.values(), token, hashlib.sha256(token).hexdigest().encode(), *keys]
    whole = b"".join(files.values())
    assert [] == [secret for secret in secrets if secret in whole or base64.b64encode(secret).rstrip(b"=") in whole]
    assert 0o600 == (lived_in.directory / "bundle.tar.gz").stat().st_mode & 0o777


def test_keys_are_exported_deleted_and_imported_again(lived_in):
    lines = [{"key": f"bulk/{number:05}", "value": f"ü {number}"} for number in range(25_000)]
    lines.append({"key_base64": base64.b64encode(b"bulk/\xff\n").decode(), "value_base64": "AP8="})
    text = "".join(json.dumps(line) + "\n" for line in lines)
    lived_in.raftctl("kv", "import", "-", "--yes", stdin=text)
    assert "25001\n" == lived_in.raftctl("kv", "list", "bulk/", "--count").stdout
    assert 25_001 == len(lived_in.raftctl("kv", "list", "bulk/", "-o", "name").stdout.splitlines())
    assert lines == [json.loads(line) for line in lived_in.raftctl("kv", "export", "bulk/").stdout.splitlines()]
    lived_in.raftctl("kv", "delete", "--prefix", "bulk/", "--reason", "tidy", *CONFIRMED)
    assert "0\n" == lived_in.raftctl("kv", "list", "bulk/", "--count").stdout
    assert str(len(KEYS)) == lived_in.raftctl("kv", "list", "config/", "--count").stdout.strip()
    deletions = [(one["what"], one["who"]) for one in events(lived_in) if one["reason"] == "tidy"]
    assert [("kv delete --prefix bulk/: 25,001 keys", "alice")] == deletions
