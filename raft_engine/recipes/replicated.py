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
same on every node. What the command has changed before it raised stays changed.

Each call is carried out once, also if the leader ends before it has replied: `recipes/once.py`
repeats it, and the sessions in the replicated state have the results of earlier attempts.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import hashlib
import inspect
import time
from collections.abc import Callable, Collection, Coroutine, Iterable, Iterator, Sequence
from threading import get_ident
from typing import Any, ClassVar, Final, Protocol, cast

import msgspec

from raft_engine.api.call_style import AWAITED, BLOCKING, Style
from raft_engine.api.exactly_once import OPEN, Expired, split, split_data
from raft_engine.errors import Damaged, RaftError, Rejected
from raft_engine.recipes.attributes import check_definition, declared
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
    encode_call,
    failure_of,
    query,
    reply_to_command,
)
from raft_engine.recipes.encoding import encode, encode_in_order
from raft_engine.recipes.once import OnceWriter
from raft_engine.recipes.state import CLUSTER, EXACT, SORTED, State, detached
from raft_engine.service.state_machine import ServedMachine
from raft_engine.types.entry import Entry, EntryKind
from raft_engine.types.log_id import BEFORE_LOG, LogId
from raft_engine.types.reply import Reply

__all__ = ["Client", "NotYetSupported", "Replicated", "UnknownCall", "command", "query"]

RETRY_S: Final = 1.0
RECIPES_VERSION: Final = 3
"""Of the entries of this package. 1: commands. 2: also sessions, and locks with a queue.
3: exact snapshots, and the commands marked with `recipe_command(since=3)`."""
FAILURES_MAX: Final = 100
_VERSION: Final = ""
"""The name of the command with which a node reports what it knows."""


Finish = Callable[[Reply | Failure], Any]
"""Decodes an outcome: returns the caller's result, or raises the caller's exception."""


