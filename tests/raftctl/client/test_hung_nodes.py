"""How often a command waits until its request to a hung follower times out."""

from __future__ import annotations

import sys
import threading

import httpx
import pytest

from raftctl.client import parallel
from raftctl.commands.observe import doctor
from tests.polling import DEADLINE_S
from tests.raftctl.fake_cluster import node_of

pytestmark = pytest.mark.slow


@pytest.fixture
def hang(cluster, threads, monkeypatch):
    """Return a function that lets node 3 hang, after some requests that time out at once.

    The list that it returns gets each later request that times out before the test ends, so that a command must have awaited it.
    """
    monkeypatch.setattr(parallel, "ALONE_S", 0.1)
    monkeypatch.setattr(doctor, "_POLL_AGAIN_S", 0.0)
    has_ended = threading.Event()

    def begin(timeouts):
        asked, awaited = [], []

        def hold(request):
            if node_of(request) == 3:
                asked.append(request)
                if len(asked) > timeouts and not has_ended.wait(DEADLINE_S):
                    awaited.append(request)
                raise httpx.ReadTimeout("paused")

        cluster.hooks.append(hold)
        return awaited

    yield begin
    has_ended.set()


def test_doctor_waits_once_and_reports_that_timeout(raftctl, hang):
    awaited = hang(timeouts=1)
    found = raftctl("doctor -o json", code=10).data["findings"]
    assert awaited == []
    assert any(one["node"] == 3 and "no answer in 1 s" in one["evidence"] for one in found)


def test_doctor_notices_a_node_that_answers_its_second_poll(cluster, raftctl, monkeypatch):
    monkeypatch.setattr(doctor, "_POLL_AGAIN_S", 0.0)
    cluster.answers("/v1/status", httpx.ReadTimeout("paused"), method="GET", node=3)
    raftctl("doctor")


@pytest.mark.skipif(sys.platform != "linux", reason="lock works only on Linux")
def test_lock_does_not_wait(cluster, raftctl, hang):
    awaited = hang(timeouts=0)
    cluster.keys[b"k"] = (b"held", 7)
    raftctl("lock k --timeout 0 -- true", code=6)
    assert awaited == []
