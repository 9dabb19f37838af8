"""Does a run of the benchmarks keep what it measured, and say what it could not measure or keep?"""

from __future__ import annotations

import json
import os
import signal
import sys
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "benchmarks"))

from load import Gap
from rows import Options, Row, transfer_rows
from systems import BenchError

from benchmarks import run


def a_row(*samples: float, unit: str = "1/s") -> Row:
    return Row("appends", unit, {"bare": 0.9}, samples={"ours": list(samples), "bare": [100.0] * len(samples)})


@pytest.fixture
def results(tmp_path, monkeypatch) -> Path:
    monkeypatch.setattr("surroundings.RESULTS", tmp_path)
    monkeypatch.setattr(run, "ROOT", tmp_path)
    monkeypatch.setattr(run, "plot", lambda *_: None)
    monkeypatch.setattr(run, "end_on_sigterm", lambda: None)
    monkeypatch.setattr(signal, "signal", lambda *_: None)
    monkeypatch.setattr(run, "about", lambda: {"commit": "abc", "machine": "one"})
    monkeypatch.setattr(run, "is_compiled", lambda: True)
    monkeypatch.setattr(os, "sync", lambda: None)
    keep_busy(monkeypatch, tmp_path, user=1)
    return tmp_path


def keep_busy(monkeypatch, directory: Path, *, user: int = 0, nice: int = 0, iowait: int = 0) -> None:
    """Simulate two processors that have worked hard until now. Of their next 200 ticks, those not given are idle."""
    times = directory / "stat"
    times.write_text("cpu  90000 0 0 0 0 0 0 0 0 0\ncpu0 …")
    later = f"cpu  {90000 + user} {nice} 0 {200 - user - nice - iowait} {iowait} 0 0 0 0 0\ncpu0 …"
    monkeypatch.setattr("surroundings.PROCESSOR_TIMES", times)
    monkeypatch.setattr("surroundings.time", SimpleNamespace(sleep=lambda _: times.write_text(later)))
    monkeypatch.setattr(os, "cpu_count", lambda: 2)


def measuring(monkeypatch, *groups) -> None:
    monkeypatch.setattr(run, "GROUPS", {f"group-{number}": group for number, group in enumerate(groups, start=1)})


def fine(_how: Options) -> Iterator[Row]:
    """What can be measured."""
    yield a_row(90.0, 95.0, 100.0)


def never(_how: Options) -> Iterator[Row]:
    """What must not begin."""
    raise AssertionError("measured")


def ill(_how: Options) -> Iterator[Row]:
    """What cannot be measured."""
    raise BenchError("there is no etcd")


@pytest.mark.parametrize(
    ("below", "wanted"), [(False, "0.90 times v1, wanted at least 0.95"), (True, "1.10 times v1, wanted at most 1.05")]
)
def test_a_row_that_is_worse_than_in_the_commit_beside_it_misses_a_goal(results, monkeypatch, capsys, below, wanted):
    def worse(how: Options) -> Iterator[Row]:
        """A tenth worse."""
        yield Row("appends", "1/s", {}, below, {"ours": [110.0 if below else 90.0], how.beside: [100.0]})

    measuring(monkeypatch, worse)
    run.main(["--beside", "v1"])
    assert f"missed: appends: {wanted}" in capsys.readouterr().out


def test_a_row_keeps_its_own_goal_for_the_commit_beside_it(results, monkeypatch, capsys):
    def equal(how: Options) -> Iterator[Row]:
        """No better."""
        yield Row("rejoin", "ms", {how.beside: 0.65}, below=True, samples={"ours": [100.0], how.beside: [100.0]})

    measuring(monkeypatch, equal)
    run.main(["--beside", "v1"])
    assert "missed: rejoin: 1.00 times v1, wanted at most 0.65" in capsys.readouterr().out


