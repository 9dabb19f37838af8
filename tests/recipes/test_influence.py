"""Which attributes are proved harmless: raft_engine/recipes/definition/influence. Every Python must give these verdicts."""

from __future__ import annotations

import importlib
import re
import sys
import textwrap
from pathlib import Path

import pytest

from raft_engine import Replicated, command
from raft_engine.recipes.definition.influence import instructions, proof
from raft_engine.recipes.versions.removing import commands_reading
from tests.recipes.judged import VALUES, checked, has_equal_outcomes, is_harmless, machine
from tests.recipes.versions import TEMPLATE

HARMLESS = {
    "int": [
        "self.own += 1",
        "self.own += plain",
        "self.own += Level(x)",
        "self.own = +self.own + +x",
        "self.own += max(*xs) + min(x, *xs)",
        "self.own += super().price(x)",
        "self.own += sum(map(len, s.splitlines())) + sum(filter(None, xs))",
        "self.own += sum(map(self.price, xs)) + sum(map(lambda y: 6 // y, xs))",
        "self.own += divmod(7, x)[0] + s.index('a') + x.bit_length() + math.isqrt(x) + 2**x",
        "self.own += (date(2000, 1, x) - date.fromisoformat(s)).days + int.from_bytes(s.encode())",
        "self.own = ~self.own & ~x",
        "self.own += pow(x, 2) + ord(s)",
        "self.own += self.price(x) * self.table[s] // x",
        "if x > self.own:\n self.own = x",
        "if self.own >= 10:\n self.own = 0\nelif self.own:\n self.own += 1",
        "if self.own:\n self.own = x // self.own",
        "self.own = max(self.own, e.score())",
        "self.own = max(self.own, plain)",
        "self.own = min(self.own + 1, self.limit)",
        "self.own = round(0.9 * self.own + x / 10, 2)",
        "self.own = math.floor(self.own / 2)",
        "self.own = self.own or x",
        "self.own = x if x > self.own else self.own",
        "self.own = x if 0 < self.own < x else 0",
        "self.own, self.other = self.own + 1, x",
        "self.other, self.own = x, max(self.own, x)",
        "self.own = max(self.own,\n x); self.other += 1",
        "for y in xs: self.own = max(self.own, y)",
        "t = self.own\nif t > 3:\n t = 0\nself.own = t + 1\nt = x\nself.other = t",
        "largest = max\nself.own = largest(self.own, x)",
        "def count():\n self.own += 1\ncount()",
        "match x:\n case 1: self.own += 1\n case [_, *_] | {'a': 1} | Event(): pass",
        "try:\n checked(x)\nexcept ValueError as error:\n self.own += 1\n raise KeyError from error",
        "with decimal.localcontext():\n self.own += 1",
        "super().price(*xs, **{})\nself.own += 1",
        "self.own += sum(self.price(y) for y in xs)",
    ],
    "int | None": [
        "if self.own is None:\n self.own = x",
        "if self.own is None or x > self.own:\n self.own = x",
        "self.own = (self.own or 0) + 1",
    ],
    "str": [
        "self.own += hashlib.sha256(s.encode()).hexdigest()",
        "self.own = f'{self.own!r:>3}, {e.score()}'",
        "self.own = '{} {:3}'.format(self.own, x).strip()[-9:]",
    ],
    "list[int]": [
        "if len(self.own) > 100:\n del self.own[0]",
        "if x in self.own:\n self.own.pop(self.own.index(x))",
        "if self.own.count(x):\n self.own.remove(x)",
        "if len(self.own) > self.size_max:\n self.own.pop(0)",
        "self.own.append(x)\nif len(self.own) > self.limit:\n self.own.pop(0)",
        "if len(self.own) > LIMIT:\n self.own = self.own[1:]",
        "if len(self.own) > 2 and x:\n self.own.clear()",
        "while len(self.own) > 2:\n self.own.pop(0)",
        "if x in self.own:\n self.own.remove(x)",
        "del self.own[:-100]",
        "self.own.sort()",
        "self.own += xs",
        "self.own = [*self.own, x][-100:]",
        "self.own = [y for y in self.own if y > x]",
        "self.own = [y for y in xs if y not in self.own]",
        "self.own.extend(self.price(y) for y in xs)",
        "self.own.append(x if self.own else 0)",
        "if not any(y > x for y in self.own):\n self.own.append(x)",
        "if self.own:\n self.own = [x for x in self.own]",
    ],
    "list[Event]": [
        "self.own = sorted(self.own, key=lambda y: y.at)[-10:]",
        "self.own.append(Event(len(self.own), s))",
        "if e not in self.own:\n self.own.append(e)",
    ],
    "deque[int]": [
        "if x and len(self.own) > 2:\n self.own.popleft()",
        "while self.own and self.own[0] < self.now_ms - 1:\n self.own.popleft()",
    ],
    "set[int]": [
        "self.own.add(x)",
        "self.own |= {x}",
        "self.own = self.own.union(map(checked, xs))",
        "self.own = self.own.union(xs) - {1, 2, 3}",
    ],
    "tuple[str, ...]": ["self.own = tuple(y.lower() for y in self.own)", "self.own += (s,)"],
    "dict[str, int]": [
        "if len(self.own) > 2:\n del self.own[next(iter(self.own))]",
        "if len(self.own) > 2:\n del self.own[min(self.own, key=self.own.get)]",
        "if s not in self.own:\n self.own[s] = 0\nelse:\n self.own[s] += 1",
        "if s not in self.own:\n self.own[s] = 0\nself.numbers.append(x)\nself.own[s] += 1",
        "if plain not in self.own:\n self.own[plain] = 0\nself.own[plain] += 1",
        "self.own.setdefault(e.name, 0)\nself.own[e.name] += 1",
        "self.own.pop(s, None)",
        "self.own = {**self.own, s: 1}",
        "self.own = {k: v for k, v in self.own.items() if v > self.now_ms}",
        "self.own[s] = self.own.get(s, 0) + self.price(x)",
        "self.own[s] = self.price(x) + (self.own.get(s) or 0)",
        "peak = self.own.get(s, 0)\nself.own[s] = max(peak, self.table[s])",
    ],
    "dict[str, list[int]]": ["self.own.setdefault(s, []).append(x)", "self.own[s] = xs"],
    "OrderedDict[str, int]": [
        "self.own[s] = x\nself.own.move_to_end(s)\nif len(self.own) > 2:\n self.own.popitem(last=False)"
    ],
    "Counter[str]": ["self.own[s] += 1", "self.own.update(s.split())"],
    "Event = Event(0)": ["self.own = dataclasses.replace(self.own, at=self.own.at + 1)"],
    "Point = Point(0)": ["self.own = Point(self.own.at + 1)", "self.own = self.own._replace(at=x)"],
    "Entry = Entry(0)": ["self.own = Entry(at=self.own.at + 1)"],
    "list[str] = ['a']": ["self.own.sort(key=str.lower)", "self.own = [t for t in self.own if t.endswith(('a', s))]"],
    "bytes": ["self.own += s.capitalize().encode()"],
    "Decimal": ["self.own += Decimal('0.1') * x"],
    "Counter[Colour]": ["self.own[Colour.RED] += 1"],
    "dict[str, int] = {'hits': 0}": ["self.own['hits'] += 1", "self.own[s] += 1"],
    "dict[str, int] = defaultdict(lambda: 0)": ["self.own[s] += 1"],
    "list[int] = [0, 0]": ["self.own[x] += 1"],
    "dict": ["self.own[s, plain] = self.own.get((s, plain), 0) + 1"],
    "typing.MutableSequence[int] = []": ["self.own.append(x)"],
    "= ''": ["self.own += plain"],
    "= 0": ["self.own += x", "if plain > self.own:\n self.own = plain", "self.own = math.gcd(self.own, x)"],
    "= []": ["self.own.append(plain)\ndel self.own[:-9]", "if s not in self.own:\n self.own.append(s)"],
    "= {}": ["self.own[s] = self.own.get(s, 0) + 1"],
    "= defaultdict(list)": ["self.own[s].append(x)"],
}
UNPROVED = {
    "int": [
        "if self.own:\n self.other += 1",
        "if self.own:\n self.own = 0\nelse:\n self.numbers.append(x)",
        "if self.own:\n if x:\n  self.other = 1",
        "if self.own: self.own = 0; return 1",
        "self.own += 1\nif self.own > 100:\n raise ValueError",
        "for y in xs:\n if self.own:\n  break\n self.other += 1",
        "for y in xs:\n if self.own:\n  continue\n self.other += 1",
        "for y in xs:\n self.other += 1\n if self.own: self.own = 0; break",
        "if 1 / self.own > 2:\n self.own = 1",
        "if self.own:\n self.own = 1 // e.at",
        "if self.own:\n self.own += plain",
        "self.own = super().price(self.own)",
        "self.own = Base.price(self, self.own)",
        "self.own = sum(map(checked, [self.own]))",
        "self.own = sum(map(lambda y: y // self.own, xs))",
        "self.own = sum(filter(checked, [self.own]))",
        "t = 1\nm = map(lambda y: t, xs)\nt = None\nt = next(m)\nif self.own:\n self.own += t",
        "self.own = divmod(x, self.own)[0]",
        "self.own = math.isqrt(self.own)",
        "self.own = len(str.lower(self.own))",
        "self.own = str(self.own).index(s)",
        "self.own = str(self.own).startswith(('1', x))",
        "self.own |= 2**x",
        "self.own += Debit.ONE",
        "if self.own:\n self.own //= Level.NONE",
        "self.own = max(*[1] * self.own)",
        "if self.own:\n self.own = max(*xs)",
        "if self.own:\n self.own = +s",
        "self.own += max(*[''], default=None)",
        "t = self.own\nself.other = sum(map(eval, ['t']))",
        "if self.own:\n t = 1\nself.own = t",
        "t = 0\nif self.own:\n t = 1\nself.other = t",
        "t = x\nif self.own:\n t = 1\n1 / t",
        "self.other = 1 if self.own else 2",
        "self.other = self.own or x",
        "return 1 if self.own else True",
        "self.own, self.other = 0, self.own",
        "self.own, self.other = sorted([self.own, x])",
        "self.own = self.other = self.own + 1",
        "self.own = e.own = self.own + 1",
        "self.own = self.price(self.own)",
        "self.own = super().price(self.own)",
        "self.own = self.price(*[self.own])",
        "self.own = checked(self.own + x)",
        "self.own = plain(self.own)",
        "self.own = pow(self.own, x)",
        "self.own = math.sqrt(self.own)",
        "self.own = Colour(self.own).value",
        "self.own = self.own or self.numbers.pop()",
        "self.own = self.table.setdefault(s, self.own)",
        "self.own = None if x else self.own + 1",
        "try:\n checked(x)\nexcept ValueError:\n self.own, self.other = 0, self.own",
        "try:\n t = self.own\n checked(x)\n t = 0\nfinally:\n self.other = t",
        "t = 0\nlater = (t for _ in xs)\nt = self.own\nself.numbers += later",
        "t = 0\ndef read():\n nonlocal t\n t = self.own\nread()\nself.other = t",
        "t = self.own\nreturn locals()['t']",
        "me = self\nself.other = me.own",
        "rest = iter(xs)\nif self.own:\n list(rest)\nself.numbers += rest",
        "self.own = any(self.price(y) > self.own for y in xs)",
        "del self.own",
    ],
    "float": ["self.own = round(self.own)"],
    "int | None": ["self.own += 1", "self.own = max(self.own, x)"],
    "str": [
        "self.own = self.own.format(x)",
        "self.own = str(int(self.own) + 1)",
        "self.own %= x",
        "self.own = sha256(self.own.encode()).hexdigest()",
    ],
    "list[int]": [
        "assert len(self.own) < 100",
        "self.own.pop(self.own.index(x))",
        "if self.own:\n self.own.pop(xs.index(x))",
        "if x in self.own:\n self.own.pop(self.own.index(x) + 1)",
        "if x in self.own:\n self.own.pop(self.own.index(x) if s else 5)",
        "if x in self.own:\n t = self.own.index(x)\n del self.own[t]\n del self.own[t]",
        "if x in self.own:\n self.own.append(xs[self.own.index(x)])",
        "if xs.count(x):\n self.own.remove(x)",
        "t = self.own.count(x)\nself.own.clear()\nif t:\n self.own.remove(x)",
        "self.own.append(x)\nif len(self.own) > 100:\n return 'full'",
        "if len(self.own) > 100:\n self.numbers.append(self.own.pop(0))",
        "if len(self.own) > 100:\n xs.clear()",
        "if len(self.own) > 100:\n self.price(1)",
        "if len(self.own) > 100:\n self.own.append(self.table[s])",
        "if len(self.own) < 100:\n del self.own[0]",
        "if len(self.own) > self.limit:\n self.own.pop(0)",
        "if x or len(self.own) > 100:\n del self.own[0]",
        "if self.own:\n self.own.pop()\n self.own.pop()",
        "size = len(self.own)\nself.own.clear()\nif size > 0:\n self.own.pop()",
        "if x in self.own:\n t = x + 1\n self.own.remove(t)",
        "while self.own:\n self.own.pop()\n self.other += 1",
        "for y in self.own: self.own = []; self.other += 1",
        "self.own[x] = 1",
        "size = len(self.own)\nself.own.append(x)\nself.own.append(x // size)",
        "self.own.append(max(self.own))",
        "self.own = [(t := y) for y in self.own]",
        "self.own = [y for y in self.own if not self.price(y)]",
        "self.own = [self.price(y) for y in xs if y in self.own]",
        "self.own = list(self.price(y) for y in self.own)",
        "self.own.sort(key=checked)",
        "self.numbers = [y for y in xs if y in self.own]",
        "self.own.append(x)\nself.own = self.numbers",
        "self.own.append(x)\nself.own = self.numbers = []",
    ],
    "list[Event]": ["self.own.sort()", "if self.own:\n self.own[0].at += 1", "if self.own:\n self.own.append(Event())"],
    "set[int]": ["self.own = self.own.intersection(map(checked, xs))", "self.own = self.own.union(map(checked, self.own))"],
    "deque[int]": ["self.own.insert(0, x)", "del self.own[:-100]"],
    "dict[str, int]": [
        "del self.own[s]",
        "self.own[s] = Event(self.own.get(s)).at + 1",
        "self.own.pop(s)",
        "self.own.pop(plain, None)",
        "self.own[s] += 1",
        "if self.own:\n self.own[s] += 1",
        "self.own[s] = 0\ns += 'a'\nself.own[s] += 1",
        "self.own[s] = self.own.get(s) + 1",
        "for k in self.own:\n del self.own[k]",
    ],
    "dict[str, list[int]]": ["self.own.setdefault(s, self.numbers).clear()"],
    "Event = Event(0)": ["self.own = Event(self.own.score())"],
    "Budget = Budget(3)": ["self.own = Budget(self.own.left - x)", "self.own = dataclasses.replace(self.own, left=x)"],
    "Bounded": ["self.own.append(x)", "self.own += xs"],
    "list[int] = Bounded()": ["self.own.append(x)"],
    "dict[str, int] = defaultdict(lambda: checked(-1))": ["self.own[s] += 1"],
    "defaultdict[str, int]": ["self.own[s] += 1"],
}
SURROUNDINGS = {
    "at the end": "{0}",
    "before a short end": "{0}\nreturn x",
    "before other changes": "self.other = 0\n{0}\nif x:\n self.other += 1\nreturn self.other",
    "in a loop": "for z in xs:\n self.other += 1\n{1}",
    "in a branch": "if x:\n{1}\nelse:\n self.other = 1\nself.other += 1",
    "in a try": "try:\n{1}\nfinally:\n self.other += 1",
}


