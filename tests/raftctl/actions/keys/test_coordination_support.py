"""Watches, expiring keys and locks are refused with the reason where the cluster lacks them."""

from __future__ import annotations

from contextlib import closing

import httpx
import pytest

from raftctl.actions.keys.coordination_support import requiring_coordination
from raftctl.config.settings import Engine, Flags
from raftctl.errors import CtlError, ExitCode
from raftctl.session import Session
from tests.raftctl.fake_cluster import problem


def write(**flags) -> None:
    with closing(Session(Flags(**flags))) as session:
        session.command = "kv put"
        with requiring_coordination(session, "kv put --ttl"):
            session.client.kv_put(b"k", b"v", revision=None, create=False, request_id="1")


def refusal(**flags) -> str:
    with pytest.raises(CtlError) as caught:
        write(**flags)
    assert caught.value.exit_code is ExitCode.REFUSED
    return caught.value.message


def test_a_node_that_is_down_refuses_nothing(raftctl, cluster):
    cluster.down[3] = httpx.ConnectError("refused")
    write()
    assert b"k" in cluster.keys


def test_etcd_is_refused(raftctl, cluster):
    assert refusal(engine=Engine.ETCD) == "kv put --ttl does not work on etcd"


def test_a_cluster_without_the_store_is_refused(raftctl, cluster):
    cluster.answers("/v1/kv/k", *[problem(501, "not_supported")] * 3, method="PUT")
    assert "key-value store" in refusal()


def test_other_errors_stay_as_they_are(raftctl, cluster):
    cluster.answers("/v1/kv/k", problem(412, "precondition_failed"), method="PUT")
    with pytest.raises(CtlError) as caught:
        write()
    assert caught.value.code == "precondition_failed"
