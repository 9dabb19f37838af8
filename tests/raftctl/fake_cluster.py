"""A cluster of three in the place of httpx's transport: it keeps a state, answers as the
endpoint does, and remembers every request.

A test changes `nodes[n]` before the command runs, or puts into `scripted` what a path answers
instead: a reply, an exception of httpx, or a function of the request.
"""

from __future__ import annotations

import base64
import datetime as dt
import json
import re
import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any, Self
from unittest import mock
from urllib.parse import parse_qsl, unquote_to_bytes

import httpx
import msgspec
import respx

from raft_engine.common import replies, status_reply
from raft_engine.common.alarm_codes import exclusion
from raft_engine.common.history_keys import HISTORY_PREFIX
from raft_engine.common.key_groups import groups_of
from raft_engine.common.run_record import LOCK_KEY, decode_holder
from raft_engine.common.ttl_keys import expiring_revisions, record_of
from raftctl import __version__
from raftctl.actions.recovery import survey
from raftctl.client import parallel, transport

Json = dict[str, Any]
Answer = httpx.Response | Exception | Callable[[httpx.Request], httpx.Response]
DIGEST = "ab" * 32
REFUSED = httpx.ConnectError("[Errno 111] Connection refused")


def as_reported(status: Json) -> Json:
    """Return a status with the fields that a node derives from others, so that a test need not set them."""
    alarms = [with_hint_steps(alarm) for alarm in status["alarms"]]
    excluded = status.get("excluded") or exclusion(alarm["code"] for alarm in alarms)
    return status | {"birth": status["bootstrap_state"], "alarms": alarms, "excluded": excluded}


def with_hint_steps(hinted: Json) -> Json:
    """Add the steps of a hint that is written as a node prints it: `a sentence; the purpose: raftctl status`."""
    steps = []
    for step in filter(None, (hinted.get("hint") or "").split("; ")):
        text, command = re.fullmatch(r"(.*?)(?:(?:^|: )(raftctl .*))?", step).groups("")
        steps.append({"text": text, "command": command.split()})
    return {"hint_steps": steps} | hinted


def url(node: int) -> str:
    return f"http://127.0.0.1:{9100 + node}"


def log_id(index: int, term: int = 2, node: int = 1) -> Json:
    return {"term": term, "node_id": node, "index": index}


def with_type(body: Json) -> Json:
    """Return a body with the `type` that a node gives to an error."""
    return body | {"type": f"urn:raft-engine:problem:{body['code']}"} if body.get("code") else body


def problem(status: int, code: str, detail: str = "because", **more: Any) -> httpx.Response:
    body = {
        "type": f"urn:raft-engine:problem:{code}",
        "title": code,
        "status": status,
        "detail": detail,
        "code": code,
        **more,
    }
    return httpx.Response(status, json=with_hint_steps(body), headers={"content-type": "application/problem+json"})


def packed(page: Json) -> httpx.Response:
    return httpx.Response(200, content=msgspec.msgpack.encode(page), headers={"content-type": "application/vnd.msgpack"})


def node_of(request: httpx.Request) -> int:
    return (request.url.port or 0) - 9100


def timeout_of(request: httpx.Request) -> float:
    return request.extensions["timeout"]["read"]


