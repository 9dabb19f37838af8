"""Runs a command, and judges its outcome by the state of the nodes.

Each oracle has a name, and requires the following:

- no effect: After exit code 0, the effect exists on the node that was named. If a fault has since
  removed the effect, the effect must have existed at some time during the command.
- changed: A command that is refused, declined or a dry run changes nothing. A command with several
  parts, such as `--all`, may keep the changes that it has reported as done.
- not undone: After a rollback, every engine that the run stopped is running with its data.
- beyond the plan, wrong cluster, unconfirmed: Every change that a node accepts belongs to the command,
  and the operator gave the confirmation that such a change requires. Once the nodes have settled, their own
  reactions lie within the plan too: `purges.py` compares the logs with it.
- stale answer: A command changes nothing but keys if the members have changed while its question was open.
- last copy: No member is wiped while no other member has intact data, and the last one that has is not removed.
- lost write: Every acknowledged write is in the cluster and in a new backup, unless the operator
  confirmed a plan that announced the loss.
- quorum: No command loses the quorum, even briefly, unless a rule was overridden or the plan said so. A
  voter counts as down if its engine has not run since the command began. Before a stop, so does a voter
  whose disk has hung since the command's first change.
- two clusters, harm: No second cluster is started or planned next to a running one. No command leaves
  the cluster without a leader for good.
- needless failure: A valid command succeeds on a healthy cluster. A run that has begun survives writes
  and changes of the leader, and every command survives writes while its question is open.
- crash, hang, not JSON, secret, untrue: There is no exit code 1, traceback or token in the output. `-o
  json` prints one document, and no damage is reported where there is none. `health` does not exit with
  0 once a hanging disk has made writes fail for longer than the threshold.
- bad advice, stuck: Once the faults have stopped, following `doctor` and the hints leads to a healthy
  cluster within ten commands. A restore or recovery can be repeated until it succeeds. If the operator
  typed `-c` or `-e`, the advised commands include that option.
"""

from __future__ import annotations

import json
import re

from raftctl.command_table import reaches_cluster
from tests.operator.command import Command
from tests.operator.drawing import is_long
from tests.operator.kernel import kernel
from tests.operator.promises import ANY, engine_run
from tests.operator.purges import Purges, due_upto
from tests.operator.terminal import KILLED, Terminal
from tests.operator.world import ROLES

PATIENCE_S = 4000.0
"""Longer than any limit of a command."""
_REFUSALS = frozenset({2, 3, 5, 12, 13, 20})
_SAYS_UNCHANGED = re.compile(r"nothing was (changed|done)\b(?! now)")
_UNAIMED = re.compile(r"raftctl (?:rejoin-node|replace-node|member|trigger|drain|init|doctor)\b(?!.* -[ce] ).*")
_ADVICE_FIELD = re.compile(r'"(?:hint|fix)": "([^"]*)')
_MAY_BE_IN_PART = frozenset({"rolling-restart", "runbook run", "backup restore", "retired remove", "member add"})
"""Their steps stand each by itself, and stay when a later one is refused."""
_PREPARATIONS = {"purge-log": "snapshot", "member demote": "transfer-leader", "member remove": "transfer-leader"}
"""The harmless change that may precede a refused request."""
_ORDER_OF_CONFIRMATIONS = ("", "yes", "name")
_FACETS = {
    "add": ("role",),
    "vote": ("role",),
    "unvote": ("role", "leader"),
    "remove": ("role", "leader"),
    "address": ("role",),
    "elect": ("leader",),
    "transfer-leader": ("leader",),
    "purge-log": ("purged",),
    "snapshot": ("purged",),
    "runtime-config": ("flags",),
    "allow-next-revert": ("permission",),
    "start-raft": ("engine", "flags", "leader", "purged"),
    "stop-raft": ("engine", "flags", "leader", "purged"),
}
"""What each kind of change may alter."""


def perform(world, words, *, desk=None, must_succeed=False, **circumstances):
    """Run a command of raftctl to its end, judge it, and return it."""
    command = Command(world, desk or world.desks[0], [str(word) for word in words], **circumstances)
    before = _facets(world) if command.was_calm else None
    purges = Purges(command)
    journals = _journals(command)
    command.begin().main.join(PATIENCE_S)
    if command.code is None:
        world.fail("hang", f"{command} has not ended in {PATIENCE_S:g} s")
        command.kill()
        command.main.join()
    world.running.remove(command)
    world.counts[command.name, "killed" if command.code == KILLED else command.code] += 1
    world.note(f"  {'killed' if command.code == KILLED else f'exit {command.code}'}{_said(command)}")
    for run in sorted(_journals(command) - journals):
        if command.name.split()[0] in run:
            world.runs.setdefault(run, command)
    _judge(world, command, before, purges)
    _note_ended_runs(world, command.desk)
    if command.code != 0 and (must_succeed or _has_no_excuse(command)):
        world.fail("needless failure", f"{command} exits with {command.code}, although nothing is wrong")
    while command.helpers:
        command.helpers.pop().join()
    world.check_data()
    return command


