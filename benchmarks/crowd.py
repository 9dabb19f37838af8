"""The curve of commands that read every key, while watchers and idle connections occupy the nodes."""

from __future__ import annotations

import http.client
import resource
import select
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from typing import Final

from curves import CALM, Sizes, contexts, fill
from shapes import Point, powers_of
from systems import BenchError, Ours, peak_mib

WATCHERS: Final = 100
IDLE_CONNECTIONS: Final = 1000
EVENT_WITHIN_S: Final = 120.0
SAMPLE_EVERY_S: Final = 0.01


def crowd(sizes: Sizes) -> Iterator[Point]:
    """10,000 keys and more, listed, digested and saved beside 100 watchers and 1,000 idle connections."""
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    there = 0
    with Ours(CALM) as system, ExitStack() as stack:
        environment = contexts(system.directory, [system])
        commands = {
            "kv list": ["kv", "list", "-o", "jsonl"],
            "verify digest": ["verify", "digest", "--timeout", "10m"],
            "backup save": ["backup", "save", f"{system.directory}/backups/", "--keep", "1"],
        }
        (system.directory / "backups").mkdir()
        watchers = [stack.enter_context(_watcher(environment)) for _ in range(WATCHERS)]
        _await_output(watchers, b"\n")
        for count in sizes.some(powers_of(10, 10_000, sizes.keys_max)):
            point = Point(count)
            fill(system.urls[system.leader()], there, count)
            there = count
            for _ in range(sizes.rounds):
                for name, words in commands.items():
                    with _idle_connections(system.urls[system.leader()]):
                        took_s, memory_mib = _measured(words, environment)
                    point.add(f"{name}, s", took_s)
                    point.add(f"{name}, MiB", memory_mib)
                point.add("a transfer seen by all watchers, s", _transfer_seen_s(system, watchers))
            point.add("a watcher, MiB", peak_mib(watchers))
            point.add("a node, MiB", peak_mib(system.processes))
            yield point


@contextmanager
def _watcher(environment: dict[str, str]) -> Iterator[subprocess.Popen[bytes]]:
    words = ["raftctl", "watch", "-o", "jsonl", "--request-timeout", "60s"]
    with subprocess.Popen(words, env=environment, stdout=subprocess.PIPE, bufsize=0) as process:
        try:
            yield process
        finally:
            process.kill()


def _await_output(watchers: list[subprocess.Popen[bytes]], wanted: bytes) -> None:
    """Read from each watcher until it has printed `wanted`."""
    for watcher in watchers:
        assert watcher.stdout is not None
        output = b""
        while wanted not in output:
            is_ready = select.select([watcher.stdout], [], [], EVENT_WITHIN_S)[0]
            more = watcher.stdout.read(1 << 16) if is_ready else b""
            if not more:
                raise BenchError(f"a watcher did not print {wanted!r}, but {output[-200:]!r}")
            output += more


def _transfer_seen_s(system: Ours, watchers: list[subprocess.Popen[bytes]]) -> float:
    successor = (system.leader() + 1) % 3
    begun = time.perf_counter()
    system.transfer(successor)
    _await_output(watchers, f'"term": {system.status(successor)["term"]},'.encode())
    return time.perf_counter() - begun


@contextmanager
def _idle_connections(url: str) -> Iterator[None]:
    """Each sends one request first, after which a node keeps it for 75 s."""
    with ExitStack() as stack:
        for _ in range(IDLE_CONNECTIONS):
            connection = stack.enter_context(closing(http.client.HTTPConnection(url.removeprefix("http://"), timeout=30)))
            connection.request("GET", "/livez")
            connection.getresponse().read()
        yield


def _measured(words: list[str], environment: dict[str, str]) -> tuple[float, float]:
    """Run raftctl; return its seconds and its peak memory. That is sampled, as the figure of `wait4`
    includes the memory of this process.
    """
    begun, memory_mib = time.perf_counter(), 0.0
    with tempfile.TemporaryFile() as errors:
        process = subprocess.Popen(["raftctl", *words], env=environment, stdout=subprocess.DEVNULL, stderr=errors)
        while process.poll() is None:
            time.sleep(SAMPLE_EVERY_S)
            memory_mib = max(memory_mib, peak_mib([process]))
        if process.returncode != 0:
            errors.seek(0)
            raise BenchError(f"raftctl {' '.join(words)} exited with {process.returncode}: {errors.read().decode().strip()}")
    return time.perf_counter() - begun, memory_mib
