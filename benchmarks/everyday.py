"""The CPU time of everyday calls that the rates leave out: commands, the Python client, a proxy's headers and small lists."""

from __future__ import annotations

import base64
import itertools
import json
import math
import subprocess
import sys
import threading
import time
from collections.abc import Iterable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

from command_line import START_UP_ROUNDS, children_s, context_of, program
from curves import CALM
from load import key_name, wrk
from rows import HERE, Options, Row, trees_of, turns
from systems import BenchError, Etcd, Ours, System, importing, newest_etcd

ROUNDS_MIN = 5
BATCH = 100
CALLS_PER_S = 800
"""The calls of each Python client in a round, for each of the option's seconds."""
LOADED_KEYS = 1000
LISTED = "few/"
WRITER_KEYS_PER_S = 5000
WRITER_BATCHES = 400
"""After this many batches, the writer overwrites its keys."""
BARE = "http.client"
NO_HEADERS = "no such headers"
_VALUE = base64.b64encode(b"v" * 100).decode()


def everyday(options: Options) -> Iterator[Row]:
    """CPU time of a command, the Python client, a proxy's headers, a small list and a JSON list."""
    if not (etcds := newest_etcd()):
        raise BenchError("there is no etcd (Debian: apt-get install etcd-server; or sh benchmarks/install.sh)")
    ((etcd_name, binary),) = etcds.items()
    if not (etcdctl := Path(binary).with_name("etcdctl")).exists():
        raise BenchError(f"{etcdctl} is missing (sh benchmarks/install.sh installs it)")
    rounds = options.rounds if options.is_quick else max(ROUNDS_MIN, options.rounds)
    seconds = math.ceil(options.seconds)  # wrk takes only whole seconds
    with ExitStack() as stack:
        # A node that polls its sockets would add its idle time to each request.
        ours = {
            name: stack.enter_context(Ours(CALM, "busy_poll_us = 0", tree=tree)) for name, tree in trees_of(options).items()
        }
        etcd = stack.enter_context(Etcd(binary, CALM))
        systems: dict[str, System] = {**ours, etcd_name: etcd}
        for system in systems.values():
            _put(system, [*map(key_name, range(LOADED_KEYS)), *(f"{LISTED}{number}" for number in range(10))])

        def commands(title: str, words: str, etcd_words: str, goals: dict[str, float], rounds: int) -> Row:
            runs = {name: program(f"raftctl {words}", context_of(one, one.tree)) for name, one in ours.items()}
            runs[etcd_name] = program(f"{etcdctl} --endpoints {','.join(etcd.urls)} --command-timeout 60s {etcd_words}", {})
            row = Row(f"everyday: CPU time of {title}", "ms", goals, below=True)
            for run in runs.values():
                run()  # writes the bytecode, and fills the caches
            for name in turns([*runs], rounds):
                used_s = children_s()
                runs[name]()
                row.add(name, 1000 * (children_s() - used_s))
            return row

        key = key_name(0)
        yield commands(
            "`kv get`", f"kv get {key}", f"get {key}", {}, rounds if options.is_quick else max(START_UP_ROUNDS, rounds)
        )
        yield from _python_client(ours, rounds, CALLS_PER_S * seconds)
        yield from _proxy_headers(ours, rounds, seconds)
        yield _small_list(systems, {etcd_name: 2.5}, rounds, seconds)
        for system in systems.values():
            _put(system, (f"many/{number:09}" for number in range(options.listed_keys)))
        for form in ("json", "jsonl"):
            title = f"`kv list -o {form}`, {options.listed_keys:,} keys"
            yield commands(title, f"kv list many/ -o {form}", "get --prefix many/ -w json", {etcd_name: 3}, rounds)


def _put(system: System, keys: Iterable[str]) -> None:
    """Write keys at the leader, in batches."""
    leader, rest = system.leader(), iter(keys)
    while batch := [*itertools.islice(rest, BATCH)]:
        system.call(leader, *_batch(system, batch), timeout_s=60)


