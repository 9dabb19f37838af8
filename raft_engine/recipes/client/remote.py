"""`connect`: a replicated class in a process that is not a member.

The client has no directory, no copy of the state and no vote. It opens a session, and sends the
same numbered write to one member after the other until a member answers. So any member may die at
any moment.

`endpoints.py` chooses the member. It also explains long polls.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import secrets
import time
import types
import warnings
from collections.abc import Callable, Collection, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any, Final, TypedDict, Unpack, overload

import msgspec

from raft_engine.api.call_style import AWAITED, BLOCKING, Style
from raft_engine.api.exactly_once import Expired, split_data
from raft_engine.api.pending_write import not_taken
from raft_engine.api.session import AskedToPause, Session, until_answered
from raft_engine.common.system.forks import PerProcess
from raft_engine.errors import ConfigError, ForwardToLeader, OutcomeUnknown, Overloaded, Rejected, SessionExpired
from raft_engine.recipes.calling.codec import ExactCall, Request, decode_any_call
from raft_engine.recipes.calling.once import SessionWriter
from raft_engine.recipes.client.endpoints import CALLS_MAX, Access, Endpoints, checked_urls, pool_class
from raft_engine.recipes.definition.attributes import RESERVED, declared
from raft_engine.recipes.definition.calls import NotYetSupported
from raft_engine.recipes.definition.styles import Awaited
from raft_engine.recipes.replicated import Replicated
from raft_engine.types.log_id import BEFORE_LOG
from raft_engine.types.outcomes import Refusal, RefusalCode, WriteOutcome
from raft_engine.types.reply import CALL_BYTES_MAX, Reply

WATCH_S: Final = 5.0
"""How long a member may hold back a reply. A member that hangs is noticed only after this time."""
PATIENCE: Final = 0.9
"""The fraction of its time limit for which a query stays with the member that runs it. Another member
gets the rest, because the query may be stuck on one member only.
"""
SHORT_TIMEOUT_S: Final = 3.0
"""A client with a `timeout_s` below this shortens each attempt of a query, or of opening a session. So one
silent member uses up at most half of the time. The attempts of a command are not shortened, because each
of them has to wait for the disks again.
"""
_UNREPORTED_SESSION: Final = 0
"""The placeholder for the session's id in an `Expired` that this client builds from a member's refusal."""


class _Process:
    """The objects that a client must not share with a forked child."""

    def __init__(self, urls: Sequence[str], access: Access, style: Style, scale: float) -> None:
        self.endpoints = Endpoints(urls, access, style, scale)
        self.writer = SessionWriter(style, lambda: self.endpoints.last_failure)
        self.gates: dict[asyncio.AbstractEventLoop, asyncio.Semaphore] = {}
        """The semaphore that limits the calls in progress on each event loop."""


class RemoteClient:
    """The `Client` of a process that is not a member."""

    def __init__(
        self, urls: Sequence[str], access: Access, style: Style, timeout_s: float, renewals: Collection[str] = ()
    ) -> None:
        self.style = style
        self._renewals = renewals
        """The names of the commands that renew a lease."""
        self._timeout_s = timeout_s
        self._scale = scale = min(1.0, timeout_s / SHORT_TIMEOUT_S)
        """The factor by which the time limit of each attempt is shortened (see `SHORT_TIMEOUT_S`)."""
        self._process = PerProcess(lambda: _Process(urls, access, style, scale))

    def call(self, request: Request) -> Any:
        return self.style.run(self._call(_checked(request)))

    def query(self, request: Request) -> Any:
        return self.style.run(self._gated_query(_checked(request), request.finish))

    def watch(self, request: Request, unless: bytes | None, wait_s: float) -> Any:
        """Run a query, and return its undecoded `Reply`. A member may wait for a result other than `unless`."""
        if unless is None and wait_s <= 0:  # the caller does not wait, so this is an ordinary query
            return self.style.run(self._gated_query(request, finish=lambda reply: reply))
        # The queries of a wait do not count against `CALLS_MAX`. The first has no result to compare with yet.
        watch_s = 0 if unless is None else min(wait_s, WATCH_S)
        return self.style.run(self._query_until_answered(request, self._timeout_s, unless, watch_s))

    def read(self, function: Callable[[Any], Any]) -> Any:  # noqa: ARG002 (it cannot be sent)
        raise TypeError(
            "look() needs a local copy of the state, which a client of connect() does not have; call a @query method"
        )

    async def _call(self, request: Request) -> Any:
        """Carry out a command. The session numbers it, and calls `_send` for each attempt until a member answers."""
        deadline = self.style.now() + self._timeout_s
        # The renewal of a lease must not wait behind other calls.
        gate = contextlib.nullcontext() if request.method.is_renewal else self._gate()
        async with gate:
            reply = await self._process.get().writer.write(self._open_session, request.data, deadline, self._timeout_s)
        assert isinstance(reply, Reply), reply
        return request.finish(reply)

    async def _gated_query(self, request: Request, finish: Callable[[Reply], Any]) -> Any:
        """Run a query that counts against `CALLS_MAX`, and return `finish(reply)`."""
        deadline = self.style.now() + self._timeout_s
        async with self._gate():
            left_s = deadline - self.style.now()
            if left_s <= 0:
                raise Overloaded(not_taken(self._timeout_s))
            return finish(await self._query_until_answered(request, left_s, unless=None, watch_s=0))

    def _gate(self) -> AbstractAsyncContextManager[object]:
        """Return the semaphore that limits the calls in progress. Threads need none, as each makes
        one call at a time.
        """
        if self.style is BLOCKING:
            return contextlib.nullcontext()
        gates = self._process.get().gates
        loop = asyncio.get_running_loop()
        if loop not in gates:
            for other_loop in gates.copy():
                if other_loop.is_closed():
                    gates.pop(other_loop, None)
            gates[loop] = asyncio.Semaphore(CALLS_MAX)
        return gates[loop]

    async def _open_session(self, timeout_s: float) -> Session:
        return await Session.open_within(self._send, timeout_s, cause=lambda: "", style=self.style, scale=self._scale)

    async def _send(self, data: bytes, limit_s: float) -> WriteOutcome:
        """Make one attempt to send a write, which either opens the session or is one of its numbered commands.

        Members do not report the log id of a write, so every outcome has `BEFORE_LOG` in its place.
        """
        numbered = split_data(data)
        # A short lease could expire during one attempt at a frozen leader.
        to_leader = numbered is None or not self._is_renewal(numbered[-1])
        try:
            reply = await self._process.get().endpoints.post("/v1/commands", {"data": data}, limit_s, to_leader=to_leader)
        except SessionExpired:
            return WriteOutcome(BEFORE_LOG, Expired(_UNREPORTED_SESSION))
        except OutcomeUnknown as error:
            if not to_leader and isinstance(error.__cause__, AskedToPause):  # a pause could cost the lease
                raise error from None
            raise
        if numbered is None:
            session_id = msgspec.msgpack.decode(reply.value)
            return WriteOutcome(BEFORE_LOG, session_id)
        return WriteOutcome(BEFORE_LOG, reply)

    def _is_renewal(self, call: bytes) -> bool:
        return decode_any_call(call).name in self._renewals

    async def _query_until_answered(self, request: Request, timeout_s: float, unless: bytes | None, watch_s: float) -> Reply:
        """Send a query until a member answers. The member may wait up to `watch_s` for a result other than `unless`.

        Args:
            timeout_s: The time limit of all attempts together, to which `watch_s` is added.
            unless: The result that the caller already has, or the hash of that result if it is large.
        """
        watch_until = time.monotonic() + watch_s
        stay_until = time.monotonic() + PATIENCE * timeout_s
        attempt = functools.partial(self._send_query, request, unless, watch_until, stay_until)
        query_data = request.data if request.method.is_built_in else _with_ticket(request.data)
        total_s = timeout_s + watch_s
        try:
            reply, _ = await until_answered(
                attempt, query_data, total_s, cause=lambda: "", style=self.style, scale=self._scale
            )
        except OutcomeUnknown as error:  # a query has no effect
            detail = f"no member answered the query in time: {self._process.get().endpoints.last_failure or 'timed out'}"
            raise ForwardToLeader(Refusal(RefusalCode.NO_LEADER, detail)) from error
        return reply

    async def _send_query(
        self,
        request: Request,
        unless: bytes | None,
        watch_until: float,
        stay_until: float,
        query_data: bytes,
        limit_s: float,
    ) -> Reply:
        """Make one attempt to send a query. During a deploy some members may lack the query, and they are skipped.

        Args:
            watch_until: Before this time, the attempt is a long poll.
            stay_until: Before this time, a member is asked again if it reports that the query is still running.
            query_data: The query with its ticket, if it has one (`_with_ticket`).
        """
        watch_s = max(0.0, watch_until - time.monotonic())
        watch_ms = int(watch_s * 1000 + 0.999)  # rounded up
        # A long poll goes without the ticket, because a member never waits for a change if a query has one.
        data = request.data if watch_s > 0 else query_data
        body: dict[str, object] = {"data": data, "unless": unless, "watch_ms": watch_ms}

        endpoints = self._process.get().endpoints
        retries_left = len(endpoints) - 1  # enough requests to reach every member
        while True:
            try:
                return await endpoints.post(
                    "/v1/queries",
                    body,
                    limit_s,
                    watch_s=watch_s,
                    stay_until=stay_until,
                    to_leader=request.method.is_built_in,
                )
            except NotYetSupported:
                if retries_left <= 0:
                    raise
                retries_left -= 1
                endpoints.move_on()


def _with_ticket(query_data: bytes) -> bytes:
    """Return a query with a random *ticket* in its field `now_ms`.

    By the ticket, a member recognises a further attempt of a query that it is still running (`slow_queries.py`).
    """
    call = decode_any_call(query_data)
    assert isinstance(call, ExactCall), "a client sends no other form"
    return msgspec.structs.replace(call, now_ms=secrets.randbits(63)).encoded()


def _checked(request: Request) -> Request:
    if len(request.data) > CALL_BYTES_MAX:
        raise Rejected(f"the call has {len(request.data)} bytes; connect sends at most {CALL_BYTES_MAX}, so split it")
    return request


def _without_state[Machine: Replicated](kind: type[Machine], machine: Machine) -> type[Machine]:
    """Return a subclass that warns if the empty state is read, and hides the engine's methods from `dir`."""
    namespace = {
        "__dir__": _dir_without_engine(machine),
        "__module__": kind.__module__,
        "__qualname__": kind.__qualname__,
        "__doc__": kind.__doc__,
    }
    subclass = types.new_class(kind.__name__, (kind,), exec_body=lambda body: body.update(namespace))
    state_attributes = declared(kind).keys() & vars(machine).keys()
    for name in state_attributes:
        setattr(subclass, name, _property_that_warns(kind, name))
    return subclass


