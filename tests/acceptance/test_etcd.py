"""raftctl on real clusters of etcd: the same verbs, and what is refused."""

from __future__ import annotations

import hashlib
import json
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftctl.client.etcd.channel import Channels, Login
from raftctl.client.etcd.messages import hash_of
from raftctl.client.etcd.protobuf import encode
from raftctl.client.http_types import Tls
from raftctl.client.unconfirmed_changes import UnconfirmedChanges
from raftctl.deadline import Deadline
from raftctl.errors import CtlError
from raftctl.text import human_bytes
from tests.acceptance.cluster import DEADLINE_S, wait_until
from tests.acceptance.etcd_cluster import CALM, EtcdCluster, environment, needs_etcd, needs_etcdctl
from tests.certificates import SERVER, Authority

pytestmark = [needs_etcd, pytest.mark.slow]


@pytest.fixture(scope="module")
def formed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EtcdCluster]:
    with EtcdCluster(tmp_path_factory.mktemp("etcd"), options=CALM) as cluster:
        cluster.form()
        yield cluster


@pytest.fixture
def cluster(formed: EtcdCluster) -> EtcdCluster:
    """The cluster of this module, once it has settled after the previous test."""
    formed.wait_until_settled(3)
    return formed


def leader_of(cluster: EtcdCluster) -> int:
    return cluster.data("status")["leader"]


def test_members_are_numbered_by_name_and_keep_their_numbers(cluster: EtcdCluster):
    nodes = cluster.data("nodes")["nodes"]
    assert {node["node_id"]: node["status"]["etcd"]["name"] for node in nodes} == {1: "m1", 2: "m2", 3: "m3"}
    assert {node["node_id"]: node["management"] for node in nodes} == cluster.clients
    assert 'member = "m3"' in (cluster.folder / "config.toml").read_text("utf-8")


def test_one_endpoint_without_a_context_is_enough(cluster: EtcdCluster):
    shown = cluster.done("--engine", "etcd", "-e", cluster.clients[2], "status")
    assert "3 of 3 voters up" in shown
    assert "3 of 3 voters up" in cluster.done("status", RAFTCTL_ENDPOINT=cluster.clients[2], RAFTCTL_ENGINE="etcd")


def test_the_tab_key_and_a_forgotten_engine(cluster: EtcdCluster):
    words = {"_RAFTCTL_COMPLETE": "complete_bash", "COMP_WORDS": "raftctl drain ", "COMP_CWORD": "2"}
    assert cluster.raftctl(**words).stdout.split() == ["m1", "m2", "m3", "1", "2", "3"]
    assert "--engine etcd" in cluster.raftctl("-e", cluster.clients[1], "status").stderr


def test_leadership_is_transferred_and_seen(cluster: EtcdCluster):
    target = leader_of(cluster) % 3 + 1
    result = cluster.data("transfer-leader", "--to", str(target), "--yes")
    assert (result["leader"], leader_of(cluster)) == (target, target)
    assert "already leads" in cluster.done("transfer-leader", "--to", str(target), "--yes")
    assert "No rule would refuse this" in cluster.done("explain", "transfer-leader", "--to", str(target % 3 + 1))
    assert "leadership transferred" in cluster.done("transfer-leader", "--yes")


def test_a_forced_election_is_a_transfer(cluster: EtcdCluster):
    before = leader_of(cluster)
    assert cluster.raftctl("trigger", "elect", "--yes").returncode == 2
    assert cluster.data("trigger", "elect", "--force", "--yes")["node"] == leader_of(cluster) != before


def test_hashes_of_all_members_are_compared(cluster: EtcdCluster):
    compared = cluster.data("verify", "digest")
    assert compared["equal"] is compared["complete"] is True
    assert len(compared["nodes"]) == 3


def test_a_fresh_entry_precedes_a_defragmentation(cluster: EtcdCluster):
    def committed() -> int:
        return max(node["status"]["committed"]["index"] for node in cluster.data("status")["nodes"])

    before = committed()
    cluster.done("defragment", "--node", str(leader_of(cluster) % 3 + 1), "--yes")
    assert committed() > before


