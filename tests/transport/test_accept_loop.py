"""Listening, and accepting connections without free file descriptors."""

from __future__ import annotations

import asyncio
import logging
import os
import socket
from unittest import mock

from raft_engine.transport.accept_loop import Acceptor
from tests.descriptors import none_left


async def test_a_connection_without_a_descriptor_waits_for_one(caplog):
    made = asyncio.Event()

    class Signalling(asyncio.Protocol):
        def connection_made(self, transport):
            made.set()
            transport.close()

    acceptor = Acceptor(Signalling)
    address = await acceptor.start("127.0.0.1", 0)
    with socket.socket() as client, none_left() as taken:
        client.connect(address)
        while not acceptor._pauses:  # noqa: ASYNC110 (no event to await)
            await asyncio.sleep(0)
        assert not asyncio.get_running_loop().remove_reader(acceptor._listeners[socket.AF_INET]), (
            "it would be asked again and again"
        )
        for _ in range(8):
            os.close(taken.pop())
        async with asyncio.timeout(120):
            await made.wait()
    await acceptor.close()
    assert [record.levelno for record in caplog.records] == [logging.WARNING]
    assert "Too many open files" in caplog.text
    assert "ulimit -n" in caplog.text


async def test_a_link_local_address_keeps_its_scope():
    acceptor = Acceptor(asyncio.Protocol)
    with (
        socket.create_server(("127.0.0.1", 0)) as stand_in,
        mock.patch("socket.create_server", return_value=stand_in) as create,
    ):
        await acceptor.start("fe80::1%7", 7101)
        await acceptor.close()
    assert create.call_args.args == (("fe80::1", 7101, 0, 7),)
