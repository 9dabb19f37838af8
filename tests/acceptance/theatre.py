"""The service of test_deploys.py: a replicated class in three versions, and its WSGI application.

`VERSION` in the environment chooses the version. Version 2 has another first price, a new field, a
new attribute and a new command. Its `pay` also fills a new attribute, and adds a fee once that is
switched on. Version 3 renames the dataclass, and has a new member of the enum.
"""

from __future__ import annotations

import enum
import os
from dataclasses import make_dataclass

from raft_engine import NotYetSupported, OutcomeUnknown, Shared, command, query
from raft_engine.sync import connect

VERSION = int(os.environ.get("VERSION", "3"))
Payment = enum.Enum("Payment", ["CARD", "VOUCHER"][: 1 + (VERSION >= 3)])
_NAME = "Booking" if VERSION < 3 else "Reservation"
_FIELDS = [("seat", str), *[("wheelchair", bool, False)] * (VERSION >= 2), ("paid", Payment | None, None)]
globals()[_NAME] = make_dataclass(_NAME, _FIELDS, namespace={"__module__": __name__})
_RECORD = (globals()[_NAME],)
"""In a tuple, as a further name in the module would be an alias of the class."""


class Theatre(Shared):
    price: int = 1000 if VERSION == 1 else 1200
    by_seat: dict[str, _RECORD[0]]
    in_order: list[_RECORD[0]]
    revenue: int

    @command
    def book(self, booking: _RECORD[0]) -> _RECORD[0]:
        self.by_seat[booking.seat] = booking
        self.in_order.append(booking)
        return booking

    @query
    def report(self) -> tuple[list[_RECORD[0]], int]:
        return self.in_order, self.revenue

    if VERSION == 1:

        @command
        def pay(self, seat: str, payment: Payment) -> bool:
            """Return whether a fee was charged."""
            self.by_seat[seat].paid = payment
            self.revenue += self.price
            return False

    else:
        notes: dict[str, str]
        receipts: list[str]
        has_fee: bool

        @command
        def pay(self, seat: str, payment: Payment) -> bool:
            self.by_seat[seat].paid = payment
            self.receipts.append(seat)
            self.revenue += self.price + self.has_fee
            return self.has_fee

        @command
        def begin_fee(self) -> None:
            self.has_fee = True

        @query
        def all_receipts(self) -> list[str]:
            return self.receipts

        @command
        def note(self, seat: str, text: str) -> None:
            self.notes[seat] = text

        @query
        def all_notes(self) -> dict[str, str]:
            return self.notes


def wsgi(environment, start_response):
    """Book and pay a seat with the newest features that the cluster takes, and reply with those."""
    seat, used = environment["PATH_INFO"][1:], [f"v{VERSION}"]

    def tried(feature, since, call):
        try:
            if VERSION >= since:
                call()
                used.append(feature)
        except (NotYetSupported, OutcomeUnknown) as error:
            # A member was killed during the first attempt, and the next one has refused the call.
            if isinstance(error, OutcomeUnknown) and not isinstance(error.__cause__, NotYetSupported):
                raise
            used.append(f"no-{feature}")
        return feature in used

    def pay(payment):
        if theatre.pay(seat, payment):
            used.append("fee")

    if not tried("wheelchair", 2, lambda: theatre.book(_RECORD[0](seat, wheelchair=True))):
        assert _RECORD[0](seat) == theatre.book(_RECORD[0](seat))
    if not tried("voucher", 3, lambda: pay(Payment.VOUCHER)):
        pay(Payment.CARD)
    tried("note", 2, lambda: theatre.note(seat, "aisle"))
    start_response("200 OK", [])
    return [" ".join(used).encode()]


theatre = connect(Theatre, os.environ.get("ENDPOINTS", "http://127.0.0.1:9101"), timeout_s=300)
