"""Compiles one C file into a module, so that tests of the plain source reach it too."""

from __future__ import annotations

import importlib.util
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[1]


def build(name: str, source: Path, directory: Path, *flags: str):
    headers = sysconfig.get_path("include")
    if shutil.which("cc") is None or not Path(headers, "Python.h").is_file():
        pytest.skip("needs a C compiler and Python.h")
    library = directory / f"{source.stem}.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-O1", f"-I{headers}", *flags, source, "-o", library], check=True)
    spec = importlib.util.spec_from_file_location(name, library)
    with pytest.MonkeyPatch.context() as patch:  # a C module registers itself, and later engines would use it
        patch.setitem(sys.modules, name, None)
        module = importlib.util.module_from_spec(spec)
        spec.loader.exec_module(module)
    return module
