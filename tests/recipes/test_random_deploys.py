"""Random deploys on real engines, beside writers, end with the acknowledged data on all members.

A seed draws the changes, the forgotten steps, the kills and the rollbacks. After a refusal, the team does only what its
text advises.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import random

import pytest

from raft_engine import ConfigError, NotYetSupported, RaftError, Rejected, prepare_deploy
from raft_engine.recipes.versions import replaying, starting
from tests.polling import DEADLINE_S, until
from tests.recipes.banks import Bank
from tests.service.services import node_of

NODES = (1, 2, 3)
DEPLOYS = 5
FIRST_SEED = int(os.environ.get("SEED", "0"))


class Team:
    """The people who deploy, their three nodes, and what the writers were told."""

    def __init__(self, services, seed, first):
        self.services = services
        self.chance = random.Random(seed)
        self.running = dict.fromkeys(NODES, first)
        self.names = (f"{seed % 10}_{number}" for number in itertools.count())
        self.keys = itertools.count()
        self.credits = {}
        self.notes = set()

    async def write(self, node):
        """Deposit and note through one node. A call without an answer promises nothing."""
        if (raft := self.services.rafts.get(node)) is None:
            return
        key = next(self.keys)
        with contextlib.suppress(RaftError):
            with contextlib.suppress(NotYetSupported):
                self.credits[key] = await raft.state_machine.deposit(key, 100)
            await raft.state_machine.note(key)
            self.notes.add(key)

    async def keep_writing(self, node):
        while True:
            await self.write(node)
            await asyncio.sleep(0.05)

    def app(self):
        return self.services.rafts[self.chance.choice([*self.services.rafts])].state_machine

    async def next_version(self):
        now, chance = self.running[1], self.chance
        is_declared = chance.random() < 0.6
        changes = [
            now.then(fee=now.fee + 5),
            now.then(padding=now.padding + 1, is_declared=is_declared),
            now.then(heaps=(*now.heaps, f"heap_{next(self.names)}"), is_declared=is_declared),
            now.then(flags=(*now.flags, f"has_{next(self.names)}"), is_declared=is_declared),
            now.then(ledger="renamed"),
            *(now.retiring(name, is_declared=is_declared) for name in (*now.heaps, *now.flags)),
        ]
        for flag in now.flags:
            await getattr(self.app(), f"set_{flag}")(True)
        return chance.choice(changes)

    async def stop(self, node):
        if self.chance.random() < 0.6:
            self.services.rafts[node].fail(ConfigError("the process is killed"))
        await self.services.stop(node)

    async def open(self, node, bank):
        """Start a node. Return the refusal if that fails."""
        try:
            await self.services.start(node, state_machine=bank.cls)
        except RaftError as error:
            return str(error)
        return ""

    async def until_serving(self, node, bank):
        """Wait until the other members know of a node's version. Return the refusal if the node stops instead."""
        raft = self.services.rafts[node]
        try:
            await raft.state_machine.note(-1)
        except RaftError:
            await until(lambda: node_of(raft).fatal)
            refusal = node_of(raft).fatal
            await self.services.stop(node)
            return refusal
        self.running[node] = bank
        return ""

    async def start(self, node, bank):
        return await self.open(node, bank) or await self.until_serving(node, bank)

    async def prepare(self, bank, *, takes_snapshots=True):
        """Return whether the version was accepted."""
        try:
            await prepare_deploy(self.app(), bank.cls)
        except Rejected as error:
            assert "keep the attribute under its name" in str(error) or "give the attribute a new name" in str(error)  # noqa: PT017
            return False
        for raft in self.services.rafts.values() if takes_snapshots else ():
            await raft.read(lambda _: None)
            await raft.trigger.snapshot(wait_s=DEADLINE_S)
        return True

    async def restart(self, node, bank):
        """Return whether the node has taken the version."""
        for _ in range(3):  # a call that was under way during the preparation can make the second attempt fail
            await self.stop(node)
            if not (refusal := await self.start(node, bank)):
                return True
            assert "with its previous version" in refusal or "with the version that retires it" in refusal
            assert "" == await self.start(node, self.running[node])
            if "and deploy again" not in refusal or not await self.prepare(bank):
                return False
        raise AssertionError(f"the advice does not help: {refusal}")

    async def deploy(self, bank, nodes=NODES):
        """Return whether these nodes have taken the version."""
        if self.chance.random() < 0.7 and not await self.prepare(bank, takes_snapshots=self.chance.random() < 0.7):
            return False
        for node in self.chance.sample(nodes, len(nodes)):
            if self.running[node] != bank and not await self.restart(node, bank):
                await prepare_deploy(self.app(), None)
                return False
        return True

    async def fail_power(self, bank):
        """Start all nodes with a version that was not prepared, and then with the previous one."""
        await self.write(1)
        for raft in self.services.rafts.values():
            raft.fail(ConfigError("the power fails"))
        await self.services.stop()
        await asyncio.gather(*(self.open(node, bank) for node in NODES))
        await self.services.stop()
        assert [""] * 3 == await asyncio.gather(*(self.start(node, self.running[node]) for node in NODES))

    async def change(self):
        old, new = self.running[1], await self.next_version()
        if new.fee != old.fee and self.chance.random() < 0.4:
            await self.fail_power(new)
        is_called_off = self.chance.random() < 0.2
        is_deployed = await self.deploy(new, NODES[:1] if is_called_off else NODES)
        assert is_deployed != (new.ledger != old.ledger), "exactly the renaming is refused"
        if is_deployed and (is_called_off or self.chance.random() < 0.3) and not await self.deploy(old):
            assert new.retired != old.retired, "only a retirement may keep a rollback from ending"
            assert await self.deploy(new)

    async def check(self):
        await self.write(self.chance.choice(NODES))
        assert 1 == len({*self.running.values()})
        last = next(self.keys)
        self.credits[last] = await self.app().deposit(last, 100)  # nothing pauses any longer
        promised, notes = {**self.credits}, {*self.notes}
        for node, raft in self.services.rafts.items():
            assert promised.items() <= (await raft.state_machine.credits()).items(), f"node {node} has changed a credit"
            assert notes <= await raft.state_machine.look(lambda bank: {*bank.notes})

    async def compare(self):
        async def digest(raft):
            return await raft.read(lambda bank: (bank.index, b"".join(bank.raft_content())))

        for _ in range(10):  # a call whose writer was cancelled may still arrive
            found = {*await asyncio.gather(*map(digest, self.services.rafts.values()))}
            if len({index for index, _ in found}) == 1:
                break
        assert 1 == len(found)


