"""A fingerprint changes with all code that a command may run, and with nothing else."""

from __future__ import annotations

import ast
import functools
import importlib
import os
import random
import re
import subprocess
import sys

import pytest

from raft_engine import Awaited, Replicated, command
from raft_engine.recipes import Shared
from raft_engine.recipes.client.remote import _without_state
from raft_engine.recipes.definition.fingerprints import fingerprints_of
from tests.recipes.applications import imported

# `sell` names each number from 100 to 199, and none from 900 on.
SHOP = """
from __future__ import annotations
import dataclasses, functools, os
from math import floor as rounded
from typing import ClassVar
import helpers
from helpers import tax as levy
from models import Item, Order
from tools.stars import *
from raft_engine import Replicated, command, query

BASE = 100
FEE = BASE + int(os.environ.get("SHOP_FEE", 101))
RATES = {"a": 102}
RATES["b"] = 103
RATES.update(c=104)
if BASE > 105:
    LIMIT = 106
else:
    LIMIT = 107
HANDLERS = {}
UNUSED = count = 900
Orders = dict[str, "Order"]

def register(function):
    HANDLERS[function.__name__] = function
    return function

@register
def handler():
    return 108

def fill(rates):
    return rates

fill(RATES) or 109

def times(factor):
    def multiply(value):
        return value * factor * 110
    return multiply

double = times(111)

def guarded(method):
    @functools.wraps(method)
    def wrapper(machine, *args, **kwargs):
        machine.guard(112)
        return method(machine, *args, **kwargs)
    return wrapper

def audit(shop):
    return shop.audited()

def unrelated():
    return 901

class Receipt:
    width = 113
    def first(self): return 114
    def second(self): return 115

class Mixin:
    def mixed(self): return 116

class Base(Replicated):
    STEP: ClassVar[int] = 117
    def price(self): return 118
    def hidden(self): return 902
    def direct(self): return 119

class Shop(Mixin, Base):
    raft_local = ("meter",)
    MOST: ClassVar[int] = 120
    OTHER: ClassVar[int] = 903
    meter: helpers.Meter
    orders: Orders
    total: int = 904

    @command
    @guarded
    def sell(self, item: Item, amount: int = 121) -> str:
        from tools import late
        self.total += self.price() + self.hidden() + self.mixed() + Base.direct(self) + self.share + self.STEP + Shop.MOST
        self.total += FEE + RATES["a"] + LIMIT + HANDLERS["handler"]() + double(122) + levy() + helpers.discount()
        self.total += late.bonus() + starred() + audit(self) + self.stocked() + self.restock() + rounded(1.5)
        self.total += sum(count for count in (1, 2)) + item.weight() + self.orders.get("a").cost() + self.meter.tick()
        getattr(self, f"on_{item}")(Receipt(), lambda x, *, y=123: x[1:y], b"a", ..., {**RATES}, -1e10, 2j)
        return f"{item!r:>{amount}} and {{é}} {amount:03d}" "sold" f'{"a"}'

    def price(self): return super().price() + 124
    def hidden(self): return 125
    def direct(self): return 905
    def guard(self, _): return 126
    def audited(self): return 127
    def on_sale(self): return 128

    @property
    def share(self): return 129

    @query
    def stocked(self) -> int: return 130

    @command
    def restock(self) -> int: return 131

    @query
    def get(self) -> int: return 906

    @command
    def close(self) -> int: return unrelated() + self.OTHER + 907
"""
MODELS = """
import dataclasses

@dataclasses.dataclass
class Line:
    def __lt__(self, other): return 140

@dataclasses.dataclass
class Order:
    lines: list[Line]
    def __post_init__(self): return 141
    def cost(self): return self.net() + 142
    def net(self): return 143
    def describe(self): return 910

class RushOrder(Order):
    def cost(self): return 144

@dataclasses.dataclass
class Item:
    def weight(self): return 145

class Stranger:
    def cost(self): return 911
    def __lt__(self, other): return 912
"""
HELPERS = """
FEE = 150
def tax(): return FEE + 151
def discount(): return 152
def other(): return 920
class Meter:
    def tick(self): return 921
"""
FILES = {
    "shop.py": SHOP,
    "models.py": MODELS,
    "helpers.py": HELPERS,
    "tools/__init__.py": "",
    "tools/late.py": "from .stars import DEEP\ndef bonus(): return DEEP + 160",
    "tools/stars.py": "DEEP = 161\ndef starred(): return 162\ndef spare(): return 930",
}
GOLDEN = {"close": "a7a7a83a1708", "restock": "60dbe4d92bf8", "sell": "a099179476e6"}
NUMBERS = re.findall(r"\b[19]\d\d\b", "".join(FILES.values()))


