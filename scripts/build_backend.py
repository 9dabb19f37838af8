"""What pip, uv and pipx call to build the package (PEP 517): setuptools, which compiles the hot
modules of the engine if `RAFT_ENGINE_COMPILED=1` asks for that.

Such a wheel is compiled for the Python that builds it, or the build fails. setup.py lists the modules.
"""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import sys
import sysconfig
import tempfile
import tomllib
import zipfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NoReturn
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
DIRECTORY = "RAFT_ENGINE_BUILD_DIRECTORY"
"""How setup.py learns where the C source belongs."""
MYPY = "mypy>=2.5,<3"
LOAD = """
import importlib, sys
sys.path.insert(0, sys.argv[1])
for name in sys.argv[2:]:
    importlib.import_module(name)
"""

Settings = dict[str, Any] | None


def get_requires_for_build_sdist(config_settings: Settings = None) -> list[str]:
    with patch.dict(os.environ, {SWITCH: "0"}):
        return build_meta.get_requires_for_build_sdist(config_settings)


def build_sdist(sdist_directory: str, config_settings: Settings = None) -> str:
    with patch.dict(os.environ, {SWITCH: "0"}):
        return build_meta.build_sdist(sdist_directory, config_settings)


def get_requires_for_build_wheel(config_settings: Settings = None) -> list[str]:
    with patch.dict(os.environ, {SWITCH: "0"}):
        required = build_meta.get_requires_for_build_wheel(config_settings)
    if not is_compiling():
        return required
    dependencies = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]["dependencies"]
    # The compiler needs the types of dependencies, and the compiled modules are loaded with all that they import.
    return [*required, MYPY, *dependencies]


def prepare_metadata_for_build_wheel(metadata_directory: str, config_settings: Settings = None) -> str:
    with patch.dict(os.environ, {SWITCH: "0"}):
        return build_meta.prepare_metadata_for_build_wheel(metadata_directory, config_settings)


def build_wheel(wheel_directory: str, config_settings: Settings = None, metadata_directory: str | None = None) -> str:
    with scratch_directory() as scratch:
        if not is_compiling():
            return build_meta.build_wheel(wheel_directory, config_settings, metadata_directory)
        wheel = scratch / build_meta.build_wheel(str(scratch), config_settings)
        check_that_it_loads(wheel, scratch / "unpacked")
        shutil.copy(wheel, wheel_directory)
        return wheel.name


def is_compiling() -> bool:
    """Return whether a compiled wheel is asked for. Exit at once if this machine cannot make one."""
    switch = os.environ.get(SWITCH, "")
    if switch in {"", "0"}:
        return False
    if switch != "1":
        sys.exit(f"error: {SWITCH} is {switch!r}\nhint: set it to 1 to compile the engine, or leave it out")
    if sys.implementation.name != "cpython" or sysconfig.get_config_var("Py_GIL_DISABLED"):
        fail("mypyc compiles only for CPython with its global lock")
    compiler = shlex.split(os.environ.get("CC") or sysconfig.get_config_var("CC") or "cc")[0]
    if shutil.which(compiler) is None:
        fail(f"no C compiler ({compiler}) was found")
    if not Path(sysconfig.get_path("include"), "Python.h").is_file():
        fail("Python.h was not found (Debian: python3-dev)")
    return True


def fail(reason: str) -> NoReturn:
    sys.exit(f"error: {SWITCH}=1, but the engine cannot be compiled: {reason}\nhint: leave it out to install plain Python")


def check_that_it_loads(wheel: Path, unpacked: Path) -> None:
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(unpacked)
        suffix = str(sysconfig.get_config_var("EXT_SUFFIX"))
        names = [name.removesuffix(suffix).replace("/", ".") for name in archive.namelist() if name.endswith(suffix)]
    command = [sys.executable, "-c", LOAD, str(unpacked), *names]
    ran = subprocess.run(command, cwd=unpacked, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    if ran.returncode != 0:
        output = ran.stderr.strip() or f"Python ended with {ran.returncode}"
        fail(f"the compiled modules cannot be loaded: {output.splitlines()[-1]}")


@contextmanager
def scratch_directory() -> Iterator[Path]:
    """Have setuptools keep what it makes on the way in a new directory: in `build/` of a clone it would
    find modules of earlier versions, and put them into the wheel.
    """
    with tempfile.TemporaryDirectory(prefix="raft-engine-") as directory:
        settings = Path(directory, "setup.cfg")
        settings.write_text(f"[build]\nbuild_base = {directory}\n", "utf-8")
        with patch.dict(os.environ, {"DIST_EXTRA_CONFIG": str(settings), DIRECTORY: directory}):
            yield Path(directory)
