"""Which certificates keep a member of etcd from returning."""

from __future__ import annotations

from unittest import mock

import msgspec
import pytest

from raft_engine.common.certificates import Certificate
from raftctl.actions.etcd.certificates import can_return
from raftctl.checks.etcd.certificates import Listener, certificates_valid
from raftctl.client.etcd.messages import Member
from raftctl.client.transport import NotSentError

NOW = 1000.0
GOOD = Certificate("CN=m1", "CN=ca", ("m1.etcd",), ("10.0.0.1", "::1"), 0.0, NOW + 1, (), False, "")
OF_AUTO_TLS = {"subject": "O=etcd", "issuer": "O=etcd", "not_after": NOW - 1}


@pytest.mark.parametrize(
    ("use", "host", "changes", "verdict"),
    [
        ("peer", "10.0.0.1", {}, "ok"),
        ("peer", "[0:0::1]", {}, "ok"),
        ("peer", "M1.etcd.", {}, "ok"),
        ("peer", "m2.etcd", {"hosts": ("*.etcd",)}, "ok"),
        ("peer", "m2.etcd", {"hosts": (), "addresses": ()}, "ok"),
        ("peer", "10.0.0.2", OF_AUTO_TLS, "ok"),
        ("server", "10.0.0.1", OF_AUTO_TLS, "fail"),
        ("peer", "10.0.0.1", {"not_after": NOW - 1}, "fail"),
        ("peer", "10.0.0.2", {}, "fail"),
        ("server", "m2.etcd", {}, "fail"),
    ],
)
def test_a_certificate_is_judged_as_etcd_would(use, host, changes, verdict):
    presented = {Listener(1, use, f"https://{host}:2380"): msgspec.structs.replace(GOOD, **changes)}
    assert certificates_valid(presented, NOW).verdict == verdict


@pytest.mark.parametrize(
    ("stopped", "count", "asked"), [(1, 1, ["c1"]), (1, 3, ["c1", "p1", "p2"]), (3, 3, ["c3", "p1", "p2", "p3"])]
)
def test_only_needed_certificates_are_asked_for_and_an_unreadable_one_passes(stopped, count, asked):
    members = {node: Member(node, peer_urls=(f"https://p{node}",), is_learner=node == 3) for node in range(1, count + 1)}
    with mock.patch("raftctl.actions.etcd.certificates.presented", side_effect=NotSentError("refused")) as presented:
        assert can_return(mock.Mock(), {stopped: f"https://c{stopped}"}, members).verdict == "ok"
    assert sorted(call.args[0].removeprefix("https://") for call in presented.call_args_list) == asked
