"""Encodes and decodes calls and results.

Every call is sent in the exact form. The plain form is that of:

- the entries that a member writes by itself (versions/announcing.py),
- the entries of `Replicated.encode`, and the commands in logs from before version 4 of the recipes (state.py),
- the results of such commands.

**The exact form**

Values are encoded as in snapshots, in pieces called *frames* (values/exact.py).

    call     `c1 04`, then a msgpack array with the fields of `ExactCall`, in their order
    result   `c1 04`, then frames with one value

**The plain form**

    entry    the msgpack array `[name, time in ms, {argument: value}]`
    result   any msgpack value

**Sessions**

A command is a numbered write of a session:

    8 bytes   `f1a75e5510a1d3c9`
    8 bytes   the session
    8 bytes   the number of the write
    8 bytes   the floor: the client has received every result below this number
    the rest  the command

An entry that consists of only the first 8 bytes opens a session.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

import msgspec

from raft_engine.errors import Rejected
from raft_engine.recipes.definition.calls import (
    Call,
    Command,
    Failure,
    Method,
    decode_call,
    too_deep,
)
from raft_engine.recipes.definition.program import Check, Program, result_place
from raft_engine.recipes.stored.state import MAGIC, RECORDED, State
from raft_engine.recipes.values.coercion import Role, conformed
from raft_engine.recipes.values.columns import ColumnReader, ColumnWriter
from raft_engine.recipes.values.exact import (
    NESTING_MAX,
    CannotKeep,
    Foreign,
    Purpose,
    Reader,
    Shape,
    Writer,
    frame_of,
    scalars_in,
)
from raft_engine.recipes.values.kinds import BUILT_IN, SCALARS
from raft_engine.types.reply import Reply

EXACT_MAGIC: Final = MAGIC + bytes([RECORDED])
"""The first bytes of a call or a result in the exact encoding."""
WANTS_COLUMNS: Final = "columns"
"""The option of a query whose result may have the form of values/columns.py."""
WATCHED: Final = "watched"
"""The option of a query for which a lease expires only once the log says so."""


class ExactCall(msgspec.Struct, frozen=True, array_like=True):
    """An encoded command or query.

    The member that receives a command sets its time and its program.

    Attributes:
        values: The frames of the arguments, with one value for each of `parameters`.
        now_ms: The wall clock of the receiving member. In a query, this is 0 or a random ticket (see slow_queries.py).
        program: The id of that member's program. The arguments are known to fit that program, and the command can
            change only its attributes. A query has an option here instead: `WANTS_COLUMNS`, `WATCHED` or "".
        wants_plain: Whether the caller had sent a plain call, and gets a plain result. Only logs of 0.4.0 to 0.9.0
            have such entries.
        without: The attributes that some other member lacks. The command sees their initial values, and cannot
            change them.
    """

    name: str
    parameters: list[str]
    values: bytes
    now_ms: int = 0
    program: str = ""
    wants_plain: bool = False
    without: list[str] = []

    def encoded(self) -> bytes:
        return EXACT_MAGIC + msgspec.msgpack.encode(self)


_decode_exact: Final = msgspec.msgpack.Decoder(ExactCall).decode


def decode_any_call(data: bytes) -> Call | ExactCall:
    """Decode a call in either form, but not its exact arguments."""
    return _decode_exact(data[len(EXACT_MAGIC) :]) if data.startswith(EXACT_MAGIC) else decode_call(data)


class _FixedCatalog:
    """A catalog of the built-in types and the given classes. It names no functions.

    A *catalog* gives a `Writer` the name of a class, and a `Reader` the class of a name.
    """

    def __init__(self, classes: dict[str, Any]) -> None:
        built_in = {name: cls for name, cls in BUILT_IN.items() if cls is not functools.partial}
        self._by_name = built_in | {"bool": bool} | classes
        self._names = {cls: name for name, cls in self._by_name.items()}

    def name_of(self, cls: Any) -> str:
        if cls not in self._names:
            raise CannotKeep(
                f"no annotation of the class names {cls.__qualname__}; "
                "if one names a base class of it, import the subclass in every process before its first call"
            )
        return self._names[cls]

    def find(self, name: str) -> Any:
        return self._by_name.get(name)


TAKEN_NONE: Final = EXACT_MAGIC + bytes.fromhex("00000004 dc0001 c0")
"""The result of a `queue_take` whose item is None. Its frame has msgpack's longer header of an array, which tells it from the
result for an empty queue, and which 0.9.0 decodes alike. Digests leave results out, so members need not agree on these bytes.
"""
_BUILT_IN_ONLY: Final = _FixedCatalog({})
"""A reader with this catalog builds the built-in types, and leaves the application's objects as `Foreign`."""
_NO_CLASSES: Final = _FixedCatalog(dict.fromkeys(BUILT_IN))  # None in place of a class makes its name unknown
"""A reader with this catalog leaves every object as a `Foreign`, even one of a built-in type."""


