"""A server with the status page, whose cluster and events a test decides on."""

from __future__ import annotations

import json
import queue
import threading
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import msgspec

from raft_engine.management.page import page
from raft_engine.management.routes.cluster_status import LIMITS
from tests.polling import wait_until


def status(node_id: int, leader: int | None, /, **changes):
    return {
        "node_id": node_id,
        "cluster_id": "c1",
        "state": "leader" if node_id == leader else "follower",
        "term": 7,
        "leader": leader,
        "version": "1.2.3",
        "advertised": {"raft": f"127.0.0.1:{node_id}", "management": f"http://127.0.0.1:{node_id}"},
        "membership": {"committed": True, "log_id": {"term": 1, "node_id": 1, "index": 1}},
        "bootstrap_state": "started",
        "committed": {"term": 7, "node_id": 1, "index": 5000},
        "applied": {"term": 7, "node_id": 1, "index": 5000},
        "snapshot": None,
        "building_snapshot": False,
        "recovering": None,
        "fatal": None,
        "fatal_code": None,
        "free_bytes": 3 * 2**30,
        "alarms": [],
        "last_quorum_acked_ms_ago": 5.0 if node_id == leader else None,
    } | changes


def cluster(count: int = 3, leader: int | None = 1, name: str = "orders", errors: tuple[int, ...] = (), **changes):
    """Return what `GET /v1/cluster` would say. `changes`: of the status of a node, as `n2={…}`.

    The nodes in `errors` do not answer, and the first of the others is asked.
    """
    ids = range(1, count + 1)
    members = {
        str(node_id): {
            "raft": f"127.0.0.1:{node_id}",
            "management": f"http://127.0.0.1:{node_id}",
            "voter": True,
            "status": None if node_id in errors else status(node_id, leader, **changes.get(f"n{node_id}", {})),
            "error": {"code": "unreachable", "detail": "connection refused"} if node_id in errors else None,
        }
        for node_id in ids
    }
    if leader is not None:
        rows = {
            str(n): {"state": "replicate", "lag": 0, "matching": {"term": 7, "node_id": 1, "index": 5000}}
            for n in ids
            if n != leader
        }
        rows |= {str(n): {"state": "unreachable", "lag": 5000, "matching": None} for n in errors}
        members[str(leader)]["status"]["replication"] = rows
    needed, up = count // 2 + 1, count - len(errors)
    asked = min(set(ids) - set(errors))
    return {
        "cluster": name,
        "asked": asked,
        "view": members[str(asked)]["status"],
        "members": members,
        "voters": count,
        "quorum": needed,
        "reachable": up,
        "failure_tolerance": max(0, up - needed),
        "has_quorum": up >= needed,
        "limits": msgspec.to_builtins(LIMITS),
    }


class Stub:
    """`polls` counts the replies with `cluster`. The stream sends what `send` is given, and is refused unless `streams`."""

    def __init__(self) -> None:
        self.cluster = cluster()
        self.token: str | None = None
        self.polls = 0
        self.streams = False
        self._events: queue.Queue[bytes | None] = queue.Queue()
        stub = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                if self.path == "/":
                    reply = page()
                    self.answer(200, reply.body, reply.content_type.decode(), reply.headers)
                elif stub.token and self.headers["Authorization"] != f"Bearer {stub.token}":
                    self.answer(401, json.dumps({"detail": "no such token"}).encode(), "application/problem+json")
                elif self.path == "/v1/cluster":
                    self.answer(200, json.dumps(stub.cluster).encode())
                    stub.polls += 1
                elif self.path == "/v1/events" and stub.streams:
                    self.answer(200, b"", "text/event-stream")
                    with suppress(OSError):
                        self.wfile.writelines(iter(stub._events.get, None))
                else:
                    self.answer(404, b"{}")

            def answer(self, code: int, body: bytes, kind: str = "application/json", headers=()) -> None:
                self.send_response(code)
                for name, value in ((b"content-type", kind.encode()), *headers):
                    self.send_header(name.decode(), value.decode())
                self.end_headers()
                self.wfile.write(body)

            def log_message(self, *_: object) -> None:
                pass

        self.server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server.server_port}/"
        threading.Thread(target=self.server.serve_forever, daemon=True).start()

    def send(self, kind: str, **data: object) -> None:
        self._events.put(f"event: {kind}\ndata: {json.dumps(data)}\n\n".encode())

    def until_shown(self) -> None:
        """Wait until the page has shown the present `cluster`, which it has done before it asks again."""
        goal = self.polls + 3
        wait_until(lambda: self.polls >= goal, "the page polls")

    def end(self) -> None:
        self._events.put(None)
        self.server.shutdown()
        self.server.server_close()
