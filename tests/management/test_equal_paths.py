"""The fast path and the parser admit the same clients, write the same commands, and give the same replies."""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from types import SimpleNamespace

import pytest

from raft_engine.kv.fingerprints import fingerprint_of
from raft_engine.management import revocation
from raft_engine.management.authentication import FREE_GUESSES, REMEMBERED_S
from raft_engine.management.protocol.request_response import HEADER_COUNT_MAX, USED_HEADERS
from raft_engine.management.routes.calls import routes
from raft_engine.types.outcomes import RefusalCode
from tests.management.class_calls import call
from tests.management.fakes import refused
from tests.management.observed import RIGHTS, Observed, certificate_of, request_of, rules
from tests.management.wire import until

SHOP = "Authorization: Bearer shop"
BEHIND = "X-Forwarded-For: 192.0.2.1"
KEYS = ["shop/a", "shop%2Fa", "%73hop/b", "shop/../bank", "shop/", "%ff%00"]
ODD_KEYS = ["bank", "shop", "shop%252Fa", "/shop/a", "x/../shop/a", "Shop/a", "raftctl/a", "raftctl%2fa", "r", "shop/%", ""]
QUERIES = {
    "GET": ["", "?consistency=stale", "?consistency=lease&timeout=5s", "?consistency=linearizable"],
    "PUT": ["", "?forward=proxy", "?timeout=5000ms&forward=proxy", "?ttl=1h"],
    "DELETE": ["", "?forward=proxy"],
}
ODD_QUERIES = [
    "?",
    "?forward=redirect",
    "?forward=x",
    "?forward=proxy&forward=proxy",
    "?ttl=0",
    "?ttl=1s",
    "?timeout=x",
    "?consistency=x",
    "?forward=proxy#",
]
VALUES = {
    "X-Forwarded-For": ["192.0.2.1", "192.0.2.2, 127.0.0.1", "192.0.2.1,[2001:db8::1]:80", "unknown"],
    "Idempotency-Key": ["a", "b c", "If-Match: 1", "k" * 255, *"defghijklmnop"],
    "If-Match": ['"13"', "14", '"015"', '"0"', '"16", W/"13"'],
    "If-None-Match": ["*"],
}
ODD_VALUES = [
    "",
    " ",
    "*",
    "a ",
    "\ta",
    "\xe4",
    "k" * 300,
    'W/"13"',
    '"13", "14"',
    '"13',
    "9" * 19,
    "1\r\n 2",
    "1\n",
    "1\r",
    "1\0",
]
ODD_LINES = [
    "X-Raft-Command: kv put",
    "X-Raft-Node: 1",
    "X-Raft-Cluster: x",
    "Authorization: Basic shop",
    "Content-Length: 1",
    "Content-Type: application/json",
    "User-Agent: Idempotency-Key: a",
    "X-Idempotency-Key: a",
    "If-Match : 1",
]


@pytest.fixture
async def both(serve):
    return Observed(await serve()), Observed(await serve(fast_path=False))


@pytest.fixture
async def fast(endpoint):
    return Observed(endpoint)


def draw_request(chance):
    """Return a request, and the certificate of its connection."""

    def mostly(usual, odd):
        return chance.choice(odd if chance.random() < 0.1 else usual)

    method = chance.choice(["GET", "GET", "PUT", "PUT", "PUT", "DELETE", "POST"])
    names = [*RIGHTS, "shop", "shop", "shop", f"wrong{chance.randrange(99)}"]
    lines = mostly([[]], [[line] for line in ODD_LINES])
    if chance.random() < 0.7:
        lines.append(f"Authorization: Bearer {chance.choice(names)}")
    for name, values in VALUES.items():
        is_usual = name == "X-Forwarded-For" or method in {"PUT", "DELETE"}
        for _ in range(mostly([0, 0, int(is_usual)], [0, 1, 2])):
            spelt = chance.choice([name, name.lower(), name.upper()])
            lines.append(spelt + mostly([": "], [":", ":  "]) + mostly(values, ODD_VALUES))
    chance.shuffle(lines)
    certificate = mostly([certificate_of(chance.choice(names))], [None, certificate_of("shop", not_after=1.0)])
    if method == "POST":
        return call(chance.choice(routes.endpoints).path, header="\r\n".join(["Accept: */*", *lines])), certificate
    key = chance.choice(KEYS * 4 + ODD_KEYS)
    return request_of(f"{method} {key}{mostly(QUERIES[method], ODD_QUERIES)}", *lines), certificate


def draw_rules(chance):
    """Return rules in which one credential is revoked, one has other rights, and one certificate is refused."""
    revoked, changed, listed = chance.sample(list(RIGHTS), 3)
    rights = RIGHTS | {changed: chance.choice(list(RIGHTS.values()))}
    del rights[revoked]
    return rules(
        rights if chance.random() < 0.9 else {},
        proxy=chance.choice(["127.0.0.1", "127.0.0.1", "10.0.0.1", ""]),
        refuse=[listed],
    )


