"""Decides how a node applies an entry that a member with another version of the class has written.

The node stops only if the recorded programs prove that it would lose an effect of the entry. Other
differences cause only a warning. After a deploy, all nodes replay old entries with the changed code, so
a stricter rule would stop them all.

A version of the class has two identities: its program, and its *code*. The code is a hash of its source text, which even
a comment changes.

The *writer* of an entry is the member that received the call. The entry has the id of the writer's program in
`call.program`, and the attributes that the writer has set aside in `call.without`.
"""

from __future__ import annotations

import logging
from collections.abc import Collection
from collections.abc import Set as AbstractSet

from raft_engine.recipes.calling.codec import ExactCall, Neutral
from raft_engine.recipes.definition.calls import OTHER_VERSION, UnknownCall
from raft_engine.recipes.definition.program import Program
from raft_engine.recipes.definition.uses import used_by_commands
from raft_engine.recipes.stored.state import TRACKED, State

logger = logging.getLogger("raft_engine.recipes")


class MissingAttribute(UnknownCall):
    """An entry may change an attribute that this version of the class lacks."""


def may_fail_from_start(state: State, members: Collection[int]) -> bool:
    """Return whether the log may have entries of a former version that this version or the prepared one cannot apply."""
    programs = state.programs
    running_ids = {program.id for program in programs.running(members).values()}
    recorded = programs.by_id.values()
    pairs = [(writer, state.program) for writer in recorded if writer.id not in running_ids]
    if programs.expected is not None:
        pairs += [(writer, programs.expected) for writer in recorded]
    return any(
        programs.came_after(writer, reader) or writer.missing_in(reader) or writer.commands.keys() - reader.commands.keys()
        for writer, reader in pairs
    )


class Replay:
    """Checks the entries of one node."""

    def __init__(self, state: State, local: Collection[str]) -> None:
        self._state = state
        self._local = local
        """The attributes in `raft_local`, which belong to this process and are not replicated."""
        self._warned: set[str] = set()

    def check_entry(self, call: ExactCall, index: int) -> Collection[str]:
        """Check that this node can apply an entry, and warn if its result may differ from the writer's.

        Suppose that the writer's class has the attributes {total, audit}, and this node's has {total, rank}:

        - Only the writer has `audit`, so a change to it would be lost here. `_check_lacking` judges that risk.
        - Only this node has `rank`. The writer could not change it, so it is set aside here.
        - Both have `total`. It is set aside here if the writer has set it aside, for the sake of a third member.

        Returns:
            The attributes to set aside, because some member lacked them when the entry was written.

        Raises:
            UnknownCall: This version of the class cannot apply the whole entry.
        """
        state = self._state
        own_program = state.program
        is_applications_command = call.name in own_program.changes  # built-in commands are not listed there
        if is_applications_command and state.code:
            other_codes = {*state.programs.code.values()} - {state.code}
            if other_codes:  # the difference may be only a comment, so it never stops the node
                self._warn(call, index, f"this node runs the code {state.code}, and a member ran {min(other_codes)}")

        if call.program == own_program.id:  # the usual case: the writer has the same commands and attributes
            return call.without

        # This node must have the command, and its signature must accept the arguments.
        decoded_call = Neutral(call, state)
        if problem := decoded_call.problem(own_program, is_command=True):
            raise UnknownCall(f"{problem} here; {OTHER_VERSION}")
        # If the writer's program is not recorded, no difference is known.
        writer = state.programs.by_id.get(call.program, own_program)
        self._check_local(call, writer)

        only_writer_has = writer.missing_in(own_program)
        # Nothing is lost if the writer has set the attribute aside, or if this node keeps it in `raft_local`.
        lacking_here = only_writer_has.difference(call.without, self._local)
        if lacking_here and call.name in writer.changes:
            self._check_lacking(call, index, writer, lacking_here)

        only_this_node_has = own_program.missing_in(writer)
        set_aside_by_writer = own_program.all_attributes.intersection(call.without)
        return only_this_node_has.union(set_aside_by_writer)

    def _check_local(self, call: ExactCall, writer: Program) -> None:
        """Stop this node if the command would fail only here, for lack of an attribute.

        That happens if this version has moved an annotated attribute into `raft_local`, where the
        annotation no longer gives it a first value.
        """
        machine = self._state.machine
        for name in self._local:
            was_annotated = writer.attributes.get(name) is not None
            if was_annotated and not hasattr(machine, name):
                uses = used_by_commands(machine.__class__, call.name, deep=True)
                read_but_never_assigned = uses.loaded - uses.assigned
                if name in read_but_never_assigned:
                    raise UnknownCall(
                        f"{call.name} uses the attribute {name}, which has no value here: an annotation gives none "
                        f"to an attribute in raft_local, so assign it in __init__; {OTHER_VERSION}"
                    )

    def _check_lacking(self, call: ExactCall, index: int, writer: Program, lacking: AbstractSet[str]) -> None:
        """Stop this node if the command may change one of the attributes that are `lacking` here, and otherwise warn.

        Before version 5 of the state (`TRACKED`, see state.py), the node only warns.
        """
        state = self._state
        lost = {attribute for attribute in lacking if self._may_change(writer, call.name, attribute)}
        if lost and state.version >= TRACKED:
            raise MissingAttribute(
                f"entry {index} ({call.name}) may change the attribute {min(lost)}, which {state.owner} lacks here; "
                "this version can start only from a snapshot after the last such entry, "
                "which a rollback or a removal takes after prepare_deploy() (docs/deploys.md); "
                f"{OTHER_VERSION}"
            )
        self._warn(call, index, f"{state.owner} lacks the attribute {min(lost or lacking)} here")

    def _may_change(self, writer: Program, command: str, attribute: str) -> bool:
        """Return whether the writer's version of a command may change an attribute that this node lacks."""
        is_changed_directly = attribute in writer.changes[command]
        is_changed_in_helper = (command, attribute) in writer.indirect
        if is_changed_directly or is_changed_in_helper:
            return True
        # Both lists come from the bytecode, and can miss a change. `held` has the attributes that no command seems
        # to use. If one of them is replicated anyway, some command does use it, and it may be this command.
        seems_unused = attribute in (writer.held or ())
        is_replicated = attribute in self._state.foreign  # the values that this node stores for other versions
        return seems_unused and is_replicated

    def note_failure(self, command: str, index: int, error: BaseException) -> None:
        """Log that a command has failed here, whose entry was written by other code. No caller gets this error."""
        if (kind := f"{command}/{type(error).__name__}") not in self._warned:
            self._warned.add(kind)
            logger.warning(
                "entry %d (%s) was written by other code, and raises %s here; "
                "unless its caller got the same error, this node has lost an acknowledged change",
                index,
                command,
                type(error).__name__,
            )

    def _warn(self, call: ExactCall, index: int, difference: str) -> None:
        if difference not in self._warned:
            self._warned.add(difference)
            risk = "acknowledged data changes only if the versions differ in their effect, so test them with check_upgrade"
            logger.warning("entry %d (%s) is applied although %s; %s", index, call.name, difference, risk)