def cases(table):
    return pytest.mark.parametrize(("declaration", "code"), [(key, code) for key, rows in table.items() for code in rows])


def accepted_in(declaration, code):
    bodies = {name: text.format(code, textwrap.indent(code, " ")) for name, text in SURROUNDINGS.items()}
    return [name for name, body in bodies.items() if is_harmless(machine(declaration, body))]


@pytest.mark.slow
@cases(HARMLESS)
def test_an_attribute_that_affects_only_itself(declaration, code):
    assert [*SURROUNDINGS] == accepted_in(declaration, code)
    assert declaration not in VALUES or has_equal_outcomes(machine(declaration, code), declaration)


@pytest.mark.slow
@cases(UNPROVED)
def test_an_attribute_that_may_affect_another_or_the_outcome(declaration, code):
    assert [] == accepted_in(declaration, code)


def test_an_early_return_counts_only_if_it_skips_other_changes():
    code = "if x in self.own:\n return\nself.own.add(x)"
    assert is_harmless(machine("set[int]", code))
    assert not is_harmless(machine("set[int]", code + "\nself.other += 1"))


def test_a_field_of_a_typed_dict_is_judged_by_its_annotation():
    def accepts(code):
        return is_harmless(machine("int", code, parameters="order: Order, other: dict"))

    assert accepts("self.own += order['count']")
    assert not accepts("self.own += order['discount']")
    assert not accepts("self.own += order['unlisted']")
    assert not accepts("self.own += (other or order)['count']")
    assert not accepts("if self.own:\n self.own += order['count']")