def become(node, part):
    async def forward(data, _timeout_s):
        return node.raft.apply(data)

    async def refuse(_data, _timeout_s):
        return refused(RefusalCode.NO_SPACE)

    node.forwarder = SimpleNamespace(has_other_leader=part == "follower", outcome_of=forward)
    node.raft.write_answer = refused(RefusalCode.NOT_LEADER, leader=2) if part in {"follower", "deposed"} else None
    reserve = SimpleNamespace(credit_bytes=0, admits=lambda _: part != "full")
    node.admission = SimpleNamespace(window=SimpleNamespace(is_full=False), reserve=reserve, admit=refuse)


@pytest.mark.parametrize(
    "seed", [pytest.param(seed, marks=pytest.mark.full if seed else pytest.mark.slow) for seed in range(8)]
)
async def test_any_series_of_requests_and_revocations_has_the_same_effects(both, seed):
    chance = random.Random(seed)
    fast, parsed = both
    fast_statuses = Counter()
    for part in ["leader", "leader", "follower", "leader", "deposed", "full"] * 3:
        security = draw_rules(chance)
        for one in both:
            one.node.security = security
            one.now += 2
            become(one.node, part)
        for _ in range(50):
            sent = draw_request(chance)
            for _ in range(chance.choice([1, 2])):
                reply = await fast.ask(*sent)
                assert reply == await parsed.ask(*sent), sent
                fast_statuses[int(reply.split()[1])] += fast.was_fast
    assert await fast.traces() == await parsed.traces()
    assert {200, 404, 412, 421, 507} <= set(+fast_statuses)
    assert fast_statuses[401] == fast_statuses[403] == 0


UNUSED_NAMES = ["traceparent", "X-Request-Id", "Content-Encoding", "Keep-Alive", "TE", "X_Raft_Node", "Hosts", "Hos", "!#|~"]
UNUSED_VALUES = ["", " ", "1", "gzip", "\ta b\t", "\xe4\xff", "Origin: x"]
BROKEN_LINES = [
    " folded",
    "\tA: b",
    "A",
    ": b",
    "A : b",
    "\xe4: b",
    "A: \0",
    "A: \x7f",
    "A: b\r",
    "A: b\nOrigin: x",
    "A: b\rB: c",
]
USED_VALUES = ["1", "2", "x", "close", "chunked", "100-continue", "cross-site", "upgrade", "multipart/mixed"]


def draw_unused_lines(chance):
    return [f"{chance.choice(UNUSED_NAMES)}:{chance.choice(UNUSED_VALUES)}" for _ in range(chance.randrange(4))]


async def test_other_headers_have_the_same_effect_on_both_paths(both):
    chance = random.Random(0)
    fast, parsed = both

    async def is_fast_with(*lines):
        lines = [*draw_unused_lines(chance), *lines, *draw_unused_lines(chance)]
        sent = request_of(f"{chance.choice(list(QUERIES))} shop/a", *lines), certificate_of("write")
        assert await fast.ask(*sent) == await parsed.ask(*sent), sent
        return fast.was_fast

    for _ in range(40):
        assert await is_fast_with()
    for line in BROKEN_LINES:
        assert not await is_fast_with(line)
    for name in sorted(USED_HEADERS):
        for value in USED_VALUES:
            spelt = "".join(chance.choice([letter, letter.upper()]) for letter in name.decode())
            await is_fast_with(f"{spelt}: {value}")
    assert await fast.traces() == await parsed.traces()


@pytest.mark.parametrize(("count", "status"), [(HEADER_COUNT_MAX, 200), (HEADER_COUNT_MAX + 1, 431)])
async def test_unused_headers_count_towards_the_limit_on_both_paths(both, count, status):
    request = request_of("PUT shop/a", *["A: b"] * (count - 2))
    assert [await one.status(request, certificate_of("write")) for one in both] == [status] * 2


RELEASED = [
    ("write", "PUT shop/a", []),
    ("write", "PUT shop/a", ['If-Match: "300"']),
    ("shop", "PUT shop%2Fa?forward=proxy", []),
    ("shop", "PUT shop/a?ttl=10s", ["If-None-Match: *"]),
    ("shop", "DELETE shop/a", ['If-Match: "13"']),
]
RECORDED = [
    (b"\x93\x01\xc4\x04once\x91\x94\x00\xc4\x06shop/a\xc4\x01v\xc0", "092fbc27a44a721a0242caad770d9042"),
    (b"\x93\x01\xc4\x04once\x91\x94\x00\xc4\x06shop/a\xc4\x01v\xcd\x01,", "8798387bfa7fdb3545ae0c2a818009bd"),
    (
        b"\x93\x01\xc44limited-1n+9UopfTanqUOfdnokPlBazaAbozVE7Y695zxuGLoA=\x91\x94\x00\xc4\x06shop/a\xc4\x01v\xc0",
        "e7e501d15ca9800c84991dd42f1cbe70",
    ),
    (
        (
            b"\x93\x01\xc44limited-1n+9UopfTanqUOfdnokPlBazaAbozVE7Y695zxuGLoA=\x93\x94\x00\xc4"
            b"\x06shop/a\xc4\x01v\xff\x94\x00\xc4,raftctl/ttl/8585119be227f63a653326e94848597b\xc4"
            b'5{"key_base64":"c2hvcC9h","ttl_ms":10000,"revision":0}\xc0\x94\x00\xc4\x0br'
            b"aftctl/ttl\xc4\x00\xc0"
        ),
        "ffce13eb57209933f970c0444e78239d",
    ),
    (
        b"\x93\x01\xc44limited-1n+9UopfTanqUOfdnokPlBazaAbozVE7Y695zxuGLoA=\x91\x94\x01\xc4\x06shop/a\xc4\x00\r",
        "a82fbe0e9a694f1b001d81a7949ea3a5",
    ),
]
"""The command and the fingerprint that a node of 0.7.0 makes of each of those requests."""


