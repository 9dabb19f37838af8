"""The cost of a put is counted in the tree that is named."""

from __future__ import annotations

import shutil
import sys
from pathlib import Path

import pytest

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "benchmarks"))

from benchmarks.put_cost import ROOT, counted_in

ROW = "calls per put, fast path, all three nodes"


@pytest.mark.full
def test_one_more_call_in_the_fast_path_is_seen(tmp_path):
    package = shutil.copytree(ROOT / "raft_engine", tmp_path / "raft_engine", ignore=shutil.ignore_patterns("*.so"))
    _, before = counted_in(tmp_path)
    with (package / "kv" / "plain_puts.py").open("a") as file:
        file.write("encode_plain_put = lambda key, value, encode=encode_plain_put: encode(key, value)\n")
    _, after = counted_in(tmp_path)
    assert after[ROW] == before[ROW] + 1
