"""No run stops a real member of etcd that its certificates would keep from returning."""

from __future__ import annotations

import functools
import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.acceptance import etcd_faults, forked
from tests.acceptance.etcd_cluster import CALM, CURRENT, YES, EtcdCluster, environment, needs_etcdutl
from tests.certificates import DAY, Authority

pytestmark = [needs_etcdutl, pytest.mark.full]
RESTORE = f"backup restore {{folder}}/cp.db --etcdutl {CURRENT and CURRENT.with_name('etcdutl')}"
STOPPING = ["rolling-restart --driver local", "rejoin-node 2 --driver local", f"{RESTORE} --driver local"]


def with_peer_tls(folder: Path, *options: str) -> EtcdCluster:
    cluster = EtcdCluster(folder, options=(*CALM, *options), program=CURRENT)
    cluster.peers = {number: url.replace("http:", "https:") for number, url in cluster.peers.items()}
    return cluster


@pytest.fixture(scope="module")
def formed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[EtcdCluster, Authority]]:
    """Three members that share the files of one peer certificate."""
    authority = Authority(tmp_path_factory.mktemp("etcd"))
    cert, key = authority.issue("peer", "127.0.0.1")
    options = (f"--peer-cert-file={cert}", f"--peer-key-file={key}", f"--peer-trusted-ca-file={authority.file}")
    with with_peer_tls(authority.folder, *options, "--peer-client-cert-auth") as cluster:
        cluster.form()
        cluster.done("snapshot", "save", f"{cluster.folder}/cp.db")
        yield cluster, authority


def words_of(line: str, cluster: EtcdCluster) -> list[str]:
    return line.format(folder=cluster.folder).split()


def all_still_run(cluster: EtcdCluster) -> bool:
    return all(process.poll() is None for process in cluster.running.values())


@pytest.mark.parametrize(("name", "ends"), [("127.0.0.1", -DAY / 2), ("10.0.0.9", DAY)], ids=["expired", "misnamed"])
@pytest.mark.parametrize("line", [*STOPPING, "replace-node 2 --with m4=https://127.0.0.1:1"])
def test_a_run_is_refused_unless_the_rule_is_overridden(formed, line, name, ends):
    cluster, authority = formed
    authority.issue("peer", name, ends=ends)
    refused = cluster.raftctl("-o", "json", *words_of(line, cluster), *YES)
    assert (refused.returncode, json.loads(refused.stderr)["rule_ids"]) == (5, ["certificates-valid"])
    assert all_still_run(cluster)
    cluster.done(*words_of(line, cluster), "--dry-run", "--override", "certificates-valid")


@pytest.mark.parametrize("line", STOPPING)
def test_a_certificate_that_expires_after_the_plan_prevents_the_stop(formed, line):
    cluster, authority = formed
    in_use = authority.issue("peer", "127.0.0.1")
    expired = authority.issue("expired", "127.0.0.1", ends=-DAY / 2)
    plant = functools.partial(etcd_faults.replace_after_plan, dict(zip(expired, in_use, strict=True)))
    with forked.Forked([*words_of(line, cluster), *YES], environment(cluster.folder), plant) as run:
        printed = "".join(run.lines)
        assert (run.wait() in {5, 8}, "a rule failed before" in printed, "certificates-valid" in printed) == (True,) * 3, (
            printed
        )
    assert all_still_run(cluster)


def test_the_certificates_of_auto_tls_refuse_no_restart(tmp_path: Path):
    with with_peer_tls(tmp_path, "--peer-auto-tls") as cluster:
        listening = cluster.urls_of
        # etcd writes the host of --listen-peer-urls into the certificate.
        cluster.urls_of = lambda number: (
            listening(number)
            | {
                "listen-peer-urls": cluster.peers[number].replace("localhost", "127.0.0.1"),
            }
        )
        cluster.peers = {number: url.replace("127.0.0.1", "localhost") for number, url in cluster.peers.items()}
        cluster.form()
        cluster.done("rolling-restart", "--only", "2", "--driver", "local", "--yes")
