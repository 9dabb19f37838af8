"""No version of a class hides data without declaring that: recipes/versions/removing.py, starting.py."""

import asyncio

import pytest

from raft_engine import ConfigError, Rejected, Replicated, Shared, command, new_cluster, query
from raft_engine.recipes.versions import starting
from raft_engine.testing.memory_cluster import MemoryCluster
from raft_engine.testing.replicated import in_memory
from tests.polling import until
from tests.recipes.versions import version
from tests.service.services import Services, node_of

RECEIPTS = [("#attribute", "receipts: list[int]"), ("#effect", "self.receipts.append(1)")]
RENAMED = [*RECEIPTS, ("receipts", "slips")]
SOLD_OUT = [("#attribute", "left: int = 1"), ("#effect", "self.left = 0")]
RETIRED = [("#attribute", 'raft_retired = ("receipts",)')]


async def with_data(started, count, edits=RECEIPTS):
    old = version(*edits)
    services = await started(count, machine=old.Served)
    await until(lambda: count == len(services.rafts[1].state_machine.raft_state.programs.of_members))
    await services.rafts[1].state_machine.book(old.Booking(seat="1A"))
    for raft in services.rafts.values():
        await raft.read(lambda _: None)
    return services


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, 3])
async def test_a_renamed_attribute_stops_the_start_and_keeps_its_data(started, count):
    services = await with_data(started, count)
    await services.stop(1)
    with pytest.raises(ConfigError, match=r"raft_retired = \('receipts',\)"):
        await services.open(1, state_machine=version(*RENAMED).Served)
    await services.start(1)
    for raft in services.rafts.values():
        assert await raft.state_machine.look(lambda app: app.receipts) == [1]


@pytest.mark.slow
async def test_a_node_that_starts_without_a_quorum_stops_once_it_has_one(started, monkeypatch):
    monkeypatch.setattr(starting, "CATCH_UP_S", 0.01)
    services = await with_data(started, 3)
    await services.stop()
    await services.start(1, state_machine=version(*RENAMED).Served)
    await services.start(2, 3)
    await until(lambda: "receipts" in (node_of(services.rafts[1]).fatal or ""))
    assert await services.rafts[2].state_machine.look(lambda app: app.receipts) == [1]


@pytest.mark.slow
async def test_a_running_member_knows_that_a_zero_is_data(started):
    services = await with_data(started, 3, SOLD_OUT)
    await services.stop(1)
    with pytest.raises(ConfigError, match="lacks the attribute left"):
        await services.start(1, state_machine=version().Served)


@pytest.mark.slow
async def test_a_rename_does_not_turn_a_zero_back_into_the_initial_value(started):
    services = await with_data(started, 1, SOLD_OUT)
    await services.stop(1)
    with pytest.raises(ConfigError, match="lacks the attribute left"):
        await services.start(1, state_machine=version(*SOLD_OUT, ("left", "stock")).Served)


@pytest.mark.slow
async def test_an_empty_attribute_may_be_renamed(started):
    unused = ("#attribute", "receipts: list[int]")
    services = await with_data(started, 1, [unused])
    await services.stop(1)
    await services.start(1, state_machine=version(unused, ("receipts", "slips")).Served)
    assert await services.rafts[1].state_machine.look(lambda app: app.slips) == []


@pytest.mark.slow
async def test_a_restore_under_another_id_does_not_hide_a_renamed_attribute(started, tmp_path):
    services = await with_data(started, 1)
    backup = tmp_path / "backup"
    with await services.rafts[1].backup() as made:
        backup.write_bytes(b"".join(made))
    await services.stop()
    restored = Services(tmp_path / "restored", 1, services.machine)
    restored.members = {7: restored.members[1]}
    place = {"node_id": 7, "address": restored.members[7].raft, "cluster": "shop"}
    await asyncio.to_thread(new_cluster, restored.directory(7), state_machine=services.machine, backup=backup, **place)
    try:
        with pytest.raises(ConfigError, match="lacks the attribute receipts"):
            await restored.start(state_machine=version(*RENAMED).Served)
        await restored.start()
        assert await restored.rafts[7].state_machine.look(lambda app: app.receipts) == [1]
    finally:
        await restored.stop()


