"""Checks the arguments of a request before it enters the engine.

The core trusts its events, and any exception in it stops the node. So a caller's mistake must raise
here, in the caller. Each check takes the name of an argument and its value, and returns the value
with the exact type that the compiled core needs. An error never shows a value, which may be a secret.
"""

from __future__ import annotations

import functools
import inspect
import math
import sys
from collections.abc import Callable, Coroutine, Iterable
from typing import Any, Final, cast

import msgspec

from raft_engine.errors import TransportError
from raft_engine.transport.codec import pack_peer
from raft_engine.transport.tcp import TcpTransport
from raft_engine.types.entry import DATA_BYTES_MAX
from raft_engine.types.hard_state import HardState
from raft_engine.types.ids import PeerId
from raft_engine.types.log_id import LogId
from raft_engine.types.membership import NodeAddress
from raft_engine.types.metrics import RuntimeFlags
from raft_engine.types.outcomes import NOTHING_EXPECTED, Expectation

Check = Callable[[str, Any], Any]


def checked[Method: Callable[..., Coroutine[Any, Any, Any]]](method: Method) -> Method:
    """Decorate a coroutine method, so that each of its arguments passes the check for its name.

    A parameter without a row in `_CHECKS` fails at import. None is accepted for a parameter whose
    default is None. Writes and reads call their checks directly, which is faster.
    """
    signature = inspect.signature(method)
    checks = {
        name: _optional(_CHECKS[name]) if parameter.default is None else _CHECKS[name]
        for name, parameter in signature.parameters.items()
        if name != "self"
    }

    @functools.wraps(method)
    async def call(*args: Any, **kwargs: Any) -> Any:
        given = signature.bind(*args, **kwargs).arguments
        instance = given.pop("self")
        checked_arguments = {name: checks[name](name, value) for name, value in given.items()}
        return await method(instance, **checked_arguments)

    return cast("Method", call)


def _wrong(name: str, value: object, wanted: str, hint: str = "") -> TypeError:
    found = "None" if value is None else type(value).__name__
    return TypeError(f"{name} must be {wanted}, not {found}" + (f"; {hint}" if hint else ""))


def _optional(check: Check) -> Check:
    return lambda name, value: None if value is None else check(name, value)


# -- single values ---------------------------------------------------------------------------------


def number(name: str, value: Any) -> float:
    """Return a number, such as a duration. It may be negative or infinite."""
    if type(value) is float and value >= 0.0:  # the usual case of reads and writes
        return value
    if not hasattr(value, "__float__"):
        raise _wrong(name, value, "a number")
    if math.isnan(value):
        raise ValueError(f"{name} must be a number, not NaN")
    return float(value)


def _integer(name: str, value: Any) -> int:
    if not hasattr(value, "__float__") or not float(value).is_integer():
        raise _wrong(name, value, "an integer", "pass its node_id" if isinstance(value, PeerId) else "")
    return int(value)


def _last_index(name: str, value: Any) -> int:
    """Return the index at which a range ends. Infinity stands for the whole log."""
    if isinstance(value, LogId):
        raise _wrong(name, value, "an integer", "pass its index")
    if math.isinf(number(name, value)):
        return sys.maxsize if value > 0 else 0
    return int(value)


def _switch(name: str, value: object) -> bool:
    if isinstance(value, str) and value.lower() in {"0", "false", "no", "off"}:  # Python takes these for true
        raise _wrong(name, value, "True or False")
    return bool(value)


def _text(name: str, value: object) -> str:
    if not isinstance(value, str):
        raise _wrong(name, value, "a string")
    # This turns a subclass into a plain string, and raises for a lone surrogate. Neither can be stored.
    return value.encode().decode()


def entry_data(name: str, value: object) -> bytes:
    """Return bytes that fit into one entry."""
    if not isinstance(value, bytes | bytearray | memoryview):
        raise _wrong(name, value, "bytes", "encode it first")
    data = bytes(value)
    if len(data) > DATA_BYTES_MAX:
        raise ValueError(f"{name} has {len(data)} bytes; at most {DATA_BYTES_MAX} are allowed")
    return data


def function[T](name: str, value: T) -> T:
    """Return a function that the engine calls later."""
    if not callable(value):
        raise _wrong(name, value, "a function")
    return value