def _dir_without_engine(machine: Replicated) -> Callable[[object], list[str]]:
    """Return a `__dir__` method that leaves out the engine's names and the attributes of `machine`."""
    built_in_commands = {name for name, method in machine.raft_state.commands.items() if method.is_built_in}
    hidden = {*RESERVED, *dir(Replicated), *vars(machine), *built_in_commands}

    def is_shown(name: str) -> bool:
        if name.startswith("__"):
            return True
        return name not in hidden and not name.startswith("raft_")

    def shown_names(self: object) -> list[str]:
        return [name for name in object.__dir__(self) if is_shown(name)]

    return shown_names


def _property_that_warns(kind: type[Replicated], name: str) -> property:
    """Return a property that behaves like the ordinary attribute `name`, but warns each time it is read."""

    def read(self: object) -> object:
        text = f"{kind.__name__}.{name} is always empty in a process that uses connect; read it in a @query method"
        warnings.warn(text, RuntimeWarning, stacklevel=2)
        return vars(self)[name]

    def write(self: object, value: object) -> None:
        vars(self)[name] = value

    return property(read, write)


def connected[Machine: Replicated](
    kind: type[Machine],
    endpoints: str | Sequence[str],
    style: Style,
    access: Access,
    timeout_s: float,
    *,
    allows_plaintext: bool,
) -> Machine:
    """Implement `connect` for either style of calls."""
    if not (isinstance(kind, type) and issubclass(kind, Replicated)):
        raise TypeError(f"connect takes a class derived from Replicated, such as Shared, not {type(kind).__name__} {kind!r}")
    if style is BLOCKING and issubclass(kind, Awaited):
        raise TypeError(
            f"{kind.__name__} is derived from Awaited; pass it to raft_engine.connect, or pass its base class here"
        )
    if access.token is not None and access.token_file is not None:
        raise ConfigError("pass either token or token_file")
    if not 0 < timeout_s <= 600:
        raise ConfigError(f"timeout_s is {timeout_s:g}; it must be above 0 and at most 600")
    has_token = access.token is not None or access.token_file is not None
    urls = checked_urls(endpoints, has_secret=has_token and not allows_plaintext)
    pool_class(style)  # import now, because the first call may run on an event loop
    machine = kind()
    machine.__class__ = _without_state(kind, machine)
    renewals = {name for name, method in machine.raft_state.commands.items() if method.is_renewal}
    machine.raft_connect(RemoteClient(urls, access, style, timeout_s, renewals))
    return machine


