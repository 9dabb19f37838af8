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
import builtins
import copy
import functools
import inspect
import time
from collections.abc import Callable, Coroutine, Iterable, Iterator, Sequence
from threading import get_ident
from types import GenericAlias
from typing import Any, ClassVar, Final, Protocol, get_origin, get_type_hints

import msgspec

from raft_engine.api.exactly_once import OPEN, Expired, SessionTable, split, split_data
from raft_engine.errors import Damaged, OutcomeUnknown, RaftError
from raft_engine.recipes.encoding import encode, encode_in_slices
from raft_engine.recipes.once import OnceWriter
from raft_engine.types.entry import Entry, EntryKind
from raft_engine.types.log_id import BEFORE_LOG, LogId
from raft_engine.types.outcomes import Refusal, RefusalCode

RETRY_S: Final = 1.0
RECIPES_VERSION: Final = 2
"""Of the entries of this package. 1: commands. 2: also sessions, and locks with a queue."""
SESSIONS_MAX: Final = 1000
"""Each process has one. Beyond this, the one unused for longest is dropped."""
FAILURES_MAX: Final = 100
OTHER_VERSION: Final = "the call is from another version of the application"
_VERSION: Final = ""
"""The name of the command with which a node reports what it knows."""
_SESSIONS: Final = "-sessions"
"""The sessions in a snapshot, beside the attributes."""


class NotYetSupported(RaftError):
    """A command is newer than the version of some member. Nothing was done."""


class UnknownCall(RaftError):
    """An entry was written by a version of the application whose commands differ from this
    one's.
    """


class Client(Protocol):
    """The part of an engine's handle that a state machine needs. With asyncio the results are
    awaitable; in `raft_engine.sync` they are immediate.
    """

    def run(self, work: Callable[[Any], Coroutine[Any, Any, Any]]) -> Any:
        """Run a coroutine with the asyncio handle, on the engine's loop. Return its result."""

    def read(self, function: Callable[[Any], Any]) -> Any: ...

    def metrics(self) -> Any: ...


class Call(msgspec.Struct, frozen=True, array_like=True):
    """The data of an entry. `now_ms`: wall clock of the caller."""

    name: str
    now_ms: int
    arguments: dict[str, Any]


_decoder: Final = msgspec.msgpack.Decoder(Call)


class Report(msgspec.Struct, frozen=True):
    """The arguments of a node's report: see `Replicated.versions`."""

    node: int
    version: int


class Failure(msgspec.Struct, frozen=True):
    """The result of a command that raised this error."""

    error: Exception


def command(method: Callable[..., Any] | None = None, *, since: int = 1) -> Any:
    """Mark a method that changes the state.

    Args:
        since: the first version of the application with this command. Calls raise `NotYetSupported`
            until every member runs that version.
    """
    return functools.partial(_Command, since=since) if method is None else _Command(method, since)


class _Command:
    """On an instance, a function that replicates the call. Inside another command, the method
    itself.
    """

    def __init__(self, method: Callable[..., Any], since: int = 1) -> None:
        self.method = method
        self.since = since
        self.name = method.__name__
        self.signature = inspect.signature(method)
        kinds = {parameter.kind for parameter in self.signature.parameters.values()}
        self.takes_names = kinds <= {inspect.Parameter.POSITIONAL_OR_KEYWORD, inspect.Parameter.KEYWORD_ONLY}
        """Whether all arguments can be passed by name, which is much faster."""
        parameters = [*self.signature.parameters.values()][1:]
        self.parameters = frozenset(parameter.name for parameter in parameters)
        variable = (inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD)
        self.required = frozenset(
            parameter.name
            for parameter in parameters
            if parameter.default is parameter.empty and parameter.kind not in variable
        )
        self.__doc__ = method.__doc__

    @functools.cached_property
    def types(self) -> dict[str, Any]:
        types = get_type_hints(self.method)
        for name, parameter in self.signature.parameters.items():
            if parameter.kind is parameter.VAR_POSITIONAL:
                types[name] = GenericAlias(tuple, (types.get(name, Any), ...))
            elif parameter.kind is parameter.VAR_KEYWORD:
                types[name] = GenericAlias(dict, (str, types.get(name, Any)))
        return types

    def __get__(self, machine: Replicated | None, _owner: type | None = None) -> Any:
        if machine is None:
            return self
        if machine.applying_thread == get_ident():
            return functools.partial(self.method, machine)
        return functools.partial(machine.call, self)

    def arguments(self, machine: object, args: tuple[Any, ...], kwargs: dict[str, Any]) -> dict[str, Any]:
        """Return the arguments by name. Raises: TypeError: they do not fit the method."""
        given = self.signature.bind(machine, *args, **kwargs).arguments
        return {name: value for name, value in given.items() if value is not machine}

    def typed(self, arguments: dict[str, Any]) -> dict[str, Any]:
        """Convert decoded arguments to their annotated types. Raises: msgspec.ValidationError."""
        types = self.types
        typed = {}
        for name, value in arguments.items():
            try:
                typed[name] = msgspec.convert(value, types.get(name, Any))
            except msgspec.ValidationError as error:
                raise msgspec.ValidationError(f"{name} of {self.name}: {error}") from None
        return typed

    def must_fit(self, arguments: dict[str, Any]) -> None:
        """Raises: UnknownCall: the method has other parameters."""
        if not (arguments.keys() <= self.parameters and self.required <= arguments.keys()):
            wrong = sorted(arguments.keys() - self.parameters) or sorted(self.required - arguments.keys())
            problem = "does not take" if arguments.keys() - self.parameters else "requires"
            raise UnknownCall(f"{self.name} {problem} {', '.join(wrong)} here; {OTHER_VERSION}")

    def run(self, machine: Replicated, typed: dict[str, Any]) -> Any:
        if self.takes_names:
            return self.method(machine, **typed)
        bound = inspect.BoundArguments(self.signature, {next(iter(self.signature.parameters)): machine, **typed})
        return self.method(*bound.args, **bound.kwargs)

    def result_again(self, kept: Any) -> object:
        """Return the result of an earlier attempt, from `_kept`."""
        if isinstance(kept, str):
            return Failure(self._error_again(kept))
        if kept is None:
            detail = f"{self.name} was carried out, but its result is lost, as msgpack cannot encode it"
            return Failure(OutcomeUnknown(Refusal(RefusalCode.OUTCOME_UNKNOWN, detail)))
        try:
            return msgspec.msgpack.decode(kept, type=self.types.get("return", Any))
        except (msgspec.ValidationError, TypeError):  # the annotation is wrong, or means nothing to msgspec
            return msgspec.msgpack.decode(kept)

    def _error_again(self, name: str) -> Exception:
        text = f"{self.name} raised {name}; the text is lost"
        kind = self.method.__globals__.get(name, getattr(builtins, name, None))
        try:
            error = kind(text) if callable(kind) else None
        except Exception:  # noqa: BLE001 (it takes other arguments)
            error = None
        return error if isinstance(error, Exception) else RuntimeError(text)