def fingerprints(files: dict[str, str], **options: str) -> dict[str, str]:
    with imported(files, **options) as (cls, _):
        return fingerprints_of(cls)


def edited(old: str, new: str, files: dict[str, str] = FILES) -> dict[str, str]:
    assert any(old in text for text in files.values())
    return {name: text.replace(old, new) for name, text in files.items()}


def test_fingerprints_are_those_that_logs_have_stored():
    assert fingerprints(FILES) == GOLDEN


@pytest.mark.parametrize("number", NUMBERS)
def test_an_edit_counts_only_if_the_command_names_the_code(number):
    assert (fingerprints(edited(number, "777"))["sell"] != GOLDEN["sell"]) == number.startswith("1")


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("floor as", "ceil as"),
        ("tax as", "other as"),
        ("Base.direct", "Shop.direct"),
        ("    @guarded\n", ""),
        ("class Mixin:", "@functools.total_ordering\nclass Mixin:\n    __lt__ = None"),
        ("!r:", "!s:"),
        ('b"a"', '"a"'),
        ("x[1:y]", "x[1::y]"),
        ("class RushOrder(Order)", "class RushOrder"),
    ],
)
def test_an_edit_without_a_number_counts(old, new):
    assert fingerprints(edited(old, new))["sell"] != GOLDEN["sell"]


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("Base", "Parent"),
        ("amount: int = 121) -> str", "amount: 'int | None' = 121)"),
        ("BASE = 100", "BASE: int = 100"),
        ("    total: int", "    strangers: list[helpers.Meter]\n    total: int"),
        ("from raft_engine import", "from raft_engine.recipes import"),
        ("from helpers import tax as levy", "from helpers import discount, tax as levy"),
        ("class Shop(Mixin, Base):", "class Shop(\n    Mixin,\n    Base,\n):  # a comment"),
        ("    lines: list[Line]", "    lines: list[Line]\n    note: str = ''"),
    ],
)
def test_an_edit_without_an_effect_does_not_count(old, new):
    assert fingerprints(edited(old, new)) == GOLDEN


ITEM = "class Item:\n def cost(self): return 1"
RECORD = "@dataclass(order=True)\nclass Item:\n a: int\n b: int"
COST = "return 1", "return 2"
INDIRECT = {
    "a factory": ("", "d: dict[str, int] = defaultdict(lambda: 1)", "self.d['a'] += 5", ": 1", ": 2"),
    "a factory in __init__": ("", "d: dict\n def __init__(self): self.d = defaultdict(int)", "self.d[1]", "int", "str"),
    "a vague annotation": (ITEM, "d: dict\n def put(self): self.d[1] = Item()", "self.d[1].cost()", *COST),
    "an initial object": (ITEM, "d: object = Item()", "self.d.cost()", *COST),
    "an attribute in a helper": (f"{ITEM}\ndef f(shop): shop.d.cost()", "d: Item", "f(self)", *COST),
    "an argument of a base": (f"{ITEM}\nclass Items(list[Item]): ...", "d: Items", "self.d[0].cost()", *COST),
    "a name in a text": (ITEM, "d: Item", "getattr(self.d, 'cost')()", *COST),
    "a name in a pattern": (ITEM, "d: Item", "match self.d:\n   case object(cost=f): f()", *COST),
    "a subclass": (f"class A: ...\n{ITEM.replace('Item', 'B(A)')}", "", "A.__subclasses__()[0]().cost()", *COST),
    "a module as a value": ("import helpers\nPLANS = [helpers]", "", "PLANS[0].discount()", "152", "153"),
    "a decorator": ("@dataclass(eq=True)\nclass Item: ...", "d: list[Item]", "self.d.count(0)", "True", "False"),
    "the order of fields": (RECORD, "d: list[Item]", "self.d.sort()", "a: int\n b", "b: int\n a"),
    "the other branch": ("A = 0\nif dataclass: A = 1", "", "A", ": A = 1", ": pass\nelse: A = 1"),
    "an alias of ClassVar": ("from typing import ClassVar as C", "FEE: C[int] = 1", "self.FEE", "= 1", "= 2"),
    "an empty override": ("class Base(Replicated): R = {1: 2}", "#R = {}", "self.R", "#", ""),
    "state that becomes local": ("", "d: int\n raft_local = ()", "self.d", "= ()", "= ('d',)"),
}


