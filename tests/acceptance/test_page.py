"""The page of a node, in a real browser, while nodes end and return."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.acceptance.cluster import Cluster
from tests.browser import chromium

pytestmark = pytest.mark.full


def test_the_page_follows_a_killed_leader_and_a_rejoin(cluster: Cluster, tmp_path: Path):
    leader = cluster.leader()
    asked = cluster.followers()[0]
    with chromium(tmp_path / "chromium") as browser:
        browser.open(asked.url + "/")
        browser.shows("ok: ", f"node {leader.node_id} leads", "3 of 3 voters up")
        leader.kill()
        browser.shows("degraded: ", "2 of 3 voters up; tolerates no failure", f"node {leader.node_id}: does not answer")
        leader.start()
        browser.shows("ok: ", "3 of 3 voters up")
        wiped = cluster.followers()[0].node_id
        browser.open(cluster.leader().url + "/")
        browser.shows("ok: ", "3 of 3 voters up")
        cluster.raftctl("rejoin-node", str(wiped), "--yes", "--confirm", "demo")
        browser.shows(f"node {wiped} may rejoin with less data, once", "ok: ", "3 of 3 voters up")
        assert browser.errors() == []
