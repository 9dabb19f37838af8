"""The state is what the class declares: recipes/definition/undeclared.py."""

from __future__ import annotations

import abc
import contextlib
import functools
import itertools
import linecache
import re
import threading
from typing import Any, ClassVar, Generic, TypeVar
from unittest import mock

import pytest

from raft_engine import Refused, Replicated, command, open_raft, query
from raft_engine.recipes.versions.removing import why_data_is_lost
from raft_engine.testing.memory_cluster import MemoryCluster
from raft_engine.types.log_id import BEFORE_LOG
from tests.loopback import free_members
from tests.recipes.versions import version
from tests.service.services import node_of

USED_IN_LINES = (functools, itertools, Any, ClassVar)
T = TypeVar("T")


def app(*lines, run="pass", init="pass"):
    """Return a class with these lines in its body, and with the command `run`."""
    body = [*lines, f"def __init__(self): super().__init__(); {init}", "@command", f"def run(self): {run}"]
    found = {**globals()}
    source = "\n    ".join(["class App(Replicated):", *body]) + "\n"
    file = f"<app {hash(source)}>"
    linecache.cache[file] = len(source), None, source.splitlines(keepends=True), file
    exec(compile(source, file, "exec"), found)
    return found["App"]


def refusal(cls):
    with pytest.raises(TypeError) as caught:
        cls().raft_prepare()
    return str(caught.value)


def count(machine):
    machine._count += 1
    return machine._count


def count_by_name(machine, name):
    vars(machine)[name] = getattr(machine, name, 0) + 1
    return vars(machine)[name]


@pytest.mark.parametrize(
    ("lines", "code", "offered"),
    [
        ([], {"init": "self.sold = []"}, ["sold: list"]),
        ([], {"init": "self._count = 0"}, ["_count: int"]),
        ([], {"init": "self.__count = 0"}, ["_App__count: int"]),
        ([], {"run": "self.latest = 1"}, ["latest: object = None"]),
        ([], {"run": "return self.given"}, ["given: object = None"]),
        ([], {"run": "count(self)"}, ["_count: object = None"]),
        (["@query", "def look_up(self): self.cache = 1"], {}, ["cache: object = None"]),
        (["LIMIT = 5"], {"run": "return self.LIMIT"}, ["LIMIT: ClassVar[int]"]),
        (["_count = 0"], {"run": "count(self)"}, ["_count: int"]),
        (["_count: ClassVar[int] = 0"], {"run": "count(self)"}, ["_count: int"]),
        (["seen = []"], {"run": "self.seen.append(1)"}, ["seen: list", "seen: ClassVar[list]"]),
        (["ids: ClassVar = itertools.count()"], {"run": "next(self.ids)"}, ["ids: object"]),
        ([], {"init": "self.following = lambda: self"}, []),
        (["@functools.cached_property", "def seen(self): return []"], {}, []),
    ],
)
def test_the_start_is_refused_with_the_lines_to_choose_from(lines, code, offered):
    *annotations, local = re.findall("`(.*?)`", refusal(app(*lines, **code)))
    assert offered == annotations
    app(*lines, local, **code)().raft_prepare()


def test_the_line_for_local_attributes_keeps_the_earlier_ones():
    assert "raft_local = ('log', 'guard')" in refusal(app("raft_local = ('log',)", init="self.log = self.guard = 1"))


@pytest.mark.parametrize(("lines", "init"), [([], "self._count = 7"), (["_count = 7"], "pass")])
def test_the_offered_annotation_keeps_the_value_and_makes_it_state(lines, init):
    code = {"run": "return count(self)", "init": init}
    cls = app(*lines, re.findall("`(.*?)`", refusal(app(*lines, **code)))[0], **code)
    cluster = MemoryCluster({1: cls})
    for expected in (8, 9):
        assert expected == cluster.client(cls).run()
        cluster.restart(1, cls, cluster.snapshot(1))


def test_a_constant_takes_the_value_of_the_new_code():
    old, new = (app(f"LIMIT: ClassVar[int] = {limit}", run="return self.LIMIT") for limit in (5, 6))
    cluster = MemoryCluster({1: old})
    cluster.restart(1, new, cluster.snapshot(1))
    assert 6 == cluster.client(new).run()


def test_code_needs_no_declaration():
    class App(Replicated, abc.ABC, Generic[T]):
        backup_kind = "shop.App"
        snapshot_in_thread = False
        Key = tuple[str, int]
        rounding = round
        _cents: int

        class Error(Exception): ...

        @property
        def euros(self):
            return self._cents / 100

        @euros.setter
        def euros(self, value):
            self._cents = value * 100

        @staticmethod
        def one():
            return 1

        @command
        def run(self):
            self.euros = self.one() + len(self.versions) * self.index * self.now_ms * 0
            return self.euros

    cluster = MemoryCluster({1: App[int]})
    with mock.patch.object(cluster.nodes[1], "one", return_value=2):
        assert 2 == cluster.client(App).run()
        assert 200 == cluster.restarted(App, cluster.snapshot(1))._cents


def test_an_assignment_outside_a_command_is_refused():
    class App(Replicated):
        @query
        def look_up(self, name: str):
            setattr(self, name, 1)

    cluster = MemoryCluster({1: App})
    with pytest.raises(TypeError, match="`cache: int`"):
        cluster.client(App).look_up("cache")
    with pytest.raises(TypeError, match=r"raft_local = \('guard',\)"):
        cluster.nodes[1].guard = threading.Lock()
    assert cluster.snapshot(1)


