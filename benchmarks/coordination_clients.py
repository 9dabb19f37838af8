"""The asyncio clients that put, watch and expire keys: aiohttp for our API, and grpcio for etcd's.

Both libraries parse their protocol in C, and neither client retries.
Source: api/etcdserverpb/rpc.proto and api/mvccpb/kv.proto in etcd's repository, for the numbers of the fields.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Any, Final, NamedTuple, Protocol

from systems import BenchError

from raftctl.client.etcd.protobuf import blobs, decode, encode, number, text

VALUE: Final = b"v" * 256
WAIT_S: Final = 30
"""How long one poll waits."""
_DELETE: Final = 1
"""`Event.EventType.DELETE`."""


class Change(NamedTuple):
    key: str
    is_deletion: bool


class Client(Protocol):
    """A client of one node."""

    async def put(self, key: str) -> None: ...

    async def put_expiring(self, keys: Sequence[str], ttl_s: int) -> None:
        """Put up to 100 keys, each of which expires by itself. No ttl begins before this call."""

    def watch(self, start: str, first_wait_s: float = WAIT_S) -> AsyncIterator[Sequence[Change]]:
        """Yield no changes once the watch has begun, and then the changes of each reply.

        Args:
            start: A key, or a prefix if it ends with a slash.
            first_wait_s: How long our first poll waits, so that many watchers need not all poll at the same moment.
        """


def client_of(api: str, url: str) -> AbstractAsyncContextManager[Client]:
    """Return a client with connections of its own. Its library's errors leave the context as `BenchError`."""
    return (_etcd_client if api == "etcd" else _our_client)(url)


@asynccontextmanager
async def _our_client(url: str) -> AsyncIterator[Client]:
    import aiohttp

    try:
        async with aiohttp.ClientSession(url, raise_for_status=True) as session:
            yield _OurClient(session)
    except aiohttp.ClientError as error:
        raise BenchError(f"a request to raft_engine failed: {error}") from error


@asynccontextmanager
async def _etcd_client(url: str) -> AsyncIterator[Client]:
    import grpc

    options = [("grpc.enable_http_proxy", 0), ("grpc.use_local_subchannel_pool", 1)]  # or channels would share a connection
    try:
        async with grpc.aio.insecure_channel(url.removeprefix("http://"), options) as channel:
            yield _EtcdClient(channel)
    except grpc.RpcError as error:
        raise BenchError(f"a request to etcd failed: {error}") from error


class _OurClient:
    def __init__(self, session: Any) -> None:
        self._session = session

    async def put(self, key: str) -> None:
        await self._put(f"/v1/kv/{key}")

    async def put_expiring(self, keys: Sequence[str], ttl_s: int) -> None:
        await asyncio.gather(*(self._put(f"/v1/kv/{key}?ttl={ttl_s}s") for key in keys))

    async def _put(self, target: str) -> None:
        async with self._session.put(target, data=VALUE) as reply:
            await reply.read()

    async def watch(self, start: str, first_wait_s: float = WAIT_S) -> AsyncIterator[Sequence[Change]]:
        query = {"prefix" if start.endswith("/") else "key": start}
        while True:
            async with self._session.get("/v1/changes", params=query) as reply:
                found = await reply.json()
            wait_s = WAIT_S if "wait" in query else first_wait_s
            query |= {"after_revision": found["upto_revision"], "wait": f"{wait_s:.3f}s"}
            yield [Change(change["key"], change["op"] == "delete") for change in found["changes"]]


class _EtcdClient:
    def __init__(self, channel: Any) -> None:
        self._put = channel.unary_unary("/etcdserverpb.KV/Put")
        self._txn = channel.unary_unary("/etcdserverpb.KV/Txn")
        self._grant = channel.unary_unary("/etcdserverpb.Lease/LeaseGrant")
        self._watch = channel.stream_stream("/etcdserverpb.Watch/Watch")

    async def put(self, key: str) -> None:
        await self._put(encode({1: key, 2: VALUE}))

    async def put_expiring(self, keys: Sequence[str], ttl_s: int) -> None:
        """Each key has a lease of its own, as the keys of separate owners do."""
        grants = await asyncio.gather(*(self._grant(encode({1: ttl_s})) for _ in keys))
        puts = (encode({1: key, 2: VALUE, 3: number(decode(grant), 2)}) for key, grant in zip(keys, grants, strict=True))
        await self._txn(b"".join(encode({2: encode({2: put})}) for put in puts))

    async def watch(self, start: str, first_wait_s: float = WAIT_S) -> AsyncIterator[Sequence[Change]]:  # noqa: ARG002
        range_end = f"{start[:-1]}0" if start.endswith("/") else ""  # the character 0 follows the slash
        stream = self._watch()
        await stream.write(encode({1: encode({1: start, 2: range_end})}))
        async for message in stream:
            reply = decode(message)
            if number(reply, 4):
                raise BenchError(f"etcd has cancelled the watch of {start}: {text(reply, 6)}")
            events = map(decode, blobs(reply, 11))
            yield [Change(text(decode(blobs(event, 2)[0]), 1), number(event, 1) == _DELETE) for event in events]