class Neutral:
    """The arguments of a call, decoded without any class of the application.

    Each object of the application is left as a `Foreign`, which only describes its class and holds its contents.
    So the call can be checked against any member's program.
    """

    def __init__(self, call: ExactCall, state: State) -> None:
        """Decode the arguments of `call`.

        Raises:
            Rejected: The data is invalid.
        """
        self._name = call.name
        self._state = state
        self.objects: list[Foreign] = []
        try:
            values = scalars_in(call.values)
            if values is None:
                reader = Reader(_BUILT_IN_ONLY, depth_max=NESTING_MAX)
                values = [*reader.read([call.values])]
                self.objects = [foreign for foreign, _ in reader.foreign]
            self.arguments = dict(zip(call.parameters, values, strict=True))
        except RecursionError:
            raise Rejected(too_deep(call.name)) from None
        except Exception as error:
            raise Rejected(f"the arguments of {call.name:.100} cannot be read: {error!r:.200}") from error

    def problem(self, program: Program, *, is_command: bool) -> str:
        """Return why a program cannot carry out the call exactly, or an empty string."""
        signatures = program.commands if is_command else program.queries
        signature = signatures.get(self._name)
        if signature is None:
            return f"{self._state.owner} has no {'command' if is_command else 'query'} {self._name!r:.100}"
        check = Check(program, functools.partial(self._state.programs.name_in, program))
        try:
            return check.problem(self._name, signature, self.arguments, self.objects)
        except Exception as error:  # an encoded object has parts of the wrong kind
            raise Rejected(f"the arguments of {self._name} cannot be read: {error!r:.200}") from error


class _ResultReader(ColumnReader):
    """Reads one result, which another version of the class may have written.

    That version may have another name for a class, so the successor of an unknown class is guessed. A class that
    the result has already named exists in both versions, and so is no candidate. The guess therefore depends on
    the order in which known and unknown classes appear.
    """

    def __init__(self, state: State, method: Method[..., Any]) -> None:
        super().__init__(state.names, renamed=self._guess_successor, is_lenient=True)
        self._state = state
        self._method = method

    def _guess_successor(self, unknown: Shape) -> Any:
        names_so_far = [earlier.name or "" for earlier in self.shapes]
        successor = self._state.program.successor_of_shape(unknown, result_place(self._method), names_so_far)
        return self._state.names.find(successor or "")

    def has_met_known_and_unknown_classes(self) -> bool:
        is_known = [self._state.names.find(shape.name) is not None for shape in self.shapes if shape.name]
        return any(is_known) and not all(is_known)


