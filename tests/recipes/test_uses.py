"""A class has the same id on every Python: recipes/definition/uses.py, common/source_hash.py."""

from __future__ import annotations

import hashlib
import importlib
import sys

import pytest

from raft_engine import Replicated, Shared, command
from raft_engine.recipes.definition.uses import used_by_commands
from raft_engine.service.program import program_of
from tests.recipes.versions import TEMPLATE, version

LONG_BODY = "print(x, x); " * 60
MANY_NAMES = "".join(f"x.name{number}; " for number in range(260))


def uses_of(statement):
    found = {"__name__": __name__, "Replicated": Replicated, "command": command}
    exec(f"class App(Replicated):\n @command\n def run(self, x):\n  {statement}", found)
    return used_by_commands(found["App"])


@pytest.mark.parametrize(
    ("statement", "expected"),
    [
        pytest.param(f"if self.items: {LONG_BODY}", "loaded", id="a long if"),
        pytest.param(f"while self.items is None: {LONG_BODY}", "loaded", id="a long while"),
        pytest.param(f"{MANY_NAMES}self.items = x", "assigned", id="many names, and an assignment"),
        pytest.param(f"{MANY_NAMES}return self.items.get(x)", "loaded", id="many names, and a lookup"),
        ("super().items", ""),
        ("return self.items and x or None", "loaded"),
        ("return (self.items or x or x) and 1", "loaded"),
        ("return (self.items and x\n or None)", "loaded"),
        ("return not (self.items or x)", "loaded"),
        ("return self.items or x", "loaded maybe_mutated"),
        ("return (self.items or x).get(x)", "loaded maybe_mutated"),
        ("return x in (self.items if x else ())", "loaded"),
        ("return self.items is None", "loaded maybe_mutated"),
        ("return 0 < self.items < x", "loaded maybe_mutated"),
        ("return [self.items for y in x]", "loaded maybe_mutated"),
        ("return any(y in self.items for y in x)", "loaded"),
        ("return f'{self.items}'", "loaded maybe_mutated"),
        ("assert self.items", "loaded"),
        ("for y in self.items: print(y)", "loaded maybe_mutated"),
        ("with self.items: print(x)", "loaded maybe_mutated"),
        ("if y := self.items: y.clear()", "loaded maybe_mutated"),
        ("match self.items:\n   case None: print(x)\n   case 1: return 1", "loaded maybe_mutated"),
        ("match self.items:\n   case None: print(x)", "loaded"),
        ("y = x; self.items = y", "assigned"),
        ("del self.items", "assigned"),
        ("self.items += 1", "assigned"),
        ("self.items = max(self.items, x)", "assigned loaded maybe_mutated"),
        ("self.items.append(x)", "loaded maybe_mutated"),
        ("self.items[x.name.lower()] = x", "loaded maybe_mutated"),
        ("self.items[x] += 1", "loaded maybe_mutated"),
        ("self.items[x] = self.items.get(x, 0) + 1", "loaded maybe_mutated"),
        ("x[0] = self.items", "loaded maybe_mutated"),
        ("x[0] += self.items", "loaded maybe_mutated"),
        ("x[0] = self.items['limit']", "loaded maybe_mutated"),
        ("x[self.items.limit] = 1", "loaded maybe_mutated"),
    ],
)
def test_every_python_finds_the_same_uses(statement, expected):
    assert expected.split() == [kind for kind, names in uses_of(statement)._asdict().items() if "items" in names]


ANNOTATED = """first: typing.Optional[int]
    second: None | list[int | str]
    third: typing.Union[Booking, "Visit"]
    fourth: typing.Annotated[tuple[int, ...], 1]
    fifth: typing.Dict[str, typing.Any]
    sixth: typing.Sequence[uuid.UUID]"""
CLASSES = {
    "befe344c50ea": lambda: Shared,
    "713f50bcbc6d": lambda: version().Served,
    "54831b7f06af": lambda: version(("#attribute", ANNOTATED), record="struct").Served,
    "f73ab5aad9a6": lambda: version(("enum.Enum", "enum.Flag"), ('"card"', "1"), ('"cash"', "2"), record="slots").Served,
}
"""Classes by the id of the program that 0.5.0 announces for them."""


@pytest.mark.parametrize("released", CLASSES)
def test_a_class_keeps_its_released_id(released):
    assert released == CLASSES[released]()().raft_state.full_program.without_edits().id


SOURCE = TEMPLATE.replace("(#base)", "") + "class Plain: ..."


@pytest.fixture
def module(tmp_path, monkeypatch):
    (tmp_path / "hashed.py").write_text(SOURCE, newline="\r\n")
    monkeypatch.syspath_prepend(tmp_path)
    yield importlib.import_module("hashed")
    del sys.modules["hashed"]


def test_the_hashes_of_a_source_are_the_released_ones_and_outlast_its_file(module, tmp_path):
    of_text = hashlib.sha256(f"{SOURCE}\n".encode()).hexdigest()[:8]
    of_bytes = hashlib.sha256(hashlib.sha256((tmp_path / "hashed.py").read_bytes()).digest()).hexdigest()[:12]
    for _ in range(2):
        assert (of_text, f"Plain/{of_bytes}/snapshot") == (module.App().raft_state.code, program_of(module.Plain()))
        (tmp_path / "hashed.py").write_text("the next version")
