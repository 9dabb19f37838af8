"""Commands and queries: their decorators, their errors, and the plain form of their entries.

codec.py specifies both that form and the exact one.
"""

from __future__ import annotations

import builtins
import contextlib
import copy
import dis
import functools
import inspect
import sys
from annotationlib import Format
from collections import deque
from collections.abc import Callable, Coroutine
from threading import get_ident
from types import GenericAlias
from typing import Any, Concatenate, Final, Protocol, Self, get_type_hints, overload

import msgspec

from raft_engine import errors
from raft_engine.errors import OutcomeUnknown, RaftError, Rejected
from raft_engine.recipes.definition.styles import Awaited
from raft_engine.recipes.values.exact import NESTING_MAX
from raft_engine.recipes.values.kinds import SortedSet
from raft_engine.recipes.values.names import resolved
from raft_engine.recipes.values.plain import encode_in_order, is_too_deep, with_sorted_sets
from raft_engine.types.outcomes import Refusal, RefusalCode
from raft_engine.types.reply import Reply

OTHER_VERSION: Final = "the call is from another version of the application"
_STORED_ORIGINS: Final = {
    "raft_engine.errors:LockBusy": "raft_engine.recipes.locks:LockBusy",
    "raft_engine.errors:LockLost": "raft_engine.recipes.locks:LockLost",
    "raft_engine.recipes.calling.waiting:OverdueError": "raft_engine.recipes.waiting:OverdueError",
    "raft_engine.recipes.definition.calls:NoSuchCall": "raft_engine.recipes.calls:NoSuchCall",
    "raft_engine.recipes.definition.calls:NotYetSupported": "raft_engine.recipes.calls:NotYetSupported",
    "raft_engine.recipes.definition.calls:UnknownCall": "raft_engine.recipes.calls:UnknownCall",
    "raft_engine.recipes.values.exact:CannotKeep": "raft_engine.recipes.exact:CannotKeep",
}
"""The names under which sessions store and replies send these errors, by the present name of each class."""
_PRESENT_ORIGINS: Final = {stored: present for present, stored in _STORED_ORIGINS.items()}


class NotYetSupported(RaftError):
    """A member runs another version, and could not carry out the call exactly. Nothing was done."""


class NoSuchCall(NotYetSupported, Rejected):
    """No member has this command or query, or accepts these arguments. Nothing was done."""


class UnknownCall(RaftError):
    """A log entry was written by a version of the application that has different commands."""

    hint = (
        "if the other nodes already run this node's version, let the leader send its snapshot instead of that entry: "
        "run `raftctl purge-log --all --snapshot --upto snapshot`, and then a new `raftctl rejoin-node` for this node; "
        "resuming an earlier rebuild does not help"
    )
    """What to do if the error has stopped a node. The engine adds this to its own error."""


class Call(msgspec.Struct, frozen=True, array_like=True):
    """An entry in the plain form, whose arguments are converted to their annotations."""

    name: str
    now_ms: int
    arguments: dict[str, Any]


decode_call: Final = msgspec.msgpack.Decoder(Call).decode


def encode_call(name: str, arguments: dict[str, Any], now_ms: int) -> bytes:
    """Return the bytes of a `Call`."""
    return encode_in_order(Call(name, now_ms, with_sorted_sets(arguments)))


class Failure(msgspec.Struct, frozen=True):
    """The result of a command or query that raised this error."""

    error: Exception


class Copied(msgspec.Struct, frozen=True):
    """The result of a command, if it cannot be encoded as it is.

    Attributes:
        value: A copy of the result, for a caller in this process.
        reply: What any other caller gets: the result as its annotation converts it, or an error.
    """

    value: object
    reply: Reply


class Machine(Protocol):
    """The part of `Replicated` that its commands and queries use."""

    applying_thread: int | None
    raft_readers: set[int]

    def raft_send(self, what: Method[..., Any], /, *args: Any, **kwargs: Any) -> Any: ...


@overload
def command[**P, R](method: Callable[Concatenate[Any, P], R], *, since: int = 1) -> Command[P, R]: ...


@overload
def command[**P, R](
    method: None = None, *, since: int = 1
) -> Callable[[Callable[Concatenate[Any, P], R]], Command[P, R]]: ...


def command(method: Callable[..., Any] | None = None, *, since: int = 1) -> Any:
    """Mark a method of a `Replicated` class that changes the state.

    Args:
        method: The method. It must not be a coroutine function or a generator.
        since: Has no effect, because each member announces its commands.

    Returns:
        A method that is applied on every node, and returns its result to the caller.
    """
    return functools.partial(Command, since=since) if method is None else Command(method, since)


