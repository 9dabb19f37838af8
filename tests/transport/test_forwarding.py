"""Frames of forwarded writes: raft_engine/transport/forwarding.py."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raft_engine.errors import TransportError
from raft_engine.transport.forwarding import (
    ForwardedReply,
    ForwardedWrite,
    decode_forwarded_reply,
    decode_write,
    encode_frame,
)
from raft_engine.types.outcomes import RefusalCode
from tests.core.builder import at

MESSAGES = [
    ForwardedWrite(7, b"data"),
    ForwardedReply(7, at(2, 9)),
    ForwardedReply(8, None, RefusalCode.NOT_LEADER, "node 2 leads", 2),
]


def test_a_message_arrives_as_it_was_sent():
    decoders = [decode_write, decode_forwarded_reply, decode_forwarded_reply]
    assert MESSAGES == [decode(encode_frame(message)) for decode, message in zip(decoders, MESSAGES, strict=True)]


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
