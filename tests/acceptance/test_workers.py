"""Processes that are not members share a counter, a queue and a lock on `serve --state-machine`,
with TLS and tokens, while members fail.
"""

# ruff: noqa: T201 (for the report of the test)

from __future__ import annotations

import itertools
import json
import os
import signal
import ssl
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Callable, Container, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import httpx
import pytest

from raft_engine import AccessDenied, TransportError, watch
from raft_engine.recipes import Shared
from raft_engine.sync import connect
from tests.acceptance.cluster import CALM, DEADLINE_S, NO_AUTHORITIES, ROOT, Cluster, wait_until
from tests.acceptance.peer_links import EncryptedLinks, Linked
from tests.acceptance.releases import LAST_RELEASE, RELEASED, source_of
from tests.ports import free_ports

pytestmark = pytest.mark.full

SERVED = ("--state-machine", "Shared")
APP = "tests.acceptance.workers"
KINDS = ("gunicorn", "preload", "uvicorn", "pool", "script")


@pytest.fixture
def linked(make_cluster, request, tmp_path) -> Iterator[Linked]:
    """Three nodes that serve `Shared`, whose links can be cut. A parameter names the release of node 1."""
    cluster = make_cluster(3, **CALM)
    if release := getattr(request, "param", None):
        cluster[1].source = source_of(RELEASED[release], tmp_path)
    cluster.raftctl("cert", "ca", "--domain", cluster.name)
    cluster.raftctl("cert", "node", *(f"{node.node_id}=127.0.0.1" for node in cluster))
    ca, tokens, admin = (cluster.directory / name for name in ("certs/ca.crt", "tokens", "alice.token"))
    tokens.write_text("".join(cluster.raftctl("token", *who).stdout for who in (("admin", "alice"), ("write", "web"))))
    tokens.chmod(0o600)
    links = EncryptedLinks(cluster)
    members = {}
    for node in cluster:
        node.headers = {"Authorization": f"Bearer {admin.read_text().strip()}"}
        node.speak(ssl.create_default_context(cafile=ca))
        own, raft = ca.with_name(f"node-{node.node_id}"), f"127.0.0.1:{links.ports[node.node_id]}"
        members[str(node.node_id)] = {"raft": raft, "management": node.url}
        node.extra = (
            f'[advertise]\nmanagement = "{node.url}"\nraft = "{raft}"\n[security]\ntokens = "{tokens}"\n'
            f'[tls]\ncert = "{own}.crt"\nkey = "{own}.key"\nca = "{ca}"\n'
        )
        cluster.write_config(node)
        node.launch(*SERVED)
    cluster.write_context()
    cluster.config.write_text(cluster.config.read_text() + f'cacert = "{ca}"\ntoken-file = "{admin}"\n')
    for node in cluster:
        node.until_up()
    cluster.init(members)
    yield Linked(cluster, links)
    links.close()


