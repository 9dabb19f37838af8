"""Plant one bug at a time in the code that decides most, and check that a test fails for each.

    python -m tests.campaigns.mutation [--again] [--seconds S] [--jobs 2] [PART…] [--tests FILE…]

mutmut makes the mutants. Its runner is not used, because that runner leaves out decorated functions, such as the
commands of locks and queues, and runs every test that enters a mutated function. Here a first run notes the tests in
which the mutated expression would have another value. Only those tests then run with the mutant, in a forked
process, the quickest first.

A mutant that no test can detect is listed in `equivalent_mutants/`, with the reason. Any other survivor fails the run.
"""

# ruff: noqa: T201 (this is a command, and printing is what it does)

from __future__ import annotations

import argparse
import gc
import json
import math
import os
import resource
import signal
import sys
import time
import traceback
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import suppress
from functools import partial
from multiprocessing import get_context
from pathlib import Path
from typing import Any, NamedTuple

import pytest
import tomli
from _pytest.runner import runtestprotocol

from tests.campaigns.mutated_source import Mutant, Source
from tests.campaigns.mutation_parts import PARTS, Part

ROOT = Path(__file__).resolve().parents[2]
EQUIVALENT = Path(__file__).with_name("equivalent_mutants")
SURVIVORS = ROOT / ".demo" / "survivors"


class Trial(NamedTuple):
    """A test's run without a mutant, and the mutants that would have changed a value in that run."""

    test: int
    has_passed: bool
    cpu_s: float
    wall_s: float
    reached: list[str]


def in_child(work: Callable[[], Any]) -> Any:
    """Return the result of `work` in a forked process, or None if that process dies."""
    reading, writing = os.pipe()
    if not (pid := os.fork()):
        try:
            os.setpgid(0, 0)
            resource.setrlimit(resource.RLIMIT_DATA, (4 << 30, 4 << 30))
            with os.fdopen(writing, "w") as pipe:
                print(json.dumps(work()), file=pipe)
        except BaseException:
            traceback.print_exc(file=sys.__stderr__)
        finally:
            os._exit(0)
    os.close(writing)
    try:
        with os.fdopen(reading) as pipe:
            line = pipe.readline()
    finally:
        with suppress(ProcessLookupError):
            os.killpg(pid, signal.SIGKILL)
        os.waitpid(pid, 0)
    return json.loads(line) if line else None


def _do(number: int) -> Any:
    return in_child(_WORK[number])


_WORK: list[Callable[[], Any]] = []


class Campaign:
    """A pytest plugin that runs the collected tests against the mutants of one part."""

    def __init__(self, part: Part, wanted: Callable[[str], bool], jobs: int, seconds: float) -> None:
        self.sources = [Source(ROOT, path, wanted) for path in part.sources]
        self.mutants = [mutant for source in self.sources for mutant in source.mutants]
        self.survivors: list[Mutant] = []
        self._is_pure = part.is_pure
        self._jobs = jobs
        self._seconds = seconds
        self._items: list[pytest.Item] = []

    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        assert not session.testsfailed, "the tests cannot be collected"
        self._items = session.items
        session.config._tmp_path_factory.getbasetemp()
        gc.unfreeze()
        for source in self.sources:
            source.find_functions()
        gc.freeze()
        chunks = [range(len(self._items))[start :: self._jobs] for start in range(self._jobs)]
        trials = [Trial(*row) for rows in self._map(partial(self._probe, chunk) for chunk in chunks) for row in rows]
        failed = [self._items[trial.test].nodeid for trial in trials if not trial.has_passed]
        assert not failed, f"these tests fail without a mutant: {failed}"
        reaching = defaultdict(list)
        for trial in sorted(trials, key=lambda trial: trial.cpu_s):
            for name in trial.reached:
                if sum(earlier.cpu_s for earlier in reaching[name]) < self._seconds:
                    reaching[name].append(trial)
        attempts = (partial(self._survives, mutant, reaching[mutant.name]) for mutant in self.mutants)
        for mutant, survives in zip(self.mutants, self._map(attempts), strict=True):
            if survives:
                self.survivors.append(mutant)
                print(
                    f"line {mutant.line} survived {len(reaching[mutant.name])} tests: {mutant.name}",
                    file=sys.__stdout__,
                    flush=True,
                )
        return True

    def _map(self, work: Iterable[Callable[[], Any]]) -> Iterator[Any]:
        _WORK[:] = work
        with ProcessPoolExecutor(self._jobs, get_context("fork")) as pool:
            yield from pool.map(_do, range(len(_WORK)))

    def _passes(self, test: int) -> bool:
        return not any(report.failed for report in runtestprotocol(self._items[test], log=False))

    def _probe(self, tests: Iterable[int]) -> list[Trial]:
        reached: set[str] = set()
        for source in self.sources:
            source.install_probes(reached, is_pure=self._is_pure)
        trials = []
        for test in tests:
            cpu, wall = time.process_time(), time.monotonic()
            has_passed = self._passes(test)
            trials.append(Trial(test, has_passed, time.process_time() - cpu, time.monotonic() - wall, [*reached]))
            reached.clear()
        return trials

    def _survives(self, mutant: Mutant, trials: list[Trial]) -> bool:
        """Return whether all tests pass. A test that spins or hangs ends the process, which counts as a failure."""
        mutant.install()
        for trial in trials:
            signal.setitimer(signal.ITIMER_PROF, 3 + 4 * trial.cpu_s)
            signal.setitimer(signal.ITIMER_REAL, 15 + 4 * trial.wall_s)
            if not self._passes(trial.test):
                return False
        return True


