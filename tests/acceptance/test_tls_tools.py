"""raftctl with a local cluster that has certificates: what it needs no options for, and why it
is refused.
"""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.acceptance.cluster import Cluster, wait_until
from tests.acceptance.conftest import ClusterMaker
from tests.certificates import DAY, Authority
from tests.ports import free_sandbox_port

pytestmark = pytest.mark.full

FILES = {"cert": "node-1.crt", "key": "node-1.key", "ca": "ca.crt"}


@pytest.fixture
def secure(make_cluster: ClusterMaker) -> Iterator[Cluster]:
    """A raftctl whose context is a local cluster with certificates; the cluster's own node never
    runs.
    """
    tool = make_cluster(1)
    try:
        tool.raftctl("dev", "up", "--tls", "--base-port", str(free_sandbox_port()))
        tool.raftctl("context", "use", "dev")
        yield tool
    finally:
        tool.raftctl("dev", "down", "--purge")


def test_who_is_refused_reads_why(secure: Cluster):
    (endpoint, *_others) = secure.raftctl("context", "show", "-o", "json").data["endpoints"]
    authority = secure.raftctl("context", "show", "-o", "json").data["cacert"]
    for options, code, expected in (
        (("-e", endpoint), 4, "which is not known here"),
        (("-e", endpoint, "--cacert", authority), 12, "--cert"),
        (("-e", endpoint.replace("https", "http")), 3, "use https://"),
    ):
        assert expected in secure.raftctl(*options, "heartbeat", code=code).stderr


# -- each reason for a refusal, as raftctl, curl and openssl say it --------------------------------


def test_every_refusal_names_its_cause(make_cluster: ClusterMaker, tmp_path: Path):
    authority, stranger = Authority(tmp_path / "ours"), Authority(tmp_path / "theirs", "a stranger")
    cluster = make_cluster(1)
    node = cluster[1]
    (tmp_path / "tokens").write_text("admin alice cert:client-alice.demo\n", "ascii")
    (tmp_path / "tokens").chmod(0o600)
    node.extra = "".join(f'{name} = "{authority.folder}/{file}"\n' for name, file in FILES.items())
    node.extra = f'[tls]\n{node.extra}[security]\ntokens = "{tmp_path}/tokens"\n'
    authority.node(1)
    cluster.write_config(node)
    url = f"https://127.0.0.1:{node.management_port}"

    def presented() -> str:
        ran = cluster.raftctl("cert", "show", url, "-o", "json", code=None)
        return ran.data["items"][0]["fingerprint"] if ran.code == 0 else ""

    def uses(certificate: Path) -> None:
        """Start the node with another certificate: a reload would keep the working one."""
        (new,) = cluster.raftctl("cert", "show", str(certificate), "-o", "json").data["items"]
        node.kill()
        node.launch()
        wait_until(lambda: presented() == new["fingerprint"], f"{certificate} is presented")

    def refused(
        code: int, expected: str, curl: str, openssl: str = "", *, ca: Path = authority.file, client: str = ""
    ) -> None:
        files = [str(authority.folder / f"{client}.{end}") for end in ("crt", "key")] if client else []
        own = [word for pair in zip(("--cert", "--key"), files, strict=False) for word in pair]
        error = cluster.raftctl("-e", url, "--cacert", str(ca), *own, "heartbeat", code=code).stderr
        assert expected in " ".join(error.split())
        assert curl in run("curl", "-sS", "--cacert", str(ca), *own, f"{url}/v1/status")
        address = url.removeprefix("https://")
        names = ["-verify_ip", "127.0.0.1"]
        assert openssl in run("openssl", "s_client", "-connect", address, "-CAfile", str(ca), *names)

    uses(authority.folder / "node-1.crt")
    refused(12, "--cert", "unauthorized", "Verify return code: 0 (ok)")
    refused(4, "which is not known here", "certificate", "certificate in certificate chain", ca=stranger.file)
    authority.client("late", begins=-9 * DAY, ends=-DAY)
    refused(12, "as expired, valid until", "alert certificate expired", client="client-late")
    for row, expected, openssl in (
        ({"begins": -9 * DAY, "ends": -DAY}, "expired on", "certificate has expired"),
        ({"begins": DAY}, "is not valid before", "certificate is not yet valid"),
    ):
        uses(authority.node(1, **row)[0])
        refused(4, expected, "certificate", openssl)
    uses(authority.issue("node-1", "node-1.demo", "10.0.0.1")[0])
    refused(4, "does not name 127.0.0.1, only node-1.demo, 10.0.0.1", "127.0.0.1", "IP address mismatch")


def run(*words: str) -> str:
    """Return all that a program writes."""
    ran = subprocess.run(words, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False, timeout=60)
    return ran.stdout + ran.stderr
