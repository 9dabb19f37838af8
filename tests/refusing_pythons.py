"""Code for `sitecustomize` that makes Python refuse BLAKE2b, as some distributions do."""

from __future__ import annotations

from pathlib import Path

RED_HAT = """
import _blake2, hashlib

def of_openssl(data=b"", *, usedforsecurity=True):
    raise ValueError("unsupported")

def of_python(*arguments, usedforsecurity=True, blake2b=_blake2.blake2b, **options):
    if usedforsecurity:
        raise ValueError("not available in FIPS mode")
    return blake2b(*arguments, **options)

hashlib.blake2b, _blake2.blake2b = of_openssl, of_python
"""
"""In FIPS mode, `hashlib.blake2b` takes no digest size."""
WITHOUT_BLAKE2 = """
import hashlib, sys

del hashlib.blake2b
sys.modules["_blake2"] = None
"""


def python_path(directory: Path, code: str) -> str:
    """Return a PYTHONPATH with which Python runs `code` at its start."""
    directory.mkdir()
    (directory / "sitecustomize.py").write_text(code, "utf-8")
    return str(directory)
