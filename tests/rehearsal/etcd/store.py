"""An application's connection to etcd. It uses the JSON gateway, and shares no code with raftctl."""

from __future__ import annotations

import json
import random
from base64 import b64decode, b64encode
from collections.abc import Iterator
from typing import Any, Final

import httpx

from tests.rehearsal.programs import Failure
from tests.rehearsal.store import PREFIX, Unavailable, retry

OPERATIONS_MAX: Final = 128
"""etcd's limit for one transaction."""
RETRY_STATUSES: Final = {408, 500, 503, 504}
"""etcd answers a proposal that was dropped during a transfer of leadership with 500."""
TIMEOUT_S: Final = 2


def encoded(key: str) -> str:
    return b64encode(key.encode()).decode()


def key_of(item: dict[str, str]) -> str:
    return b64decode(item["key"]).decode()


def range_of(prefix: str) -> dict[str, str]:
    return {"key": encoded(prefix), "range_end": encoded(prefix[:-1] + chr(ord(prefix[-1]) + 1))}


class EtcdStore:
    def __init__(self, http: httpx.Client, addresses: list[str]) -> None:
        self.addresses = addresses
        self._http = http

    def write(self, values: dict[str, bytes]) -> int:
        """Repeat a write until a member acknowledges it, and return its revision."""
        puts = [{"request_put": {"key": encoded(key), "value": b64encode(value).decode()}} for key, value in values.items()]
        for first in range(0, len(puts), OPERATIONS_MAX):
            reply = self._ask_any("kv/txn", success=puts[first : first + OPERATIONS_MAX])
        return int(reply["header"]["revision"])

    def read(self, address: str, key: str) -> bytes | None:
        items = self.ask(address, "kv/range", key=encoded(key)).get("kvs")
        return b64decode(items[0]["value"]) if items else None

    def read_all(self, address: str) -> Iterator[tuple[str, bytes]]:
        """Yield all keys and values of the clients, as one member has them."""
        rest = range_of(PREFIX)
        while items := retry(lambda: self.ask(address, "kv/range", timeout_s=30, limit=2000, **rest)).get("kvs"):
            yield from ((key_of(item), b64decode(item["value"])) for item in items)
            rest["key"] = encoded(key_of(items[-1]) + "\0")

    def revisions(self, prefix: str) -> tuple[int, dict[str, int]]:
        """Return the revision of the store, and that of each key's last change."""
        reply = self._ask_any("kv/range", timeout_s=30, keys_only=True, **range_of(prefix))
        return int(reply["header"]["revision"]), {key_of(item): int(item["mod_revision"]) for item in reply.get("kvs", ())}

    def watch(self, prefix: str, first_revision: int) -> Iterator[Any]:
        """Yield the messages of a watch on any member, until that member fails or falls silent."""
        request = {"create_request": {**range_of(prefix), "start_revision": first_revision}}
        try:
            with self._http.stream("POST", _url(random.choice(self.addresses), "watch"), json=request) as reply:
                yield from (json.loads(line).get("result", {}) for line in reply.iter_lines())
        except httpx.TransportError as error:
            raise Unavailable(f"the watch failed: {error!r}") from error

    def ask(self, address: str, path: str, timeout_s: float = TIMEOUT_S, **body: Any) -> Any:
        url = _url(address, path)
        try:
            reply = self._http.post(url, json=body, timeout=timeout_s)
        except httpx.TransportError as error:
            raise Unavailable(f"POST {url} failed: {error!r}") from error
        if not reply.is_success:
            kind = Unavailable if reply.status_code in RETRY_STATUSES or "for learner" in reply.text else Failure
            raise kind(f"POST {url} got status {reply.status_code}: {reply.text}")
        return reply.json()

    def _ask_any(self, path: str, **body: Any) -> Any:
        """Stay with a member for as long as it answers, as a balancer with health checks does."""

        def send() -> Any:
            try:
                return self.ask(self.addresses[0], path, **body)
            except Unavailable:
                self.addresses = [*self.addresses[1:], self.addresses[0]]
                raise

        return retry(send)


def _url(address: str, path: str) -> str:
    return f"https://{address}:2379/v3/{path}"
