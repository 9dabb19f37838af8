"""Whole runs of raftctl: its start-up beside other Python programs, and long commands over TLS."""

from __future__ import annotations

import base64
import os
import resource
import statistics
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path

import httpx
from curves import CALM, fill
from rows import Group, Options, Row, turns, wait_for_all
from systems import BIN, CLUSTER, ROOT, TLS_EVERYWHERE, BenchError, Ours, importing, installed_build, tree_of

PATRONICTL = "patronictl --help"
PIP = "pip --version"
MINIMAL = "minimal Typer program"
LISTING = "kv list"
ON_TERMINAL = "status on a terminal"
TAB_KEY = {"_RAFTCTL_COMPLETE": "complete_bash", "COMP_WORDS": "raftctl sta", "COMP_CWORD": "1"}
START_UP_ROUNDS = 15
KEYS = 100_000
BATCH = 100

Run = Callable[[], None]


def start_up(options: Options) -> Iterator[Row]:
    """Short runs of raftctl beside other Python programs; with --beside, that commit's raftctl too."""
    if not (BIN / "patronictl").exists():
        raise BenchError("patronictl is missing (sh benchmarks/install.sh installs it)")
    trees = _trees(options)
    with Ours(tree=trees["ours"]) as system:
        peers = {line: program(line, importing(ROOT)) for line in (PATRONICTL, PIP)}
        peers[MINIMAL] = program(f"python -m benchmarks.minimal_program {system.urls[0]}/v1/status", importing(ROOT))
        for name, words, variables, goals in (
            ("status -o json", "status -o json", {}, {PATRONICTL: 0.85, MINIMAL: 1.3}),
            ("status into a pipe", "status", {}, {MINIMAL: 1.3}),
            (ON_TERMINAL, "status", {}, {MINIMAL: 1.3}),
            ("trigger heartbeat", "trigger heartbeat", {}, {PATRONICTL: 0.85}),
            ("--help", "--help", {}, {PIP: 1.0}),
            ("at the Tab key", "", TAB_KEY, {PIP: 1.4}),
        ):
            runs = {
                who: program(f"raftctl {words}", context_of(system, tree) | variables, on_terminal=name == ON_TERMINAL)
                for who, tree in trees.items()
            }
            runs |= {peer: peers[peer] for peer in goals}
            for run in runs.values():
                run()  # writes the bytecode
            row = Row(f"raftctl {name}: start to end", "ms", goals, below=True)
            yield _timed(row, runs, max(START_UP_ROUNDS, options.rounds))


def over_tls(options: Options) -> Iterator[Row]:
    """`kv list` and `rejoin-node` with 100,000 keys over TLS; with --beside, that commit's raftctl too."""
    trees = _trees(options)
    with Ours(tree=trees["ours"], tls=TLS_EVERYWHERE) as system:
        leader = system.leader()
        with httpx.Client(base_url=system.urls[leader], verify=system.context, trust_env=False, timeout=60) as client:
            for first in range(0, KEYS, BATCH):
                keys = [base64.b64encode(b"key/%09d" % number).decode() for number in range(first, first + BATCH)]
                puts = [{"op": "put", "key_base64": key, "value_base64": key} for key in keys]
                if (reply := client.post("/v1/kv", json={"ops": puts})).is_error:
                    raise BenchError(f"the keys cannot be written: {reply.text}")
        wait_for_all(system)
        follower = (leader + 1) % len(system.urls) + 1
        for tree in trees.values():
            program("raftctl status", context_of(system, tree))()  # writes the bytecode
        for name, line in (("kv list", "kv list"), ("rejoin-node", f"rejoin-node {follower} --yes --confirm {CLUSTER}")):
            runs = {who: program(f"raftctl {line}", context_of(system, tree)) for who, tree in trees.items()}
            yield _timed(
                Row(f"raftctl {name}, {KEYS:,} keys, TLS: start to end", "ms", {}, below=True), runs, options.rounds
            )


def usage(options: Options) -> Iterator[Row]:
    """`kv usage` of a million keys, beside `kv list` with their values. One node answers both, so only one runs."""
    tree = installed_build()
    with Ours(CALM, tree=tree, nodes=1) as system:
        fill(system.urls[system.leader()], 0, options.usage_keys)
        environment = context_of(system, tree)
        runs = {"ours": program("raftctl kv usage", environment), LISTING: program(f"raftctl {LISTING}", environment)}
        runs["ours"]()  # writes the bytecode, and fills the page cache
        row = Row(f"raftctl kv usage, {options.usage_keys:,} keys: start to end", "ms", {LISTING: 1.0}, below=True)
        yield _timed(row, runs, options.rounds)


def _trees(options: Options) -> dict[str, Path]:
    return {"ours": installed_build()} | ({options.beside: tree_of(options.beside)} if options.beside else {})


def context_of(system: Ours, tree) -> dict[str, str]:
    """Return the environment in which the raftctl of `tree` finds the cluster through a context."""
    config = system.directory / "raftctl.toml"
    cacert = 'cacert = "certs/ca.crt"\n' if system.context else ""
    config.write_text(f'current-context = "bench"\n[contexts.bench]\nendpoints = {system.urls}\n{cacert}')
    return importing(tree) | {"RAFTCTL_CONFIG": str(config), "RAFTCTL_STATE": str(system.directory / "raftctl")}


def program(line: str, environment: Mapping[str, str], *, on_terminal: bool = False) -> Run:
    """Return a run of a program. Nobody reads the terminal, so the output there must be short."""
    executable, *words = line.split()
    variables = {name: value for name, value in environment.items() if name != "PYTHONDONTWRITEBYTECODE"}

    def run() -> None:
        ends = os.openpty() if on_terminal else ()
        output = ends[1] if ends else subprocess.PIPE
        done = subprocess.run([BIN / executable, *words], stdout=output, stderr=subprocess.PIPE, check=False, env=variables)
        for end in ends:
            os.close(end)
        if done.returncode != 0:
            raise BenchError(f"{line} ended with {done.returncode}: {done.stderr.decode().strip()}")

    return run


def _timed(row: Row, runs: Mapping[str, Run], rounds: int) -> Row:
    """Add the elapsed time of each run to the row, and note their processor time."""
    used_ms: dict[str, list[float]] = {who: [] for who in runs}
    for who in turns(list(runs), rounds):
        begun, used_s = time.perf_counter(), children_s()
        runs[who]()
        row.add(who, 1000 * (time.perf_counter() - begun))
        used_ms[who].append(1000 * (children_s() - used_s))
    row.notes.append("processor time: " + ", ".join(f"{who} {statistics.median(ms):.0f} ms" for who, ms in used_ms.items()))
    return row


def children_s() -> float:
    """Return the CPU time of all programs that have ended so far."""
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime


COMMAND_GROUPS: dict[str, Group] = {"command-line": start_up, "command-line-tls": over_tls, "kv-usage": usage}
