"""Frames of forwarded writes: raft_engine/transport/forwarding.py."""

from __future__ import annotations

from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raft_engine.api.write_forwarder import _error
from raft_engine.errors import Overloaded, TransportError
from raft_engine.transport.forwarding import (
    ForwardedReply,
    ForwardedWrite,
    decode_forwarded_reply,
    decode_write,
    encode_frame,
    serve_writes,
)
from raft_engine.types.outcomes import Refusal, RefusalCode
from tests.core.builder import at

MESSAGES = [
    ForwardedWrite(7, b"data"),
    ForwardedReply(7, at(2, 9)),
    ForwardedReply(8, None, RefusalCode.NOT_LEADER, "node 2 leads", 2),
    ForwardedReply(9, at(2, 10), result=b"result"),
]


def test_a_message_arrives_as_it_was_sent():
    decoders = [decode_write, *[decode_forwarded_reply] * 3]
    assert MESSAGES == [decode(encode_frame(message)) for decode, message in zip(decoders, MESSAGES, strict=True)]


def test_a_full_store_sends_its_code_and_the_result_that_0_9_0_looks_for():
    connection = Mock()
    serve_writes(connection, lambda _data, done: done(Refusal(RefusalCode.NO_SPACE, "full")))
    on_frame = connection.frames_from_now_on.call_args.args[0]
    on_frame(encode_frame(ForwardedWrite(7, b"data")))
    reply = decode_forwarded_reply(connection.send.call_args.args[0])
    assert (reply.code, reply.result) == (RefusalCode.NO_SPACE, b"no_space")


@pytest.mark.parametrize(("code", "result"), [(RefusalCode.NO_SPACE, b""), (RefusalCode.OVERLOADED, b"no_space")])
def test_a_full_store_is_known_by_either_its_code_or_its_result(code, result):
    error = _error(ForwardedReply(7, None, code, "full", result=result))
    assert (type(error), error.refusal.code) == (Overloaded, RefusalCode.NO_SPACE)


@given(st.sampled_from(MESSAGES), st.integers(0), st.integers(1, 255))
def test_a_damaged_frame_is_refused(message, position, change):
    frame = bytearray(encode_frame(message))
    frame[4 + position % (len(frame) - 4)] ^= change  # the length in front is the connection's affair
    for decode in (decode_write, decode_forwarded_reply):
        with pytest.raises(TransportError):
            decode(bytes(frame))


@given(st.binary(max_size=80))
def test_other_bytes_are_refused(data):
    for decode in (decode_write, decode_forwarded_reply):
        with pytest.raises(TransportError):
            decode(data)
