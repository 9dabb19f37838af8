"""An operator who does what `doctor` and the hints say, word by word, until the cluster is healthy."""

from __future__ import annotations

import json
import re
import shlex

from raftctl.checks.advice import NOT_YET
from tests.operator import events, procedures
from tests.operator.kernel import sleep
from tests.operator.machine import ELECTION_S
from tests.operator.oracles import offline, perform
from tests.operator.procedures import SURE

COMMANDS_MAX = 10
ROUNDS_MAX = 16
_TRANSFER_S = 120.0
_UNITS = {"B": 1, "KiB": 2**10, "MiB": 2**20}
_SLACK_BYTES = 128 * 2**10
"""A printed size is rounded, and a node goes on writing."""
_COMMAND = re.compile(r"raftctl ((?:-c \w+ )?)((?:[a-z][\w-]*)(?: (?:--?[\w-]+|[\w./:=,'-]*\w'?))*)")
_PROSE = re.compile(r",? (?:or|unless|continues|finishes|undoes|writes|shows|starts|adds|lists|then|as|and) .*")
_ONLY_LOOKS = ("status", "doctor", "watch", "top", "nodes", "runs list", "runs show", "context show", "context list")


class Operator:
    """`typed`: the commands that the advice made it type; looking at `doctor` is not counted."""

    def __init__(self, world, rng):
        self.world, self.rng, self.typed = world, rng, []
        self._tried = set()

    def heal(self):
        """Stop the faults, and follow the advice."""
        world = self.world
        world.note("  * the faults stop")
        events.stop_faults(world)
        if self.rng.random() < 0.3 and all(map(world.has_context, world.desks)):
            perform(world, ["doctor", "--fix", *SURE, "--timeout", "15s"])
        for _ in range(ROUNDS_MAX):
            world.settle(lambda: not world.illness(), 2 * ELECTION_S if self._may_heal_alone() else 0.1)
            if not all(map(world.has_context, world.desks)) and world.members:
                world.write_contexts(world.members)
            findings = [(desk, one) for desk in self._desks() for one in self._findings(desk)]
            if world.violations or (not findings and not world.illness()):
                return
            if not any(self.follow(one["fix"] or "", one["node"], desk) for desk, one in findings):
                sleep(ELECTION_S)
                world.settle(lambda: not world.is_sending_snapshot, _TRANSFER_S)
                if world.let_lock_expire():
                    self._tried.clear()
            if len(self.typed) > COMMANDS_MAX:
                break
        if not world.violations:
            left = "; ".join(f"{one['rule']}: {one['evidence']} (fix: {one['fix']})" for _desk, one in findings)
            text = f"after {len(self.typed)} commands {world.illness() or 'all is well'}, and doctor says: {left}"
            world.fail("bad advice", text)

    def _may_heal_alone(self):
        return set(self.world.members) <= self.world.engines().keys() or self.world.leader() is None

    def _desks(self):
        """Return the first operator's machine, and any other with a run that has not ended."""
        return dict.fromkeys([self.world.desks[0], *(one.desk for one in self.world.runs.values() if not one.has_ended)])

    def _findings(self, desk):
        doctor = perform(self.world, ["doctor", "-o", "json"], desk=desk)
        found = doctor.document["data"]["findings"] if doctor.document else []
        if not self.world.illness():
            found = [one for one in found if one["severity"] != "info"]
        return [one for one in found if self.world.foreign is None or self.world.foreign.url not in one["evidence"]]

    def follow(self, advice, node, desk):
        """Do the first thing in a text that can be done; return whether there was one."""
        for words, act in BY_HAND.items():
            if (found := re.search(words, advice)) and act(self, node, found):
                self.world.note(f"  the operator follows: {advice}")
                return True
        possible = advice.partition("; to roll it back: ")[2] if NOT_YET in advice else advice
        for options, text in _COMMAND.findall(possible):
            line = f"{_PROSE.sub('', text)} {options}".rstrip()
            state = (line, self.world.illness(), self.world.disturbances, len(self.world.engines()))
            if line.startswith((*_ONLY_LOOKS, "recover plan")) or re.search(r"\b[A-Z]+\b", line) or state in self._tried:
                continue
            self._tried.add(state)
            self._type(line, node, desk, is_plain=advice == f"raftctl {line}" and not self.world.has_open_run)
            return True
        return False

    def _type(self, line, node, desk, *, is_plain=False):
        """`is_plain`: the advice is this command, without a condition."""
        self.typed.append(line)
        command = perform(self.world, [*shlex.split(line), *SURE, "-o", "json", "--timeout", "15s"], desk=desk)
        if command.code != 0 and command.err.text and len(self.typed) <= COMMANDS_MAX and not self.world.violations:
            error = json.loads(command.err.text)
            hint = error["hint"] or ""
            if error["message"].startswith("finished the rollback"):  # of an earlier run, so this one has not been tried
                self._tried.clear()
            is_refused = command.code == 5 or (error["code"] == "locked" and not error.get("run"))
            if is_refused and is_plain:
                self.world.fail("bad advice", f"doctor says {command}, which is refused")
            elif (
                not self.follow(hint, node, desk) and (more := re.search(r"--override [\w-]+", hint)) and more[0] not in line
            ):
                self._type(f"{line} {more[0]}", node, desk)

    # -- what no command does; each returns whether it did something -------------------------------

    def _machines(self, node, found):
        named = [int(word) for word in re.findall(r"\b\d+\b", found[0])] or [node]
        if named == [None]:  # an endpoint whose node is not known
            return [self.world.machine(one) for one in self.world.members]
        return [self.world.machine(one) for one in named]

    def start(self, node, found):
        down = [one for one in self._machines(node, found) if one.node is None and not one.is_destroyed]
        for machine in down:
            machine.start()
        return any(machine.node is not None for machine in down)

    def start_empty(self, node, found):
        """A machine that is destroyed is replaced by a new one at its address."""
        down = [one for one in self._machines(node, found) if one.node is None]
        for machine in down:
            machine.empty()
            machine.start()
        return bool(down)

    def stop(self, node, found):
        machine = self.world.machine(node)
        runs = machine.node is not None
        machine.stop()
        return runs

    def empty(self, node, found):
        machine = self.world.machine(node)
        machine.empty()
        machine.start()
        return True

    def restart(self, node, found):
        machine = self.world.machine(int(found[1]))
        if any(not first.has_ended for first in self.world.runs.values() if first is machine.stopped_by) and found[2]:
            return False
        machine.stop()
        machine.start()
        return True

    def enlarge_disk(self, node, found):
        """Add the space that the advice names, or else plenty."""
        machine = self.world.machine(int(found["node"] or node))
        if machine.disk_bytes is None:
            return False
        if found["size"]:
            machine.disk_bytes += int(float(found["size"]) * _UNITS[found["unit"]]) + _SLACK_BYTES
        else:
            machine.disk_bytes = None
        self._tried.clear()
        return True

    def save_backup(self, node, found):
        world = self.world
        if world.illness():
            return False
        self._type(found[1].replace("FILE", f"{world.root / world.new_name('b')}.raftbackup"), node, world.desks[0])
        return True

    def set_addresses(self, node, found):
        nodes = [int(found[1])] if found[1] else self.world.members
        machines = [one for one in map(self.world.machine, nodes) if one.node is not None]
        self.typed.append(found[0])
        for machine in machines:
            machine.stop()
        for machine in machines:
            offline(self.world, ["set-address", "--config", machine.config, *found[2].split()])
        for machine in machines:
            machine.start()
        return True

    def recover(self, node, found):
        world = self.world
        engines, membership = world.engines(), world.membership
        whole = {one for one in world.members if one in engines and membership.is_member(engines[one].me)}
        gone = {one for one in world.members if world.machine(one).is_destroyed or world.machine(one).node} - whole
        if not any(2 * len(gone & set(config)) >= len(config) for config in membership.configs) or not whole:
            return False
        if any(world.machine(one).node and not world.machine(one).metrics for one in world.members):
            return False
        self.typed += ["recover plan", "recover finish"]
        procedures.recover(world, self.rng, {})
        return True


BY_HAND = {
    r"restart the process of node (\d+) to start its stopped engine(, unless)?": Operator.restart,
    r"(?:start|bring back) nodes? [\d, and]*\d": Operator.start,
    r"^start (?:or restart )?its process": Operator.start,
    r"^start its process(?=,)|start the node empty on a new machine": Operator.start_empty,
    r"^stop its process": Operator.stop,
    r"move its data directory away": Operator.empty,
    r"stop (?:every node|node (\d+)), then run [\w ]+: raft-engine set-address --config \S+ ([^;]*)": Operator.set_addresses,
    r"free (?P<size>[\d.]+) (?P<unit>\w+) on node (?P<node>\d+)|enlarge (?:the disk|it\b)": Operator.enlarge_disk,
    r"^raftctl (backup save FILE)$": Operator.save_backup,
    r"if a majority is destroyed: raftctl recover plan": Operator.recover,
}
