"""Which commands count as growth of the store."""

from __future__ import annotations

import pytest

from raft_engine.common.ttl_keys import FLAG_KEY, record_key
from raft_engine.kv.commands import Check, Condition, Delete, Put, decode_command, encode_operations, encode_put
from raft_engine.kv.expiry import encode_expiring_put, encode_renewal
from raft_engine.kv.growth import Growth, adds_record, growth_of
from raft_engine.kv.memory_store import MemoryStore

CASES = {
    "put": (encode_put(b"k", b""), Growth.LASTING),
    "deletion": (encode_operations([Check(b"k", 1), Delete(b"k")]), Growth.NONE),
    "put behind a deletion": (encode_operations([Delete(b"k"), Put(b"l", b"")]), Growth.LASTING),
    "raftctl's record": (encode_put(b"raftctl/lock", b"{}"), Growth.NONE),
    "put behind such a record": (encode_operations([Put(b"raftctl/lock", b""), Put(b"k", b"")]), Growth.LASTING),
    "another key below raftctl/": (encode_put(b"raftctl/x", b""), Growth.LASTING),
    "small with ttl": (encode_expiring_put(bytes(1024), bytes(4096), 1000), Growth.EXPIRING),
    "lock": (encode_expiring_put(bytes(1024), bytes(512), 1000, Condition(absent=True)), Growth.LOCKING),
    "tiny with ttl": (encode_expiring_put(b"k", b"", 1000), Growth.EXPIRING),
    "tiny replacement with ttl": (encode_expiring_put(b"k", b"", 1000, Condition(1)), Growth.EXPIRING),
    "small creation with ttl": (encode_expiring_put(b"k", bytes(513), 1000, Condition(absent=True)), Growth.EXPIRING),
    "large with ttl": (encode_expiring_put(b"k", bytes(4097), 1000), Growth.LASTING),
    "renewal": (encode_renewal(b"k", 1, 1000), Growth.RENEWAL),
}


@pytest.mark.parametrize(("data", "growth"), CASES.values(), ids=CASES)
def test_growth(data, growth):
    assert growth_of(decode_command(data)) is growth


def test_a_record_for_an_absent_key_is_no_renewal():
    forged = encode_operations([Check(b"k", None), Put(record_key(b"k"), bytes(4096)), Put(FLAG_KEY, b"")])
    assert adds_record(decode_command(forged), MemoryStore())
