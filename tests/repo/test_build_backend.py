"""Does a wheel get the compiled modules where they can be made, and the plain source with the
reason wherever they cannot?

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
SETUP = f"""
import os, runpy
from setuptools import Extension, setup
real = runpy.run_path({str(ROOT / "setup.py")!r})
compiled = os.environ["RAFT_ENGINE_COMPILED"] == "1"
made = [Extension("raft_engine.fast", ["fast.c"], extra_compile_args=["-Wno-error"])] if compiled else []
setup(ext_modules=made, cmdclass={{"build_py": real["BuildPython"]}})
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
        start_new_session=True,  # without the terminal of the tests
    )


def wheel(clone: Path, **environment: str) -> tuple[str, set[str], str]:
    """Return the name of a wheel, what it has beside Python files, and the output for the user."""
    ran = call(clone, "build_wheel", str(clone), **environment)
    assert ran.returncode == 0, ran.stderr
    name = ran.stdout.split()[-1]
    with zipfile.ZipFile(clone / name) as archive:
        files = {file for file in archive.namelist() if not file.endswith(".py") and ".dist-info" not in file}
        reason = "raft_engine/plain_because.txt"
        assert reason not in files or archive.read(reason).decode().strip() in ran.stderr
    assert not (clone / "build").exists()
    return name, files, next((line for line in ran.stderr.splitlines() if "plain Python" in line), "")


@pytest.mark.exhaustive
@needs_a_compiler
def test_a_wheel_is_compiled_for_the_python_that_builds_it(clone: Path):
    name, files, output = wheel(clone)
    tag = f"cp{sys.version_info.major}{sys.version_info.minor}"
    assert name.startswith(f"small-1-{tag}-{tag}-linux_")
    assert files == {f"raft_engine/fast{sysconfig.get_config_var('EXT_SUFFIX')}"}
    assert output == ""


@pytest.mark.exhaustive
@needs_a_compiler
@pytest.mark.parametrize(
    ("source", "reason"),
    [(NO_C, "compiling failed: fast.c:1:1: error: "), (UNLOADABLE, "the compiled modules cannot be loaded: ImportError: ")],
)
def test_what_cannot_be_compiled_or_loaded_is_installed_plain(clone: Path, source: str, reason: str):
    (clone / "fast.c").write_text(source)
    name, files, output = wheel(clone)
    assert (name, files) == ("small-1-py3-none-any.whl", {"raft_engine/plain_because.txt"})
    assert output.startswith(f"raft_engine is installed as plain Python: {reason}")


@needs_a_compiler
def test_without_mypy_the_wheel_is_plain(clone: Path):
    (clone / "sitecustomize.py").write_text("import sys; sys.modules['mypyc'] = None")
    name, _, output = wheel(clone, PYTHONPATH=str(clone))
    assert name == "small-1-py3-none-any.whl"
    assert ": no mypy was found" in output


def test_without_a_compiler_the_wheel_is_plain_and_nothing_more_is_required(clone: Path):
    name, files, output = wheel(clone, CC="no-such-compiler -pthread")
    assert (name, files) == ("small-1-py3-none-any.whl", {"raft_engine/plain_because.txt"})
    assert output.endswith(": no C compiler (no-such-compiler) was found")
    assert call(clone, "get_requires_for_build_wheel", CC="no-such-compiler").stdout.splitlines()[-1] == "[]"


def test_the_reason_reaches_the_terminal_although_the_installer_hides_the_output(clone: Path):
    code = (
        "import os, sys; os.open(sys.argv[1], os.O_RDWR); "  # becomes the terminal of the new session
        "sys.path.insert(0, 'scripts'); import build_backend; build_backend.build_wheel('.')"
    )
    screen, terminal = os.openpty()
    try:
        environment = {**os.environ, "CC": "no-such-compiler", "RAFT_ENGINE_COMPILED": ""}
        words = [sys.executable, "-c", code, os.ttyname(terminal)]
        subprocess.run(words, cwd=clone, env=environment, capture_output=True, check=True, start_new_session=True)
        os.write(terminal, b"end")
        shown = b""
        while not shown.endswith(b"end"):
            shown += os.read(screen, 4096)
    finally:
        os.close(screen)
        os.close(terminal)
    assert b"\r\nraft_engine is installed as plain Python: no C compiler (no-such-compiler) was found\r\nend" == shown


@needs_a_compiler
def test_compiling_requires_mypy_and_every_dependency(clone: Path):
    required = call(clone, "get_requires_for_build_wheel").stdout.splitlines()[-1]
    assert required == "['mypy>=2.5,<3', 'msgspec>=0.19', 'rich']"


@pytest.mark.exhaustive
def test_the_switch_forces_either_build(clone: Path):
    assert wheel(clone, RAFT_ENGINE_COMPILED="0")[0] == "small-1-py3-none-any.whl"
    forced = call(clone, "build_wheel", str(clone), RAFT_ENGINE_COMPILED="1", CC="no-such-compiler")
    assert forced.returncode == 1
    assert forced.stderr.endswith(
        "error: RAFT_ENGINE_COMPILED=1, but the engine cannot be compiled: no C compiler (no-such-compiler) was found\n"
    )
    wrong = call(clone, "get_requires_for_build_wheel", RAFT_ENGINE_COMPILED="yes")
    assert (wrong.returncode, wrong.stderr.splitlines()[0]) == (1, "error: RAFT_ENGINE_COMPILED is 'yes'")


@pytest.mark.exhaustive
def test_a_source_archive_can_be_built_from(clone: Path):
    shutil.copy(ROOT / "MANIFEST.in", clone)
    name = call(clone, "build_sdist", str(clone)).stdout.split()[-1]
    shutil.unpack_archive(clone / name, clone / "unpacked", filter="data")
    (unpacked,) = (clone / "unpacked").iterdir()
    assert wheel(unpacked, RAFT_ENGINE_COMPILED="0")[0] == "small-1-py3-none-any.whl"