def run_part(name: str, options: argparse.Namespace) -> bool:
    """Run one part, and return whether a test fails for each mutant that is not listed as equivalent."""
    record = SURVIVORS / f"{name}.json"
    equivalent = tomli.loads((EQUIVALENT / f"{name}.toml").read_text("utf-8"))
    earlier = set(json.loads(record.read_text("utf-8"))) if options.again else None
    existing = set()

    def wanted(mutant: str) -> bool:
        existing.add(mutant)
        return mutant not in equivalent and (earlier is None or mutant in earlier)

    campaign = Campaign(PARTS[name], wanted, options.jobs, options.seconds)
    print(f"{name}: trying {len(campaign.mutants)} of {len(existing)} mutants", flush=True)
    arguments = ["-qq", "--capture=sys", "--tb=no", "-p", "no:cacheprovider", "-o", "faulthandler_timeout=0"]
    if pytest.main([*arguments, *(options.tests or PARTS[name].tests)], plugins=[campaign]) != pytest.ExitCode.OK:
        return False
    survivors = [mutant.name for mutant in campaign.survivors]
    record.parent.mkdir(parents=True, exist_ok=True)
    record.write_text(json.dumps(survivors, indent=0), "utf-8")
    outdated = sorted(equivalent.keys() - existing)
    for mutant in outdated:
        print(f"listed as equivalent, but no longer exists: {mutant}")
    killed = len(campaign.mutants) - len(survivors)
    print(f"{name}: {killed} killed, {len(survivors)} survived, {len(equivalent)} listed as equivalent", flush=True)
    return not survivors and not outdated


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"any of {', '.join(PARTS)}; all by default")
    parser.add_argument("--again", action="store_true", help="try only the survivors of the last run")
    parser.add_argument("--tests", nargs="+", help="run these tests instead of the part's own")
    parser.add_argument("--seconds", type=float, default=math.inf, help="try a mutant for about so much CPU time at most")
    parser.add_argument("--jobs", type=int, default=2)
    options = parser.parse_args()
    if unknown := [name for name in options.parts if name not in PARTS]:
        parser.error(f"there is no part {unknown[0]}; the parts are {', '.join(PARTS)}")
    os.chdir(ROOT)
    results = []
    for name in options.parts or PARTS:
        if not (pid := os.fork()):  # pytest can run only once in a process
            return 0 if run_part(name, options) else 1
        results.append(os.waitpid(pid, 0)[1])
    return int(any(results))


if __name__ == "__main__":
    sys.exit(main())
