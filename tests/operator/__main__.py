"""The operator simulator: the real raftctl against real nodes, in virtual time, under faults.

    python -m tests.operator --commands 2000                 seeds from 1 on, until so many commands
    python -m tests.operator --commands 100000 --first 5000 --jobs 2
    python -m tests.operator --seed 17 --only 3,9,9.0        replay these steps of one seed
    python -m tests.operator --table "empty: purge" --trace  the cells of table.py that match a pattern

Each seed runs in a forked process. See docs/internals/testing.md.

A seed draws the following:

- **The cluster's past.** The cluster has 1 to 7 voters, and may have had learners, membership
  changes, purges, a rejoin, a restore or a recovery. It runs the store on disk, the store in
  memory, or an application.
- **The way to the cluster.** raftctl gets all endpoints, one endpoint, a dead endpoint, an endpoint
  of another cluster, or a load balancer. Its token may be missing or wrong, or may have too low a
  role.
- **The command.** The arguments are plausible or implausible. The command is a dry run, is
  confirmed by options or at the prompt, or is declined. The command may be repeated, resumed or
  aborted. `doctor --fix` is among the commands.
- **Faults between two requests, and at the prompt.** Leadership moves, or a node dies, hangs or
  returns. A link is cut or slow, or a request or reply is lost or late. A client writes, a second
  operator acts, or a clock jumps. raftctl gets Ctrl-C or is killed, and may lose its journals.
- **Faults between commands.** All of the above can happen. A node may also return on an older copy
  of its directory, and any number of disks or machines may be lost.

In the simulation, the pauses between raftctl's polls grow longer, as they would on a busy machine.
An election takes 0.9 to 1.5 s. A simulated node of version 0.9 runs the current code, and only
reports that version.
"""

# ruff: noqa: T201 (this is a command, and printing is what it does)
from __future__ import annotations

import argparse
import ctypes
import gc
import importlib
import itertools
import logging
import os
import pickle
import pkgutil
import random
import re
import select
import shlex
import shutil
import signal
import sys
import tempfile
import time
import traceback
from collections import Counter, defaultdict
from pathlib import Path

from tests.operator import kernel

_PROGRESS_EVERY_S = 30.0
_SEED_CPU_S_MAX = 120
_REPLAYS_MAX = 80
_ADDR_NO_RANDOMIZE = 0x40000
_DIRECTORIES = itertools.count()


def load():
    """Put the simulated machine under the product, and import all that a seed needs."""
    random.seed(0)
    kernel.install()
    for package in ("raftctl", "raft_engine.commands", "raft_engine.lifecycle", "raft_engine.management"):
        for module in pkgutil.walk_packages(importlib.import_module(package).__path__, f"{package}."):
            if not module.name.endswith("__main__") and ".etcd" not in module.name:
                importlib.import_module(module.name)
    for name in ("httpcore", "tomlkit", "rich.table", "rich.console", "tests.operator.simulation"):
        importlib.import_module(name)
    for name in ("network", "machine", "terminal"):
        importlib.import_module(f"tests.operator.{name}").install()
    logging.basicConfig(handlers=[_Crashes()], level=logging.ERROR)
    gc.disable()  # a seed is short, and a collection would touch all pages that it shares
    _warm_up()


def _warm_up():
    """Run a few steps, so that the seeds inherit filled caches."""
    from tests.operator.network import network
    from tests.operator.simulation import Simulation

    root = _new_directory()
    try:
        Simulation(root, 0, steps=12).run()
    finally:
        shutil.rmtree(root)
    kernel.kernel.reset()
    network.reset()


def _new_directory():
    """Return a directory in memory if there is such a place. The length of its name is fixed."""
    place = Path("/dev/shm" if os.access("/dev/shm", os.W_OK) else tempfile.gettempdir())
    root = place / f"raftctl-simulator-{os.getpid():07d}-{next(_DIRECTORIES):07d}"
    root.mkdir(0o700)
    return root


class _Crashes(logging.Handler):
    """Takes an exception that a node logs for a crash."""

    def emit(self, record):
        if record.exc_info and not getattr(kernel.kernel.current.process, "is_unplugged", False):
            kernel.kernel.crashes.append(self.format(record))


