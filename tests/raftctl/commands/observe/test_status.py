"""status, nodes and health: every node is a row, with or without a leader."""

from __future__ import annotations

import json

import httpx
import pytest

from raftctl.commands.observe import status as command
from tests.raftctl.fake_cluster import REFUSED, log_id, node_of, problem, timeout_of
from tests.raftctl.killing import Clock
from tests.raftctl.polls import BLANK

PAUSED = httpx.ReadTimeout("paused")


@pytest.fixture
def timeouts(cluster, monkeypatch):
    """How many seconds each node was given for each answer."""
    given = {1: [], 2: [], 3: []}
    cluster.hooks.append(lambda request: given[node_of(request)].append(timeout_of(request)))
    return given


@pytest.mark.parametrize("command", ["status", "nodes"])
def test_a_blank_node_is_not_called_a_learner(cluster, raftctl, command):
    cluster.nodes[3].update(BLANK)
    assert [one["state"] for one in raftctl(f"{command} -o json").data["nodes"]] == ["leader", "follower", "blank"]


def test_a_status_poll_waits_a_second_for_a_node(cluster, raftctl, timeouts):
    cluster.down[3] = PAUSED
    assert "http://127.0.0.1:9103/v1/status: no answer in 1 s" in raftctl("status").out
    assert {1: [1.0], 2: [1.0], 3: [1.0]} == timeouts


def test_a_request_timeout_that_was_named_holds_for_looking_too(cluster, raftctl, timeouts):
    cluster.down[3] = PAUSED
    raftctl("status --request-timeout 7s")
    assert [7.0] == timeouts[3]


def test_the_leader_is_waited_for_as_long_as_others_say_that_it_leads(cluster, raftctl, timeouts):
    cluster.down[1] = PAUSED
    cluster.lead(1)
    raftctl("status")
    assert {1: [1.0, 5.0], 2: [1.0, 1.0], 3: [1.0, 1.0]} == timeouts


def test_a_silent_leader_is_not_waited_for_once_another_one_leads(cluster, raftctl, timeouts):
    def elected(_request):
        cluster.lead(2, term=3)
        return httpx.Response(200, json=old)

    old = dict(cluster.nodes[2])
    cluster.answers("/v1/status", elected, method="GET", node=2)
    cluster.answers("/v1/status", httpx.Response(200, json=dict(cluster.nodes[3])), method="GET", node=3)
    cluster.down[1] = PAUSED
    assert "node 2 leads term 3" in raftctl("status").out
    assert [1.0] == timeouts[1]


def test_a_request_timeout_that_was_named_is_waited_for_once(cluster, raftctl, timeouts):
    cluster.down |= dict.fromkeys((1, 2, 3), PAUSED)
    raftctl("status --request-timeout 7s", code=4)
    assert {1: [7.0], 2: [7.0], 3: [7.0]} == timeouts


def test_without_any_answer_all_nodes_are_waited_for(cluster, raftctl, timeouts):
    cluster.down |= dict.fromkeys((1, 2, 3), PAUSED)
    raftctl("status", code=4)
    assert {1: [1.0, 5.0], 2: [1.0, 5.0], 3: [1.0, 5.0]} == timeouts


def test_status_has_a_row_for_each_node(cluster, raftctl):
    rows = raftctl("status").out.splitlines()
    assert rows[0] == "Cluster demo: node 1 leads term 2; 3 of 3 voters up, tolerates 1 failure"
    assert [row.split()[0] for row in rows[3:6]] == ["1", "2", "3"]


def test_a_silent_node_is_a_row_with_its_reason(cluster, raftctl):
    cluster.down[3] = REFUSED
    nodes = raftctl("status -o json").data["nodes"]
    assert ["connection refused" in (node["error"] or {}).get("detail", "") for node in nodes] == [False, False, True]


def test_a_node_whose_engine_is_stopped_is_not_called_unreachable(cluster, raftctl):
    cluster.nodes[3]["state"] = "shutdown"
    cluster.target(3)["state"] = "unreachable"
    [row] = [row for row in raftctl("status").out.splitlines() if row.split()[:1] == ["3"]]
    assert "its engine is stopped" in row
    assert "unreachable" not in row