class _Options(TypedDict, total=False):
    token: str | None
    token_file: str | Path | None
    ca_file: str | Path | None
    cert_file: str | Path | None
    key_file: str | Path | None
    timeout_s: float
    insecure_allow_plaintext: bool


@overload
def connect[AwaitedMachine: Awaited](
    kind: type[AwaitedMachine], endpoints: str | Sequence[str], **options: Unpack[_Options]
) -> AwaitedMachine: ...


@overload
def connect(kind: type[Replicated], endpoints: str | Sequence[str], **options: Unpack[_Options]) -> Any: ...


def connect(
    kind: Any,
    endpoints: str | Sequence[str],
    *,
    token: str | None = None,
    token_file: str | Path | None = None,
    ca_file: str | Path | None = None,
    cert_file: str | Path | None = None,
    key_file: str | Path | None = None,
    timeout_s: float = 10,
    insecure_allow_plaintext: bool = False,
) -> Any:
    """Return an object whose commands, queries and locks are carried out by a cluster.

    This function does no I/O and is not awaited, so it may be called at import and before a fork.
    The object's calls are awaited, on any event loop. Each command is carried out exactly once. The
    object does not need to be closed. Its attributes stay empty, so read the state with `@query`
    methods.

    Args:
        kind: The class that the members run, or one of its base classes, such as `Shared`. A type
            checker knows the types of the calls if the class is also derived from `Awaited`.
        endpoints: The URLs of the members' management endpoints, as a list or separated by commas.
            They are tried in this order. Later calls go to the leader if it is among them, except
            for your own queries, renewals of locks and claims, and long waits.
        token: A token with the role `write`. The role `read` is enough for queries.
        token_file: A file with such a token. All files are read at the first call, and again after
            a failure if they have changed.
        ca_file: The CA that signed the members' certificates. None uses the CAs of the system.
        cert_file: This client's certificate, if the members ask for one.
        key_file: The key of that certificate, unless the key is in `cert_file`.
        timeout_s: How long a call may take, including its retries.
        insecure_allow_plaintext: Allow sending the token to other machines without encryption.

    Returns:
        An instance of `kind`.

    Raises:
        TypeError: `kind` is not derived from `Replicated`.
        ConfigError: An endpoint or another argument is invalid.
    """
    access = Access.of(token, token_file, ca_file, cert_file, key_file)
    return connected(kind, endpoints, AWAITED, access, timeout_s, allows_plaintext=insecure_allow_plaintext)
