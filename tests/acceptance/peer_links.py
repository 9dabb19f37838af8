"""Proxies in front of the nodes' peer addresses, so that a test can cut the link between any two
nodes, in either direction.

Every node advertises its proxy. A proxy learns from the greeting which node dials, passes bytes on,
and for a direction that is cut keeps them back until it is healed, as TCP does over a network that
loses everything. Severed instead, connections end and no new ones come to be. Bootstrap requests
name no sender; they always pass.
"""

from __future__ import annotations

import json
import socket
import struct
import threading
import time
from collections.abc import Container, Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.acceptance.cluster import DEADLINE_S, Cluster
from tests.acceptance.conftest import ClusterMaker
from tests.ports import free_ports

Way = tuple[int, int]
"""From a node to a node."""
NO_NODE = 0
NETLINK_SOCK_DIAG, SOCK_DIAG_BY_FAMILY, NLM_F_REQUEST = 4, 20, 1


class PeerLinks:
    """`ports`: where each node is dialed, by node id. `delay_s` is the least time that bytes take, in each direction."""

    def __init__(self, raft_ports: dict[int, int], delay_s: float = 0.0) -> None:
        self._delay_s = delay_s
        self.kinds = {"peer"}
        """The kinds of greeting whose connections can be cut. A test may add `status`."""
        self.ports = dict(zip(raft_ports, free_ports(len(raft_ports)), strict=True))
        self._is_felt = False
        self._raft_ports = raft_ports
        self._cut: set[Way] = set()
        self._severed: set[Way] = set()
        self._open: dict[Way, set[socket.socket]] = {}
        self._changed = threading.Condition()
        self._listening = {node: socket.create_server(("127.0.0.1", port)) for node, port in self.ports.items()}
        for node in self._listening:
            threading.Thread(target=self._accept, args=(node,), daemon=True).start()

    def cut(self, ways: Iterable[Way]) -> None:
        """Nothing passes these ways; neither end is notified."""
        with self._changed:
            self._is_felt = False
            self._cut.update(ways)

    def sever(self, ways: Iterable[Way]) -> None:
        """End the connections that were dialled these ways; new ones end at once."""
        with self._changed:
            self._is_felt = False
            self._severed.update(ways)
            ending = [side for way in self._severed for side in self._open.get(way, ())]
        for side in ending:
            with suppress(OSError):
                side.shutdown(socket.SHUT_RDWR)

    def wait_until_felt(self) -> None:
        """Wait until something was kept back or turned away since the last cut."""
        with self._changed:
            assert self._changed.wait_for(lambda: self._is_felt, DEADLINE_S), "nobody missed the link"

    def heal(self) -> None:
        """Everything passes again, first what was kept back."""
        with self._changed:
            self._cut.clear()
            self._severed.clear()
            self._changed.notify_all()

    def close(self) -> None:
        self.heal()
        for listening in self._listening.values():
            with suppress(OSError):  # a thread in accept would keep it listening
                listening.shutdown(socket.SHUT_RDWR)
            listening.close()

    # -- one connection ----------------------------------------------------------------------------

    def _accept(self, node: int) -> None:
        with suppress(OSError):  # closed: the test is over
            while True:
                dialer, _ = self._listening[node].accept()
                threading.Thread(target=self._serve, args=(node, dialer), daemon=True).start()

    def _serve(self, node: int, dialer: socket.socket) -> None:
        with dialer, suppress(OSError, EOFError):
            greeting, sender = self._greeting(dialer)
            way = (sender, node)
            with socket.create_connection(("127.0.0.1", self._raft_ports[node])) as there, self._known(way, dialer, there):
                back = threading.Thread(target=self._pump, args=(way[::-1], there, dialer), daemon=True)
                back.start()
                self._pump(way, dialer, there, greeting)
                back.join()

    def _greeting(self, dialer: socket.socket) -> tuple[bytes, int]:
        """Return what was read to learn which node dials, and that node."""
        greeting = read_frame(dialer)
        return greeting, sender_of(greeting, self.kinds)

    @contextmanager
    def _known(self, way: Way, *sides: socket.socket) -> Iterator[None]:
        """Yield while the connection is one that `sever` finds.

        Raises: EOFError: the way is severed.
        """
        with self._changed:
            if way in self._severed:
                self._feel()
                raise EOFError
            self._open.setdefault(way, set()).update(sides)
        try:
            yield
        finally:
            with self._changed:
                self._open[way].difference_update(sides)

    def _pump(self, way: Way, source: socket.socket, sink: socket.socket, data: bytes = b"") -> None:
        """Pass on until one side ends; then end both, each when the way to it is free."""
        try:
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := data or source.recv(65536):
                time.sleep(self._delay_s)
                self._wait_until_free(way)
                sink.sendall(data)
                data = b""
            self._wait_until_free(way)
        except OSError:
            pass
        for side in (source, sink):
            with suppress(OSError):
                side.shutdown(socket.SHUT_RDWR)

    def _wait_until_free(self, way: Way) -> None:
        with self._changed:
            if way in self._cut:
                self._feel()
            self._changed.wait_for(lambda: way not in self._cut)

    def _feel(self) -> None:
        self._is_felt = True
        self._changed.notify_all()


