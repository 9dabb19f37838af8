"""Versions of one application, made from a template by the rows of the table in docs/deploys.md."""

from __future__ import annotations

import itertools
import re
import sys
import tempfile
import types
from pathlib import Path

TEMPLATE = """
import dataclasses, enum, typing, uuid, msgspec
from raft_engine import Replicated, command, query

class Method(enum.Enum):
    CARD = "card"
    CASH = "cash"
    #member

#record
class Booking(#base):
    seat: str
    #field
    paid: Method | None = None

#subclass

@dataclasses.dataclass(frozen=True)
class Visit:
    booking: Booking

class App(Replicated):
    by_seat: dict[str, Booking]
    visits: list[Visit]
    price: int = 1000
    charged: list[int]
    unused: list[str] = ["kept"]
    _number: int
    #attribute

    def __init__(self):
        super().__init__()
        self._number = 100

    @command
    def book(self, booking: Booking, how: typing.Literal["web", "desk"] = "web") -> Booking:
        self.by_seat[booking.seat] = booking
        self.visits.append(Visit(booking))
        self._number += 1
        self.charged.append(self.price + self._number)
        #effect
        return booking

    @command
    def reserve(self, seat: str) -> None:
        self.by_seat.setdefault(seat, Booking(seat=seat))

    @command
    def pay(self, seat: str, method: Method) -> bool:
        self.by_seat[seat].paid = method
        return True

    @query
    def unpaid(self) -> list[Booking]:
        return [visit.booking for visit in self.visits if not visit.booking.paid]
    #methods
"""
RECORDS = {
    "dataclass": ("@dataclasses.dataclass(kw_only=True)", ""),
    "slots": ("@dataclasses.dataclass(kw_only=True, slots=True)", ""),
    "struct": ("", "msgspec.Struct, kw_only=True"),
}
REFUND = """
    @command
    def refund(self, seat: str) -> None:
        self.charged.append(-len(seat))
    #methods"""
NOTE = """
    notes: dict[str, Booking]

    @command
    def note(self, seat: str) -> None:
        self.notes[seat] = self.by_seat[seat]
    #attribute"""


def behind_a_flag(flag, effect):
    """Return the edits that let `book` have a further effect, once the command `enable_FLAG` was called."""
    switch = f"{flag}: bool\n    @command\n    def enable_{flag}(self) -> None: self.{flag} = True\n    #attribute"
    return [("#attribute", switch), ("#effect", f"if self.{flag}: {effect}\n        #effect")]


FEE = behind_a_flag("has_fee", "self.charged.append(5)")
USES = {
    "a new parameter": [("return True", "self.charged += [tip] if tip else []\n        return True")],
    "a new attribute": [("#effect", "self.notes[booking.seat] = booking\n        #effect")],
    "a new field": behind_a_flag("fills_field", "booking.wheelchair = True"),
    "a new enum value": behind_a_flag("takes_vouchers", "booking.paid = Method.VOUCHER"),
    "a new subclass": behind_a_flag("reduces", "self.by_seat[booking.seat] = Reduced(seat=booking.seat)"),
}
"""How an existing command may use what the first edit of a row adds."""
ALLOWED = {
    "a new command or query": [
        ("#methods", REFUND),
        ("#methods", "@query\n    def count(self) -> int: return 1\n    #methods"),
    ],
    "a new parameter": [("method: Method)", "method: Method, tip: int = 0)")],
    "a wider type for a parameter": [
        ('"desk"]', '"desk", "phone"]'),
        ("reserve(self, seat: str", "reserve(self, seat: str | None"),
    ],
    "a new attribute": [("#attribute", NOTE)],
    "a different initial value": [("= 1000", "= 1200"), ("_number = 100", "_number = 500")],
    "an attribute that nothing uses any longer": [('unused: list[str] = ["kept"]', "")],
    "a new field": [("#field", "wheelchair: bool = False"), ("#field", "tags: tuple[str, ...] = ()")],
    "a new enum value": [("#member", 'VOUCHER = "voucher"')],
    "a new subclass": [("#subclass", "#record\nclass Reduced(Booking):\n    percent: int = 0")],
    "renaming or moving the class of an object": [("Booking", "Reservation"), ("Method", "Means"), ("Visit", "Stay")],
    "another name for the replicated class": [("class App(", "class Venue(")],
}
"""The rows that allow a change, each with its possible edits. Later rows rename what earlier ones add."""
_NUMBERS = itertools.count()
_SOURCES = tempfile.TemporaryDirectory()


def version(*edits, record="dataclass", template=TEMPLATE, has_source=False):
    """Return the module of the application after these replacements. Its class is `Served`.

    Only a module that `has_source` gives its commands fingerprints.
    """
    source = template
    for old, new in edits:
        assert old in source, old
        source = source.replace(old, new)
    source = source.replace("#record", RECORDS[record][0]).replace("#base", RECORDS[record][1])
    module = sys.modules[name] = types.ModuleType(name := f"version_{next(_NUMBERS)}")
    if has_source:
        module.__file__ = str(Path(_SOURCES.name, f"{name}.py"))
        Path(module.__file__).write_text(source)
    exec(compile(source, getattr(module, "__file__", name), "exec", dont_inherit=True), vars(module))
    module.Served = vars(module)[re.search(r"class (\w+)\(Replicated", source)[1]]
    return module


def as_of_0_9(cls):
    """Return a function that makes an object of the class, whose program has no fingerprints."""

    def make():
        machine = cls()
        machine.raft_state.full_program = machine.raft_state.full_program.without_edits()
        return machine

    return make