# -- structs, whose constructors check nothing -----------------------------------------------------


def _fields[T](name: str, value: object, kind: Callable[..., T], **checks: Check) -> T:
    """Return a `kind` with the checked fields of any object that has them."""
    if not all(hasattr(value, field) for field in checks):
        raise _wrong(name, value, f"of the class {kind.__name__}")
    return kind(**{field: check(f"{name}.{field}", getattr(value, field)) for field, check in checks.items()})


def _log_id(name: str, value: object) -> LogId:
    return _fields(name, value, LogId, term=_integer, node_id=_integer, index=_integer)


def expectation(name: str, value: object) -> Expectation:
    """Return the state that a request requires."""
    if value is NOTHING_EXPECTED:
        return NOTHING_EXPECTED
    integer = _optional(_integer)
    log_id = _optional(_log_id)
    return _fields(name, value, Expectation, term=integer, leader=integer, membership_log_id=log_id, last_log_id=log_id)


def runtime_flags(name: str, value: object) -> RuntimeFlags:
    """Return the switches of the timers."""
    check_by_field = dict.fromkeys(RuntimeFlags.__struct_fields__, _switch)
    return _fields(name, value, RuntimeFlags, **check_by_field)


def _hard_state(name: str, value: object) -> HardState:
    if not isinstance(value, HardState):
        raise _wrong(name, value, "of the class HardState")
    try:
        return msgspec.msgpack.decode(msgspec.msgpack.encode(value), type=HardState)
    except msgspec.ValidationError as error:
        raise TypeError(f"{name} has a wrong field: {error}") from None


# -- members ---------------------------------------------------------------------------------------


def _node_ids(name: str, value: object) -> frozenset[int]:
    if not isinstance(value, Iterable):
        raise _wrong(name, value, "a collection of node ids")
    return frozenset(_integer(f"a node id in {name}", node_id) for node_id in value)


def _peer(name: str, value: object) -> PeerId:
    peer = _fields(name, value, PeerId, node_id=_integer, incarnation=_text)
    if not 0 < peer.node_id < 2**63:
        raise ValueError(f"{name}.node_id must be between 1 and 2**63 - 1")
    return peer


def _address(name: str, value: object) -> NodeAddress:
    return _fields(name, value, NodeAddress, raft=_text, management=_text)


def _addresses_by[T](key_check: Callable[[str, Any], T], name: str, value: Any) -> dict[T, NodeAddress]:
    """Return a mapping whose values are addresses, and whose keys have passed `key_check`."""
    try:
        addresses = dict(value or {})
    except TypeError, ValueError:
        raise _wrong(name, value, "a mapping with addresses as its values") from None
    return {key_check(f"a key of {name}", key): _address(f"{name}[…]", address) for key, address in addresses.items()}


def peer_addresses(name: str, value: object) -> dict[PeerId, NodeAddress]:
    """Return new members with their addresses. Every node must be able to read them from the log."""
    return _addresses_by(_peer, name, value)


def check_addressable(name: str, peers: Iterable[PeerId], transport: object) -> None:
    """Check that the transport can name these peers. Only TCP restricts the form of an incarnation."""
    if isinstance(transport, TcpTransport):
        for peer in peers:
            try:
                pack_peer(peer)
            except TransportError:
                raise ValueError(
                    f"the incarnation of node {peer.node_id} in {name} must be 32 hexadecimal digits; pass that node's metrics().me"
                ) from None


_CHECKS: Final[dict[str, Check]] = {
    "add_learners": peer_addresses,
    "add_voters": _node_ids,
    "allow": _switch,
    "backup_id": _text,
    "blocking": _switch,
    "exclude": _node_ids,
    "expect": expectation,
    "hard_state": _hard_state,
    "marker": entry_data,
    "pre_vote": _switch,
    "remove_learners": _node_ids,
    "remove_members": _node_ids,
    "remove_voters": _node_ids,
    "retain": _switch,
    "set_addresses": functools.partial(_addresses_by, _integer),
    "stale": _switch,
    "strict": _switch,
    "keep_log": _switch,
    "timeout_s": number,
    "to": _integer,
    "ttl_s": number,
    "upto": _last_index,
    "voters": _node_ids,
    "wait_s": number,
}
