"""An application's connection to the key-value store. It follows docs/clients.md, and shares no code with raftctl."""

from __future__ import annotations

import base64
import time
import uuid
from collections.abc import Callable, Iterator
from typing import Any, Final

import httpx
import msgspec

from tests.rehearsal.programs import Failure, require

PREFIX: Final = "shop/"
RETRY_STATUSES: Final = {421, 503, 504}
ENGINE_FAILED: Final = "urn:raft-engine:problem:fatal"
"""The service then exits, which checks.py notices."""
RETRY_PAUSE_S: Final = 0.02
RETRY_LIMIT_S: Final = 60


class Unavailable(Failure):
    """A node did not answer, or replied that the client should try again."""


class Store:
    def __init__(self, http: httpx.Client, addresses: list[str]) -> None:
        self.addresses = addresses
        self._http = http
        self._leader = 0
        """A position in `addresses`."""

    def write(self, values: dict[str, bytes]) -> None:
        """Repeat a write with one idempotency key, until a leader acknowledges it."""
        if len(values) == 1:
            ((key, value),) = values.items()
            method, path, body = "PUT", f"/{key}", {"content": value}
        else:
            ops = [{"op": "put", "key": key, "value_base64": base64.b64encode(values[key]).decode()} for key in values]
            method, path, body = "POST", "", {"json": {"ops": ops}}
        headers = {"Idempotency-Key": uuid.uuid4().hex}

        def send() -> httpx.Response:
            self._leader %= len(self.addresses)
            try:
                return self._request(self.addresses[self._leader], method, path, {200}, headers=headers, **body)
            except Unavailable:
                self._leader += 1
                raise

        retry(send)

    def read(self, address: str, key: str) -> bytes | None:
        reply = self._request(address, "GET", f"/{key}", {200, 404})
        return reply.content if reply.status_code == 200 else None

    def read_all(self, address: str) -> Iterator[tuple[str, bytes]]:
        """Yield all keys and values of the clients, as one node has them."""
        query = {"prefix": PREFIX, "packed": "rows", "limit": 5000}
        while True:
            reply = retry(lambda: self._request(address, "GET", "", {200}, params=query))
            page = msgspec.msgpack.decode(reply.content)
            yield from ((key.decode(), value) for key, value, _revision in page["rows"])
            if page["next"] is None:
                return
            query["after"] = page["next"].decode()

    def items(self, prefix: str) -> list[Any]:
        """Return the first page of the keys with a prefix."""
        return retry(lambda: self._request(self.addresses[0], "GET", "", {200}, params={"prefix": prefix})).json()["items"]

    def _request(self, address: str, method: str, path: str, expected: set[int], **options: Any) -> httpx.Response:
        url = f"https://{address}:9101/v1/kv{path}"
        try:
            reply = self._http.request(method, url, **options)
        except httpx.TransportError as error:
            raise Unavailable(f"{method} {url} failed: {error!r}") from error
        if reply.status_code not in expected:
            kind = Unavailable if reply.status_code in RETRY_STATUSES or ENGINE_FAILED in reply.text else Failure
            raise kind(f"{method} {url} got status {reply.status_code}: {reply.text}")
        return reply


def retry(request: Callable[[], Any]) -> Any:
    end = time.monotonic() + RETRY_LIMIT_S
    while True:
        try:
            return request()
        except Unavailable as error:
            require(time.monotonic() < end, f"a request did not succeed in {RETRY_LIMIT_S} s: {error}")
            time.sleep(RETRY_PAUSE_S)