def renewal[**P, R](method: Callable[Concatenate[Any, P], R]) -> Command[P, R]:
    """Mark a command of this package that renews a lease."""
    return Command(method, is_renewal=True)


def query[**P, R](method: Callable[Concatenate[Any, P], R]) -> Query[P, R]:
    """Mark a method of a `Replicated` class that reads the state and does not change it.

    A query is linearizable and works on every node and through `connect`. It runs in a thread,
    while no command is applied. Its result is a copy.

    Args:
        method: The method; it must not be a coroutine function or a generator.

    Returns:
        A method that reads the state and returns its result to the caller.
    """
    return Query(method)


class Method[**P, R]:
    """A command or a query. On an instance it is a function that sends the call.

    `P` stands for the method's parameters without `self`, and `R` for its result.
    """

    since = 1
    """What the application has passed to `command`, which only members of 0.9.0 heed."""
    is_renewal = False
    """Whether the method renews a lease, and so must not wait behind other calls."""

    def __init__(self, method: Callable[..., Any]) -> None:
        if inspect.iscoroutinefunction(method) or inspect.isasyncgenfunction(method):
            raise TypeError(f"{method.__qualname__} runs while the state is locked and cannot await; use def, not async def")
        if inspect.isgeneratorfunction(method):
            raise TypeError(f"{method.__qualname__} is a generator, so a call would do nothing; return a list instead")
        self.method = method
        self.name: str = method.__name__
        """The name of the method in its class, which `__set_name__` sets."""
        self.plain_name = self.name
        """The name in a plain entry, which is that of the function. An alias or a decorator can make the two differ."""
        self._is_named = False
        self.is_built_in = method.__module__.startswith("raft_engine.")

        self.signature = inspect.signature(method, annotation_format=Format.FORWARDREF)
        parameters = [*self.signature.parameters.values()][1:]  # without `self`
        self.parameters = frozenset(parameter.name for parameter in parameters)

        # How arguments can be passed without the slow `Signature.bind`.
        self.takes_names = _has_only(self.signature, inspect.Parameter.POSITIONAL_OR_KEYWORD, inspect.Parameter.KEYWORD_ONLY)
        """Whether all arguments can be passed by name, which is much faster."""
        are_all_ordinary = _has_only(self.signature, inspect.Parameter.POSITIONAL_OR_KEYWORD)
        self._by_position = [parameter.name for parameter in parameters] if are_all_ordinary else []
        """The names of the parameters in order, or none if only `Signature.bind` can match the arguments."""

        # What happens if an argument is left out.
        self.required = frozenset(parameter.name for parameter in parameters if _is_required(parameter))
        self.mutable_defaults = {
            parameter.name: parameter.default
            for parameter in parameters
            if isinstance(parameter.default, list | dict | set | bytearray | deque)
        }
        self.__doc__ = method.__doc__

    @functools.cached_property
    def types(self) -> dict[str, Any]:
        """The annotations by name. `*args: int` counts as `tuple[int, ...]`, and `**kwargs: int` as `dict[str, int]`."""
        types = get_type_hints(self.method)
        for name, parameter in self.signature.parameters.items():
            if parameter.kind is parameter.VAR_POSITIONAL:
                types[name] = GenericAlias(tuple, (types.get(name, Any), ...))
            elif parameter.kind is parameter.VAR_KEYWORD:
                types[name] = GenericAlias(dict, (str, types.get(name, Any)))
        return types

    @property
    def types_or_empty(self) -> dict[str, Any]:
        """The same as `types`, or an empty dict if the annotations cannot be resolved. In that
        case, a call raises the error.
        """
        try:
            return self.types
        except Exception:  # noqa: BLE001 (an annotation is any expression)
            return {}

    def __set_name__(self, owner: type, name: str) -> None:
        if self._is_named and name != self.name:
            # A second name for the same method, as in `alias = method`, gets a copy of its own.
            alias = copy.copy(self)
            alias.name = name
            setattr(owner, name, alias)
        else:
            self.name = name
            self._is_named = True

    def __call__(self, machine: Any, /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Carry out a call of the form `Base.name(self, ...)`."""
        result: R = self.__get__(machine)(*args, **kwargs)
        return result

    @overload
    def __get__(self, machine: None, owner: type | None = None, /) -> Self: ...
    @overload
    def __get__(self, machine: Awaited, owner: type | None = None, /) -> Callable[P, Coroutine[Any, Any, R]]: ...
    @overload
    def __get__(self, machine: object, owner: type | None = None, /) -> Callable[P, R]: ...
    def __get__(self, machine: Any, _owner: type | None = None, /) -> Any:
        if machine is None:
            return self
        if machine.applying_thread == get_ident():  # inside a command
            return functools.partial(self.method, machine)
        if get_ident() in machine.raft_readers:  # inside a query or `look`
            return functools.partial(self.run_while_reading, machine)
        return functools.partial(machine.raft_send, self)

    def run_while_reading(self, machine: Machine, /, *args: Any, **kwargs: Any) -> Any:
        """Run a call that was made inside a query, or inside the function passed to `look`."""
        return self.method(machine, *args, **kwargs)

    def arguments(self, machine: object, args: tuple[Any, ...], kwargs: dict[str, Any]) -> dict[str, Any]:
        """Return the arguments by name. `self` is left out, and so is any other argument that is `machine` itself.

        Raises:
            TypeError: The arguments do not fit the method.
        """
        is_simple_positional_call = not kwargs and len(self.required) <= len(args) <= len(self._by_position)
        if is_simple_positional_call:  # `bind` is slow
            return {name: value for name, value in zip(self._by_position, args, strict=False) if value is not machine}
        given = self.signature.bind(machine, *args, **kwargs).arguments
        return {name: value for name, value in given.items() if value is not machine}

    def checked(self, arguments: dict[str, Any], size: int) -> dict[str, Any]:
        """Check and convert the arguments of a plain entry of `size` bytes that is not in the log yet.

        Raises:
            UnknownCall: The method has different parameters.
            ValueError: An argument is nested too deeply.
            msgspec.ValidationError: An argument does not fit its annotation.
        """
        may_be_too_deep = size > NESTING_MAX  # each level of nesting takes at least one byte
        if may_be_too_deep and is_too_deep(arguments):
            raise ValueError(too_deep(self.name))
        self.check_names(arguments)
        return self.typed(arguments)

    def make_repeatable(self, converted: dict[str, Any]) -> None:
        """Make sets iterate in sorted order, and give the call its own copy of mutable defaults."""
        for name, default in self.mutable_defaults.items():
            if name not in converted:
                converted[name] = copy.deepcopy(default)
        for name, value in converted.items():
            if type(value) is set:
                converted[name] = SortedSet(value)

    def typed(self, arguments: dict[str, Any]) -> dict[str, Any]:
        """Convert decoded arguments to their annotated types.

        Raises:
            msgspec.ValidationError: An argument does not fit its annotation.
        """
        types = self.types
        converted = {}
        for name, value in arguments.items():
            try:
                converted[name] = msgspec.convert(value, types.get(name, Any))
            except msgspec.ValidationError as error:
                raise msgspec.ValidationError(f"{name} of {self.name}: {error}") from None
        return converted

    def check_names(self, arguments: dict[str, Any]) -> None:
        """Check the names of the arguments.

        Raises:
            UnknownCall: The method has different parameters.
        """
        if not arguments.keys() <= self.parameters:
            unknown = sorted(arguments.keys() - self.parameters)
            raise UnknownCall(f"{self.name} does not take {', '.join(unknown)} here; {OTHER_VERSION}")
        if not self.required <= arguments.keys():
            missing = sorted(self.required - arguments.keys())
            raise UnknownCall(f"{self.name} requires {', '.join(missing)} here; {OTHER_VERSION}")

    def run(self, machine: object, typed: dict[str, Any]) -> Any:
        """Run the method with `typed`, which has the arguments after their conversion."""
        if self.takes_names:
            return self.method(machine, **typed)
        # `BoundArguments` splits the arguments into positional and named ones. The first parameter is `self`.
        bound = inspect.BoundArguments(self.signature, {next(iter(self.signature.parameters)): machine, **typed})
        return self.method(*bound.args, **bound.kwargs)

    def decode_plain_result(self, data: bytes) -> Any:
        try:
            return msgspec.msgpack.decode(data, type=self.types.get("return", Any))
        except msgspec.ValidationError, TypeError:  # the annotation is wrong, or means nothing to msgspec
            return msgspec.msgpack.decode(data)

    def error_of(self, reply: Reply) -> Exception:
        """Return the exception that a reply describes, so that the caller can catch it by its type.

        If this process lacks the type or cannot create such an exception, the result is a `RuntimeError`.

        A reply cannot choose a module to import. If the type's module is not loaded, the type is looked up by
        name in the module of the method. If the reply names no module, the built-in exceptions and
        the engine's exceptions are searched too.
        """
        name = reply.error
        text = reply.text
        origin = _PRESENT_ORIGINS.get(reply.origin, reply.origin)  # such as `shop:Cart.Full`, or empty
        module, _, qualified_name = origin.partition(":")
        loaded_type = _loaded_object(module, qualified_name)
        is_outcome_unknown_by_name = not module and name == OutcomeUnknown.__name__
        if loaded_type is OutcomeUnknown or is_outcome_unknown_by_name:
            return OutcomeUnknown(Refusal(RefusalCode.OUTCOME_UNKNOWN, text))
        cls = self._exception_class(name, loaded_type, has_module=bool(module))
        if cls is not None:
            with contextlib.suppress(Exception):  # some classes need more than a text, such as `ExceptionGroup`
                return _error_of(cls, text)
        return RuntimeError(text if name in text else f"{name}: {text}")

    def _exception_class(self, name: str, loaded_type: object, *, has_module: bool) -> type[Exception] | None:
        """Return `loaded_type` if it is an exception class, otherwise an exception class called `name`, or None."""
        namespaces = [inspect.unwrap(self.method).__globals__]
        if not has_module:
            namespaces += [vars(builtins), vars(errors), globals()]
        candidates = [loaded_type] + [resolved(namespace.get(name)) for namespace in namespaces]
        for cls in candidates:
            if isinstance(cls, type) and issubclass(cls, Exception):
                return cls
        return None


def _has_only(signature: inspect.Signature, *kinds: int) -> bool:
    """Return whether each parameter is of one of these kinds."""
    return all(parameter.kind in kinds for parameter in signature.parameters.values())


def _is_required(parameter: inspect.Parameter) -> bool:
    """Return whether a parameter has no default, and is neither `*args` nor `**kwargs`."""
    is_variadic = parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD)
    return parameter.default is parameter.empty and not is_variadic


def _loaded_object(module: str, path: str) -> Any:
    """Return the object with a dotted name in a module that is already imported, or None."""
    value: Any = sys.modules.get(module)
    for part in path.split("."):
        value = getattr(value, "__dict__", {}).get(part)
    return value


def too_deep(name: str) -> str:
    """Return the message for an argument with too many levels."""
    return f"an argument of {name} is nested more than {NESTING_MAX} levels deep"


def _error_of(cls: type[Exception], text: str) -> Exception:
    """Return an exception with this text that `except cls` catches.

    Some classes take other arguments, or build their own text from the arguments. For such a class,
    the exception belongs to a subclass with the same name that takes the text as it is.
    """
    if issubclass(cls, RaftError):  # the client reads the attributes of the engine's errors
        return cls(text)
    with contextlib.suppress(Exception):
        error = cls(text)
        expected_text = repr(text) if isinstance(error, KeyError) else text  # `str` of a `KeyError` adds quotes
        if str(error) == expected_text:
            return error
    return _error_of_subclass(cls, text)


def _error_of_subclass(cls: type[Exception], text: str) -> Exception:
    """Return an exception with this text, whose class is a new subclass of `cls` with the same name and module.

    Pickle cannot find that subclass by its name, so the exception is pickled as a call of `_error_of`.
    That function must therefore keep its name.
    """
    pickling_attributes = {"__module__": cls.__module__, "__reduce__": lambda _self: (_error_of, (cls, text))}
    if cls.__module__.startswith("pydantic_core") and hasattr(cls, "from_exception_data"):
        return _pydantic_error(cls, text, pickling_attributes)
    base_methods = {name: getattr(BaseException, name) for name in ("__init__", "__str__", "__repr__")}
    subclass: type[Exception] = type(cls.__name__, (cls,), base_methods | pickling_attributes)
    return subclass(text)


def _pydantic_error(cls: type[Exception], text: str, pickling_attributes: dict[str, Any]) -> Exception:
    """Return an exception of a new subclass of pydantic's `cls`, which has a factory instead of a constructor.

    Args:
        pickling_attributes: The subclass's `__module__` and `__reduce__`.
    """
    attributes = pickling_attributes | {"__str__": lambda _self: text}
    subclass: Any = type(cls.__name__, (cls,), attributes)
    error: Exception = subclass.from_exception_data(text, [{"type": "value_error", "ctx": {"error": text}}])
    return error


class Query[**P, R](Method[P, R]):
    """A method that reads the state."""


class Command[**P, R](Method[P, R]):
    """A method that changes the state. Inside another command, it is called like an ordinary method."""

    def __init__(self, method: Callable[..., Any], since: int = 1, *, is_renewal: bool = False) -> None:
        super().__init__(method)
        self.is_renewal = is_renewal
        self.since = since

    def run_while_reading(self, _machine: Machine, /, *_args: Any, **_kwargs: Any) -> Any:
        raise RuntimeError(f"{self.name} is a command, so a query or a function passed to look() cannot call it")

    def result_again(self, kept: Any) -> Reply | Failure:
        """Rebuild the outcome of an earlier attempt from what the session table has stored.

        Args:
            kept: The encoded result; or the type of an exception, as `module:name` or only a name; or
                None if the result was not stored.
        """
        if kept is None:
            detail = f"{self.name} was carried out, but its result is lost, as it cannot be encoded or is too old"
            return Failure(OutcomeUnknown(Refusal(RefusalCode.OUTCOME_UNKNOWN, detail)))
        if isinstance(kept, str):
            return Failure(self._error_without_text(kept))
        return Reply(kept)

    def _error_without_text(self, error_type: str) -> Exception:
        """Return an exception of which only the type is known, such as `shop:Cart.Full` or `Full`."""
        has_module = ":" in error_type
        qualified_name = error_type.rpartition(":")[2]
        name = qualified_name.rpartition(".")[2]
        text = f"{self.name} raised {name}; the text is lost, because the call was retried"
        return self.error_of(Reply(error=name, text=text, origin=error_type if has_module else ""))


def failure_of(error: BaseException) -> Failure | None:
    """Return the result of a command that raised `error`, or None if the error is a fault of this node."""
    if _is_fault_of_node(error):
        return None
    if isinstance(error, Exception):
        return Failure(error)
    harmless = RuntimeError(f"the command raised {error!r}")  # the original would end the caller's task or loop
    harmless.__cause__ = error
    return Failure(harmless)


def _is_fault_of_node(error: BaseException) -> bool:
    """Return whether an error comes from this node's system, so that the other nodes would not have it.

    The system raises an `OSError` with an errno, a `MemoryError` or a `KeyboardInterrupt`. If a `raise`
    statement has raised one of these, it counts as the command's own error.
    """
    has_errno = isinstance(error, OSError) and error.errno is not None
    may_be_from_system = has_errno or isinstance(error, MemoryError | KeyboardInterrupt)
    return may_be_from_system and not _is_from_raise(error)


def _is_from_raise(error: BaseException) -> bool:
    """Return whether the innermost frame of the error's traceback was at a `raise` statement."""
    traceback = error.__traceback__
    if traceback is None:
        return False
    while traceback.tb_next is not None:
        traceback = traceback.tb_next
    opcode = traceback.tb_frame.f_code.co_code[traceback.tb_lasti]
    return opcode == dis.opmap["RAISE_VARARGS"]


def as_reply(outcome: Reply | Failure) -> Reply:
    """Return an outcome as it is sent to another process."""
    if isinstance(outcome, Reply):
        return outcome
    error = outcome.error
    # `str` of a `KeyError` adds quotes, so the key would be quoted twice.
    is_key = isinstance(error, KeyError) and len(error.args) == 1
    return Reply(error=type(error).__name__, text=str(error.args[0] if is_key else error), origin=origin_of(error))


def origin_of(error: Exception) -> str:
    """Return `module:name` of an exception's type, as it is stored and sent."""
    origin = f"{type(error).__module__}:{type(error).__qualname__}"
    return _STORED_ORIGINS.get(origin, origin)


def reply_to_command(result: object) -> Reply:
    """Convert the result that `apply` returned for a command to the reply for another process."""
    if isinstance(result, Reply | Failure):
        return as_reply(result)
    if isinstance(result, Copied):
        return result.reply
    try:
        return Reply(encode_in_order(result))
    except Exception as error:  # noqa: BLE001 (the caller is told)
        return unsent_result(error)


def unsent_result(error: Exception) -> Reply:
    """Return the reply to a command whose result cannot be encoded."""
    return Reply(error=OutcomeUnknown.__name__, text=f"the command was carried out, but its result cannot be sent: {error}")
