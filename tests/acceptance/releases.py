"""The source trees of released versions, from the history of the repository."""

from __future__ import annotations

import subprocess
import sys
import tarfile
from io import BytesIO
from pathlib import Path

import pytest

from tests.acceptance.cluster import ROOT, Cluster


def source_of(commit: str, tmp_path: Path) -> Path:
    """Unpack a commit once for all tests of this process, which then share its bytecode."""
    source = tmp_path.parents[1] / f"released-{commit}"
    if source.exists():
        return source
    # the compiled build lies in a subdirectory of the clone, for which git would look into the
    # archive
    clone = ROOT.parent if ROOT.name == ".compiled" else ROOT
    archive = subprocess.run(
        ["git", "-C", clone, "archive", commit, "raft_engine", "raftctl"], capture_output=True, check=False
    )
    if archive.returncode:
        pytest.skip(f"needs the history of the repository: {archive.stderr.decode().strip()}")
    with tarfile.open(fileobj=BytesIO(archive.stdout)) as files:
        files.extractall(source, filter="data")
    return source


RELEASED = {
    "0.1.0": "7e81ad7",
    "0.2.0": "ef15685",
    "0.3.0": "488896d",
    "0.4.0": "493996a",
    "0.5.0": "ffd39df",
    "0.6.0": "63f4017",
    "0.7.0": "3561629",
    "0.8.0": "ee3bcf0",
    "0.9.0": "bc941c5",
}
*OLDER_RELEASES, LAST_RELEASE = RELEASED
"""This version runs beside the last release. It only opens the data of the older ones."""


def old_raftctl(cluster: Cluster, source: Path, *arguments: str, code: int = 0) -> str:
    command = [sys.executable, "-m", "raftctl", *arguments]
    done = subprocess.run(command, cwd=source, env=cluster.environment(), capture_output=True, text=True, check=False)
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout
