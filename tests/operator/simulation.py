"""One seed: a cluster gets a past, then commands under faults, each in the state that the last one
left. From time to time the faults stop, and the advice must lead back to health.

Every step draws from a source of its own, so that steps and events can be left out of a replay.
"""

from __future__ import annotations

import functools
import random
import traceback
from dataclasses import dataclass, field

from raft_engine.lifecycle.early_copy import LEASE_S
from tests.operator import drawing, events, procedures, questions
from tests.operator.advice import Operator
from tests.operator.events import name_of
from tests.operator.kernel import kernel, sleep
from tests.operator.oracles import perform, raise_violations
from tests.operator.procedures import SURE
from tests.operator.world import KEYS, Violation, World

STEPS = 120
_PROCEDURES = {"restore": procedures.restore, "recovery": procedures.lose_majority}
_ILL_STEPS_MAX = 5
"""Steps in a row that an unhealthy cluster has to bear."""
_CHANGING = [
    name for name, (weight, _draw) in drawing.DRAWS.items() if weight >= 7 and name not in {"status", "health", "heartbeat"}
] + ["runbook run", "retired remove"]


@dataclass
class Outcome:
    """`labels`: the steps and events that were carried out. `kind`: of the violation, if any.

    `untaken`: the steps of hints that a cell has not followed, each with the choices that lead to it.
    """

    counts: dict
    events: dict
    log: list
    labels: list = field(default_factory=list)
    kind: str = ""
    text: str = ""
    untaken: dict = field(default_factory=dict)


def outcome_of(world, live, labels):
    """Run `live()` in virtual time."""
    outcome = Outcome(world.counts, world.events, world.log, labels)

    def main():
        try:
            live()
        except Violation as violation:
            outcome.kind, outcome.text = violation.kind, str(violation)
        except Exception:
            outcome.kind, outcome.text = "simulator", traceback.format_exc()

    kernel.run(main)
    return outcome


