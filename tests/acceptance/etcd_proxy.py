"""Stands between raftctl and a member of etcd, and loses replies."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Self

import grpc

from tests.ports import free_ports

_OPTIONS = (
    ("grpc.max_receive_message_length", -1),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 100),  # else raftctl goes around the proxy of a member that has just returned
)


class EtcdProxy(grpc.GenericRpcHandler):
    """`loses`: how many replies to each method are lost after the member has sent them; of a
    stream, all after the first message.
    """

    def __init__(self, member: str) -> None:
        self.loses: Counter[str] = Counter()
        self._member = grpc.insecure_channel(member.partition("://")[2], options=_OPTIONS)
        self._server = grpc.server(ThreadPoolExecutor(8), handlers=(self,))
        self.url = f"http://127.0.0.1:{self._server.add_insecure_port(f'127.0.0.1:{free_ports(1)[0]}')}"

    def __enter__(self) -> Self:
        self._server.start()
        return self

    def __exit__(self, *_error: object) -> None:
        self._server.stop(None).wait()
        self._member.close()

    def service(self, details: Any) -> Any:
        name = details.method.rpartition("/")[2]
        if name == "Snapshot":
            return grpc.unary_stream_rpc_method_handler(lambda request, context: self._stream(details, request, context))
        return grpc.unary_unary_rpc_method_handler(lambda request, context: self._call(details, request, context))

    def _call(self, details: Any, request: bytes, context: Any) -> bytes:
        try:
            reply = self._member.unary_unary(details.method)(request, timeout=context.time_remaining())
        except grpc.RpcError as error:
            context.abort(error.code(), error.details())
        self._lose(details, context)
        return reply

    def _stream(self, details: Any, request: bytes, context: Any) -> Iterator[bytes]:
        for number, message in enumerate(self._member.unary_stream(details.method)(request)):
            if number:
                self._lose(details, context)
            yield message

    def _lose(self, details: Any, context: Any) -> None:
        name = details.method.rpartition("/")[2]
        if self.loses[name]:
            self.loses[name] -= 1
            context.abort(grpc.StatusCode.UNAVAILABLE, "Connection reset by peer")