class Client(Protocol):
    """Carries the calls of a `Replicated` object to the cluster. With asyncio the methods return
    awaitables; without, they block.
    """

    @property
    def style(self) -> Style: ...

    def watch(self, data: bytes, unless: bytes | None, wait_s: float) -> Any:
        """Run an encoded query. Return its `Reply` when the encoded result is not `unless`, or at
        the latest after `wait_s`. It may return earlier.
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
        self.style: Style = AWAITED if inspect.iscoroutinefunction(handle.run) else BLOCKING
        self._once = OnceWriter(lambda raft: machine.has_sessions or machine.raft_all_know(2, _members(raft)))

    def all_know_sessions(self) -> Any:
        """Return whether every member knows version 2 of the entries, also before the first one."""
        return self.handle.run(self._once.all_know_sessions)

    def watch(self, data: bytes, unless: bytes | None, wait_s: float) -> Any:
        return self.handle.run(lambda raft: raft.watch_query(data, unless, wait_s))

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
        return self.handle.read(lambda machine: detached(machine.raft_reading(function), machine))


def _members(handle: Handle) -> Collection[int]:
    nodes: Collection[int] = handle.metrics().membership.membership.nodes
    return nodes


class Report(msgspec.Struct, frozen=True):
    """The arguments of a node's report: see `Replicated.raft_versions`. Version 3 of the state
    begins with the first report after which all of its `members` know that version.
    """

    node: int
    version: int
    members: tuple[int, ...] = ()


class Replicated(ServedMachine):
    """The base class of a state machine whose attributes are its state.

    Annotated attributes begin with a copy of the class attribute, or else empty, or else as None.
    A subclass with its own `__init__` calls `super().__init__()` first.

    Attributes:
        now_ms: the time of the current command, from the callers' clocks. It never goes back.
            Commands must not use any other clock.
        index: the index of the current entry.
        raft_local: the names of attributes that belong to this process and are in no snapshot.

    Raises:
        TypeError: an attribute or a command has a reserved name, or a type that cannot be kept.
    """

    now_ms: int
    raft_local: ClassVar[tuple[str, ...]] = ()
    snapshot_in_thread = True  # encoding a large state takes too long for an event loop
    _raft_commands: ClassVar[dict[str, Command]] = {}
    _raft_queries: ClassVar[dict[str, Query]] = {}

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        check_definition(cls, Replicated)
        found = [value for base in reversed(cls.__mro__) for value in vars(base).values()]
        cls._raft_commands = {value.name: value for value in found if isinstance(value, Command)}
        cls._raft_queries = {value.name: value for value in found if isinstance(value, Query)}

    def __init__(self) -> None:
        self.raft_readers: set[int] = set()
        """The threads that run a query or the function of `look`."""
        self.applying_thread: int | None = None
        self.index = 0
        self._raft_client: Client | None = None
        self._raft_failures: dict[tuple[int, int], Failure] = {}
        """The latest ones by session and number. They are no part of the state, as their texts may
        differ between versions of Python."""
        self.raft_state = State(self)
        self.raft_versions = self.raft_state.versions
        """Node -> the latest version of the application's commands that it knows, if that is not 1.
        -Node -> the same for `RECIPES_VERSION`. It is also `versions`, unless the class has its own."""

    # -- the application's side --------------------------------------------------------------------

    def opened(self, client: Any) -> None:
        """Send calls through `client`, the `Handle` of the engine that runs this state machine."""
        if not (isinstance(self._raft_client, MemberClient) and self._raft_client.handle is client):
            self._raft_client = MemberClient(self, client)

    def raft_connect(self, client: Client) -> None:
        """Send calls through `client`. The state of this object stays empty."""
        self._raft_client = client

    @property
    def raft_client(self) -> Client:
        """The client that carries the calls. Raises: RuntimeError: there is none."""
        if self._raft_client is None:
            name = type(self).__name__
            detail = f"{name} has no engine yet: pass it to open_raft as state_machine"
            raise RuntimeError(f"{detail}, and not inside ExactlyOnce, as each call of {name} is carried out once anyway")
        return self._raft_client

    @property
    def has_sessions(self) -> bool:
        """Whether every member knows version 2 of the entries: sessions exist only then, and from
        then on.
        """
        return len(self.raft_state.sessions) > 0

    def raft_all_know(self, version: int, members: Collection[int]) -> bool:
        """Return whether all `members` have reported this `RECIPES_VERSION` or a later one."""
        return bool(members) and all(self.raft_versions.get(-node_id, 1) >= version for node_id in members)

    def raft_send(self, what: Method, /, *args: Any, **kwargs: Any) -> Any:
        """Send a command or query. Return its result, or raise its error."""
        client = self.raft_client
        arguments = what.arguments(self, args, kwargs)
        if not isinstance(what, Command):
            return client.query(what.encode(arguments, 0), what.finish)
        if isinstance(client, MemberClient) and (what.since > 1 or what.recipes_since > 1):
            self._raft_must_be_supported(what, _members(client.handle))
        return client.call(what.encode(arguments, time.time_ns() // 1_000_000), what.finish)

    call = raft_send

    def raft_ask(self, what: Query, args: tuple[Any, ...], then: Callable[[Any], Any]) -> Any:
        """Run a query, and return `then` of its result: awaitable with asyncio, else immediate."""
        if self.applying_thread == get_ident() or get_ident() in self.raft_readers:
            return then(what.method(self, *args))
        data = what.encode(what.arguments(self, args, {}), 0)
        return self.raft_client.query(data, lambda outcome: then(what.finish(outcome)))

    def _raft_must_be_supported(self, what: Command, members: Collection[int]) -> None:
        """Raises: NotYetSupported: a member does not know the command."""
        older = sorted(node_id for node_id in members if self.raft_versions.get(node_id, 1) < what.since)
        if older:
            raise NotYetSupported(f"{what.name} needs version {what.since} on every member; not yet on {older}")
        older = sorted(node_id for node_id in members if self.raft_versions.get(-node_id, 1) < what.recipes_since)
        if older:
            raise NotYetSupported(f"{what.name.lstrip('_')} needs a later raft_engine on every member; not yet on {older}")

    @staticmethod
    def encode(name: str, arguments: dict[str, Any], *, now_ms: int) -> bytes:
        """Return the data of the entry for a command, for tests that write it themselves.

        Args:
            name: The name of the command.
            arguments: Its arguments by name.
            now_ms: The time that the command sees as `self.now_ms`.
        """
        return encode_call(name, arguments, now_ms)

    def look(self, function: Callable[[Any], Any]) -> Any:
        """Read the state linearizably, on any member.

        Args:
            function: Called with this object. It must not change the state.

        Returns:
            A copy of what `function` returns. With asyncio, await it.
        """
        if self.applying_thread == get_ident() or get_ident() in self.raft_readers:
            return function(self)
        return self.raft_client.read(function)

    async def announce(self, raft: Any) -> None:
        """Report to the other nodes which commands this node knows. Runs on the engine's loop until
        all members know this `RECIPES_VERSION`.
        """
        node_id = int(raft.node_id)
        own = max((item.since for item in self._raft_commands.values()), default=1)
        has_reported = False
        while not raft.is_closed:
            try:
                if not has_reported or self.raft_all_know(EXACT, _members(raft)):
                    await _report(raft, node_id, own)
                    has_reported = True
                if self.raft_state.is_exact:
                    return
            except RaftError:
                pass
            await asyncio.sleep(RETRY_S)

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
            what = self._raft_query(call.name)
            typed = what.checked(call.arguments, len(data))
        except Exception as error:
            raise Rejected(f"the state machine refuses the query: {error}") from error
        try:
            return Reply(encode_in_order(self.raft_reading(functools.partial(what.run, typed=typed))))
        except (Exception, SystemExit, asyncio.CancelledError) as error:  # noqa: BLE001 (returned to the caller)
            return self._raft_failure(error) or Failure(cast("Exception", error))

    def raft_prepare(self) -> None:
        if "raft_state" not in vars(self):
            raise TypeError(f"{type(self).__name__}.__init__ must call super().__init__() first")
        self.raft_state.prepare()

    def raft_content(self) -> Iterator[bytes]:
        return self.raft_state.content()

    def raft_program(self) -> str:
        names = (sorted(self._raft_commands), sorted(self._raft_queries), sorted(declared(type(self))))
        return hashlib.sha256(encode(names)).hexdigest()[:12]

    def raft_is_upgrading(self) -> bool:
        return self.raft_versions.get(CLUSTER) == SORTED

    def raft_query(self, data: bytes) -> Reply:
        return as_reply(self.raft_outcome(data))

    def raft_admit(self, data: bytes, members: Collection[int]) -> None:
        numbered = None if data == OPEN else split_data(data)
        if (data == OPEN or numbered is not None) and not (self.has_sessions or self.raft_all_know(2, members)):
            raise NotYetSupported("not every member has reported that it knows sessions")
        if data == OPEN:
            return
        try:
            what = self._raft_command(decode_call(data if numbered is None else numbered[3]).name)
        except (UnknownCall, msgspec.MsgspecError, RecursionError) as error:
            raise Rejected(f"the state machine refuses the write: {error}") from error
        self._raft_must_be_supported(what, members)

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
        self._raft_command(call.name).checked(call.arguments, len(data))

    def _raft_command(self, name: str) -> Command:
        try:
            return self._raft_commands[name]
        except KeyError:
            raise UnknownCall(f"{type(self).__name__} has no command {name!r} here; {OTHER_VERSION}") from None

    def _raft_query(self, name: str) -> Query:
        try:
            return self._raft_queries[name]
        except KeyError:
            raise UnknownCall(f"{type(self).__name__} has no query {name!r} here; {OTHER_VERSION}") from None

    def applied(self) -> LogId:
        return BEFORE_LOG

    def apply(self, entries: Sequence[Entry]) -> Sequence[object]:
        self.raft_state.prepare()
        return [self._raft_apply_one(entry) if entry.kind == EntryKind.NORMAL else None for entry in entries]

    def _raft_apply_one(self, entry: Entry) -> object:
        numbered = split(entry)
        if numbered is None:
            if entry.data != OPEN:
                return self._raft_run(decode_call(entry.data), entry.index)
            self.raft_state.sessions.open(entry.index)
            return int(entry.index)
        session, serial, floor, data = numbered
        call = decode_call(data)
        is_answered, kept = self.raft_state.sessions.find(session, serial, floor)
        if not is_answered:
            result = self._raft_run(call, entry.index)
            self.raft_state.sessions.keep(session, serial, _kept(result))
            if isinstance(result, Failure):
                self._raft_failures[session, serial] = result
                if len(self._raft_failures) > FAILURES_MAX:
                    del self._raft_failures[next(iter(self._raft_failures))]
            return result
        if isinstance(kept, Expired):
            return kept
        known = self._raft_commands.get(call.name)
        return self._raft_failures.get((session, serial)) or (known.result_again(kept) if known is not None else None)

    def _raft_run(self, call: Call, index: int) -> object:
        if call.name == _VERSION:
            self._raft_note(msgspec.convert(call.arguments, Report))
            return None
        # A member that cannot carry out the call must stop here, or its state would differ.
        what = self._raft_command(call.name)
        what.must_fit(call.arguments)
        try:
            typed = what.typed(call.arguments)
        except msgspec.ValidationError as error:
            raise UnknownCall(f"{error}; {OTHER_VERSION}") from error
        self.now_ms = max(self.now_ms, call.now_ms)
        self.index = index
        is_exact = self.raft_state.is_exact
        if is_exact:
            what.make_repeatable(typed)
        self.applying_thread = get_ident()
        try:
            return detached(what.run(self, typed), self)
        except BaseException as error:
            failure = self._raft_failure(error)
            if failure is None:
                raise
            return failure
        finally:
            self.applying_thread = None
            if is_exact:
                self.raft_state.after_command()

    def _raft_failure(self, error: BaseException) -> Failure | None:
        """Return `failure_of` an error, which then has no reference into the state."""
        with contextlib.suppress(AttributeError):  # it is frozen
            error.args = tuple(detached(argument, self) for argument in error.args)
        vars(error).update({name: detached(value, self) for name, value in vars(error).items()})
        return failure_of(error)

    def _raft_note(self, report: Report) -> None:
        if report.node != CLUSTER or not self.raft_state.is_exact:
            self.raft_versions[report.node] = report.version
        if not self.raft_state.is_exact and self.raft_all_know(EXACT, report.members):
            self.raft_state.become_exact()

    def snapshot(self) -> Iterator[bytes]:
        return self.raft_state.snapshot()

    def restore(self, chunks: Iterable[bytes], last_log_id: LogId) -> None:
        try:
            self.raft_state.restore(chunks)
        except (RaftError, OSError, MemoryError):  # these are not about the content
            raise
        except Exception as error:
            raise Damaged(f"it is not a state of {type(self).__name__}: {error}", path=f"snapshot {last_log_id}") from error


async def _report(raft: Any, node_id: int, own: int) -> None:
    """Write the reports that the state lacks. `own`: the version of the application."""
    known = await raft.read(lambda machine: {**machine.raft_versions})
    members = tuple(_members(raft))
    reports = [] if known.get(node_id, 1) == own else [Report(node_id, own)]
    is_new = known.get(-node_id, 1) != RECIPES_VERSION
    if is_new and CLUSTER not in known and raft.metrics().snapshot.index > 0:
        reports.append(Report(CLUSTER, SORTED))
    if is_new or (known.get(CLUSTER) != EXACT and all(known.get(-member, 1) >= EXACT for member in members)):
        reports.append(Report(-node_id, RECIPES_VERSION, members))
    for report in reports:
        await raft.client_write(encode_call(_VERSION, msgspec.structs.asdict(report), 0), forward=True)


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