@pytest.mark.parametrize(("before", "members", "body", "old", "new"), INDIRECT.values(), ids=INDIRECT)
def test_an_edit_counts_if_the_command_reaches_it_indirectly(before, members, body, old, new):
    text = (
        "from collections import defaultdict\nfrom dataclasses import dataclass\nfrom raft_engine import Replicated, command\n"
        f"Base = Replicated\n{before}\nclass Shop(Base):\n {members}\n @command\n def sell(self):\n  {body}"
    )
    files = {"shop.py": text, "helpers.py": HELPERS}
    assert fingerprints(files) != fingerprints(edited(old, new, files))


def reformatted(text: str, dice: random.Random) -> str:
    """Return the same program with other quotes, parentheses, comments, docstrings, line breaks and order of methods."""
    tree = ast.parse(text)
    for node in ast.walk(tree):
        if isinstance(node, ast.ClassDef):
            node.body.sort(key=lambda one: dice.random() if isinstance(one, ast.FunctionDef) else -1)
        if isinstance(node, ast.ClassDef | ast.FunctionDef) and dice.random() < 0.5:
            node.body.insert(0, ast.Expr(ast.Constant(f"Text {dice.random()}.")))
    text = re.sub(r"\b\d{3}\b", lambda n: dice.choice([n[0], f"(\n{n[0]}\n)", hex(int(n[0]))]), ast.unparse(tree))
    text = re.sub(r"\(self\)", lambda _: dice.choice(["(self)", "( self, )", "(  # why\nself)"]), text)
    return re.sub(r"\n", lambda _: dice.choice(["\n", "\n\n", "  # a comment\n"]), text)


@pytest.mark.parametrize("seed", range(15))
def test_formatting_does_not_count(seed):
    dice = random.Random(seed)
    assert fingerprints({name: reformatted(text, dice) for name, text in FILES.items()}) == GOLDEN


def expression(dice: random.Random, depth: int) -> str:
    if not depth:
        return dice.choice(
            ["a", "b", "1", "1.0", "True", "None", "'1'", "b'1'", "''", "()", "[]", "f'{a}'", "f'{a}1'", "'a'"]
        )
    forms = "{}+{};{}-{};{}<{};{} or {};{},{};[{},{}];[[{}],{}];a({},{});a({})({});a({},b={});a({},*{});a[{}:{}];a[:{}:{}];{{{}:{}}}"
    return (
        "("
        + dice.choice(forms.split(";")).format(expression(dice, depth - 1), expression(dice, dice.randrange(depth)))
        + ")"
    )


@pytest.mark.parametrize("seed", range(3))
def test_different_code_has_different_fingerprints(seed):
    dice = random.Random(seed)
    bodies = {ast.unparse(ast.parse(expression(dice, dice.randrange(3)))) for _ in range(150)}
    text = "from raft_engine import Replicated, command\nShop = []\n" + "".join(
        f"class C(Replicated):\n @command\n def run(self, a, b): return {body}\nShop += [C]\n" for body in bodies
    )
    with imported({"shop.py": text}) as (classes, _):
        assert len({fingerprints_of(cls)["run"] for cls in classes}) == len(bodies)


def test_a_trivial_subclass_has_the_same_fingerprints():
    with imported(FILES) as (shop, _):

        class AsyncShop(shop, Awaited): ...

        assert fingerprints_of(AsyncShop) == fingerprints_of(type("Made", (shop,), {})) == GOLDEN