class EncryptedLinks(PeerLinks):
    """Links with TLS, whose greeting cannot be read: the dialer is the owner of the socket."""

    def __init__(self, cluster: Cluster, delay_s: float = 0.0) -> None:
        self._cluster = cluster
        super().__init__({node.node_id: node.raft_port for node in cluster}, delay_s)

    def _greeting(self, dialer: socket.socket) -> tuple[bytes, int]:
        inode = inode_of_other_end(dialer)
        for node in self._cluster:
            if node.alive and has_socket(node.process.pid, inode):
                return b"", node.node_id
        raise EOFError


def has_socket(pid: int, inode: int) -> bool:
    with suppress(OSError):  # the process has ended
        for descriptor in Path(f"/proc/{pid}/fd").iterdir():
            with suppress(OSError):
                if str(descriptor.readlink()) == f"socket:[{inode}]":
                    return True
    return False


def inode_of_other_end(connection: socket.socket) -> int:
    """Return the inode of the socket at the other end of a loopback connection; see sock_diag(7).

    On a busy machine, reading all of /proc/net/tcp takes longer than a node waits for its handshake.

    Raises: EOFError: that socket is gone.
    """
    host, ports = socket.inet_aton("127.0.0.1"), (connection.getpeername()[1], connection.getsockname()[1])
    request = struct.pack("=BBxxI", socket.AF_INET, socket.IPPROTO_TCP, 0xFFFFFFFF)
    request += struct.pack("!HH16s16s4x", *ports, host, host) + b"\xff" * 8
    with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, NETLINK_SOCK_DIAG) as kernel:
        kernel.send(struct.pack("=IHH8x", 16 + len(request), SOCK_DIAG_BY_FAMILY, NLM_F_REQUEST) + request)
        reply = kernel.recv(4096)
    if struct.unpack_from("=H", reply, 4)[0] != SOCK_DIAG_BY_FAMILY:
        raise EOFError
    return struct.unpack_from("=I", reply, 84)[0]


def read_frame(source: socket.socket) -> bytes:
    """Return the first frame: its length, and the rest.

    Raises: EOFError: the connection ended before.
    """
    data = b""
    length = 4
    while len(data) < length:
        more = source.recv(length - len(data))
        if not more:
            raise EOFError
        data += more
        if len(data) == 4:
            length = int.from_bytes(data, "little")
    return data


def sender_of(greeting: bytes, kinds: Container[str] = ("peer",)) -> int:
    """Return the node that greets: JSON behind a length and a magic word."""
    fields = json.loads(greeting[8:])
    return fields["node_id"] if fields["type"] in kinds else NO_NODE


class Linked:
    """A cluster whose peers connect through proxies."""

    def __init__(self, cluster: Cluster, links: PeerLinks) -> None:
        self.cluster = cluster
        self.links = links

    def ways_to(self, node: int, others: Iterable[int] | None = None) -> list[Way]:
        """The ways from the others (None: all of them) to `node`."""
        return [(other, node) for other in others or self.cluster.nodes if other != node]

    def ways_from(self, node: int, others: Iterable[int] | None = None) -> list[Way]:
        return [way[::-1] for way in self.ways_to(node, others)]


@contextmanager
def linked_cluster(make_cluster: ClusterMaker, count: int = 3, **raft: int | bool) -> Iterator[Linked]:
    """A cluster of `count` nodes that serves, and whose links can be cut."""
    cluster = make_cluster(count, **raft)
    links = PeerLinks({node.node_id: node.raft_port for node in cluster})
    try:
        proxies = {node_id: f"127.0.0.1:{port}" for node_id, port in links.ports.items()}
        cluster.begin({str(node.node_id): {"raft": proxies[node.node_id], "management": node.url} for node in cluster})
        yield Linked(cluster, links)
    finally:
        links.close()
