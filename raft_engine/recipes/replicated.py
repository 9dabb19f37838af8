"""A state machine written as a class. Annotated attributes are its state, and methods marked with
`@command` change it on every node.

    class Stock(Replicated):
        goods: dict[str, int]

        @command
        def add(self, name: str, count: int) -> int:
            self.goods[name] = self.goods.get(name, 0) + count
            return self.goods[name]

    stock = Stock()
    raft = await open_raft(…, state_machine=stock)
    await stock.add("apples", 5)

If a command raises an exception, its caller gets it, and the engine continues: the result is the
same on every node. The command must raise before it changes anything.

Each call is carried out once, also if the leader ends before it has replied: `recipes/once.py`
repeats it, and the sessions in the replicated state have the results of earlier attempts.
"""

from __future__ import annotations

import asyncio
import copy
import functools
import time
from collections.abc import Callable, Collection, Coroutine, Iterable, Iterator, Sequence
from threading import get_ident
from typing import Any, ClassVar, Final, Protocol, get_origin, get_type_hints

import msgspec

from raft_engine.api.exactly_once import OPEN, Expired, SessionTable, split, split_data
from raft_engine.errors import Damaged, RaftError, Rejected
from raft_engine.recipes.calls import (
    OTHER_VERSION,
    Call,
    Command,
    Failure,
    Method,
    NotYetSupported,
    Query,
    UnknownCall,
    as_reply,
    command,
    decode_call,
    query,
    reply_to_command,
)
from raft_engine.recipes.encoding import encode, encode_in_slices
from raft_engine.recipes.once import OnceWriter
from raft_engine.service.state_machine import ServedMachine
from raft_engine.types.entry import Entry, EntryKind
from raft_engine.types.log_id import BEFORE_LOG, LogId
from raft_engine.types.reply import Reply

__all__ = ["Client", "NotYetSupported", "Replicated", "UnknownCall", "command", "query"]

RETRY_S: Final = 1.0
RECIPES_VERSION: Final = 3
"""Of the entries of this package. 1: commands. 2: also sessions, and locks with a queue.
3: also the commands marked with `recipe_command(since=3)`."""
SESSIONS_MAX: Final = 1000
"""Each process has one. Beyond this, the one unused for longest is dropped."""
FAILURES_MAX: Final = 100
_VERSION: Final = ""
"""The name of the command with which a node reports what it knows."""
_SESSIONS: Final = "-sessions"
"""The sessions in a snapshot, beside the attributes."""


Finish = Callable[[Reply | Failure], Any]
"""Decodes an outcome: returns the caller's result, or raises the caller's exception."""


class Client(Protocol):
    """Carries the calls of a `Replicated` object to the cluster. With asyncio the methods return
    awaitables; without, they block.
    """

    def call(self, data: bytes, finish: Finish) -> Any:
        """Carry out an encoded command exactly once. Return `finish` of its reply."""

    def query(self, data: bytes, finish: Finish) -> Any:
        """Run an encoded query, linearizably. Return `finish` of its reply."""

    def read(self, function: Callable[[Any], Any]) -> Any:
        """Call `function` with the state. Only a member can do this."""


class Handle(Protocol):
    """The part of an engine's handle, with or without asyncio, that `MemberClient` needs."""

    def run(self, work: Callable[[Any], Coroutine[Any, Any, Any]]) -> Any:
        """Run a coroutine with the asyncio handle, on the engine's loop. Return its result."""

    def read(self, function: Callable[[Any], Any]) -> Any: ...

    def metrics(self) -> Any: ...


class MemberClient:
    """The `Client` of the process that runs the engine."""

    def __init__(self, machine: Replicated, handle: Handle) -> None:
        self.handle = handle
        self._once = OnceWriter(lambda raft: machine.has_sessions or machine.raft_all_know(2, _members(raft)))

    def call(self, data: bytes, finish: Finish) -> Any:
        """Carry out a command. Its result is a copy already, so it needs no decoding."""

        async def write(raft: Any) -> Any:
            result = await self._once.write(raft, data)
            return finish(result) if isinstance(result, Failure) else result

        return self.handle.run(write)

    def query(self, data: bytes, finish: Finish) -> Any:
        async def read(raft: Any) -> Any:
            return finish(await raft.read(lambda machine: machine.raft_outcome(data)))

        return self.handle.run(read)

    def read(self, function: Callable[[Any], Any]) -> Any:
        return self.handle.read(lambda machine: machine.raft_reading(function))


