"""backup restore: what is checked before anything is sent, and an upload that is cut off."""

from __future__ import annotations

import httpx
import pytest

from raft_engine.common.start_position import cluster_id_of
from raftctl.session import Session
from tests.messages import mentions
from tests.raftctl.backups import KEYS, backup_of, member
from tests.raftctl.endpoints import endpoints
from tests.raftctl.fake_cluster import REFUSED, problem, url

CLUSTER_ID = "c" * 32
PATH = "/v1/new-cluster"


@pytest.fixture
def file(tmp_path):
    path = tmp_path / "x.raftbackup"
    path.write_bytes(backup_of(KEYS | {b"big": b"v" * 900_000}))
    return path


def reply(received: int, cluster_id: str | None = None) -> httpx.Response:
    return httpx.Response(200, json={"received_bytes": received, "cluster_id": cluster_id})


@pytest.fixture(autouse=True)
def _empty_nodes(cluster):
    for status in cluster.nodes.values():
        status |= {"cluster_id": "", "bootstrap_state": "blank", "state": "follower", "leader": None, "membership": {}}


def begin(cluster, file) -> str:
    """Let node 1 lead the cluster that it makes of the file; return its id."""
    cluster_id = cluster_id_of(file.read_bytes()[-32:], cluster.nodes[1]["incarnation"])
    cluster.nodes, cluster.voters = {1: cluster.nodes[1] | {"cluster_id": cluster_id, "bootstrap_state": "started"}}, [1]
    cluster.lead(1, 10**9)
    return cluster_id


def cut_polls_short(cluster, clock, *, after_s: float) -> None:
    """Let no request be answered from then on, as when the deadline leaves it too little time."""
    late_at = clock.now + after_s

    def cut(request):
        if clock.now >= late_at:
            raise httpx.ReadTimeout("cut short", request=request)

    cluster.hooks.insert(0, cut)


def test_an_upload_goes_on_where_the_node_says(cluster, raftctl, file):
    size, part = file.stat().st_size, 700 * 1024
    lost = httpx.ReadError("connection reset")
    cluster.answers(PATH, reply(0), reply(part), lost, reply(0), reply(part), method="PUT")
    cluster.answers(PATH, lambda _request: reply(size, begin(cluster, file)), method="PUT")
    got = raftctl(f"backup restore {file} {member(1)} --yes")
    assert "of node 1 was created" in got.out
    assert "context demo now belongs" in got.err
    sent = [body["offset"] for _, _, path, body in cluster.mutations if path == PATH]
    assert sent == [0, 0, part, part, 0, part]


def test_a_node_that_does_not_lead_in_time_is_not_reported_as_silent(cluster, raftctl, file, clock):
    def without_a_leader(_request):
        cluster_id = begin(cluster, file)
        cluster.lead(None)
        return reply(file.stat().st_size, cluster_id)

    cut_polls_short(cluster, clock, after_s=2.9)
    cluster.answers(PATH, without_a_leader, method="PUT")
    error = raftctl(f"backup restore {file} {member(1)} --yes --timeout 3s -o json", code=7).error
    assert (error["code"], mentions(error["message"], "node 1", "leader")) == ("not_observed", True)


@pytest.mark.parametrize("down", [[], [3]])
def test_the_hint_for_missing_members_names_every_node(cluster, raftctl, file, down):
    cluster.down |= dict.fromkeys(down, REFUSED)
    restore, _into_running = raftctl(f"backup restore {file} -o json", code=2).error["hint_commands"]
    assert " ".join(restore) == f"raftctl backup restore {file} --member {url(1)} --member {url(2)} --member {url(3)}"


def test_the_hint_for_missing_members_names_no_node_of_a_cluster_with_data(cluster, raftctl, file):
    cluster.nodes[2]["cluster_id"] = CLUSTER_ID
    assert "127.0.0.1" not in raftctl(f"backup restore {file} -o json", code=2).error["hint"]


