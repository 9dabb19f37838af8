"""Checks that all members can apply a call, and builds the log entry for that call.

The member that receives a call runs this check, whether the call comes from its own process or from
a client. That member also puts its own time into the entry, so a client's clock has no effect on
the state.

A call arrives in the exact or the plain form (codec.py). It is checked against the program of each member. Before a
rollback, the application gives the earlier class to `prepare_deploy`. That class counts as one more member, with the id
`EXPECTED`.

The *version of the state* is another matter. It is the version of the recipes that all members know:

- From 3 (`is_exact`), snapshots keep all types. Calls are still plain.
- From 4 (`is_recorded`), the members' programs are recorded, and calls may be exact.
- From 5 (`TRACKED`), a program also lists the attributes that a command changes through helper functions.

An upgraded cluster may *keep plain calls*: its calls behave as in 0.3.0 until all members pass `exact_calls=True`.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Any, Final

import msgspec

from raft_engine.api.exactly_once import OPEN, split_data, write_data
from raft_engine.common.texts.wording import node_list
from raft_engine.errors import Rejected
from raft_engine.recipes.calling.clock import RESET, TimeReset
from raft_engine.recipes.calling.codec import Codec, ExactCall, Neutral, decode_any_call
from raft_engine.recipes.definition.calls import (
    OTHER_VERSION,
    PLAIN_VERSION,
    Call,
    Method,
    NoSuchCall,
    NotYetSupported,
    UnknownCall,
)
from raft_engine.recipes.definition.program import EXPECTED, Program
from raft_engine.recipes.stored.state import CLUSTER, TRACKED, State
from raft_engine.recipes.versions.announcing import EXPECTATION, Expectation, entry_of
from raft_engine.recipes.versions.removing import check_prepared
from raft_engine.recipes.versions.returning import Flag, check_rollback

KEEPS_PLAIN: Final = "the cluster keeps the calls of raft_engine 0.3.0 until all members pass exact_calls=True"
_MIXED: Final = "the members run different versions of the class"
_decode_raw: Final = msgspec.msgpack.Decoder(tuple[str, int, msgspec.Raw]).decode


class PlainOnly(NotYetSupported):
    """Some member reads only plain calls, or the cluster keeps them, so the caller must send the plain form."""


def entry_for(codec: Codec, data: bytes, members: Collection[int], now_ms: int) -> bytes:
    """Return the data of the log entry for a command (with or without a session), or for `OPEN`.

    `OPEN` opens a session. A command of a session has three numbers in front ("Sessions" in codec.py), which are kept.

    Raises:
        Rejected: The data is not a call that any member accepts.
        NotYetSupported: Some member could not apply the call exactly.
    """
    numbered = split_data(data)
    if (data == OPEN or numbered is not None) and not codec.state.all_know_sessions(members):
        raise NotYetSupported("some members have not yet reported that they support sessions")
    if data == OPEN:
        return data
    if numbered is not None:
        session, serial, floor, call = numbered
        return write_data(session, serial, floor, _entry_for_call(codec, call, members, now_ms))
    return _entry_for_call(codec, data, members, now_ms)


def decoded(data: bytes) -> Call | ExactCall:
    """Decode a call that another process has sent.

    Raises:
        Rejected: The data is not a call.
    """
    try:
        return decode_any_call(data)
    except (msgspec.MsgspecError, RecursionError, UnicodeError) as error:
        raise Rejected(f"the data is not a valid call: {error}") from error


def _entry_for_call(codec: Codec, data: bytes, members: Collection[int], now_ms: int) -> bytes:
    """Return the encoded call as the log gets it: checked, and with this node's time and program.

    A plain call is converted to the exact form where possible.

    Raises:
        PlainOnly: The call is exact, and the caller must send it again in the plain form.
    """
    state = codec.state
    call = decoded(data)
    if isinstance(call, Call):  # the plain form
        method = plain_method(codec, call, members, is_command=True)
        if state.is_recorded:
            converted = _made_exact(codec, method, call, data, members)
            if converted is not None:
                return _exact_entry(codec, converted, members, now_ms)
        return _plain_entry(state, method, call, data, members, now_ms)

    # The call has arrived in the exact form.
    if call.name in (EXPECTATION, RESET.name):
        return _built_in_entry(state, call, members, now_ms)
    if not state.is_recorded:
        raise PlainOnly(f"{call.name.lstrip('_')} needs a later raft_engine on every member")
    if state.keeps_plain_calls:
        return _exact_entry(codec, _admit_despite_plain_calls(state, call), members, now_ms)
    return _exact_entry(codec, call, members, now_ms)


def plain_method(codec: Codec, call: Call, members: Collection[int], *, is_command: bool) -> Method[..., Any]:
    """Return the command or query that a new call in the plain form names.

    Raises:
        Rejected: No member has the method, or several methods have that name in the plain form.
        NotYetSupported: Only other members have the method.
    """
    methods = codec.state.methods(is_command=is_command)
    matching = [method for method in methods.values() if method.plain_name == call.name]
    if matching:
        if not codec.has_plain_name(matching[0]):
            raise Rejected(
                f"several methods are called {call.name!r} in raft_engine 0.3.0; use functools.wraps in their decorator"
            )
        return matching[0]
    if call.name in methods:
        return methods[call.name]
    kind = "command" if is_command else "query"
    problem = f"{codec.state.owner} has no {kind} {call.name!r:.100} on this member"
    programs = codec.state.programs.in_force(members).values()
    if any(call.name in (program.commands if is_command else program.queries) for program in programs):
        raise NotYetSupported(f"{problem}, but other members have it")
    raise Rejected(f"{problem}; {OTHER_VERSION}")


def _made_exact(
    codec: Codec, method: Method[..., Any], call: Call, data: bytes, members: Collection[int]
) -> ExactCall | None:
    """Convert a plain call to the exact form, so that applying it runs no constructor.

    Returns:
        None if only the plain form can hold the arguments, and all members have the same interface.
    """
    own_program = codec.state.program
    programs = codec.state.programs.in_force(members).values()
    differing_programs = [program for program in programs if program.interface_id != own_program.interface_id]
    for other_program in differing_programs:
        _check_fields_known(data, own_program, other_program)

    # 1. Build the arguments from their annotations, which runs their constructors.
    try:
        typed = method.checked(call.arguments, len(data))
    except Exception as error:
        if differing_programs and isinstance(error, UnknownCall):  # another version may accept these arguments
            raise NotYetSupported(str(error)) from error
        raise Rejected(str(error)) from error

    # 2. Encode them exactly. A constructor may have changed their types, so check the result again.
    try:
        exact = codec.call(method, typed, is_typed=codec.state.keeps_plain_calls)
        problem = Neutral(exact, codec.state).problem(own_program, is_command=True)
    except (TypeError, Rejected) as error:
        _check_may_stay_plain(differing_programs, why_not_exact=str(error))
        return None
    if problem:
        _check_may_stay_plain(differing_programs, why_not_exact=problem)
        return None
    return msgspec.structs.replace(exact, wants_plain=True)  # the caller still expects a plain result


def _check_may_stay_plain(differing_programs: list[Program], why_not_exact: str) -> None:
    """Refuse a call that has no exact form, unless all members have the same interface."""
    if differing_programs:
        raise NotYetSupported(f"{why_not_exact}; the call needs the same version of the class on every member") from None


def _check_fields_known(data: bytes, own: Program, other: Program) -> None:
    """Refuse a plain call that may have a field which only `other` knows. The conversion would skip that field."""
    for name, record in other.classes.items():
        if name not in own.classes:
            continue
        unknown_fields = record.fields.types.keys() - own.classes[name].fields.types.keys()
        for field in unknown_fields:
            if msgspec.msgpack.encode(field) in data:  # the name occurs somewhere in the call, perhaps only as a value
                raise NotYetSupported(f"{name} has no field {field} on this member, but other members have it")


def _exact_entry(codec: Codec, call: ExactCall, members: Collection[int], now_ms: int) -> bytes:
    """Check that every member can apply an exact call, and return its entry."""
    state = codec.state
    check_fit(codec, call, members, is_command=True)
    _check_reported_versions(state, state.commands[call.name], members)
    set_aside = _attributes_to_set_aside(state, call.name, members)
    return msgspec.structs.replace(call, now_ms=now_ms, program=state.program.id, without=set_aside).encoded()


def _plain_entry(
    state: State, method: Method[..., Any], call: Call, data: bytes, members: Collection[int], now_ms: int
) -> bytes:
    """Return the entry for a call that stays plain. Its arguments keep their bytes, and only its time is replaced."""
    _check_reported_versions(state, method, members)
    _, _, encoded_arguments = _decode_raw(data)
    return msgspec.msgpack.encode((call.name, now_ms, encoded_arguments))


def _admit_despite_plain_calls(state: State, call: ExactCall) -> ExactCall:
    """Admit an exact call to a cluster that keeps plain calls, and mark it so that its result is plain.

    A client learns from the form of a result whether the cluster keeps plain calls. It needs to know, because its
    locks then behave as they did before 0.4.0.

    Raises:
        PlainOnly: The command has a plain form, or this member does not know the command.
    """
    command = state.commands.get(call.name)
    if command is None or command.recipes_since <= PLAIN_VERSION:
        raise PlainOnly(KEEPS_PLAIN)
    return msgspec.structs.replace(call, wants_plain=True)


def _built_in_entry(state: State, call: ExactCall, members: Collection[int], now_ms: int) -> bytes:
    """Return the entry for `prepare_deploy` or for a reset of the time. Neither is a command of the class."""
    if state.version < TRACKED:
        raise NotYetSupported(f"{call.name.lstrip('-')} needs a later raft_engine on every member")
    if call.name == EXPECTATION:
        return _expectation(state, call, members)
    return entry_of(RESET.name, TimeReset(now_ms))


def _expectation(state: State, call: ExactCall, members: Collection[int]) -> bytes:
    """Return the entry for a call of `prepare_deploy`."""
    arguments = Neutral(call, state).arguments
    data = arguments.get("program")
    flag_data = arguments.get("flags")  # a caller before 0.7.0 sends none
    try:
        program = None if data is None else msgspec.msgpack.decode(data, type=Program)
        flags = {} if flag_data is None else msgspec.msgpack.decode(flag_data, type=dict[str, Flag])
        entry = entry_of(EXPECTATION, Expectation(program))
    except (msgspec.MsgspecError, TypeError, RecursionError, UnicodeError) as error:
        raise Rejected(f"the argument of prepare_deploy does not describe a class: {error}") from error
    if program is not None:
        check_rollback(state, members, program, flags)
        check_prepared(state, program)
    return entry


def _attributes_to_set_aside(state: State, command: str, members: Collection[int]) -> list[str]:
    """Return this node's attributes that another member lacks.

    These are set aside for the command.

    Raises:
        NotYetSupported: The command changes such an attribute, and its effect could be lost.
    """
    programs = state.programs.in_force(members)
    if {program.id for program in programs.values()} <= {state.program.id}:  # all run this node's program
        return []
    _check_effect_is_kept(state, command, programs)
    return sorted({name for program in programs.values() for name in state.program.missing_in(program)})


def _check_effect_is_kept(state: State, command: str, programs: dict[int, Program]) -> None:
    """Raise `NotYetSupported` if the effect of a command depends on an attribute that one of the programs lacks.

    Suppose that the old version of the command changes `total`, and that only the new class has the attribute `audit`:

    - If the new command changes `total` and `audit`, it extends the old one. The call is admitted, because it still
      changes `total` while `audit` is set aside.
    - If the new command changes only `audit`, the call is refused, because it would have no effect.
    """
    changes_per_program = [set(program.changes.get(command, ())) for program in programs.values()]
    if state.version >= TRACKED:  # earlier programs list too few changes for this comparison
        changed_by_all = set.intersection(*changes_per_program)
        if changed_by_all in changes_per_program:
            return  # one version changes only these attributes, and the other versions extend it

    changed_by_any = set.union(*changes_per_program)
    for name in sorted(changed_by_any):
        if lacking := [node for node, program in programs.items() if name not in program.all_attributes]:
            raise NotYetSupported(
                f"{_MIXED}: {command} changes the attribute {name}, which does not exist yet on {_where(lacking)}"
            )


def check_fit(codec: Codec, call: ExactCall, members: Collection[int], *, is_command: bool) -> None:
    """Check a command against the programs of all members, or a query against this node's program.

    Raises:
        NoSuchCall: The call fits no member.
        NotYetSupported: The call fits only some of the members.
        Rejected: The data is invalid.
    """
    state = codec.state
    neutral = Neutral(call, state)  # decoded without the application's classes, so that any program can judge it
    programs = state.programs.in_force(members)
    own_program = state.program

    if own_problem := neutral.problem(own_program, is_command=is_command):
        raise _error_for_own_problem(own_problem, neutral, own_program, programs, is_command=is_command)
    if not is_command:
        return

    problems: dict[int, str] = {}
    for node, program in programs.items():
        if program.id != own_program.id and (problem := neutral.problem(program, is_command=True)):
            problems[node] = problem
    if problems:
        lacking = list(problems)
        raise _fits_only_some(problems[lacking[0]], lacking)

    if neutral.objects:
        try:
            codec.arguments(call)  # a trial: if building the objects fails in `apply`, every node stops
        except Exception as error:
            raise Rejected(f"the arguments of {call.name} cannot be read: {error!r:.200}") from error


def _error_for_own_problem(
    problem: str, call: Neutral, own_program: Program, programs: dict[int, Program], *, is_command: bool
) -> NoSuchCall | NotYetSupported:
    """Return the error for a call that does not fit this node. It depends on whether the call fits another member."""
    lacking = [
        node
        for node, program in programs.items()
        if program.id == own_program.id or call.problem(program, is_command=is_command)
    ]
    if len(lacking) == len(programs):
        return NoSuchCall(f"{problem}; {OTHER_VERSION}")
    return _fits_only_some(problem, lacking)


def _fits_only_some(problem: str, lacking: list[int]) -> NotYetSupported:
    """Return the error for a call that has to wait for the members in `lacking`."""
    if not lacking:  # only this node has the problem, and its program is not in force
        return NotYetSupported(f"{_MIXED}: {problem}")
    cause = "a rollback is prepared" if lacking == [EXPECTED] else _MIXED
    return NotYetSupported(f"{cause}: {problem}; not yet on {_where(lacking)}")


def _where(nodes: list[int]) -> str:
    """Name the members, or else the expected version, that a call has to wait for."""
    members = [node for node in nodes if node != EXPECTED]
    return node_list(members) if members else "the version given to prepare_deploy; deploy it, or pass None to cancel"


def _check_reported_versions(state: State, method: Method[..., Any], members: Collection[int]) -> None:
    """Raise `NotYetSupported` if a member has reported a version that is too old for the command.

    A command needs a version of the application's commands (`since`), and one of the recipes (`recipes_since`).
    Each member reports both. In `state.versions`, `{7: 2, -7: 5}` says that node 7 has version 2 of the commands
    and version 5 of the recipes.
    """
    state_version = state.versions.get(CLUSTER, 1)
    all_know_recipes = state_version >= method.recipes_since
    if all_know_recipes and method.since == 1:
        return  # the usual case: no member can be too old in either respect

    with_older_commands = []
    with_older_recipes = []
    for node in sorted(members):
        has_reported = -node in state.versions
        if not has_reported and state.is_exact:
            continue  # from version 3 on, such a member is still joining
        commands_version = state.versions.get(node, 1)
        recipes_version = state_version if all_know_recipes else state.versions.get(-node, 1)
        if commands_version < method.since:
            with_older_commands.append(node)
        if recipes_version < method.recipes_since:
            with_older_recipes.append(node)

    if with_older_commands:
        raise NotYetSupported(
            f"{method.name} needs version {method.since} on every member; not yet on {node_list(with_older_commands)}"
        )
    if with_older_recipes:
        raise NotYetSupported(
            f"{method.name.lstrip('_')} needs a later raft_engine on every member; not yet on {node_list(with_older_recipes)}"
        )
