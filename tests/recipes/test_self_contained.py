"""Which attributes affect only themselves: raft_engine/recipes/definition/self_contained.py and rewriting.py."""

from __future__ import annotations

import textwrap

import pytest

from raft_engine import Replicated, command
from raft_engine.recipes.definition.uses import used_by_commands

ONLY_ITSELF = [
    "if len(self.own) > 100:\n del self.own[0]",
    "if len(self.own) > self.limit:\n self.own.pop(0)",
    "if len(self.own) > LIMIT:\n self.own = self.own[1:]",
    "if len(self.own) > 100:\n self.own.popitem(last=False)",
    "if len(self.own) > 100:\n del self.own[next(iter(self.own))]",
    "if x and len(self.own) > 100:\n self.own.popleft()",
    "if len(self.own) > 100 and x:\n self.own.clear()",
    "while len(self.own) > 100:\n self.own.pop(0)",
    "while self.own and self.own[0] < self.now_ms - 1000:\n self.own.popleft()",
    "if x in self.own:\n self.own.remove(x)",
    "if x not in self.own:\n self.own[x] = 0\nelse:\n self.own[x] += 1",
    "if x > self.own:\n self.own = x",
    "if self.own is None:\n self.own = x",
    "if self.own >= 10:\n self.own = 0\nelif self.own:\n self.own += 1",
    "del self.own[:-100]",
    "self.own.sort()",
    "self.own.pop(x, None)",
    "self.own.setdefault(x, []).append(x)",
    # The value returns to the attribute on the same line.
    "self.own = max(self.own, x.score())",
    "self.own = min(self.own + 1, self.limit)",
    "self.own = round(0.9 * self.own + x / 10, 2)",
    "self.own = math.floor(self.own / 2)",
    "self.own = [*self.own, x][-100:]",
    "self.own = {**self.own, x: 1}",
    "self.own = f'{self.own}, {x.name()}'",
    "self.own = self.own or x",
    "self.own = x if x > self.own else self.own",
    "self.own = x if 0 < self.own < x else 0",
    "self.own = [y for y in self.own if y > x]",
    "self.own = [y for y in x if y not in self.own]",
    "self.own = {k: v for k, v in self.own.items() if v > self.now_ms}",
    "self.own = tuple(y.lower() for y in self.own)",
    "self.own = sorted(self.own, key=lambda y: y.at)[-10:]",
    "self.own = dataclasses.replace(self.own, count=self.own.count + 1)",
    "self.own = max(self.own,\n x)",
    "self.own[x] = self.own.get(x, 0) + self.price(x)",
    "self.own[x] = self.price(x) + self.own.get(x, 0)",
    "self.own.append(Event(len(self.own), x))",
    "self.own.append(x if self.own else 0)",
    "self.own, self.other = self.own + 1, x",
    "self.other, self.own = x, max(self.own, x)",
    "self.own = max(self.own, x); self.other += 1",
    "if x: self.own = max(self.own, x)",
    "for y in x: self.own = max(self.own, y)",
    "if self.own > 9: self.own = 0",
]
OTHERS_TOO = [
    "if self.own:\n self.other += 1",
    "if self.own:\n self.own = False\n self.other += 1",
    "if self.own:\n self.own = False\nelse:\n self.other.append(x)",
    "self.own += 1\nif self.own > 100:\n raise ValueError",
    "self.own.append(x)\nif len(self.own) > 100:\n return 'full'",
    "assert len(self.own) < 100",
    "if len(self.own) > 100:\n self.other.append(self.own.pop(0))",
    "if len(self.own) > 100:\n del self.other[self.own.pop(0)]",
    "if len(self.own) > 100:\n x = 0",
    "if len(self.own) > 100:\n x.clear()",
    "if len(self.own) > 100:\n x[0] = 1",
    "if len(self.own) > 100:\n x.own = 1",
    "if len(self.own) > 100:\n self.trim()",
    "if len(self.own) > 100:\n trim(self)",
    "if len(self.own) > 100:\n self.own.append(self.other.pop())",
    "if len(self.own) > 100:\n self.own.append(self.other[x])",
    "if len(self.own) > 100:\n self.own.append(next(x))",
    "if self.own:\n self.own[0].count += 1",
    "if self.own:\n if x:\n  self.other = 1",
    "while self.own:\n self.own.pop()\n self.other += 1",
    "for y in x:\n if self.own:\n  break\n self.other += 1",
    "for y in x:\n if self.own:\n  continue\n self.other += 1",
    "if x or len(self.own) > 100:\n del self.own[0]",
    "if self.own:\n self.own.clear()\ndel self.own[x]",
    "if 1 / self.own > 2:\n self.own = 1",
    "del self.own[x]",
    "self.own.remove(x)",
    "self.own.pop(x)",
    "self.own[x]",
    "self.own.check(x)",
    "self.own.setdefault(x, self.other).clear()",
    "x = len(self.own)",
    "self.other = x + self.own",
    "self.other = 1 if self.own else 2",
    "self.other = self.own or x",
    "self.other.append(\n len(self.own)\n)",
    "return 1 if self.own else True",
    "self.other = [y for y in x if y in self.own]",
    # The line also writes the attribute.
    "self.own, self.other = 0, self.own",
    "self.other, self.own = self.own, 0",
    "self.own, x, y, z = 0, 1, 2, self.own",
    "self.own, self.other = 0, (1 if self.own else 2)",
    "self.own, self.other = divmod(self.own + x, 10)",
    "self.own, self.other = sorted([self.own, x])",
    "self.own = self.other = self.own + 1",
    "self.own = x = self.own + 1",
    "self.own = (x := self.own + 1)",
    "self.own = [(z := y) for y in self.own]",
    "self.own[x] = self.other[x] = len(self.own)",
    "self.own = x.own = self.own + 1",
    "self.other += self.own; self.own = 0",
    "self.own += 1; self.own = 0; return self.own",
    "self.own.add(x); assert len(self.own) < 100",
    "if self.own: self.own = False; self.other += 1",
    "if self.own: self.own = False; return 1",
    "if self.own: self.own = False\nelse: self.other += 1",
    "for y in x:\n if self.own: self.own = False; break\n self.other += 1",
    "for y in x:\n self.other += 1\n if self.own: self.own = False; break",
    "while self.own: self.own = self.own[1:]; self.other += 1",
    "for y in self.own: self.own = []; self.other += 1",
    "self.own = self.charge(self.own)",
    "self.own = self.get(self.own)",
    "self.own = super().charge(self.own)",
    "self.own = self.charge(*self.own)",
    "self.own = self.charge(x,  left=[*self.own])",
    "self.own = checked(self.own + x)",
    "self.own = x(self.own)",
    "self.own = self.own.spend(x)",
    "self.own = self.own or self.other.pop()",
    "self.own = self.own or (\n self.other.pop())",
    "self.own = self.other.setdefault(x, self.own)",
    "self.own = [y for y in self.own if self.ship(y)]",
    "self.own = [self.ship(y) for y in x if y in self.own]",
    "self.own = list(self.ship(y) for y in self.own)",
    "self.own.append(self.other.pop(len(self.own)))",
    "self.own.append(self.own.pop(0))",
    "self.own.append(max(self.own))",
    "self.own = x / self.own",
    "try:\n x()\nexcept KeyError:\n self.own, self.other = 0, self.own",
]
SURROUNDINGS = {
    "at the end": "{0}",
    "before a short end": "{0}\nreturn x",
    "before other changes": "self.other = 0\n{0}\nif x:\n self.other += 1\nreturn self.other",
    "in a loop": "for z in x:\n self.other += 1\n{1}",
    "in a branch": "if x:\n{1}\nelse:\n self.other = 1\nself.other += 1",
    "in a try": "try:\n{1}\nfinally:\n self.other += 1",
}


def is_influential(code, surrounding="{0}"):
    body = surrounding.format(code, textwrap.indent(code, " "))
    found = {"__name__": __name__, "Replicated": Replicated, "command": command}
    exec(f"class App(Replicated):\n @command\n def run(self, x):\n{textwrap.indent(body, '  ')}", found)
    return "own" in used_by_commands(found["App"]).influential


@pytest.mark.parametrize("code", ONLY_ITSELF)
def test_an_attribute_that_affects_only_itself(code):
    assert [] == [name for name, surrounding in SURROUNDINGS.items() if is_influential(code, surrounding)]


@pytest.mark.parametrize("code", OTHERS_TOO)
def test_an_attribute_that_may_affect_another_or_the_outcome(code):
    assert [] == [name for name, surrounding in SURROUNDINGS.items() if not is_influential(code, surrounding)]


def test_an_early_return_counts_only_if_it_skips_other_changes():
    code = "if x in self.own:\n return\nself.own.add(x)"
    assert not is_influential(code)
    assert is_influential(code + "\nself.other += 1")


def test_the_test_of_one_attribute_does_not_excuse_the_read_of_another():
    assert is_influential("if self.other:\n self.other = self.own")
