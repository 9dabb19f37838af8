"""The examples of services run as they say: examples/fastapi_service.py, flask_counter.py,
scheduler.py, workers.py.
"""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
import time
from pathlib import Path

import httpx
import pytest

from tests.ports import free_ports

pytestmark = pytest.mark.full

ROOT = Path(__file__).parents[2]
EXAMPLES = ROOT / "examples"


@pytest.fixture
def start():
    """Start a program in the folder of the examples; end it with the test."""
    running = []

    def begin(words: list[str], **environment: str) -> subprocess.Popen[str]:
        settings = {**os.environ, "PYTHONPATH": str(ROOT), **environment}
        running.append(
            subprocess.Popen([sys.executable, *words], cwd=EXAMPLES, env=settings, stdout=subprocess.PIPE, text=True)
        )
        return running[-1]

    yield begin
    for process in running:
        process.terminate()
    for process in running:
        process.wait(120)
        process.stdout.close()


def answer(method: str, url: str) -> httpx.Response:
    """Return the reply of a server that is just starting."""
    until = time.monotonic() + 60
    while True:
        try:
            return httpx.request(method, url, timeout=30)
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
        return start(words, NODE=str(node), **settings)

    def raftctl(*words: str) -> str:
        endpoints = [word for port in http_ports for word in ("-e", f"http://127.0.0.1:{port}/raft")]
        command = [sys.executable, "-m", "raftctl", *endpoints, *words]
        state = {"RAFTCTL_STATE": str(tmp_path / "state"), "RAFTCTL_CONFIG": str(tmp_path / "config.toml")}
        done = subprocess.run(
            command, cwd=ROOT, env=os.environ | state, capture_output=True, text=True, timeout=120, check=False
        )
        assert 0 == done.returncode, done.stdout + done.stderr
        return done.stdout

    servers = {node: serve(node) for node in (1, 2, 3)}
    assert [1, 2, 3] == [answer("POST", f"http://127.0.0.1:{port}/hits").json() for port in http_ports]
    raftctl("health", "--wait", "--timeout", "60s")
    servers[2].kill()
    servers[2].wait()
    (tmp_path / "data" / "2").rename(tmp_path / "lost")
    serve(2)
    answer("GET", f"http://127.0.0.1:{http_ports[1]}/raft/livez")
    raftctl("rejoin-node", "2", "--yes", "--confirm", "raft", "--timeout", "60s")
    assert 4 == answer("POST", f"http://127.0.0.1:{http_ports[1]}/hits").json()
    assert "equal on all 3 nodes" in raftctl("verify", "digest")


def test_any_flask_server_counts_on(start, tmp_path):
    ports = free_ports(6)
    raft_ports, http_ports = ",".join(map(str, ports[:3])), ports[3:]
    servers = []
    for node, port in enumerate(http_ports, start=1):
        words = ["-m", "flask", "--app", "flask_counter", "run", "--port", str(port)]
        servers.append(start(words, NODE=str(node), PORTS=raft_ports, DATA=str(tmp_path)))
    assert ["1\n", "2\n", "3\n"] == [answer("POST", f"http://127.0.0.1:{port}/").text for port in http_ports]
    assert "3\n" == answer("GET", f"http://127.0.0.1:{http_ports[0]}/").text
    servers[0].terminate()
    assert 0 == servers[0].wait(120)
    assert [*tmp_path.glob("1/snapshots/*")]


def test_workers_a_consumer_and_a_cron_job_use_a_served_class(start, tmp_path):
    raft, management, web = (f"127.0.0.1:{port}" for port in free_ports(3))
    (tmp_path / "node.toml").write_text(
        f'cluster = "shop"\nnode_id = 1\ndata_dir = "data"\n[listen]\nraft = "{raft}"\nmanagement = "{management}"\n'
    )
    settings = {"SHOP_ENDPOINTS": f"http://{management}"}
    start(["-m", "raft_engine", "serve", "--config", str(tmp_path / "node.toml"), "--state-machine", "shop:Shop"])
    start(["-m", "gunicorn", "-w", "2", "-b", web, "workers:app"], HOME=str(tmp_path), **settings)
    consumer = start(["workers.py", "ship"], **settings)
    answer("GET", f"http://{management}/livez")
    members = {"1": {"raft": raft, "management": f"http://{management}"}}
    httpx.post(f"http://{management}/v1/init", json={"members": members}, timeout=60).raise_for_status()
    assert "1\n" == answer("POST", f"http://{web}/orders/apples").text
    assert "shipping apples\n" == consumer.stdout.readline()
    assert "{'apples': 1}\n" == start(["workers.py", "report"], **settings).stdout.readline()


@pytest.mark.slow
async def test_the_scheduler_runs_a_job_on_one_node(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(str(EXAMPLES))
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