@pytest.mark.slow
def test_a_script_with_another_hash_seed_and_environment_has_the_same_fingerprints():
    report = "from raft_engine.recipes.definition.fingerprints import fingerprints_of; print(fingerprints_of(Shop))"
    files = edited("def tax():", "if not FEE: from shop import Shop\ndef tax(shop: 'Shop' = None):")
    expected = fingerprints(files)
    with imported(files | {"shop.py": f"{SHOP}if __name__ == '__main__': {report}"}) as (_, home):
        environment = os.environ | {"PYTHONHASHSEED": "7", "SHOP_FEE": "5"}
        assert subprocess.check_output([sys.executable, home / "shop.py"], env=environment, text=True) == f"{expected}\n"


def test_what_the_process_has_done_does_not_count():
    with imported(FILES | {"plugin.py": "import models\nclass Late(models.Order):\n def cost(self): return 1"}) as (shop, _):
        importlib.import_module("plugin")
        sys.modules["helpers"].discount = shop.hidden = len
        assert fingerprints_of(shop) == GOLDEN


def test_files_that_are_replaced_after_the_import_do_not_count():
    with imported(FILES) as (shop, home):
        for name in ("shop.py", "models.py", "helpers.py"):
            (home / name).write_text(FILES[name].replace("return 1", "return 2"))
        assert fingerprints_of(shop) == GOLDEN


def test_a_module_that_a_command_imports_is_loaded_with_its_fingerprint():
    with imported(FILES) as (shop, home):
        fingerprints_of(shop)
        (home / "tools/late.py").write_text("def bonus(): return 0")
        assert importlib.import_module("tools.late").bonus() == 161 + 160


@pytest.mark.parametrize("directory", ["site-packages", "vendored"])
def test_an_installed_application_covers_only_its_own_distribution(directory):
    own = "".join(f"{name},,\n" for name in FILES if name != "helpers.py")
    files = FILES | {"shop-1.dist-info/RECORD": own, "helpers-1.dist-info/RECORD": "helpers.py,,\n"}
    sell = [fingerprints(edited(number, "777", files), directory=directory)["sell"] for number in ("900", "152", "142")]
    assert sell[0] == sell[1] != sell[2]


def test_an_installed_package_without_a_record_covers_itself():
    files = {"app/__init__.py": "", "app/fees.py": "FEE = 1", "other.py": "TAX = 2"}
    files["app/shop.py"] = (
        "import other, raft_engine\nfrom . import fees\n"
        "class Shop(raft_engine.Replicated):\n @raft_engine.command\n def sell(self): return fees.FEE + other.TAX"
    )
    installed = functools.partial(fingerprints, module="app.shop", directory="dist-packages")
    assert installed(edited("2", "3", files)) == installed(files) != installed(edited("1", "3", files))


def test_the_argument_of_a_function_that_makes_the_class_counts():
    text = (
        "from raft_engine import Replicated, command\ndef make(fee):\n class Shop(Replicated):\n"
        "  @command\n  def sell(self): return fee\n return Shop\nShop = make(1)"
    )
    assert fingerprints({"shop.py": text}) != fingerprints({"shop.py": text.replace("make(1)", "make(2)")})


def test_classes_of_one_name_in_a_function_are_told_apart():
    class Local(Shared):
        @command
        def run(self):
            return 1

    first = fingerprints_of(Local)

    class Local(Shared):
        @command
        def run(self):
            return 2

    assert [*first] == ["run"]
    assert "" != first["run"] != fingerprints_of(Local)["run"] != ""


def test_a_class_without_source_has_empty_fingerprints():
    namespace = {"Replicated": Replicated, "command": command, "__name__": __name__}
    exec("class Shop(Replicated):\n @command\n def sell(self): return 1", namespace)

    class Larger(namespace["Shop"]):
        @command
        def sell_twice(self):
            return self.sell() + self.sell()

        @command
        def close(self):
            return 0

    assert fingerprints_of(namespace["Shop"]) == {"sell": ""}
    assert {name: len(digits) for name, digits in fingerprints_of(Larger).items()} == {
        "sell": 0,
        "sell_twice": 0,
        "close": 12,
    }


class Till(Replicated):
    total: int

    @command
    def add(self):
        self.total += 1


def test_the_class_of_a_client_has_the_same_fingerprints():
    assert fingerprints_of(_without_state(Till, Till())) == fingerprints_of(Till) != {"add": ""}
