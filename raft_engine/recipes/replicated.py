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

If a command raises an exception, the caller gets the exception and the engine continues, because
every node has the same result. Changes that the command made before the exception are kept.

Each call is carried out once, even if the leader dies before it replies. `recipes/calling/once.py` retries
the call, and the sessions in the replicated state hold the results of earlier attempts.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import decimal
import functools
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from threading import get_ident
from typing import TYPE_CHECKING, Any, ClassVar, Final, Protocol, cast

import msgspec

from raft_engine.api.exactly_once import OPEN, Expired, split, split_data
from raft_engine.errors import ConfigError, Damaged, RaftError, Rejected, SnapshotDeferred
from raft_engine.management.control import Application
from raft_engine.recipes.calling.clock import RESET, TimeReset, not_ahead
from raft_engine.recipes.calling.codec import TAKEN_NONE, WANTS_COLUMNS, WATCHED, Codec, ExactCall, Request, decode_any_call
from raft_engine.recipes.calling.waiting import Watcher
from raft_engine.recipes.definition.attributes import check_definition
from raft_engine.recipes.definition.calls import (
    OTHER_VERSION,
    Call,
    Command,
    Copied,
    Failure,
    Method,
    NotYetSupported,
    Query,
    UnknownCall,
    as_reply,
    command,
    encode_call,
    failure_of,
    origin_of,
    query,
    unsent_result,
)
from raft_engine.recipes.definition.copies import detached
from raft_engine.recipes.definition.defaultdicts import defaultdicts_of, insertions_undone
from raft_engine.recipes.definition.fingerprints import check_repeatable
from raft_engine.recipes.definition.reach import note_definition
from raft_engine.recipes.definition.styles import styled
from raft_engine.recipes.definition.undeclared import Undeclared
from raft_engine.recipes.member import MemberClient, RemoteCalls
from raft_engine.recipes.stored import old_snapshots, state_reading, state_writing
from raft_engine.recipes.stored.leases import Lease, TimeNote
from raft_engine.recipes.stored.state import CALLS, CLUSTER, EXACT, PLAIN_CALLS, SORTED, TRACKED, State
from raft_engine.recipes.values.coercion import Role, conformed
from raft_engine.recipes.values.from_plain import convert
from raft_engine.recipes.values.kinds import SortedSet
from raft_engine.recipes.values.plain import encode, encode_in_order
from raft_engine.recipes.versions.admission import check_fit, check_forwarded, decoded
from raft_engine.recipes.versions.announcing import (
    ANNOUNCEMENT,
    DEPLOYMENT,
    EXPECTATION,
    RECIPES_VERSION,
    REPORT,
    TIME_NOTE,
    Announcer,
    Expectation,
    Report,
)
from raft_engine.recipes.versions.first_values import Announcement, Deployment, record
from raft_engine.recipes.versions.removing import filled_attributes, why_data_is_lost
from raft_engine.recipes.versions.replaying import PREPARE_FIRST, Replay
from raft_engine.recipes.versions.set_aside import hidden_from_queries, set_aside
from raft_engine.recipes.versions.starting import check_start
from raft_engine.service.state_machine import ServedMachine
from raft_engine.types.deploys import Needs, SetAside
from raft_engine.types.entry import Entry, EntryKind
from raft_engine.types.log_id import BEFORE_LOG, LogId
from raft_engine.types.reply import Reply

__all__ = ["RECIPES_VERSION", "Client", "NotYetSupported", "Replicated", "UnknownCall", "command", "query"]

FAILURES_MAX: Final = 100
"""How many failures of commands are kept, so that a retried call gets the original exception."""
_INTERNAL_ENTRIES: Final[dict[str, type]] = {
    REPORT: Report,
    ANNOUNCEMENT: Announcement,
    DEPLOYMENT: Deployment,
    EXPECTATION: Expectation,
    TIME_NOTE: TimeNote,
    RESET.name: TimeReset,
}
"""The entries of this package that call no command: the type of their arguments, by their name."""


