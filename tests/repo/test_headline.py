"""Do the README and the manual follow the published rows, and compare with etcd at its best?"""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from scripts import generate_performance, published_results
from scripts.generate_performance import DEVELOPERS_PAGE, PAGE, PLOT, README
from scripts.published_results import BUSY_REBUILD, BYTES, OUTAGE, PUBLISHED, SECURED, TRANSFER, Row

QUIET = {"date": "2030-01-01", "version": "9.0.0", "machine": "8 processors of Z80", "busy_before": 0.04, "seconds": 7.0}


@pytest.mark.parametrize(
    ("ratios", "peer", "interface"),
    [({"best etcd": 4.6, "best etcd gRPC": 3.3}, "best etcd gRPC", "gRPC"), ({"best etcd": 4.6}, "best etcd", "gateway")],
)
def test_a_rate_is_compared_with_grpc_or_names_the_gateway(ratios, peer, interface):
    row = Row({"name": "PUT/s over HTTP, 64 connections", "ratios": ratios, "goal_is_at_most": False})
    assert (row.best_peer, row.interface) == (peer, interface)


@pytest.fixture
def pages_with(tmp_path, monkeypatch):
    """Return a function that publishes a whole quiet run with some changed rows, and returns the unwrapped pages."""

    def publish(changes: dict[str, dict], about: dict = QUIET) -> dict[Path, str]:
        rows = json.loads(PUBLISHED.read_text("utf-8"))["rows"]
        for row in rows:
            row.pop("about", None)
            row["notes"] = [note for note in row["notes"] if ": version " not in note]
            row.update(changes.get(row["name"], changes.get("*", {})))
        (tmp_path / "run.json").write_text(json.dumps({"about": about, "rows": rows}))
        monkeypatch.setattr(published_results, "PUBLISHED", tmp_path / "run.json")
        return {path: " ".join(text.split()) for path, text in generate_performance.pages().items()}

    return publish


def beside_etcd(ours: list[float], etcd: list[float], ratio: float) -> dict:
    return {"samples": {"ours": ours, "etcd 3.5": etcd}, "ratios": {"etcd 3.5": ratio}}


def test_a_whole_run_leaves_nothing_of_earlier_runs(pages_with):
    pages = pages_with({})
    assert "| all | 9.0.0 | 0.04 processors in use |" in pages[PAGE]
    assert "| 3 of 7 s |" in pages[PAGE]
    assert "The peer is etcd ." not in pages[PAGE]
    for text in (pages[PAGE], pages[PLOT], pages[README].partition("## Performance")[2]):
        assert "9.0.0" in text
        assert [word for word in ("†", "0.6.0", "0.7.0", "**busy**", "was busy") if word in text] == []


def test_users_see_the_secured_rates_and_developers_the_others(pages_with):
    pages = pages_with(
        {
            f"{SECURED}PUT": beside_etcd([111_111], [1], 2),
            "linearizable GET/s, 64 connections, on the leader": beside_etcd([222_222], [1], 2),
        }
    )
    assert {path for path, text in pages.items() if "111,111/s" in text} == {README, PAGE, PLOT}
    assert {path for path, text in pages.items() if "222,222/s" in text} == {DEVELOPERS_PAGE}


def test_pieces_of_one_version_and_machine_get_no_footnote(pages_with):
    later = {"about": QUIET | {"date": "2030-01-02", "busy_before": 0.11}}
    page = pages_with({"*": later, TRANSFER + OUTAGE: {"about": QUIET}}, about={"version": "0.1.0"})[PAGE]
    assert "| all | 9.0.0 | 0.11 processors in use |" in page
    assert "†" not in page


def test_each_machine_is_named_once(pages_with):
    other = {"about": QUIET | {"date": "2030-01-02", "machine": "4 processors of 6502"}}
    older = {"about": QUIET | {"date": "2029-01-01", "version": "8.0.0"}}
    page = pages_with({TRANSFER + OUTAGE: other, BUSY_REBUILD: older})[PAGE]
    assert (page.count("Z80"), page.count("6502")) == (1, 1)
    assert "| Changes of leader (1 of 6 rows) | 9.0.0 † |" in page.partition("6502")[2]


def test_a_row_of_another_version_or_of_a_busy_run_says_so(pages_with):
    earlier = {"date": "2029-01-01", "version": "8.0.0", "machine": QUIET["machine"], "load_before": 3.4}
    pages = pages_with({BUSY_REBUILD: {"about": earlier}})
    assert "| 8.0.0 † | load average 3.40, **busy** |" in pages[PAGE]
    assert "† marks a separate run of version 8.0.0." in pages[PLOT]
    assert "of version 9.0.0 with" in pages[README]
    assert "at 500 puts/s (version 8.0.0) |" in pages[README]
    for text in (pages[README], pages[PLOT]):
        assert "was busy" in text


@pytest.mark.parametrize(
    ("rate", "worst"),
    [
        (50, '80.00, for "list keys (1 GiB of large values)"'),
        (10, '100.00, for "PUT": 10/s against 1,000/s (etcd), in a single round of version 9.0.0.'),
    ],
)
def test_the_readme_gives_the_worst_ratio_of_times_and_rates(pages_with, rate, worst):
    changes = {f"{BYTES}list keys": beside_etcd([80], [1], 80), f"{SECURED}PUT": beside_etcd([rate], [1000], rate / 1000)}
    assert f"The worst ratio is {worst}" in pages_with(changes)[README]


@pytest.mark.parametrize(("rounds", "sign"), [(1, " ‡"), (3, "")])
def test_a_single_round_is_not_called_a_median(pages_with, rounds, sign):
    pages = pages_with({BUSY_REBUILD: beside_etcd([40_000] * rounds, [20_000] * rounds, 2)})
    assert f"at 500 puts/s{sign} | 40 s | 20 s |" in pages[README]
    assert f"1 GiB, TLS{sign}<" in pages[PLOT]
    assert ("‡ marks a single round" in pages[README]) == bool(sign)


def test_the_worst_transfer_and_the_lost_puts_are_shown_for_both_systems(pages_with):
    page = pages_with(
        {
            TRANSFER + OUTAGE: beside_etcd([9, 12, 150], [8, 10, 40], 1.2),
            f"{TRANSFER}the same, 99th percentile": beside_etcd([150], [40], 3.75),
            f"{TRANSFER}puts that failed or got no answer": {"samples": {"ours": [0], "etcd 3.5": [7]}},
        }
    )[PAGE]
    assert "a planned transfer | 12 ms (9 to 150) | 10 ms (8 to 40) | 1.20 | gateway | 3 |" in page
    assert "the worst of these transfers | 150 ms | 40 ms | 3.75 |" in page
    assert "in all these transfers | 0 | 7 |" in page


def test_a_rejoin_beside_an_earlier_version_is_shown_only_to_developers(pages_with):
    row = {
        "samples": {"ours": [500], "abc": [10_000], "etcd 3.5": [5000]},
        "ratios": {"abc": 0.05, "etcd 3.5": 0.1},
        "notes": ["abc: version 0.6.0"],
    }
    pages = pages_with({f"{BYTES}rejoin, without failure tolerance": row})
    assert "| 500 ms | 5 s | 0.10 | 1 |" in pages[PAGE]
    assert "| 0.6.0 | 500 ms | 10 s | 0.05 |" in pages[DEVELOPERS_PAGE]
