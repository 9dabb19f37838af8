"""A `Replicated` object that gets its entries from a test."""

from __future__ import annotations

from tests.core.builder import at, entry


class Node:
    """By default it is the only member, in a state of version 3, which takes plain entries and needs no program."""

    def __init__(self, cls, *, is_exact=True):
        self.machine = cls()
        self.index = 0
        if is_exact:
            self.call("", node=-1, version=3, members=[1])

    def call(self, command, /, **arguments):
        self.index += 1
        return self.machine.apply([entry(1, self.index, self.machine.encode(command, arguments, now_ms=self.index))])[0]

    def restart(self, cls=None, *, chunk_bytes=10**6):
        data = b"".join(self.machine.snapshot())
        self.machine = (cls or type(self.machine))()
        chunks = [data[start : start + chunk_bytes] for start in range(0, len(data), chunk_bytes)]
        self.machine.restore(chunks, at(1, self.index))
        return self.machine
