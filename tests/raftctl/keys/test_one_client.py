"""`kv put` and `Keys.put` come to the same outcome under the same fault, and use the same cluster."""

from __future__ import annotations

import asyncio

import httpx
import pytest

from raftctl.client.http import Http
from raftctl.errors import CtlError
from raftctl.keys import AsyncKeys, ConfigError, ForwardToLeader, Keys, OutcomeUnknown, RaftError, Unavailable
from raftctl.keys.engine_client import EngineClient
from raftctl.keys.retries import BALANCER_TRIES
from raftctl.keys.threads import ThreadDriver, run
from tests.raftctl.fake_cluster import REFUSED, FakeCluster, log_id, node_of, problem, url

OURS = "c" * 32
OTHER = "d" * 32
LOST = httpx.ReadError("Connection reset by peer")
EXIT_CODES = {None: {0}, OutcomeUnknown: {7}, Unavailable: {4, 11}, ConfigError: {5}}


class RememberingCluster(FakeCluster):
    """Nodes that check the id of the cluster, and remember idempotency keys for 65,536 revisions."""

    def __init__(self):
        super().__init__()
        for status in self.nodes.values():
            status["upgrade_finished"] = False
        self.revision = 100
        self.revisions = {}
        self.writes = []
        """The id of the cluster in which each write took effect."""

    def _key_value(self, request):
        cluster_id = self.nodes[node_of(request)]["cluster_id"]
        if request.headers.get("x-raft-cluster", cluster_id) != cluster_id:
            reply = problem(409, "other_cluster")
        elif request.method == "GET":
            reply = problem(404, "key_not_found")
        else:
            reply = self._write(request.headers["idempotency-key"], cluster_id)
        reply.headers.update({"x-raft-cluster": cluster_id, "x-raft-applied": str(self.revision)})
        return reply

    def _write(self, key, cluster_id):
        is_duplicate = self.revision - self.revisions.get(key, -(10**6)) < 65_536
        if not is_duplicate:
            self.revision = self.revisions[key] = self.revision + 1
            self.writes.append(cluster_id)
        revision = self.revisions[key]
        return httpx.Response(200, json={"log_id": log_id(revision), "revision": revision, "duplicate": is_duplicate})


CLUSTER = RememberingCluster


def answer(cluster, *answers):
    cluster.answers("/v1/kv/k", *answers, method="PUT")


def sign_in_page():
    return httpx.Response(200, html="Sign in")


def lose_reply(cluster, later_writes=0):
    def write_and_fail(request):
        cluster._key_value(request)
        cluster.revision += later_writes
        raise LOST

    answer(cluster, write_and_fail)


def replace(cluster, *nodes, name="billing", down=()):
    for node in nodes:
        cluster.nodes[node] |= {"cluster": name, "cluster_id": OTHER}
    cluster.down |= dict.fromkeys(down, REFUSED)


FAULTS = {
    "a lost request": (lambda cluster: answer(cluster, LOST), None, [OURS]),
    "a lost reply": (lose_reply, None, [OURS]),
    "a lost reply and 65,535 later writes": (lambda cluster: lose_reply(cluster, 65_535), None, [OURS]),
    "a lost reply and 65,536 later writes": (lambda cluster: lose_reply(cluster, 65_536), OutcomeUnknown, [OURS, OURS]),
    "a balancer's 503": (lambda cluster: answer(cluster, httpx.Response(503, html="no server")), None, [OURS]),
    "one sign-in page": (lambda cluster: answer(cluster, sign_in_page()), None, [OURS]),
    "a sign-in page at every endpoint": (
        lambda cluster: answer(cluster, *[sign_in_page() for _ in range(3 * BALANCER_TRIES)]),
        OutcomeUnknown,
        [],
    ),
    "an election": (lambda cluster: answer(cluster, *[problem(503, "no_leader")] * 7), None, [OURS]),
    "no leader": (lambda cluster: cluster.lead(None), Unavailable, []),
    "a lost reply, then no leader": (
        lambda cluster: answer(cluster, LOST, *[problem(503, "no_leader")] * 99),
        OutcomeUnknown,
        [],
    ),
    "no node": (lambda cluster: replace(cluster, down=(1, 2, 3)), Unavailable, []),
    "another cluster at one address": (lambda cluster: replace(cluster, 1), None, [OURS]),
    "another cluster, and ours is down": (lambda cluster: replace(cluster, 1, down=(2, 3)), Unavailable, []),
    "another cluster at all addresses": (lambda cluster: replace(cluster, 1, 2, 3), ConfigError, []),
    "a namesake at one address": (lambda cluster: replace(cluster, 1, name="demo"), None, [OURS]),
    "a restore": (lambda cluster: replace(cluster, 1, 2, 3, name="demo"), None, [OTHER]),
    "a restore, with one node down": (lambda cluster: replace(cluster, 1, 2, name="demo", down=[3]), None, [OTHER]),
}


