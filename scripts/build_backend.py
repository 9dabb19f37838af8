"""What pip, uv and pipx call to build the package (PEP 517): setuptools, with the hot modules of
the engine compiled where this machine can do that.

A wheel is compiled for the Python that builds it. Where that is impossible or fails, the wheel has
the plain source, and one line says why; `raft-engine --version` repeats it. An editable
installation runs the plain source. `RAFT_ENGINE_COMPILED=1` turns a failure into an error,
`RAFT_ENGINE_COMPILED=0` compiles nothing. What is compiled stands in setup.py.
"""

from __future__ import annotations

import importlib.util
import json
import os
import platform
import shlex
import shutil
import subprocess
import sys
import sysconfig
import tempfile
import tomllib
import zipfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any
from unittest.mock import patch

from setuptools import build_meta
from setuptools.build_meta import build_editable, get_requires_for_build_editable, prepare_metadata_for_build_editable

__all__ = [
    "build_editable",
    "build_sdist",
    "build_wheel",
    "get_requires_for_build_editable",
    "get_requires_for_build_sdist",
    "get_requires_for_build_wheel",
    "prepare_metadata_for_build_editable",
    "prepare_metadata_for_build_wheel",
]

ROOT = Path(__file__).resolve().parent.parent
SWITCH = "RAFT_ENGINE_COMPILED"
REASON = "RAFT_ENGINE_PLAIN_BECAUSE"
"""How setup.py learns what to write into a wheel with the plain source."""
DIRECTORY = "RAFT_ENGINE_BUILD_DIRECTORY"
"""How setup.py learns where the C source belongs."""
MYPY = "mypy>=2.5,<3"
MACHINES = ("x86_64", "aarch64")
"""Those for which mypy's own dependencies can be installed without compiling Rust."""
LOAD = """
import importlib, sys
sys.path.insert(0, sys.argv[1])
for name in sys.argv[2:]:
    importlib.import_module(name)
"""

Settings = dict[str, Any] | None


class NotCompiled(Exception):
    """Why there is no wheel with compiled modules, in a few words, and the compiler's output."""

    def __init__(self, reason: str, log: str = "") -> None:
        super().__init__(reason)
        self.log = log


def get_requires_for_build_sdist(config_settings: Settings = None) -> list[str]:
    with patch.dict(os.environ, {SWITCH: "0"}):
        return build_meta.get_requires_for_build_sdist(config_settings)


def build_sdist(sdist_directory: str, config_settings: Settings = None) -> str:
    with patch.dict(os.environ, {SWITCH: "0"}):
        return build_meta.build_sdist(sdist_directory, config_settings)


def get_requires_for_build_wheel(config_settings: Settings = None) -> list[str]:
    with patch.dict(os.environ, {SWITCH: "0"}):
        required = build_meta.get_requires_for_build_wheel(config_settings)
    if obstacle():
        return required
    dependencies = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]["dependencies"]
    # The compiler needs the types of dependencies, and the compiled modules are loaded with all that they import.
    return [*required, MYPY, *dependencies]


def prepare_metadata_for_build_wheel(metadata_directory: str, config_settings: Settings = None) -> str:
    with patch.dict(os.environ, {SWITCH: "0"}):
        return build_meta.prepare_metadata_for_build_wheel(metadata_directory, config_settings)


def build_wheel(wheel_directory: str, config_settings: Settings = None, metadata_directory: str | None = None) -> str:
    reason, log = obstacle(), ""
    if not reason:
        try:
            with tempfile.TemporaryDirectory(prefix="raft-engine-") as scratch:
                return build_compiled(Path(scratch), wheel_directory, config_settings)
        except NotCompiled as error:
            reason, log = str(error), error.log
        except OSError as error:
            reason = f"compiling failed: {error}"
    if os.environ.get(SWITCH) == "1":
        sys.exit(f"{log}\nerror: {SWITCH}=1, but the engine cannot be compiled: {reason}")
    notice = f"raft_engine is installed as plain Python: {reason}"
    print(notice, file=sys.stderr)
    if not os.environ.get(SWITCH):
        show_on_terminal(notice)
    variables = {SWITCH: "0", REASON: reason}
    with tempfile.TemporaryDirectory(prefix="raft-engine-") as scratch, building_in(Path(scratch, "plain"), **variables):
        return build_meta.build_wheel(wheel_directory, config_settings, metadata_directory)


