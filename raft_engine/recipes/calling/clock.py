"""Limits the harm that a wrong clock does to `now_ms`, the time that commands see.

`now_ms` never goes back by itself. So one call from a clock that is ahead would freeze it, until the
real time has caught up.

If a follower forwards a call whose time is ahead, the leader puts in its own time. It does not refuse
the call, because its own clock may be the wrong one. If the leader's clock was ahead, the nodes raise
the alarm `time_ahead`, and `reset_time` is the repair.
"""

from __future__ import annotations

import contextlib
import time
from typing import Any, Final

import msgspec

from raft_engine.api.exactly_once import split_data
from raft_engine.recipes.calling.codec import ExactCall, decode_any_call
from raft_engine.recipes.definition.calls import Command

SKEW_MS_MAX: Final = 1000
"""How far the time of a forwarded call may be ahead of the leader's clock."""
RESET: Final[Command[..., None]] = Command(lambda _machine: None)
"""The call that `reset_time` sends. Its function is a placeholder: `admission.py` turns the call into a `TimeReset`
entry, which `Replicated._raft_note` applies.
"""
RESET.name = "-reset_time"


class TimeReset(msgspec.Struct, frozen=True):
    """The arguments of the entry `-reset_time`."""

    now_ms: int


def not_ahead(data: bytes) -> bytes:
    """Return the data of a forwarded write, with this node's time if the call's time is far ahead.

    An entry in the plain form (codec.py) keeps its time, which the caller of `Replicated.encode` may
    have chosen. Data that cannot be decoded is returned unchanged too, because it is validated elsewhere.
    """
    numbered = split_data(data)
    now_ms = time.time_ns() // 1_000_000
    if numbered is None:
        encoded = data
    else:
        _session, _serial, _floor, encoded = numbered
    with contextlib.suppress(msgspec.MsgspecError, RecursionError, UnicodeError):
        call = decode_any_call(encoded)
        if isinstance(call, ExactCall) and call.now_ms > now_ms + SKEW_MS_MAX:
            session_header = data.removesuffix(encoded)
            return session_header + msgspec.structs.replace(call, now_ms=now_ms).encoded()
    return data


def reset_time(app: Any) -> Any:
    """Set `now_ms` back to the present, after a wrong clock has moved it into the future.

    Correct the members' clocks first. Times that commands have stored are not changed.

    Args:
        app: The object of a member, or one that `connect` has returned.

    Returns:
        None. With asyncio, await it.
    """
    return app.raft_send(RESET)
