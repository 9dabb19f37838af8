"""history, retired and support-bundle."""

from __future__ import annotations

import io
import json
import tarfile
from datetime import UTC, datetime
from pathlib import Path
from urllib.parse import unquote

import httpx
import msgspec
import pytest

from raft_engine.common.run_record import LOCK_KEY
from raftctl.cluster.command_record import CommandRecord
from raftctl.cluster.history import clock_conflicts, merged
from raftctl.config.durations import parse_past_time
from raftctl.output import streams
from tests.messages import mentions
from tests.raftctl.fake_cluster import problem

CONFIRMED = "--yes --confirm demo"
GOLDEN = Path(__file__).parents[2] / "golden"


def line(second: int, node: int, event: str, **facts):
    return {"at": f"2026-01-01T00:00:{second:02}.000Z", "node": node, "event": event, **facts}


def action(second: int, node: int, path: str, end: dict | None, **facts):
    name = f"{node}-{second}"
    begin = line(second, node, "begin", id=name, method="POST", path=path, **facts)
    return [begin] if end is None else [begin, line(second + 1, node, "end", id=name, **{"status": 200, **end})]


def recorded(cluster, **logs):
    for name, lines in logs.items():
        cluster.answers("/v1/history", httpx.Response(200, json={"items": lines}), method="GET", node=int(name[1]))


def test_an_election_is_listed_once_with_the_cause_that_its_winner_knows():
    seen = line(1, 1, "leader_changed", term=2, leader=2)
    won = line(2, 2, "leader_elected", term=2, leader=2, before=3, cause="leader_unreachable")
    [event] = merged([[seen, line(50, 1, "leader_changed", term=2, leader=2)], [won]])
    assert (won["at"], "the previous leader, node 3, was unreachable") == (event.at, event.cause)


def test_terms_are_in_order_whatever_the_clocks_say():
    logs = [[line(60 - 10 * term, term, "leader_elected", term=term, leader=term)] for term in (2, 1, 3)]
    assert [1, 2, 3] == [event.term for event in merged(logs)]


def test_a_change_of_members_names_the_operator_whose_request_caused_it():
    facts = {"term": 2, "index": 9, "leader": 1, "voters": [1, 2], "voters_before": [1], "learners_before": [2]}
    asked = action(3, 1, "/v1/membership/voters", {}, operator="ann@desk", reason="growth")
    events = merged([[*asked, line(3, 1, "membership_committed", **facts)], [line(40, 2, "membership_committed", **facts)]])
    assert [("set voters on node 1", "ann@desk"), ("node 2 promoted; voters are 1 and 2", "ann@desk")] == [
        (event.what, event.who) for event in events
    ]


def test_failed_and_interrupted_actions_say_so(cluster, raftctl):
    failed = action(1, 1, "/v1/trigger/purge-log", {"status": 409, "code": "no_snapshot"}, who="ann", reason="\x1b[2J")
    recorded(cluster, n1=[*failed, {"at": 1}, *action(5, 1, "/v1/node/stop-raft", None)])
    out = raftctl("history").out
    assert 'purge-log on node 1 (failed: no_snapshot) "\\x1b[2J"' in out
    assert "stop-raft on node 1 (no result recorded)" in out


def store_record(cluster, second: int, command: str, **fields):
    record = CommandRecord(
        invocation="1a", operator="ann@desk", command=command, began_at=line(second, 0, "")["at"], **fields
    )
    cluster.records[record.key] = (msgspec.json.encode(record), second)


def test_a_run_is_one_line_unless_the_output_is_wide(cluster, raftctl):
    of_run = {"run": "r-1", "command": "rejoin-node 3 # 1a"}
    steps = [*action(2, 1, "/v1/barrier", {}, **of_run), *action(4, 1, "/v1/node/wipe", {}, **of_run)]
    store_record(cluster, 1, "rejoin-node 3", run="r-1")
    for options, count in (("", 1), ("-o wide", 3)):
        recorded(cluster, n1=steps)
        assert count == len(raftctl(f"history {options}").out.splitlines()) - 1