@pytest.mark.parametrize("width", [60, 66, 70, 76, 80, 100])
def test_status_breaks_no_number_or_word_on_a_narrow_terminal(cluster, raftctl, monkeypatch, width):
    ends = dict.fromkeys(("last_log", "committed", "applied", "snapshot"), log_id(4139))
    for status in cluster.nodes.values():
        status.update(ends, purged=log_id(4065))
    cluster.down[3] = httpx.ReadTimeout("paused")
    words = set(raftctl("status").out.split())
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    monkeypatch.setenv("COLUMNS", str(width))
    monkeypatch.setenv("NO_COLOR", "1")
    shown = raftctl("status").out
    assert max(map(len, shown.splitlines())) <= width
    note_words = {"node", "3:", "(columns", "left", "out:", "and"}
    note_words |= {"to", "see", "them", "widen", "the", "terminal", "or", "pipe", "cat"}
    assert {word.strip(",;)") for word in shown.split()} - note_words <= {word.strip(",;)") for word in words}
    assert {"NODE", "STATE", "LAG", "4139", "unreachable"} <= set(shown.split())


@pytest.mark.parametrize(
    ("prepare", "code"),
    [
        (lambda cluster: None, 0),
        (lambda cluster: cluster.down.update({3: REFUSED}), 10),
        (lambda cluster: cluster.down.update({2: REFUSED, 3: REFUSED}), 11),
        (lambda cluster: cluster.lead(None), 11),
        (lambda cluster: cluster.nodes[3].update(recovering={"until": None, "reason": "wiped"}), 10),
        (lambda cluster: cluster.nodes[3].update(state="shutdown", fatal="disk full"), 10),
        (lambda cluster: cluster.target(3).update(lag=100000), 10),
        (
            lambda cluster: cluster.nodes[1].update(
                alarms=[{"code": "node_reverted", "detail": "node 3", "hint": "allow it", "node": 3}]
            ),
            10,
        ),
    ],
)
def test_health_says_how_it_is_by_its_exit_code(cluster, raftctl, prepare, code):
    prepare(cluster)
    raftctl("health", code=code)
    assert [] == cluster.mutations


@pytest.mark.parametrize(
    ("prepare", "measured"),
    [
        (lambda _cluster: None, "at most 0 entries behind"),
        (lambda cluster: cluster.lead(None), "unknown: no leader"),
        (lambda cluster: cluster.down.update({3: REFUSED}), "node 3 unreachable; the others at most 0 entries behind"),
        (lambda cluster: cluster.down.update({2: REFUSED, 3: REFUSED}), "node 2 unreachable and node 3 unreachable"),
        (
            lambda cluster: cluster.target(3).update(state="unreachable"),
            "node 3 unreachable; the others at most 0 entries behind",
        ),
        (
            lambda cluster: cluster.target(3).update(lag=9000),
            "node 3 9000 entries behind; the others at most 0 entries behind",
        ),
    ],
)
def test_health_counts_only_nodes_that_are_reached_and_names_the_others(cluster, raftctl, prepare, measured):
    prepare(cluster)
    checks = {check["name"]: check for check in raftctl("health -o json", code=None).data["checks"]}
    assert measured == checks["replication"]["measured"]
    assert ("ok" == checks["replication"]["condition"]) is (measured == "at most 0 entries behind")


@pytest.mark.slow
@pytest.mark.parametrize(("state", "lag"), [("snapshot", "all"), ("probe", "-")])
def test_a_node_without_a_known_entry_has_no_number_as_its_lag(cluster, raftctl, state, lag):
    """The first index of a recovered cluster is a very large number."""
    cluster.target(3).update(matching=None, lag=62_000_000_000_000, state=state)
    (row,) = [line.split() for line in raftctl("status").out.splitlines() if line.split()[:1] == ["3"]]
    assert row[9] == lag
    for line in ("status", "health", "doctor", "top --count 1"):
        assert "62000000000000" not in raftctl(line, code=None).out.replace(",", "")


OLDER_COPY = {"code": "older_copy", "detail": "runs on an older copy", "hint": "", "node": 3}
WIPED = {"recovering": {"until": log_id(120), "reason": "wiped"}, "state": "learner"}


def admitted(cluster):
    """Node 3 begins anew: its new incarnation learns, while the voter is still its old one."""
    for status in cluster.nodes.values():
        named = status["membership"]["incarnations"] | {"3": ["3" * 32, "f" * 32]}
        status["membership"] = status["membership"] | {"learners": [3], "incarnations": named}
    cluster.nodes[3]["incarnation"] = "f" * 32