def _members(handle: Handle) -> Collection[int]:
    nodes: Collection[int] = handle.metrics().membership.membership.nodes
    return nodes


class Report(msgspec.Struct, frozen=True):
    """The arguments of a node's report: see `Replicated.versions`."""

    node: int
    version: int


class Replicated(ServedMachine):
    """The base class. Annotated attributes hold values that msgspec can encode. They begin empty,
    or with a copy of the class attribute.
    """

    now_ms: int
    """The time of the current command, from the callers' clocks. It never goes back. Commands must
    not use any other clock."""
    versions: dict[int, int]
    """Node -> the latest version of the application's commands that it knows, if that is not 1.
    -Node -> the same for `RECIPES_VERSION`; earlier versions keep this, too."""
    snapshot_in_thread = True  # encoding a large state takes too long for an event loop
    _commands: ClassVar[dict[str, Command]] = {}
    _queries: ClassVar[dict[str, Query]] = {}

    def __init_subclass__(cls) -> None:
        found = [value for base in reversed(cls.__mro__) for value in vars(base).values()]
        cls._commands = {value.name: value for value in found if isinstance(value, Command)}
        cls._queries = {value.name: value for value in found if isinstance(value, Query)}

    def __init__(self) -> None:
        self.raft_readers: set[int] = set()
        """The threads that run a query or the function of `look`."""
        self.applying_thread: int | None = None
        self.index = 0
        """The index of the current entry."""
        self._client: Client | None = None
        self._sessions = SessionTable(SESSIONS_MAX)
        self._failures: dict[tuple[int, int], Failure] = {}
        """The latest ones by session and number. They are no part of the state, as their texts may
        differ between versions of Python."""
        self._types = {name: kind for name, kind in get_type_hints(type(self)).items() if name[0] != "_"}
        self._set({})

    def _set(self, state: dict[str, Any]) -> None:
        """Replace the whole state. What is not given gets its first value."""
        for name, kind in self._types.items():
            if name in state:
                setattr(self, name, state[name])
            else:
                setattr(self, name, copy.deepcopy(getattr(type(self), name)) if hasattr(type(self), name) else _empty(kind))

    # -- the application's side --------------------------------------------------------------------

    def opened(self, client: Any) -> None:
        """Send calls through `client`, the `Handle` of the engine that runs this state machine."""
        if not (isinstance(self._client, MemberClient) and self._client.handle is client):
            self._client = MemberClient(self, client)

    def raft_connect(self, client: Client) -> None:
        """Send calls through `client`. The state of this object stays empty."""
        self._client = client

    @property
    def raft_client(self) -> Client:
        """The client that carries the calls. Raises: RuntimeError: there is none."""
        if self._client is None:
            name = type(self).__name__
            detail = f"{name} has no engine yet: pass it to open_raft as state_machine"
            raise RuntimeError(f"{detail}, and not inside ExactlyOnce, as each call of {name} is carried out once anyway")
        return self._client

    @property
    def has_sessions(self) -> bool:
        """Whether every member knows version 2 of the entries: sessions exist only then, and from
        then on.
        """
        return len(self._sessions) > 0

    def raft_all_know(self, version: int, members: Collection[int]) -> bool:
        """Return whether all `members` have reported this `RECIPES_VERSION` or a later one."""
        return bool(members) and all(self.versions.get(-node_id, 1) >= version for node_id in members)

    def raft_send(self, what: Method, /, *args: Any, **kwargs: Any) -> Any:
        """Send a command or query. Return its result, or raise its error."""
        client = self.raft_client
        arguments = what.arguments(self, args, kwargs)
        if not isinstance(what, Command):
            return client.query(encode(Call(what.name, 0, arguments)), what.finish)
        if isinstance(client, MemberClient) and (what.since > 1 or what.recipes_since > 1):
            self._must_be_supported(what, _members(client.handle))
        return client.call(encode(Call(what.name, time.time_ns() // 1_000_000, arguments)), what.finish)

    call = raft_send

    def raft_ask(self, what: Query, args: tuple[Any, ...], then: Callable[[Any], Any]) -> Any:
        """Run a query, and return `then` of its result: awaitable with asyncio, else immediate."""
        if self.applying_thread == get_ident() or get_ident() in self.raft_readers:
            return then(what.method(self, *args))
        data = encode(Call(what.name, 0, what.arguments(self, args, {})))
        return self.raft_client.query(data, lambda outcome: then(what.finish(outcome)))

    def _must_be_supported(self, what: Command, members: Collection[int]) -> None:
        """Raises: NotYetSupported: a member does not know the command."""
        older = sorted(node_id for node_id in members if self.versions.get(node_id, 1) < what.since)
        if older:
            raise NotYetSupported(f"{what.name} needs version {what.since} on every member; not yet on {older}")
        older = sorted(node_id for node_id in members if self.versions.get(-node_id, 1) < what.recipes_since)
        if older:
            raise NotYetSupported(f"{what.name.lstrip('_')} needs a later raft_engine on every member; not yet on {older}")

    @staticmethod
    def encode(name: str, arguments: dict[str, Any], *, now_ms: int) -> bytes:
        """Return the data of the entry for a command, for tests that write it themselves."""
        return encode(Call(name, now_ms, arguments))

    def look(self, function: Callable[[Any], Any]) -> Any:
        """Call `function` with the state and return its result. The read is linearizable and works
        on any node.
        """
        if self.applying_thread == get_ident() or get_ident() in self.raft_readers:
            return function(self)
        return self.raft_client.read(function)

    async def announce(self, raft: Any) -> None:
        """Report to the other nodes which commands this node knows. Runs on the engine's loop until
        this has succeeded.
        """
        node_id = int(raft.node_id)
        known = {node_id: max((item.since for item in self._commands.values()), default=1), -node_id: RECIPES_VERSION}
        while True:
            try:
                reported = await raft.read(lambda machine: {node: machine.versions.get(node, 1) for node in known})
                for node, version in known.items():
                    if reported[node] != version:
                        data = encode(Call(_VERSION, 0, {"node": node, "version": version}))
                        await raft.client_write(data, forward=True)
            except RaftError:
                if raft.is_closed:
                    return
                await asyncio.sleep(RETRY_S)
            else:
                return

    # -- the engine's side -------------------------------------------------------------------------

    def raft_reading(self, function: Callable[[Any], Any]) -> Any:
        """Return `function` of this object. The queries that it calls run directly."""
        self.raft_readers.add(get_ident())
        try:
            return function(self)
        finally:
            self.raft_readers.discard(get_ident())

    def raft_outcome(self, data: bytes) -> Reply | Failure:
        """Run an encoded query while no entry is applied. Raises: Rejected: it is not valid."""
        try:
            call = decode_call(data)
            what = self._query(call.name)
            what.must_fit(call.arguments)
            typed = what.typed(call.arguments)
        except Exception as error:
            raise Rejected(f"the state machine refuses the query: {error}") from error
        try:
            return Reply(encode(self.raft_reading(functools.partial(what.run, typed=typed))))
        except Exception as error:  # noqa: BLE001 (returned to the caller)
            return Failure(error)

    def raft_query(self, data: bytes) -> Reply:
        return as_reply(self.raft_outcome(data))

    def raft_admit(self, data: bytes, members: Collection[int]) -> None:
        numbered = None if data == OPEN else split_data(data)
        if (data == OPEN or numbered is not None) and not (self.has_sessions or self.raft_all_know(2, members)):
            raise NotYetSupported("not every member has reported that it knows sessions")
        if data == OPEN:
            return
        try:
            what = self._command(decode_call(data if numbered is None else numbered[3]).name)
        except (UnknownCall, msgspec.MsgspecError, RecursionError) as error:
            raise Rejected(f"the state machine refuses the write: {error}") from error
        self._must_be_supported(what, members)

    def raft_reply(self, result: object) -> Reply:
        if isinstance(result, Expired):
            return Reply(error="SessionExpired", text=f"session {result.session} is no longer known")
        return reply_to_command(result)

    def check(self, data: bytes) -> None:
        if data == OPEN:
            return
        numbered = split_data(data)
        call = decode_call(data if numbered is None else numbered[3])
        if call.name == _VERSION:
            msgspec.convert(call.arguments, Report)
            return
        what = self._command(call.name)
        what.must_fit(call.arguments)
        what.typed(call.arguments)

    def _command(self, name: str) -> Command:
        try:
            return self._commands[name]
        except KeyError:
            raise UnknownCall(f"{type(self).__name__} has no command {name!r} here; {OTHER_VERSION}") from None

    def _query(self, name: str) -> Query:
        try:
            return self._queries[name]
        except KeyError:
            raise UnknownCall(f"{type(self).__name__} has no query {name!r} here; {OTHER_VERSION}") from None

    def applied(self) -> LogId:
        return BEFORE_LOG

    def apply(self, entries: Sequence[Entry]) -> Sequence[object]:
        return [self._apply_one(entry) if entry.kind == EntryKind.NORMAL else None for entry in entries]

    def _apply_one(self, entry: Entry) -> object:
        numbered = split(entry)
        if numbered is None:
            if entry.data != OPEN:
                return self._run(decode_call(entry.data), entry.index)
            self._sessions.open(entry.index)
            return int(entry.index)
        session, serial, floor, data = numbered
        call = decode_call(data)
        is_answered, kept = self._sessions.find(session, serial, floor)
        if not is_answered:
            result = self._run(call, entry.index)
            self._sessions.keep(session, serial, _kept(result))
            if isinstance(result, Failure):
                self._failures[session, serial] = result
                if len(self._failures) > FAILURES_MAX:
                    del self._failures[next(iter(self._failures))]
            return result
        if isinstance(kept, Expired):
            return kept
        known = self._commands.get(call.name)
        return self._failures.get((session, serial)) or (known.result_again(kept) if known is not None else None)

    def _run(self, call: Call, index: int) -> object:
        if call.name == _VERSION:
            self.versions[call.arguments["node"]] = call.arguments["version"]
            return None
        # A member that cannot carry out the call must stop here, or its state would differ.
        what = self._command(call.name)
        what.must_fit(call.arguments)
        try:
            typed = what.typed(call.arguments)
        except msgspec.ValidationError as error:
            raise UnknownCall(f"{error}; {OTHER_VERSION}") from error
        self.now_ms = max(self.now_ms, call.now_ms)
        self.index = index
        self.applying_thread = get_ident()
        try:
            return what.run(self, typed)
        except (MemoryError, OSError):  # these are errors of this node, not of the command
            raise
        except Exception as error:  # noqa: BLE001 (returned to the caller)
            return Failure(error)
        finally:
            self.applying_thread = None

    def snapshot(self) -> Iterator[bytes]:
        state = {name: getattr(self, name) for name in self._types}
        if self.has_sessions:
            state[_SESSIONS] = self._sessions.to_bytes()
        # not lazily, as the state changes afterwards
        return iter([*encode_in_slices(state)])

    def restore(self, chunks: Iterable[bytes], last_log_id: LogId) -> None:
        sessions = SessionTable(SESSIONS_MAX)
        try:
            state = msgspec.msgpack.decode(b"".join(chunks), type=dict[str, Any])
            typed = {name: self._attribute(name, value) for name, value in state.items() if name in self._types}
            if _SESSIONS in state:
                sessions.replace(state[_SESSIONS])
        except (msgspec.MsgspecError, ValueError) as error:
            raise Damaged(f"it is not a state of {type(self).__name__}: {error}", path=f"snapshot {last_log_id}") from error
        self._set(typed)
        self._sessions = sessions

    def _attribute(self, name: str, value: Any) -> Any:
        try:
            return msgspec.convert(value, self._types[name])
        except msgspec.ValidationError as error:
            hint = "if its type was changed, change it back and give the new attribute another name"
            raise msgspec.ValidationError(f"{name}: {error}; {hint}") from None


def _empty(kind: Any) -> Any:
    """Return the empty value of a type, for example 0 for int and {} for dict[…]."""
    try:
        return (get_origin(kind) or kind)()
    except TypeError:
        return None


def _kept(result: object) -> bytes | str | None:
    """Return what the sessions keep of a result: its encoding, or the type of an error. None: it
    cannot be encoded.
    """
    if isinstance(result, Failure):
        return type(result.error).__name__
    try:
        return encode(result)
    except Exception:  # noqa: BLE001 (`result_again` reports it)
        return None