class Codec:
    """Encodes and decodes the calls and results of one object."""

    def __init__(self, state: State) -> None:
        self.state = state

    @functools.cached_property
    def _call_catalog(self) -> _FixedCatalog:
        """The catalog of the classes that a call may contain, which are those that annotations lead to."""
        # A class with several names is written under the last one, which must not be an alias. So aliases come first.
        names = [*self.state.program.reachable_classes()]
        aliases = [name for name in names if name in self.state.names.aliases]
        return _FixedCatalog({name: self.state.names.find(name) for name in (*aliases, *names)})

    def call(self, method: Method[..., Any], arguments: dict[str, Any], *, query_option: str = "") -> ExactCall:
        """Convert arguments to their annotations, and encode them.

        Args:
            query_option: The word that a query has in place of a program id: `WANTS_COLUMNS`, `WATCHED` or "".

        Raises:
            Rejected: An argument does not fit its annotation.
            TypeError, OverflowError: An argument cannot be encoded.
        """
        types = method.types
        are_fitting_scalars = all(
            type(value) in SCALARS and types.get(name, Any) in (type(value), Any) for name, value in arguments.items()
        )
        if are_fitting_scalars:  # they need neither a conversion nor a `Writer`
            return ExactCall(method.name, [*arguments], frame_of([*arguments.values()]), program=query_option)
        writer = Writer(self._call_catalog, Purpose.CALL)
        kept_alive = []  # the writer knows objects by their addresses, so they must live until `finish`
        for name, value in arguments.items():
            try:
                typed_value = conformed(value, types.get(name, Any), Role.ARGUMENT)
                kept_alive.append(typed_value)
                writer.write(typed_value)
            except msgspec.ValidationError as error:
                raise Rejected(f"{name} of {method.name}: {error}") from None
            except RecursionError:
                raise Rejected(too_deep(method.name)) from None
            except (TypeError, OverflowError) as error:
                kind = TypeError if isinstance(error, TypeError) else OverflowError
                raise kind(f"the argument {name} of {method.name} cannot be sent: {error}") from None
        return ExactCall(method.name, [*arguments], b"".join(writer.finish()), program=query_option)

    def arguments(self, call: ExactCall) -> dict[str, Any]:
        """Decode arguments that fit this program.

        Raises:
            ValueError: A class cannot hold its data.
        """
        if (scalars := scalars_in(call.values)) is not None:
            return dict(zip(call.parameters, scalars, strict=True))
        reader = Reader(self.state.names, renamed=self.state.renamed)
        arguments = dict(zip(call.parameters, reader.read([call.values]), strict=True))
        if reader.foreign:
            _, reason = reader.foreign[0]
            raise ValueError(reason)
        return arguments

    def encode_result(self, result: object, *, by_columns: bool = False) -> bytes:
        """Encode a result in the exact form, with columns only if `by_columns` allows them.

        Raises:
            CannotKeep: The result contains a value that cannot be encoded.
        """
        if type(result) in SCALARS:
            return EXACT_MAGIC + frame_of([result])
        if by_columns:
            with suppress(Exception):  # not every result can be arranged in columns
                return _written(ColumnWriter(self.state.names), result)
        return _written(Writer(self.state.names, Purpose.CALL), result)

    def encode_converted_result(self, method: Method[..., Any], result: object) -> bytes:
        """Encode a result that `encode_result` refuses, after the conversion that its caller would make anyway.

        The parts without an annotation thus become plain data, and all other parts stay exact.

        Raises:
            CannotKeep: An annotated part cannot be encoded, or another part cannot become plain data.
        """
        try:
            return self.encode_result(conformed(result, method.types.get("return", Any), Role.RESULT))
        except CannotKeep as error:
            raise CannotKeep(f"the result of {method.name}: {error}") from None

    def decode_result(self, method: Method[..., Any], data: bytes, *, is_own: bool = False) -> Any:
        """Decode a result in either form, and convert it to the method's return annotation.

        Args:
            is_own: Whether this process computed the result. If so, the result of a command is not
                converted to its annotation.
        """
        if not data.startswith(EXACT_MAGIC):
            return method.decode_plain_result(data)

        frames = data[len(EXACT_MAGIC) :]
        if scalars := scalars_in(frames):
            (result,) = scalars
        else:
            reader = _ResultReader(self.state, method)
            (result,) = [*reader.read([frames])]
            may_have_guessed_wrong = reader.has_columns and reader.has_met_known_and_unknown_classes()
            if may_have_guessed_wrong:
                result = self._decode_in_row_order(method, frames)

        is_command = isinstance(method, Command)
        if is_command and is_own:
            return result
        is_built_in_query = not is_command and method.is_built_in
        if is_built_in_query and _is_flat(result):  # a conversion would change nothing
            return result
        try:
            return conformed(result, method.types.get("return", Any), Role.RESULT)
        except RecursionError:  # the result is too deep to convert
            return result

    def _decode_in_row_order(self, method: Method[..., Any], by_columns: bytes) -> Any:
        """Decode a result as if it had been sent without columns.

        Columns change the order in which classes appear, and the guesses of `_ResultReader` depend on that order.
        """
        (without_classes,) = ColumnReader(_NO_CLASSES).read([by_columns])
        by_rows = self.encode_result(without_classes)[len(EXACT_MAGIC) :]
        (result,) = [*_ResultReader(self.state, method).read([by_rows])]
        return result


def _is_flat(result: Any) -> bool:
    """Return whether a result is a scalar, or a list or tuple of scalars. No built-in query converts such a result."""
    if type(result) in (list, tuple):
        return SCALARS.issuperset(map(type, result))
    return type(result) in SCALARS


def _written(writer: Writer, result: object) -> bytes:
    writer.write(result)
    return b"".join((EXACT_MAGIC, *writer.finish()))


class Request:
    """A call on its way to a member.

    Attributes:
        data: The encoded call.
        then: A function that converts the result before the caller gets it.
        has_taken_none: Whether the result was `TAKEN_NONE`.
    """

    has_taken_none = False

    def __init__(self, codec: Codec, method: Method[..., Any], arguments: dict[str, Any], query_option: str = "") -> None:
        """Encode the call.

        Args:
            query_option: The word that a query has in place of a program id: `WANTS_COLUMNS`, `WATCHED` or "".
                A watch never asks for columns. It compares the bytes of results from different members.

        Raises:
            Rejected: An argument does not fit its annotation.
            TypeError, OverflowError: An argument cannot be encoded.
        """
        self.method = method
        self.then: Callable[[Any], Any] | None = None
        self._codec = codec
        self.data = codec.call(method, arguments, query_option=query_option).encoded()

    def finish(self, outcome: Reply | Failure, *, is_own: bool = False) -> Any:
        """Return the caller's result, or raise its exception.

        Args:
            is_own: Whether this process has computed the outcome.
        """
        if isinstance(outcome, Failure):
            raise outcome.error
        if outcome.error:
            raise self.method.error_of(outcome)
        self.has_taken_none = outcome.value == TAKEN_NONE
        result = self._codec.decode_result(self.method, outcome.value, is_own=is_own)
        return result if self.then is None else self.then(result)