class Client(Watcher, Protocol):
    """Carries the calls of a `Replicated` object to the cluster.

    With asyncio the methods return awaitables. Without asyncio they block.
    """

    def call(self, request: Request) -> Any:
        """Carry out a command exactly once, and return its result."""

    def query(self, request: Request) -> Any:
        """Run a query linearizably, and return its result."""

    def read(self, function: Callable[[Any], Any]) -> Any:
        """Call `function` with the state. Only a member can do this."""


class Replicated(ServedMachine):
    """The base class of a state machine whose attributes are its state.

    Each attribute is annotated, which makes it state, or is a constant with `ClassVar`, or is named in `raft_local`.
    An annotated attribute begins with a copy of the class attribute, or else with the empty value
    of its type, or else with None. A subclass with its own `__init__` must call
    `super().__init__()` first.

    Args:
        exact_calls: Has no effect, because every cluster has exact calls.

    Attributes:
        now_ms: The time of the current command, from the clock of the member that received the
            call. Only `reset_time` sets it back. Commands must not use any other clock. A query
            sees the time of the latest command.
        index: The index of the current entry.
        raft_local: The names of attributes that belong to this process and are left out of
            snapshots. A node that catches up from a snapshot skips commands and keeps these
            attributes, so no command can be relied on to update them.
        raft_retired: The names of attributes that an earlier version had, and whose data this version drops.
        raft_equivalent: For each edited command that keeps its effect, the earlier fingerprint as `check_upgrade` prints it.

    Raises:
        TypeError: An attribute or a command has a reserved name, or an attribute has a type that
            cannot be stored. An attribute without a declaration raises this error when a node starts.
    """

    now_ms: int
    raft_local: ClassVar[tuple[str, ...]] = ()
    raft_retired: ClassVar[tuple[str, ...]] = ()
    raft_equivalent: ClassVar[Mapping[str, str]] = {}
    snapshot_in_thread = True  # encoding a large state takes too long for an event loop
    _raft_commands: ClassVar[dict[str, Command[..., Any]]] = {}
    _raft_queries: ClassVar[dict[str, Query[..., Any]]] = {}
    _raft_plain_names: ClassVar[dict[str, Command[..., Any]]] = {}
    _raft_defining_thread: ClassVar[int] = 0
    """The thread that defined the class. Commands see its context variables, such as the precision of `decimal`,
    so that a result does not depend on the thread that computes it.
    """
    _raft_context_at_definition: ClassVar[contextvars.Context] = contextvars.Context()
    """A copy of those variables, for objects that another thread creates."""
    _raft_sets: Collection[str] = ()
    """The attributes that are annotated as sets."""
    _raft_undeclared: Undeclared | None = None
    """The guard against attributes without a declaration, once this object holds a node's state."""
    _raft_ran_before_programs = False
    """Whether this node has applied a command before the members' programs were recorded. If so, it asks for a
    snapshot once they are recorded.
    """
    _raft_took_none = False
    """Whether the latest `queue_take` has removed the item None."""
    _raft_ran_other_code = False
    """Whether the application's latest command had no fingerprint, and this node has applied it with source code that no
    member ran at that point of the log. If so, this node may have computed another result than the one that the caller got.
    """

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        check_definition(cls, Replicated)
        note_definition(cls)
        members = [value for base in reversed(cls.__mro__) for value in vars(base).values()]
        cls._raft_commands = {value.name: value for value in members if isinstance(value, Command)}
        cls._raft_queries = {value.name: value for value in members if isinstance(value, Query)}
        cls._raft_plain_names = {value.plain_name: value for value in members if isinstance(value, Command)}
        # This call creates the context of `decimal` if there is none. The copy below then shares that
        # object, and so sees the settings that the module makes after it has defined the class.
        decimal.getcontext()
        cls._raft_context_at_definition = contextvars.copy_context()
        cls._raft_defining_thread = get_ident()

    def __init__(self, *, exact_calls: bool = False) -> None:  # noqa: ARG002
        self.raft_readers: set[int] = set()
        """The threads that run a query or the function of `look`."""
        self.applying_thread: int | None = None
        self.index = 0
        self._raft_client: Client | None = None
        self._raft_failures: dict[tuple[int, int], Failure] = {}
        """The latest failures, by session and write number. The failures are not part of the state,
        because their texts may differ between versions of Python.
        """
        is_defining_thread = get_ident() == self._raft_defining_thread
        self._raft_context = contextvars.copy_context() if is_defining_thread else self._raft_context_at_definition.copy()
        """Commands and queries run in copies of this context, on whichever thread."""
        self.raft_state = State(self, self._raft_commands, self._raft_queries)
        self._raft_sets = frozenset(self.raft_state.sets)
        self.raft_codec = Codec(self.raft_state)
        self._raft_replay = Replay(self.raft_state, self.raft_local)
        self.raft_announcer = Announcer(self.raft_state, self.raft_leases)
        self.raft_versions = self.raft_state.versions
        """The versions that the nodes have reported. `State.versions` explains the keys. The
        attribute `versions` is the same dict, unless the class defines its own `versions`.
        """

    if not TYPE_CHECKING:  # a type checker would accept any attribute

        def __setattr__(self, name, value):  # noqa: ANN001, ANN204
            assigns_unsorted_set = name in self._raft_sets and type(value) is set
            if assigns_unsorted_set and self.raft_state.is_recorded and not self.raft_state.keeps_plain_calls:
                value = SortedSet(value)  # it iterates in the same order on every node
            undeclared = self._raft_undeclared
            if undeclared is None:
                if "raft_state" in vars(self):
                    self.raft_state.only_annotated.discard(name)
            elif name not in undeclared.allowed and self.applying_thread != get_ident():  # a command is never refused
                undeclared.check_assignment(name, value)
            super().__setattr__(name, value)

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
        """The client that carries the calls.

        Raises:
            RuntimeError: The object was passed to neither `open_raft` nor `connect`.
        """
        if self._raft_client is None:
            name = type(self).__name__
            detail = f"{name} has no engine yet: pass it to open_raft as state_machine"
            raise RuntimeError(f"{detail}, and not inside ExactlyOnce, because {name} already applies each call once")
        return self._raft_client

    def raft_send(self, what: Method[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        """Send a command or query. Return its result, or raise its error."""
        return self._raft_send(what, what.arguments(self, args, kwargs), None)

    call = raft_send  # so `self.call(method, …)` sends a command or query too

    def raft_ask(self, what: Query[..., Any], args: tuple[Any, ...], then: Callable[[Any], Any]) -> Any:
        """Run a query, and return `then(result)`. With asyncio, the return value must be awaited."""
        if self.raft_is_inside:
            return then(what.method(self, *args))
        return self._raft_send(what, what.arguments(self, args, {}), then)

    def _raft_send(self, what: Method[..., Any], arguments: dict[str, Any], then: Callable[[Any], Any] | None) -> Any:
        client = self.raft_client
        is_command = isinstance(what, Command)
        try:
            request = Request(self.raft_codec, what, arguments, "" if is_command else WANTS_COLUMNS)
        except Rejected as error:  # raise the error where the call is awaited, like a member's refusal
            return client.style.run(_raise(error))
        request.then = then
        return client.call(request) if is_command else client.query(request)

    @property
    def raft_is_inside(self) -> bool:
        """Whether this thread runs a command, a query or the function of `look`."""
        return self.applying_thread == get_ident() or get_ident() in self.raft_readers

    @staticmethod
    def encode(name: str, arguments: dict[str, Any], *, now_ms: int) -> bytes:
        """Return the data of the entry for a command, for tests that write it themselves.

        Args:
            name: The name of the command.
            arguments: Its arguments by name.
            now_ms: The time that the command sees as `self.now_ms`.
        """
        return encode_call(name, arguments, now_ms)

    @styled
    def look(self, function: Callable[[Any], Any]) -> Any:
        """Read the state linearizably, on any member.

        Args:
            function: Called with this object. It must not change the state.

        Returns:
            A copy of what `function` returns. With asyncio, await it.
        """
        if self.raft_is_inside:
            return function(self)
        return self.raft_client.read(function)

    # -- the engine's side -------------------------------------------------------------------------
    # The hooks without a docstring are described in `ServedMachine` and its base class.

    async def announce(self, raft: Any) -> None:
        """Write this node's versions and program to the log. This runs on the engine's loop."""
        await self.raft_announcer.run(raft)

    def raft_application(self, raft: Any) -> Application:
        return RemoteCalls(self, raft)

    def _raft_forwarded(self, data: bytes) -> bytes:
        if self.raft_state.has_other_programs:
            check_forwarded(self.raft_state, data)
        return not_ahead(data)

    def raft_leases(self) -> Iterable[Lease]:
        """Return the leases in the state, whose ages are recorded."""
        return ()

    def raft_time_noted(self) -> None:
        """React to newly recorded ages of the leases, while the entry that records them is applied."""

    @functools.cached_property
    def _raft_decimal(self) -> decimal.Context:
        """A copy of the context of `decimal` from when the engine started. Code changes that context
        in place, so a copy of the context variables alone would not isolate one call from the next.
        """
        return self._raft_context.copy().run(decimal.getcontext).copy()

    def _raft_in_context[T](self, function: Callable[..., T], *args: Any) -> T:
        """Call code of the application, so that the code sees the same context variables on every
        node and thread.
        """

        def run() -> T:
            decimal.setcontext(self._raft_decimal.copy())
            return function(*args)

        return self._raft_context.copy().run(run)

    def raft_reading(self, function: Callable[[Any], Any], members: Collection[int] = ()) -> Any:
        """Return `function(self)`. Queries that the function calls run directly.

        The function sees the initial values of the attributes that are set aside among `members`.
        """
        if self.raft_state.has_other_programs and (reason := why_data_is_lost(self.raft_state, members)):
            raise ConfigError(reason)  # the node is about to stop for this reason, and must give no answer meanwhile
        hidden_attributes = hidden_from_queries(self.raft_state, members)
        tracker = self.raft_state.tracker
        defaultdicts = defaultdicts_of(self, tracker.used, tracker.nested)
        self.raft_readers.add(get_ident())
        try:
            if not hidden_attributes and not defaultdicts:
                return function(self)
            with tracker.query(hidden_attributes), insertions_undone(defaultdicts):
                return function(self)
        finally:
            self.raft_readers.discard(get_ident())

    def raft_outcome(self, data: bytes, members: Collection[int] = ()) -> Reply | Failure:
        """Run an encoded query while no entry is applied.

        Raises:
            Rejected: The query is not valid.
            NotYetSupported: Only other members can run the query.
        """
        call = decoded(data)
        check_fit(self.raft_codec, call, members, is_command=False)
        try:
            typed = self.raft_codec.arguments(call)
        except Exception as error:
            raise Rejected(f"the state machine refuses the query: {error}") from error
        method = self._raft_queries[call.name]
        run = functools.partial(method.run, typed=typed)
        option = call.program  # a query has no program, so the field holds an option

        leases = self.raft_state.leases
        try:
            # A watched query judges leases only by their recorded ages, on which all nodes agree.
            leases.ignores_clock = option == WATCHED
            result = self._raft_in_context(self.raft_reading, run, members)
            with contextlib.suppress(TypeError):  # the part that fails may have no annotation, and so become plain data
                return Reply(self.raft_codec.encode_result(result, by_columns=option == WANTS_COLUMNS))
            return Reply(self.raft_codec.encode_converted_result(method, result))
        except (Exception, SystemExit, asyncio.CancelledError) as error:  # noqa: BLE001 (returned to the caller)
            if failure := self._raft_detached_failure(error):
                return failure
            # A query changes nothing, so even a fault of this node goes to the caller instead of stopping the node.
            return Failure(cast("Exception", error))
        finally:
            leases.ignores_clock = False

    def raft_prepare(self) -> None:
        if "raft_state" not in vars(self):
            raise TypeError(f"{type(self).__name__}.__init__ must call super().__init__() first")
        check_repeatable(type(self))
        self._raft_undeclared = self.raft_state.undeclared
        self._raft_in_context(lambda: None)  # the first call records `_raft_decimal`

    def raft_content(self, parts: dict[str, str] | None = None) -> Iterator[bytes]:
        if not self.raft_state.is_recorded:  # a member of 0.9.0 computes another digest of such a state
            raise SnapshotDeferred("the state has no digest until a member has announced its program")
        return state_writing.content(self.raft_state, {} if parts is None else parts)

    def raft_program(self) -> str:
        return self.raft_state.interface.interface_id

    def _raft_version(self) -> str:
        state = self.raft_state
        # The code covers only the modules that have commands, and the fingerprints cover the helpers too.
        source = state.code and state.code[:4] + state.full_program.id[:4]
        return f"{self.raft_program()}-{source}".rstrip("-")

    def _raft_why_log_is_safer(self) -> str:
        """Return why a snapshot of this node may lack effects that a replay of the log would restore, or an empty string."""
        return "other code wrote the latest commands that it has applied" if self._raft_ran_other_code else ""

    def _raft_set_aside(self, members: Collection[int]) -> SetAside | None:
        return set_aside(self.raft_state, members)

    def _raft_needs(self, members: Collection[int]) -> Needs:
        state = self.raft_state
        filled = filled_attributes(state, members)
        return Needs(readers={name: [*state.interface.changes] for name in filled}, filled=filled, has_fingerprints=True)

    async def _raft_check_removal(self, raft: Any) -> None:
        await check_start(self.raft_state, raft)

    def _raft_check_call(self, name: str, arguments: dict[str, Any]) -> None:
        """Raise `Rejected` if this class cannot carry out a built-in call. The call has not been written yet."""

    def raft_is_upgrading(self) -> bool:
        state_version = self.raft_versions.get(CLUSTER)
        return state_version == SORTED  # the state has this version only until it switches to `EXACT`

    def raft_query(self, data: bytes, members: Collection[int] = ()) -> Reply:
        return as_reply(self.raft_outcome(data, members))

    def check(self, data: bytes) -> None:
        if data == OPEN:
            return
        numbered = split_data(data)
        call_data = data
        if numbered is not None:
            _session, _serial, _floor, call_data = numbered
        call = decode_any_call(call_data)
        if isinstance(call, ExactCall):
            if not call.program:
                raise ValueError("no member has checked the arguments")
        elif call.name in _INTERNAL_ENTRIES:
            msgspec.convert(call.arguments, _INTERNAL_ENTRIES[call.name])
        else:
            self._raft_command(call).checked(call.arguments, len(data))

    def _raft_command(self, call: Call | ExactCall) -> Command[..., Any]:
        if isinstance(call, Call) and call.name in self._raft_plain_names:
            return self._raft_plain_names[call.name]
        if call.name not in self._raft_commands:
            raise UnknownCall(f"{type(self).__name__} has no command {call.name!r} here; {OTHER_VERSION}; {PREPARE_FIRST}")
        return self._raft_commands[call.name]

    def applied(self) -> LogId:
        return BEFORE_LOG

    def apply(self, entries: Sequence[Entry]) -> Sequence[object]:
        if self._raft_undeclared is None:
            self._raft_undeclared = self.raft_state.undeclared
        try:
            return [self._raft_apply_one(entry) if entry.kind == EntryKind.NORMAL else None for entry in entries]
        except UnknownCall as error:
            self.raft_state.refusal = str(error)
            raise

    def _raft_apply_one(self, entry: Entry) -> object:
        """Apply an entry. If it repeats a numbered write of a session, return the earlier outcome instead."""
        numbered = split(entry)
        sessions = self.raft_state.sessions
        if numbered is None:
            if entry.data == OPEN:
                sessions.open(entry.index)
                return int(entry.index)  # the id of the new session
            return self._raft_run(decode_any_call(entry.data), entry.index)

        # `serial` numbers the write in its session. The client has received all results below the number `floor`.
        session, serial, floor, data = numbered
        call = decode_any_call(data)
        is_retry_or_expired, stored_result = sessions.find(session, serial, floor)
        if is_retry_or_expired:
            return self._raft_earlier_outcome(call, session, serial, stored_result)
        result = self._raft_run(call, entry.index)
        sessions.keep(session, serial, _stored_form(result, is_exact_call=isinstance(call, ExactCall)))
        if isinstance(result, Failure):
            _remember_failure(self._raft_failures, session, serial, result)
        return result

    def _raft_earlier_outcome(self, call: Call | ExactCall, session: int, serial: int, stored_result: object) -> object:
        """Rebuild what `_raft_run` returned for the first attempt of a write, or return `Expired` if that is not known."""
        if isinstance(stored_result, Expired):
            return stored_result
        is_plain = isinstance(call, Call)
        if is_plain and call.name in _INTERNAL_ENTRIES:
            return None
        method = self._raft_command(call)
        # The session table has only the type of an exception, so the original failure is preferred.
        original_failure = self._raft_failures.get((session, serial))
        outcome = original_failure or method.result_again(stored_result)
        if is_plain and isinstance(outcome, Reply):  # a plain entry returns the result itself, as in `_raft_run`
            return self.raft_codec.decode_result(method, outcome.value)
        return outcome

    def _raft_run(self, call: Call | ExactCall, index: int) -> object:
        """Apply a call.

        Returns:
            None for one of `_INTERNAL_ENTRIES`, and a `Failure` if the command raised an exception. Otherwise the
            command's result, either encoded in a `Reply` or as a copy that shares nothing with the state.
        """
        state = self.raft_state
        if isinstance(call, Call) and call.name in _INTERNAL_ENTRIES:
            self._raft_note(msgspec.convert(call.arguments, _INTERNAL_ENTRIES[call.name]), index)
            return None

        # Decode the call. An error in this step is not caught. A member that cannot carry out the call must stop,
        # or its state would differ from that of the others.
        method = self._raft_command(call)
        hidden_attributes: Collection[str]  # some member lacks these, so the command sees only their first values
        if isinstance(call, ExactCall):
            hidden_attributes = self._raft_replay.check_entry(call, index)
            typed = self.raft_codec.arguments(call)
        else:
            hidden_attributes = ()
            typed = _plain_arguments(method, call)

        self.now_ms = max(self.now_ms, call.now_ms)
        self.index = index

        # Remember which code runs the command. That later decides whether a snapshot or the log is safer.
        if not state.is_recorded:
            self._raft_ran_before_programs = True
        if state.code and state.programs.code and not method.is_built_in:
            is_other_code = state.code not in state.programs.code.values()
            self._raft_ran_other_code = is_other_code and not self._raft_replay.has_fingerprint(call)

        # Run the command. From version 3 on, sets are kept sorted, so that they iterate alike on every node.
        keeps_sets_sorted = state.is_exact
        if keeps_sets_sorted:
            method.make_repeatable(typed)

        self.applying_thread = get_ident()
        try:
            with state.tracker.command(hidden_attributes):
                result = self._raft_in_context(method.run, self, typed)
        except BaseException as error:
            failure = self._raft_detached_failure(error)
            if failure is None:  # a fault of this node, which the other nodes do not have
                raise
            return failure
        finally:
            self.applying_thread = None
            if keeps_sets_sorted:
                state.after_command()

        # Encode or copy the result now, before the next command can change the objects in it.
        # `wants_plain` marks an exact entry whose caller expects the result of a plain call.
        if isinstance(call, Call) or (call.wants_plain and state.keeps_plain_calls):
            return detached(result, self)
        return _reply_or_copy(self, method, result, wants_plain=call.wants_plain)

    def _raft_detached_failure(self, error: BaseException) -> Failure | None:
        """Return `failure_of(error)`, after copying the error's arguments and attributes so that
        the error shares nothing with the state.
        """
        with contextlib.suppress(AttributeError):  # the error is frozen
            error.args = tuple(detached(argument, self) for argument in error.args)
        vars(error).update({name: detached(value, self) for name, value in vars(error).items()})
        return failure_of(error)

    def _raft_note(self, note: Report | Announcement | Expectation | TimeNote | TimeReset, index: int) -> None:
        """Apply one of `_INTERNAL_ENTRIES`."""
        state = self.raft_state
        if isinstance(note, Announcement):
            if self._raft_ran_before_programs and not state.is_recorded:
                state.wants_snapshot = True  # so that the commands from before version 4 are never replayed
            known = state.programs.ids_in_force
            record(state, note)
            self._raft_replay.note_programs(known)
        elif isinstance(note, Expectation):
            state.programs = msgspec.structs.replace(state.programs, expected=note.program)
            self._raft_replay.note_programs(known=())
        elif isinstance(note, TimeReset):
            self.now_ms = min(self.now_ms, note.now_ms)
        elif isinstance(note, TimeNote):
            state.leases.apply(note, index, self.raft_leases())
            self.raft_time_noted()
        else:
            self._raft_apply_report(note)

    def _raft_apply_report(self, report: Report) -> None:
        """Record a reported version, and begin version 3 of the state once the report's members know it.

        `report.node` is a key of `State.versions`. The key `CALLS` stands for the form of calls, and `CLUSTER` for the state.
        """
        state = self.raft_state
        asks_for_plain_calls = report == Report(CALLS, PLAIN_CALLS)
        if asks_for_plain_calls and state.version >= TRACKED:
            return  # a late report must not switch the cluster back to plain calls
        is_about_state = report.node == CLUSTER
        if is_about_state and state.is_exact:
            return  # a late report must not lower the version of the state
        self.raft_versions[report.node] = report.version
        if not state.is_exact and state.all_know(EXACT, report.members):
            old_snapshots.become_exact(state)

    def snapshot(self) -> Iterator[bytes]:
        return state_writing.snapshot(self.raft_state)

    def restore(self, chunks: Iterable[bytes], last_log_id: LogId) -> None:
        try:
            state_reading.restore(self.raft_state, chunks)
        except RaftError, OSError, MemoryError:  # these errors do not mean that the snapshot is invalid
            raise
        except Exception as error:
            raise Damaged(
                f"the snapshot is not a state of {type(self).__name__}: {error}", path=f"snapshot {last_log_id}"
            ) from error


async def _raise(error: Exception) -> None:
    raise error


def _reply_or_copy(machine: Replicated, method: Command[..., Any], result: object, *, wants_plain: bool) -> Reply | Copied:
    """Return a command's result in a `Reply`, or as a copy if it cannot be encoded."""
    if method.name == "queue_take" and method.is_built_in and machine._raft_took_none:  # noqa: SLF001 (of this module)
        return Reply(TAKEN_NONE)
    try:
        return Reply(encode_in_order(result) if wants_plain else machine.raft_codec.encode_result(result))
    except TypeError, OverflowError, UnicodeError, RecursionError:
        return Copied(detached(result, machine), _converted_reply(machine.raft_codec, method, result))


def _converted_reply(codec: Codec, method: Command[..., Any], result: object) -> Reply:
    try:
        return Reply(codec.encode_converted_result(method, result))
    except Exception as error:  # noqa: BLE001 (the caller is told)
        return unsent_result(error)


def _remember_failure(failures: dict[tuple[int, int], Failure], session: int, serial: int, failure: Failure) -> None:
    """Add the failure of a write to `failures`, and forget the oldest one if there are too many."""
    failures[session, serial] = failure
    if len(failures) > FAILURES_MAX:
        del failures[next(iter(failures))]


def _plain_arguments(method: Command[..., Any], call: Call) -> dict[str, Any]:
    """Convert the arguments of a plain entry, as the release that wrote the entry did.

    A validator may refuse a value that it accepted when the entry was written. So if the usual
    conversion fails, the arguments are converted again without validators.

    Raises:
        UnknownCall: The arguments do not fit the command.
    """
    method.check_names(call.arguments)
    try:
        return method.typed(call.arguments)
    except Exception as error:
        with contextlib.suppress(Exception):
            return _converted_without_validators(method, call.arguments)
        raise UnknownCall(f"{error}; {OTHER_VERSION}; {PREPARE_FIRST}") from error


def _converted_without_validators(method: Command[..., Any], arguments: dict[str, Any]) -> dict[str, Any]:
    types = {name: method.types.get(name, Any) for name in arguments}
    typed = {name: convert(value, types[name]) for name, value in arguments.items()}
    return {name: conformed(value, types[name], Role.ARGUMENT) for name, value in typed.items()}


def _stored_form(result: object, *, is_exact_call: bool) -> bytes | str | None:
    """Return the form in which the session table stores a result. That form is the result's
    encoding, the type of an error, or None if the result cannot be encoded.
    """
    if isinstance(result, Failure):
        return origin_of(result.error) if is_exact_call else type(result.error).__name__
    if is_exact_call and isinstance(result, Reply):
        return result.value
    if isinstance(result, Copied):
        return None if result.reply.error else result.reply.value
    try:
        return encode(result)
    except Exception:  # noqa: BLE001 (`result_again` reports it)
        return None
