"""A writer and a reader, and the history against which every answer is checked.

The writer makes one request at a time, and repeats it under its idempotency key until it is answered.
So the state after each write is known. A linearizable read must show a state between the last write
that was answered before the read began and the last one that began before the read ended.
"""

from __future__ import annotations

import base64
import random
import secrets
import threading
from typing import NamedTuple

from tests.campaigns.damage.nodes import Cluster, Node, until

KEY_MARK = "key-"
KEYS = [f"{KEY_MARK}{number:03}-{'k' * 70}" for number in range(120)]
"""Long names give the index of the database several pages."""
PAUSE_S = 0.7
"""Between two requests, unless the campaign waits for writes."""


class Wrong(NamedTuple):
    """A wrong answer. `written`: the number of writes that were answered before its request."""

    node: int
    written: int
    text: str


class History:
    """`states[n]`: all keys after n writes. `written`: the number of writes that were answered."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._name = secrets.token_hex(4)
        self.states = [{key: self._value(key, 0) for key in KEYS}]
        self.written = self.reads = 0
        self.wrong: list[Wrong] = []
        self._wanted = 0
        self._is_paused = False
        self._changed = threading.Condition()
        self._over = threading.Event()
        self._threads = [threading.Thread(target=work, daemon=True) for work in (self._write, self._read)]

    def begin(self) -> None:
        puts = [
            {"op": "put", "key": key, "value_base64": base64.b64encode(value).decode()}
            for key, value in self.states[0].items()
        ]
        for first in range(0, len(puts), 15):
            self._cluster.ask_leader("/v1/kv", {"ops": puts[first : first + 15]})
        for thread in self._threads:
            thread.start()

    def end(self) -> None:
        """End both clients. The nodes must be gone, so that no request waits."""
        self._over.set()
        with self._changed:
            self._changed.notify_all()
        for thread in self._threads:
            if thread.ident is not None:
                thread.join()

    def more(self, count: int, unless=lambda: False) -> None:
        """Wait until `count` more writes are answered, which are made without pauses."""
        with self._changed:
            self._is_paused, self._wanted = False, self.written + count
            self._changed.notify_all()

        def is_done():
            with self._changed:
                self._changed.wait_for(lambda: self.written >= self._wanted, 0.8)
            return self.written >= self._wanted or unless()

        until(is_done, f"{count} more writes", pause_max_s=0)

    def pause(self) -> None:
        """Wait until the last write is answered. `more` lets the writer go on."""
        with self._changed:
            self._is_paused = True
        until(lambda: self.written == len(self.states) - 1, "the last write is answered")

    def is_a_state(self, found: dict[str, bytes], since: int, lacking: int = 0) -> bool:
        """Return whether the store held `found` and at most `lacking` other keys, after `since` writes or later."""
        return any(found.items() <= state.items() and len(state) - len(found) <= lacking for state in self.states[since:])

    def read(self, node: Node, key: str) -> bool:
        """Check a read of one key. Return whether the node has answered."""
        since = self.written
        reply = node.ask("GET", f"/v1/kv/{key}?timeout=1s")
        if reply.status != 200 and (reply.status != 404 or reply.json["code"] != "key_not_found"):
            return False
        self.reads += 1
        value = reply.body if reply.status == 200 else None
        if all(state.get(key) != value for state in self.states[since:]):
            self._report(node, since, f"reads {key[:7]} as {value!r:.30}, not as {self.states[since].get(key)!r:.30}")
        return True

    def read_all(self, node: Node, consistency: str = "linearizable") -> bool:
        """Check a list of all keys. Return whether the node has answered."""
        since = self.written
        reply = node.ask("GET", f"/v1/kv?prefix={KEY_MARK}&limit=1000&consistency={consistency}&timeout=1s")
        if reply.status != 200:
            return False
        self.reads += 1
        found = {item["key"]: base64.b64decode(item["value_base64"]) for item in reply.json["items"]}
        if not self.is_a_state(found, since):
            keys = [key[:7] for key in {*KEYS, *found} if found.get(key) != self.states[since].get(key)]
            self._report(node, since, f"lists other values for {sorted(keys)[:8]}")
        return True

    def _report(self, node: Node, since: int, text: str) -> None:
        self.wrong.append(Wrong(node.id, since, f"{node} {text}"))
        if len(self.wrong) < 10:
            self._cluster.note(f"wrong answer: {node} {text}")

    def _value(self, key: str, number: int) -> bytes:
        return f"{number:06}-{self._name}-{key[4:7]}".encode().ljust(80, b".")

    def _read(self) -> None:
        dice = random.Random(1)
        while not self._over.wait(PAUSE_S):
            self.read(dice.choice(self._cluster.nodes), dice.choice(KEYS))

    def _write(self) -> None:
        dice, nodes, at = random.Random(2), self._cluster.nodes, 0
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self.written < self._wanted or self._over.is_set(), PAUSE_S)
                if self._over.is_set():
                    return
                if self._is_paused:
                    continue
                method, key, value, headers, expected = self._next_write(dice)
            while (reply := nodes[at].ask(method, f"/v1/kv/{key}?timeout=2s", value, headers)).status not in {200, 404, 412}:
                at = (at + 1) % len(nodes)
                if at == 0 and self._over.wait(0.15):
                    return
            if reply.status != expected:
                self._report(
                    nodes[at], self.written, f"answers {method} {key[:7]} {headers} with {reply.status}, not {expected}"
                )
            with self._changed:
                self.written += 1
                self._changed.notify_all()

    def _next_write(self, dice: random.Random):
        """Add the next state, and return its request and the right status. One in three takes a lock."""
        number, key, kind = len(self.states), dice.choice(KEYS), dice.random()
        state = dict(self.states[-1])
        method, value, expected = "PUT", self._value(key, number), 200
        headers = {"Idempotency-Key": f"{self._name}-{number}"} | ({"If-None-Match": "*"} if kind < 0.33 else {})
        if kind < 0.33 and key in state:
            expected = 412
        elif kind > 0.9 and key in state:
            method, value = "DELETE", None
            del state[key]
        else:
            state[key] = value
        self.states.append(state)
        return method, key, value, headers, expected