def offline(world, words):
    """Run `raft-engine`, which must succeed, and return its output."""
    world.note(f"raft-engine {' '.join(map(str, words))}".replace(f"{world.root}/", ""))
    tool = Terminal(world.desks[0], ["raft-engine", *map(str, words)]).begin().wait()
    if tool.code != 0 and (words[0] != "inspect" or not tool.out.text):
        world.fail("needless failure", f"raft-engine {words[0]} exits with {tool.code}: {tool.crash or tool.err.text}")
    return tool.out.text


def _journals(command):
    folder = command.desk.state / "runs"
    return {path.stem for path in folder.glob("*.jsonl")} if is_long(command.words[1:]) else set()


def _note_ended_runs(world, desk):
    """A run also ends by a repetition of its command, or by `doctor --fix`."""
    for run, first in world.runs.items():
        journal = desk.state / "runs" / f"{run}.jsonl"
        if not first.has_ended and first.code is not None and journal.exists():
            ending = re.search(r'"event":"run_ended".*?"outcome":"(\w+)".*\n\Z', journal.read_text())
            is_only = sum(other is first for other in world.runs.values()) == 1
            first.has_ended = is_only and ending is not None and ending[1] != "needs_attention"


def _said(command):
    text = command.err.text
    if command.world.is_traced:
        parts = [re.sub(r"\n\s*", " ", part) if part.startswith("{") else part for part in (text, command.out.text)]
        return "".join(f"\n{'':14}| {line}" for part in parts for line in part.splitlines())
    if command.name == "doctor" and command.code in {10, 11} and command.document:
        return ": " + "; ".join(one["evidence"] for one in command.document["data"]["findings"])[:400]
    if command.code in {0, KILLED}:
        return ""
    found = re.search(r'^error: (.*)|"message": "(.*)"', text, re.MULTILINE)
    return f": {(found[1] or found[2])[:400]}" if found else ""


def _has_no_excuse(command):
    is_confirmed = command.confirmation == "name" or (command.answer == "yes" and not command.has("--yes"))
    is_free = command.promise.is_sound and command.has_clear_way and not command.met_open_run
    is_begun = is_long(command.words[1:]) and bool(command.changes) and command.met_only_everyday_events
    is_unhindered = command.is_undisturbed or is_begun or command.met_only_writes_at_question
    return is_free and is_unhindered and (is_confirmed or not command.promise.may) and not command.is_dry


def _judge(world, command, before, purges):
    if command.code == 1:
        world.fail("crash", f"{command} exits with 1\n{command.crash or command.err.text}")
        return
    _judge_output(world, command)
    if command.promise.check is not None and not world.violations:
        command.promise.check()
    _judge_changes(world, command)
    if command.code == 0 and not command.is_dry:
        _judge_effects(world, command)
    if (
        command.code == 8
        or (command.code == 130 and re.search("rolled back|nothing to roll back", command.err.text))
        or _has_aborted(command)
    ):
        _judge_undo(world, command)
    if (
        command.code not in {9, KILLED}
        and (command.origin is command or command.code in {0, 8})
        and not command.has("--fix")
    ):
        command.origin.has_ended = not command.is_dry or command.origin.has_ended
    if command.has_sent_change and command.is_alone:
        world.rest()
    if command.is_alone:
        purges.judge()
    if before is not None and command.is_undisturbed:
        _judge_state(world, command, before)


def _has_aborted(command):
    return command.name == "runs abort" and command.code == 0 and not command.is_dry and not command.origin.has_ended


def _judge_output(world, command):
    text = command.out.text + command.err.text
    if "Traceback (most" in text:
        world.fail("crash", f"{command} prints a traceback")
    if "-secret-" in text and any(world.secret(role) in text for role in ROLES):
        world.fail("secret", f"{command} prints a token")
    may_meet_damage = command.name == "backup verify" or "damaged.raftbackup" in str(command) or world.damaged_by_chance
    if command.code == 14 and not may_meet_damage:
        world.fail("untrue", f"{command} reports damage, and there is none")
    prose = command.err.text if command.name.startswith("kv ") else text  # a stored value is no advice
    advice = "\n".join(_ADVICE_FIELD.findall(text)) if command.option("-o") in {"json", "jsonl"} else prose
    is_aimed = (command.has("-e") or command.has("-c")) and reaches_cluster(command.path) and command.name != "history"
    if is_aimed and (found := _UNAIMED.search(advice)):
        world.fail("bad advice", f"{command} recommends {found[0]} for the current context")
    if (
        command.option("-o") != "json"
        or command.code in {KILLED, 130}
        or command.name in {"watch", "kv watch", "top", "help"}
    ):
        return
    try:
        documents = [json.loads(part) for part in (command.out.text, command.err.text * (not command.answer)) if part]
    except ValueError:
        world.fail("not JSON", f"{command} prints something else than one document")
    else:
        if not documents and not command.answer:
            world.fail("not JSON", f"{command} prints no document")