@pytest.mark.parametrize(("audited", "author"), [(True, ("alice", True)), (False, ("ann@desk", False))])
def test_a_recorded_command_is_one_event_whose_author_an_audit_log_may_verify(cluster, raftctl, audited, author):
    request = action(2, 1, "/v1/membership/3", {}, command="member remove 3 # 1a", who="alice")
    recorded(cluster, n1=request if audited else [])
    store_record(cluster, 1, "member remove 3", outcome="done")
    [event] = raftctl("history -o json").data["items"]
    assert ("member remove 3", *author) == (event["what"], event["who"], event["verified"])


def test_the_records_of_0_10_stay_readable_beside_foreign_values(cluster, raftctl):
    values = [path.read_bytes() for path in (GOLDEN / "history-1").iterdir()] + [b"\xff", b"[]"]
    cluster.records |= {b"raftctl/history/%d" % number: (value, number) for number, value in enumerate(values)}
    recorded(cluster, n1=[])
    assert [("rolling-restart --only 2", "patch night", "done"), ("rejoin-node 3", None, "unfinished")] == [
        (one["what"], one["reason"], one["outcome"]) for one in raftctl("history -o json").data["items"]
    ]


def test_the_audit_log_of_0_10_stays_readable():
    lines = (GOLDEN / "audit-2" / "audit.jsonl").read_bytes().splitlines()
    events = merged([map(json.loads, lines)])
    assert [("outage", 3), ("outage", 3), ("action", 1), ("outage", 1)] == [(one.kind, one.node) for one in events]


def test_a_killed_run_is_not_called_done_for_the_request_before_it(cluster, raftctl):
    recorded(cluster, n1=action(2, 1, "/v1/new-cluster", {}, command="backup restore b # 1a"))
    store_record(cluster, 1, "backup restore b", run="r-1")
    assert ["unfinished"] == [one["outcome"] for one in raftctl("history -o json").data["items"]]


LOSSES = {
    "voter": [line(5, 1, "membership_committed", term=2, index=9, voters=[1, 2, 3], voters_before=[1, 2, 3, 4])],
    "learner": [line(5, 1, "membership_committed", term=2, index=9, voters=[1], voters_before=[1], learners_before=[4])],
    "restore": action(4, 1, "/v1/new-cluster", {}),
    "recovery": [line(5, 1, "command", command="new-cluster")],
}


@pytest.mark.parametrize("loss", LOSSES)
@pytest.mark.parametrize(("recorded_at", "complete_since"), [(None, None), (1, 5), (9, 9)])
def test_the_history_is_complete_only_after_the_last_lost_log(cluster, raftctl, loss, recorded_at, complete_since):
    if recorded_at:
        store_record(cluster, recorded_at, "drain 3")
    for since, is_complete in (("", False), ("--since 2026-01-01T00:00:10", True)):
        recorded(cluster, n1=LOSSES[loss], n2=[], n3=[])
        data = raftctl(f"history {since} -o json").data
        assert (is_complete, complete_since and line(complete_since, 0, "")["at"]) == (
            data["complete"],
            data["complete_since"],
        )


def test_a_command_that_changed_nothing_says_so():
    log = [
        *action(1, 1, "/v1/trigger/snapshot", {"changed": True}, command="purge-log --node 1 # a"),
        *action(3, 1, "/v1/trigger/purge-log", {"changed": False}, command="purge-log --node 1 # a"),
        *action(5, 1, "/v1/trigger/purge-log", {"changed": False}, command="purge-log --node 1 # b"),
    ]
    assert ["purge-log --node 1", "purge-log --node 1 (nothing to change)"] == [event.what for event in merged([log])]


def test_a_backup_is_not_called_saved_because_a_node_has_begun_it():
    [event] = merged([action(1, 1, "/v1/backup-stream", {}, command="backup save nightly # a")])
    assert event.what == "backup save nightly began"


