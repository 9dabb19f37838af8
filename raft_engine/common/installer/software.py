"""The software of a machine: one Python environment for each version, the links to the current one, and its units."""

from __future__ import annotations

import base64
import importlib.util
import platform
import re
import shutil
import sys
import sysconfig
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Final

from raft_engine.common.installer.machine import ROOT, UNITS, Changes, InstallError, Request, link, run, text_of
from raft_engine.common.service_layout import SERVICE_UNIT

OPT: Final = ROOT / "opt"
_BIN: Final = ROOT / "usr/local/bin"
_SHIPPED_UNITS: Final = "share/raftctl/deploy/systemd"
_SPACE_BYTES: Final = 200_000_000
"""An environment takes about half of this."""


def current_environment() -> Path | None:
    """Return the environment that the service uses at its next start."""
    program = _BIN / "raft-engine"
    return program.resolve().parents[1] if program.exists() else None


def version_in(environment: Path | None) -> str:
    found = environment.glob("lib*/python*/*-packages/raftctl-*.dist-info") if environment else ()
    return next((path.stem.removeprefix("raftctl-") for path in found), "")


def release_of(version: str) -> list[int]:
    """Return the first three numbers of a version, for comparisons."""
    return [int(number) for number in re.findall("[0-9]+", version)[:3]]


def prepare(request: Request, changes: Changes, cleanup: ExitStack) -> tuple[Path, Path]:
    """Return the intended environment, and where its files are now. A missing environment is built.

    A dry run builds it in another place, which `cleanup` removes. Only that shows whether the wheels are
    complete and fit this machine, and whether the new version accepts the settings.
    """
    built = wanted = OPT / request.environment if request.environment else current_environment()
    if built is None or wanted is None:
        raise InstallError("the software is not installed yet; add --package with a wheel, or a directory of wheels")
    if request.wheels and not (wanted / "complete").exists():
        changes.add(f"install the package in {wanted}")
        if request.dry_run:
            built = OPT / ".raft-trial"
            cleanup.callback(shutil.rmtree, built, ignore_errors=True)
        _build(built, request)
    changes.report.version, present = version_in(built), version_in(current_environment())
    if release_of(changes.report.version)[:2] < release_of(present)[:2]:
        raise InstallError(f"version {present} may have converted the data; install that version or a later one")
    if not (built / _SHIPPED_UNITS / SERVICE_UNIT).exists():
        raise InstallError(f"{built / _SHIPPED_UNITS} has no units; install the package without pip's option -e")
    return wanted, built


def _build(environment: Path, request: Request) -> None:
    """Build an environment. pip runs from the wheel that comes with Python, which saves installing pip itself."""
    ensurepip = importlib.util.find_spec("ensurepip")
    places = [sysconfig.get_config_var("WHEEL_PKG_DIR"), Path(ensurepip.origin or "").parent] if ensurepip else []
    pip = next((wheel for place in places if place for wheel in Path(place).rglob("pip-*.whl")), None)
    if pip is None:
        raise InstallError("Python has no venv; install it, on Debian and Ubuntu with: sudo apt-get install python3-venv")
    shutil.rmtree(environment, ignore_errors=True)
    require_space(OPT, _SPACE_BYTES)
    run(sys.executable, "-m", "venv", "--without-pip", environment)
    (wheels := environment / "wheels").mkdir()
    for name, content in request.wheels.items():
        (wheels / name).write_bytes(base64.b64decode(content))
    options = [*["--no-compile"] * request.dry_run, "--no-cache-dir", "--disable-pip-version-check", "--retries=1"]
    source = ["--no-index", f"--find-links={wheels}", "raftctl"] if len(request.wheels) > 1 else map(str, wheels.iterdir())
    try:
        run(environment / "bin/python", "-I", pip / "pip", "install", *options, *source)
    except InstallError as error:
        raise InstallError(
            f"the package cannot be installed ({error}); pass a directory with the wheels of the package and its "
            f"dependencies, built by `pip wheel` for Python {platform.python_version()} on Linux {platform.machine()}"
        ) from error
    shutil.rmtree(wheels)
    if not request.dry_run:
        run("sync", "--file-system", environment)
        (environment / "complete").touch()


def require_space(path: Path, needed: int) -> None:
    """Refuse to go on unless the file system of `path` has this many free bytes."""
    free = shutil.disk_usage(next(filter(Path.exists, (path, *path.parents)))).free
    if free < needed:
        raise InstallError(f"{path} has {free // 10**6} MB free, but needs {needed // 10**6} MB; free some space there")


def switch(wanted: Path, built: Path, changes: Changes, *, all_links: bool = False) -> None:
    """Add the changes after which the service starts from this environment. The link that decides comes last.

    With `all_links`, the other links are corrected even if that one is right, as after a switch that was killed.
    """
    known = [built, *OPT.glob("raft*"), current_environment() or built]
    for unit in sorted((built / _SHIPPED_UNITS).iterdir()):
        if text_of(UNITS / unit.name) in {"", *(text_of(place / _SHIPPED_UNITS / unit.name) for place in known)}:
            changes.put(UNITS / unit.name, text_of(unit))
        else:
            changes.report.kept.append(f"{UNITS / unit.name} differs from {wanted / _SHIPPED_UNITS / unit.name}")
    links = {OPT / "raft": wanted.resolve()} if (OPT / "raft").is_symlink() or not (OPT / "raft").exists() else {}
    links |= {_BIN / name: wanted.resolve() / "bin" / name for name in ("raftctl", "raft-engine")}
    is_half_done = all_links and any(path.is_symlink() and path.resolve() != to.resolve() for path, to in links.items())
    if is_half_done or current_environment() != wanted.resolve():
        changes.add(f"link {_BIN} to version {changes.report.version}", *(partial(link, *pair) for pair in links.items()))