@pytest.mark.parametrize("lost", [0, 2])
def test_lost_puts_are_kept_although_a_peer_lost_none(results, monkeypatch, capsys, lost):
    def transfers(how: Options) -> Iterator[Row]:
        """Two transfers."""
        quiet = {name: [Gap(8.0, 0, 0, 250, in_time=250)] * 2 for name in ("ours", how.beside, "etcd 3.5")}
        yield from transfer_rows(quiet | {"ours": [Gap(14.0, 0, 0, 250, in_time=250 - lost)] * 2}, quiet)

    measuring(monkeypatch, transfers)
    assert run.main(["--beside", "v1", "--name", "kept"]) == 0
    *_, idle, counted = json.loads((results / "kept.json").read_text("utf-8"))["rows"]
    assert (idle["samples"]["ours"], counted["samples"]["ours"], counted["samples"]["best etcd"]) == (
        [8, 8],
        [2 * lost],
        [0],
    )
    assert (f"missed: {counted['name']}" in capsys.readouterr().out) == bool(lost)


def test_nothing_is_measured_whose_results_could_not_be_kept(results, monkeypatch, capsys):
    measuring(monkeypatch, never)
    with pytest.raises(SystemExit) as ended:
        run.main(["--name", "nodir/kept"])
    assert 2 == ended.value.code
    assert (
        f"the results could not be kept: [Errno 2] No such file or directory: '{results}/nodir/kept.trial'"
        in capsys.readouterr().err
    )


def test_what_was_measured_is_shown_although_the_disk_filled_up_meanwhile(results, monkeypatch, capsys):
    def full(_how: Options) -> Iterator[Row]:
        """What fills the disk."""
        (results / "kept.json").mkdir()
        yield a_row(90.0, 95.0, 100.0)

    measuring(monkeypatch, full)
    assert 1 == run.main(["--name", "kept"])
    shown = capsys.readouterr().out
    assert "| appends | 95.0 (90.0 to 100.0) 1/s | bare | 100.0 (100.0 to 100.0) | 0.95 | ≥ 0.9 |" in shown
    assert "not kept: the results: [Errno 21]" in shown


def test_a_group_that_fails_leaves_the_others_measured(results, monkeypatch, capsys):
    measuring(monkeypatch, ill, fine)
    assert 1 == run.main(["--name", "kept"])
    assert ["appends"] == [row["name"] for row in json.loads((results / "kept.json").read_text("utf-8"))["rows"]]
    assert "group-1: there is no etcd" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("words", "groups"), [([], [fine]), (["--quick"], [fine]), (["group-1"], [fine]), ([], [fine, ill])]
)
def test_only_a_complete_run_without_options_is_published(results, monkeypatch, words, groups):
    measuring(monkeypatch, *groups)
    run.main(words)
    assert (results / "published.json").exists() == (not words and ill not in groups)


def test_a_partial_run_replaces_only_its_rows_and_names_their_origin(results, monkeypatch):
    published = results / "published.json"
    published.write_text(json.dumps({"about": {"commit": "old"}, "rows": [{"name": "appends"}, {"name": "reads"}]}))
    measuring(monkeypatch, fine, ill)
    assert run.main(["group-1", "--publish"]) == 0
    document = json.loads(published.read_text("utf-8"))
    assert [row.get("about", document["about"])["commit"] for row in document["rows"]] == ["abc", "old"]


def test_publish_takes_the_complete_groups_of_a_run_with_a_failure(results, monkeypatch):
    def half(_how: Options) -> Iterator[Row]:
        """What fails after its first row."""
        yield Row("reads", "1/s", {}, samples={"ours": [1.0]})
        raise BenchError("there is no etcd")

    published = results / "published.json"
    published.write_text(json.dumps({"about": {}, "rows": []}))
    measuring(monkeypatch, half, fine)
    assert run.main(["--publish"]) == 1
    assert [row["name"] for row in json.loads(published.read_text("utf-8"))["rows"]] == ["appends"]


@pytest.mark.parametrize("words", [[], ["group-1", "--publish"]])
@pytest.mark.parametrize("work", ["user", "nice", "iowait"])
def test_a_run_that_would_publish_does_not_begin_on_a_busy_machine(results, monkeypatch, capsys, words, work):
    keep_busy(monkeypatch, results, **{work: 60})
    measuring(monkeypatch, never)
    with pytest.raises(SystemExit) as ended:
        run.main(words)
    assert ended.value.code == 2
    error = capsys.readouterr().err
    assert "0.60 processors busy" in error
    assert "make bench PUBLISH=0" in error