@pytest.mark.parametrize(
    ("lines", "run", "line"),
    [
        ([], "setattr(self, 'made', 1)", "`made: int`"),
        ([], "count_by_name(self, 'made')", "`made: int`"),
        (["made: ClassVar[int] = 0"], "count_by_name(self, 'made')", "`made: int`"),
        (["made: ClassVar[list] = []"], "self.made.append(1)", "`made: list`"),
        (["made: Any"], "self.made = lambda: self", r"App\.made"),
    ],
)
def test_a_command_is_carried_out_but_no_snapshot_leaves_its_change_out(lines, run, line):
    cls = app(*lines, run=run)
    cluster = MemoryCluster({1: cls})
    cluster.snapshot(1)
    cluster.client(cls).run()
    with pytest.raises(TypeError, match=line):
        cluster.snapshot(1)


class Unseen(Replicated):
    @command
    def run(self):
        return count_by_name(self, "made")


class Annotated(Unseen):
    made: int


@contextlib.asynccontextmanager
async def running(directory, members, machine):
    raft = await open_raft(directory, node_id=1, members=members, state_machine=machine)
    try:
        yield raft
    finally:
        await raft.shutdown()


@pytest.mark.slow
async def test_the_log_keeps_what_a_command_has_made_until_it_is_annotated(tmp_path):
    members = free_members(1)
    machine = Unseen()
    async with running(tmp_path, members, machine) as raft:
        await machine.run()
        with pytest.raises(Refused):
            await raft.trigger.snapshot()
        seen = await raft.wait().metrics(lambda seen: "made: int" in str(seen.alarms), "the alarm")
        assert BEFORE_LOG == seen.snapshot
        await node_of(raft).stop_raft()
        await node_of(raft).start_raft()
        assert 2 == await machine.run()
    for expected in (3, 4):
        async with running(tmp_path, members, Annotated) as raft:
            assert expected == await raft.state_machine.run()


@pytest.mark.parametrize("value", ["[]", "[0]", "list()"])
def test_the_log_restores_a_constant_that_commands_have_filled_once_it_is_state(value):
    template = (
        "from typing import ClassVar\nfrom raft_engine import Replicated, command\nclass App(Replicated):\n"
        f" seen: ClassVar[list] = {value}\n @command\n def run(self): self.seen.append(1)"
    )
    old, new = (version(*edits, template=template, has_source=True).Served for edits in ([], [("ClassVar[list]", "list")]))
    cluster = MemoryCluster({1: old})
    cluster.client(old).run()
    with pytest.raises(TypeError, match="is a ClassVar, but changes"):
        cluster.snapshot(1)
    assert old.seen == cluster.restarted(new, None).seen


def stored_by_an_earlier_release(name, value):
    """Return a cluster with a snapshot that has an attribute without an annotation, which no program lists."""
    cluster = MemoryCluster({1: Unseen})
    cluster.nodes[1].raft_state.foreign[name] = "", value
    return cluster, cluster.snapshot(1)


def test_stored_data_without_a_declaration_stays_until_it_is_annotated(caplog):
    cluster, snapshot = stored_by_an_earlier_release("made", 5)
    cluster.restart(1, Unseen, snapshot)
    assert (6, True) == (cluster.client(Unseen).run(), "Unseen.made" in caplog.text)
    cluster.restart(1, Annotated, cluster.snapshot(1))
    assert 7 == cluster.client(Annotated).run()


def test_a_start_that_would_discard_the_undeclared_changes_of_an_earlier_release_is_refused():
    earlier = Unseen()
    earlier.raft_state.full_program = earlier.raft_state.full_program.without_edits()
    cluster = MemoryCluster({1: lambda: earlier})
    assert "" == why_data_is_lost(cluster.restarted(Annotated, None).raft_state, [1])
    cluster.client(Unseen).run()
    assert "the attribute made" in why_data_is_lost(cluster.restarted(Annotated, None).raft_state, [1])


def test_stored_data_is_not_hidden_by_a_wrong_class_variable():
    cluster, snapshot = stored_by_an_earlier_release("seen", [1])
    assert [1] == cluster.restarted(app("seen: ClassVar[list] = []"), snapshot).seen


def test_private_state_is_in_the_digest_and_in_its_id():
    cls = app("_count: Any = 0", run="count(self)")
    first, second = MemoryCluster({1: cls, 2: cls}).nodes.values()
    assert [*first.raft_content()] == [*second.raft_content()]
    first._count = 1
    assert [*first.raft_content()] != [*second.raft_content()]
    assert first.raft_program() != app("_count: ClassVar = 0", run="count(self)")().raft_program()


def test_a_private_set_stays_the_object_that_a_command_has_assigned():
    cls = app("_tags: set[int]", run="tags = self._tags = set(); tags.add(1); return len(self._tags)")
    assert 1 == MemoryCluster({1: cls}).client(cls).run()


def test_a_set_that_no_command_has_changed_has_no_data_to_hide():
    node = MemoryCluster({1: app("tags: set[str] = {'b', 'a', 'd', 'c', 'f', 'e', 'h', 'g'}")}).nodes[1]
    assert not node.raft_state.tracker.is_hidden_by_setting_aside("tags")


def test_a_class_may_have_the_name_raft_forwarded():
    assert 0 == app("raft_forwarded: int")().raft_forwarded
