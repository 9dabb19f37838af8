"""A transport for an `httpx.Client` that several threads use at once.

httpcore's pool is not safe for that. One thread may see a connection as idle, then find the reply to another thread's request
on it, and close it as broken.
"""

from __future__ import annotations

import threading

import httpx


class TransportPerThread(httpx.BaseTransport):
    def __init__(self, **options) -> None:
        self._options = options
        self._transports: dict[int, httpx.HTTPTransport] = {}

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        thread = threading.get_ident()
        if thread not in self._transports:
            self._transports[thread] = httpx.HTTPTransport(**self._options)
        return self._transports[thread].handle_request(request)

    def close(self) -> None:
        for transport in list(self._transports.values()):
            transport.close()