def show_on_terminal(line: str) -> None:
    """Write past the installer, which hides the output of a build that succeeds."""
    if not sys.stderr.isatty():
        with suppress(OSError), Path("/dev/tty").open("w", encoding="utf-8") as terminal:
            print(f"\n{line}", file=terminal)


def obstacle() -> str:
    """Return why compiling need not be tried; empty: it may work."""
    switch = os.environ.get(SWITCH, "")
    if switch not in {"", "0", "1"}:
        sys.exit(
            f"error: {SWITCH} is {switch!r}\nhint: 1 compiles or fails, 0 does not compile; leave it out for what works"
        )
    if switch == "0":
        return f"{SWITCH}=0 asked for it"
    if sys.implementation.name != "cpython" or sysconfig.get_config_var("Py_GIL_DISABLED"):
        return "mypyc compiles only for CPython with its global lock"
    if not switch and platform.machine() not in MACHINES:
        return f"it is compiled on {' and '.join(MACHINES)} only, or with {SWITCH}=1"
    compiler = shlex.split(os.environ.get("CC") or sysconfig.get_config_var("CC") or "cc")[0]
    if shutil.which(compiler) is None:
        return f"no C compiler ({compiler}) was found"
    if not Path(sysconfig.get_path("include"), "Python.h").is_file():
        return "Python.h was not found (Debian: python3-dev)"
    return ""


def build_compiled(scratch: Path, wheel_directory: str, config_settings: Settings) -> str:
    """Build in a process of its own, so that nothing that goes wrong there ends this one."""
    if importlib.util.find_spec("mypyc") is None:
        raise NotCompiled("no mypy was found (--no-build-isolation does not install it)")
    made = scratch / "made"
    made.mkdir()
    log = scratch / "log"
    with building_in(scratch / "compiled", **{SWITCH: "1"}), log.open("wb") as output:
        command = [sys.executable, __file__, str(made), json.dumps(config_settings)]
        code = subprocess.run(
            command, cwd=ROOT, stdin=subprocess.DEVNULL, stdout=output, stderr=output, check=False
        ).returncode
    printed = log.read_text("utf-8", "replace")
    wheels = list(made.glob("*.whl"))
    if code != 0 or not wheels:
        raise NotCompiled(f"compiling failed: {first_error(printed)}", printed)
    check_that_it_loads(wheels[0], scratch / "unpacked")
    shutil.copy(wheels[0], wheel_directory)
    return wheels[0].name


def check_that_it_loads(wheel: Path, unpacked: Path) -> None:
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(unpacked)
        suffix = str(sysconfig.get_config_var("EXT_SUFFIX"))
        names = [name.removesuffix(suffix).replace("/", ".") for name in archive.namelist() if name.endswith(suffix)]
    command = [sys.executable, "-c", LOAD, str(unpacked), *names]
    ran = subprocess.run(command, cwd=unpacked, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    if ran.returncode != 0:
        output = ran.stderr.strip() or f"Python ended with {ran.returncode}"
        raise NotCompiled(f"the compiled modules cannot be loaded: {output.splitlines()[-1]}")


def first_error(output: str) -> str:
    lines = [line.strip() for line in output.splitlines() if line.strip()]
    return ([line for line in lines if "error: " in line.lower()] or lines[-1:] or ["nothing was said"])[0]


@contextmanager
def building_in(directory: Path, **variables: str) -> Iterator[None]:
    """Have setuptools keep what it makes on the way in `directory`: in `build/` of a clone it would
    find modules of earlier versions, and put them into the wheel.
    """
    directory.mkdir()
    settings = directory / "setup.cfg"
    settings.write_text(f"[build]\nbuild_base = {directory}\n", "utf-8")
    with patch.dict(os.environ, {"DIST_EXTRA_CONFIG": str(settings), DIRECTORY: str(directory), **variables}):
        yield


if __name__ == "__main__":
    build_meta.build_wheel(sys.argv[1], json.loads(sys.argv[2]))