def test_a_run_that_would_publish_does_not_begin_without_the_compiled_build(results, monkeypatch, capsys):
    monkeypatch.setattr(run, "is_compiled", lambda: False)
    measuring(monkeypatch, never)
    with pytest.raises(SystemExit):
        run.main([])
    assert "compiled build" in capsys.readouterr().err


@pytest.mark.parametrize("words", [["--no-publish"], ["group-1"]])
def test_a_busy_machine_is_measured_without_publishing(results, monkeypatch, capsys, words):
    keep_busy(monkeypatch, results, user=200)
    measuring(monkeypatch, fine)
    assert run.main(words) == 0
    assert "2.0 processors busy" in capsys.readouterr().err
    assert not (results / "published.json").exists()


def test_a_compilation_that_has_just_ended_does_not_count_as_load(results, monkeypatch):
    monkeypatch.setattr(os, "getloadavg", lambda: (2.0, 1.5, 1.0))
    measuring(monkeypatch, fine)
    assert run.main([]) == 0
    assert json.loads((results / "published.json").read_text("utf-8"))["about"]["busy_before"] == 0.01


def test_a_peer_that_answers_nothing_leaves_the_others_measured(results, monkeypatch, capsys):
    def silent(_how: Options) -> Iterator[Row]:
        """What has no peer to compare with."""
        yield Row("puts", "1/s", {}, samples={"ours": [90.0], "bare": [0.0]})

    measuring(monkeypatch, silent, fine)
    assert 1 == run.main(["--name", "kept"])
    assert ["appends"] == [row["name"] for row in json.loads((results / "kept.json").read_text("utf-8"))["rows"]]
    assert "group-1: puts: bare answered nothing in any round" in capsys.readouterr().out


def test_an_interrupted_run_keeps_what_it_has_and_ends_with_130(results, monkeypatch, capsys):
    def long(_how: Options) -> Iterator[Row]:
        """What takes long."""
        yield a_row(90.0, 95.0, 100.0)
        raise KeyboardInterrupt

    measuring(monkeypatch, long, fine)
    assert 130 == run.main(["--name", "kept"])
    assert 1 == len(json.loads((results / "kept.json").read_text("utf-8"))["rows"])
    shown = capsys.readouterr().out
    assert "group-1: interrupted" in shown
    assert "group-2: interrupted" in shown


@pytest.mark.parametrize(
    ("row", "is_doubted"),
    [
        (a_row(90.0, 95.0, 100.0), False),
        (a_row(60.0, 95.0, 100.0), True),
        (a_row(60.0, 95.0, 100.0, unit="ms"), False),
    ],
)
def test_rates_that_jump_from_round_to_round_are_doubted(row, is_doubted):
    assert is_doubted == ("was something else running?" in run.as_text(row))


def test_the_table_says_how_many_rounds_its_rows_have():
    assert "title; 3 to 5 rounds a row." in run.as_markdown([a_row(1.0, 2.0, 3.0), a_row(1.0, 2.0, 3.0, 4.0, 5.0)], "title")
    assert "title; 1 rounds a row, too few to mean anything." in run.as_markdown([a_row(1.0)], "title")


def test_what_is_not_measured_with_tls_is_refused_by_name(capsys):
    with pytest.raises(SystemExit) as ended:
        run.main(["--tls", "all", "library"])
    assert 2 == ended.value.code
    assert "no group with TLS is called 'library'; there are: puts, batches, reads, returning" in capsys.readouterr().err


def test_without_tls_the_groups_are_those_of_before(capsys):
    assert 0 == run.main(["--list"])
    listed = [line.split()[0] for line in capsys.readouterr().out.splitlines()]
    assert [
        "secured",
        "puts",
        "forwarded-puts",
        "batch-cost",
        "batches",
        "reads",
        "failover",
        "transfer",
        "library",
        "snapshot-stall",
        "frozen-disk",
        "slow-elections",
        "narrow-links",
        "watches",
        "watcher-memory",
        "expiry",
        "mass-expiry",
        "connect",
        "results",
        "command-line",
        "command-line-tls",
        "kv-usage",
        "everyday",
        "operations",
        "rejoin",
        "rejoin-tls",
        "rejoin-slow",
    ] == listed