def test_a_missing_leader_is_an_outage():
    [event] = merged([[line(1, 2, "no_leader", silent_ms=3000)]])
    assert ("outage", 2) == (event.kind, event.node)


def test_an_outage_is_listed_under_the_silent_node():
    log = [line(1, 1, "member_silent", member=3, silent_ms=3000), line(18, 1, "member_back", member=3, silent_ms=20_000)]
    assert [("outage", 3)] * 2 == [(event.kind, event.node) for event in merged([log])]


@pytest.mark.parametrize(
    ("text", "moment"),
    [
        ("2h", "2026-03-02T06:30"),
        ("3:15", "2026-03-02T03:15"),
        ("22:00", "2026-03-01T22:00"),
        ("09:00+01:00", "2026-03-02T08:00"),
        ("2026-02-01", "2026-02-01T00:00"),
        ("2026-02-01 22:00-02:00", "2026-02-02T00:00"),
    ],
)
def test_since_takes_an_age_or_the_last_such_time(text, moment):
    now = datetime(2026, 3, 2, 8, 30, tzinfo=UTC)
    assert datetime.fromisoformat(f"{moment}Z") == parse_past_time(text, "--since", now)


@pytest.mark.parametrize("text", ["25:00", ":", "2026-13-01", "0001-01-01T00:00+01:00", "yesterday"])
def test_since_refuses_what_is_no_time(cluster, raftctl, text):
    raftctl("history --since", text, code=2)


def test_silent_and_failing_nodes_are_named(cluster, raftctl):
    recorded(cluster, n1=[])
    cluster.down[3] = httpx.ConnectError("refused")
    result = raftctl("history -o json")
    assert ([1], False) == (result.data["nodes"], result.data["complete"])
    silent, failing = result.document["warnings"]
    assert mentions(silent, "node 3", "not answer")
    assert "no history from node 2:" in failing


def test_a_history_that_no_node_gives_is_an_error(cluster, raftctl):
    cluster.answers("/v1/history", *[problem(403, "forbidden")] * 3, method="GET")
    raftctl("history", code=12)


@pytest.fixture
def retired(cluster):
    cluster.retired[2] = [{"name": "retired-1", "size_bytes": 2048}, {"name": "retired-2", "kept": "it is the only copy"}]
    return cluster


def test_only_retired_data_that_need_not_stay_is_removed(retired, raftctl):
    raftctl("retired remove --yes", code=2)
    assert ["not-needed"] == raftctl(f"retired remove retired-2 {CONFIRMED} -o json", code=5).error["rule_ids"]
    raftctl(f"retired remove retired-3 {CONFIRMED}", code=13)
    assert "retired-2 is kept: it is the only copy" in raftctl(f"retired remove {CONFIRMED}").out
    assert [(2, "retired-1")] == [(node, body["retired"]) for _, node, _, body in retired.mutations]


def test_retired_data_stays_while_a_run_is_not_over(retired, raftctl):
    retired.keys[LOCK_KEY] = (b"{}", 5)
    assert ["no-run"] == raftctl(f"retired remove {CONFIRMED} -o json", code=5).error["rule_ids"]


def test_retired_data_stays_while_a_voter_is_down(retired, raftctl):
    retired.down[3] = httpx.ConnectError("refused")
    assert ["voters-up"] == raftctl(f"retired remove {CONFIRMED} -o json", code=5).error["rule_ids"]


def test_a_bundle_is_written_when_no_node_answers(cluster, raftctl, clock, tmp_path, monkeypatch):
    monkeypatch.setenv("RAFTCTL_TOKEN", "planted-token-0123456789")
    cluster.down |= dict.fromkeys((1, 2, 3), httpx.ConnectError("refused"))
    raftctl("support-bundle", str(tmp_path / "b.tar.gz"))
    with tarfile.open(tmp_path / "b.tar.gz") as archive:
        files = [archive.extractfile(member).read() for member in archive]
    assert 3 == len(json.loads(files[0])["missing"])
    assert b"planted" not in b"".join(files)
    raftctl("support-bundle", str(tmp_path / "b.tar.gz"), code=5)


