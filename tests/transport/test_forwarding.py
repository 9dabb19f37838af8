"""Frames of forwarded writes: raft_engine/transport/forwarding.py."""

from __future__ import annotations

import msgspec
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
from raft_engine.types.log_id import LogId
from raft_engine.types.outcomes import RefusalCode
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


class ReleasedReply(msgspec.Struct, array_like=True):
    """The reply as versions 0.1 to 0.5 write and read it."""

    number: int
    log_id: LogId | None
    code: RefusalCode | None = None
    detail: str = ""
    leader: int | None = None


def test_earlier_versions_and_this_one_read_each_other_s_replies():
    released = ReleasedReply(7, at(2, 9))
    assert msgspec.msgpack.decode(encode_frame(MESSAGES[1])[8:], type=ReleasedReply) == released
    assert decode_forwarded_reply(encode_frame(released)) == MESSAGES[1]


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