def test_doctor_and_the_other_reads_work(cluster: EtcdCluster):
    report = json.loads(cluster.raftctl("-o", "json", "doctor").stdout)["data"]
    assert {one["rule"] for one in report["findings"]} <= {"versions", "slow-disk", "elections"}, report["findings"]
    assert [one["quota_bytes"] for one in report["etcd"]["metrics"].values()] == [2 << 30] * 3
    assert [len(one["active_peers"]) for one in report["etcd"]["metrics"].values()] == [2] * 3
    ranges = [cluster.raftctl("doctor", "-v", *more).stderr.count("KV/Range") for more in ((), ("--all-contexts",))]
    assert ranges[1] < ranges[0]  # the keys are not counted for a line that does not show them
    plain = cluster.raftctl("doctor")
    assert ("SYNC P99" in plain.stdout) == (plain.returncode != 0)
    assert "SYNC P99" in cluster.raftctl("doctor", "-o", "wide").stdout
    assert "2.0 GiB" in cluster.done("status")
    assert "nothing to do" in cluster.done("defragment", "--threshold", "1GiB", "--yes")
    assert "a quorum confirmed" in cluster.done("heartbeat")
    assert "3 of 3 up" in cluster.done("top", "--count", "1")
    assert "is follower in term" in cluster.done("watch", "--count", "3")


@pytest.mark.parametrize(
    ("words", "instead"),
    [
        (["elect", "--no-pre-vote", "--yes"], "for a transfer"),
        (["purge-log", "--upto", "5", "--yes"], "--snapshot-count"),
        (["kv", "get", "a"], "etcdctl get"),
        (["member", "demote", "1", "--yes"], "member add"),
        (["snapshot", "--yes"], "snapshot save FILE"),
        (["runtime-config", "get"], "no such switches"),
    ],
)
def test_a_verb_that_etcd_has_not_is_refused_with_what_helps(cluster: EtcdCluster, words: list[str], instead: str):
    result = cluster.raftctl("-o", "json", *words)
    error = json.loads(result.stdout or result.stderr)
    assert (result.returncode, error["code"]) == (5, "not_supported")
    assert instead in error["hint"]


@pytest.mark.full
def test_a_silent_member_is_a_row_and_a_finding(tmp_path: Path):
    with EtcdCluster(tmp_path) as cluster:
        cluster.form()
        victim = leader_of(cluster) % 3 + 1
        cluster.kill(victim)
        health = cluster.raftctl("health")
        assert (health.returncode, "tolerates no failure" in health.stdout) == (10, True)
        refused = cluster.raftctl("transfer-leader", "--to", str(victim), "--yes")
        assert (refused.returncode, "target-reachable" in refused.stderr) == (5, True)
        cluster.kill(leader_of(cluster))
        assert cluster.raftctl("doctor").returncode == 11
        (last,) = cluster.running
        cluster.kill(last)
        assert cluster.raftctl("status").returncode == 4


def test_a_snapshot_is_saved_with_its_hash(cluster: EtcdCluster, tmp_path: Path):
    for words in (["snapshot", "save"], ["backup", "save"]):
        assert cluster.raftctl(*words, str(tmp_path / "other.db"), "--confirm", "other").returncode == 5
        saved = cluster.data(*words, str(tmp_path / "cp.db"))
        content = (tmp_path / "cp.db").read_bytes()
        assert content[-32:] == hashlib.sha256(content[:-32]).digest()
        assert saved["sha256"] == hashlib.sha256(content).hexdigest()
    assert [path.name for path in tmp_path.iterdir()] == ["cp.db"]
    assert cluster.data("backup", "verify", str(tmp_path / "cp.db"))["sha256"] == saved["sha256"]
    (tmp_path / "cp.db").write_bytes(content[:-512])
    assert cluster.raftctl("backup", "verify", str(tmp_path / "cp.db")).returncode == 14


