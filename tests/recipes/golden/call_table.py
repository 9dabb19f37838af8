"""A program that every release with recipes can run. It prints the outcomes of a table of calls as JSON.

    call_table.py DIRECTORY RAFT_PORT MANAGEMENT_PORT [exact | no-queries]

No outcome depends on an earlier run, so the program can be run again on the same directory.
"""

import asyncio
import contextvars
import dataclasses
import enum
import json
import re
import sqlite3
import sys
import threading
from collections import Counter, OrderedDict, deque
from datetime import datetime
from decimal import Decimal
from fractions import Fraction
from typing import Any, NamedTuple, TypedDict

import raft_engine
from raft_engine import recipes
from raft_engine.recipes import Shared, command
from raft_engine.service import state_machine

query = command if "no-queries" in sys.argv else recipes.query  # 0.2.0 has neither queries nor connect
TENANT = contextvars.ContextVar("tenant", default="public")
EVENING = datetime.fromisoformat("2030-01-01T21:00-05:00")


@dataclasses.dataclass
class Line:
    count: int
    total: float = 0

    def __post_init__(self):
        if self.count < 0:
            raise ValueError("the count is negative")
        self.total = 2 * self.count


@dataclasses.dataclass
class Public:
    name: str


@dataclasses.dataclass
class Account(Public):
    password: str = "word"


@dataclasses.dataclass
class Filter:
    text: str

    def __post_init__(self):
        self.pattern = re.compile(self.text)


class Row(TypedDict):
    name: str


class Point(NamedTuple):
    x: int
    y: int = 0


class Size(enum.Enum):
    SMALL = "s"


def changed(value, **attributes):
    vars(value).update(attributes)
    return value


VALUES = {
    "a time zone": (datetime, EVENING),
    "a time as text": (datetime, "2030-01-01T21:00:00-05:00"),
    "a computed field": (Line, changed(Line(3), count=10)),
    "a field that the class refuses": (Line, changed(Line(3), count=-1)),
    "a dict for a dataclass": (Line, {"count": 2}),
    "a dict that the class refuses": (Line, {"count": -2}),
    "a subclass": (Public, Account("ann")),
    "a subclass with a wrong field": (Public, Account("ann", 5)),
    "an undeclared attribute": (Public, changed(Public("ann"), _secret=1)),
    "a derived helper": (Filter, Filter("p")),
    "a further key": (Row, {"name": "ann", "password": "word"}),
    "a named tuple": (Point, (1,)),
    "an enum": (Size, "s"),
    "a decimal": (Decimal, "1.50"),
    "an int for a float": (float, 1),
    "a bool for an int": (int, True),
    "a large int": (int, 2**70),
    "a surrogate": (str, "\ud800"),
    "a fraction": (Fraction, Fraction(1, 3)),
    "a set": (set[int], [2, 1]),
    "a counter": (dict[str, int], Counter("ab")),
    "a deque": (deque[int], deque([1])),
    "a union": (list[int] | None, (1, 2)),
    "no annotation": (Any, OrderedDict(a=(1, EVENING), b={Size.SMALL}, c=Public("ann"))),
    "a tuple as a key": (Any, {(1, 2): b"x"}),
    "no data": (Any, threading.Lock()),
}
"""Each value is the argument and the result of a command and of a query with this annotation."""


def shown(value):
    return ascii((type(value).__name__, vars(value)) if dataclasses.is_dataclass(value) else value).partition(" at 0x")[0]


def methods_for(row, mark, kind):
    annotation, value = VALUES[row]

    def takes(self, value: annotation) -> str:
        return shown(value)

    def returns(self) -> annotation:
        return value

    for method in (takes, returns):
        method.__name__ = f"{kind} {method.__name__} {row}"
        yield method.__name__, mark(method)


KINDS = {"a command": command, "a query": query}
METHODS = dict(pair for row in VALUES for kind, mark in KINDS.items() for pair in methods_for(row, mark, kind))


class App(type("Values", (Shared,), METHODS | {"__module__": __name__})):
    raft_local = ("database",)
    tags: set[str]

    @command
    def append_to_first(self, lists: list[list[int]]) -> str:
        lists[0].append(1)
        return repr(lists)

    @command
    def tag(self) -> list[str]:
        tags = self.tags = set()
        tags.add("a")
        return sorted(self.tags)

    @command
    def parse(self, text: str) -> None:
        Decimal(text)

    @query
    def tenant(self) -> str:
        return TENANT.get()

    @query
    def select(self) -> int:
        return self.database.execute("select 1").fetchone()[0]


async def change_after_the_call(app):
    lists = [[]]
    call = app.append_to_first(lists)
    lists.append([2])
    return await call


async def leave_a_lost_lock(app):
    async with app.lock("job", ttl_s=3600):
        await app.lock_release("job", (await app.lock_take("job", "other", 1, 0)).owner)


def send_a_late_subclass(app):
    return getattr(app, "a command takes a subclass")(type("Late", (Public,), {})("ann"))


async def store_in_a_dict(app):
    await app.dict("settings").set("key", {"at": EVENING, "pair": (1, Decimal(2))})
    return await app.dict("settings").get("key"), await app.dict("settings").pop("key")


CALLS = {
    "one list twice": lambda app: app.append_to_first([[]] * 2),
    "an assigned set": lambda app: app.tag(),
    "an error of another module": lambda app: app.parse("x"),
    "an error of Python": lambda app: app.append_to_first([]),
    "the context of the caller": lambda app: app.tenant(),
    "a connection in a query": lambda app: app.select(),
    "a connection in look": lambda app: app.look(lambda it: it.database.execute("select 1").fetchone()),
    "a change after the call": change_after_the_call,
    "a lost lock": leave_a_lost_lock,
    "a late subclass": send_a_late_subclass,
    "a shared dict": store_in_a_dict,
    "a recipe of 0.4.0": lambda app: app.lock("free").revoke(),
}


async def outcome(call, *arguments):
    """Return a result as text, or the names by which an error can be caught."""
    try:
        return shown(await call(*arguments))
    except Exception as error:
        return [kind.__name__ for kind in type(error).__mro__[:-3]]


async def outcomes(app):
    found = {}
    for name in METHODS:
        row = name.partition(" takes ")[2]
        found[name] = await outcome(getattr(app, name), *(VALUES[row][1:] if row else ()))
    return found | {name: await outcome(call, app) for name, call in CALLS.items()}


async def main(directory, raft_port, management_port, option=None):
    state_machine.SLOW_S = float("inf")  # one late batch would move reads to a thread
    sys.modules[raft_engine.Session.__module__].ATTEMPT_S = 60  # a repeated call would get the stored form of its result
    app = App(exact_calls=True) if option == "exact" else App()
    app.database = sqlite3.connect(":memory:")
    management = f"127.0.0.1:{management_port}"
    url = f"http://{management}"
    members = {1: raft_engine.Member(raft=f"127.0.0.1:{raft_port}", management=url)}
    raft = await raft_engine.open_raft(directory, node_id=1, members=members, state_machine=app, management=management)
    if hasattr(state := getattr(app, "raft_state", None), "is_recorded"):
        await raft.wait(120).metrics(lambda _: state.is_recorded, "the member's program")
    TENANT.set("shop")
    callers = {"member": app}
    if option != "no-queries":
        callers["client"] = raft_engine.connect(App, url, timeout_s=120)
    found = {f"{who}: {name}": it for who in callers for name, it in (await outcomes(callers[who])).items()}
    json.dump(found, sys.stdout)
    await raft.shutdown()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