def _batch(system: System, keys: Iterable[str]) -> tuple[str, object]:
    """Return the path and the body of a request that writes keys."""
    if isinstance(system, Etcd):
        puts = [{"requestPut": {"key": base64.b64encode(key.encode()).decode(), "value": _VALUE}} for key in keys]
        return "/v3/kv/txn", {"success": puts}
    return "/v1/kv", {"ops": [{"op": "put", "key": key, "value_base64": _VALUE} for key in keys]}


def _python_client(ours: Mapping[str, Ours], rounds: int, calls: int) -> Iterable[Row]:
    rows = {kind: Row(f"everyday: CPU time of `{kind}.get`", "µs", {BARE: 2}, below=True) for kind in ("Keys", "AsyncKeys")}
    for name in turns([*ours], rounds):
        system = ours[name]
        words = [sys.executable, str(HERE / "key_client.py"), system.urls[system.leader()], key_name(0), str(calls)]
        done = subprocess.run(words, capture_output=True, text=True, check=False, env=importing(system.tree))
        if done.returncode != 0:
            raise BenchError(f"key_client.py ended with {done.returncode}: {done.stderr.strip()}")
        used_us = json.loads(done.stdout)
        for kind, row in rows.items():
            row.add(name, used_us[kind])
            if name == "ours":
                row.add(BARE, used_us[BARE])
    return rows.values()


def _proxy_headers(ours: Mapping[str, Ours], rounds: int, seconds: int) -> Iterator[Row]:
    for action in ("get", "put"):
        row = Row(
            f"everyday: CPU time of the nodes for a {action.upper()} with a proxy's headers",
            "µs",
            {NO_HEADERS: 1.1},
            below=True,
        )
        for name in turns([*ours, NO_HEADERS], rounds):
            system = ours.get(name, ours["ours"])
            row.add(name, _cost_us(system, seconds, ACTION=action, KEYS=LOADED_KEYS, VALUE=100, TRACED=int(name in ours)))
        yield row


def _small_list(systems: Mapping[str, System], goals: dict[str, float], rounds: int, seconds: int) -> Row:
    row = Row("everyday: CPU time of the nodes for a list of 10 keys beside a writer", "µs", goals, below=True)
    for name in turns([*systems], rounds):
        system = systems[name]
        with _writing(system):
            time.sleep(seconds)  # until the recent writes have reached their usual number
            used_s, begun = sum(system.cpu_s()), time.monotonic()
            time.sleep(seconds)
            writers_share = (sum(system.cpu_s()) - used_s) / (time.monotonic() - begun)
            row.add(name, _cost_us(system, seconds, writers_share, ACTION="list", PREFIX=LISTED, KEYS=1))
    return row


def _cost_us(system: System, seconds: int, others_share: float = 0.0, **load: object) -> float:
    """Return the CPU time of all nodes for each request of a load. `others_share` is the processors that other work takes."""
    url = system.urls[system.leader()]
    used_s, begun = sum(system.cpu_s()), time.monotonic()
    seen = wrk(system, 16, seconds, url=url, **load)
    used_s = sum(system.cpu_s()) - used_s - others_share * (time.monotonic() - begun)
    if seen.bad or not seen.per_s:
        raise BenchError(f"{system.name} has answered {seen.per_s:g} requests a second, of which {seen.bad} have failed")
    if used_s <= 0:
        raise BenchError(f"the writer's cost at {system.name} varies too much to be subtracted; is the machine busy?")
    return 1e6 * used_s / (seen.per_s * seconds)


@contextmanager
def _writing(system: System) -> Iterator[None]:
    """Write keys of other prefixes at a steady rate while the block runs."""
    has_ended = threading.Event()

    def write(leader: int) -> None:
        begun = time.monotonic()
        for number in itertools.count():
            if has_ended.wait(max(0.0, begun + number * BATCH / WRITER_KEYS_PER_S - time.monotonic())):
                return
            system.call(leader, *_batch(system, (f"written/{number % WRITER_BATCHES}/{at}" for at in range(BATCH))))

    with ThreadPoolExecutor(1) as thread:
        writer = thread.submit(write, system.leader())
        try:
            yield
        finally:
            has_ended.set()
    if error := writer.exception():
        raise BenchError(f"the writer of {system.name} has failed: {error}")
