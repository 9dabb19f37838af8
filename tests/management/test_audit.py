"""Who changed what: raft_engine/management/audit.py."""

from __future__ import annotations

import asyncio
import errno
import json
import logging
import threading
from unittest.mock import Mock

import pytest

from raft_engine.commands.logs import JsonFormatter
from raft_engine.errors import InitializeError
from raft_engine.management import audit
from raft_engine.management.protocol.access import Role, Security, Token
from raft_engine.management.protocol.problems import ProblemError
from raft_engine.management.routes.table import ENDPOINTS
from tests.management.secured import TOKENS, secured
from tests.messages import mentions

WIPE = {"confirm_node": 1, "confirm_cluster": "demo", "recover_until": {"term": 7, "node_id": 1, "index": 13}}
CHANGES = [row for row in ENDPOINTS if row.mutates and not row.is_method_call and row.path != "/v1/new-cluster"]


def as_admin(**more: str) -> dict[str, str]:
    return {"authorization": f"Bearer {TOKENS[Role.ADMIN]}", **more}


async def test_a_change_has_a_line_before_and_one_after_it(node, client):
    node.security = secured()
    before = []
    node.raft.trigger.called.set = lambda: before.append(len(node.audited))
    headers = as_admin(**{"x-raft-reason": "disk%20full%20%F0%9F%94%A5", "x-raft-run": "20260101T000000Z-x"})
    await client.post("/v1/trigger/purge-log", json={"upto": 9, "expect": {"term": 7}}, headers=headers)
    [begun, ended] = node.audited
    assert [1] == before
    fields = {"node", "event", "who", "by", "from", "method", "path", "asked", "reason", "run"}
    assert {
        "node": 1,
        "event": "begin",
        "who": "admin",
        "by": "token",
        "from": "127.0.0.1",
        "method": "POST",
        "path": "/v1/trigger/purge-log",
        "asked": {"expect": {"term": 7}, "upto": 9, "strict": False},
        "reason": "disk full 🔥",
        "run": "20260101T000000Z-x",
    } == {name: begun[name] for name in fields}
    assert (begun["id"], "end", 200, {}) == (ended["id"], ended["event"], ended["status"], ended["effective"])
    assert begun["at"] <= ended["at"]


@pytest.mark.parametrize("row", CHANGES, ids=lambda row: f"{row.method} {row.path}")
async def test_every_change_is_logged_and_no_token(node, client, row, caplog):
    caplog.set_level(logging.INFO, "raft_engine.audit")
    node.security = secured()
    node.raft.trigger.outcome = InitializeError("not_in_members", "no")
    bodies = {"/v1/node/wipe": WIPE, "/v1/node/restore": {**WIPE, "retired": "retired-1"}, "/v1/init": {"abort": True}}
    bodies["/v1/node/retire"] = {"confirm_node": 1, "confirm_cluster": "demo", "incarnation": "56c0822f"}
    bodies["/v1/node/remove-retired"] = bodies["/v1/node/restore"]
    bodies["/v1/digest/prepare"] = {"side": "source"}
    bodies["/v1/node/early-copy"] = bodies["/v1/node/early-copy-source"] = {"index": 1}
    body = bodies.get(row.path, {"upto": 1, "to": 2, "id": 3, "raft": "127.0.0.1:1", "management": "http://a:1"})
    known = set(row.request.__struct_fields__)
    body = {name: value for name, value in body.items() if name in known}
    if "enable_elect" in known:
        body = {"enable_elect": True}
    await client.request(row.method, row.path.replace("{id}", "3"), json=body, headers=as_admin())
    assert ["begin", "end"] == [line["event"] for line in node.audited]
    assert 2 == len(caplog.messages)
    assert not any(token in text for token in TOKENS.values() for text in [json.dumps(node.audited), *caplog.messages])


async def test_a_log_of_json_has_the_line_as_an_object(node, client, caplog):
    caplog.set_level(logging.INFO, "raft_engine.audit")
    await client.post("/v1/trigger/heartbeat")
    begun, ended = [json.loads(JsonFormatter().format(record)) for record in caplog.records]
    assert ["begin POST /v1/trigger/heartbeat", "end"] == [begun["message"], ended["message"]]
    assert node.audited == [begun["audit"], ended["audit"]]


async def test_a_failed_change_says_so(node, client):
    node.failure = InitializeError("not_in_members", "no")
    await client.post("/v1/init", json={"abort": True})
    assert (409, "not_in_members") == (node.audited[1]["status"], node.audited[1]["code"])


async def test_reads_and_keys_are_not_logged(node, client):
    for path in ("/v1/status", "/v1/kv/k", "/livez", "/metrics"):
        await client.get(path)
    await client.put("/v1/kv/k", content=b"secret")
    await client.post("/v1/trigger/elect", content=b"nonsense")
    assert [] == node.audited


async def test_refused_tokens_are_one_line_and_a_count(node, app, client):
    node.security = secured()
    for number in range(5):
        await client.get("/v1/status", headers={"authorization": f"Bearer wrong{number}"})
    await node.audit.close()
    [first, counted] = node.audited
    assert ("refused", "127.0.0.1", 1, "unauthorized") == tuple(first[key] for key in ("event", "from", "count", "code"))
    assert ("refused", "127.0.0.1", 4, "unauthorized") == tuple(counted[key] for key in ("event", "from", "count", "code"))
    assert "wrong" not in json.dumps([first["detail"].replace("wrong tokens", ""), counted])


