"""Stored objects are read by a class that has changed: raft_engine/recipes/values/fields.py, state.py."""

from __future__ import annotations

import sys
import types

import pytest

from raft_engine import BEFORE_LOG
from raft_engine.errors import Damaged
from tests.recipes.golden import stored

SOURCE = """
from dataclasses import dataclass, field
from typing import NamedTuple, TypedDict
from uuid import UUID, uuid4
import msgspec, pydantic
from raft_engine.recipes import Replicated

class Box:
    def __init__(self):
        self.items = []

BOX = Box()
{}

class Jobs(Replicated):
    jobs: list[Job]
"""
DATA = "@dataclass\nclass Job: name: str"
SLOTS = "@dataclass(slots=True)\nclass Job: name: str"
STRUCT = "class Job(msgspec.Struct): name: str"
MODEL = "class Job(pydantic.BaseModel): name: str"
TUPLE = "class Job(NamedTuple): name: str"


@pytest.fixture
def restored(monkeypatch):
    """Return a function that reads two jobs, which were stored with another definition of `Job`."""

    def load(definition):
        monkeypatch.setitem(sys.modules, "jobs", module := types.ModuleType("jobs"))
        exec(compile(SOURCE.format(definition), "jobs", "exec", dont_inherit=True), vars(module))
        return module

    def restore(before, after, version, *, is_whole=True):
        chunks = [stored.states(f"v{version}/jobs")[before]]
        new = load(after).Jobs()
        new.restore(chunks, BEFORE_LOG)
        if is_whole:
            assert [*new.snapshot()]
        return new.jobs

    return restore


@pytest.mark.parametrize("version", [3, 4])
@pytest.mark.parametrize(
    ("record", "default"),
    [*((record, "BOX") for record in (DATA, SLOTS, STRUCT, MODEL, TUPLE)), (DATA, "field(default_factory=lambda: BOX)")],
)
def test_each_object_gets_its_own_copy_of_a_new_default(restored, record, default, version):
    first, second = restored(record, f"{record}; box: object = {default}", version)
    first.box.items.append(1)
    assert [] == second.box.items == sys.modules["jobs"].BOX.items


OPENED_BY_0_3 = {
    "a factory": (DATA, DATA + "; n: int = field(default_factory=lambda: 3)", lambda job: job.n == 3),
    "a struct's factory": (STRUCT, STRUCT + "; n: int = msgspec.field(default_factory=lambda: 3)", lambda job: job.n == 3),
    "a factory that varies": (SLOTS, SLOTS + "; id: UUID = field(default_factory=uuid4)", lambda job: job.id.version == 4),
    "a model's required field": (MODEL, MODEL + "; n: int", lambda job: vars(job) == {"name": "a"}),
    "a removed slot": (SLOTS + "; n: int = 1", SLOTS, lambda job: job.name == "a"),
    "a struct's removed field": (STRUCT + "; n: int = 1", STRUCT, lambda job: job.name == "a"),
    "a shorter named tuple": (TUPLE + "; n: int = 1", TUPLE, lambda job: job == ("a",)),
    "a removed subclass": (DATA + "\n@dataclass\nclass Special(Job): n: int = 1", DATA, lambda job: job.name == "a"),
    "another kind of class": (DATA, "class Job(TypedDict): name: str", lambda job: job == {"name": "a"}),
}


@pytest.mark.parametrize("change", OPENED_BY_0_3)
def test_a_snapshot_that_0_3_opened_opens(restored, change):
    before, after, is_right = OPENED_BY_0_3[change]
    is_whole = change != "a model's required field"  # no snapshot takes an object that lacks such a field
    assert is_right(restored(before, after, 3, is_whole=is_whole)[0])


@pytest.mark.parametrize("change", ["a factory that varies", "a removed slot", "a removed subclass"])
def test_a_doubtful_change_is_logged_once(restored, caplog, change):
    restored(*OPENED_BY_0_3[change][:2], 3)
    assert ["WARNING"] == [record.levelname for record in caplog.records]


@pytest.mark.parametrize("before", [MODEL, MODEL + "; _old: int = 1"])
def test_a_model_gets_its_new_private_attributes(restored, before):
    after = f"{before}; _n: int = 3; _seen: list = pydantic.PrivateAttr(default_factory=list); _unset: int"
    first, second = restored(before, after, 4)
    first._seen.append(1)
    assert (3, [], False) == (second._n, second._seen, hasattr(second, "_unset"))


@pytest.mark.parametrize(
    ("field", "version"),
    [
        ("n: int", 3),
        ("id: UUID = field(default_factory=uuid4)", 4),
        ("module: str = field(default_factory=lambda: __name__)", 4),
        ("day: int = field(default_factory=lambda: __import__('time').time() // 86400)", 4),
    ],
)
def test_a_new_field_that_its_release_refused_is_refused(restored, field, version):
    with pytest.raises(Damaged, match="is new"):
        restored(DATA, f"{DATA}; {field}", version)


STAMPED = f"""
from datetime import date
@dataclass
class Stamp: day: int = field(default_factory=lambda: date.today().year)
@dataclass
class Limits: tries: int = 3
{DATA}"""


@pytest.mark.parametrize(
    ("default", "warnings"),
    [
        ("field(default_factory=lambda: {'days': [date(date.today().year, 1, 1)]})", 1),
        ("field(default_factory=Stamp)", 1),
        ("field(default_factory=Limits)", 0),
        ("field(default_factory=lambda: [1, 'a'])", 0),
        ("(date(2030, 1, 1),)", 0),
    ],
)
def test_a_new_default_with_a_clock_inside_opens_with_a_warning(restored, caplog, default, warnings):
    assert all(job.extra for job in restored(DATA, f"{STAMPED}; extra: object = {default}", 4))
    assert warnings == caplog.text.count("differ between the nodes")
