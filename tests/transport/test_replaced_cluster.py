"""Answers of a new cluster's members to nodes of the cluster that it has replaced:
raft_engine/transport/replaced_cluster.py.
"""

from __future__ import annotations

import asyncio

import pytest

from raft_engine.transport.handshake import Refused
from raft_engine.transport.replaced_cluster import Succession
from raft_engine.transport.rollback_detection import Boots
from raft_engine.transport.tcp import TcpTransport
from raft_engine.types.ids import Boot
from raft_engine.types.replaced import BOOTS_MAX, REPLACED_MAX, KnownBoot, ReplacedCluster, merged
from tests.messages import mentions
from tests.transport.peers import CLUSTER, address, peer

OLD_ID, NEW_ID = "a" * 32, "b" * 32
RETURNED = peer(2)
LAST_KNOWN = Boot(3, "third")
REPLACED = (ReplacedCluster(OLD_ID, (KnownBoot(*RETURNED, LAST_KNOWN),)),)


class Observer:
    """A `Succession` of one node, and the calls of its callbacks."""

    def __init__(self, cluster_id: str, replaces=()) -> None:
        self.superseded: asyncio.Queue = asyncio.Queue()
        self.learned: asyncio.Queue = asyncio.Queue()
        self.succession = Succession(
            lambda: cluster_id,
            lambda: replaces,
            lambda *what: self.learned.put_nowait(what),
            lambda *what: self.superseded.put_nowait(what),
        )


@pytest.fixture
def transport(start):
    async def start_one(cluster_id: str, me, observer: Observer, boots=()) -> TcpTransport:
        made, _ = await start(me, cluster_id=cluster_id, boots=Boots(lambda: boots), succession=observer.succession)
        return made

    return start_one


async def meet(transport, lineage) -> tuple[Observer, Observer]:
    """A node of the old cluster dials the address at which a member of the new one is now; return
    the observers of both.
    """
    new, old = Observer(NEW_ID, REPLACED), Observer(OLD_ID)
    there = await transport(NEW_ID, peer(1, incarnation=7), new)
    here = await transport(OLD_ID, RETURNED, old, lineage)
    here.set_peers({peer(1): address(there.listening_on)})
    async with asyncio.timeout(120):
        while not old.succession.rivals and old.superseded.empty():  # noqa: ASYNC110 (an alarm has no event)
            await asyncio.sleep(0.01)
    return new, old


async def test_a_node_started_after_it_was_given_up_is_ordered_to_end(transport):
    new, old = await meet(transport, (Boot(4, "fourth"), LAST_KNOWN))
    cluster_id, why = old.superseded.get_nowait()
    assert cluster_id == NEW_ID
    assert mentions(why, OLD_ID, "given up")
    assert not new.succession.rivals
    assert not old.succession.rivals


async def test_a_node_that_never_ended_goes_on_and_both_sides_know(transport):
    new, old = await meet(transport, (LAST_KNOWN, Boot(2, "second")))
    assert old.superseded.empty()
    assert "never stopped" in new.succession.rivals[RETURNED]
    assert "both run" in old.succession.rivals[peer(1)]


async def test_a_node_logs_its_identity_before_it_listens(transport):
    new, old = Observer(NEW_ID, REPLACED), Observer(OLD_ID)
    there = await transport(NEW_ID, peer(1, incarnation=7), new)
    starting = TcpTransport(CLUSTER, OLD_ID, RETURNED, "127.0.0.1:0", succession=old.succession)
    unreachable = address("127.0.0.1:1").raft
    await starting.introduce({peer(1): there.listening_on, peer(3): unreachable}, 5.0)
    assert old.superseded.get_nowait()[0] == NEW_ID


async def test_members_of_one_cluster_learn_from_each_other(transport):
    one, other = Observer(NEW_ID, REPLACED), Observer(NEW_ID)
    there, here = await transport(NEW_ID, peer(1), one), await transport(NEW_ID, peer(3), other)
    here.set_peers({peer(1): address(there.listening_on)})
    async with asyncio.timeout(120):
        assert (NEW_ID, REPLACED) == await other.learned.get()
    assert one.learned.empty()


def test_a_node_of_an_unrelated_cluster_is_only_refused():
    observer = Observer(NEW_ID, REPLACED)
    observer.succession.refused(peer(1), Refused("it belongs to another cluster"))
    assert observer.superseded.empty()
    assert not observer.succession.rivals


@pytest.mark.parametrize("turned", [False, True])
def test_what_two_members_know_becomes_one(turned):
    later = (ReplacedCluster(OLD_ID, (KnownBoot(*RETURNED, Boot(5, "fifth")), KnownBoot(*peer(3), Boot(1, "x")))),)
    mine, theirs = (later, REPLACED) if turned else (REPLACED, later)
    (together,) = merged(mine, theirs)
    assert {known.peer: known.boot.number for known in together.boots} == {RETURNED: 5, peer(3): 1}


def test_what_is_known_stays_small():
    many = tuple(ReplacedCluster(f"{number:032x}") for number in range(REPLACED_MAX + 5))
    assert merged((), many) == many[5:]
    crowd = ReplacedCluster(OLD_ID, tuple(KnownBoot(*peer(number), LAST_KNOWN) for number in range(1, 200)))
    assert len(merged((crowd,), (crowd,))[0].boots) == BOOTS_MAX