class Workers:
    """Every kind of process, each kept busy until `finish`."""

    def __init__(self, cluster: Cluster) -> None:
        self.settings = {
            "endpoints": [node.url for node in cluster],
            "token_file": str(cluster.directory / "web.token"),
            "ca_file": str(cluster.directory / "certs/ca.crt"),
            "timeout_s": DEADLINE_S,
        }
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self._cluster = cluster
        self._ledger = cluster.directory / "ledger"
        self._ledger.touch()
        self._is_over = threading.Event()
        self._threads = ThreadPoolExecutor(8)
        self._loads = []

    def begin(self) -> None:
        ports = dict(zip(KINDS, free_ports(3), strict=False))
        gunicorn = ["-m", "gunicorn", "-w", "4", "--timeout", "600", "--graceful-timeout", "600", f"{APP}:wsgi"]
        self._start("gunicorn", *gunicorn, "-b", f"127.0.0.1:{ports['gunicorn']}")
        self._start("preload", *gunicorn, "-b", f"127.0.0.1:{ports['preload']}", "--preload")
        uvicorn = ["-m", "uvicorn", "--workers", "4", "--lifespan", "off", "--timeout-worker-healthcheck", "600"]
        self._start("uvicorn", *uvicorn, "--port", str(ports["uvicorn"]), f"{APP}:asgi")
        self._start("pool", "-m", APP)
        for port in [*ports.values()] * 2:
            self._repeat(lambda port=port: self._request(port))
        self._repeat(self._run_script)

    def contend(self, source: Path, node_id: int) -> None:
        """Start a process whose threads take the lock again and again, through one member."""
        settings = json.dumps(self.settings | {"endpoints": self._cluster[node_id].url, "timeout_s": 600})
        script = str(Path(__file__).with_name("workers.py"))
        self._start(f"contender-{len(self.processes)}", "-P", script, WORKERS=settings, PYTHONPATH=str(source))

    def until_held_by(self, kinds: set[str]) -> None:
        before = len(self.noted("held"))
        wait_until(lambda: kinds <= {line[0] for line in self.noted("held")[before:]}, f"{kinds} hold the lock")

    def exclusive_holders(self) -> int:
        """Check that the holders followed each other in the order of their tokens, and return their number."""
        holders = {token: (since, until) for _, _, since, until, token in self.noted("held")}
        assert len(holders) == len({(since, token) for _, _, since, _, token in self.noted("held")})
        for first, second in itertools.pairwise(sorted(holders)):
            assert holders[first][1] < holders[second][0]
        return len(holders)

    def _start(self, kind: str, *words: str, **variables: str) -> subprocess.Popen[bytes]:
        environment = self._cluster.environment(WORKERS=json.dumps(self.settings), KIND=kind, LEDGER=str(self._ledger))
        with self._log(kind).open("ab") as log:
            self.processes[kind] = subprocess.Popen(
                [sys.executable, *words],
                cwd=ROOT,
                env=environment | variables,
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        return self.processes[kind]

    def _log(self, kind: str) -> Path:
        return self._cluster.directory / f"{kind}.log"

    def _repeat(self, work: Callable[[], None]) -> None:
        def loop() -> None:
            while not self._is_over.wait(0.02):
                work()

        self._loads.append(self._threads.submit(loop))

    def _request(self, port: int) -> None:
        with suppress(httpx.TransportError):  # it starts, or replaces its workers
            httpx.get(f"http://127.0.0.1:{port}", timeout=None, verify=NO_AUTHORITIES, trust_env=False).raise_for_status()

    def _run_script(self) -> None:
        with self._start("script", "-m", APP) as script:
            assert 0 == script.wait(), self._log("script").read_text()

    def noted(self, what: str) -> list[list]:
        """Return kind, process id and values of each such line."""
        lines = [json.loads(line) for line in self._ledger.read_text().split("\n")[:-1]]
        return [line[1:] for line in lines if line[0] == what]

    def reload(self, *kinds: str) -> set[int]:
        """Have these servers replace their workers; return the process ids of the old workers."""
        old = {process for kind, process, _ in self.noted("begun") if kind in kinds}
        for kind in kinds:
            self.processes[kind].send_signal(signal.SIGHUP)
        return old

    def until_all_go_on(self, *, old: Container[int] = ()) -> None:
        """Wait until each kind has finished a visit, in a process that is not `old`."""
        before = self.noted("done")

        def have_gone_on() -> bool:
            for load in self._loads:
                if load.done():
                    load.result()
            assert [] == [kind for kind in KINDS[:-1] if self.processes[kind].poll() is not None]
            return {kind for kind, process in self.noted("done")[len(before) :] if process not in old} == {*KINDS}

        wait_until(have_gone_on, "each kind of process finishes a visit")

    def finish(self) -> None:
        self._is_over.set()
        self.processes["pool"].stdin.close()
        for load in self._loads:
            load.result(DEADLINE_S)
        assert 0 == self.processes["pool"].wait(DEADLINE_S)

    def end(self) -> None:
        self._is_over.set()
        for kind, process in [*self.processes.items()]:
            with suppress(ProcessLookupError), process:
                os.killpg(process.pid, signal.SIGKILL)
            print(f"-- {kind}\n{self._log(kind).read_text()[-2000:]}")
        self._threads.shutdown(wait=False)


def test_workers_share_a_counter_a_queue_and_a_lock_while_members_fail(linked):
    pytest.importorskip("gunicorn")
    cluster, workers = linked.cluster, Workers(linked.cluster)
    try:
        workers.begin()
        workers.until_all_go_on()

        for node in (cluster[1], None):  # the one that all clients begin with, then the leader
            killed = node or cluster.leader()
            killed.kill()
            workers.until_all_go_on()
            killed.start(*SERVED)

        old = workers.reload("gunicorn", "preload")
        for node in cluster:  # each in turn: the leader is among them, and so is the clients' member
            cluster.leader()
            linked.links.cut([*linked.ways_to(node.node_id), *linked.ways_from(node.node_id)])
            linked.links.wait_until_felt()
            workers.until_all_go_on(old=old)
            linked.links.heal()

        paused = cluster.leader()
        paused.pause()
        workers.until_all_go_on()
        paused.resume()
        workers.finish()
    finally:
        workers.end()

    begun = sorted(item for _, _, item in workers.noted("begun"))
    assert len(begun) == len(workers.noted("done"))
    assert [*range(1, len(begun) + 1)] == sorted(total for _, _, total in workers.noted("sum"))
    assert [[item, True] for item in begun] == sorted(line[2:] for line in workers.noted("acked"))
    holders = workers.exclusive_holders()
    processes = Counter(kind for kind, _ in {(kind, process) for kind, process, *_ in workers.noted("held")})
    assert [] == [kind for kind in KINDS if processes[kind] < 2 - (kind == "uvicorn")]
    print(f"{len(begun)} visits, {holders} holders, in {dict(processes)} processes")
    cluster.settled()
    assert "equal on all 3 nodes" in cluster.raftctl("verify", "digest").stdout


@pytest.mark.parametrize("linked", [LAST_RELEASE], indirect=True)
def test_a_lock_is_exclusive_among_versions_while_processes_pause_and_links_are_cut(linked):
    cluster, workers = linked.cluster, Workers(linked.cluster)
    clients = [(ROOT, 1), (ROOT, 2), (ROOT, 3), (cluster[1].source, 2)]
    try:
        for client in clients:
            workers.contend(*client)
        member_of = {kind: node_id for kind, (_, node_id) in zip(workers.processes, clients, strict=True)}
        workers.until_held_by({*member_of})

        for kind, process in workers.processes.items():
            process.send_signal(signal.SIGSTOP)
            for _ in range(3):  # the others get past the places of the paused process only when these expire
                workers.until_held_by(member_of.keys() - {kind})
            process.send_signal(signal.SIGCONT)
            workers.until_held_by({*member_of})

        for node in cluster:
            linked.links.cut([*linked.ways_to(node.node_id), *linked.ways_from(node.node_id)])
            linked.links.wait_until_felt()
            for _ in range(3):
                workers.until_held_by({kind for kind, node_id in member_of.items() if node_id != node.node_id})
            linked.links.heal()
            workers.until_held_by({*member_of})
    finally:
        workers.end()
    print(f"{workers.exclusive_holders()} holders")


def test_watches_go_on_in_order_while_members_are_cut_off_and_rebuilt(linked):
    cluster, settings = linked.cluster, Workers(linked.cluster).settings | {"timeout_s": 600}
    urls, counter = [node.url for node in cluster], connect(Shared, **settings).counter("hits")
    clients = [connect(Shared, **settings | {"endpoints": urls[first:] + urls[:first]}) for first in range(3)]
    seen = {watch(client.counter("hits").value): [] for client in clients}

    def add_and_see():
        total = counter.add()
        wait_until(lambda: all(values[-1:] == [total] for values in seen.values()), f"all watches yield {total}")

    earlier = {*threading.enumerate()}
    for changes, values in seen.items():
        threading.Thread(target=values.extend, args=(changes,), name="raft-watch", daemon=True).start()
    try:
        add_and_see()
        cluster.raftctl("health", "--wait", "--timeout", "60s")
        follower = str(cluster.followers()[0].node_id)
        cluster.raftctl("rejoin-node", follower, "--yes", "--confirm", cluster.name, "--timeout", "120s")
        for node in cluster:
            add_and_see()
            linked.links.cut([*linked.ways_to(node.node_id), *linked.ways_from(node.node_id)])
            linked.links.wait_until_felt()
            add_and_see()
            linked.links.heal()
    finally:
        for changes in seen:
            changes.close()
    # A poll that outlives the cluster would keep retrying for `timeout_s`, during later tests.
    wait_until(lambda: all(one.name != "raft-watch" for one in {*threading.enumerate()} - earlier), "the last polls end")
    assert [values[values[0] == 0 :] for values in seen.values()] == [[*range(1, 8)]] * 3


def test_raftctl_operates_a_served_class(linked):
    cluster, settings = linked.cluster, Workers(linked.cluster).settings
    shared = connect(Shared, **settings)
    assert 5 == shared.counter("hits").add(5)
    with pytest.raises(TransportError, match="ca_file"):
        connect(Shared, **settings | {"ca_file": None}).counter("hits").add()
    with pytest.raises(AccessDenied):
        connect(Shared, **settings | {"token_file": None}).counter("hits").add()

    cluster.raftctl("health", "--wait", "--timeout", "60s")
    cluster.raftctl("backup", "save", "shared.raftbackup")
    node = cluster.followers()[0]
    cluster.raftctl("rejoin-node", str(node.node_id), "--yes", "--confirm", cluster.name, "--timeout", "120s")
    assert 6 == connect(Shared, **settings | {"endpoints": node.url}).counter("hits").add()
    assert "equal on all 3 nodes" in cluster.raftctl("verify", "digest").stdout

    assert 0 == node.terminate()
    node.launch()
    assert 4 == node.process.wait(DEADLINE_S)
    assert "add --state-machine Shared" in node.last_words()
    node.start(*SERVED, "--stopped")
    node.post("/v1/node/start-raft").raise_for_status()
    assert 6 == connect(Shared, **settings | {"endpoints": node.url}).counter("hits").value()

    for member in cluster:
        member.kill()
    linked.links.close()
    words = ["new-cluster", "--config", node.config, "--from", "shared.raftbackup", "--confirm", cluster.name, *SERVED]
    subprocess.run([sys.executable, "-m", "raft_engine", *words], cwd=cluster.directory, check=True)
    node.start(*SERVED)
    assert 6 == connect(Shared, **settings | {"endpoints": node.url}).counter("hits").add()
