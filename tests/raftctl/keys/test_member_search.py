"""An application's client follows the members: raftctl/keys/member_search.py."""

import asyncio
import gc
import inspect
import json
import threading
import weakref

import pytest

from raftctl.client.access import Access
from raftctl.client.cluster_identity import ClusterIdentity
from raftctl.client.http_types import Reply, Tls
from raftctl.client.transport import NotSentError
from raftctl.errors import CtlError
from raftctl.keys import AsyncKeys, Keys, member_search
from raftctl.keys.calls import Caller
from raftctl.keys.member_search import FollowingEndpoints, MemberSearch
from raftctl.keys.store import Store
from raftctl.keys.threads import run
from tests.certificates import Authority
from tests.polling import DEADLINE_S, until
from tests.raftctl.fake_cluster import log_id, with_type
from tests.server.node_cluster import Cluster
from tests.tokens import hash_token

REAL_ADD = member_search._Timer.add


class Network:
    """The driver of a client and of its search. Each letter is a host, and a node's id is the code of its letter."""

    def __init__(self, given, members="abc", *, scheme="http", cluster_id=None, token=None):
        self.time = 0.0
        self.sent = []
        self.statuses = {}
        self.changes = 0
        self.run(members)
        identity = ClusterIdentity(named=cluster_id)
        access = Access.of(Tls(allows_plaintext=token is None), token, None)
        self.search = MemberSearch([f"{scheme}://{host}" for host in given], access, identity)
        self.search.driver = self
        self.store = Store(Caller(self, FollowingEndpoints(self.search), access, identity=identity), 10.0)

    def run(self, members, cluster="c1", **fields):
        self.changes += 1
        nodes = {ord(host): {"management": f"http://{host}", "raft": ""} for host in members}
        for host in members:
            membership = {"nodes": nodes, "log_id": log_id(self.changes)}
            status = {"cluster": "demo", "cluster_id": cluster, "node_id": ord(host), "leader": 1, "membership": membership}
            self.statuses[host] = status | fields

    def stop(self, hosts):
        for host in hosts:
            del self.statuses[host]

    def now(self):
        return self.time

    async def sleep(self, seconds):
        self.time += seconds

    def disconnect(self, endpoint):
        pass

    async def send(self, attempt):
        self.sent.append(attempt)
        status = self.statuses.get(attempt.endpoint.partition("//")[2])
        if status is None:
            raise NotSentError("connection refused")
        headers = {"x-raft-node": "1", "x-raft-cluster": status["cluster_id"], "etag": '"7"'}
        if attempt.path == "/v1/status":
            return Reply(200, headers, json.dumps(status).encode())
        if attempt.headers.get("x-raft-cluster", status["cluster_id"]) != status["cluster_id"]:
            return Reply(409, headers, json.dumps(with_type({"code": "other_cluster"})).encode())
        if not status["leader"]:
            return Reply(503, headers, json.dumps(with_type({"code": "no_leader"})).encode())
        return Reply(200, headers, attempt.endpoint.encode())

    def get(self):
        """Return the host that has served a read."""
        return run(self.store.get(b"k", self.store.call())).value.decode()[-1]

    def learn(self):
        self.get()
        self.search.search()

    def asked(self, path):
        return {attempt.endpoint[-1] for attempt in self.sent if attempt.path.startswith(path)}


def test_a_client_outlives_two_generations_of_nodes():
    network = Network("abc")
    network.learn()
    for old, new in [("abc", "def"), ("def", "ghi")]:
        network.run(old + new)
        network.search.search()
        network.run(new)
        network.stop(old)
        network.search.search()
        assert network.get() in new
    assert sorted(network.search.spare) == ["http://g", "http://h", "http://i"]


def test_a_member_is_found_through_another_member():
    network = Network("a", "ab")
    network.learn()
    network.run("bc")
    network.statuses["b"]["leader"] = None
    network.stop("a")
    network.search.search()
    assert network.get() == "c"


def test_a_removed_endpoint_names_the_members():
    network = Network("a", "a")
    network.learn()
    network.run("b")
    network.statuses["a"] |= {"membership": network.statuses["b"]["membership"]}
    network.search.search()
    assert network.search.spare == ("http://b",)


def test_no_member_is_asked_while_a_given_endpoint_works():
    network = Network("ab", "abcd")
    network.learn()
    network.stop("a")
    network.search.search()
    assert (network.get(), network.asked("/")) == ("b", {"a", "b"})


def test_a_call_tries_no_member_that_a_balancer_hides():
    network = Network("z")
    network.statuses = {"z": network.statuses["a"]}
    network.learn()
    network.stop("z")
    network.search.search()
    with pytest.raises(CtlError):
        network.get()
    assert (network.asked("/v1/status"), network.asked("/v1/kv")) == (set("zabc"), {"z"})


@pytest.mark.parametrize("cluster", ["c1", "restored"])
def test_a_client_returns_to_its_given_endpoint(cluster):
    network = Network("a", "ab")
    network.learn()
    network.stop("a")
    network.search.search()
    assert network.get() == "b"
    network.run("a", cluster)
    network.search.search()
    assert network.get() == "a"


def test_a_client_of_one_cluster_stays_away_from_another_at_its_endpoint():
    network = Network("a", "ab", cluster_id="c1")
    network.learn()
    network.run("az", "c2")
    network.search.search()
    assert (network.get(), network.asked("/")) == ("b", {"a", "b"})


def test_another_cluster_at_a_members_address_is_asked_only_for_its_status():
    network = Network("a", "ab")
    network.learn()
    network.stop("a")
    network.run("bz", "c2")
    network.search.search()
    with pytest.raises(CtlError):
        network.get()
    assert (network.asked("/v1/status"), network.asked("/v1/kv")) == ({"a", "b"}, {"a"})


