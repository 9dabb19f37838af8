"""raftctl operates a cluster without the calls that only Linux has. The rehearsal's operator lacks them too."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.acceptance.cluster import ROOT

LINES = """
status
doctor
kv put greeting hello
trigger heartbeat
purge-log --upto 2 --yes
rejoin-node 3 --yes --confirm demo
backup save backups/ --keep 1
kv put greeting again
backup save backups/ --keep 1
support-bundle
runs list
cluster new orders 127.0.0.2 127.0.0.3 127.0.0.4
token create read viewer -c orders
token revoke viewer -c orders --yes
cert renew -c orders
"""
PROGRAM = """
import os, sys
from raftctl.cli.program import run
assert not hasattr(os, "setxattr")
for line in sys.argv[1:]:
    assert run(line.split()) == 0, line
"""


@pytest.mark.slow
def test_remote_commands_need_nothing_that_only_linux_has(make_cluster):
    cluster = make_cluster()
    cluster.begin()
    (cluster.directory / "backups").mkdir()
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM, *LINES.strip().splitlines()],
        cwd=cluster.directory,
        env=cluster.environment(PYTHONPATH=f"{ROOT}:{ROOT}/tests/laptop"),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
