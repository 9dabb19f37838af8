"""Do the README and the manual show the published rows, and compare with etcd at its best?"""

from __future__ import annotations

import json

import pytest

from scripts import generate_performance
from scripts.generate_performance import PAGE, PUBLISHED, Row


@pytest.mark.parametrize(
    ("ratios", "peer", "interface"),
    [({"best etcd": 4.6, "best etcd gRPC": 3.3}, "best etcd gRPC", "gRPC"), ({"best etcd": 4.6}, "best etcd", "gateway")],
)
def test_a_rate_is_compared_with_grpc_or_names_the_gateway(ratios, peer, interface):
    row = Row({"name": "PUT/s over HTTP, 64 connections", "ratios": ratios, "goal_is_at_most": False})
    assert (row.best_peer, row.interface) == (peer, interface)


def page_with(row, tmp_path, monkeypatch):
    """Return the manual's page after `row` has been published."""
    run = json.loads(PUBLISHED.read_text("utf-8"))
    run["rows"].append({"goal_is_at_most": True, "ratios": {}} | row)
    (tmp_path / "run.json").write_text(json.dumps(run))
    monkeypatch.setattr(generate_performance, "PUBLISHED", tmp_path / "run.json")
    return generate_performance.pages()[PAGE]


def test_the_lost_puts_of_a_transfer_are_shown_for_both_systems(tmp_path, monkeypatch):
    name = "planned transfer of leadership: puts that failed or got no answer"
    row = {"name": name, "unit": "puts", "samples": {"ours": [0], "best etcd": [7]}}
    assert " transfers | 0 | 7 |" in page_with(row, tmp_path, monkeypatch)


def test_a_rejoin_is_shown_beside_etcd_and_the_earlier_version(tmp_path, monkeypatch):
    row = {
        "name": "262,144 keys of 4,096 bytes: rejoin, without failure tolerance",
        "unit": "ms",
        "samples": {"ours": [500], "abc": [10_000], "etcd 3.5": [5000]},
        "ratios": {"abc": 0.05, "etcd 3.5": 0.1},
        "notes": ["abc: version 0.6.0"],
    }
    page = page_with(row, tmp_path, monkeypatch)
    assert "| ÷ etcd | 0.6.0 | ÷ 0.6.0 |" in page
    assert "| without failure tolerance | 500 ms | 5 s | 0.10 | 10 s | 0.05 |" in page
