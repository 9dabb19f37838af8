"""The clients, which fill the store and then write and read until the rehearsal ends."""

from __future__ import annotations

import itertools
import random
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from typing import Any, Final

from tests.rehearsal.ledger import Ledger
from tests.rehearsal.programs import wait_until
from tests.rehearsal.store import PREFIX, Store, Unavailable

CLIENTS: Final = 3
THINK_TIME_S: Final = 0.06
SMALL_BYTES: Final = 200
LARGE_BYTES: Final = 100_000


class Clients:
    """Each client writes in one thread and reads in another, so that a slow read hides no pause of writes."""

    def __init__(self, connect: Callable[[], Store]) -> None:
        self.ledger = Ledger()
        self.problems: list[str] = []
        self.write_times_s: list[float] = []
        """How long each write took until it was acknowledged, with its retries."""
        self.reads = [0] * CLIENTS
        self._writes = [0] * CLIENTS
        self._connect = connect
        self._store = connect()
        self._numbers = itertools.count()
        self._turns: dict[threading.Lock, bool] = {}
        """Each thread holds its lock during a request. The value says whether the thread writes."""

    def fill(self, megabytes: int) -> None:
        """Add data: a tenth of the bytes in small values, and the rest in large ones."""
        sizes = [SMALL_BYTES] * 500 + [LARGE_BYTES] * 9
        for _ in range(megabytes):
            self._write(self._store, {self._new_key(): random.randbytes(size) for size in sizes})

    def start(self) -> None:
        for client, step in itertools.product(range(CLIENTS), (self._write_once, self._read_once)):
            turn = threading.Lock()
            self._turns[turn] = step == self._write_once
            threading.Thread(target=self._repeat, args=(partial(step, self._connect(), client), turn), daemon=True).start()

    def wait_for_progress(self) -> None:
        """Wait until each client has finished its present write and read, and one more of each."""
        before = self._writes + self.reads
        wait_until(
            lambda: (
                self.problems or all(now > then + 1 for now, then in zip(self._writes + self.reads, before, strict=True))
            ),
            "every client writes and reads",
        )

    @contextmanager
    def resting(self, *, only_writers: bool = False) -> Iterator[None]:
        """Let the clients finish their requests, and send no others meanwhile."""
        with ExitStack() as held:
            for turn, writes in self._turns.items():
                if writes or not only_writers:
                    held.enter_context(turn)
            yield

    @contextmanager
    def overwriting(self) -> Iterator[None]:
        """Also overwrite some large values all the time, so that the log grows quickly, but the data does not."""
        store, is_over = self._connect(), threading.Event()

        def overwrite() -> None:
            while not is_over.wait(THINK_TIME_S):
                self._write(store, {f"{PREFIX}large-{number}": random.randbytes(LARGE_BYTES) for number in range(9)})

        with ThreadPoolExecutor() as thread:
            writer = thread.submit(overwrite)
            try:
                yield
            finally:
                is_over.set()
            writer.result()

    def judge_node(self, address: str) -> list[str]:
        """Read all data of a node, and return what is wrong with it."""
        return [f"{address}: {problem}" for problem in self.ledger.judge_copy(partial(self._store.read_all, address))]

    def timed(self, write: Callable[[], Any]) -> Any:
        """Return the result of a write, and record how long the write took."""
        began = time.monotonic()
        result = write()
        self.write_times_s.append(time.monotonic() - began)
        return result

    def _repeat(self, step: Callable[[], None], turn: threading.Lock) -> None:
        try:
            while True:
                with turn:
                    step()
                time.sleep(THINK_TIME_S)
        except Exception as error:
            self.problems.append(f"a client gave up: {type(error).__name__}: {error}")

    def _write_once(self, store: Store, client: int) -> None:
        # A new key shows a lost write for ever, and an overwritten one shows an old value.
        key = self._new_key() if self._writes[client] % 4 else f"{PREFIX}client-{client}"
        value = random.randbytes(LARGE_BYTES if random.random() < 0.01 else SMALL_BYTES)
        self.timed(lambda: self._write(store, {key: value}))
        self._writes[client] += 1

    def _read_once(self, store: Store, client: int) -> None:
        # The latest key is the likeliest to be stale, and an old one has to come from the disk.
        key = self.ledger.keys[-1] if self.reads[client] % 2 else random.choice(self.ledger.keys)
        address = random.choice(store.addresses)
        with suppress(Unavailable):
            for problem in self.ledger.judge_read(key, partial(store.read, address, key)):
                self.problems.append(f"a read from {address}: {problem}")
            self.reads[client] += 1

    def _write(self, store: Store, values: dict[str, bytes]) -> None:
        for key, value in values.items():
            self.ledger.sending(key, value)
        store.write(values)
        for key in values:
            self.ledger.acknowledged(key)

    def _new_key(self) -> str:
        return f"{PREFIX}{next(self._numbers):08}"
