"""Nothing is proved while `self` or code is out of view: recipes/definition/influence/escapes.py.

Every Python must give these verdicts.
"""

from __future__ import annotations

import textwrap

import pytest

from raft_engine import Rejected, prepare_deploy
from raft_engine.recipes.versions.removing import commands_reading, objection, readers, removed_attributes
from raft_engine.testing.memory_cluster import MemoryCluster
from raft_engine.testing.replicated import check_upgrade, in_memory
from raft_engine.types.deploys import Needs
from tests.recipes.versions import FEE, NO_FEE_FLAG, REFUND, version

MODULE = """
import abc, contextlib, copy, dataclasses, functools, logging, operator, sys, threading, typing, weakref
from raft_engine import Awaited, Replicated, Shared, command, query

KEPT = []

def read(app, *_): return app.own
def note(app, *_): app.own += 1
def number(app) -> int: app.other += 1; return app.other
def keep(app): KEPT.append(app)
def second(_, app): return app.own
def first(apps): return apps[0].own
def same(value): return value
def call(method): return method()
def passing(function): return lambda self: function(self)
def registered(function): KEPT.append(function); return function

def logged(function):
    @functools.wraps(function)
    def wrapper(*args): return function(*args)
    return wrapper

def guarded(function):
    @functools.wraps(function)
    def wrapper(self): return self.own and function(self)
    return wrapper

@functools.singledispatch
def dispatch(event, app): return 0
dispatch.register(int, lambda event, app: app.own)

@dataclasses.dataclass
class Rule:
    own: int = 1
    def apply(self, app): return 0
    def count(self): return 1

class Limit(Rule):
    def apply(self, app): return app.own

class Helper:
    def __init__(self, app): self.app = app
    def read(self): return self.app.own
    def __radd__(self, app): return app.own

class Reading:
    def __get__(self, app, owner=None): return app and app.own

class Writing:
    def __set__(self, app, value): app.other = app.own

class Lazy(property):
    def __get__(self, app, owner=None): return app and app.own

class Mixin:
    def inherited(self): return self.own
    def fee(self, *_) -> int: return 1

class App({bases}):
    raft_local = ("local",)
    own: int
    other: int
    items: dict[str, int] = {{"a": 1}}

    @command
    def count(self) -> None:
        self.own += 1

    @command
    def run(self):
{body}

{members}

app = App()
{outside}
"""


def made(body, members="", *, init="", outside="", bases="Mixin, Replicated"):
    if init:
        members += f"\ndef __init__(self, **options):\n super().__init__(**options)\n{textwrap.indent(init, ' ')}"
    source = MODULE.format(
        body=textwrap.indent(body, " " * 8), members=textwrap.indent(members, " " * 4), outside=outside, bases=bases
    )
    names = {"__name__": __name__}
    exec(compile(source, "app", "exec", dont_inherit=True), names)
    return in_memory(lambda: names["app"])


def affected(app, name="own"):
    return commands_reading(app.raft_state, [name]).get(name, [])


def rows(table):
    return pytest.mark.parametrize("row", table.values(), ids=[*table])


def row(body, members="", **more):
    return {"body": body, "members": members, **more}