def test_super_is_judged_by_the_method_of_the_parent():
    override = "def price(self, x) -> str: return ''"
    assert is_harmless(machine("int", "self.own += super().price(x)", override))
    assert not is_harmless(machine("str", "self.own += super().price(x)", override))


def test_a_global_name_is_judged_by_its_object():
    assert not is_harmless(machine("int", "self.own = abs(self.own)", abs=checked))
    assert is_harmless(machine("int", "self.own = checked(self.own)", checked=abs))


@pytest.mark.parametrize(
    ("member", "harmless"),
    [
        ("def helper(self): self.other += 1", True),
        ("def helper(self): self.own.clear()", False),
        ("def helper(this): this.other = len(this.own)", False),
        ("def guard(f): return wraps(f)(lambda self: self.own and f(self))\n@guard\ndef helper(self): pass", False),
        ("@command\ndef load(self, items: list[int]): self.own = items", True),
        ("@command\ndef link(self): self.own = self.numbers", False),
        ("@command\ndef link(self): self.numbers = self.own", False),
        ("@command\ndef close(self): self.own = None", False),
    ],
)
def test_other_methods_count(member, harmless):
    assert harmless == is_harmless(machine("list[int]", "self.own.append(x)\nself.helper()\nself.own.pop()", member))


def test_a_failure_of_the_analysis_proves_nothing_and_stops_nothing(monkeypatch):
    class App(Replicated):
        count: int = 0
        retired: int = 0

        @command
        def add(self) -> None:
            self.count += 1

    monkeypatch.setattr(proof, "hints_of", lambda _: checked(-1))
    state = App().raft_state
    assert state.full_program
    assert {"count": ["add"]} == commands_reading(state, ["count", "retired"])