def test_another_cluster_that_takes_over_a_spare_address_serves_no_call():
    network = Network("a", "ab")
    network.learn()
    network.stop("a")
    network.search.search()
    network.run("b", "c2")
    with pytest.raises(CtlError):
        network.get()
    network.search.search()
    assert network.search.spare == ()


def test_a_member_gets_the_scheme_and_the_certificates_of_the_endpoints():
    network = Network("a", "ab", scheme="https")
    network.learn()
    network.stop("a")
    network.search.search()
    assert network.get() == "b"
    assert {(attempt.endpoint[:6], attempt.tls) for attempt in network.sent} == {("https:", network.sent[0].tls)}


def test_no_token_goes_to_a_member_in_clear_text():
    network = Network(["127.0.0.1"], "ab", token="secret")
    network.statuses["127.0.0.1"] = network.statuses["a"]
    network.learn()
    network.stop(["127.0.0.1"])
    network.search.search()
    assert {attempt.endpoint for attempt in network.sent} == {"http://127.0.0.1"}


def test_no_token_goes_to_another_cluster_at_a_members_address():
    network = Network("a", "abc", scheme="https", token="secret")
    network.learn()
    network.stop("a")
    network.run("b", "c2")
    network.search.search()
    assert network.get() == "c"
    assert {attempt.endpoint[-1] for attempt in network.sent if "authorization" in attempt.headers} == {"a", "c"}


def test_a_refused_credential_ends_the_searches(monkeypatch):
    network = Network("a")
    stops = []
    monkeypatch.setattr(network.search, "stop", lambda: stops.append(True))
    network.learn()
    assert not stops
    monkeypatch.setattr(network.search, "_request_status", lambda _url: Reply(401, {}, b""))
    network.search.search()
    assert stops


def test_a_failure_brings_the_next_search_forward():
    network = Network("ab")
    network.spawn = lambda work, _name: run(work) or "a task"
    network.get()
    assert network.search.start_if_due()
    network.time += member_search.SEARCH_GAP_S
    assert not network.search.start_if_due()
    network.stop("a")
    network.get()
    assert network.search.start_if_due()
    network.time += member_search.SEARCH_EVERY_S
    assert network.search.start_if_due()


@pytest.fixture
async def cluster(tmp_path, monkeypatch):
    """Three real nodes, and searches in quick succession."""
    monkeypatch.setattr(member_search._Timer, "add", REAL_ADD)
    for name, value in {"SEARCH_EVERY_S": 0.05, "SEARCH_GAP_S": 0.05, "TICK_S": 0.01, "STATUS_S": DEADLINE_S}.items():
        monkeypatch.setattr(member_search, name, value)
    monkeypatch.setenv("no_proxy", "*")
    cluster = Cluster(tmp_path, 3, 0)
    await cluster.start()
    yield cluster
    await asyncio.to_thread(member_search.end_searches)
    await cluster.stop()
    await cluster.http.aclose()
    await until(has_no_thread)


async def do(method, *arguments):
    """Call a method of either client."""
    return await (method(*arguments) if inspect.iscoroutinefunction(method) else asyncio.to_thread(method, *arguments))


def has_no_thread():
    return not any(thread.name.startswith("raftctl-member") for thread in threading.enumerate())


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Keys, AsyncKeys])
async def test_an_idle_client_survives_its_only_endpoint(cluster, kind):
    keys = kind(cluster.files.addresses[1].management, timeout_s=DEADLINE_S)
    await do(keys.put, "k", "1")
    await until(lambda: len(keys._search._members.urls(keys._search.cluster)) == 3)
    await cluster.stop(1)
    await until(lambda: keys._search.spare)
    await do(keys.put, "k", "2")
    assert (await do(keys.get, "k")).value == b"2"
    await do(keys.close)
    await until(has_no_thread)


@pytest.mark.slow
async def test_the_searches_keep_no_client_alive(cluster):
    keys = Keys(cluster.files.addresses[1].management, timeout_s=DEADLINE_S)
    await do(keys.get, "k")
    assert not has_no_thread()
    search = weakref.ref(keys._search)
    del keys
    gc.collect()
    await until(lambda: search() is None and has_no_thread())


def secure(cluster, authority):
    """Give the nodes TLS and the token `secret`. Their membership still names http URLs."""
    (cluster.path / "tokens").write_text(f"write app {hash_token('secret')}\n")
    (cluster.path / "tokens").chmod(0o600)
    for number in cluster.files.addresses:
        cert, key = authority.node(number)
        tables = f'[security]\ntokens = "tokens"\n[tls]\ncert = "{cert}"\nkey = "{key}"\nca = "{authority.file}"\n'
        cluster.files.path(number).write_text(cluster.files.path(number).read_text() + tables)


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Keys, AsyncKeys])
async def test_a_member_is_reached_with_tls_and_a_token_only_for_its_own_cluster(cluster, kind, monkeypatch):
    monkeypatch.setattr(member_search, "SEARCH_GAP_S", 2.0)  # constant handshakes would starve the nodes of this process
    authority = Authority(cluster.path / "certs")
    await cluster.stop()
    secure(cluster, authority)
    await cluster.start()
    given, member, _ = (address.management.replace("http:", "https:") for address in cluster.files.addresses.values())
    keys = kind(given, token="secret", ca_file=authority.file, timeout_s=DEADLINE_S)
    await do(keys.put, "k", "1")
    await until(lambda: len(keys._search._members.urls(keys._search.cluster)) == 3)
    await cluster.stop(1)
    assert (await do(keys.get, "k")).value == b"1"
    of_another = MemberSearch([given], keys._search._access, ClusterIdentity(named="another"))
    assert await asyncio.to_thread(of_another._request_status, member) is None