READ = "def _read(self): return self.own"
UNSAFE = {
    "a function": row("return read(self)"),
    "a function that keeps it": row("keep(self)\nreturn KEPT[0].own"),
    "a function that __init__ calls": row("return KEPT[0].own", init="keep(self)"),
    "one of two functions": row("return (read if self.items else note)(self)"),
    "a second argument": row("return second(note, self)"),
    "two arguments": row("return second(self, self)"),
    "an item of the first argument": row("return first((self,))"),
    "an operand of the first argument": row("return same(self + Helper(None))"),
    "a keyword argument": row("return read(app=self)"),
    "an unpacked argument": row("return read(*[self])"),
    "the first of two variables": row("x = 1\nreturn read(self, x)"),
    "singledispatch": row("return dispatch(1, self)"),
    "a subclass of an annotated class": row("return self.rules[0].apply(self)", "rules: list[Rule] = [Limit()]"),
    "a new helper": row("return Helper(self).read()"),
    "an operator of another object": row("return self + Helper(None)"),
    "an alias": row("me = self\nreturn me.own"),
    "an assignment expression": row("return (me := self).other + me.own"),
    "a choice": row("return (self or None).own"),
    "a default": row("return (lambda me=self: me.own)()"),
    "a comprehension": row("return [read(self) for _ in 'a']"),
    "a loop": row("return [one.own for one in [self]]"),
    "an inner class": row("class Inner:\n me = self\nreturn Inner.me.own"),
    "a method that returns it": row("return self._me().own", "def _me(self): return self"),
    "a generator that yields it": row("return next(self._me()).own", "def _me(self): yield self"),
    "a copy": row("return copy.copy(self).own"),
    "a table of lambdas": row("return self.RULES['a'](self)", "RULES = {'a': lambda app: app.own}"),
    "a table of registered methods": row("return KEPT[0](self)", f"@registered\n{READ}"),
    "a static method": row("return self._read(self)", "@staticmethod\ndef _read(app): return app.own"),
    "a call through the class": row("return Mixin.inherited(self)"),
    "super": row("return super().inherited()"),
    "super with arguments": row("return super(App, self).inherited()"),
    "super in a variable": row("parent = super()\nreturn parent.inherited()"),
    "an alias of super": row("__class__\nparent = super\nreturn parent().inherited()"),
    "getattr": row("return getattr(self, 'ow' + str('n'))"),
    "attrgetter": row("return operator.attrgetter('own')(self)"),
    "vars": row("return vars(self)['own']"),
    "__dict__": row("return self.__dict__['own']"),
    "__getattribute__ of super": row("return super().__getattribute__('own')"),
    "locals": row("return read(locals()['self'])"),
    "eval": row("return eval('self.own')"),
    "a frame": row("return read(sys._getframe().f_locals['self'])"),
    "the owner of a method": row("return read(self.fee.__self__)"),
    "a format": row("return '{0.own}'.format(self)"),
    "a pattern": row("match self:\n case App(own=0): return 1"),
    "look": row("return self.look(read)"),
    "the engine's state": row("return self.raft_state.values()['own']"),
    "a global variable": row("return read(app)"),
    "__len__": row("return len(self)", "def __len__(self): return self.own"),
    "__repr__": row("return f'{self!r}'", "def __repr__(self): return str(self.own)"),
    "with": row("with self as own: return own", "def __enter__(self): return self.own\ndef __exit__(self, *_): pass"),
    "__getattr__": row(
        "return self.missing", "def __getattr__(self, name): return self.own if name == 'missing' else [].missing"
    ),
    "__setattr__": row(
        "self.other = 1\nreturn self.other",
        "def __setattr__(self, name, value): super().__setattr__(name, self.own if name == 'other' and value else value)",
    ),
    "__getattribute__ below the engine's hook": row(
        "return self.other",
        "UNUSED = []\ndef __getattribute__(self, name): return super().__getattribute__(name.replace('other', 'own'))",
    ),
    "singledispatchmethod": row(
        "return self._handle(1)",
        "@functools.singledispatchmethod\ndef _handle(self, event): pass\n@_handle.register\ndef _(self, event: int): return self.own",
    ),
    "partialmethod": row("return self._read()", "_read = functools.partialmethod(read, 1)"),
    "lru_cache": row("return self._read()", f"@functools.lru_cache(0)\n{READ}"),
    "contextmanager": row(
        "with self._own() as own: return own", "@contextlib.contextmanager\ndef _own(self): yield self.own"
    ),
    "a decorator without wraps": row("return self._read()", f"@passing\n{READ}"),
    "a decorator with *args": row("return self._read()", f"@logged\n{READ}"),
    "a decorator that reads": row("return self._one()", "@guarded\ndef _one(self): return 1"),
    "a descriptor": row("return self.seen", "seen = Reading()"),
    "a descriptor that only sets": row("self.seen = 1\nreturn self.other", "seen = Writing()"),
    "a subclass of property": row("return self.seen", "seen = Lazy(lambda self: 0)"),
    "a property": row("return self.seen", "seen = property(read)"),
    "a property without a function": row("return self.seen", "seen = property(operator.attrgetter('own'))"),
    "a property's deleter": row(
        "del self.seen\nreturn self.other", "def _note(self): self.other = self.own\nseen = property(None, None, _note)"
    ),
    "a cached property": row("seen = self.seen\ndel self.seen\nreturn seen", "seen = functools.cached_property(read)"),
    "a bound method": row("return call(self._read)", READ),
    "a closure": row("return call(lambda: self.own)"),
    "a table of bound methods": row("return self.local['a']()", READ, init="self.local = {'a': self._read}"),
    "a bound method in a global list": row("return KEPT[0]()", READ, init="KEPT.append(self._read)"),
    "a bound method of super": row("return KEPT[0]()", init="KEPT.append(super().inherited)"),
    "a bound query": row("return KEPT[0]()", f"@query\n{READ}", init="KEPT.append(self._read)"),
    "a closure of __init__": row("return KEPT[0]()", init="KEPT.append(lambda: self.own)"),
    "a generator of __init__": row("return next(KEPT[0])", init="KEPT.append(self.own for _ in range(9))"),
    "a helper of __init__": row("return self.local.read()", init="self.local = Helper(self)"),
    "a weak reference": row("return read(KEPT[0]())", init="KEPT.append(weakref.ref(self))"),
    "a method that __init__ calls": row(
        "return KEPT[0]()", f"{READ}\ndef _wire(self): KEPT.append(self._read)", init="self._wire()"
    ),
    "a method that the program calls": row(
        "return KEPT[0]()", f"{READ}\ndef wire(self): KEPT.append(self._read)", outside="app.wire()"
    ),
    "the hook opened": row("return KEPT[0].own", "def opened(self, client): KEPT.append(self)", outside="app.opened(None)"),
    "__new__": row("return read(KEPT[0])", "def __new__(cls): KEPT.append(object.__new__(cls)); return KEPT[0]"),
    "a helper from outside": row("return self.local.read()", outside="app.local = Helper(app)"),
    "a helper from outside that is not local": row("return self.helper.read()", outside="app.helper = Helper(app)"),
    "a bound method from outside": row("return self.local[0]()", READ, outside="app.local = [app._read]"),
    "a closure from outside": row("return self.local()", outside="app.local = (lambda it: lambda: it.own)(app)"),
    "an override of the engine's method": row(
        "return self.other", "def apply(self, entries):\n self.other = self.own\n return super().apply(entries)"
    ),
}
HARMLESS = {
    "nothing else": row("self.other += 1"),
    "a query": row("pass", f"@query\n{READ}"),
    "a query with a lambda and a helper": row(
        "pass",
        "@query\ndef top(self): return self._top()\ndef _top(self): return max('ab', key=lambda _: self.own)",
    ),
    "a method that no command calls": row("pass", READ),
    "__repr__": row("pass", "def __repr__(self): return f'{self.__class__.__name__}({self.own})'"),
    "a property that no command reads": row("pass", f"@property\n{READ}"),
    "a coroutine": row("pass", "async def serve(self, lock):\n async with lock: print(self.own, await self.count())"),
    "a command that calls the counting one": row("self.count()"),
    "a helper that counts": row("self._note(1)", "def _note(self, n: int) -> None: self.own += n"),
    "a function that counts": row("x = Rule()\nnote(self)\nnote(self, x, x.own, self.other, 1, None, -1, KEPT)"),
    "a function that changes other data": row("self.own += number(self)"),
    "another name for self": row("self._note()", "def _note(this): this.own += 1"),
    "a property": row("self.own += self.size", "@property\ndef size(self) -> int: return len(self.items)"),
    "a cached property": row("return self.size", "@functools.cached_property\ndef size(self): return 3"),
    "static and class methods": row(
        "return self.one() + self.two()", "@staticmethod\n@functools.cache\ndef one(): return 1\ntwo = classmethod(id)"
    ),
    "a decorator that returns its function": row("self._note()", "@typing.final\ndef _note(self): self.own += 1"),
    "super": row("self.own += 1\nself.other += super().fee()\nself.own += self.other"),
    "a call with unpacked arguments": row("self.own += 1\nreturn self.fee(*'ab') + super().fee(*'ab')"),
    "a bound method as a key": row("self.own += 1\nreturn sorted(self.items, key=self.fee)"),
    "a lambda as a key": row("self.own += 1\nreturn sorted(self.items, key=lambda name: self.items[name])"),
    "comprehensions": row("return [self.other for _ in 'a'], sum(self.other for _ in 'a')"),
    "several variables in a row": row("x = 1; self.other = x; y = x; self.own, self.other = x, y"),
    "a chain over several lines": row("(\n self\n .items\n .clear()\n)"),
    "the same names on other objects": row(
        "return self.rule.own + Rule().count() + copy.copy(self.rule).own", "rule: Rule = Rule()"
    ),
    "a helper that gets only data": row("return read(Rule(self.other))"),
    "the engine's numbers": row("self.own += self.now_ms - self.index"),
    "an __init__ that sets the attribute": row("pass", "def _reset(self): self.own = 5", init="self._reset()"),
    "an __init__ with a comprehension": row("pass", init="self.local = [self.fee() for _ in 'a']"),
    "a logger": row("self.local.info('%s', self.other)", init="self.local = logging.getLogger('app')"),
    "a callback": row("self.local(self.other)", outside="app.local = lambda _: None"),
    "a cache that only queries use": row("pass", init="self.cache = {}"),
    "constants and inner classes": row("return self.SIZES[0]", "SIZES = (1, 2)\nKey = tuple[int, int]\nclass Inner: pass"),
    "hooks of the engine": row("pass", "def may_take_long(self): return True\ndef opened(self, it): super().opened(it)"),
    "recipes": row("self.own += 1\nself.queue('jobs').put(1)", bases="Shared"),
    "Awaited, ABC and Generic": row("pass", bases="Replicated, Awaited, abc.ABC, typing.Generic[typing.TypeVar('T')]"),
}


