"""Decides whether two versions of a class may both apply a call of one command.

**Problem.** A node that replays or catches up applies old entries with the code that it runs now. If a deploy has edited
a command, that changes acknowledged data.

**Design.** A `Program` has the fingerprint of each command (definition/fingerprints.py), and an entry names the program
of the member that wrote it. A command whose fingerprints differ is *edited*. Its calls pause while both versions are in
force (admission.py), and a node stops before an entry that the other version has written (replaying.py).

**Equivalence.** For an edit that keeps the effect, the later class declares the earlier fingerprint in `raft_equivalent`.
Such an edit often rests on a flag that is still off, or on one that is on and retired. So the fingerprint is followed by
a hash of the later fingerprint and of both versions' attributes. A line that is left in the class thus says
nothing about any other pair of versions.

A program of 0.9.0 has no fingerprints, nor has a command without source text. Both count as unchanged.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection
from typing import Final

import msgspec

from raft_engine.recipes.calling.codec import ExactCall
from raft_engine.recipes.definition.program import Program, Programs

_BUILT_IN: Final = "built in"
"""Stands for the fingerprint of a command of this package, which a subclass may come to override."""


def fingerprint(program: Program, command: str) -> str:
    """Return the fingerprint of a command, or an empty string if it is not known."""
    return "" if program.fingerprints is None else program.fingerprints.get(command, _BUILT_IN)


def is_edited(command: str, one: Program, other: Program) -> bool:
    fingerprints = {fingerprint(one, command), fingerprint(other, command)}
    return len(fingerprints) == 2 and "" not in fingerprints


def edited_commands(one: Program, other: Program) -> list[str]:
    """Return the commands that both programs have, with different code."""
    return [command for command in sorted(one.commands.keys() & other.commands.keys()) if is_edited(command, one, other)]


def equivalence(command: str, earlier: Program, later: Program) -> str:
    """Return the value in `raft_equivalent` by which `later` declares that its command has the effect of `earlier`'s."""
    sealed = fingerprint(later, command), sorted(earlier.declared or ()), sorted(later.declared or ()), later.retired
    return f"{fingerprint(earlier, command)}-{hashlib.sha256(msgspec.msgpack.encode(sealed)).hexdigest()[:6]}"


def with_set_aside(call: ExactCall, own: Program, programs: Collection[Program]) -> ExactCall:
    """Return the call with the attributes of `own` that it must not see, because one of the `programs` lacks them."""
    hidden = {name for program in programs for name in own.hidden_for(program, [call.name])}
    return msgspec.structs.replace(call, without=sorted(hidden))


def runs_alike(call: ExactCall, writer: Program, reader: Program, programs: Programs) -> bool:
    """Return whether `reader` may apply a call that `writer` has admitted, at the place in the log that has these `programs`."""
    if not is_edited(call.name, writer, reader):  # without source text, a retirement is the only sign of an edit
        return writer.fingerprints is None or {*reader.retired}.isdisjoint(writer.changes.get(call.name, ()))
    orders = (writer, reader), (reader, writer)
    if not any(later.equivalent.get(call.name) == equivalence(call.name, earlier, later) for earlier, later in orders):
        return False
    # The declaration assumes that an attribute which `reader` lacks is set aside, or else has begun its retirement.
    # Before that, a flag may have had another value.
    lacking = writer.missing_in(reader)
    retired = lacking.intersection(reader.retired)
    return retired <= programs.retired and lacking.intersection(call.without) == lacking - retired
