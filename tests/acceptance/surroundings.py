"""What stands around the lived-in cluster at a site: ssh and systemd on each machine, and perhaps a
load balancer as the only way in.
"""

from __future__ import annotations

import socket
import socketserver
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager

from tests.acceptance.lived_in import LEARNER, LivedIn
from tests.nginx import nginx
from tests.ports import free_ports

PROGRAMS = {
    "ssh": 'export NODE="${{1##*[a-z]}}"; shift; exec bash -c "${{*//\\/etc\\/raft/{directory}/n$NODE}}"',
    "sudo": '[ "$1" = -u ] && shift 2; exec "${{@#/usr/local/bin/}}"',
    "systemctl": 'exec 3<>/dev/tcp/127.0.0.1/{port}; echo "$1 $NODE" >&3; read -r _ <&3',
    "raft-engine": 'exec "{python}" -m raft_engine "$@"',
    "apt-get": 'echo "$NODE $*" >> "{directory}/installed"; [ ! -e "{directory}/apt-fails" ]',
}
BALANCER = """
upstream raft {{ random; {servers} keepalive 16; }}
server {{
    listen 127.0.0.1:{port} ssl;
    ssl_certificate {own}.crt;
    ssl_certificate_key {own}.key;
    proxy_http_version 1.1;
    proxy_set_header Connection "";
    proxy_set_header Host 127.0.0.1;
    location / {{ proxy_pass https://raft; }}
}}
"""


@contextmanager
def machines(cluster: LivedIn) -> Iterator[None]:
    """Put the programs that the pages use on the reader's path."""

    class Systemd(socketserver.StreamRequestHandler):
        def handle(self) -> None:
            verb, node_id = self.rfile.readline().split()
            node = cluster[int(node_id)]
            if (verb, node.alive) == (b"stop", True):
                node.terminate()
            elif (verb, node.alive) == (b"start", False):
                node.start()
            self.wfile.write(b"done\n")

    with socketserver.TCPServer(("127.0.0.1", 0), Systemd) as server:
        (cluster.directory / "bin").mkdir(exist_ok=True)
        for name, line in PROGRAMS.items():
            program = cluster.directory / "bin" / name
            line_here = line.format(directory=cluster.directory, port=server.server_address[1], python=sys.executable)
            program.write_text(f"#!/bin/bash\n{line_here}\n")
            program.chmod(0o755)
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()


class Balancer:
    """nginx, which draws one of all machines for each request. It has the certificate of a past member."""

    def __init__(self, cluster: LivedIn) -> None:
        (self._port,) = free_ports(1)
        self.url = f"https://localhost:{self._port}"
        self._cluster = cluster

    def running(self):
        cluster = self._cluster
        servers = "".join(f"server 127.0.0.1:{node.management_port} max_fails=0;" for node in cluster.machines.values())
        text = BALANCER.format(servers=servers, port=self._port, own=cluster.ca.with_name(f"node-{LEARNER}"))
        return nginx(cluster.directory, self._port, text)


@contextmanager
def closed_addresses() -> Iterator[dict[str, str]]:
    """Yield variables with which raftctl reaches `localhost` only: all else goes to a proxy that
    refuses connections.
    """
    with socket.socket() as unheard:
        unheard.bind(("127.0.0.1", 0))
        proxy = f"http://127.0.0.1:{unheard.getsockname()[1]}"
        yield {"HTTPS_PROXY": proxy, "https_proxy": proxy, "NO_PROXY": "localhost", "no_proxy": "localhost"}
