"""Does the upper bound reply only when two disks have a put?"""

from __future__ import annotations

import sys
import urllib.request
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "benchmarks"))

import pytest

from benchmarks import systems
from tests.ports import free_ports

pytestmark = pytest.mark.slow


def test_a_put_that_was_answered_is_in_the_files_of_two_nodes(tmp_path, monkeypatch):
    monkeypatch.setattr(systems, "WORK", tmp_path)
    monkeypatch.setattr(systems, "free_ports", free_ports)
    with systems.UpperBound() as bound:
        request = urllib.request.Request(f"{bound.urls[0]}/v1/kv/k", b"the value", method="PUT")
        with urllib.request.urlopen(request, timeout=10) as reply:
            assert 200 == reply.status
        files = [path.read_bytes() for path in bound.directory.glob("*.log-file")]
        assert 3 == len(files)
        assert 2 <= sum(b"the value" in written for written in files)