class Job:
    """One seed in a process of its own. `kind` is a class to run in place of `Simulation`."""

    def __init__(self, seed, kind=None, **options):
        self.seed, self._kind = seed, kind
        self._root = _new_directory()
        self._pipe, writing = os.pipe()
        sys.stdout.flush()
        self._pid = os.fork()
        if not self._pid:
            try:
                self._simulate(writing, options)
            finally:
                os._exit(0)
        os.close(writing)

    def _simulate(self, writing, options):
        from tests.operator.simulation import Simulation

        signal.signal(signal.SIGINT, signal.SIG_DFL)
        signal.setitimer(signal.ITIMER_VIRTUAL, _SEED_CPU_S_MAX)
        os.chdir(self._root)
        outcome = (self._kind or Simulation)(self._root, self.seed, **options).run()
        with os.fdopen(writing, "wb") as pipe:
            pickle.dump(outcome, pipe)

    def fileno(self):
        return self._pipe

    def outcome(self):
        from tests.operator.simulation import Outcome

        try:
            with os.fdopen(self._pipe, "rb") as pipe:
                data = pipe.read()
        finally:
            os.kill(self._pid, signal.SIGKILL)
            os.waitpid(self._pid, 0)
            shutil.rmtree(self._root)
        return pickle.loads(data) if data else Outcome({}, {}, [], [], "hang", "the seed ended without an outcome")

    def abandon(self):
        os.kill(self._pid, signal.SIGKILL)
        self.outcome()


def _profile(options):
    return {"is_rough": options.rough, "focus": options.focus}