class FakeCluster:
    """Nodes 1 to 3 of cluster `demo`; node 1 leads term 2, everything up to entry 100 is applied
    everywhere.
    """

    def __init__(self, ids: Iterable[int] = (1, 2, 3)) -> None:
        self.hosts = {"127.0.0.1"}
        """Where a change may be sent."""
        self.requests: list[tuple[str, int, str, Json]] = []
        """(method, node, path without query, body)"""
        self.headers: list[httpx.Headers] = []
        self.scripted: dict[tuple[int | None, str, str], deque[Answer]] = {}
        self.hooks: list[Callable[[httpx.Request], object]] = []
        """Each is called with every request first; it may take time, or raise an error of httpx."""
        self.down: dict[int, Exception] = {}
        self.blocked: set[int] = set()
        """Nodes of `down` that still answer the leader: only their endpoints are out of reach."""
        self.keys: dict[bytes, tuple[bytes, int]] = {}
        self.records: dict[bytes, tuple[bytes, int]] = {}
        """The records of commands. Their requests are not among `requests`."""
        self.record_writes: list[tuple[int, httpx.Request]] = []
        """Each request that writes a record, after the number of `mutations` that came before it."""
        self.record_refusal: httpx.Response | None = None
        self.lists_records = True
        self.retired: dict[int, list[Json]] = {}
        self.voters = list(ids)
        self.learners: list[int] = []
        self.moved: dict[int, Json] = {}
        """Addresses that were changed."""
        self.settings: dict[int, Json] = {}
        """What nodes reply to /v1/settings, if it is not empty."""
        self.matched = 100
        """The last entry that a new leader reports for each follower."""
        self.sins: list[str] = []
        """What raftctl did that could lose data or writes; subclasses watch for it."""
        self.nodes = {node: self._status(node) for node in self.voters}
        self.lead(1)

    # -- state -------------------------------------------------------------------------------------

    def _status(self, node: int) -> Json:
        """Return the status of a healthy follower, without the members, which `lead` adds."""
        last = status_reply.LogId(**log_id(100))
        status = status_reply.Status(
            cluster="demo",
            cluster_id="c" * 32,
            node_id=node,
            incarnation=str(node) * 32,
            boot_count=1,
            engine_starts=1,
            version=__version__,
            advertised=status_reply.Address(**self.address(node)),
            bootstrap_state="started",
            birth="started",
            state="follower",
            recovering=None,
            term=2,
            vote=status_reply.Vote(term=2, node_id=1, committed=True),
            leader=1,
            last_log=last,
            committed=last,
            applied=last,
            snapshot=status_reply.LogId(**log_id(50)),
            purged=None,
            membership=status_reply.Membership(
                configs=[], learners=[], nodes={}, log_id=None, committed=True, incarnations={}
            ),
            building_snapshot=False,
            restoring=None,
            transfer_to=None,
            last_quorum_acked_ms_ago=None,
            election_timeout_max_ms=300.0,
            runtime_config=status_reply.RuntimeConfig(True, True, True, True),
            alarms=[],
            fatal=None,
            fatal_code=None,
            free_bytes=10**11,
            kv=status_reply.KeyValueCounts(keys=0, bytes=0),
            upgrade_finished=True,
            level=1,
        )
        return json.loads(msgspec.json.encode(status))

    @staticmethod
    def address(node: int) -> Json:
        return {"raft": f"127.0.0.1:{9200 + node}", "management": url(node)}

    def membership(self) -> Json:
        members = [*self.voters, *self.learners]
        return {
            "configs": [self.voters],
            "learners": self.learners,
            "nodes": {str(node): self.moved.get(node, self.address(node)) for node in members},
            "log_id": log_id(1, 0, 0),
            "committed": True,
            "incarnations": {str(node): [str(node) * 32] for node in members},
        }

    def lead(self, leader: int | None, term: int = 2) -> None:
        """Make `leader` lead `term`; None: no node does."""
        for node, status in self.nodes.items():
            status |= {"state": "leader" if node == leader else "follower", "leader": leader, "term": term}
            status |= {"membership": self.membership(), "last_quorum_acked_ms_ago": 1.0 if node == leader else None}
            for field in ("replication", "waiting_ms", "stalled_members"):
                status.pop(field, None)
        if leader is not None:
            others = [node for node in [*self.voters, *self.learners] if node != leader]
            self.nodes[leader]["replication"] = {str(node): self._target(node) for node in others}
            self.nodes[leader] |= {"waiting_ms": {str(node): 0 for node in (leader, *others)}, "stalled_members": []}

    def elect(self, leader: int, term: int) -> None:
        """Another leader; engines that are stopped stay so."""
        stopped = [node for node, status in self.nodes.items() if status["state"] == "shutdown"]
        self.lead(leader, term)
        for node in stopped:
            self.nodes[node]["state"] = "shutdown"

    def await_last_step(self) -> None:
        """Let the nodes report an upgrade that is not finished."""
        for status in self.nodes.values():
            status["upgrade_finished"] = False

    def add_learner(self, node: int = 4) -> None:
        self.learners.append(node)
        self.nodes[node] = self._status(node)
        self.lead(1)

    def rewrite_lock(self, **changes: object) -> None:
        """Change what the lock says, if there is one, as another program or another clock would."""
        if LOCK_KEY in self.keys:
            value, revision = self.keys[LOCK_KEY]
            self.keys[LOCK_KEY] = (json.dumps(json.loads(value) | changes).encode(), revision + 1000)

    def all_run(self) -> bool:
        return not self.down and all(status["state"] != "shutdown" for status in self.nodes.values())

    def _target(self, node: int) -> Json:
        return {
            "matching": log_id(self.matched),
            "lag": 0,
            "state": "replicate",
            "last_ack_ms_ago": 3.0,
            "revert_armed": False,
            "revert_armed_ms_left": None,
            "incarnation": str(node) * 32,
            "snapshot_sent_bytes": 0,
            "snapshot_size_bytes": 0,
        }

    @property
    def leader(self) -> int | None:
        return next((node for node, status in self.nodes.items() if status["state"] == "leader"), None)

    def target(self, node: int) -> Json:
        assert self.leader is not None
        return self.nodes[self.leader]["replication"][str(node)]

    # -- what a test scripts -----------------------------------------------------------------------

    def answers(self, path: str, *answers: Answer, method: str = "POST", node: int | None = None) -> None:
        """The next requests to `path` get these answers, and the ones after them what the cluster
        would say.
        """
        self.scripted.setdefault((node, method, path), deque()).extend(answers)

    @property
    def mutations(self) -> list[tuple[str, int, str, Json]]:
        return [request for request in self.requests if request[0] != "GET"]

    @property
    def paths(self) -> list[str]:
        return [path for _, _, path, _ in self.mutations]

    # -- answering ---------------------------------------------------------------------------------

    def accepts_connections(self, address: str, _timeout_s: float) -> bool:
        node = int(address.rpartition(":")[2]) % 100
        return node in self.nodes and not isinstance(self.down.get(node), httpx.ConnectError)

    def _answer_about_records(self, request: httpx.Request) -> httpx.Response:
        node, key = node_of(request), request.url.path.removeprefix("/v1/kv/").encode()
        if node in self.down or node not in self.nodes:
            raise self.down.get(node, REFUSED)
        if request.method == "GET":
            rows = [(key, *item) for key, item in sorted(self.records.items())]
            return packed({"rows": rows}) if self.lists_records else problem(501, "not_supported")
        if request.method == "DELETE":
            del self.records[key]
        else:
            self.record_writes.append((len(self.mutations), request))
            if self.record_refusal is not None:
                return self.record_refusal
            self.records[key] = (request.content, 1000 + len(self.record_writes))
        return httpx.Response(200, json={"log_id": log_id(101), "revision": 1000 + len(self.record_writes)})

    def _answer(self, request: httpx.Request) -> httpx.Response:
        reply = self._reply_to(request)
        if reply.is_server_error and reply.headers.get("content-type") == "application/problem+json":
            headers = {"x-raft-node": str(node_of(request)), **reply.headers}
            return httpx.Response(reply.status_code, content=reply.content, headers=headers)
        return reply

    def _reply_to(self, request: httpx.Request) -> httpx.Response:
        node, path = node_of(request), request.url.path
        is_json = "json" in request.headers.get("content-type", "")
        body = json.loads(request.content) if request.content and is_json else {}
        self.requests.append((request.method, node, path, body))
        self.headers.append(request.headers)
        if node in self.down or node not in self.nodes:
            raise self.down.get(node, httpx.ConnectError("[Errno 111] Connection refused"))
        for key in ((node, request.method, path), (None, request.method, path)):
            if self.scripted.get(key):
                answer = self.scripted[key].popleft()
                if isinstance(answer, Exception):
                    raise answer
                return answer if isinstance(answer, httpx.Response) else answer(request)
        if path == "/v1/status":
            return httpx.Response(200, json=self._as_reported(node))
        if path == "/livez":
            return httpx.Response(200, headers={"x-raft-cluster": self.nodes[node]["cluster_id"]})
        if path.startswith("/v1/kv") and self.leader is None:
            return problem(503, "no_leader")
        if path.startswith("/v1/kv"):
            reply = self._key_value(request)
            reply.headers["x-raft-node"] = str(node)
            return reply
        return self._act(node, path, body)

    def _as_reported(self, node: int) -> Json:
        """Return the status of a node. A leader has not heard from nodes that are down for an election timeout."""
        status = self.nodes[node] | {"run": self._run()}
        for other in self.down.keys() - self.blocked:
            if (target := (status.get("replication") or {}).get(str(other))) and target["last_ack_ms_ago"]:
                aged = target | {"last_ack_ms_ago": max(target["last_ack_ms_ago"], 300.0)}
                status["replication"] = status["replication"] | {str(other): aged}
        return as_reported(status)

    def _run(self) -> Json | None:
        holder = decode_holder(self.keys.get(LOCK_KEY, (b"", 0))[0])
        return msgspec.to_builtins(holder.summary("c" * 32, dt.datetime.now(dt.UTC)))

    def handle(self, request: httpx.Request) -> httpx.Response:
        assert request.method == "GET" or request.url.host in self.hosts, request.url
        for hook in self.hooks:
            hook(request)
        if HISTORY_PREFIX in unquote_to_bytes(request.url.raw_path):
            return self._answer_about_records(request)
        return self._answer(request)

    @contextmanager
    def serving(self) -> Iterator[Self]:
        """Answer every request of httpx on the caller's thread, so that neither real time nor the scheduler counts."""
        with (
            self._intercepting(),
            mock.patch.object(transport, "in_background", lambda work: work()),
            mock.patch.object(parallel, "in_background", lambda work: work()),
            mock.patch.object(survey, "accepts_connections", self.accepts_connections),
        ):
            yield self
            for thread in threading.enumerate():
                if thread.name.startswith("watch-"):  # its last request must not reach the cluster of the next test
                    thread.join()

    def _intercepting(self):
        return mock.patch.object(httpx.HTTPTransport, "handle_request", self._unread_reply)

    def _unread_reply(self, request: httpx.Request) -> httpx.Response:
        reply = self.handle(request)
        return httpx.Response(reply.status_code, headers=reply.headers, stream=reply.stream)

    def _act(self, node: int, path: str, body: Json) -> httpx.Response:
        name = path.removeprefix("/v1/").replace("trigger/", "").replace("node/", "").replace("-", "_").replace("/", "_")
        if self._is_for_leader(name) and node != self.leader:
            if self.leader is None:
                return problem(503, "no_leader")
            return problem(421, "not_leader", leader={"id": self.leader, "management": url(self.leader)})
        handler = getattr(self, f"_{name}", None)
        return handler(node, body) if handler is not None else problem(404, "not_found")

    def _check_log(self, _node: int, _body: Json) -> httpx.Response:
        return httpx.Response(200, json={"problems": []})

    def _drop_cache(self, node: int, _body: Json) -> httpx.Response:
        return self.done(node, "drop_cache", "the cache is dropped")

    @staticmethod
    def _is_for_leader(name: str) -> bool:
        return name in {"heartbeat", "transfer_leader", "allow_next_revert", "barrier"} or name.startswith("membership")

    def done(
        self, node: int, action: str, detail: str = "done", *, changed: bool = True, **effective: Any
    ) -> httpx.Response:
        body = {
            "action": action,
            "node": node,
            "requested": {},
            "effective": effective,
            "changed": changed,
            "observed": True,
            "detail": detail,
            "leader": self.leader,
            "term": self.nodes[node]["term"],
        }
        return httpx.Response(200, json=body)

    def accepted(self, node: int, action: str) -> httpx.Response:
        """What a node says that did not see the effect in time."""
        body = json.loads(self.done(node, action, "under way").content) | {"observed": False}
        return httpx.Response(202, json=body)

    def _elect(self, node: int, _body: Json) -> httpx.Response:
        if node == self.leader:
            return self.done(node, "elect", f"node {node} leads term 2 already", changed=False)
        self.lead(node, self.nodes[node]["term"] + 1)
        return self.done(node, "elect", f"node {node} leads term {self.nodes[node]['term']}")

    def _heartbeat(self, node: int, _body: Json) -> httpx.Response:
        return self.done(node, "heartbeat", acked_by=[other for other in self.voters if other != node])

    def _snapshot(self, node: int, _body: Json) -> httpx.Response:
        self.nodes[node]["snapshot"] = log_id(100)
        return self.done(node, "snapshot", "snapshot up to 100", upto=100)

    def _purge_log(self, node: int, body: Json) -> httpx.Response:
        purged = (self.nodes[node]["purged"] or log_id(0))["index"]
        upto = max(purged, min(body["upto"], self.nodes[node]["snapshot"]["index"]))
        self.nodes[node]["purged"] = log_id(upto)
        if self.nodes[node].pop("full_disk", None):
            self.nodes[node] |= {"state": "follower", "fatal": None}
            if sum(self.nodes[voter]["state"] != "shutdown" for voter in self.voters) > len(self.voters) / 2:
                self.elect(self.leader or node, self.nodes[node]["term"])
        return self.done(node, "purge_log", f"purged up to {upto}", upto=upto)

    def _transfer_leader(self, node: int, body: Json) -> httpx.Response:
        self.lead(body["to"], 3)
        return self.done(node, "transfer_leader", f"node {body['to']} leads term 3")

    def _allow_next_revert(self, node: int, body: Json) -> httpx.Response:
        self.target(body["to"])["revert_armed"] = body["allow"]
        return self.done(node, "allow_next_revert", f"node {body['to']} may rejoin with less data, once")

    def _runtime_config(self, node: int, body: Json) -> httpx.Response:
        self.nodes[node]["runtime_config"] |= body
        return self.done(node, "runtime_config", "", **self.nodes[node]["runtime_config"])

    def _settings(self, node: int, _body: Json) -> httpx.Response:
        return httpx.Response(200, json={"settings": {}, "clients": [], **self.settings.get(node, {})})

    def _init(self, node: int, _body: Json) -> httpx.Response:
        return self.done(node, "init", "the cluster has a leader")

    def _membership_learners(self, node: int, body: Json) -> httpx.Response:
        self.learners.append(body["id"])
        self.lead(node)
        return self.done(node, "add_learner", voters=self.voters, learners=self.learners)

    def _membership_addresses(self, node: int, body: Json) -> httpx.Response:
        self.moved[body["id"]] = {name: body[name] for name in ("raft", "management")}
        self.lead(node, self.nodes[node]["term"])
        return self.done(node, "set_address")

    def _membership_finish_upgrade(self, node: int, _body: Json) -> httpx.Response:
        changed = not self.nodes[node]["upgrade_finished"]
        for status in self.nodes.values():
            status["upgrade_finished"] = True
        return self.done(node, "finish_upgrade", detail="the upgrade is finished", changed=changed)

    def _membership_voters(self, node: int, body: Json) -> httpx.Response:
        gone = [voter for voter in self.voters if voter not in body["voters"]]
        self.learners = [x for x in self.learners if x not in body["voters"]] + (gone if body["retain"] else [])
        self.voters = body["voters"]
        self.lead(node)
        return self.done(node, "change_voters", voters=self.voters, learners=self.learners)

    def _barrier(self, node: int, body: Json) -> httpx.Response:
        acked = [voter for voter in self.voters if voter not in body["exclude"]]
        return httpx.Response(200, json={"log_id": log_id(101, self.nodes[node]["term"], node), "acked_by": acked})

    def _stop_raft(self, node: int, _body: Json) -> httpx.Response:
        self.nodes[node]["state"] = "shutdown"
        return self.done(node, "stop_raft", "the engine is stopped")

    def _start_raft(self, node: int, _body: Json) -> httpx.Response:
        self.nodes[node] |= {"state": "follower", "recovering": None}
        for status in self.nodes.values():
            status["applied"] = status["last_log"] = status["committed"] = log_id(101)
            for target in status.get("replication", {}).values():
                target["matching"] = log_id(101)
        return self.done(node, "start_raft", "the engine runs")

    def _retired(self, node: int, _body: Json) -> httpx.Response:
        return httpx.Response(200, json={"items": self.retired.get(node, [])})

    def _remove_retired(self, node: int, body: Json) -> httpx.Response:
        self.retired[node] = [one for one in self.retired[node] if one["name"] != body["retired"]]
        return self.done(node, "remove_retired")

    def _digest(self, _node: int, _body: Json) -> httpx.Response:
        return httpx.Response(200, json={"index": 101, "digest": DIGEST, "algorithm": "xxh3-128"})

    # -- keys --------------------------------------------------------------------------------------

    def _key_value(self, request: httpx.Request) -> httpx.Response:
        key = unquote_to_bytes(request.url.raw_path.partition(b"?")[0].removeprefix(b"/v1/kv").removeprefix(b"/"))
        if not key and request.method == "POST":
            return self._write_all(json.loads(request.content)["ops"])
        if not key:
            query = {
                name: value.encode("latin-1") for name, value in parse_qsl(request.url.query.decode(), encoding="latin-1")
            }
            return self._delete_prefix(query) if request.method == "DELETE" else packed(self._page(query) | {"exact": True})
        value, revision = self.keys.get(key, (b"", 0))
        if request.method == "GET":
            if not revision:
                return problem(404, "key_not_found")
            return httpx.Response(200, content=value, headers={"etag": f'"{revision}"'})
        wanted = request.headers.get("if-match", f'"{revision}"').strip('"')
        if int(wanted) != revision or (request.headers.get("if-none-match") and revision):
            return problem(412, "precondition_failed", revision=revision)
        if request.method == "PATCH":  # a renewal keeps the value and the revision
            return httpx.Response(200, json={"log_id": log_id(101), "revision": revision})
        if request.method == "DELETE":
            self.keys.pop(key, None)
        else:
            self.keys[key] = (request.content, 100 + len(self.requests))
        return httpx.Response(200, json={"log_id": log_id(101), "revision": 100 + len(self.requests)})

    def _rows(self, query: dict[str, bytes]) -> list[tuple[bytes, bytes, int]]:
        stored = [(key, *item) for key, item in sorted(self.keys.items())]
        return [row for row in stored if row[0].startswith(query.get("prefix", b"")) and row[0] > query.get("after", b"")]

    def _page(self, query: dict[str, bytes]) -> Json:
        rows = self._rows(query)
        if query["packed"] == b"count":
            return {"count": len(rows)}
        page = rows[: int(query["limit"])]
        keys = [key for key, _, _ in page]
        body: Json = {"next": keys[-1] if len(page) < len(rows) else None}
        if query["packed"] == b"keys":
            return body | {"keys": keys}
        if query["packed"] == b"usage":
            return body | {"usage": groups_of(query.get("prefix", b""), keys, [len(row[0] + row[1]) for row in page])}
        if query["packed"] == b"revisions":
            return body | {"rows": [(key, b"", revision) for key, _, revision in page]}
        if "expiry" not in query:
            return body | {"rows": page}
        stored = self._rows({})
        revisions = dict(expiring_revisions(stored))
        records = filter(None, (record_of(key, value) for key, value, _ in stored))
        ttls = {one.key: {"key": one.key, "ttl_ms": one.ttl_ms, "ttl_left_ms": one.ttl_ms // 2} for one in records}
        return body | {
            "rows": [row for row in page if query["expiry"] != b"only" or revisions.get(row[0]) == row[2]],
            "expiring": [ttls[key] for key, _, revision in page if revisions.get(key) == revision],
        }

    def _delete_prefix(self, query: dict[str, bytes]) -> httpx.Response:
        revisions = {key: revision for key, _, revision in self._rows(query) if not key.startswith(b"raftctl/")}
        kept = [key for key, revision in revisions.items() if revision > int(query["upto_revision"])]
        for key in revisions.keys() - kept:
            del self.keys[key]
        reply = replies.Deletion(len(revisions) - len(kept), kept, None)
        return httpx.Response(200, json=msgspec.to_builtins(reply))

    def _write_all(self, operations: list[Json]) -> httpx.Response:
        named = [(base64.b64decode(operation["key_base64"]), operation) for operation in operations]
        for key, operation in named:
            if operation["op"] == "check" and self.keys.get(key, (b"", None))[1] != operation["revision"]:
                return problem(412, "precondition_failed")
        revision = 100 + len(self.requests)
        for key, operation in named:
            if operation["op"] == "put":
                self.keys[key] = (base64.b64decode(operation["value_base64"]), revision)
            elif operation["op"] == "delete":
                self.keys.pop(key, None)
        return httpx.Response(200, json={"log_id": log_id(101), "revision": revision})


class RespxCluster(FakeCluster):
    """The same cluster behind respx, which is slower but keeps httpx's transport. For the tests of the HTTP client."""

    def _intercepting(self):
        router = respx.mock(assert_all_called=False)
        router.route().mock(side_effect=self.handle)
        return router