def _judge_changes(world, command):
    if command.is_dry and command.has_sent_change:
        world.fail("changed", f"{command} has sent a change")
    if command.code == 0 and command.promise.may and (document := command.document):
        changed = document["data"].get("changed")
        if changed is None or (command.is_undisturbed and command.changes and not changed):
            world.fail("untrue", f"{command} reports changed: {changed}, and has caused {command.changes}")
    if not command.changes:
        return
    if command.is_outdated and not command.has("--fix") and any(kind != "kv" for kind, _ in command.changes):
        world.fail("stale answer", f"{command} has caused {command.changes}, although the members have changed")
    is_mild = all(kind == "delete-spare-files" for kind, _ in command.changes) and not command.was_asked
    asks = "" if is_mild else command.promise.asks
    if _ORDER_OF_CONFIRMATIONS.index(command.confirmation) < _ORDER_OF_CONFIRMATIONS.index(asks):
        world.fail("unconfirmed", f"{command} has caused {command.changes} without the confirmation that this needs")
    is_in_part = command.has("--all") or command.origin.name in _MAY_BE_IN_PART or len(command.named) > 1
    is_in_part |= all(kind == _PREPARATIONS.get(command.name) for kind, _ in command.changes)
    error = "" if command.code in {0, KILLED} or command.has("--fix") else command.err.text.rpartition("error")[2]
    if (command.code in _REFUSALS and not is_in_part) or (_SAYS_UNCHANGED.search(error) and command.code not in {8, 9}):
        world.fail("changed", f"{command} is refused with {command.code}, but has caused {command.changes}")


def _judge_effects(world, command):
    for text, holds in command.promise.effects.items():
        if holds() or (text in command.seen and not command.is_undisturbed):
            continue
        if command.is_quiet and not command.is_undisturbed:
            continue
        world.fail("no effect", f"{command} exits with 0, but this is not so: {text}")


def _judge_undo(world, command):
    for node in world.members:
        machine = world.machine(node)
        if machine.stopped_by is command.origin and machine.node is not None and machine.metrics is None:
            world.fail("not undone", f"{command} says that all is undone, but the engine of node {node} is stopped")
        if machine.wiped_by is command.origin and machine.metrics is not None and machine.metrics.recovery is not None:
            world.fail("not undone", f"{command} says that all is undone, but node {node} lacks its data")


def _facets(world):
    """Return the state of a calm cluster that does not change by itself."""
    membership, leader = world.membership, world.leader()
    found = {("leader", ANY): leader and (leader.me, leader.term)}
    for node, address in membership.nodes.items():
        metrics, progress = world.metrics(node), leader and leader.replication.get(node)
        found["role", node] = (node in membership.learners, address)
        found["engine", node] = metrics and engine_run(world.machines[node])
        found["flags", node] = metrics and metrics.runtime_flags
        found["purged", node] = metrics and due_upto(world, metrics)
        found["permission", node] = bool(progress and progress.revert_armed_ms is not None)
    return found


def _judge_state(world, command, before):
    """Compare the state with that before the command, as nothing else has acted."""
    allowed = {(facet, subject) for kind, subject in command.changes for facet in _FACETS.get(kind, ())}
    allowed |= {("leader", ANY) for facet, _ in allowed if facet in {"leader", "flags"}}
    if command.name == "backup save" and world.store == "application":  # its backup is a new snapshot
        allowed |= {("purged", node) for node in world.members}
    if command.code == 7 or any(kind == "new-cluster" for kind, _ in command.changes):
        return
    after = _facets(world)
    for facet in sorted(before.keys() | after.keys(), key=str):
        is_allowed = (
            facet in allowed or ("role", facet[1]) in allowed or (("leader", ANY) in allowed and facet[0] == "permission")
        )
        if before.get(facet) != after.get(facet) and not is_allowed:
            world.fail("changed", f"{command} has changed {facet} from {before.get(facet)} to {after.get(facet)}")
    if command.changes and command.name not in {"runtime-config set", "drain"} and not world.settle(world.leader):
        world.fail("harm", f"after {command} no node leads")


def raise_violations(world):
    """Raises: Violation: the first one, or the failure of a thread."""
    if kernel.crashes:
        world.fail("crash", kernel.crashes[0])
    if world.violations:
        raise world.violations[0]
