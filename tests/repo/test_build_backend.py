"""Is a wheel plain by default, and either compiled or refused if compiling is asked for?

The package that is built is a small one, whose machine code is a few lines of C.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import sysconfig
import zipfile
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[2]
PYPROJECT = """
[build-system]
requires = ["setuptools"]
build-backend = "build_backend"
backend-path = ["scripts"]
[project]
name = "small"
version = "1"
dependencies = ["msgspec>=0.19", "rich"]
[tool.setuptools]
package-dir = { "" = "." }
[tool.setuptools.packages.find]
include = ["raft_engine*"]
"""
SETUP = """
import os
from setuptools import Extension, setup
compiled = os.environ.get("RAFT_ENGINE_COMPILED") == "1"
made = [Extension("raft_engine.fast", ["fast.c"], extra_compile_args=["-Wno-error"])] if compiled else []
setup(ext_modules=made)
"""
MODULE = """
#include <Python.h>
static struct PyModuleDef module = {PyModuleDef_HEAD_INIT, "fast", 0, -1, 0};
PyMODINIT_FUNC PyInit_fast(void) { return PyModule_Create(&module); }
"""
UNLOADABLE = "int nothing_that_python_looks_for;"
NO_C = "this is no C"
CAN_COMPILE = (
    shutil.which((sysconfig.get_config_var("CC") or "cc").split()[0]) is not None
    and Path(sysconfig.get_path("include"), "Python.h").is_file()
)
needs_a_compiler = pytest.mark.skipif(not CAN_COMPILE, reason="needs a C compiler and Python.h")


@pytest.fixture
def clone(tmp_path: Path) -> Path:
    clone = tmp_path / "clone"
    (clone / "scripts").mkdir(parents=True)
    shutil.copy(ROOT / "scripts" / "build_backend.py", clone / "scripts")
    (clone / "raft_engine").mkdir()
    (clone / "raft_engine" / "__init__.py").touch()
    (clone / "pyproject.toml").write_text(PYPROJECT)
    (clone / "setup.py").write_text(SETUP)
    (clone / "fast.c").write_text(MODULE)
    return clone


def call(clone: Path, hook: str, *arguments: str, **environment: str) -> subprocess.CompletedProcess[str]:
    """Call a hook as pip does, in a process of its own."""
    code = "import sys; sys.path.insert(0, 'scripts'); import build_backend as it; print(getattr(it, sys.argv[1])(*sys.argv[2:]))"
    kept = {name: value for name, value in os.environ.items() if name not in {"RAFT_ENGINE_COMPILED", "CC"}}
    return subprocess.run(
        [sys.executable, "-c", code, hook, *arguments],
        cwd=clone,
        env={**kept, **environment},
        capture_output=True,
        text=True,
        check=False,
    )


def wheel(clone: Path, **environment: str) -> tuple[str, set[str]]:
    """Return the name of a wheel, and what it has beside Python files."""
    ran = call(clone, "build_wheel", str(clone), **environment)
    assert ran.returncode == 0, ran.stderr
    name = ran.stdout.split()[-1]
    with zipfile.ZipFile(clone / name) as archive:
        files = {file for file in archive.namelist() if not file.endswith(".py") and ".dist-info" not in file}
    assert not (clone / "build").exists()
    return name, files


@pytest.mark.parametrize("environment", [{}, {"RAFT_ENGINE_COMPILED": "0"}, {"CC": "no-such-compiler"}])
def test_a_wheel_is_plain_unless_asked_and_requires_nothing_more(clone: Path, environment: dict[str, str]):
    assert wheel(clone, **environment) == ("small-1-py3-none-any.whl", set())
    assert call(clone, "get_requires_for_build_wheel", **environment).stdout.splitlines()[-1] == "[]"


@needs_a_compiler
def test_a_wheel_is_compiled_for_the_python_that_builds_it(clone: Path):
    name, files = wheel(clone, RAFT_ENGINE_COMPILED="1")
    tag = f"cp{sys.version_info.major}{sys.version_info.minor}"
    assert name.startswith(f"small-1-{tag}-{tag}-linux_")
    assert files == {f"raft_engine/fast{sysconfig.get_config_var('EXT_SUFFIX')}"}


@needs_a_compiler
@pytest.mark.parametrize(
    ("source", "reason"), [(NO_C, "fast.c:1:1: error: "), (UNLOADABLE, "cannot be loaded: ImportError: ")]
)
def test_what_cannot_be_compiled_or_loaded_leaves_no_wheel(clone: Path, source: str, reason: str):
    (clone / "fast.c").write_text(source)
    ran = call(clone, "build_wheel", str(clone), RAFT_ENGINE_COMPILED="1")
    assert (ran.returncode, list(clone.glob("*.whl"))) == (1, [])
    assert reason in ran.stderr


@needs_a_compiler
def test_compiling_requires_mypy_and_every_dependency(clone: Path):
    required = call(clone, "get_requires_for_build_wheel", RAFT_ENGINE_COMPILED="1").stdout.splitlines()[-1]
    assert required == "['mypy>=2.5,<3', 'msgspec>=0.19', 'rich']"


@pytest.mark.parametrize(("switch", "reason"), [("1", "no C compiler (no-such-compiler)"), ("yes", "is 'yes'")])
def test_an_impossible_build_fails_before_mypy_is_downloaded(clone: Path, switch: str, reason: str):
    ran = call(clone, "get_requires_for_build_wheel", RAFT_ENGINE_COMPILED=switch, CC="no-such-compiler -pthread")
    assert ran.returncode == 1
    assert reason in ran.stderr


def test_a_source_archive_can_be_built_from(clone: Path):
    shutil.copy(ROOT / "MANIFEST.in", clone)
    name = call(clone, "build_sdist", str(clone)).stdout.split()[-1]
    shutil.unpack_archive(clone / name, clone / "unpacked", filter="data")
    (unpacked,) = (clone / "unpacked").iterdir()
    assert wheel(unpacked, RAFT_ENGINE_COMPILED="0")[0] == "small-1-py3-none-any.whl"
