"""A copied directory that was wiped has no log that names the voters."""

from __future__ import annotations

from contextlib import closing
from types import SimpleNamespace

import msgspec
import pytest

from raft_engine.lifecycle.copied_directory import CopiedDirectory
from raft_engine.lifecycle.known_starts import KnownStarts
from raft_engine.storage.identity import Copied
from raft_engine.testing.storage_cases.given import log_id
from raft_engine.transport.address_book import AddressBook
from raft_engine.types.bootstrap import Recollection
from raft_engine.types.ids import Boot, PeerId
from raft_engine.types.membership import EMPTY_MEMBERSHIP, NodeAddress, StoredMembership, uniform
from raft_engine.types.metrics import RaftMetrics, ServerState
from raft_engine.types.vote import Vote
from tests.storage.data_dirs import started


@pytest.mark.parametrize("is_initial", [True, False], ids=["the other initial members were replaced", "it joined later"])
async def test_the_copy_is_confirmed_by_the_present_voters(tmp_path, is_initial):
    with closing(started(tmp_path / "n1")) as data_dir:
        data_dir.name_boot("now")
        me = PeerId(1, data_dir.identity.incarnation)
        others = {"n2:1": PeerId(2, "b" * 32), "n4:1": PeerId(4, "d" * 32)}
        initial = uniform([me, PeerId(2, "a" * 32)], {1: NodeAddress("n1:1", ""), 2: NodeAddress("n2:1", "")})
        initial = initial if is_initial else EMPTY_MEMBERSHIP
        data_dir.save_identity(msgspec.structs.replace(data_dir.identity, copied=Copied.RUNNING, membership=initial))
        addresses = {peer: address for address, peer in others.items()}
        data_dir.keep_known_boots(dict.fromkeys(addresses, Boot(1, "x")), addresses, {})
        nodes = {node_id: NodeAddress(f"n{node_id}:1", "") for node_id in (1, 2, 4)}
        voters = StoredMembership(log_id(2, 9), uniform([me, *others.values()], nodes))
        answer = Recollection(
            vote=Vote(2, 2, committed=True),
            last=log_id(2, 20),
            committed_membership=voters,
            membership=voters,
            known=data_dir.identity.boots[0],
        )

        async def ask(address, _request):
            node_id, incarnation = others.get(address, (0, ""))
            return SimpleNamespace(node_id=node_id, incarnation=incarnation, recollection=answer)

        confirmed = []

        async def confirm_copy(hard_state):
            confirmed.append(hard_state.recovery.until)

        seen = RaftMetrics(me, ServerState.LEARNER, 1, Vote(1, 2, committed=True))
        copy = CopiedDirectory(data_dir, KnownStarts(data_dir, None).boots, ask, AddressBook())
        await copy.confirm(SimpleNamespace(metrics=lambda: seen, confirm_copy=confirm_copy))
        assert (confirmed, copy.excluded) == ([log_id(2, 20)], "")
