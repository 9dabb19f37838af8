"""Decides how a node applies an entry that a member with another version of the class has written.

The node stops before the entry if the command is edited (edits.py), or if the recorded programs prove that the node
would lose an effect of the entry.

An entry of 0.9.0 has no fingerprint. For such an entry, the node knows only the members' *code*, a hash of whole files,
which even a comment changes. So a difference in it causes only a warning.

The *writer* of an entry is the member that received the call. The entry has the id of the writer's program in
`call.program`, and the attributes that the writer has set aside in `call.without`.
"""

from __future__ import annotations

import logging
from collections.abc import Collection
from collections.abc import Set as AbstractSet
from typing import Final

from raft_engine.recipes.calling.codec import ExactCall, Neutral
from raft_engine.recipes.definition.calls import OTHER_VERSION, Call, UnknownCall
from raft_engine.recipes.definition.program import Program
from raft_engine.recipes.definition.uses import used_by_commands
from raft_engine.recipes.stored.state import DROPPED, TRACKED, State
from raft_engine.recipes.versions.edits import edited_commands, fingerprint, is_edited, runs_alike

PREPARE_FIRST: Final = (
    "start this node with its previous version, call prepare_deploy, take snapshots, and deploy again (docs/deploys.md)"
)

logger = logging.getLogger("raft_engine.recipes")