@pytest.mark.slow
@rows(UNSAFE)
def test_a_read_that_is_out_of_view_or_hard_to_follow(row):
    app = made(**row)
    assert "run" in affected(app)
    before = app.run()
    app.count()
    assert before != app.run()


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:'_UnionGenericAlias'")  # the names of a generic class include those of `typing`
@rows(HARMLESS)
def test_a_counter_beside_ordinary_code(row, caplog):
    assert [] == affected(made(**row))
    assert "cannot be analysed" not in caplog.text


@pytest.mark.slow
@rows(UNSAFE)
def test_an_attribute_that_no_command_names_can_go_from_every_class(row):
    members = f"retired: bool\n@query\ndef was_set(self): return self.retired\n{row['members']}"
    body = f"Rule().retired = 1\n{row['body']}"
    init = f"self.retired = False\n{row.get('init', '')}"
    assert [] == affected(made(**row | {"members": members, "body": body, "init": init}), "retired")


@pytest.mark.parametrize("change", ["self.other = 1", "self.other += 1"])
def test_an_attribute_that_only_the_handlers_of_a_dispatcher_change_is_in_use(change):
    members = (
        f"@functools.singledispatchmethod\ndef _handle(self, _): pass\n@_handle.register\ndef _set(self, _: int): {change}"
    )
    assert "run" in affected(made("self._handle(1)", members), "other")


