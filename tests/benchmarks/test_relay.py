"""The slow network of the benchmarks."""

from __future__ import annotations

import random
import socket

from benchmarks.relay import Relay


def test_bytes_arrive_in_order_before_the_end_and_are_counted_in_both_directions():
    data = random.Random(1).randbytes(50_000)
    with Relay() as relay, socket.create_server(("127.0.0.1", 0)) as node:
        relay.round_trip_s, relay.bytes_per_s = 0.01, 5e6
        host, port = relay.address_of(node.getsockname()[1]).split(":")
        with socket.create_connection((host, int(port)), 60) as caller, caller.makefile("rb") as reply:
            caller.sendall(b"?")
            with node.accept()[0] as accepted:
                assert accepted.recv(1) == b"?"
                accepted.sendall(data)
            assert (reply.read(), relay.carried_bytes) == (data, len(data) + 1)
