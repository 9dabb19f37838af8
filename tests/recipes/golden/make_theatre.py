"""Makes the golden log and state of version 4 of the recipes, in the directory v4.

    python -m tests.recipes.golden.make_theatre

They were written by 0.4.0, and are never made anew.
"""

from __future__ import annotations

import dataclasses
import enum
from datetime import datetime, timedelta, timezone
from pathlib import Path

import msgspec

from raft_engine import Shared, command
from raft_engine.api.exactly_once import OPEN, write_data
from raft_engine.recipes.calling.codec import Request
from raft_engine.testing.memory_cluster import MemoryCluster

LOG, STATE = (Path(__file__).parent / "v4" / name for name in ("theatre.entries", "theatre.state"))


class Payment(enum.Enum):
    CARD = "card"


@dataclasses.dataclass
class Ticket:
    seat: str
    paid: Payment | None = None


@dataclasses.dataclass
class Reduced(Ticket):
    until: datetime | None = None
    notes: list[str] = dataclasses.field(default_factory=list)


class Theatre(Shared):
    price: int = 1000
    tickets: list[Ticket]
    by_seat: dict[str, Ticket]

    @command
    def sell(self, ticket: Ticket) -> Ticket:
        self.tickets.append(ticket)
        self.by_seat[ticket.seat] = ticket
        return ticket


TICKET = Reduced("1A", Payment.CARD, datetime(2030, 1, 2, tzinfo=timezone(timedelta(hours=2))))


def made():
    cluster = MemoryCluster({1: Theatre})
    client, session = cluster.client(Theatre), cluster.call(1, OPEN)[1]
    cluster.call(1, write_data(session, 1, 1, Request(client.raft_codec, Theatre.sell, {"ticket": TICKET}).data))
    cluster.call(1, write_data(session, 2, 1, Theatre.encode("sell", {"ticket": {"seat": "2A"}}, now_ms=1)))
    client.dict("names").set("a", [1, {"b": 2**70}])
    for owner in ("aaaa.1", "bbbb.1"):
        client._lock_wait("job", owner, 10_000, 0)
    cluster.clock.advance(4)
    cluster.note_time(1)
    return cluster


if __name__ == "__main__":
    golden = made()
    LOG.parent.mkdir()
    LOG.write_bytes(msgspec.msgpack.encode([entry.data for entry in golden.log]))
    STATE.write_bytes(b"".join(golden.snapshot(1)[1]))
