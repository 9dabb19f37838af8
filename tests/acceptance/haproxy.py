"""A real HAProxy in front of a secure cluster, with the configuration of docs/balancers.md."""

from __future__ import annotations

import re
import shutil
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

import httpx
import pytest

from tests.acceptance.cluster import Cluster, wait_until
from tests.acceptance.lived_in import LEARNER, LivedIn
from tests.nginx import listens
from tests.ports import free_ports
from tests.samples import sections

HAPROXY = shutil.which("haproxy") or shutil.which("haproxy", path="/usr/sbin")
PAGE = sections("balancers.md")
NAME = "orders.example.com"
SNI_FROM_HOST = "default-server sni req.hdr(host),field(1,:)"
"""Makes an older HAProxy send a request's host name as SNI, which is the default since version 3.3."""


def block(heading: str, language: str) -> str:
    return re.search(rf"```{language}\n(.*?)```", PAGE[heading], re.DOTALL)[1]


def node_settings() -> str:
    """Return the settings of the page, for the end of a file whose last section is `[security]`."""
    return block("HAProxy", "toml").replace("10.0.0.9", "127.0.0.1")


def prepare_nodes(cluster: LivedIn) -> None:
    """Give the nodes the settings of the page."""
    for node in cluster:
        if "trusted_proxies" not in node.extra:
            node.extra += node_settings()
            cluster.write_config(node)
            node.terminate()
            node.start()
            cluster.healthy()


@contextmanager
def haproxy(
    cluster: Cluster, probe: str = "/readyz", default: str = "", *, port: int = 0, more: str = ""
) -> Iterator[partial[httpx.Client]]:
    """Run the balancer, and yield a function that makes a client of it. It has the certificate of a past member.

    `default` is a further line for the section `defaults`, and `more` has further sections.
    """
    assert f"option httpchk GET {probe}" in PAGE["HAProxy"]
    port = port or free_ports(1)[0]
    folder = cluster.directory / "certs"
    (folder / "orders.pem").write_text("".join((folder / f"node-{LEARNER}.{end}").read_text() for end in ("crt", "key")))
    text = block("HAProxy", "haproxy").replace("/etc/haproxy", str(folder)).replace("/readyz", probe) + more
    text = re.sub(r"10\.0\.0\.(\d):9101", lambda found: f"127.0.0.1:{cluster[int(found[1])].management_port}", text)
    text = text.replace("defaults\n", f"defaults\n    {default}\n")
    client = partial(
        httpx.Client,
        base_url=f"https://localhost:{port}",
        headers=cluster[1].headers | {"host": NAME},
        verify=ssl.create_default_context(cafile=folder / "ca.crt"),
        trust_env=False,
        timeout=90,
    )

    def answers() -> bool:
        with suppress(httpx.TransportError), client() as http:
            return http.get("/livez").is_success
        return False

    with running_haproxy(folder, port, text.replace("bind :9100", f"bind 127.0.0.1:{port}")):
        wait_until(answers, "HAProxy answers")
        yield client


@contextmanager
def running_haproxy(folder: Path, port: int, configuration: str) -> Iterator[None]:
    """Run HAProxy, and enter when it listens at `port`."""
    if HAPROXY is None:
        pytest.skip("HAProxy is not installed (Debian: haproxy)")
    (folder / "haproxy.cfg").write_text(configuration)
    log = folder / "haproxy.log"
    with log.open("wb") as output:
        process = subprocess.Popen([HAPROXY, "-db", "-f", folder / "haproxy.cfg"], stdout=output, stderr=output)
    try:
        wait_until(lambda: process.poll() is not None or listens(port), "HAProxy listens")
        assert process.poll() is None, log.read_text()
        yield
    finally:
        process.kill()
        process.wait()