@pytest.mark.parametrize(
    ("prepare", "why"),
    [
        (lambda cluster: cluster.target(3).update(state="unreachable", lag=3), "is not reachable from the leader"),
        (lambda cluster: cluster.target(3).update(state="reverted"), "is excluded"),
        (lambda cluster: cluster.nodes[3].update(alarms=[OLDER_COPY]), "is excluded"),
        (lambda cluster: cluster.nodes[3].update(WIPED), "is recovering"),
        (lambda cluster: cluster.nodes[3].update(incarnation="f" * 32, bootstrap_state="blank"), "is not admitted"),
        (admitted, "is not admitted"),
        (lambda cluster: cluster.down.update({3: REFUSED}), "does not answer"),
    ],
)
def test_a_voter_on_which_the_next_write_cannot_count_is_not_up_whatever_it_answers(cluster, raftctl, prepare, why):
    prepare(cluster)
    assert "2 of 3 voters up, tolerates no failure" in raftctl("status", code=None).out
    checks = {check["name"]: check["measured"] for check in raftctl("health -o json", code=10).data["checks"]}
    assert f"node 3 {why}; tolerates no failure" == checks["members"]
    assert "2 of 3 voters up, 2 needed" == checks["quorum"]
    cluster.down[2] = REFUSED
    assert "NO QUORUM" in raftctl("status").out
    members = next(check for check in raftctl("health -o json", code=11).data["checks"] if check["name"] == "members")
    assert f"node 2 does not answer and node 3 {why}; too few voters for writes" == members["measured"]


@pytest.mark.parametrize("state", ["probe", "replicate", "snapshot"])
def test_a_voter_that_is_slow_or_far_behind_is_up_while_its_leader_reaches_it(cluster, raftctl, state):
    cluster.target(3).update(state=state, lag=9000, last_ack_ms_ago=4000.0)
    assert "3 of 3 voters up" in raftctl("status").out


def test_without_a_leader_a_node_that_answers_counts(cluster, raftctl):
    cluster.lead(None)
    cluster.down[2] = REFUSED
    cluster.nodes[3]["advertised"] = {"raft": "127.0.0.1:9999", "management": ""}
    assert all(words in raftctl("status").out.lower() for words in ("no leader", "2 of 3 voters up"))
    cluster.nodes[3].update(WIPED)
    assert "1 of 3 voters up, 2 needed. NO QUORUM" in raftctl("status").out


@pytest.mark.parametrize("command", ["status", "health", "doctor"])
def test_writes_are_not_called_impossible_while_a_follower_hears_its_leader(cluster, raftctl, command):
    cluster.lead(2)
    cluster.down.update({2: REFUSED, 3: REFUSED})
    printed = " ".join(raftctl(command, code=None).out.split())
    assert "leader 2 does not answer but still has a follower, so writes may be possible" in printed
    assert [] == [claim for claim in ("impossible", "too few voters for writes", "no leader") if claim in printed]


@pytest.mark.parametrize("command", ["status", "nodes"])
def test_a_wiped_voter_that_takes_itself_for_a_learner_is_a_voter_that_recovers(cluster, raftctl, command):
    cluster.nodes[3].update(WIPED)
    [row] = [row for row in raftctl(command).out.splitlines() if row.split()[:1] == ["3"]]
    assert ["voter", "recovering"] == row.split()[1:3]
    node = raftctl(f"{command} -o json").data["nodes"][2]
    assert ("voter", "recovering", "learner") == (node["role"], node["state"], node["status"]["state"])


def test_health_waits_until_all_is_well(cluster, raftctl):
    cluster.answers("/v1/status", REFUSED, REFUSED, method="GET", node=3)
    raftctl("health --wait --timeout 30s")


def test_nodes_by_name_are_one_number_a_line(cluster, raftctl):
    assert raftctl("nodes -o name").out.split() == ["1", "2", "3"]


def test_jsonl_is_one_document_a_line(cluster, raftctl):
    lines = raftctl("nodes -o jsonl").out.splitlines()
    assert [json.loads(line)["schema"] for line in lines] == ["raftctl/v1"] * 3