@pytest.mark.slow
async def test_a_declared_removal_starts_and_never_stops_a_later_version(started):
    services = await with_data(started, 3)
    for edits in (RETIRED, []):
        for node in (1, 2, 3):
            await services.stop(node)
            await services.start(node, state_machine=version(*edits).Served)
            await services.rafts[node].state_machine.reserve("1B")


@pytest.mark.slow
async def test_a_snapshot_from_before_an_earlier_removal_does_not_stop_the_start(started):
    services = await with_data(started, 1)
    await services.stop(1)
    await services.start(1, state_machine=version(*RETIRED).Served)
    await services.rafts[1].state_machine.reserve("1B")
    services.rafts[1].fail(ConfigError("this node stops without a snapshot"))
    await services.stop(1)
    await services.start(1, state_machine=version().Served)
    assert await services.rafts[1].state_machine.look(lambda app: sorted(app.by_seat)) == ["1A", "1B"]


def test_a_node_that_is_about_to_stop_answers_no_query():
    old = version(*RECEIPTS)
    cluster = MemoryCluster({1: old.Served})
    cluster.client(old.Served).book(old.Booking(seat="1A"))
    machine = cluster.restarted(version(*RENAMED).Served, cluster.snapshot(1))
    with pytest.raises(ConfigError, match="receipts"):
        machine.raft_reading(lambda app: app.slips, [1])


def test_a_single_retired_name_needs_its_comma():
    with pytest.raises(TypeError, match=r"\('receipts',\)"):
        type("App", (Replicated,), {"raft_retired": "receipts"})


def test_a_queue_refuses_none_in_the_caller_but_not_in_a_command():
    class App(Shared):
        @command
        def stop(self) -> int:
            return self.queue("jobs").put(None)

    app = in_memory(App)
    with pytest.raises(ValueError, match="None"):
        app.queue("jobs").put(None)
    assert app.stop() == 1


CALLS = {
    "counters": [
        lambda app: app.counter("a").add(),
        lambda app: app.counter("a").value(),
        lambda app: app.counter("a").delete(),
    ],
    "dicts": [lambda app: app.dict("a").pop("b"), lambda app: app.dict("a").items(), lambda app: app.queue("a").claim()],
    "sets": [lambda app: app.set("a").discard("b"), lambda app: app.set("a").delete()],
    "queues": [
        lambda app: app.queue("a").take(),
        lambda app: app.queue("a").take(wait_s=1),
        lambda app: app.queue("a").delete(),
    ],
    "locks": [lambda app: app.lock("a", wait_s=0).acquire(), lambda app: app.lock("a").inspect()],
}


@pytest.mark.parametrize("name", CALLS)
def test_a_recipe_whose_attribute_is_taken_refuses_its_calls(name):
    def own(self) -> dict[str, list[str]]:
        return getattr(self, name)

    members = {"__annotations__": {name: dict[str, list[str]]}, name: {"a": ["b"]}, "own": query(own)}
    app = in_memory(type("Own", (Shared,), members))
    for call in CALLS[name]:
        with pytest.raises(Rejected, match=f"attribute {name} for its own data"):
            call(app)
    assert app.own() == {"a": ["b"]}
    other = "sets" if name == "counters" else "counters"
    assert not CALLS[other][1](app)


def test_every_call_of_shared_belongs_to_a_recipe():
    names = {*Shared._raft_commands, *Shared._raft_queries} - {*Replicated._raft_commands, "_delete_name"}
    assert {name.lstrip("_").partition("_")[0] for name in names} == {"counter", "dict", "set", "queue", "lock"}
