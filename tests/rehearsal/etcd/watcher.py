"""A client that keeps a copy of the keys as Kubernetes does: it lists once, and then trusts its watch."""

from __future__ import annotations

import time
from typing import Final

from tests.rehearsal.etcd.store import EtcdStore, key_of
from tests.rehearsal.programs import require
from tests.rehearsal.store import PREFIX, RETRY_PAUSE_S, Unavailable

WATCHED: Final = PREFIX.rstrip("/")
"""Covers the keys of the clients, and those that an event writes beside them."""


class Watcher:
    def __init__(self, store: EtcdStore) -> None:
        self._store = store
        self.revision, self.copy = store.revisions(WATCHED)
        self.lists = 1
        self.failure = ""

    def run(self) -> None:
        while not self.failure:
            try:
                self.follow()
            except Unavailable:
                time.sleep(RETRY_PAUSE_S)
            except Exception as error:
                self.failure = f"the watcher gave up: {type(error).__name__}: {error}"

    def follow(self) -> None:
        """Follow one watch. The keys are listed again only if etcd says that the history is gone."""
        for message in self._store.watch(WATCHED, self.revision + 1):
            if "compact_revision" in message:
                revision, self.copy = self._store.revisions(WATCHED)
                self.revision, self.lists = revision, self.lists + 1
                return
            if changes := {key_of(event["kv"]): int(event["kv"]["mod_revision"]) for event in message.get("events", ())}:
                require(min(changes.values()) > self.revision, f"an event is not later than revision {self.revision}")
                self.copy.update(changes)
                self.revision = max(changes.values())

    def judge(self, stored: dict[str, int]) -> list[str]:
        """Return how the copy differs from the keys of a resting store."""
        wrong = sorted({key for key, _ in stored.items() ^ self.copy.items()})
        return [f"the watcher has {key} at revision {self.copy.get(key)}, and etcd at {stored.get(key)}" for key in wrong]