def test_nothing_is_coloured_or_cut_when_piped(cluster, raftctl):
    cluster.nodes[2]["alarms"] = [{"code": "c", "detail": "long " * 60, "hint": "", "node": None}]
    out = raftctl("status -o wide").out
    assert "\x1b" not in out
    assert "…" not in out


@pytest.mark.parametrize("body", [b"<html>hello</html>", b"[]", b"{}", b"\xff\xfe", b'{"cluster": 3}'])
def test_another_server_that_answers_is_reported_as_no_endpoint(cluster, raftctl, body):
    cluster.answers("/v1/status", httpx.Response(200, content=body), method="GET", node=2)
    nodes = raftctl("status -o json").data["nodes"]
    codes = [node["error"]["code"] for node in nodes if node["error"]]
    assert codes == ["not_an_endpoint"]


@pytest.mark.parametrize(("status", "named"), [(404, "--engine etcd"), (429, "gateway")])
def test_doctor_keeps_the_hint_for_a_reply_that_is_not_from_a_node(cluster, raftctl, status, named):
    cluster.answers("/v1/status", *[httpx.Response(status, text="no") for _ in range(50)], method="GET", node=2)
    assert named in raftctl("doctor", code=10).out


def test_what_a_node_says_cannot_steer_the_terminal(cluster, raftctl):
    cluster.nodes[1]["alarms"] = [{"code": "c", "detail": "\x1b[2Jgone\x07", "hint": "", "node": None}]
    for form in ("table", "wide", "json"):
        assert "\x1b" not in raftctl(f"status -o {form}").out


@pytest.mark.parametrize(("hint", "shown"), [("pass tokens= to open_raft", "open_raft"), ("", "--token-file")])
def test_a_node_that_forbids_the_status_gives_the_hint_if_it_has_one(cluster, raftctl, hint, shown):
    for node in cluster.nodes:
        cluster.answers("/v1/status", problem(403, "forbidden", hint=hint), method="GET", node=node)
    assert shown in raftctl("status -o json", code=12).error["hint"]


def test_a_token_goes_with_every_request(cluster, raftctl, tmp_path):
    token = tmp_path / "token"
    token.write_text("secret\n")
    raftctl("status", "--token-file", str(token))
    assert {"Bearer secret"} == {headers["authorization"] for headers in cluster.headers}


@pytest.mark.parametrize(
    ("text", "code"),
    [
        ("current-context = 3", 3),
        ("[contexts.demo]\nendpoints = []", 3),
        ("[contexts.demo]\nendpoint = ['http://127.0.0.1:9101']", 3),
        ("this is not toml", 3),
        ("current-context = 'gone'", 3),
    ],
)
def test_a_broken_configuration_is_3_and_names_the_file(cluster, raftctl, text, code):
    raftctl.config.write_text(text, "utf-8")
    result = raftctl("status", code=code)
    assert str(raftctl.config) in result.err or "context" in result.err
    assert [] == cluster.requests


def test_a_flag_weighs_more_than_the_environment_and_that_more_than_the_context(cluster, raftctl, monkeypatch):
    monkeypatch.setenv("RAFTCTL_ENDPOINT", "http://127.0.0.1:9102")
    raftctl("status")
    assert cluster.requests[0][1] == 2
    cluster.requests.clear()
    raftctl("-e http://127.0.0.1:9103 status")
    assert cluster.requests[0][1] == 3


@pytest.mark.parametrize("is_down", [True, False])
def test_a_permission_is_shown_with_target_leader_term_and_what_is_left_of_it(cluster, raftctl, is_down):
    cluster.target(3).update(revert_armed=True, revert_armed_ms_left=90_000)
    if is_down:
        cluster.down[3] = httpx.ConnectError("[Errno 111] Connection refused")
    row = next(line for line in raftctl("status", code=None).out.splitlines() if line.split()[:1] == ["3"])
    assert "may rejoin once with less data for 1 m 30 s (allowed by node 1 in term 2)" in row


@pytest.mark.slow
def test_without_a_wait_no_duration_is_reported(cluster, raftctl, clock):
    cluster.down[3] = REFUSED
    assert raftctl("health --wait --timeout 0", code=10).err.endswith("(polled once: --timeout 0)\n")
    assert raftctl("health --wait --timeout 9s", code=10).err.endswith("healthy within 9 s\n")