@pytest.mark.slow
async def test_the_counts_of_all_refused_addresses_are_written_at_the_end(node, monkeypatch):
    monkeypatch.setattr(audit, "WRITE_S", 60)
    addresses = audit._ADDRESSES_MAX + 1
    for number in range(addresses):
        for _ in range(3):
            node.audit.record_refusal({"client": (f"client-{number}", 1)}, ProblemError("unauthorized", "no token"))
        await node.audit._wait_for_writes()
    await node.audit.close()
    assert (0, 3 * addresses) == (node.audit.dropped, sum(line["count"] for line in node.audited))


async def test_lines_that_find_the_queue_full_are_counted_and_a_change_raises_the_alarm(node, client, monkeypatch):
    monkeypatch.setattr(audit, "_WAITING_MAX", 0)
    await client.post("/v1/trigger/snapshot", json={})
    node.audit.note("leader_elected", term=3)
    assert (3, ["audit_not_written"]) == (node.audit.dropped, [alarm.code for alarm in node.audit.alarms])


async def test_a_client_with_too_low_a_role_is_named(node, client):
    node.security = secured()
    await client.post("/v1/shutdown", json={}, headers={"authorization": f"Bearer {TOKENS[Role.WRITE]}"})
    await node.audit.close()
    [line] = node.audited
    assert (line["code"], mentions(line["detail"], "token write", "write", "admin")) == ("forbidden", True)


async def test_a_full_disk_hinders_no_change_and_is_an_alarm(node, client):
    fail = Mock(side_effect=OSError(errno.ENOSPC, "No space left on device"))
    append, node.audit._file.append = node.audit._file.append, fail
    assert 200 == (await client.post("/v1/trigger/snapshot", json={})).status_code
    [alarm] = node.audit.alarms
    assert ("audit_not_written", True) == (alarm.code, "No space left" in alarm.detail)
    node.audit._file.append = append
    await client.post("/v1/trigger/snapshot", json={})
    assert () == node.audit.alarms


async def test_a_disk_that_hangs_hinders_no_change(node, client, monkeypatch):
    monkeypatch.setattr(audit, "WRITE_S", 0.05)
    answers = threading.Event()
    node.audit._file.append = lambda _line: answers.wait(20)
    try:
        assert 200 == (await client.post("/v1/trigger/snapshot", json={})).status_code
        assert ["audit_not_written"] == [alarm.code for alarm in node.audit.alarms]
    finally:
        answers.set()
    while node.audit._writing:
        await asyncio.wait(node.audit._writing)
    assert () == node.audit.alarms


async def test_a_changed_token_file_is_a_line_with_names_and_without_tokens(node):
    before = secured()
    kept = tuple(token for token in before.tokens if token.role is not Role.READ)
    renewed = Token(Role.WRITE, "shop", bytes(32))
    node.audit.record_access(before, before)
    node.audit.record_access(before, Security(before.hosts, (*kept, renewed)))
    await node.audit.close()
    [line] = node.audited
    assert ("access", ["write shop"], ["read read"], []) == tuple(
        line[key] for key in ("event", "granted", "revoked", "refuse")
    )


@pytest.mark.parametrize("level", ["INFO", "WARNING", "ERROR"])
async def test_a_line_that_is_missing_in_the_file_is_in_the_log_at_any_level(node, client, caplog, level):
    node.audit._file.append = Mock(side_effect=OSError(errno.ENOSPC, "No space left on device"))
    with caplog.at_level(level, "raft_engine.audit"):
        await client.post("/v1/trigger/snapshot", json={}, headers={"x-raft-reason": "ticket-7"})
    assert caplog.text.count("ticket-7") == 1
    assert 'raft_log_lines_dropped_total{log="audit"} 2\n' in (await client.get("/metrics")).text


async def test_control_characters_of_a_reason_are_escaped(node, client):
    lines = []
    node.audit._file.append = lines.append
    await client.post("/v1/trigger/snapshot", json={}, headers={"x-raft-reason": "a%C2%9B%E2%80%AE"})
    assert rb'"reason":"a\u009b\u202e"' in lines[0]


async def test_the_history_has_the_last_lines_without_refused_clients(node, client):
    node.audited += [{"event": "started"}, {"event": "refused"}]
    node.audit.note("leader_elected", term=3)
    for limit, events, complete in ((1, ["leader_elected"], False), (2, ["started", "leader_elected"], True)):
        found = (await client.get("/v1/history", params={"limit": limit})).json()
        assert (events, complete) == ([line["event"] for line in found["items"]], found["complete"])


@pytest.mark.parametrize(("role", "commands"), [(Role.WRITE, []), (Role.OPERATE, ["kv import"])])
async def test_only_an_operator_has_a_write_of_keys_recorded(node, client, role, commands):
    node.security = secured()
    headers = {"authorization": f"Bearer {TOKENS[role]}", "x-raft-command": "kv%20import"}
    assert 200 == (await client.put("/v1/kv/a", content=b"planted", headers=headers)).status_code
    assert commands == [line["command"] for line in node.audited if line["event"] == "begin"]
    assert "planted" not in str(node.audited)
