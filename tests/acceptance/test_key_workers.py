"""The client for keys in the workers of real web servers, against a node with TLS."""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import httpx
import pytest

from raftctl.keys import Keys
from tests.acceptance.cluster import DEADLINE_S, ROOT
from tests.certificates import Authority, trusting
from tests.thread_transport import TransportPerThread

pytestmark = pytest.mark.full

APP = "tests.acceptance.key_workers"
GUNICORN = f"gunicorn {APP}:wsgi --bind fd://{{}} --workers 2 --timeout 600"
SERVERS = {
    "threads": f"{GUNICORN} --threads 4 --preload",
    "gevent": f"{GUNICORN} --worker-class gevent",
    "preloaded gevent": f"{GUNICORN} --worker-class gevent --preload",
    "uvicorn": f"uvicorn {APP}:asgi --fd {{}} --workers 2 --lifespan off --timeout-worker-healthcheck 600",
}
COUNTERS, ROUNDS = 4, 6


@pytest.mark.parametrize("server", SERVERS)
def test_workers_count_under_locks_and_end_at_sigterm(make_cluster, tmp_path, server):
    cluster = make_cluster(1)
    authority = Authority(tmp_path)
    cert, key = authority.node(1)
    cluster[1].extra = f'[tls]\ncert = "{cert}"\nkey = "{key}"\nca = "{authority.file}"\n'
    cluster[1].speak(trusting(authority.file))
    cluster.write_config(cluster[1])
    cluster.begin()
    cert, key = authority.client("web")
    files = {"ca_file": str(authority.file), "cert_file": str(cert), "key_file": str(key)}
    settings = {"endpoints": cluster[1].url, "timeout_s": DEADLINE_S, **files}
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        process = subprocess.Popen(
            [sys.executable, "-m", *SERVERS[server].format(listener.fileno()).split()],
            cwd=ROOT,
            env=cluster.environment(KEY_WORKERS=json.dumps(settings)),
            pass_fds=[listener.fileno()],
            start_new_session=True,
        )
    try:
        client = httpx.Client(base_url=url, timeout=DEADLINE_S, trust_env=False, transport=TransportPerThread())
        with client, ThreadPoolExecutor(8) as threads:
            replies = list(threads.map(client.get, [f"/{number}" for number in range(COUNTERS)] * ROUNDS))
        assert {(reply.status_code, reply.text) for reply in replies} == {(200, "[]")}
        process.terminate()
        assert process.wait(DEADLINE_S) == 0
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
    with Keys(**settings) as keys:
        assert [int(item.value) for item in keys.list("count/")] == [ROUNDS] * COUNTERS
        assert list(keys.list("lock/")) == []
