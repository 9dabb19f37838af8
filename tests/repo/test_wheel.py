"""Can the project be installed? The other tests use an editable installation, which copies no data files."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

from tests.repo.tree import ROOT, tracked

BUILD = "import sys; sys.path.insert(0, 'scripts'); import build_backend; build_backend.build_wheel(sys.argv[1])"


def test_the_wheel_is_built_and_has_every_file_of_the_packages_and_of_deploy(tmp_path: Path):
    files = (str(path.relative_to(ROOT)) for path in tracked("*") if path.is_file())
    names = [name for name in files if not name.startswith(("tests/", ".")) and "__pycache__" not in name]
    source = tmp_path / "source"
    for name in names:
        (source / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, source / name)

    environment = os.environ | {"RAFT_ENGINE_COMPILED": "0"}
    built = subprocess.run(
        [sys.executable, "-c", BUILD, tmp_path], cwd=source, env=environment, capture_output=True, text=True, check=False
    )
    assert built.returncode == 0, built.stderr

    (path,) = tmp_path.glob("*.whl")
    with zipfile.ZipFile(path) as wheel:
        shipped = {name.rpartition("share/raftctl/")[2] for name in wheel.namelist()}
    wanted = {name for name in names if name.startswith(("raftctl/", "raft_engine/", "deploy/"))}
    # Manual pages are installed where `man` looks, and C sources are needed only for a build.
    assert {name for name in wanted - shipped if not name.endswith(".1")} == set()
