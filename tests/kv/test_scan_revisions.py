"""A scan names the revision that it has read."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import pytest

from raft_engine.kv import scan_revisions
from raft_engine.kv.commands import Delete, Put, encode_operations
from tests.kv.entries import entry, new_store


@pytest.mark.slow
def test_a_scan_beside_batches_has_the_keys_of_its_revision(eager_threads):
    store = new_store()

    def move_the_key() -> None:
        moves = [entry(n, encode_operations([Delete(b"%d" % (n - 1)), Put(b"%d" % n, b"")])) for n in range(1, 3001)]
        for start in range(0, len(moves), 10):
            store.apply(moves[start : start + 10])

    with ThreadPoolExecutor(1) as pool:
        moving = pool.submit(move_the_key)
        revision = None
        while revision != 3000:
            assert not moving.done() or moving.exception() is None
            with scan_revisions.collecting() as revisions:
                keys, _ = store.scan_keys(b"", b"", 10_000)
            (revision,) = revisions
            assert revision is None or keys == ([b"%d" % revision] if revision else [])
