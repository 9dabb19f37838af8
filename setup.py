"""What the package consists of: the plain source, or with RAFT_ENGINE_COMPILED=1 its hot modules
compiled as well.

Compiling needs mypy and a C compiler (docs/internals/design.md).

`make compiled` builds in a copy of the clone, because compiled modules next to the source would
hide edits. A debugger cannot step into compiled functions, and tests that change the source text
need the plain build. mypyc's C output is not patched, as that needs CPython's private interfaces.

Compiled modules follow these rules:

- msgspec structs with `msgspec.field` defaults (the core's events) are not compiled. Neither are
  classes that other classes derive from.
- A constant that a test changes must not be `Final`.
- A value that is declared as a `frozenset` must really be one.
- The handle (`api/writes.py`) checks the types of arguments first, because mypyc's own message is
  less helpful.
- `raise … from` loses its cause in compiled code. So the module that attributes an exception to the
  state machine is not compiled.
- Nothing awaits or uses `yield from`. mypyc passes a cancellation on with a deprecated form of `throw`, so the
  cancellation turns into another exception in a program that makes warnings errors.
"""

from __future__ import annotations

import os
import re
import sys
import tomllib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from setuptools import Extension, setup
from setuptools.command.build_ext import build_ext

ROOT = Path(__file__).resolve().parent
JOBS_MAX = 4
"""Compilers at once; more would strain the memory of a small container on a large machine."""
STRUCTS = {
    "raft_engine/core/commands.py",
    "raft_engine/core/events.py",
}
"""Structs of msgspec, without code to gain from; and a default that is a `msgspec.field` is not of
the type that mypyc checks.
"""
SELDOM = {
    "raft_engine/core/barrier.py",
    "raft_engine/core/copy_confirmation.py",
    "raft_engine/core/election.py",
    "raft_engine/core/heartbeating.py",
    "raft_engine/core/invariants.py",
    "raft_engine/core/leadership_transfer.py",
    "raft_engine/core/membership_change.py",
    "raft_engine/core/reporting.py",
    "raft_engine/core/restored_memory.py",
    "raft_engine/core/reverting.py",
    "raft_engine/core/self_exclusion.py",
    "raft_engine/core/snapshot_sending.py",
}
"""Rules that no write and no read calls: a quarter of the time that compiling takes."""
NOT_COMPILED = STRUCTS | SELDOM
COMPILED = (
    "raft_engine/core/[!_]*.py",
    "raft_engine/kv/blocks.py",
    "raft_engine/kv/plain_puts.py",
    "raft_engine/kv/sqlite/row_checks.py",
    "raft_engine/management/http/fast_*.py",
    "raft_engine/management/routes/kv_operations.py",
    "raft_engine/management/write_routing.py",
    "raft_engine/runtime/apply_worker.py",
    "raft_engine/runtime/batching.py",
    "raft_engine/runtime/busy_polling.py",
    "raft_engine/runtime/deadlines.py",
    "raft_engine/runtime/demand_meter.py",
    "raft_engine/runtime/dispatcher.py",
    "raft_engine/runtime/entry_cache.py",
    "raft_engine/runtime/loop.py",
    "raft_engine/runtime/peer_sender.py",
    "raft_engine/runtime/replication_linger.py",
    "raft_engine/runtime/request_sizing.py",
    "raft_engine/runtime/ticker.py",
    "raft_engine/runtime/tickets.py",
    "raft_engine/runtime/waiting_writes.py",
    "raft_engine/service/write_queue.py",
    "raft_engine/storage/log/seal.py",
    "raft_engine/storage/log/state.py",
    "raft_engine/transport/codec.py",
    "raft_engine/transport/reporting.py",
    "raft_engine/types/counters.py",
    "raft_engine/types/entry_batches.py",
)
MYPY_FLAGS = (
    "--config-file=",
    "--ignore-missing-imports",
    "--follow-imports=silent",  # the mypy of a build may object to a module that is not compiled at all
    "--no-error-summary",
)
COMPILER_FLAGS = (
    "-Wno-error",  # a warning that only a newer compiler knows is no reason to fail
    "-fvisibility=hidden",  # modules call each other directly
    "-fno-plt",
)
EXTRAS = ("test", "bench", "dev")
"""The dependency groups that are also published as extras. The empty extra `etcd` keeps `raftctl[etcd]` installing."""


def requirements(group: str) -> list[str]:
    """Return the requirements of a dependency group of pyproject.toml, with those of the groups that it includes."""
    listed = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["dependency-groups"][group]
    return [each for item in listed for each in ([item] if isinstance(item, str) else requirements(item["include-group"]))]


def description() -> str:
    """Return the README for a package index, where links and pictures inside the repository would lead nowhere."""
    text = re.sub(r"!\[[^]]*]\([^):]*\)", "", (ROOT / "README.md").read_text("utf-8"))
    return re.sub(r"\[([^]]*)]\([^):]*\)", r"\1", text)


def extensions() -> list[Extension]:
    if os.environ.get("RAFT_ENGINE_COMPILED") != "1":
        return []
    try:
        from mypyc.build import mypycify
    except ImportError:
        sys.exit("error: RAFT_ENGINE_COMPILED=1 needs mypy\nhint: pip install mypy, and pip's --no-build-isolation")
    found = {str(path.relative_to(ROOT)) for pattern in COMPILED for path in ROOT.glob(pattern)}
    made: list[Extension] = mypycify(
        [*MYPY_FLAGS, *sorted(found - NOT_COMPILED)],
        opt_level="2",
        multi_file=True,
        debug_level="0",
        group_name="raft_engine",
        target_dir=os.environ.get("RAFT_ENGINE_BUILD_DIRECTORY", "build"),
    )
    for extension in made:
        extension.extra_compile_args = [*extension.extra_compile_args, *COMPILER_FLAGS]
    return made


class BuildExtensions(build_ext):
    """Compiles on all processors, also the files of one extension, which setuptools takes in
    turn.
    """

    def build_extensions(self) -> None:
        compile_in_turn = self.compiler.compile
        self.parallel = min(os.cpu_count() or 1, JOBS_MAX)
        with ThreadPoolExecutor(self.parallel) as jobs:

            def compile_at_once(sources: list[str], **options: Any) -> list[str]:
                return list(jobs.map(lambda source: compile_in_turn([source], **options)[0], sources))

            self.compiler.compile = compile_at_once
            super().build_extensions()


if __name__ == "__main__":
    setup(
        long_description=description(),
        long_description_content_type="text/markdown",
        extras_require={"etcd": [], **{name: requirements(name) for name in EXTRAS}},
        ext_modules=extensions(),
        cmdclass={"build_ext": BuildExtensions},
    )
