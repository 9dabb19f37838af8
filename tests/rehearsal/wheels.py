"""Collects the wheels that the operator installs on the hosts, which reach no package index."""

# ruff: noqa: T201 (this is a command, and printing is what it does)

from __future__ import annotations

import platform
import shutil
import sys
import zipfile
from pathlib import Path
from typing import Final

from tests.acceptance.releases import LAST_RELEASE, RELEASED
from tests.rehearsal.image import DEBIAN_PYTHON, PYTHON
from tests.rehearsal.programs import run
from tests.rehearsal.sandbox import CONFINED, SCRATCH

ROOT: Final = Path(__file__).resolve().parents[2]
WHEELS: Final = SCRATCH / "wheels"
RELEASED_WHEELS: Final = SCRATCH / "released-wheels"
MISSING_MODULE: Final = "forgotten_dependency"
PIP: Final = (*CONFINED, "env", f"TMPDIR={SCRATCH}", sys.executable, "-m", "pip", "--quiet", "--no-input")
PLATFORMS: Final = ("linux", "manylinux2014", *(f"manylinux_2_{minor}" for minor in range(17, 37)))
DEBIAN_12: Final = tuple(f"--platform={name}_{platform.machine()}" for name in PLATFORMS)


def collect_wheels(package: Path | None) -> None:
    """Fill `WHEELS` with a wheel, by default one of this clone, and with the dependencies that a user would get."""
    if package is None:
        print("Building a wheel of this clone.")
        package = _build(ROOT, SCRATCH)
    download(PYTHON, WHEELS, package)


def collect_released_wheels() -> None:
    """Fill `RELEASED_WHEELS` in the same way with the last release, from the history of the repository."""
    version, commit = LAST_RELEASE, RELEASED[LAST_RELEASE]
    print(f"Building a wheel of {version}.")
    source = SCRATCH / "released.tar"
    run("git", "-C", ROOT, "archive", "--prefix=raftctl/", "--output", source, commit)
    download(DEBIAN_PYTHON, RELEASED_WHEELS, _build(source, SCRATCH / version, "RAFT_ENGINE_COMPILED=0"))


def write_broken_wheels(directory: Path) -> None:
    """Copy `WHEELS` as the next major version, which accepts the settings, but whose `serve` dies on an import."""
    shutil.copytree(WHEELS, directory, ignore=shutil.ignore_patterns("raftctl-*"), dirs_exist_ok=True)
    (wheel,) = WHEELS.glob("raftctl-*.whl")
    old = wheel.name.split("-")[1]
    new = f"{int(old.partition('.')[0]) + 1}.0.0"
    with zipfile.ZipFile(wheel) as source, zipfile.ZipFile(directory / wheel.name.replace(old, new), "w") as target:
        for entry in source.infolist():
            content = source.read(entry)
            if entry.filename.endswith(("/METADATA", "/RECORD", "/__init__.py", "/build.py")):
                content = content.replace(old.encode(), new.encode())
            if entry.filename == "raft_engine/__init__.py":
                content += f"import sys\nif 'serve' in sys.argv:\n    import {MISSING_MODULE}\n".encode()
            entry.filename = entry.filename.replace(old, new)
            target.writestr(entry, content)


def _build(source: Path, directory: Path, *variables: str) -> Path:
    run("env", *variables, *PIP, "wheel", "--no-deps", "--wheel-dir", directory, source, timeout_s=1800)
    (wheel,) = directory.glob("*.whl")
    return wheel


def download(python: str, directory: Path, *requirements: Path | str) -> None:
    """Collect wheels for one of the hosts' Pythons."""
    version = f"--python-version={python.removeprefix('python')}"
    run(*PIP, "download", version, *DEBIAN_12, "--only-binary=:all:", "--dest", directory, *requirements)
