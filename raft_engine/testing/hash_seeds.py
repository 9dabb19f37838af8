"""Runs a function in new processes, which differ in `hash` and so in the order of sets."""

from __future__ import annotations

import logging
import os
import pickle
import subprocess
import sys
from collections.abc import Callable
from typing import Final, cast

_IN_CHILD: Final = "RAFT_ENGINE_IN_CHECK"
"""This variable keeps a module that runs a check at import from starting processes without end."""
_PROGRAM: Final = """
import os, pickle, sys
with open(os.dup(1), "wb") as output:
    os.dup2(2, 1)
    pickle.dump(pickle.load(sys.stdin.buffer)(), output)
os._exit(0)
"""
"""What the function prints goes to stderr, so that stdout has only the result. The child does not
wait for threads that an import has started.
"""

logger = logging.getLogger("raft_engine.recipes")


def with_two_hash_seeds[T](work: Callable[[], list[T]]) -> list[tuple[T, T]]:
    """Return the results of `work` from two processes, in pairs.

    If another process cannot import or run `work`, log a warning and return no pairs.
    """
    if _IN_CHILD in os.environ:
        return []
    try:
        return [*zip(_in_child(work, "1"), _in_child(work, "2"), strict=True)]
    except Exception as error:  # noqa: BLE001 (pickle raises many types)
        logger.warning("the order of sets is only partly checked; pass a class that another process can import: %s", error)
        return []


def _in_child[T](work: Callable[[], T], seed: str) -> T:
    env = os.environ | {"PYTHONHASHSEED": seed, "PYTHONPATH": os.pathsep.join(map(str, sys.path)), _IN_CHILD: "1"}
    words = [sys.executable, "-P", "-c", _PROGRAM]
    ended = subprocess.run(words, input=pickle.dumps(work), env=env, capture_output=True, check=False)  # noqa: S603
    if ended.returncode:
        raise ChildProcessError(ended.stderr.decode(errors="replace").strip().rpartition("\n")[2])
    return cast("T", pickle.loads(ended.stdout))  # noqa: S301 (from our own child)