@pytest.mark.parametrize(("sent", "recorded"), list(zip(RELEASED, RECORDED, strict=True)))
@pytest.mark.parametrize("by", ["token", "certificate"])
async def test_a_retry_on_the_fast_path_has_the_released_command_and_is_a_duplicate(fast, sent, recorded, by):
    name, start, lines = sent
    lines = [*lines, "Idempotency-Key: once", BEHIND, *[f"Authorization: Bearer {name}"] * (by == "token")]
    await fast.ask(request_of(start, *lines, "Sec-Fetch-Site: none"), certificate_of(name))
    assert not fast.was_fast
    assert b'"duplicate":true' in await fast.ask(request_of(start, *lines), certificate_of(name))
    assert fast.was_fast
    assert [(command, fingerprint_of(command).hex()) for command in fast.commands] == [recorded] * 2


async def test_a_limited_credential_gets_neither_calls_nor_the_keys_of_raftctl(fast):
    calls = [call(endpoint.path, header="Accept: */*") for endpoint in routes.endpoints]
    for request in (*calls, request_of("PUT raftctl%2Fa"), request_of("DELETE raftctl/a")):
        assert await fast.status(request, certificate_of("r")) == 403


async def test_a_token_that_another_client_of_the_proxy_has_used_is_still_a_guess(fast):
    for lines in ([SHOP], [SHOP, "X-Forwarded-For: 192.0.2.2"]):
        assert await fast.status(request_of("PUT shop/a", *lines)) == 200
    for number in range(FREE_GUESSES):
        await fast.ask(request_of("PUT shop/a", f"{SHOP}{number}", BEHIND))
    assert await fast.status(request_of("PUT shop/a", SHOP, BEHIND)) == 429


async def test_a_token_in_constant_use_never_becomes_a_guess(fast):
    for _ in range(2):
        await fast.ask(request_of("PUT shop/a", SHOP))
        fast.now += REMEMBERED_S * 0.6
    for number in range(FREE_GUESSES):
        await fast.ask(request_of("PUT shop/a", f"{SHOP}{number}"))
    assert await fast.status(request_of("PUT shop/a", SHOP)) == 200


@pytest.mark.parametrize(("name", "status"), [("shop", b"403"), ("other", b"401")])
async def test_a_waiting_read_is_revoked_alike(both, monkeypatch, name, status):
    monkeypatch.setattr(revocation, "CHECK_INTERVAL_S", 0.001)

    async def effects(one):
        async def revoke(connection):
            await until(lambda: one.context.loads["shop"].reads)
            for rights in (RIGHTS, {name: RIGHTS["r"]}):
                assert not connection.socket.written
                one.node.security = rules(rights)
                connection.check_timeouts(asyncio.get_running_loop().time() + 1)

        one.node.raft.read_answer = "never"
        reply = await one.ask(request_of("GET shop/a", BEHIND), certificate_of("shop"), revoke)
        assert reply.split()[1] == status
        return reply, await one.traces()

    assert await effects(both[0]) == await effects(both[1])
    assert both[0].was_fast


async def test_a_distrusted_connection_cannot_go_on_writing(fast):
    request = request_of("PUT shop/a")
    with fast.connected(certificate_of("shop")) as client:
        client.connection.data_received(request + request[:-1])
        client.connection.distrust()
        await client.ask(request[-1:], replies=2)
        assert client.statuses == [200, 401]


async def test_pipelining_does_not_keep_a_distrusted_connection_open(fast):
    request = request_of("PUT a")
    with fast.connected(certificate_of("write")) as client:
        client.connection.data_received(request)
        client.connection.distrust()
        for _ in range(100):
            if not (client.pipe.is_closed or client.pipe.is_paused):
                client.connection.data_received(request * 2)
            await asyncio.sleep(0)
        assert len(fast.commands) <= 3
        assert client.pipe.is_closed


@pytest.mark.parametrize("method", QUERIES)
async def test_a_request_ends_at_its_own_timeout(fast, method):
    async def check_just_before(connection):
        connection.check_timeouts(connection._slots[0].started_at + 1.999)

    fast.node.raft.write_answer = fast.node.raft.read_answer = "never"
    reply = await fast.ask(request_of(f"{method} shop/a?timeout=2s"), certificate_of("shop"), check_just_before)
    assert reply.split()[1] == b"504"
    assert b" 2 s" in reply
