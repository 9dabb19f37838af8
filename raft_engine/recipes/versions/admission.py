"""Checks that all members can apply a call, and builds the log entry for that call.

The member that receives a call runs this check, whether the call comes from its own process or from
a client. That member also puts its own time into the entry, so a client's clock has no effect on
the state.

A call is checked against the program of each member. Before a deploy, the application gives the next class to
`prepare_deploy`. That class counts as one more member, with the id `EXPECTED`.
"""

from __future__ import annotations

import contextlib
from collections.abc import Collection
from typing import Final

import msgspec

from raft_engine.api.exactly_once import OPEN, split_data, write_data
from raft_engine.common.texts.wording import node_list
from raft_engine.errors import Rejected
from raft_engine.recipes.calling.clock import RESET, TimeReset
from raft_engine.recipes.calling.codec import Codec, ExactCall, Neutral, decode_any_call
from raft_engine.recipes.definition.calls import (
    OTHER_VERSION,
    NoSuchCall,
    NotYetSupported,
)
from raft_engine.recipes.definition.program import EXPECTED, Program
from raft_engine.recipes.stored.state import State
from raft_engine.recipes.versions.announcing import EXPECTATION, Expectation, entry_of
from raft_engine.recipes.versions.edits import runs_alike, with_set_aside
from raft_engine.recipes.versions.removing import check_prepared

PREPARATION: Final = "-prepare_deploy of raft_engine 0.10"
"""The name under which `prepare_deploy` sends a class. A member of 0.9.0 refuses it, instead of overlooking an edit."""
_MIXED: Final = "the members run different versions of the class"


def entry_for(codec: Codec, data: bytes, members: Collection[int], now_ms: int) -> bytes:
    """Return the data of the log entry for a command (with or without a session), or for `OPEN`.

    `OPEN` opens a session. A command of a session has three numbers in front ("Sessions" in codec.py), which are kept.

    Raises:
        Rejected: The data is not a call that any member accepts.
        NotYetSupported: Some member could not apply the call exactly.
    """
    if data == OPEN:
        return data
    numbered = split_data(data)
    if numbered is not None:
        session, serial, floor, call = numbered
        return write_data(session, serial, floor, _entry_for_call(codec, call, members, now_ms))
    return _entry_for_call(codec, data, members, now_ms)


def check_forwarded(state: State, data: bytes) -> None:
    """Check a write that another member has admitted. If that member was cut off, it may know nothing of a deploy.

    Raises:
        NotYetSupported: This leader, and each member with its version, would stop before the entry.
    """
    numbered, programs = split_data(data), state.programs
    with contextlib.suppress(Rejected):  # it is no call, or is validated elsewhere
        call = decoded(data if numbered is None else numbered[-1])
        if not runs_alike(call, programs.by_id.get(call.program, state.program), state.program, programs):
            raise NotYetSupported(f"{_MIXED}: the command {call.name} has other code on the leader")


def decoded(data: bytes) -> ExactCall:
    """Decode a call that another process has sent.

    Raises:
        Rejected: The data is not a call in the exact form.
    """
    try:
        call = decode_any_call(data)
    except (msgspec.MsgspecError, RecursionError, UnicodeError) as error:
        raise Rejected(f"the data is not a valid call: {error}") from error
    if not isinstance(call, ExactCall):
        raise Rejected(
            f"{call.name!r:.100} was called in the plain form, which may lose parts of its arguments; "
            "upgrade the client's raft_engine, which then names the argument that cannot be sent"
        )
    return call


def _entry_for_call(codec: Codec, data: bytes, members: Collection[int], now_ms: int) -> bytes:
    """Return the encoded call as the log gets it: checked, and with this node's time and program."""
    state = codec.state
    call = decoded(data)
    # Neither `prepare_deploy` nor `reset_time` is a command of the class.
    if call.name in (PREPARATION, EXPECTATION):
        return _expectation(state, call, members)
    if call.name == RESET.name:
        return entry_of(RESET.name, TimeReset(now_ms))

    check_fit(codec, call, members, is_command=True)
    call = msgspec.structs.replace(call, now_ms=now_ms, program=state.program.id, without=[])
    return (_among_other_programs(state, call, members) if state.has_other_programs else call).encoded()


def _expectation(state: State, call: ExactCall, members: Collection[int]) -> bytes:
    """Return the entry for a call of `prepare_deploy`."""
    arguments = Neutral(call, state).arguments
    data = arguments.get("program")
    try:
        program = None if data is None else msgspec.msgpack.decode(data, type=Program)
        local = msgspec.convert(arguments.get("local", []), list[str])
        entry = entry_of(EXPECTATION, Expectation(program))
    except (msgspec.MsgspecError, TypeError, RecursionError, UnicodeError) as error:
        raise Rejected(f"the argument of prepare_deploy does not describe a class: {error}") from error
    if program is not None:
        check_prepared(state, members, program, local)
    return entry


def _among_other_programs(state: State, call: ExactCall, members: Collection[int]) -> ExactCall:
    """Return the call with the attributes that are set aside for it, because another member lacks them.

    Raises:
        NotYetSupported: The command is edited, or its effect could be lost.
    """
    programs = state.programs.in_force(members)
    call = with_set_aside(call, state.program, programs.values())
    if others := [
        node for node, program in programs.items() if not runs_alike(call, state.program, program, state.programs)
    ]:
        raise NotYetSupported(
            f"{_cause(others)}: the command {call.name} pauses until the deploy has ended, "
            f"because it has other code on {_where(others)}"
        )
    if programs:
        _check_effect_is_kept(call.name, programs)
    return call


def _check_effect_is_kept(command: str, programs: dict[int, Program]) -> None:
    """Raise `NotYetSupported` if the effect of a command depends on an attribute that one of the programs lacks.

    Suppose that the old version of the command changes `total`, and that only the new class has the attribute `audit`:

    - If the new command changes `total` and `audit`, it extends the old one. The call is admitted, because it still
      changes `total` while `audit` is set aside.
    - If the new command changes only `audit`, the call is refused, because it would have no effect.
    """
    changes_per_program = [set(program.changes.get(command, ())) for program in programs.values()]
    changed_by_all = set.intersection(*changes_per_program)
    if changed_by_all in changes_per_program:
        return  # one version changes only these attributes, and the other versions extend it

    changed_by_any = set.union(*changes_per_program)
    for name in sorted(changed_by_any):
        if lacking := [
            node for node, program in programs.items() if name not in {*program.all_attributes, *program.retired}
        ]:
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
    if state.taken_names:
        state.machine._raft_check_call(call.name, neutral.arguments)  # noqa: SLF001 (a subclass may have any public name)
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
    return NotYetSupported(f"{_cause(lacking)}: {problem}; not yet on {_where(lacking)}")


def _cause(nodes: list[int]) -> str:
    return "another version of the class is prepared" if nodes == [EXPECTED] else _MIXED


def _where(nodes: list[int]) -> str:
    """Name the members, or else the expected version, that a call has to wait for."""
    members = [node for node in nodes if node != EXPECTED]
    return node_list(members) if members else "the version given to prepare_deploy; deploy it, or pass None to cancel"