def test_a_piped_snapshot_gets_no_advice_that_etcd_refuses(cluster: EtcdCluster):
    command = [sys.executable, "-m", "raftctl", "backup", "save", "-"]
    done = subprocess.run(command, capture_output=True, env=environment(cluster.folder), check=True)
    assert done.stdout[-32:] == hashlib.sha256(done.stdout[:-32]).digest()
    assert b"--record" not in done.stderr


def test_backups_are_recorded_and_only_the_latest_intact_ones_are_kept(cluster: EtcdCluster, tmp_path: Path):
    tmp_path = tmp_path.resolve()

    def save():
        return Path(cluster.data("backup", "save", str(tmp_path), "--keep", "2")["path"])

    of_another = tmp_path / "cp-1234abcd-20200101T000000Z-5.db"
    of_another.touch()
    oldest, damaged = save(), save()
    damaged.write_bytes(damaged.read_bytes()[:-1])
    third = save()
    assert {*tmp_path.iterdir()} == {of_another, oldest, damaged, third}
    fourth = save()
    assert {*tmp_path.iterdir()} == {of_another, third, fourth}
    assert cluster.data("backup", "status", "--max-age", "1h")["backup"]["path"] == str(fourth)


def test_the_variables_of_etcdctl_count_without_a_context(cluster: EtcdCluster, tmp_path: Path):
    variables = {"ETCDCTL_ENDPOINTS": cluster.clients[2], "RAFTCTL_CONFIG": str(tmp_path / "none.toml")}
    assert "3 of 3 voters up" in cluster.done("--engine", "etcd", "status", **variables)
    assert cluster.raftctl("status", **variables).returncode == 3
    cluster.done("status", ETCDCTL_CACERT=str(tmp_path / "missing.crt"))
    variables |= {
        "ETCDCTL_ENDPOINTS": cluster.clients[2].partition("://")[2],
        "ETCDCTL_CACERT": str(tmp_path / "missing.crt"),
    }
    assert "missing.crt" in cluster.raftctl("--engine", "etcd", "status", **variables).stderr


def test_a_drained_member_no_longer_leads(cluster: EtcdCluster):
    leader = leader_of(cluster)
    cluster.done("drain", str(leader), "--yes")
    assert leader_of(cluster) != leader


@pytest.mark.full
def test_a_member_is_added_promoted_and_removed(tmp_path: Path):
    with EtcdCluster(tmp_path, 4) as cluster:
        cluster.form_without_the_last()
        added = cluster.data("member", "add", f"m4={cluster.peers[4]}", "--yes")  # etcd refuses it for 5 s
        assert "never started" in cluster.done("status")
        assert "member remove 4" in cluster.raftctl("doctor").stdout
        cluster.start(4, initial=added["effective"]["initial_cluster"], state="existing")
        cluster.wait_for_health()
        for words in (["defragment", "--yes"], ["verify", "digest"]):
            result = cluster.raftctl(*words)
            assert (result.returncode, "node 4 is skipped" in result.stdout + result.stderr) == (0, True)
        wait_until(lambda: cluster.raftctl("member", "promote", "4", "--yes").returncode == 0, "node 4 is a voter")
        assert cluster.data("status")["voters"] == 4
        leader = leader_of(cluster)
        cluster.done("member", "remove", str(leader), "--yes", "--confirm", "cp")
        assert cluster.data("status")["voters"] == 3
        assert leader_of(cluster) != leader


def exceed_the_quota(cluster: EtcdCluster) -> None:
    """Restart the only member with a quota of 2 MiB, which its database exceeds.

    If writes fill a database up to its quota, etcd's batches decide how much of the file is in use.
    """
    cluster.kill(1)
    cluster.options = ("--quota-backend-bytes", str(2 << 20))
    cluster.start()
    cluster.wait_until_settled(1)
    cluster.fill_up()


