"""Guessing of tokens: raft_engine/management/authentication.py."""

from __future__ import annotations

import hashlib

import pytest

from raft_engine.common.certificates import read_certificates
from raft_engine.common.net.networks import network_of
from raft_engine.management.authentication import FREE_GUESSES, Authentication
from raft_engine.management.protocol.access import Role, Security
from raft_engine.management.protocol.problems import ProblemError
from raft_engine.transport.tls_settings import TlsSettings
from tests.certificates import DAY, Authority
from tests.management.secured import TOKENS, secured
from tests.management.wire import read_reply

GOOD = TOKENS[Role.READ]


class Authenticator:
    """An endpoint's authentication with a clock of its own."""

    def __init__(self) -> None:
        self.now_s = 1000.0
        self.security = secured()
        self.authentication = Authentication(lambda: self.now_s)

    def ask(self, token: str, client: str = "192.0.2.1") -> str:
        """Return the code of the refusal; "" if there is none."""
        try:
            self.authentication.admit(self.security, f"Bearer {token}".encode(), client, Role.READ)
        except ProblemError as error:
            return error.code
        return ""

    def guess(self, count: int, client: str = "192.0.2.1") -> list[str]:
        return [self.ask(f"guess {self.now_s} {number}", client) for number in range(count)]


@pytest.fixture
def auth():
    return Authenticator()


def test_ten_wrong_tokens_are_free_and_further_ones_are_not_looked_at(auth):
    assert ["unauthorized"] * FREE_GUESSES + ["too_many_attempts"] * 3 == auth.guess(FREE_GUESSES + 3)
    assert "too_many_attempts" == auth.ask(GOOD)


def test_one_more_is_looked_at_every_two_seconds(auth):
    auth.guess(FREE_GUESSES)
    for _ in range(3):
        auth.now_s += 2
        assert ["unauthorized", "too_many_attempts"] == auth.guess(2)
    auth.now_s += 2
    assert "" == auth.ask(GOOD)


def test_all_is_forgiven_in_the_end(auth):
    auth.guess(FREE_GUESSES)
    auth.now_s += 2 * FREE_GUESSES
    assert ["unauthorized"] * FREE_GUESSES == auth.guess(FREE_GUESSES)


def test_a_token_that_succeeded_from_there_still_does(auth):
    assert "" == auth.ask(GOOD)
    auth.guess(FREE_GUESSES)
    assert "" == auth.ask(GOOD)
    assert "too_many_attempts" == auth.ask(TOKENS[Role.ADMIN])
    auth.now_s += 3601
    auth.guess(FREE_GUESSES)
    assert "too_many_attempts" == auth.ask(GOOD)


def test_a_program_with_an_outdated_token_makes_one_guess_however_often_it_asks(auth):
    assert {"unauthorized"} == {auth.ask("outdated") for _ in range(100)}
    assert "" == auth.ask(GOOD)


def test_a_token_that_was_taken_out_is_unknown_at_once(auth):
    assert "" == auth.ask(GOOD)
    auth.security = Security(frozenset(), tuple(token for token in auth.security.tokens if token.role is not Role.READ))
    assert "unauthorized" == auth.ask(GOOD)


def test_other_addresses_are_not_slowed_down(auth):
    auth.guess(FREE_GUESSES)
    assert "" == auth.ask(GOOD, "192.0.2.2")


def test_one_client_has_a_whole_network_of_ipv6(auth):
    for number in range(FREE_GUESSES):
        auth.guess(1, f"2001:db8::{number + 1}")
        auth.now_s += 0.01
    assert "too_many_attempts" == auth.ask(GOOD, "2001:db8::ffff")
    assert "" == auth.ask(GOOD, "2001:db8:0:1::1")


@pytest.mark.slow
def test_memory_is_limited(auth):
    for number in range(10_000):
        auth.ask("wrong", f"10.0.{number // 256}.{number % 256}")
    assert len(auth.authentication._guessing) <= 1024
    assert len(auth.authentication._tried) <= 8192


@pytest.mark.parametrize(
    ("client", "network"),
    [
        ("192.0.2.1", "192.0.2.1"),
        ("::ffff:192.0.2.1", "192.0.2.1"),
        ("fe80::1%eth0", "fe80::/64"),
        ("", ""),
        ("testclient", "testclient"),
    ],
)
def test_the_network_of_an_address(client, network):
    assert network == network_of(client)


async def test_a_right_guess_shows_nothing_on_the_fast_path_either(node, endpoint):
    """A request with a header block that is known from elsewhere must not pass by the count."""
    node.security = secured(frozenset({"localhost"}))
    authentication = endpoint.server.app.context.authentication
    authentication._tried["192.0.2.1", hashlib.sha256(GOOD.encode()).digest()] = float("inf")
    async with endpoint.connect() as (reader, writer):

        async def ask(token: str) -> int:
            writer.write(b"GET /v1/kv/k HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer %b\r\n\r\n" % token.encode())
            return (await read_reply(reader)).status

        assert [401] * FREE_GUESSES == [await ask(f"guess {number}") for number in range(FREE_GUESSES)]
        assert 429 == await ask(GOOD)
        authentication._guessing.clear()
        assert [404, 404] == [await ask(GOOD), await ask(GOOD)]


@pytest.mark.parametrize(
    ("how", "refused", "expected"),
    [
        ({}, False, "no line.*client-bob.demo"),
        ({}, True, "not accepted.*tls.refuse"),
        ({"begins": -9 * DAY, "ends": -DAY}, False, "not accepted.*expired on 20"),
    ],
)
def test_a_certificate_that_does_not_count_is_distinguished_from_an_unknown_one(tmp_path, how, refused, expected):
    authority = Authority(tmp_path)
    cert, key = authority.issue("client-bob", "client-bob.demo", **how)
    (certificate,) = read_certificates(cert.read_bytes())
    refuse = frozenset({certificate.fingerprint} if refused else ())
    tls = TlsSettings(cert=cert, key=key, ca=authority.file, domain="demo", refuse=refuse)
    security = Security(frozenset(), secured().tokens, tls)
    with pytest.raises(ProblemError, match=expected) as caught:
        Authentication().admit(security, None, "192.0.2.1", Role.READ, certificate)
    assert "unauthorized" == caught.value.code
