"""However requests are cut and strung together, each gets its own reply and its own body, on the
fast path and on the slow one.
"""

from __future__ import annotations

from itertools import pairwise

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from tests.management.fakes import FakeNode
from tests.management.piped import converse
from tests.properties import examples

UPGRADE = b"Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AAEAAEAAAAIAAAAA\r\n"
HEADS = [b"", b"Accept: */*\r\n", UPGRADE, b"Expect: 100-continue\r\n", b"If-None-Match: *\r\n", b"Idempotency-Key: a b\r\n"]
VALUES = [
    b"",
    b"v",
    b"\r\n\r\n",
    b"0\r\n\r\n",
    b"PUT /v1/kv/hidden HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\nx",
    b"v" * 3000,
]


def put(key: int, head: bytes, value: bytes, chunk: int) -> bytes:
    """A write; `chunk`: the length of its chunks, 0: it declares its length."""
    line = b"PUT /v1/kv/k%d HTTP/1.1\r\nHost: localhost\r\n%b" % (key, head)
    if not chunk:
        return line + b"Content-Length: %d\r\n\r\n%b" % (len(value), value)
    parts = [value[at : at + chunk] for at in range(0, len(value), chunk)]
    chunks = b"".join(b"%x\r\n%b\r\n" % (len(part), part) for part in parts)
    return line + b"Transfer-Encoding: chunked\r\n\r\n" + chunks + b"0\r\n\r\n"


puts = st.builds(put, st.integers(0, 2), st.sampled_from(HEADS), st.sampled_from(VALUES), st.sampled_from([0, 0, 0, 1000]))
others = st.sampled_from(
    [
        b"GET /v1/kv/k0 HTTP/1.1\r\nHost: localhost\r\n\r\n",
        b"GET /v1/kv/k1 HTTP/1.1\r\nHost: localhost\r\n" + UPGRADE + b"Content-Length: 0\r\n\r\n",
        b"GET /v1/kv/k2?consistency=stale HTTP/1.1\r\nHost: localhost\r\n\r\n",
        b"DELETE /v1/kv/k0 HTTP/1.1\r\nHost: localhost\r\nContent-Length: 4\r\n\r\nbody",
        b"HEAD /v1/kv/k1 HTTP/1.1\r\nHost: localhost\r\n\r\n",
        b"HEAD /v1/events HTTP/1.1\r\nHost: localhost\r\n\r\n",
        b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n",
        b"POST /nowhere HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\nvaluevalu",
    ]
)


@pytest.fixture
async def endpoints(serve):
    """Three equal nodes; the last one's endpoint has no fast path."""
    return [await serve(), await serve(), await serve(fast_path=False)]


def cut(data: bytes, at: list[int]) -> list[bytes]:
    bounds = [0, *sorted({position % len(data) for position in at} - {0}), len(data)]
    return [data[start:end] for start, end in pairwise(bounds)]


def stored(node: FakeNode) -> list:
    return node.store.scan(b"", b"", 10)[0]


@pytest.mark.slow
@settings(max_examples=examples(100), deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(
    requests=st.lists(st.one_of(puts, puts, others), min_size=1, max_size=6), at=st.lists(st.integers(0, 20_000), max_size=8)
)
async def test_requests_are_answered_alike_wherever_they_are_cut(endpoints, requests, at):
    data = b"".join(requests)
    found = []
    for endpoint, pieces in zip(endpoints, ([data], cut(data, at), cut(data, at)), strict=True):
        found.append((await converse(endpoint.server, pieces, len(requests)), stored(endpoint.node)))
    assert found[0] == found[1] == found[2]
    assert found[0][0].count(b"x-raft-node: ") == len(requests)
    assert endpoints[0].node.store.get(b"hidden") is None


async def test_what_is_not_ascii_in_a_query_is_named(endpoints):
    asked = "GET /v1/kv?prefix=K\u00f6ln HTTP/1.1\r\nHost: localhost\r\n\r\n".encode()
    for endpoint in endpoints:
        assert b"percent-encode what is not ASCII" in await converse(endpoint.server, [asked], 1)