@pytest.mark.full
@needs_etcdctl
def test_a_full_database_takes_writes_again(tmp_path: Path):
    with EtcdCluster(tmp_path, 1) as cluster:
        cluster.form()
        assert cluster.fill(30, 100_000)
        assert cluster.ask(1, "Maintenance/Hash", wait_s=DEADLINE_S)  # it commits the last batch of writes
        exceed_the_quota(cluster)
        assert cluster.ask(1, "Maintenance/Hash", wait_s=DEADLINE_S)  # each commit changes the bytes in use
        (reported,) = json.loads(cluster.etcdctl("endpoint", "status", "-w", "json").stdout)
        rest = reported["Status"]["dbSizeInUse"] - 3 * (len("key-0") + 100_000)
        assert rest > 27 * 100_000, reported
        diagnosis = cluster.raftctl("doctor").stdout
        assert "nospace" in diagnosis, diagnosis
        assert diagnosis.count("fix: raftctl compact") == 1, diagnosis
        rows = f"key- 3 293.0 KiB\nold revisions and overhead {human_bytes(rest)}\n"
        assert rows in re.sub(" +", " ", diagnosis), diagnosis
        revision = reported["Status"]["header"]["revision"]
        refused = cluster.raftctl("alarm", "clear", "--yes")
        assert (refused.returncode, "space-free" in refused.stderr) == (5, True), refused
        assert f"compact --upto {revision}\n" in refused.stderr, refused
        cluster.done("compact", "--upto", str(revision), "--yes")
        assert "deleted already" in cluster.done("compact", "--upto", str(revision), "--yes")
        cluster.done("rolling-restart", "--dry-run", "--override", "writes-go-on")
        cluster.done("defragment", "--threshold", "50%", "--yes")
        assert "writes are accepted" in cluster.done("alarm", "clear", "--yes")
        for how in ("--dry-run", "--yes"):
            assert '"changed": false' in cluster.done("alarm", "clear", how, "-o", "json")
        assert cluster.fill(1)
        diagnosis = cluster.raftctl("doctor").stdout
        assert ("rules checked" in diagnosis, "nospace" in diagnosis) == (True, False), diagnosis


@pytest.mark.full
@needs_etcdctl
def test_users(tmp_path: Path):
    with EtcdCluster(tmp_path, 2, ("--bcrypt-cost", "4")) as cluster:
        cluster.start(1, initial=f"m1={cluster.peers[1]}")
        cluster.add_context("--user", "root", "--password-file", str(tmp_path / "password"))
        (tmp_path / "password").write_text("secret-1\n", "utf-8")
        (tmp_path / "password").chmod(0o600)
        cluster.wait_for_health()
        users = (["add", "root:secret-1"], ["grant-role", "root", "root"], ["add", "eve:secret-2"])
        for words in (*(["user", *words] for words in users), ["auth", "enable"]):
            assert cluster.etcdctl(*words).returncode == 0
        assert "equal" in cluster.done("verify", "digest")
        assert "equal" in cluster.done("verify", "digest", "--user", "root:secret-1")
        shell = {"RAFTCTL_CONFIG": str(tmp_path / "other.toml"), "ETCDCTL_ENDPOINTS": cluster.clients[1]}
        shell["ETCDCTL_USER"] = "root:secret-1"
        assert "equal" in cluster.done("--engine", "etcd", "verify", "digest", **shell)
        cluster.done("context", "add", "other", "--engine", "etcd", **shell)
        assert "equal" in cluster.done("verify", "digest", **shell)
        wrong = cluster.raftctl("verify", "digest", RAFTCTL_PASSWORD="secret-1x")
        assert (wrong.returncode, "check the user and the password" in wrong.stderr) == (12, True)
        assert "secret-1" not in wrong.stdout + wrong.stderr
        for words in (["verify", "digest"], ["defragment", "--yes"]):
            refused = cluster.raftctl("--user", "eve", *words, RAFTCTL_PASSWORD="secret-2")
            assert (refused.returncode, "needs the role root" in refused.stderr) == (12, True)
        login = Login("root", "secret-1")
        login.token = "ended"
        channels = Channels(tls=Tls(), login=login, deadline=Deadline(0.0), changes=UnconfirmedChanges())
        assert hash_of(channels.read(cluster.clients[1], "Maintenance/HashKV", within_s=30.0)).partition("-")[0].strip("0")

        added = cluster.data("member", "add", f"m2={cluster.peers[2]}", "--yes")
        cluster.start(2, initial=added["effective"]["initial_cluster"], state="existing")

        def read() -> bytes:
            """A learner answers users that have logged in elsewhere."""
            login.token = ""
            try:
                return channels.read(cluster.clients[2], "KV/Range", encode({1: b"a", 7: 1}), within_s=5.0)
            except CtlError as error:
                # The learner may not know the token yet, and a login that times out counts as `no_leader`.
                if "invalid auth token" not in error.message and error.code not in {"unreachable", "no_leader"}:
                    raise
                return b""

        wait_until(read, "the learner answers")
        learner = ("--engine", "etcd", "-e", cluster.clients[2], "--user", "root")
        alone = cluster.raftctl(*learner, "status", RAFTCTL_PASSWORD="secret-1")
        assert (alone.returncode, "name a voter" in alone.stderr) == (4, True)
        channels.close()