def test_the_present_value_of_another_attribute_counts_beside_its_annotation():
    assert is_harmless(machine("int", "self.own += self.step", "step: int = 1"))
    assert not is_harmless(machine("int", "self.own += self.step", "step: int = Debit.ONE"))


def test_an_unlisted_instruction_spoils_the_proof_only_where_the_attribute_is_used():
    assert not is_harmless(machine("int", "class Inner: pass\nself.own += 1"))
    assert is_harmless(machine("int", "class Inner: pass\nplain.own += 1"))


def test_a_helper_function_counts_after_a_deploy_has_replaced_the_source(tmp_path, monkeypatch):
    source = TEMPLATE.replace("(#base)", "").replace("#effect", "self.unused.append('a'); check(self)")
    (tmp_path / "replaced.py").write_text(source + "def check(app): assert len(app.unused) < 9")
    monkeypatch.syspath_prepend(tmp_path)
    state = importlib.import_module("replaced").App().raft_state
    assert state.full_program
    (tmp_path / "replaced.py").write_text("the next version")
    assert {"unused": ["book"]} == commands_reading(state, ["unused"])
    del sys.modules["replaced"]


def test_the_instructions_are_listed_for_every_supported_python():
    minors = re.findall(r"Python :: 3\.(\d+)", (Path(__file__).parents[2] / "pyproject.toml").read_text())
    assert (3, max(map(int, minors))) == instructions.NEWEST_PYTHON
