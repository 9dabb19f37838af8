"""A look-up outlives its attempt, and the last answer serves while the next one is pending."""

from __future__ import annotations

import math
import socket
import subprocess
import sys
import threading

import pytest

from raft_engine.common.net import lookups
from raft_engine.common.net.lookups import SlowLookupError, addresses_of, awaited_addresses_of
from tests.names import NO_NAME_SERVER, NO_SUCH_NAME
from tests.polling import DEADLINE_S, wait_until

OLD, NEW = ["192.0.2.1"], ["192.0.2.2"]


@pytest.fixture
def known(resolver, monkeypatch):
    """The resolver, after it has answered for `db.test`. Callers wait for each further look-up."""
    monkeypatch.setattr(lookups, "FRESH_S", DEADLINE_S)
    resolver.answers["db.test"] = OLD
    assert OLD == addresses_of("db.test", math.inf)
    return resolver


def test_a_late_answer_serves_the_next_attempt(resolver):
    resolver.answers["db.test"] = OLD
    resolver.go_silent()
    with pytest.raises(SlowLookupError, match=r"db\.test"):
        addresses_of("db.test", 0)
    resolver.answer()
    wait_until(lambda: not lookups._name("db.test").is_new)
    resolver.go_silent()
    assert OLD == addresses_of("db.test", 0)


def test_a_silent_resolver_gets_one_thread_for_a_name(known):
    known.go_silent()
    before = set(threading.enumerate())
    assert [OLD] * 20 == [addresses_of("db.test", 0) for _ in range(20)]
    assert 1 == len(set(threading.enumerate()) - before)


def test_a_quick_answer_replaces_the_last_one_at_once(known):
    known.answers["db.test"] = NEW
    assert NEW == addresses_of("db.test", DEADLINE_S)


@pytest.mark.parametrize("error", [NO_NAME_SERVER, NO_SUCH_NAME, [], OSError("Too many open files")], ids=str)
def test_only_a_new_address_replaces_the_last_answer(known, error):
    known.answers["db.test"] = error
    assert OLD == addresses_of("db.test", DEADLINE_S)
    known.answers["db.test"] = NEW
    assert NEW == addresses_of("db.test", DEADLINE_S)


def test_the_families_alternate(resolver):
    resolver.answers["db.test"] = ["2001:db8::1", "2001:db8::2", "2001:db8::2", *OLD]
    assert ["2001:db8::1", *OLD, "2001:db8::2"] == addresses_of("db.test", DEADLINE_S)


def test_a_name_that_cannot_be_encoded_is_unknown():
    with pytest.raises(socket.gaierror):
        addresses_of("a..b", DEADLINE_S)


async def test_without_threads_only_a_blocking_caller_looks_up(resolver, monkeypatch):
    def refuse(_thread):
        raise RuntimeError("can't start new thread")

    resolver.answers["db.test"] = OLD
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", refuse)
        with pytest.raises(OSError, match="new thread"):
            await awaited_addresses_of("db.test", DEADLINE_S)
        assert OLD == addresses_of("db.test", DEADLINE_S)
        assert OLD == await awaited_addresses_of("db.test", DEADLINE_S)


@pytest.mark.slow
def test_a_look_up_that_never_ends_holds_up_neither_a_child_nor_the_exit():
    program = """
import asyncio, contextlib, os, socket, threading
from raft_engine.common.net.lookups import SlowLookupError, addresses_of, awaited_addresses_of

system, parent = socket.getaddrinfo, os.getpid()
socket.getaddrinfo = lambda *_: threading.Event().wait() if os.getpid() == parent else system("192.0.2.1", 0)
with contextlib.suppress(SlowLookupError):
    asyncio.run(awaited_addresses_of("db.test", 0.01))
if os.fork():
    os.wait()
else:
    print(*addresses_of("db.test", 60))
"""
    assert "192.0.2.1\n" == subprocess.check_output([sys.executable, "-c", program], text=True, timeout=DEADLINE_S)
