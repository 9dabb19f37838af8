"""Hashes the source of an application's classes, by which nodes tell its versions apart."""

from __future__ import annotations

import functools
import hashlib
import inspect
import sys
from pathlib import Path


@functools.lru_cache(maxsize=1024)
def hash_of_source(*classes: type, as_text: bool = False) -> bytes:
    """Return the SHA-256 of the modules that define the classes, or no bytes if a source is missing.

    The files are read only once, because a deploy may replace them while the old code runs.

    Args:
        as_text: Hash the decoded lines instead of the bytes. The ids that members store and compare use
            the first form for replicated classes, and the second for other state machines.
    """
    try:
        if as_text:
            source = "".join(inspect.getsource(sys.modules[cls.__module__]) for cls in classes).encode()
        else:
            source = b"".join(Path(inspect.getfile(cls)).read_bytes() for cls in classes)
    except OSError, TypeError, KeyError:
        return b""
    return hashlib.sha256(source).digest() if source else b""
