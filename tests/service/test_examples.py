"""The examples of services run as they say: examples/fastapi_service.py, flask_counter.py,
scheduler.py, workers.py.
"""

from __future__ import annotations

import asyncio
import json
import os
import re
import shutil
import ssl
import subprocess
import sys
import time
from pathlib import Path

import httpx
import pytest

from tests.ports import free_ports, free_sandbox_port
from tests.service.services import prepare_example, run_raftctl

pytestmark = pytest.mark.full

ROOT = Path(__file__).parents[2]
EXAMPLES = ROOT / "examples"


@pytest.fixture
def start(tmp_path):
    """Start a program that finds the examples as modules; end it with the test."""
    running = []

    def begin(words: list[str], **environment: str) -> subprocess.Popen[str]:
        settings = {**os.environ, "PYTHONPATH": f"{ROOT}:{EXAMPLES}", **environment}
        running.append(
            subprocess.Popen([sys.executable, *words], cwd=tmp_path, env=settings, stdout=subprocess.PIPE, text=True)
        )
        return running[-1]

    yield begin
    for process in running:
        process.terminate()
    for process in running:
        process.wait(120)
        process.stdout.close()


def answer(method: str, url: str, ca: Path | None = None) -> httpx.Response:
    """Return the reply of a server that is just starting."""
    until = time.monotonic() + 60
    while True:
        try:
            return httpx.request(method, url, timeout=30, verify=ssl.create_default_context(cafile=ca))
        except httpx.ConnectError:
            assert time.monotonic() < until, f"{url} does not answer"
            time.sleep(0.05)  # no event announces a listening socket


def test_raftctl_brings_back_a_replica_of_the_fastapi_service_that_lost_its_disk(start, tmp_path):
    ports = free_ports(6)
    raft_ports, http_ports = ports[:3], ports[3:]
    settings = {"PORTS": ",".join(f"{raft},{http}" for raft, http in zip(raft_ports, http_ports, strict=True))}
    settings["DATA"] = str(tmp_path / "data")

    def serve(node: int) -> subprocess.Popen[str]:
        words = ["-m", "uvicorn", "fastapi_service:app", "--port", str(http_ports[node - 1]), "--log-level", "error"]
        tls = ["--ssl-certfile", f"certs/node-{node}.crt", "--ssl-keyfile", f"certs/node-{node}.key"]
        return start([*words, *tls], NODE=str(node), **settings)

    def raftctl(*words: str) -> str:
        endpoints = ",".join(f"https://localhost:{port}/raft" for port in http_ports)
        return run_raftctl(tmp_path, f"-e {endpoints} --cacert {ca} --token-file alice.token {' '.join(words)}")

    prepare_example(EXAMPLES / "fastapi_service.py", tmp_path)
    ca = tmp_path / "certs/ca.crt"
    servers = {node: serve(node) for node in (1, 2, 3)}
    assert [1, 2, 3] == [answer("POST", f"https://127.0.0.1:{port}/hits", ca).json() for port in http_ports]
    raftctl("health", "--wait", "--timeout", "60s")
    servers[2].kill()
    servers[2].wait()
    (tmp_path / "data" / "2").rename(tmp_path / "lost")
    serve(2)
    answer("GET", f"https://127.0.0.1:{http_ports[1]}/raft/livez", ca)
    raftctl("rejoin-node", "2", "--yes", "--confirm", "raft", "--timeout", "60s")
    assert 4 == answer("POST", f"https://127.0.0.1:{http_ports[1]}/hits", ca).json()
    assert "equal on all 3 nodes" in raftctl("verify", "digest")


def test_any_flask_server_counts_on(start, tmp_path):
    ports = free_ports(6)
    raft_ports, http_ports = ",".join(map(str, ports[:3])), ports[3:]
    prepare_example(EXAMPLES / "flask_counter.py", tmp_path)
    servers = []
    for node, port in enumerate(http_ports, start=1):
        words = ["-m", "flask", "--app", "flask_counter", "run", "--port", str(port)]
        servers.append(start(words, NODE=str(node), PORTS=raft_ports, DATA=str(tmp_path)))
    assert ["1\n", "2\n", "3\n"] == [answer("POST", f"http://127.0.0.1:{port}/").text for port in http_ports]
    assert "3\n" == answer("GET", f"http://127.0.0.1:{http_ports[0]}/").text
    servers[0].terminate()
    assert 0 == servers[0].wait(120)
    assert [*tmp_path.glob("1/snapshots/*")]


@pytest.fixture
def shop_endpoints(tmp_path):
    """Start the cluster of shop.py with the command in its docstring."""
    shop = Path(shutil.copy(EXAMPLES / "shop.py", tmp_path))
    command = re.search("^raftctl (.*)", shop.read_text("utf-8"), re.MULTILINE)[1]
    port = free_sandbox_port()
    try:
        nodes = json.loads(run_raftctl(tmp_path, f"{command} --base-port {port} -o json"))["data"]["nodes"]
        yield ",".join(node["management"] for node in nodes)
    finally:
        run_raftctl(tmp_path, "dev down --dir cluster")


def test_workers_a_consumer_and_a_cron_job_use_a_served_class(shop_endpoints, start, tmp_path):
    web = f"127.0.0.1:{free_ports(1)[0]}"
    settings = {"SHOP_ENDPOINTS": shop_endpoints}
    start(["-m", "gunicorn", "-w", "2", "-b", web, "workers:app"], HOME=str(tmp_path), **settings)
    consumer = start(["-m", "workers", "ship"], **settings)
    assert "1\n" == answer("POST", f"http://{web}/orders/apples").text
    assert "shipping apples\n" == consumer.stdout.readline()
    assert "{'apples': 1}\n" == start(["-m", "workers", "report"], **settings).stdout.readline()


@pytest.mark.slow
async def test_the_scheduler_runs_a_job_on_one_node(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(str(EXAMPLES))
    monkeypatch.chdir(tmp_path)
    prepare_example(EXAMPLES / "scheduler.py", tmp_path)
    import scheduler

    tokens = []
    both = asyncio.Event()

    async def job(token: int) -> None:
        tokens.append(token)
        if len(tokens) == 2:
            both.set()

    monkeypatch.setattr(scheduler, "JOBS", {"count": (0.1, job)})
    members = {number: f"127.0.0.1:{port}" for number, port in enumerate(free_ports(3), start=1)}
    nodes = [asyncio.create_task(scheduler.main(node, tmp_path, members)) for node in members]
    await both.wait()
    for node in nodes:
        node.cancel()
    await asyncio.gather(*nodes, return_exceptions=True)
    assert sorted(tokens) == tokens