@pytest.fixture(autouse=True)
def _bound(cluster, raftctl):
    raftctl("status")


@pytest.mark.parametrize("client", ["command", "library"])
@pytest.mark.parametrize("fault", FAULTS)
def test_a_fault_has_one_outcome(cluster, raftctl, fault, client):
    cause, error, writes = FAULTS[fault]
    cause(cluster)
    if client == "command":
        assert raftctl("kv put k v --timeout 3s", code=None).code in EXIT_CODES[error]
    else:
        assert error_of_put(Keys.from_context(timeout_s=3)) is error
    assert cluster.writes == writes


def error_of_put(keys):
    try:
        keys.put("k", "v")
    except RaftError as error:
        return type(error)
    return None


@pytest.mark.parametrize("line", ["kv get k", "kv put k v"])
@pytest.mark.parametrize("down", [(), (1,)])
@pytest.mark.parametrize(("status", "code"), [(409, "blank"), (503, "recovering"), (500, "fatal")])
def test_a_command_does_not_wait_for_nodes_that_need_an_operator(cluster, raftctl, monkeypatch, line, down, status, code):
    monkeypatch.setattr(cluster, "_key_value", lambda _request: problem(status, code))
    cluster.down |= dict.fromkeys(down, REFUSED)
    error = raftctl(f"{line} -o json", code=None).error
    assert (error["code"], "--timeout" in error["message"]) == (code, False)


def test_a_command_waits_for_blank_nodes_after_a_lost_reply(cluster, raftctl):
    answer(cluster, LOST, *[problem(409, "blank")] * 9)
    raftctl("kv put k v")


def test_the_library_waits_for_blank_nodes(cluster):
    answer(cluster, *[problem(409, "blank")] * 9)
    assert error_of_put(Keys.from_context()) is None


def test_a_command_trusts_a_late_retry_in_a_finished_cluster(cluster, raftctl):
    def lose_request(_request):
        cluster.revision += 70_000
        raise httpx.ReadError("reset")

    for status in cluster.nodes.values():
        status["upgrade_finished"] = True
    answer(cluster, lose_request)
    raftctl("kv put k v")
    assert [OURS] == cluster.writes


def test_a_write_that_may_be_forgotten_advises_no_longer_timeout(cluster, raftctl):
    lose_reply(cluster, 65_536)
    assert "--timeout" not in raftctl("kv put k v", code=7).err


def test_a_running_client_follows_a_restore_and_writes_no_file(cluster, tmp_path):
    keys = Keys.from_context()
    keys.put("k", "v")
    binding = (tmp_path / "state" / "known-clusters.json").read_bytes()
    replace(cluster, 1, 2, 3, name="demo")
    keys.put("k", "v")
    assert (cluster.writes, (tmp_path / "state" / "known-clusters.json").read_bytes()) == ([OURS, OTHER], binding)


@pytest.mark.parametrize("is_running", [False, True])
def test_a_context_that_no_command_has_used_leads_to_the_cluster_of_most_endpoints(cluster, tmp_path, is_running):
    binding = tmp_path / "state" / "known-clusters.json"
    binding.unlink()
    keys = Keys.from_context()
    if is_running:
        keys.get("k")
    replace(cluster, 1)
    keys.put("k", "v")
    replace(cluster, 1, 2, 3, name="demo")  # a restore
    keys.put("k", "v")
    assert (cluster.writes, binding.exists()) == ([OURS, OTHER], False)


