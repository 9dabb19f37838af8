"""Runs one cell of `table.py` in a new cluster.

In addition to the oracles of every command, the following must hold:

- The command has the cell's exit code, and prints the cell's words.
- A command that is refused changes nothing, not even a term. With `--all`, it serves each node that it does not name as skipped.
- Following the hints, or `doctor` where they lead there, makes the command succeed, or ends at the cell's dead end.
- No fault is injected, so a run that its rules have admitted succeeds.
- The cluster keeps an intact copy of its data.

A run follows the first possible step of each hint, and reports the other steps. The cell is run again for each of them,
overrides included.
"""

from __future__ import annotations

import functools
import random
import re
import shlex

from tests.operator import events, questions, states
from tests.operator.advice import BY_HAND, Operator
from tests.operator.hints import Step, steps_in
from tests.operator.oracles import perform, raise_violations
from tests.operator.procedures import SURE
from tests.operator.simulation import outcome_of
from tests.operator.table import CELLS, FURTHER_LINES, LINES, PAIRS
from tests.operator.world import Violation, World

_HINTS_MAX = 5
"""A removed node is added, promoted, and then handed the leadership. A step that is not the likeliest may cost two more."""
_NO_NEXT_STEP = re.compile(r"status|nodes|watch|verify digest|kv usage|.*ITS-ADDRESS|.* --driver ")
"""These commands only look, or need what is not simulated: a node that has moved, or another driver."""
_AT_QUESTION = {
    "damage during the question": lambda world, _rng, _command: states.read_ballast(world, 1, 2) or "damage is found",
    "new member during the question": questions.change_members,
    "writes during the question": events.client_writes,
}
"""In these states, a person types the command, and agrees after the event."""
_DOCTOR = Step("", "doctor", is_blocked=False)


