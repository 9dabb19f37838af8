"""Runs one cell of `table.py` in a new cluster.

In addition to the oracles of every command, the following must hold:

- The command has the cell's exit code, and prints the cell's words.
- A command that fails changes nothing, not even a term. With `--all`, it serves each node that it does not name as skipped.
- Following the hints, or `doctor` where they lead there, makes the command succeed.
"""

from __future__ import annotations

import random
import re
import shlex

from tests.operator import states
from tests.operator.advice import Operator
from tests.operator.oracles import perform, raise_violations
from tests.operator.procedures import SURE
from tests.operator.simulation import outcome_of
from tests.operator.table import CELLS, LINES, PAIRS
from tests.operator.world import Violation, World

_HINTS_MAX = 3
"""A removed node is added, promoted, and then handed the leadership."""
_NO_NEXT_STEP = ("status", "nodes", "recover plan")


class CellRun:
    def __init__(self, root, seed, *, state, name):
        random.seed(seed)
        self.world = World(root, random.Random(seed), is_traced=True)
        self.world.make_plain()
        self.operator = Operator(self.world, random.Random(seed))
        self.state, self.name = state, name

    def run(self):
        return outcome_of(self.world, self._live, [])

    def _live(self):
        if self.state in PAIRS:
            node = states.two_troubles(self.world, *self.state.split(" and "))
        else:
            node = getattr(states, self.state.replace(" ", "_"))(self.world)
        raise_violations(self.world)
        self.world.log.clear()
        line = LINES[self.name].format(node=node)
        terms = self._terms()
        command = self._type(line)
        self._judge(command, terms)
        for _ in range(_HINTS_MAX):
            if command.code != 0:
                self._take_next_step(command, node)
                self.world.settle(lambda: not self.world.illness())
                command = self._type(line)
        if command.code != 0:
            raise Violation("bad advice", f"{command} still fails after {_HINTS_MAX} hints")

    def _type(self, line, *, must_succeed=False):
        command = perform(self.world, [*shlex.split(line), *SURE], must_succeed=must_succeed)
        raise_violations(self.world)
        return command

    def _terms(self):
        return {node: metrics.term for node, metrics in self.world.engines().items()}

    def _judge(self, command, terms):
        cell = CELLS[self.state][self.name]
        if command.code != cell.code or cell.words not in command.out.text + command.err.text:
            raise Violation("untrue", f"{command} should end as {cell}")
        if command.has("--all"):
            for node, metrics in self.world.engines().items():
                reached = metrics.snapshot if command.name == "snapshot" else metrics.purged
                if not reached.index and f"node {node}: not done" not in command.out.text:
                    raise Violation("no effect", f"{command} has neither served nor named node {node}")
        elif command.code != 0 and (command.changes or self._terms() != terms):
            raise Violation("changed", f"{command} fails, but has caused {command.changes or 'a new term'}")

    def _take_next_step(self, command, node):
        """Carry out the first step of the hint that is possible. A report of the cluster's state leads to `doctor`."""
        if command.has("--all") or command.name in {"health", "doctor"}:
            self.operator.heal()
            return
        for step in command.err.text.partition("hint: ")[2].splitlines():
            text, _, line = step.strip().partition("raftctl ")
            if line == "doctor":
                self.operator.heal()
                return
            if line and not line.startswith(_NO_NEXT_STEP):
                self._type(self._prepared(text, line, node), must_succeed=True)
                return
            if self.operator.follow(text, node, command.desk):
                return
        raise Violation("bad advice", f"{command} names no next step")

    def _prepared(self, text, line, node):
        """Do what the words before a command ask for, and return the command with its placeholder filled in."""
        if "with an empty data directory" in text:
            self.operator.empty(node, None)
        return re.sub(r"\bHOST\b", lambda _found: self.world.spare().url, line)