class Simulation:
    """
    Args:
        only: The labels of the steps and events to carry out; None: all.
        is_rough: Draw only commands that change something, most of them runbooks, and let each meet faults.
        focus: Draw only these commands, events or procedures ("recovery", "restore"), in a third of
            the steps; "balancer": mostly nothing else is reachable; "early copy": the store is on disk, and
            its log is purged, so that a rejoin copies first.
    """

    def __init__(self, root, seed, *, steps=STEPS, only=None, is_traced=False, is_rough=False, focus=()):
        self.seed, self.steps, self.only, self.labels = seed, steps, only, []
        random.seed(seed)
        self.rng = rng = random.Random(f"{seed}")
        self.world = World(root, rng, is_traced=is_traced)
        self.fault_share = max(rng.choice((0.1, 0.2, 0.2, 0.4)), is_rough)
        self.names = [*_CHANGING, *[name for name in _CHANGING if drawing.is_long(name.split())] * 3] if is_rough else None
        self.procedures, self.procedure_share = [procedures.restore, *[procedures.lose_majority] * 2], 0.007
        if focus:
            self.steps //= 3
            self.names = [name for name in focus if name in drawing.DRAWS] or self.names
            self.procedures = [_PROCEDURES[name] for name in focus if name in _PROCEDURES]
            self.procedure_share = 0.3 * bool(self.procedures)
        weights = events.WEIGHTS | {self._second_operator: 8}
        self.weights = {event: weight * rng.choice((0.1, 1, 1, 3)) for event, weight in weights.items()}
        self.weights = {event: 1 for event in weights if name_of(event) in focus} or self.weights
        if "balancer" in focus:
            self.world.way, self.world.hidden_share = "balancer", 0.8
        self.copies_first = "early copy" in focus
        if self.copies_first:
            self.world.store = "disk"
        self._ill_steps = 0
        drawing.write_runbooks(root)

    def run(self):
        return outcome_of(self.world, self._live, self.labels)

    def _live(self):
        world, rng = self.world, self.rng
        voters = rng.choices(range(1, 8), (8, 4, 60, 8, 14, 2, 4))[0]
        world.note(f"store: {world.store}; way: {world.way}; tokens: {world.has_tokens}; share of 0.9: {world.old_share}")
        procedures.form(world, voters)
        raise_violations(world)
        past = rng.choices(_PASTS, k=rng.choice((0, 2, 4)))
        for number, make in enumerate([_writes, *past, *[_purge] * self.copies_first], start=1):
            if self._takes(f"p{number}"):
                world.rest()
                make(world, self._chance(f"p{number}"), {})
                raise_violations(world)
        for number in range(1, self.steps + 1):
            if self._takes(str(number)):
                self._step(str(number))
                raise_violations(world)
        if self.only is None or "end" in self.only:
            self.labels.append("end")
            Operator(world, rng).heal()
            self._check_copies_are_deleted()
            raise_violations(world)

    def _check_copies_are_deleted(self):
        """No running node may keep an early copy beyond its lease."""
        world = self.world

        def left():
            return [one.id for one in world.machines.values() if one.node is not None and any(one.data.glob("early-copy*"))]

        if left():
            sleep(LEASE_S + 1)
        if left():
            world.fail("copy left behind", f"the nodes {left()} keep an early copy")

    def _takes(self, label):
        if self.only is not None and label not in self.only:
            return False
        self.labels.append(label)
        return True

    def _chance(self, label):
        return random.Random(f"{self.seed}/{label}")

    def _step(self, label):
        world, rng = self.world, self._chance(label)
        world.rest()
        is_ill = not world.is_calm or world.has_open_run or not world.has_context(world.desks[0])
        self._ill_steps = self._ill_steps + 1 if is_ill else 0
        kind, gives_up = rng.random(), rng.random() < 0.2
        if is_ill and (self._ill_steps > _ILL_STEPS_MAX or gives_up):
            Operator(world, rng).heal()
            self._ill_steps = 0
        elif kind < 0.1:
            events.happen(world, events.client_writes, rng)
        elif kind < 0.1 + min(self.fault_share, 0.5) / 5:
            events.happen(world, self._draw_event(rng), rng)
        elif kind > 1 - self.procedure_share:
            procedure = rng.choice(self.procedures)
            procedure(world, rng, {"events": self._draw_events(label, rng, is_long=True)})
        else:
            repeats = kind > 0.95 and world.last_words is not None and world.last_words[:2] != ["backup", "save"]
            line = world.last_words = world.last_words if repeats else drawing.draw_line(world, rng, self.names)
            words, manner = drawing.draw_manner(world, rng, line)
            happenings = self._draw_events(label, rng, is_long=drawing.is_long(line), asks=manner.get("answer"))
            if manner.get("answer") == "yes":
                happenings |= self._draw_event_at_question(f"{label}.q")
            first = world.runs.get(line[-1])
            perform(world, words, desk=first and first.desk, events=happenings, **manner)

    def _draw_event(self, rng):
        return rng.choices(list(self.weights), list(self.weights.values()))[0]

    def _draw_events(self, label, rng, *, is_long, asks=None):
        """Return what happens during a command, by moment."""
        found = {}
        if rng.random() > self.fault_share * (2 if is_long or asks else 1):
            return found
        for number in range(rng.choice((1, 1, 2, 3) if is_long else (1, 1, 1, 2))):
            kind = "prompt" if asks and not found else rng.choice(("request", "change", "after"))
            most = {"prompt": 1, "request": rng.choice((20, 90)) if is_long else 4}.get(
                kind, rng.choice((6, 18)) if is_long else 1
            )
            moment, event, name = (kind, rng.randint(1, most)), self._draw_event(rng), f"{label}.{number}"
            if self._takes(name):
                found[moment] = functools.partial(events.happen, self.world, event, self._chance(name))
        return found

    def _draw_event_at_question(self, label):
        rng = self._chance(label)
        if rng.random() < 0.5 or not self._takes(label):
            return {}
        return {("prompt", 1): functools.partial(events.happen, self.world, rng.choice(questions.EVENTS), rng)}

    def _second_operator(self, world, rng, command):
        """Begin another command beside the first, which goes on at once, or after it."""
        if command is None:
            return None
        line = drawing.draw_line(world, rng, self.names or _CHANGING)
        desk = world.runs[line[-1]].desk if line[-1] in world.runs else world.desks[1]
        helper = world.chance.spawn(lambda: perform(world, [*line, *SURE, "--timeout", "10s"], desk=desk))
        command.helpers.append(helper)
        helper.join(rng.choice((0.001, 0.01, 0.4)))
        return "a second operator acts"


# -- pasts -----------------------------------------------------------------------------------------


def _writes(world, rng, _manner):
    for key in rng.sample(KEYS, 4):
        world.write(key)


def _grow(world, rng, _manner):
    for _ in range(min(2, 7 - len(world.members))):
        machine = world.spare()
        perform(world, ["member", "add", machine.url, *SURE])
        if rng.random() < 0.8:
            perform(world, ["member", "promote", machine.id, *SURE])
    world.write_contexts(world.members)


def _shrink(world, rng, _manner):
    if len(world.voters) > 3:
        node = rng.choice(world.voters)
        perform(world, ["member", "remove", node, *SURE])
        world.machine(node).stop()
        world.write_contexts(world.members)


def _purge(world, rng, _manner):
    perform(world, ["snapshot", "--all"])
    perform(world, ["purge-log", "--all", "--upto", 10**15, *SURE])


def _rejoin(world, rng, _manner):
    perform(world, ["rejoin-node", rng.choice(world.voters), *SURE])


_PASTS = (_grow, _grow, _shrink, _purge, _purge, _purge, _rejoin, procedures.restore, procedures.lose_majority)