async def live(started, seed):
    first = Bank(heaps=("sizes",))
    team = Team(await started(3, machine=first.cls), seed, first)
    await team.write(1)
    writers = [asyncio.create_task(team.keep_writing(node)) for node in NODES]
    try:
        for _ in range(DEPLOYS):
            await team.change()
            await team.check()
    finally:
        for writer in writers:
            writer.cancel()
        await asyncio.wait(writers)
    assert all(writer.cancelled() for writer in writers)
    await team.compare()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(24))
@pytest.mark.sampled(2)
async def test_random_deploys_keep_the_acknowledged_data(started, seed, monkeypatch):
    monkeypatch.setattr(starting, "CATCH_UP_S", 1.0)
    await live(started, FIRST_SEED + seed)


@pytest.mark.slow
async def test_a_node_that_ignores_fingerprints_is_found(started, monkeypatch):
    monkeypatch.setattr(replaying, "runs_alike", lambda *_: True)
    team = Team(await started(3, machine=Bank().cls), 0, Bank())
    await team.write(1)
    for node in NODES:
        team.services.rafts[node].fail(ConfigError("the process is killed"))
        await team.services.stop(node)
        assert "" == await team.start(node, Bank(fee=5))
    with pytest.raises(AssertionError, match="has changed a credit"):
        await team.check()