def test_a_restore_on_one_node_says_how_the_others_become_voters(cluster, raftctl, file):
    others = {node: cluster.nodes[node] for node in (2, 3)}
    begin(cluster, file)
    cluster.nodes |= others
    assert f"raftctl member add {url(2)} {url(3)} --voter" in raftctl(f"backup restore {file} {member(1)} --yes").out


def test_a_repetition_says_that_it_restored_nothing(cluster, raftctl, file):
    begin(cluster, file)
    got = raftctl(f"backup restore {file} {member(1)} --yes")
    assert "was created" not in got.out
    assert "nothing was restored" in got.err
    assert raftctl(f"backup restore {file} {member(1)} --yes -o json").data["restored_earlier"]
    assert cluster.mutations == []


@pytest.mark.parametrize(
    ("voters", "learners", "to_do", "done"),
    [
        ([1, 2], [], ["add node 3 as a voter", "add node 3 as a learner", "make node 3 a voter"], ["nodes 2 and 3 as"]),
        ([1, 2], [3], ["add node 3 as a voter", "make node 3 a voter"], ["as a learner", "as learners"]),
        ([1, 2, 3], [], ["compare the data of nodes 2 and 3"], ["beginning", "add ", "wait until", "make "]),
    ],
)
def test_a_repetition_plans_only_what_is_left(cluster, raftctl, file, voters, learners, to_do, done):
    nodes, cluster_id = cluster.nodes, begin(cluster, file)
    cluster.nodes, cluster.voters, cluster.learners = nodes, voters, learners
    for node in (*voters, *learners):
        nodes[node] |= {"cluster_id": cluster_id, "bootstrap_state": "started"}
    cluster.lead(1)
    line = f"backup restore {file} {member(1)} {member(2)} {member(3)}"
    cluster.answers("/v1/kv/raftctl/lock", problem(403, "forbidden"), method="PUT")  # the run ends after its plan
    run = raftctl(f"{line} --yes", code=12)
    plans = raftctl(f"{line} --dry-run").out + run.out + run.err
    assert [text for text in (*to_do, *done) if text in plans] == to_do


@pytest.mark.parametrize(("node", "copies"), [(1, 2), (2, 1)])
def test_a_node_without_space_for_the_backup_is_refused(cluster, raftctl, file, node, copies):
    line = f"backup restore {file} {member(1)} {member(2)}"
    cluster.nodes[node]["free_bytes"] = copies * file.stat().st_size
    raftctl(f"{line} --dry-run")
    cluster.nodes[node]["free_bytes"] -= 1
    raftctl(f"{line} --dry-run", code=5)
    assert f"node {node} has" in raftctl(f"{line} --yes", code=5).err
    assert cluster.mutations == []


def test_a_disk_that_fills_during_the_upload_is_named_with_what_to_do(cluster, raftctl, file):
    full = problem(500, "fatal", "writing failed with ENOSPC", hint="free space")
    cluster.answers(PATH, reply(0), full, method="PUT")
    error = raftctl(f"backup restore {file} {member(1)} --yes -o json", code=10).error
    assert error["message"] == "the restore failed on node 1: writing failed with ENOSPC"
    assert error["hint"] == "on its machine: free space; then repeat this command"


@pytest.mark.parametrize("node", [1, 2])
def test_a_node_with_data_of_another_cluster_is_refused(cluster, raftctl, file, node):
    cluster.nodes[node]["cluster_id"] = CLUSTER_ID
    assert f"node {node} has data" in raftctl(f"backup restore {file} {member(1)} {member(2)} --yes", code=5).err
    assert cluster.mutations == []


def test_the_address_of_another_node_is_refused(cluster, raftctl, file):
    err = raftctl(f"backup restore {file} --member 1=127.0.0.1:9201,{url(2)} --yes", code=5).err
    assert f"{url(2)} is node 2, not node 1" in err


@pytest.mark.parametrize(("leader", "advice"), [(2, "raftctl rejoin-node 1"), (None, "raftctl recover plan")])
def test_a_member_of_a_running_cluster_is_refused(cluster, raftctl, file, leader, advice):
    cluster.nodes[2] |= {"cluster_id": CLUSTER_ID, "membership": cluster.membership(), "leader": leader}
    assert advice in raftctl(f"backup restore {file} {member(1)} --yes", code=5).err
    assert cluster.mutations == []


