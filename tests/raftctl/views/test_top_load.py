"""top: the load by credential."""

from __future__ import annotations

import httpx
import pytest

from raftctl.client.cluster_client import HttpClusterClient
from raftctl.client.http import Http
from raftctl.cluster.client_load import LoadMeter
from raftctl.views.dashboard import lines
from raftctl.views.samples import Sampler
from tests.raftctl.fake_cluster import REFUSED, url

OTHER_METRICS = b"raft_kv_polls 7\n"


def metrics(**counts):
    """Return a node's metrics, in which each name has n polls, n reads, 2n writes and n KiB written."""
    factors = {"polls": 1, "reads_total": 1, "writes_total": 2, "written_bytes_total": 1024}
    series = [
        f'raft_client_{kind}{{credential="{name}"}} {count * factor}'
        for kind, factor in factors.items()
        for name, count in counts.items()
    ]
    return "\n".join(["# TYPE raft_client_polls gauge", *series]).encode()


@pytest.fixture
def observe(cluster):
    return HttpClusterClient(Http(request_timeout_s=5.0), [url(node) for node in (1, 2, 3)]).observe


def screen(observed, by_node, events=(), height=24):
    meter, sampler = LoadMeter(), Sampler()
    meter.take(0.0, observed, dict.fromkeys(by_node, metrics()))
    sample = sampler.take(2.0, observed, meter.take(2.0, observed, by_node))
    return [text for text, _ in lines(sample, sampler, events, width=80, height=height, unicode=True)]


def test_the_table_sums_the_nodes_and_begins_with_the_busiest(observe):
    shown = screen(observe(), {1: metrics(a=6, b=4), 2: metrics(b=4), 3: metrics()})
    assert [" ".join(line.split()) for line in shown[-2:]] == ["b 4 8 4.0 KiB 8.0 KiB 8", "a 3 6 3.0 KiB 6.0 KiB 6"]


def test_a_node_that_returns_or_restarts_causes_no_spike(cluster, observe):
    meter = LoadMeter()
    meter.take(0.0, observe(), {1: metrics(a=10), 2: metrics(a=10)})
    cluster.nodes[2]["boot_count"] += 1
    [load] = meter.take(1.0, observe(), {1: metrics(a=15), 2: metrics(a=100), 3: metrics(a=9000)}).credentials
    assert (load.reads_per_s, load.reads) == (5, 9115)


def test_many_long_names_leave_room_for_numbers_and_events(observe):
    many = metrics(**{f"\x1b[2J{number}{'x' * 100}": 22_222 for number in range(50)})
    shown = screen(observe(), {1: many}, ["the latest event"])
    rows = [line for line in shown if line.endswith("22,222")]
    assert len(rows) == 9
    assert shown[-5].startswith("and 41 more")
    assert "nodes 2 and 3" in shown[-4]
    assert shown[-1] == "  the latest event"
    assert "\x1b" not in "".join(shown)


@pytest.mark.parametrize("other", [httpx.Response(200, content=OTHER_METRICS), httpx.Response(403), REFUSED])
def test_json_names_the_nodes_that_are_not_counted(cluster, raftctl, other):
    cluster.answers("/metrics", httpx.Response(200, content=metrics(a=1)), method="GET", node=1)
    cluster.answers("/metrics", other, method="GET", node=2)
    cluster.down[3] = REFUSED
    rates = dict.fromkeys(("reads_per_s", "writes_per_s", "written_bytes_per_s"))
    assert raftctl("top --count 1 -o json").data["load"] == {
        "credentials": [{"name": "a", "reads": 1, "writes": 2, "written_bytes": 1024, "polls": 1, **rates}],
        "missing_nodes": [2, 3],
        "refused_writes": 0,
    }


def test_refused_writes_are_summed_over_the_nodes(cluster, observe, raftctl):
    refusing = metrics(a=1) + b"\nraft_kv_refused_writes_total 4\n"
    assert screen(observe(), {1: refusing, 2: refusing, 3: metrics()})[-1].startswith("8 writes refused")
    cluster.answers("/metrics", httpx.Response(200, content=refusing), method="GET", node=1)
    assert "4 writes refused" in raftctl("top --count 1").out


def test_the_load_is_unknown_without_its_series(observe):
    assert LoadMeter().take(0.0, observe(), dict.fromkeys((1, 2, 3), OTHER_METRICS)) is None


def test_a_pipe_gets_only_the_active_credentials(cluster, raftctl):
    cluster.answers("/metrics", httpx.Response(200, content=metrics(billing=3, idle=0)), method="GET", node=1)
    [line] = raftctl("top --count 1").out.splitlines()
    assert ("billing" in line, "3 polls" in line, "idle" in line) == (True, True, False)