class CellRun:
    """`choices`: for each of the first hints, the number of the step to follow."""

    def __init__(self, root, seed, *, state, name, choices=()):
        random.seed(seed)
        self.world = World(root, random.Random(seed), is_traced=True)
        self.world.make_plain()
        self.operator = Operator(self.world, random.Random(seed))
        self.state, self.name, self.cell = state, name, CELLS[state][name]
        self._choices, self._taken, self._untaken = choices, [], {}
        self._node, self._had_copy = None, False

    def run(self):
        outcome = outcome_of(self.world, self._live, [])
        outcome.untaken = self._untaken
        return outcome

    def _live(self):
        world = self.world
        if self.state in PAIRS:
            self._node = states.two_troubles(world, *self.state.split(" and "))
        else:
            self._node = getattr(states, self.state.replace(" ", "_"))(world)
        raise_violations(world)
        world.log.clear()
        self._had_copy = bool(world.intact_copies())
        line = self._filled((LINES | FURTHER_LINES)[self.name].format(node=self._node))
        terms = self._terms()
        if self.state in _AT_QUESTION:
            self._judge(self._agree_late(line), terms)
            return
        command = self._type(line)
        self._judge(command, terms)
        self._reach_goal(line, command)

    def _agree_late(self, line):
        event = functools.partial(events.happen, self.world, _AT_QUESTION[self.state], random.Random(0))
        command = perform(self.world, shlex.split(line), answer="yes", events={("prompt", 1): event})
        self._raise_violations()
        if not command.was_asked:
            raise Violation("unconfirmed", f"{command} has asked no question")
        return command

    def _type(self, line, *, must_succeed=False):
        command = perform(self.world, [*shlex.split(line), *SURE], must_succeed=must_succeed)
        self._raise_violations()
        if command.code == 2:
            raise Violation("bad advice", f"{command} is no valid command")
        if command.code in {8, 9} and not command.has("--override"):
            raise Violation("needless failure", f"{command} was admitted, and fails without a fault")
        return command

    def _raise_violations(self):
        raise_violations(self.world)
        if self._had_copy and not self.world.intact_copies():
            raise Violation("last copy", "no member has intact data any more")

    def _terms(self):
        return {node: metrics.term for node, metrics in self.world.engines().items()}

    def _judge(self, command, terms):
        if command.code != self.cell.code or self.cell.words not in command.out.text + command.err.text:
            raise Violation("untrue", f"{command} should end as {self.cell}")
        if command.has("--all"):
            for node, metrics in self.world.engines().items():
                reached = metrics.snapshot if command.name == "snapshot" else metrics.purged
                if not reached.index and f"node {node}: not done" not in command.out.text:
                    raise Violation("no effect", f"{command} has neither served nor named node {node}")
        elif command.code not in {0, 7} and (command.changes or not terms.items() <= self._terms().items()):
            raise Violation("changed", f"{command} fails, but has caused {command.changes or 'a new term'}")

    # -- following the hints -----------------------------------------------------------------------

    def _reach_goal(self, line, command):
        """Follow hints until `line` succeeds. If they have given up its node or its cluster, the goal is a healthy cluster."""
        world, cluster_id, members = self.world, self.world.cluster_id, self.world.members
        for _ in range(_HINTS_MAX):
            if command.code == 0:
                break
            if self.cell.dead_end and self.cell.dead_end in command.out.text + command.err.text:
                self._follow_optional_hint(command)
                return
            followed = self._follow_hint(command)
            self._raise_violations()
            if world.cluster_id != cluster_id or (self._node in members and self._node not in world.members):
                self._heal()
                return
            if followed is not None and (followed.code != 0 or _repeats(followed, line)):
                command = followed
            else:
                world.settle(lambda: not world.illness())
                command = self._type(line)
        if command.code != 0:
            raise Violation("bad advice", f"{command} still fails after {_HINTS_MAX} hints")
        self._follow_optional_hint(command)

    def _follow_hint(self, command):
        """Carry out the chosen step, or the next that is possible. Return the command that it has run, if any."""
        steps = self._steps(command)
        if not steps and "raftctl status" in command.err.text:
            steps = self._steps(self._type("status"))
        if command.has("--all") or command.name in {"health", "doctor"}:  # a report of the cluster's state
            steps.insert(0, _DOCTOR)
        chosen = self._choose(command, steps)
        for step in [*steps[chosen:], *steps[:chosen]]:
            if _has_command(step):
                return self._run_step(command, step, is_likeliest=not any(self._taken))
            if self._do_by_hand(step):
                return None
        raise Violation("bad advice", f"{command} names no next step")

    def _follow_optional_hint(self, command):
        """The goal does not need what the last command advises, but following it must do no harm."""
        steps = [None, *(step for step in self._steps(command) if step.line != "doctor")]
        if (step := steps[self._choose(command, steps)]) is None:
            return
        if _has_command(step):
            self._run_step(command, step, is_likeliest=False)
        else:
            self._do_by_hand(step)
        self._raise_violations()

    @staticmethod
    def _steps(command):
        """Return the printed steps that do something."""
        steps = steps_in(command.err.text) + steps_in(command.out.text)
        return [step for step in steps if _is_action(step)]

    def _choose(self, command, steps):
        """Return the number of the step to follow, and report the others."""
        depth = len(self._taken)
        if depth < len(self._choices):
            self._taken.append(self._choices[depth])
        else:
            for number, step in enumerate(steps[1:], start=1):
                self._untaken.setdefault(_line_of(step, command) or step.words, (*self._taken, number))
            self._taken.append(0)
        return self._taken[-1]

    def _run_step(self, command, step, *, is_likeliest):
        """Run the command of a step. If only the likeliest steps have led to it, it must succeed."""
        if step.line == "doctor":
            return self._heal()
        self._prepare(step.words)
        return self._type(
            self._filled(_line_of(step, command)), must_succeed=is_likeliest and not (step.options or step.is_blocked)
        )

    def _do_by_hand(self, step):
        """Carry out a step that is more than a command of raftctl; return whether it was possible."""
        if not step.line:
            return self.operator.follow(step.words, self._node, self.world.desks[0])
        self._prepare(step.words)
        return self.operator.recover(self._node, None)

    def _heal(self):
        if self.cell.dead_end:
            return self._type("doctor")
        self.operator.heal()
        self._raise_violations()
        return None

    def _prepare(self, words):
        """Do what the words before a command ask for, and make their condition true."""
        if "with an empty data directory" in words:
            self.operator.empty(self._node, None)
        elif re.search(r"^if .*(?:destroyed|lost|gone)", words):
            for machine in map(self.world.machine, self.world.members):
                if machine.node is None:
                    machine.empty()
                    machine.is_destroyed = True
        else:
            self.operator.follow(words, self._node, self.world.desks[0])

    def _filled(self, line):
        """Return a command with its placeholders filled in."""
        world = self.world
        line = re.sub(r"\b(?:HOST|URL)\b", lambda _found: world.spare().url, line)
        line = re.sub(r"\bN\b", lambda _found: str(min(world.intact_copies() or world.members)), line)
        return re.sub(r"\bFILE\b", lambda _found: f"{world.root / world.new_name('b')}.raftbackup", line)


def _is_action(step):
    if step.line:
        return not _NO_NEXT_STEP.match(step.line)
    return bool(step.options) or any(re.search(words, step.words) for words in BY_HAND)


def _has_command(step):
    return bool(step.line or step.options) and not step.line.startswith("recover plan")


def _line_of(step, command):
    """Return the command that a step of the hint of `command` asks for, or ""."""
    return f"{shlex.join(command.words[1 : -len(SURE)])} {step.options}" if step.options else step.line


def _repeats(command, line):
    """Return whether a command is `line` with further options."""
    words = shlex.split(line)
    return command.words[1 : 1 + len(words)] == words
