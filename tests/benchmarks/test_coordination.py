"""The rows of watches and expiring keys: the measurements run on both systems, and refuse wrong results."""

from __future__ import annotations

import math
import sys
from pathlib import Path
from unittest.mock import AsyncMock, MagicMock

import pytest

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "benchmarks"))

import coordination_memory
import coordination_rows
from coordination_clients import Change
from coordination_rows import (
    MassExpiry,
    arrivals,
    deliveries_s,
    expire_together,
    finish,
    lateness_s,
    note_deletions,
    puts_beside_watchers,
    writing_process,
)
from rows import Options, trees_since
from systems import BenchError, Etcd, Ours, newest_etcd

from scripts import published_results


@pytest.fixture(params=["ours", "etcd"])
def system(request, tmp_path, monkeypatch):
    etcds = list(newest_etcd().values())
    if request.param == "etcd" and not etcds:
        pytest.skip("etcd is not installed")
    monkeypatch.setattr("systems.WORK", tmp_path)
    with Etcd(etcds[0]) if request.param == "etcd" else Ours((100, 2000)) as running:
        yield running


@pytest.mark.full
def test_each_measurement_sees_its_changes(system, monkeypatch):
    for generator in ("wrk", "h2load"):
        monkeypatch.setattr(coordination_rows, generator, lambda *_: "the load")
    with writing_process() as writer:
        assert [len(finish(deliveries_s(system, writer, offset, 5, 0))) for offset in range(3)] == [5, 5, 5]
    assert finish(puts_beside_watchers(system, 12, 0)) == "the load"
    assert len(finish(lateness_s(system, 2))) == 2
    assert finish(expire_together(system, 50, 600)).gone == 50
    assert system.term() > 0


@pytest.mark.full
@pytest.mark.parametrize("tls", ["none", "all"])
def test_a_crowd_of_watchers_meets_its_goal_of_memory(tmp_path, monkeypatch, tls):
    monkeypatch.setattr("systems.WORK", tmp_path)
    monkeypatch.setattr(coordination_rows, "Ours", lambda tls, **_: Ours(nodes=1, tls=tls))
    memory, _ = coordination_rows.watcher_memory(Options(1, 1, 1, tls, crowds=[(100, 64)]))
    assert 0 < memory.ratio("64 MiB") <= 1


@pytest.mark.full
def test_a_crowd_leaves_no_connection_open_if_the_node_is_slow_to_close(tmp_path, monkeypatch):
    monkeypatch.setattr("systems.WORK", tmp_path)
    follow = coordination_memory._follow
    sockets = []

    async def follow_and_freeze(watcher, after):
        await follow(watcher, after)
        sockets.append(watcher.transport.get_extra_info("socket"))
        watcher.transport._ssl_protocol._transport.pause_reading()  # the node's close_notify does not arrive

    monkeypatch.setattr(coordination_memory, "_follow", follow_and_freeze)
    with Ours(nodes=1, tls="all") as system:
        finish(coordination_memory.growth_mib(system, 2))
    assert [one.fileno() for one in sockets] == [-1, -1]


async def replying(*replies):
    for changes in replies:
        yield changes


async def test_a_change_that_is_missing_ends_the_measurement():
    with pytest.raises(BenchError, match="instead of"):
        await arrivals(replying([Change("a", is_deletion=False)], [Change("c", is_deletion=False)]), ["a", "b", "c"])


async def test_only_deletions_count_as_expired_keys():
    replies = replying([Change("a", is_deletion=False)], [], [Change("b", is_deletion=True)])
    gone_at = {}
    await note_deletions(replies, {"a": 0, "b": 0}, gone_at, 1)
    assert list(gone_at) == ["b"]


async def test_a_key_that_expires_early_ends_the_measurement():
    with pytest.raises(BenchError, match="early"):
        await note_deletions(replying([Change("a", is_deletion=True)]), {"a": math.inf}, {}, 1)


def mass_expiry_rows(monkeypatch, ours, etcd):
    """Return the rows for systems that have deleted so many of 100 keys."""
    clusters = {name: MagicMock(**{"__enter__.return_value.term.return_value": 2}) for name in ("ours", "etcd 3.5")}
    seen = [MassExpiry(1, ours, 10, 5), MassExpiry(1, etcd, 120, 5)]
    monkeypatch.setattr(coordination_rows, "_clusters", lambda _: clusters)
    monkeypatch.setattr(coordination_rows, "expire_together", AsyncMock(side_effect=seen))
    return list(coordination_rows.mass_expiry(Options(1, 1, 1, expiring_keys=100)))


def test_the_time_of_an_unfinished_peer_is_shown_as_a_lower_bound(monkeypatch):
    gone, _, _ = mass_expiry_rows(monkeypatch, ours=100, etcd=99)
    shown = published_results.Row(vars(gone))
    assert (shown.figure("ours"), shown.figure("etcd 3.5")) == ("10 s", "at least 120 s")


def test_our_unfinished_expiry_meets_no_goal(monkeypatch):
    with pytest.raises(BenchError, match="99 keys"):
        mass_expiry_rows(monkeypatch, ours=99, etcd=99)


@pytest.mark.parametrize(("version", "names"), [("0.6.0", ["ours"]), ("0.7.0", ["ours", "v"]), ("0.10.0", ["ours", "v"])])
def test_an_earlier_version_is_measured_if_it_has_the_feature(tmp_path, monkeypatch, version, names):
    (tmp_path / "pyproject.toml").write_text(f'project.version = "{version}"')
    monkeypatch.setattr("rows.tree_of", lambda _: tmp_path)
    assert list(trees_since((0, 7), Options(1, 1, 1, beside="v"))) == names
