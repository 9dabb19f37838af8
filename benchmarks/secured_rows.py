"""The headline: the requests that the manual recommends, on a secured cluster, beside the gRPC API of a secured etcd.

A refusal is cheaper than a success, so a round with a failed request ends the measurement.
"""

from __future__ import annotations

import secrets
from collections.abc import Iterator
from contextlib import ExitStack
from typing import NamedTuple

from load import CONDITIONAL_PUT, h2load, wrk
from rows import GRPC, Options, Row, add_best, alone, trees_since, turns
from secured_systems import READ_KEYS, SecuredEtcd, SecuredOurs
from systems import BenchError, System, etcd_binaries

WARM_UP_S = 2
"""The time for wrk's handshakes, which is not measured. h2load needs only one handshake."""


class Request(NamedTuple):
    """What a row sends: `environment` is put.lua's, and `etcd_call` is a call of `h2load`."""

    environment: dict[str, object]
    etcd_call: str
    goal: float
    under_way: int = 64


_GET = {"ACTION": "get", "KEYS": READ_KEYS}
_BALANCED = {"FORWARDED_CLIENTS": 250}
SAFE_PUT = Request({"ACTION": "safe-put"}, "Put", 1.3)
REQUESTS = {
    "PUT": Request({}, "Put", 1.5),
    "PUT with `X-Forwarded-For`": Request({**_BALANCED}, "Put", 1.5),
    "PUT with an `Idempotency-Key`": SAFE_PUT,
    "PUT with an `Idempotency-Key` and a condition": Request({"ACTION": "safe-create"}, CONDITIONAL_PUT, 1.3),
    "linearizable GET": Request(_GET, "Range", 1.5),
    "linearizable GET with `X-Forwarded-For`": Request(_GET | _BALANCED, "Range", 1.5),
    "PUT, one at a time": Request({}, "Put", 1.3, under_way=1),
}


def secured(options: Options) -> Iterator[Row]:
    """Puts, safe writes and reads with TLS on both ports and a token for a prefix."""
    binaries = {f"etcd {version}": binary for version, binary in etcd_binaries().items()}
    if not binaries:
        raise BenchError("there is no etcd (Debian: apt-get install etcd-server; or sh benchmarks/install.sh)")
    rows = [(Row(f"secured: {title}", "1/s", {GRPC: request.goal}), request) for title, request in REQUESTS.items()]
    with ExitStack() as stack:
        systems: dict[str, System] = {}
        for name, tree in trees_since((0, 7), options).items():
            systems[name] = stack.enter_context(SecuredOurs(tree))
            _send_safe_puts(systems[name], options.remembered_keys)
        systems |= {name: stack.enter_context(SecuredEtcd(binary)) for name, binary in binaries.items()}
        for name in turns(list(systems), options.rounds):
            with alone(systems, name) as system:
                _add_round(rows, name, system, options.seconds)
    for row, _ in rows:
        add_best(row, list(binaries))
        yield row


def _send_safe_puts(system: System, at_least: int) -> None:
    sent = 0.0
    while sent < at_least:
        sent += 4 * rate_of_ours(system, SAFE_PUT, seconds=4)


def _add_round(rows: list[tuple[Row, Request]], name: str, system: System, seconds: float) -> None:
    """Add one sample to each row. Rows that send the same call to etcd share their sample."""
    of_etcd: dict[tuple[str, int], float] = {}
    for row, request in rows:
        if isinstance(system, SecuredEtcd):
            call = (request.etcd_call, request.under_way)
            if call not in of_etcd:
                of_etcd[call] = rate_of_etcd(system, request, seconds)
            row.add(f"{name} gRPC", of_etcd[call])
        else:
            row.add(name, rate_of_ours(system, request, seconds))


def rate_of_ours(system: System, request: Request, seconds: float) -> float:
    """Return the requests a second, or raise `BenchError` unless all of them succeeded."""
    term = system.term()
    environment = {**request.environment, "WARM_UP_S": WARM_UP_S, "RUN": secrets.token_hex(8)}
    seen = wrk(system, request.under_way, WARM_UP_S + seconds, **environment)
    if system.term() != term:  # wrk counts a redirect as a success
        raise BenchError(f"{system.name} had an election during a round")
    if seen.bad or not seen.per_s:
        raise BenchError(f"{system.name} answered {seen.per_s:.0f} requests a second, and {seen.bad} requests failed")
    return seen.per_s


def rate_of_etcd(system: SecuredEtcd, request: Request, seconds: float) -> float:
    """Return the calls a second, or raise `BenchError` if etcd has counted fewer successes than h2load got replies."""
    leader, call = system.leader(), request.etcd_call
    before = system.successes(leader, call)
    seen = h2load(system, call, request.under_way, seconds, url=system.urls[leader])
    replies, successes = round(seen.per_s * seconds) + seen.bad, system.successes(leader, call) - before
    if seen.bad or successes < replies:
        raise BenchError(f"{max(seen.bad, replies - successes)} of {replies} calls of etcd's {call} failed")
    return seen.per_s