@pytest.mark.parametrize(
    ("init", "is_shared"),
    [("KEPT.append(self.items)", True), ("self.local = self.items.get", True), ("self.items['b'] = 0", False)],
)
def test_init_may_fill_a_collection_but_not_share_it(init, is_shared):
    assert is_shared == bool(affected(made("self.items['a'] += 1", init=init), "items"))


HIDDEN_FEE = [
    ("if self.has_fee: self.charged.append(5)", "RULES[0](self)"),
    ("#subclass", "RULES = [lambda app: app.has_fee and app.charged.append(5)]"),
]
ALWAYS = ("app.has_fee and ", "")
EMPTY_SETTER = ("self.has_fee = True", "pass")


@pytest.mark.slow
def test_a_flag_that_a_helper_reads_goes_in_two_deploys():
    flagged = version(*FEE, *HIDDEN_FEE)
    unused = version(*FEE, *HIDDEN_FEE, ALWAYS, EMPTY_SETTER)
    without = version(*FEE, *HIDDEN_FEE, ALWAYS, *NO_FEE_FLAG, ("#methods", REFUND))
    cluster = MemoryCluster(dict.fromkeys((1, 2), flagged.Served))
    cluster.client(flagged.Served).enable_has_fee()

    def objection_to(module, node):
        state = cluster.restarted(module.Served, cluster.snapshot(node)).raft_state
        needs = Needs(readers=readers(cluster.nodes[3 - node].raft_state))
        return objection(state, removed_attributes(state, cluster.nodes), 3 - node, needs)

    assert "deploys.md#retire-a-flag" in objection_to(without, 1)
    with pytest.raises(Rejected, match="retire-a-flag"):
        prepare_deploy(cluster.client(flagged.Served), without.Served)
    for module in (flagged, unused, without):
        for node in (1, 2):
            assert "" == objection_to(module, node)
            cluster.restart(node, module.Served, cluster.snapshot(node))
            cluster.client(module.Served).book(module.Booking(seat="1A"))
    assert cluster.nodes[1].charged == cluster.nodes[2].charged
    assert 6 == cluster.nodes[1].charged.count(5)


@pytest.mark.slow
def test_check_upgrade_finds_a_read_that_the_last_deploy_does_not_see():
    forgotten = version(*FEE, *HIDDEN_FEE, EMPTY_SETTER).Served
    assert [] == affected(in_memory(forgotten), "has_fee")
    with pytest.raises(AssertionError, match="charged differs"):
        check_upgrade(forgotten, version(*FEE, *HIDDEN_FEE, ALWAYS, *NO_FEE_FLAG).Served, runs=1)
