"""A cluster of one that answers over TLS on a real socket."""

from __future__ import annotations

import json
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

from raft_engine.common.tls import read_credentials, server_context
from tests.raftctl.fake_cluster import FakeCluster


class SecureNode(FakeCluster):
    """`asked`: method, path and authorization of each request that arrived."""

    def __init__(self) -> None:
        super().__init__([1])
        self.asked: list[tuple[str, str, str | None]] = []
        self.port = 0

    @contextmanager
    def serving(self, files: tuple[Path, Path] | None, trusted: Path, clients: ssl.VerifyMode) -> Iterator[str]:
        """Serve at the URL that is returned. `files` None: without TLS. The membership says
        http.
        """
        node = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                self.reply(
                    json.dumps({"settings": {}, "clients": []} if "settings" in self.path else node.nodes[1]).encode()
                )

            def do_POST(self) -> None:
                self.rfile.read(int(self.headers["content-length"]))
                self.reply(node.done(1, "heartbeat", acked_by=[]).content)

            def reply(self, body: bytes) -> None:
                node.asked.append((self.command, self.path, self.headers.get("authorization")))
                self.send_response(200)
                self.send_header("content-length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            def log_message(self, *_words: object) -> None:
                """Quiet."""

        class Server(ThreadingHTTPServer):
            def handle_error(self, *_words: object) -> None:
                """A handshake failed, as the test wants it."""

        with Server(("127.0.0.1", 0), Handler) as server:
            if files is not None:
                context = server_context(read_credentials(*files, trusted), clients=clients)
                server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
            self.port = server.server_address[1]
            self.nodes[1]["membership"]["nodes"]["1"]["management"] = f"http://127.0.0.1:{self.port}"
            thread = Thread(target=server.serve_forever, kwargs={"poll_interval": 0.05}, daemon=True)
            thread.start()
            yield f"https://127.0.0.1:{self.port}"
            server.shutdown()
            thread.join()