async def test_a_burst_of_first_calls_asks_for_the_cluster_once(cluster, tmp_path, monkeypatch):
    monkeypatch.setattr("raftctl.keys.tasks.AsyncioDriver.send", ThreadDriver().send)  # the fake nodes block
    (tmp_path / "state" / "known-clusters.json").unlink()
    keys = AsyncKeys.from_context()
    cluster.requests.clear()
    await asyncio.gather(*(keys.get("k") for _ in range(5)))
    assert [node for _, node, path, _ in cluster.requests if path == "/v1/status"].count(1) == 1


def test_endpoints_that_hide_their_status_are_not_asked_for_it_at_each_call(cluster, tmp_path):
    (tmp_path / "state" / "known-clusters.json").unlink()
    cluster.answers("/v1/status", *[httpx.Response(403) for _ in range(9)], method="GET")
    keys = Keys.from_context()
    keys.put("k", "v")
    keys.put("k", "v")
    cluster.requests.clear()
    keys.put("k", "v")
    assert [path for _, _, path, _ in cluster.requests] == ["/v1/kv/k"]


def test_a_client_whose_first_poll_has_failed_still_learns_its_cluster(cluster, tmp_path):
    (tmp_path / "state" / "known-clusters.json").unlink()
    cluster.answers("/v1/status", *[httpx.ReadTimeout("paused")] * 3, method="GET")
    keys = Keys.from_context()
    keys.get("k")
    keys.get("k")
    replace(cluster, 1)
    keys.put("k", "v")
    assert cluster.writes == [OURS]


def test_a_call_that_names_its_cluster_follows_no_restore(cluster):
    store = Keys.from_context()._store
    replace(cluster, 1, 2, 3, name="demo")
    with pytest.raises(CtlError):
        run(store.put(b"k", b"v", store.call(cluster=OURS)))
    assert cluster.writes == []


def test_a_wrong_cluster_id_is_a_config_error_while_a_node_is_down(cluster, tmp_path, monkeypatch):
    config = tmp_path / "pinned.toml"
    config.write_text(f'[contexts.pinned]\nendpoints = {[url(1), url(2), url(3)]}\ncluster-id = "{OTHER}"\n')
    monkeypatch.setenv("RAFTCTL_CONFIG", str(config))
    cluster.down[3] = REFUSED
    assert error_of_put(Keys.from_context("pinned")) is ConfigError


def test_the_library_contacts_only_its_endpoints(cluster):
    cluster.requests.clear()
    answer(cluster, problem(503, "no_leader"), LOST)
    Keys(url(3)).put("k", "v")
    assert {node for _, node, _, _ in cluster.requests} == {3}


def test_released_except_clauses_catch_an_unavailable_cluster(cluster):
    cluster.lead(None)
    with pytest.raises(ForwardToLeader):
        Keys.from_context().get("k")


def test_a_members_address_leads_to_no_other_cluster_without_a_context(cluster, raftctl):
    replace(cluster, 2, 3)
    answer(cluster, problem(503, "no_leader"))
    raftctl(f"kv put k v -e {url(1)}")
    assert cluster.writes == [OURS]


def test_a_holder_with_one_endpoint_moves_to_no_other_cluster(cluster):
    store = EngineClient(Http(request_timeout_s=5.0), [url(1)]).open_long_running_store(3.0)
    replace(cluster, 2)
    run(store.get(b"k", store.call()))
    cluster.down[1] = REFUSED
    run(store.put(b"k", b"v", store.call()))
    assert cluster.writes == [OURS]


@pytest.mark.parametrize(("first_answer", "code"), [(problem(409, "other_cluster"), "other_cluster"), (LOST, "reply_lost")])
def test_several_successors_end_a_call_at_once(cluster, first_answer, code):
    def count(error):
        retried.append(error)
        assert len(retried) < 10

    retried = []
    store = Keys.from_context()._store
    run(store.get(b"k", store.call()))
    answer(cluster, first_answer)
    for node in (1, 2, 3):
        cluster.nodes[node]["cluster_id"] = str(node) * 32
    with pytest.raises(CtlError, match="different clusters") as ended:
        run(store.put(b"k", b"v", store.call(on_retry=count)))
    assert (ended.value.code, cluster.writes) == (code, [])