def test_a_voter_that_returns_blank_is_not_called_demoted():
    facts = {"term": 2, "index": 9, "voters": [1, 2, 3], "voters_before": [1, 2, 3], "learners": [3]}
    [event] = merged([[line(3, 1, "membership_committed", **facts)]])
    assert event.what == "node 3 began to catch up with a new data directory; voters are 1, 2 and 3"


def test_a_wrong_clock_changes_no_other_time_and_is_a_warning(cluster, raftctl):
    right, wrong = line(40, 1, "leader_elected", term=1, leader=1), line(2, 2, "leader_elected", term=2, leader=2)
    recorded(cluster, n1=[right], n2=[wrong], n3=[])
    result = raftctl("history -o json")
    assert [right["at"], wrong["at"]] == [one["at"] for one in result.data["items"]]
    assert ["the recorded times disagree"] == [one.partition(":")[0] for one in result.document["warnings"]]


def test_a_follower_that_records_an_election_late_is_no_conflict():
    won, seen = line(20, 1, "leader_elected", term=1, leader=1), line(50, 2, "leader_changed", term=1, leader=1)
    assert clock_conflicts([[won], [seen]], 5) == []
    assert len(clock_conflicts([[won], [seen | {"at": line(1, 2, "")["at"]}]], 5)) == 1


@pytest.mark.parametrize(
    ("typed", "shown"),
    [
        ("member demote --node 3", "member demote 3"),
        ("trigger snapshot --all", "trigger snapshot --all on nodes 1, 2 and 3"),
    ],
)
def test_a_command_is_listed_once_as_it_was_typed(cluster, raftctl, typed, shown):
    raftctl(f"{typed} {CONFIRMED} --reason why")
    sent = [
        (request, headers) for request, headers in zip(cluster.requests, cluster.headers, strict=True) if request[0] != "GET"
    ]
    logs = [action(1, node, path, {}, command=unquote(headers["x-raft-command"])) for (_, node, path, _), headers in sent]
    assert [shown] == [event.what for event in merged(logs)]


def test_a_write_of_one_key_sends_no_command(cluster, raftctl):
    raftctl("kv put password hunter2")
    assert not any("x-raft-command" in headers for headers in cluster.headers)


def test_a_redirected_command_has_the_outcome_at_the_leader():
    first = action(1, 1, "/v1/membership/3", {"status": 421, "code": "not_leader"}, command="member remove 3 # 1a")
    [event] = merged([first, action(3, 2, "/v1/membership/3", {}, command="member remove 3 # 1a")])
    assert (event.what, event.node, event.outcome) == ("member remove 3", 2, "done")


def test_a_revocation_is_one_line_for_all_nodes_each_time():
    logs = [[line(at + node, node, "access", revoked=["admin bob"]) for at in (0, 30)] for node in (1, 2, 3)]
    assert ["nodes 1, 2 and 3 revoked admin bob"] * 2 == [event.what for event in merged(logs)]


def test_a_bundle_goes_to_a_pipe_and_names_no_key(cluster, raftctl, clock, monkeypatch):
    written = []
    monkeypatch.setattr(streams, "write_bytes", written.append)
    recorded(cluster, n1=action(1, 1, "/v1/kv/users/ann", {}, command="kv import: 1 key"))
    raftctl("support-bundle -")
    with tarfile.open(fileobj=io.BytesIO(b"".join(written))) as archive:
        whole = b"".join(archive.extractfile(member).read() for member in archive)
    assert (b"kv import" in whole, b"users/ann" in whole) == (True, False)


def test_the_write_before_a_refused_removal_is_no_removal():
    assert merged([action(1, 1, "/v1/barrier", {}, command="member remove 3 # 1a")]) == []