class Replicated:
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
    _commands: ClassVar[dict[str, _Command]] = {}

    def __init_subclass__(cls) -> None:
        found = [value for base in reversed(cls.__mro__) for value in vars(base).values() if isinstance(value, _Command)]
        cls._commands = {found_command.name: found_command for found_command in found}

    def __init__(self) -> None:
        self.applying_thread: int | None = None
        self.index = 0
        """The index of the current entry."""
        self._client: Client | None = None
        self._once = OnceWriter(self._all_know_sessions)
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

    def opened(self, client: Client) -> None:
        """Use `client` for commands: an engine now runs this state machine."""
        if client is not self._client:
            self._client = client
            self._once = OnceWriter(self._all_know_sessions)

    @property
    def has_sessions(self) -> bool:
        """Whether every member knows version 2 of the entries: sessions exist only then, and from
        then on.
        """
        return len(self._sessions) > 0

    def _all_know_sessions(self, raft: Any) -> bool:
        nodes = raft.metrics().membership.membership.nodes
        return self.has_sessions or (bool(nodes) and all(self.versions.get(-node_id, 1) >= 2 for node_id in nodes))

    def call(self, what: _Command, *args: Any, **kwargs: Any) -> Any:
        """Run a command on every node. Return its result, or raise its error."""
        client = self._opened_client()
        arguments = what.arguments(self, args, kwargs)
        if what.since > 1:
            nodes = client.metrics().membership.membership.nodes
            older = sorted(node_id for node_id in nodes if self.versions.get(node_id, 1) < what.since)
            if older:
                raise NotYetSupported(f"{what.name} needs version {what.since} on every member; not yet on {older}")
        data = self.encode(what.name, arguments, now_ms=time.time_ns() // 1_000_000)
        return client.run(lambda raft: self._result(raft, data))

    async def _result(self, raft: Any, data: bytes) -> Any:
        result = await self._once.write(raft, data)
        if isinstance(result, Failure):
            raise result.error
        return result

    def _opened_client(self) -> Client:
        if self._client is None:
            name = type(self).__name__
            detail = f"{name} has no engine yet: pass it to open_raft as state_machine"
            raise RuntimeError(f"{detail}, and not inside ExactlyOnce, as each call of {name} is carried out once anyway")
        return self._client

    @staticmethod
    def encode(name: str, arguments: dict[str, Any], *, now_ms: int) -> bytes:
        """Return the data of the entry for a command, for tests that write it themselves."""
        return encode(Call(name, now_ms, arguments))

    def look(self, function: Callable[[Any], Any]) -> Any:
        """Call `function` with the state and return its result. The read is linearizable and works
        on any node.
        """
        return self._opened_client().read(function)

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

    def check(self, data: bytes) -> None:
        if data == OPEN:
            return
        numbered = split_data(data)
        call = _decoder.decode(data if numbered is None else numbered[3])
        if call.name == _VERSION:
            msgspec.convert(call.arguments, Report)
            return
        what = self._command(call.name)
        what.must_fit(call.arguments)
        what.typed(call.arguments)

    def _command(self, name: str) -> _Command:
        try:
            return self._commands[name]
        except KeyError:
            raise UnknownCall(f"{type(self).__name__} has no command {name!r} here; {OTHER_VERSION}") from None

    def applied(self) -> LogId:
        return BEFORE_LOG

    def apply(self, entries: Sequence[Entry]) -> Sequence[object]:
        return [self._apply_one(entry) if entry.kind == EntryKind.NORMAL else None for entry in entries]

    def _apply_one(self, entry: Entry) -> object:
        numbered = split(entry)
        if numbered is None:
            if entry.data != OPEN:
                return self._run(_decoder.decode(entry.data), entry.index)
            self._sessions.open(entry.index)
            return int(entry.index)
        session, serial, floor, data = numbered
        call = _decoder.decode(data)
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
