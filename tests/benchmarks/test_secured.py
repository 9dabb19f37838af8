"""The secured rows: the token is limited to its prefix, and a failed request never counts as a success."""

from __future__ import annotations

import shutil
import sys
import urllib.error
from pathlib import Path
from unittest.mock import MagicMock

import pytest

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "benchmarks"))

import secured_rows
from load import CONDITIONAL_PUT, Load
from secured_rows import REQUESTS, SAFE_PUT, Request, rate_of_etcd, rate_of_ours
from secured_systems import SecuredEtcd, SecuredOurs
from systems import ROOT, BenchError, call, newest_etcd


@pytest.fixture(autouse=True)
def work_directory(tmp_path, monkeypatch):
    monkeypatch.setattr("systems.WORK", tmp_path)


@pytest.mark.parametrize(
    ("bad", "terms", "problem"), [(1, [1, 1], "1 requests failed"), (0, [1, 2], "election"), (1, [1, 2], "election")]
)
def test_a_round_of_ours_with_a_refusal_or_a_redirect_has_no_rate(monkeypatch, bad, terms, problem):
    monkeypatch.setattr(secured_rows, "wrk", lambda *_, **__: Load(100, 1, 1, bad))
    with pytest.raises(BenchError, match=problem):
        rate_of_ours(MagicMock(term=iter(terms).__next__), SAFE_PUT, 1)


def test_a_round_of_etcd_with_fewer_successes_than_replies_has_no_rate(monkeypatch):
    monkeypatch.setattr(secured_rows, "h2load", lambda *_, **__: Load(100, 1, 1, 0))
    with pytest.raises(BenchError, match="1 of 100"):
        rate_of_etcd(MagicMock(successes=MagicMock(side_effect=[5, 104])), SAFE_PUT, 1)


@pytest.mark.full
def test_our_token_is_limited_to_the_prefix():
    with SecuredOurs(ROOT) as ours, pytest.raises(urllib.error.HTTPError, match="403") as refused:
        call(f"{ours.urls[ours.leader()]}/v1/kv/other", None, 30, ours.context, ours.load_authorization)
    refused.value.close()


@pytest.mark.full
def test_etcd_counts_only_permitted_calls_whose_condition_holds(monkeypatch):
    etcds = list(newest_etcd().values())
    if not etcds or not shutil.which("h2load"):
        pytest.skip("etcd or h2load is not installed")
    with SecuredEtcd(etcds[0]) as etcd:
        for name in {request.etcd_call for request in REQUESTS.values()}:
            assert rate_of_etcd(etcd, Request({}, name, 1), 2) > 0
        for key, name in (("other", "Put"), ("other", "Range"), ("key that is absent", CONDITIONAL_PUT)):
            monkeypatch.setattr("load.key_name", lambda _, key=key: key)
            with pytest.raises(BenchError, match="failed"):
                rate_of_etcd(etcd, Request({}, name, 1), 1)
