"""The class whose log and state 0.4.0 has written to `v4/theatre`. It has sold `TICKET`, and a holder has had the lock `job` for 4 s."""

from __future__ import annotations

import dataclasses
import enum
from datetime import datetime, timedelta, timezone

from raft_engine import Shared, command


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