@pytest.mark.full
def test_client_certificates(tmp_path: Path):
    authority = Authority(tmp_path)
    cert, key = authority.node(1, purposes=SERVER)
    client_cert, client_key = authority.client("ops")
    options = (f"--cert-file={cert}", f"--key-file={key}", "--client-cert-auth", f"--trusted-ca-file={authority.file}")
    with EtcdCluster(tmp_path, 1, options, scheme="https") as cluster:
        cluster.start()
        cluster.add_context("--cacert", str(authority.file), "--cert", str(client_cert), "--key", str(client_key))
        cluster.wait_for_health()
        words = ["--engine", "etcd", "-e", cluster.clients[1], "--cacert", str(authority.file)]
        certificates = json.loads(cluster.raftctl("-o", "json", "doctor").stdout)["data"]["etcd"]["certificates"]
        assert [one["use"] for one in certificates if one["not_after"]] == ["authority", "client", "server"]
        shell = {"ETCDCTL_CERT": str(client_cert), "ETCDCTL_KEY": str(client_key), "SSL_CERT_FILE": str(authority.file)}
        cluster.done("--engine", "etcd", "-e", cluster.clients[1].partition("://")[2], "status", **shell)
        bare = cluster.raftctl(*words, "status")
        assert (bare.returncode, "asks for a client certificate" in bare.stderr) == (12, True)
        wrong = cluster.raftctl(*words, "--cert", str(cert), "--key", str(key), "status")
        assert (wrong.returncode, "--trusted-ca-file" in wrong.stderr) == (12, True)
        for url, hint in (
            (cluster.clients[1].replace("https", "http"), "need https"),
            (cluster.clients[1], "--cacert FILE"),
        ):
            assert hint in cluster.raftctl("--engine", "etcd", "-e", url, "status").stderr


@pytest.mark.full
@needs_etcdctl
def test_doctor_frees_a_full_database_that_needs_no_compaction(tmp_path: Path):
    with EtcdCluster(tmp_path, 1) as cluster:
        cluster.form()
        assert cluster.fill(20, 120_000)
        assert cluster.etcdctl("compact", "--physical", "21").returncode == 0
        exceed_the_quota(cluster)
        assert cluster.fix() == ["raftctl defragment", "raftctl alarm clear"]
        assert cluster.fill(1)


@pytest.mark.full
def test_doctor_counts_values_of_which_few_fit_a_reply(tmp_path: Path):
    with EtcdCluster(tmp_path, count=1, options=("--max-request-bytes", str(10 << 20))) as cluster:
        cluster.form()
        for number in range(8):
            assert cluster.ask(1, "KV/Put", {1: f"large/{number}", 2: bytes(9 << 20)}, wait_s=60)
        assert "large/" in cluster.raftctl("doctor", "-o", "wide", "--timeout", "2m").stdout
