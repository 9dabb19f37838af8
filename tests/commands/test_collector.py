"""The garbage collector's thresholds in `serve`, tried in a process of their own."""

from __future__ import annotations

import subprocess
import sys

import pytest

from raft_engine.commands.serve import GC_ALLOCATIONS, GC_THRESHOLDS

PROGRAM = f"""
import gc

def count_scanned(phase, info):
    if phase == "start":
        print(sum(len(gc.get_objects(generation)) for generation in range(info["generation"] + 1)))

gc.collect()
gc.freeze()
gc.set_threshold(*{GC_THRESHOLDS})
gc.callbacks.append(count_scanned)
kept = [[] for _ in range(700_000)]  # as many objects as 10,000 waiting polls have
gc.callbacks.clear()
"""


@pytest.mark.slow
def test_no_collection_scans_all_objects_of_a_crowd_that_arrives():
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, check=True)
    assert max(map(int, done.stdout.split())) < 3 * GC_ALLOCATIONS