def test_a_member_that_only_a_context_has_met_is_refused(cluster, raftctl, file):
    cluster.learners, cluster.nodes[4] = [4], cluster.nodes[1] | {"node_id": 4, "advertised": cluster.address(4)}
    cluster.nodes[2] |= {"cluster_id": CLUSTER_ID, "membership": cluster.membership(), "leader": 2}
    raftctl("status", code=None)
    assert "no-living-cluster" in raftctl(f"backup restore {file} {member(4)} --yes", code=5).err


def test_a_neighbour_without_a_status_is_not_taken_for_dead(cluster, raftctl, file):
    cluster.answers("/v1/status", *[problem(401, "unauthorized")] * 2, method="GET", node=2)
    assert "no-living-cluster" in raftctl(f"backup restore {file} {member(1)} --yes", code=5).err
    raftctl(f"backup restore {file} {member(1)} --dry-run --override no-living-cluster")


@pytest.mark.parametrize(("endpoint", "options", "is_sent"), [(1, "", True), (3, "", False), (3, "-c demo", True)])
def test_the_token_of_the_context_goes_to_its_own_nodes(cluster, raftctl, file, tmp_path, endpoint, options, is_sent):
    (tmp_path / "token").write_text("secret")
    endpoints(raftctl, endpoint, more='token-file = "token"\n')
    got = raftctl(f"backup restore {file} {member(1)} --dry-run {options}")
    assert {"authorization" in headers for headers in cluster.headers} == {is_sent}
    assert ("-c demo" in got.err) != is_sent


def test_a_rejected_token_is_not_waited_for(cluster, raftctl, file):
    cluster.answers("/v1/status", *[problem(401, "unauthorized") for _ in range(2)], method="GET", node=1)
    assert "--token-file" in raftctl(f"backup restore {file} {member(1)} --yes", code=12).err


def test_only_the_backup_that_was_confirmed_is_sent(cluster, raftctl, file, monkeypatch):
    monkeypatch.setattr(Session, "confirm", lambda *_question: file.write_bytes(backup_of(KEYS)))
    assert "has changed" in raftctl(f"backup restore {file} {member(1)}", code=2).err
    assert cluster.mutations == []


def test_a_node_that_does_not_run_is_named(cluster, raftctl, file):
    cluster.down[2] = httpx.ConnectError("[Errno 111] Connection refused")
    got = raftctl(f"backup restore {file} {member(1)} {member(2)} --yes --timeout 0", code=4)
    assert f"node 2 does not answer at {url(2)}" in got.err
    assert cluster.mutations == []


def test_only_the_node_that_does_not_run_is_named_when_the_last_poll_is_cut_short(cluster, raftctl, file, clock):
    cut_polls_short(cluster, clock, after_s=2.9)
    cluster.down[2] = httpx.ConnectError("[Errno 111] Connection refused")
    got = raftctl(f"backup restore {file} {member(1)} {member(2)} --yes --timeout 3s", code=4)
    assert f"node 2 does not answer at {url(2)}" in got.err
    assert "up to 3 s" in got.err


def test_a_node_that_was_just_started_gets_time_to_answer(cluster, raftctl, file):
    refused = httpx.ConnectError("[Errno 111] Connection refused")
    cluster.answers("/v1/status", *[refused] * 4, method="GET", node=2)
    got = raftctl(f"backup restore {file} {member(1)} {member(2)} --dry-run")
    assert f"waiting up to 30 s for {url(2)}" in got.err
    assert "create cluster demo on nodes 1 and 2" in got.out


def test_wrong_usage_is_named(raftctl, file):
    assert "needs a file" in raftctl(f"backup restore - {member(1)}", code=2).err
    assert "twice" in raftctl(f"backup restore {file} {member(1)} {member(1)}", code=2).err
