"""The last release has other hashes. In a mixed cluster, its digests are not comparable, and never different."""

from __future__ import annotations

import json

import pytest

from raftctl.runbook.steps.source_check import PREPARED_FROM_BYTES
from tests.acceptance.cluster import ROOT, wait_until
from tests.acceptance.releases import LAST_RELEASE, RELEASED, old_raftctl, source_of

pytestmark = pytest.mark.full
LONE = 1
"""The node that is alone in its version."""


class Mixed:
    """Three voters that scrub often, and both versions of raftctl."""

    def __init__(self, cluster, released, machine, lone_version):
        self.cluster, self.released = cluster, released
        for node in cluster:
            node.source = ROOT if (node.node_id == LONE) == (lone_version == "new") else released
            node.extra = "[storage]\nscrub_interval_s = 2\n"
            if machine != "store":
                node.extra += f'[state_machine]\nclass = "{machine}"\n'
            cluster.write_config(node)
        cluster.begin()
        if machine == "store":
            for number in range(9):  # enough for an early copy
                cluster.put(f"k{number}", bytes(PREPARED_FROM_BYTES // 8))
        cluster.settled()
        self.run("new", "snapshot --all")
        self.run("new", "purge-log --all --upto snapshot --yes")

    def run(self, version, line, code=0):
        """Return the JSON document of a command."""
        words = [*line.split(), "-o", "json"]
        if version == "new":
            ran = self.cluster.raftctl(*words, code=code)
            return ran.document if ran.stdout else ran.error
        return json.loads(old_raftctl(self.cluster, self.released, *words, code=code))

    def rejoin(self, version, node, *, leader, code):
        self.cluster.healthy()
        self.run("new", f"trigger transfer-leader --to {leader} --yes")
        return self.run(version, f"rejoin-node {node} --yes --confirm {self.cluster.name}", code)

    def assert_scrubbed_without_alarms(self):
        for node in self.cluster:
            others = [2, 3] if node.node_id == LONE else [LONE]
            wait_until(lambda node=node, others=others: _not_comparable(node) == others, "a scrub")
            assert not [alarm for alarm in node.status()["alarms"] if alarm["code"].startswith("state_")]
            assert "differs" not in node.log.read_text("utf-8")


def _not_comparable(node):
    return (node.status()["scrub"] or {}).get("not_comparable")


@pytest.mark.parametrize(("machine", "lone_version"), [("store", "new"), ("store", "old"), ("Shared", "new")])
def test_two_versions_are_compared_and_rebuilt_without_an_alarm(make_cluster, tmp_path, machine, lone_version):
    mixed = Mixed(make_cluster(), source_of(RELEASED[LAST_RELEASE], tmp_path), machine, lone_version)
    mixed.assert_scrubbed_without_alarms()

    refusal = mixed.rejoin("new", 2, leader=LONE, code=5)
    assert refusal["rule_ids"] == ["source-agrees"]
    assert "transfer-leader --to 3" in refusal["hint"]

    for version in ("new", "old"):
        compared = mixed.run(version, "verify digest", code=10)["data"]
        assert (compared["differing"], compared["not_comparable"]) == ([], [LONE])

        with_target_as_witness = mixed.rejoin(version, 3, leader=2, code=0)["data"]
        assert with_target_as_witness["source_check"]["verdict"] == "ok"

        across_versions = mixed.rejoin(version, LONE, leader=2, code=10 if version == "new" else 0)
        assert (across_versions["data"]["proof"]["comparable"], across_versions["data"]["evidence"]) == (False, "digest")
        assert "faulty" not in json.dumps(across_versions)
        mixed.assert_scrubbed_without_alarms()
    assert ("different hashes" in mixed.cluster[LONE].log.read_text("utf-8")) == (machine == "store"), "no early copy"