def may_fail_from_start(state: State, members: Collection[int]) -> bool:
    """Return whether the log may have entries of a former version that this version or the prepared one cannot apply."""
    programs = state.programs
    running_ids = {program.id for program in programs.running(members).values()}
    recorded = programs.by_id.values()
    if any(edited_commands(writer, reader) for writer in recorded for reader in programs.in_force(members).values()):
        return True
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
        - Only this node has `rank`. The writer could not change it, so it is set aside here, unless it is retired.
        - Both have `total`. It is set aside here if the writer has set it aside, for the sake of a third member.

        Returns:
            The attributes to set aside, because some member lacked them when the entry was written.

        Raises:
            UnknownCall: This version of the class cannot apply the whole entry.
        """
        state = self._state
        own_program = state.program
        programs = state.programs
        is_own = call.program == own_program.id  # the usual case
        # If the writer's program is not recorded, no difference is known.
        writer = own_program if is_own else programs.by_id.get(call.program, own_program)
        hidden = call.without if is_own else self._check_other_writer(call, index, writer)

        # A member that lagged may have admitted the call after `prepare_deploy`, and after the snapshots.
        if programs.expected is not None and not runs_alike(call, writer, programs.expected, programs):
            state.wants_snapshot = True
        for name in own_program.retired:
            if (call.name, name) in programs.changes:
                state.foreign[name] = DROPPED, None
        return hidden

    def note_programs(self, known: Collection[str]) -> None:
        """Ask for a snapshot if another version than this member's has come into force, so that it need replay nothing.

        Args:
            known: The ids of the programs that were in force before.
        """
        state = self._state
        programs = state.programs
        in_force = programs.in_force(programs.of_members).values()
        arrived = {program.id for program in in_force if program.fingerprints is not None}.difference(known)
        if state.program.id in programs.of_members.values() and arrived - {state.program.id}:
            state.wants_snapshot = True

    def has_fingerprint(self, call: Call | ExactCall) -> bool:
        """Return whether the code for which an entry was written is known."""
        writer = self._state.programs.by_id.get(call.program) if isinstance(call, ExactCall) else None
        return writer is not None and bool(fingerprint(writer, call.name))

    def _check_other_writer(self, call: ExactCall, index: int, writer: Program) -> Collection[str]:
        state = self._state
        own_program = state.program
        is_applications_command = call.name in own_program.changes  # built-in commands are not listed there
        if is_applications_command and state.code and not self.has_fingerprint(call):
            other_codes = {*state.programs.code.values()} - {state.code}
            if other_codes:  # the difference may be only a comment, so it never stops the node
                self._warn(call, index, f"this node runs the code {state.code}, and a member ran {min(other_codes)}")

        # This node must have the command, and its signature must accept the arguments.
        decoded_call = Neutral(call, state)
        if problem := decoded_call.problem(own_program, is_command=True):
            raise UnknownCall(f"{problem} here; {OTHER_VERSION}; {PREPARE_FIRST}")
        if not runs_alike(call, writer, own_program, state.programs):
            raise UnknownCall(
                f"entry {index} was written for other code of the command {call.name} "
                f"({fingerprint(writer, call.name) or 'unknown'}, and here {fingerprint(own_program, call.name) or 'unknown'}); "
                f"{PREPARE_FIRST}; "
                "if the edit keeps the effect, you may instead add the line that check_upgrade prints"
            )
        self._check_local(call, writer)

        # Nothing is lost if the writer has set the attribute aside, or if this node keeps it in `raft_local`.
        lacking_here = writer.missing_in(own_program).difference(call.without, self._local)
        if is_edited(call.name, writer, own_program):  # the edit is declared equivalent without the retired attributes
            lacking_here.difference_update(own_program.retired)
        if lacking_here and call.name in writer.changes:
            self._check_lacking(call, index, writer, lacking_here)

        # Until a version announces it as state, only the log has what commands have put into a `ClassVar` container.
        never_state = writer.all_attributes.difference(state.programs.attributes)
        only_this_node_has = own_program.hidden_for(writer, [call.name]) - never_state
        if writer.declared is None:  # the program lists no attribute that only a helper makes, so the writer may have had it
            state.tracker.watched = only_this_node_has.difference(own_program.changes.get(call.name, ()))
        set_aside_by_writer = own_program.all_attributes.intersection(call.without)
        return only_this_node_has.union(set_aside_by_writer)

    def _check_local(self, call: ExactCall, writer: Program) -> None:
        """Stop this node if the command would fail only here, for lack of an attribute.

        That happens if this version has moved an annotated attribute into `raft_local`, where the
        annotation no longer gives it a first value.
        """
        machine = self._state.machine
        for name in self._local:
            was_annotated = (writer.declared or writer.attributes).get(name) is not None
            if was_annotated and not hasattr(machine, name):
                uses = used_by_commands(machine.__class__, call.name, deep=True)
                read_but_never_assigned = uses.loaded - uses.assigned
                if name in read_but_never_assigned:
                    raise UnknownCall(
                        f"{call.name} uses the attribute {name}, which has no value here: an annotation gives none "
                        f"to an attribute in raft_local, so assign it in __init__"
                    )

    def _check_lacking(self, call: ExactCall, index: int, writer: Program, lacking: AbstractSet[str]) -> None:
        """Stop this node if the command may change one of the attributes that are `lacking` here.

        Otherwise, and before version 5 of the state (`TRACKED`, see state.py), an entry without a fingerprint causes a warning.
        """
        state = self._state
        lost = {attribute for attribute in lacking if self._may_change(writer, call.name, attribute)}
        if lost and state.version >= TRACKED:
            raise UnknownCall(
                f"entry {index} ({call.name}) may change the attribute {min(lost)}, which {state.owner} lacks here; "
                f"{PREPARE_FIRST}"
            )
        if not self.has_fingerprint(call):
            self._warn(call, index, f"{state.owner} lacks the attribute {min(lost or lacking)} here")

    def _may_change(self, writer: Program, command: str, attribute: str) -> bool:
        """Return whether the writer's version of a command may change an attribute that this node lacks."""
        is_changed_directly = attribute in writer.changes[command]
        is_changed_in_helper = (command, attribute) in writer.indirect
        if is_changed_directly or is_changed_in_helper:
            return True
        # Both lists come from the bytecode, and can miss a change. In 0.9.0, `held` has the attributes that no
        # command seems to use. If one of them is replicated anyway, some command does use it, and it may be this command.
        seems_unused = writer.declared is None and attribute in (writer.held or ())
        is_replicated = attribute in self._state.foreign  # the values that this node stores for other versions
        return seems_unused and is_replicated

    def _warn(self, call: ExactCall, index: int, difference: str) -> None:
        if difference not in self._warned:
            self._warned.add(difference)
            risk = "acknowledged data changes only if the versions differ in their effect, so test them with check_upgrade"
            logger.warning("entry %d (%s) is applied although %s; %s", index, call.name, difference, risk)
