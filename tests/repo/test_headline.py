"""Do the README and its plot compare with etcd at its best?"""

from __future__ import annotations

import pytest

from scripts.generate_performance import Row


@pytest.mark.parametrize(
    ("ratios", "peer", "interface"),
    [({"best etcd": 4.6, "best etcd gRPC": 3.3}, "best etcd gRPC", "gRPC"), ({"best etcd": 4.6}, "best etcd", "gateway")],
)
def test_a_rate_is_compared_with_grpc_or_names_the_gateway(ratios, peer, interface):
    row = Row({"name": "PUT/s over HTTP, 64 connections", "ratios": ratios, "goal_is_at_most": False})
    assert (row.best_peer, row.interface) == (peer, interface)
