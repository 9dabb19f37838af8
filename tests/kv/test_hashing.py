"""The hash that is computed in a second thread."""

from __future__ import annotations

import hashlib
import random
from contextlib import closing
from threading import Thread
from types import SimpleNamespace

import pytest

from raft_engine.kv import hashing


@pytest.fixture(autouse=True)
def kind() -> None:
    """No store is needed."""


@pytest.mark.parametrize("has_threads", [True, False])
def test_blocks_are_hashed_in_order_while_clients_come_and_go(monkeypatch, has_threads):
    def refuse(_thread):
        raise RuntimeError("can't start new thread")

    dice, pacer = random.Random(1), SimpleNamespace(factor=0)
    monkeypatch.setattr(hashing, "THREAD_FROM_BYTES", 10_000)
    if not has_threads:
        monkeypatch.setattr(Thread, "start", refuse)
    blocks = [dice.randbytes(dice.randrange(8000)) for _ in range(200)]
    with closing(hashing.OverlappedHash(pacer)) as digest:
        for block in blocks:
            pacer.factor = dice.random() < 0.1
            digest.update(block)
        assert digest.hexdigest() == hashlib.sha256(b"".join(blocks)).hexdigest()


@pytest.mark.parametrize(("factor", "has_second_thread"), [(0, True), (1, False)])
def test_a_read_that_pauses_for_clients_takes_no_second_thread_from_them(monkeypatch, factor, has_second_thread):
    monkeypatch.setattr(hashing, "THREAD_FROM_BYTES", 0)
    with closing(hashing.OverlappedHash(SimpleNamespace(factor=factor))) as digest:
        digest.update(b"block")
        assert bool(digest._waiting) == has_second_thread