@pytest.mark.slow
def test_member_list_is_nodes(cluster, raftctl):
    assert raftctl("member list").out == raftctl("nodes").out


def test_a_watch_ends_when_its_time_is_over(cluster, raftctl, monkeypatch):
    monkeypatch.setattr(command, "time", Clock())
    assert 4 == len(raftctl("status --watch --interval 1s --timeout 3500ms -o jsonl").out.splitlines())
    assert 1 == len(raftctl("status --watch --timeout 0 -o jsonl").out.splitlines())
    cluster.down |= dict.fromkeys((1, 2, 3), httpx.ConnectError("[Errno 111] Connection refused"))
    raftctl("status --watch --timeout 0", code=4)


@pytest.mark.slow
@pytest.mark.parametrize(
    "line",
    [
        "drain 2 --dry-run",
        "rolling-restart --yes",
        "purge-log --upto 60 --dry-run",
        "transfer-leader --to 3 --dry-run",
        "explain rolling-restart",
        "explain purge-log --upto 60",
    ],
)
def test_plans_and_errors_break_no_word_on_a_narrow_terminal(cluster, raftctl, monkeypatch, line, clock):
    cluster.target(3).update(lag=9000)
    result = raftctl(line, code=None)
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    monkeypatch.setattr("sys.stderr.isatty", lambda: True)
    monkeypatch.setenv("COLUMNS", "60")
    monkeypatch.setenv("NO_COLOR", "1")
    shown = raftctl(line, code=None)
    assert max(map(len, [*shown.out.splitlines(), *shown.err.splitlines()])) <= 60
    prose = [text for text in (result.out + result.err).splitlines() if text.startswith(("  ", "error", "hint"))]
    assert {word for text in prose for word in text.split()} <= set((shown.out + shown.err).split())


def test_a_wait_for_health_that_ends_in_vain_shows_the_last_poll_that_had_its_time(cluster, raftctl, clock):
    cluster.hooks.append(lambda _: clock.sleep(0.1))
    cluster.down[3] = REFUSED
    assert "node 3 does not answer" in raftctl("health --wait --timeout 2s", code=10).out


def test_status_and_doctor_say_which_node_runs_which_application(cluster, raftctl):
    assert "APPLICATION" not in raftctl("status").out
    for node, status in cluster.nodes.items():
        status["application"] = "after" if node == 2 else "before"
    assert ["2"] == [line.split()[0] for line in raftctl("status").out.splitlines() if "after" in line]
    assert "node 2 runs after" in raftctl("doctor -o json").out


def test_the_wide_status_ends_with_the_sizes_that_a_node_reports(cluster, raftctl):
    cluster.nodes[1] |= {"kv": {"bytes": 1, "file_bytes": 7}, "log_bytes": 8, "free_bytes": 9}
    cluster.nodes[2] |= {"kv": {"bytes": 5}, "free_bytes": 0}
    cluster.down[3] = REFUSED
    rows = [" ".join(line.split()) for line in raftctl("status -o wide").out.splitlines()[2:]]
    for row, end in zip(rows, ("NOTE SYNC RTT DATA LOG FREE", "7 B 8 B 9 B", "5 B - 0 B", "- - -"), strict=True):
        assert row.endswith(end)


@pytest.mark.parametrize("down", [(), (3,), (2, 3)])
def test_status_points_to_doctor_if_something_is_wrong(cluster, raftctl, down):
    cluster.down.update(dict.fromkeys(down, REFUSED))
    shown = raftctl("status")
    assert ("raftctl doctor" in shown.err, "doctor" in shown.out) == (bool(down), False)


def test_the_wide_status_has_the_durations_of_syncs_and_round_trips(cluster, raftctl):
    cluster.nodes[2]["sync_ms"] = 0.3
    cluster.target(2)["round_trip_ms"] = 80.2
    assert "<1 ms 80 ms" in " ".join(raftctl("status -o wide").out.split())


def test_failed_engines_repeat_neither_their_errors_nor_their_fix(cluster, raftctl):
    alarm = {"code": "engine_failed", "detail": "ENOSPC", "hint": "read the log"}
    for node in (2, 3):
        cluster.nodes[node].update(state="shutdown", fatal="ENOSPC", alarms=[alarm])
    shown = raftctl("status").out
    assert [shown.count(text) for text in alarm.values()] == [2, 2, 1]