def shortest(seed, outcome, options):
    """Return the outcome of the fewest steps and events found that violate the same oracle."""
    size, replays = max(1, len(outcome.labels) // 2), 0
    while size and replays < _REPLAYS_MAX:
        start = 0
        while start < len(outcome.labels) and replays < _REPLAYS_MAX:
            labels, replays = outcome.labels, replays + 1
            shorter = Job(seed, **_profile(options), only={*labels[:start], *labels[start + size :]}).outcome()
            if shorter.kind == outcome.kind:
                outcome = shorter
            else:
                start += size
        size = min(size, len(outcome.labels)) // 2
    return outcome


def report(seed, outcome, options):
    print("\n".join(outcome.log))
    if outcome.kind:
        print(f"\nseed {seed} fails: {outcome.text}")
        more = " --rough" * options.rough + f" --fault {options.fault}" * bool(options.fault)
        more += "".join(f" --focus {shlex.quote(name)}" for name in options.focus)
        print(f"again: python -m tests.operator --seed {seed} --only {','.join(outcome.labels) or 'none'}{more} --trace")


def summary(counts, events):
    by_command = defaultdict(Counter)
    for (name, code), count in counts.items():
        by_command["explain …" if name.startswith("explain") else name][code] += count
    print(f"\n{'COMMAND':22}{'RUNS':>7}  EXIT CODES")
    for name, codes in sorted(by_command.items(), key=lambda item: -item[1].total()):
        print(f"{name:22}{codes.total():7}  {', '.join(f'{code}: {count}' for code, count in codes.most_common())}")
    print("\nevents:", ", ".join(f"{name} {count}" for name, count in events.most_common()))


def campaign(options):
    """Run seeds until enough commands have passed; return the number of seeds that failed."""
    seeds, jobs, failures = itertools.count(options.first), [], 0
    counts, events, done = Counter(), Counter(), 0
    begun = printed_at = kernel.real_monotonic()

    def progress():
        used_s = sum(os.times()[2:4])
        return (
            f"{counts.total()} commands on {done} seeds from {options.first} on, {failures} failed; "
            f"{kernel.real_monotonic() - begun:.0f} s, {counts.total() / max(used_s, 0.01):.0f} commands a second of CPU"
        )

    try:
        while True:
            while len(jobs) < options.jobs and counts.total() < options.commands and done + len(jobs) != options.seeds:
                jobs.append(Job(next(seeds), **_profile(options), is_traced=options.trace))
            if not jobs:
                break
            job = select.select(jobs, [], [])[0][0]
            jobs.remove(job)
            outcome, done = job.outcome(), done + 1
            counts.update(outcome.counts)
            events.update(outcome.events)
            failures += bool(outcome.kind)
            if outcome.kind and (options.keep_going or options.fault):
                print(*outcome.log[-400:] * options.trace, f"seed {job.seed} fails: {outcome.text}", sep="\n", flush=True)
            elif outcome.kind:
                print(f"seed {job.seed} fails; looking for the shortest sequence", flush=True)
                report(job.seed, shortest(job.seed, outcome, options), options)
            if outcome.kind and not options.keep_going:
                return failures
            if kernel.real_monotonic() - printed_at > _PROGRESS_EVERY_S:
                printed_at = kernel.real_monotonic()
                print(progress(), flush=True)
    finally:
        for job in jobs:
            job.abandon()
    summary(counts, events)
    print(progress())
    return failures


def table(options):
    """Run the chosen cells of the table of states and commands; return whether there are any, and all have passed."""
    from tests.operator.cell import CellRun
    from tests.operator.table import CELLS

    cells = [(state, name) for state, row in CELLS.items() for name in row if re.search(options.table, f"{state}: {name}")]
    failures, followed = 0, set()
    for state, name in cells:
        paths = [()]
        for choices in paths:  # it grows by each step of a hint that no run in this state has followed
            outcome = Job(options.first, CellRun, state=state, name=name, choices=choices).outcome()
            if outcome.kind or options.trace:
                print(f"== {state}: {name} {list(choices)}", *outcome.log, sep="\n", flush=True)
            if outcome.kind:
                failures += 1
                print(f"cell {state}: {name} fails: {outcome.text}", flush=True)
                break
            paths += [path for step, path in outcome.untaken.items() if (state, step) not in followed]
            followed |= {(state, step) for step in outcome.untaken}
    print(f"{len(cells)} cells and {len(followed)} further steps of their hints, {failures} failed")
    return bool(cells) and not failures


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.operator", description=__doc__.partition("\n")[0])
    parser.add_argument("--commands", type=int, default=2000, help="end after so many commands")
    parser.add_argument("--seeds", type=int, help="or after so many seeds")
    parser.add_argument("--first", type=lambda text: int(time.time() if text == "new" else text), default=1, help="or: new")
    parser.add_argument("--jobs", type=int, default=1, help="seeds at a time")
    parser.add_argument("--rough", action="store_true", help="mostly runbooks, and faults in every command")
    parser.add_argument("--focus", action="append", default=[], help="only this command, event or procedure; repeatable")
    parser.add_argument("--keep-going", action="store_true", help="list the seeds that fail, and shorten none")
    parser.add_argument("--seed", type=int, help="print all that happens with this seed")
    parser.add_argument("--only", type=lambda text: set(text.split(",")), help="with --seed: these steps and events")
    parser.add_argument("--shorten", action="store_true", help="with --seed: look for the shortest sequence")
    parser.add_argument("--trace", action="store_true", help="also print the output of commands")
    parser.add_argument("--fault", help="put back this fault of known_faults.py")
    parser.add_argument("--table", nargs="?", const="", metavar="PATTERN", help='run the cells "STATE: COMMAND" of table.py')
    options = parser.parse_args()
    if os.environ.get("PYTHONHASHSEED") != "0":  # the order of sets is part of a run
        ctypes.CDLL(None).personality(_ADDR_NO_RANDOMIZE)  # objects are hashed by their addresses
        os.execve(sys.executable, sys.orig_argv, os.environ | {"PYTHONHASHSEED": "0"})
    if options.fault:
        from tests.operator.known_faults import put_back

        put_back(options.fault)
    load()
    if options.table is not None:
        return 0 if table(options) else 1
    if options.seed is None:
        return 1 if campaign(options) else 0
    outcome = Job(options.seed, only=options.only, is_traced=options.trace, **_profile(options)).outcome()
    report(options.seed, shortest(options.seed, outcome, options) if options.shorten and outcome.kind else outcome, options)
    return 1 if outcome.kind else 0


if __name__ == "__main__":
    try:
        code = main()
    except KeyboardInterrupt:
        code = 130
    except Exception:
        code = traceback.print_exc() or 1
    sys.stdout.flush()
    os._exit(code)  # the interpreter would wait for its main thread in virtual time
