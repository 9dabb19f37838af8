"""The nodes of a replicated class refuse reads while no majority has one state: server/scrub.py."""

from __future__ import annotations

import asyncio
from pathlib import Path

import httpx
import pytest

from raft_engine import Refused, SuppliesDigest, connect, watch
from raft_engine.storage.directory.state_note import Note, read_note, write_note
from raft_engine.types.comparison import DigestAnswer, compare
from tests.polling import DEADLINE_S, until
from tests.service.ledger import Ledger
from tests.service.services import Counter, node_of

pytestmark = pytest.mark.slow

GOLDEN = Path(__file__).parents[1] / "storage" / "golden" / "split"


def refusing(services):
    return [number for number, raft in sorted(services.rafts.items()) if node_of(raft).read_refusal]


def alarms(services):
    return [[alarm.code for alarm in node_of(raft).alarms] for raft in services.rafts.values()]


def refused():
    return pytest.raises(Refused, match="state_differs")


async def split(services):
    await services.rafts[1].state_machine.sign()
    await until(lambda: refusing(services) == [1, 2, 3])


@pytest.fixture
async def services(started):
    return await started(machine=Ledger, scrub_interval_s=1)


@pytest.mark.parametrize(
    ("digests", "is_split"),
    [("abc", True), ("aabb", True), ("aabbc", True), ("aab", False), ("ab", False), ("abc-", False), ("abc?", False)],
)
def test_a_split_needs_comparable_digests_of_all_voters(digests, is_split):
    special = {"-": None, "?": DigestAnswer("other", "d")}
    answers = {node: special.get(digest, DigestAnswer("p", digest)) for node, digest in enumerate(digests, 1)}
    assert is_split == compare(5, 1, answers[1], answers, [*answers], 0).is_split
    assert is_split == compare(5, 9, answers[1], answers, [*answers], 0).is_split, "a learner"


async def test_every_linearizable_read_is_refused(services):
    await split(services)
    raft = services.rafts[2]
    ledger = raft.state_machine
    for read in (ledger.signed, lambda: ledger.look(id), lambda: anext(watch(ledger.signed)), raft.read_index):
        with refused():
            await read()
    outcomes = []
    raft.submit_read(False, DEADLINE_S * 1000, outcomes.append)
    await until(lambda: outcomes)
    assert "state_differs" in outcomes[0].detail


async def test_a_client_learns_why_it_cannot_read(services):
    await split(services)
    client = connect(Ledger, [services.url(number, "") for number in services.rafts], timeout_s=1)
    message = ""
    async with asyncio.timeout(DEADLINE_S):
        while "state_differs" not in message:  # on a busy machine, the last attempt may time out instead
            with pytest.raises(Refused) as caught:
                await client.signed()
            message = str(caught.value)


async def test_a_waiting_watch_gets_no_result_during_a_split(services):
    raft = services.rafts[2]
    changes = watch(raft.state_machine.signed)
    assert "" == await anext(changes)
    waiting = asyncio.ensure_future(anext(changes))
    await until(lambda: raft.value_queries._waiting)
    node_of(raft).scrub.damage.record_split(10**6)
    await raft.state_machine.sign()
    with refused():
        await waiting


async def test_the_nodes_stay_ready_and_serve_the_operator(services):
    await split(services)
    async with httpx.AsyncClient(timeout=DEADLINE_S, trust_env=False) as http, asyncio.timeout(DEADLINE_S):
        for number in services.rafts:
            while not (await http.get(services.url(number, "/readyz"))).is_success:  # noqa: ASYNC110 (a probe has no event)
                await asyncio.sleep(0.05)
    (await services.rafts[2].backup()).close()


async def test_the_refusal_outlasts_a_restart_and_ends_when_a_command_makes_the_states_equal(services):
    await split(services)
    await services.stop()
    await services.start(1, 2, scrub_interval_s=1)
    await until(lambda: (found := node_of(services.rafts[1]).comparison) and found.differing == (2,))
    with refused():
        await services.rafts[1].state_machine.signed()
    assert alarms(services) == [["state_differs"]] * 2

    await services.rafts[1].state_machine.overwrite("agreed")
    await until(lambda: not any(alarms(services)))
    assert "agreed" == await services.rafts[2].state_machine.signed()


async def test_a_node_announces_its_program_during_a_split(services):
    await split(services)
    await services.stop(3)
    await services.start(3, state_machine=Audited, scrub_interval_s=1)
    await services.rafts[3].state_machine.overwrite("agreed")
    programs = services.rafts[3].state_machine.raft_state.programs.of_members
    assert (programs[3] != programs[1], 3 in refusing(services)) == (True, True)


class Audited(Ledger):
    backup_kind = "tests.service.ledger.Ledger"
    audits: int = 0


async def test_equal_states_from_before_the_split_do_not_end_it(services):
    await services.rafts[1].state_machine.overwrite("agreed")
    node = node_of(services.rafts[1])
    node.scrub.damage.record_split(10**6)
    node.scrub.last = None
    await until(lambda: node.comparison and node.comparison.is_in_majority)
    assert refusing(services) == [1]


async def test_switching_the_scrub_off_ends_the_refusal(services):
    await split(services)
    await services.stop(3)
    await services.start(3, scrub_interval_s=0)
    assert refusing(services) == [1, 2]
    assert await services.rafts[3].state_machine.signed()


async def test_two_voters_only_raise_the_alarm(services):
    await split(services)
    leader = await services.leader()
    removed = max(set(services.rafts) - {leader.node_id})
    await leader.change_membership(set(services.rafts) - {removed})
    await services.stop(removed)
    await until(lambda: not refusing(services))
    assert all("state_differs" in codes for codes in alarms(services))


class Peculiar(Counter, SuppliesDigest):
    def digest(self):
        return b"%d" % id(self)


async def test_another_state_machine_only_raises_the_alarm(started):
    services = await started(machine=Peculiar, scrub_interval_s=1)
    await services.rafts[1].client_write(b"3", forward=True)
    await until(lambda: all((found := node_of(raft).comparison) and found.is_split for raft in services.rafts.values()))
    assert 3 == await services.rafts[3].read(lambda counter: counter.value)


def test_the_note_of_a_split_keeps_its_format(tmp_path):
    assert read_note(GOLDEN) == Note(split_at=12)
    write_note(tmp_path, Note(split_at=12))
    assert (tmp_path / "damaged").read_bytes() == (GOLDEN / "damaged").read_bytes()
