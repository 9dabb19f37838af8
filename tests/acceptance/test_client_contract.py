"""`ClusterClient` means the same on raft_engine and on etcd. Each test runs on real nodes of both."""

from __future__ import annotations

import secrets
from contextlib import closing, contextmanager

import pytest

from raftctl.client.interface import find_key
from raftctl.cluster.models import Expect, Value, index_of
from raftctl.config.file import ConfigFile
from raftctl.config.settings import Engine, Flags
from raftctl.errors import CtlError, ExitCode
from raftctl.session import Session
from tests.acceptance.cluster import STEADY, Cluster, wait_until
from tests.acceptance.etcd_cluster import CALM, EtcdCluster, needs_etcd

pytestmark = pytest.mark.slow
NODES = [1, 2, 3]
WAIT_S = 30.0


@contextmanager
def running(engine, folder):
    """Yield a client of three new nodes, and a function that kills a node."""

    def client_of(urls):
        session = Session(Flags(engine=Engine(engine), endpoint=[*urls], timeout="1h", request_timeout="30s"), ConfigFile())
        return closing(session.client)

    if engine == "etcd":
        with EtcdCluster(folder, options=CALM) as members:
            members.start()
            members.wait_until_settled(3)
            with client_of(members.clients.values()) as client:
                yield client, members.kill
        return
    cluster = Cluster(folder, **STEADY)
    try:
        cluster.begin()
        with client_of(node.url for node in cluster) as client:
            yield client, lambda node: cluster[node].kill()
    finally:
        cluster.end()


@pytest.fixture(scope="module", params=["raft", pytest.param("etcd", marks=needs_etcd)])
def engine(request):
    return request.param


@pytest.fixture(scope="module")
def connected(engine, tmp_path_factory):
    with running(engine, tmp_path_factory.mktemp(engine)) as (client, _kill):
        yield client


@pytest.fixture
def client(connected):
    settle(connected)
    return connected


@pytest.fixture
def key(request):
    return request.node.name.encode()


def settle(client):
    """Return the leader, once all nodes follow it and have applied its log."""

    def leader():
        seen = client.observe()
        states = [(one.leader, index_of(one.applied)) for one in seen.statuses]
        return seen.leader and states == [(seen.leader_id, index_of(seen.leader.last_log))] * 3 and seen.leader

    return wait_until(leader, "the nodes have settled")


def put(client, key, value=b"v", *, revision=None, create=False):
    return client.kv_put(key, value, revision=revision, create=create, request_id=secrets.token_hex(16)).revision


def delete(client, key, revision=None):
    client.kv_delete(key, revision=revision, request_id=secrets.token_hex(16))


def get(client, key):
    return find_key(client, key, "linearizable")


def code_of(call, *arguments, **options):
    with pytest.raises(CtlError) as raised:
        call(*arguments, **options)
    return raised.value.code


@pytest.mark.parametrize("value", [b"", b"\0\xff"], ids=["empty", "binary"])
def test_a_write_without_a_condition_creates_and_overwrites(client, key, value):
    first, second = put(client, key), put(client, key, value)
    assert first < second
    assert get(client, key) == Value(value, second)


def test_create_overwrites_nothing(client, key):
    revision = put(client, key, create=True)
    assert code_of(put, client, key, b"other", create=True) == "precondition_failed"
    assert get(client, key) == Value(b"v", revision)


@pytest.mark.parametrize("change", [put, delete])
def test_a_revision_allows_one_change(client, key, change):
    revision = put(client, key)
    change(client, key, revision=revision)
    after = get(client, key)
    assert [code_of(again, client, key, revision=revision) for again in (put, delete)] == ["precondition_failed"] * 2
    assert get(client, key) == after != Value(b"v", revision)


def test_a_deletion_without_a_condition_can_be_repeated(client, key):
    put(client, key)
    for _ in range(2):
        delete(client, key)
        assert get(client, key) is None
    assert put(client, key, create=True)


def digest(client):
    settle(client)
    found = client.digests(NODES, client.mark_for_digests(wait_s=WAIT_S), wait_s=WAIT_S)
    assert found == dict.fromkeys(NODES, found[1])
    return found[1].digest


def test_digests_are_equal_on_all_nodes_and_follow_the_data(client, key):
    before = digest(client)
    put(client, key)
    assert digest(client) != before


def test_an_appended_entry_changes_no_data(client):
    before, index = digest(client), index_of(settle(client).committed)
    client.append_entry(wait_s=WAIT_S)
    assert index_of(settle(client).committed) > index
    assert digest(client) == before


def test_each_node_answers_for_itself(client):
    assert [client.status(node).node_id for node in NODES] == [*client.observe().membership.voters] == NODES


def test_reports_of_a_healthy_cluster_have_no_errors(client):
    assert client.lacks_role(NODES, "admin") == {}
    assert not any(isinstance(one, CtlError) for one in client.settings(NODES).values())
    assert all(least <= most for least, most in client.clocks(NODES).values())
    wait_until(lambda: client.unreached_peers(NODES) == {node: set() for node in NODES}, "all links work")


def test_a_heartbeat_is_confirmed_by_the_leader(client):
    reply = client.heartbeat(wait_s=WAIT_S)
    assert (reply.observed, reply.node) == (True, client.observe().leader_id)


def test_the_first_event_is_the_status(client):
    with closing(client.listen(2, None)) as events:
        assert next(events).kind == "status"


def test_leadership_moves_only_from_the_expected_leader(client):
    leader = settle(client).node_id
    heir = leader % 3 + 1
    with pytest.raises(CtlError) as raised:
        client.transfer_leader(heir, expect=Expect(leader=heir), wait_s=WAIT_S)
    assert (raised.value.exit_code, settle(client).node_id) == (ExitCode.CONFLICT, leader)
    client.transfer_leader(heir, expect=Expect(leader=leader), wait_s=WAIT_S)
    assert settle(client).node_id == heir


@pytest.mark.full
def test_a_stale_read_needs_no_quorum(engine, tmp_path, key):
    with running(engine, tmp_path) as (client, kill):
        settle(client)
        revision = put(client, key)
        leader = settle(client).node_id
        kill(leader % 3 + 1)
        kill(leader)
        assert not client.observe().quorum.reached
        assert client.kv_get(key, consistency="stale") == Value(b"v", revision)
