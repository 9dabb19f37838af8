"""What a command line promises: what it may change, and what is so if it exits with 0.

This is the simulator's own reading of the documentation; it uses none of raftctl's rules. A command
that is not listed here promises to change nothing.
"""

from __future__ import annotations

import json
import math
from dataclasses import dataclass, field
from pathlib import Path

from raft_engine.storage.backup_format import BackupReader
from raft_engine.types.metrics import ServerState
from raftctl.actions.backups.backup_file import BackupFile
from tests.operator.world import NOTICED_S

ANY = "any"
PROMISES = {}


@dataclass
class Promise:
    """
    Attributes:
        may: The changes that it may ask of nodes, each a kind and a node, a key or `ANY`.
            The kind "drain" allows only the "runtime-config" that switches elections off.
        may_after: By change, a condition. The change joins `may` once the condition has held during the run.
        effects: By description, what holds after exit code 0.
        writes: The values that it may give to keys; None deletes.
        asks: The confirmation that a change needs: "", "yes" or "name".
        is_sound: A healthy cluster has no reason to refuse it.
        binds: It leaves alone the keys that change after its plan.
        check: Called at its end, whatever the exit code.
        wipes: How often its node was wiped before the first unfinished run that it may go on with.
    """

    may: set = field(default_factory=set)
    effects: dict = field(default_factory=dict)
    writes: dict = field(default_factory=dict)
    asks: str = ""
    is_sound: bool = False
    binds: bool = False
    check: object = None
    wipes: int | None = None
    may_after: dict = field(default_factory=dict)


def promise_of(world, command):
    return PROMISES.get(command.name, lambda *_: Promise())(world, command)


def promises(*names):
    return lambda function: PROMISES.update(dict.fromkeys(names, function)) or function


def holds(world, node, condition):
    """Return a test of the metrics of a node; of any node if it is `ANY`."""
    nodes = world.machines if node == ANY else [node]
    return lambda: any((metrics := world.metrics(one)) is not None and condition(metrics) for one in nodes)


def id_of(member):
    """Return the id of the node in `ID=RAFT,URL` or `URL`."""
    return int(member.partition("=")[0] if "=" in member else member.rpartition(":")[0].rpartition(".")[2])


def values_in(path):
    """Return the clients' keys and values in a backup."""
    with Path(path).open("rb") as file:
        backup = BackupFile(file, str(path))
        if backup.has_keys:
            return {row[0].decode(): row[1].decode() for row in backup.rows() if not row[0].startswith(b"raftctl/")}
        file.seek(0)
        state = b"".join(BackupReader(file.read, str(path)).chunks())
    return json.loads(state[state.rindex(b"{") :])


# -- looking ---------------------------------------------------------------------------------------


@promises("status", "nodes", "snapshot list", "runtime-config get", "top", "watch", "runs list", "context refresh")
def _looking(world, command):
    def check():
        if command.name == "status" and command.is_undisturbed and command.has_clear_way and (document := command.document):
            leaders = [node for node in world.members if world.leads(node)]
            if [document["data"].get("leader")] != leaders:
                world.fail("untrue", f"status names {document['data'].get('leader')} as the leader, not {leaders}")

    return Promise(is_sound=command.node in {ANY, *world.members}, check=check)


@promises("health", "doctor")
def _health(world, command):
    def has_all_voters():
        return world.leader() is not None and set(world.voters) <= world.engines().keys()

    effects = {"a node leads, and every voter runs": has_all_voters} if command.is_quiet else {}
    if command.has("--fix") and (command.met_open_run or command.events):
        kinds = (
            "transfer-leader",
            "stop-raft",
            "start-raft",
            "wipe",
            "restore",
            "retire",
            "allow-next-revert",
            "runtime-config",
        )
        return Promise({(kind, ANY) for kind in kinds}, effects)
    disturbances = world.disturbances

    def check():
        """Exit code 0 is wrong if writes have failed for longer than the threshold, and the next one fails too."""
        if command.code != 0 or command.asks_foreign or world.failed_write is None or (leader := world.leader()) is None:
            return
        at, term = world.failed_write
        is_due = term == leader.term and at + NOTICED_S <= command.began_at
        is_one_fault = world.hanging(at) and world.hanging(at) == world.hanging(math.inf)
        if is_due and is_one_fault and not world.write(world.keys[0]) and world.disturbances == disturbances:
            world.fail("untrue", f"{command} exits with 0 while writes fail")

    return Promise(effects=effects, is_sound=command.name == "health" and world.way != "foreign", check=check)


@promises("verify digest")
def _digest(world, command):
    return Promise(is_sound=not command.has("--at"))


@promises("kv get")
def _get(world, command):
    key = command.arguments[0]
    held = world.ledger.from_now_on()

    def check():
        if command.code not in {0, 13} or command.option("--consistency") == "stale" or world.store == "application":
            return
        if command.asks_foreign:
            return
        if (command.code == 13 and "there is no key" not in command.err.text) or command.option("-o") in {"name", "jsonl"}:
            return
        value = None if command.code else command.document["data"]["value"] if command.document else command.out.text
        if value not in held(key):
            world.fail("untrue", f"{key} is shown as {value}, but holds one of {held(key)}")

    copies = [world.machines[node].values() for node in world.engines()] if command.has("--consistency") else []
    is_there = None not in held(key) and all(key in copy for copy in copies)  # a stale read may ask a node that lags
    return Promise(check=check, is_sound=is_there and world.store != "application")


# -- triggers --------------------------------------------------------------------------------------


def _chosen(world, command):
    return world.members if command.has("--all") else [command.node]


@promises("elect")
def _elect(world, command):
    node = command.node
    effect = holds(world, node, lambda metrics: metrics.state is ServerState.LEADER)
    term = max((one.term for one in world.engines().values()), default=0)

    def check():
        """Once the leader is deposed, the timer of another voter may be first."""
        winner = world.leader()
        if command.code == 7 and winner is not None and winner.term > term and winner.me.node_id != node:
            promise.is_sound = False

    deposes = command.has("--force") or not command.has("--pre-vote")
    hands_over = deposes and not command.has("--no-pre-vote")
    promise = Promise(
        {(kind, node) for kind in ("elect", "transfer-leader")[: 1 + hands_over]},
        {f"node {node} leads": effect},
        check=check,
    )
    if command.is_quiet and deposes and node == ANY and len(world.voters) > 1:
        promise.effects["a new term has begun"] = holds(world, ANY, lambda metrics: metrics.term > term)
    promise.is_sound = deposes and node in {ANY, *world.voters}
    promise.asks = "name" if command.is_quiet and deposes else ""
    return promise


@promises("heartbeat")
def _heartbeat(world, command):
    return Promise(effects={"a node leads": world.leader}, is_sound=True)


@promises("snapshot")
def _snapshot(world, command):
    applied = {node: metrics.applied for node, metrics in world.engines().items() if command.is_quiet}

    def covers(metrics):
        return metrics.snapshot >= applied.get(metrics.me.node_id, metrics.snapshot)

    nodes = _chosen(world, command)
    effects = {f"node {node} has a snapshot of all that it applied": holds(world, node, covers) for node in nodes}
    may = {("snapshot", ANY if command.has("--all") else command.node)}
    return Promise(may, effects if command.is_quiet else {}, is_sound=set(nodes) <= {ANY, *world.members})


@promises("purge-log")
def _purge(world, command):
    upto, nodes = command.number("--upto"), _chosen(world, command)
    may_take_snapshot = not command.has("--no-snapshot")
    reaches_upto = may_take_snapshot and command.is_quiet
    ends = {node: (metrics.applied if reaches_upto else metrics.snapshot).index for node, metrics in world.engines().items()}

    def is_purged(metrics):
        return metrics.purged.index >= min(
            upto, ends.get(metrics.me.node_id, 0), math.inf if reaches_upto else metrics.snapshot.index
        )

    effects = {f"node {node} has purged its log": holds(world, node, is_purged) for node in nodes}
    is_sound = upto > 0 and all(ends.get(node) and world.role(node) for node in nodes) and not command.has("--strict")
    if command.has("--all") and not command.is_quiet:
        effects = {}
    kinds = ("purge-log", "delete-spare-files", "snapshot")[: 2 + may_take_snapshot]
    return Promise(
        {(kind, ANY if command.has("--all") else command.node) for kind in kinds}, effects, asks="yes", is_sound=is_sound
    )


@promises("transfer-leader")
def _transfer(world, command):
    to = command.number("--to") or command.node
    effect = holds(world, to, lambda metrics: metrics.state is ServerState.LEADER)
    if command.has("--preferred"):  # without a leader, it starts an election
        return Promise(_HANDS_OVER | {("elect", ANY)}, {"a node leads": effect}, asks="yes", is_sound=True)
    return Promise({("transfer-leader", to)}, {f"node {to} leads": effect}, asks="yes", is_sound=to in world.voters)


@promises("allow-next-revert")
def _allow(world, command):
    to, allows = command.number("--to") or command.node, not command.has("--no-allow")

    def is_set(metrics):
        progress = (metrics.replication or {}).get(to)
        return progress is not None and (progress.revert_armed_ms is not None) == allows

    # a node that waits for the permission uses it at once
    effects = {f"the permission of node {to} is set": holds(world, ANY, is_set)} if command.is_quiet else {}
    followers = leader.replication if (leader := world.leader()) else {}
    is_second = allows and any(one.revert_armed_ms is not None for node, one in followers.items() if node != to)
    is_sound = to in world.members and not world.leads(to) and not is_second
    return Promise({("allow-next-revert", to)}, effects, asks="name" * allows, is_sound=is_sound)


@promises("runtime-config set")
def _runtime_config(world, command):
    node = command.number("--node") or ANY
    flags = {name: word == "on" for name, _, word in (one.partition("=") for one in command.arguments)}

    def is_set(metrics):
        return all(getattr(metrics.runtime_flags, name, None) == value for name, value in flags.items())

    effects = {f"node {node} has these settings": holds(world, node, is_set)}
    is_sound = node in world.members and all(name.startswith("enable_") for name in flags)
    return Promise({("runtime-config", node)}, effects, asks="" if all(flags.values()) else "yes", is_sound=is_sound)


# -- members ---------------------------------------------------------------------------------------


def _has_role(world, node, *roles):
    return {f"the role of node {node} is {roles[0]}": lambda: world.role(node) in roles}


def _is_blank(world, node):
    machine = world.machines.get(node)
    runs = machine is not None and machine.node is not None and not machine.process.is_paused
    return runs and not machine.node.cluster_id and not world.role(node)


@promises("init")
def _init(world, command):
    nodes = [id_of(member) for member in command.options.get("--member", ())]
    is_new = not world.cluster_id
    effects = {"these nodes are members": lambda: not world.cluster_id or set(nodes) <= set(world.members)}
    return Promise({("init", ANY)} if is_new or command.has("--abort") else set(), effects)


@promises("member add")
def _add(world, command):
    nodes, votes = [id_of(one) for one in command.arguments], command.has("--voter")
    roles = ("voter",) if votes else ("learner", "voter")
    may = {(kind, node) for node in nodes for kind in ("add", "vote")[: 1 + votes]}
    effects = {text: test for node in nodes for text, test in _has_role(world, node, *roles).items()}
    return Promise(may, effects, asks="yes", is_sound=all(_is_blank(world, node) for node in nodes))


@promises("member promote")
def _promote(world, command):
    effects = {text: test for node in command.named for text, test in _has_role(world, node, "voter").items()}
    is_sound = all(world.role(node) == "learner" for node in command.named)
    return Promise({("vote", node) for node in command.named}, effects, asks="yes", is_sound=is_sound)


@promises("member demote")
def _demote(world, command):
    node = command.node
    is_sound = node in world.voters and len(world.voters) > 1
    return Promise(_HANDS_OVER | {("unvote", node)}, _has_role(world, node, "learner"), asks="yes", is_sound=is_sound)


@promises("member remove")
def _remove(world, command):
    node = command.node
    is_sound = node in world.members and world.voters != [node]
    return Promise(_HANDS_OVER | {("remove", node)}, _has_role(world, node, None), asks="yes", is_sound=is_sound)


@promises("member start")
def _start(world, command):
    node = command.node
    effects = {f"the engine of node {node} runs": holds(world, node, lambda _metrics: True)}
    return Promise({("start-raft", node)}, effects, asks="yes", is_sound=node in world.members)


@promises("finish-upgrade")
def _finish_upgrade(world, _command):
    effects = {"the upgrade is finished": lambda: world.membership.is_upgrade_finished}
    return Promise({("finish-upgrade", ANY)}, effects)


@promises("member set-address")
def _set_address(world, command):
    node, url = id_of(command.arguments[0]), command.arguments[0].rpartition(",")[2]

    def is_moved():
        return node in world.members and world.membership.nodes[node].management == url

    return Promise({("address", node)}, {f"node {node} has this address": is_moved}, asks="yes")


# -- runbooks --------------------------------------------------------------------------------------

_WIPED = "the node was wiped since its run began"
_HANDS_OVER = {("transfer-leader", ANY)}


def _may_be_away(world, node):
    return node in world.voters and len(world.voters) > 2


@promises("rejoin-node")
def _rejoin(world, command):
    node = command.node

    def is_whole(metrics):
        return metrics.recovery is None and world.membership.is_member(metrics.me)

    effects = {f"node {node} is a member, and has recovered": holds(world, node, is_whole)}
    may = {("allow-next-revert", node)}
    if command.has("--discard-old-data"):
        may.add(("remove-retired", node))
    keeps_drain = {("drain", node): lambda: _is_drained(world, node)}
    if any(("drain", node) in first.promise.may and not first.has_ended for first in world.runs.values()):
        may.add(("drain", node))
    if _is_drained(world, node) and command.is_quiet:
        effects[f"node {node} is still drained"] = lambda: _is_drained(world, node)
    if command.has("--blank"):
        return Promise(may | {("retire", node)}, effects, asks="name", may_after=keeps_drain)
    begun = [first.promise.wipes for first in world.runs.values() if first.node == node and not first.has_ended]
    wipes = min(count for count in (_wipes(world, node), *begun) if count is not None)
    if _may_have_lost_its_vote(world, node):
        may.add(("retire", node))
    else:
        before = engine_run(world.machines[node])[0]
        effects[_WIPED] = lambda: _wipes(world, node) > wipes or (engine_run(world.machines[node]) or [before])[0] != before
    may |= _HANDS_OVER | {(kind, node) for kind in ("stop-raft", "start-raft", "wipe", "restore")}
    return Promise(may, effects, asks="name", is_sound=_may_be_away(world, node), wipes=wipes, may_after=keeps_drain)


def _is_drained(world, node):
    """Whether the node's engine starts no elections, or started none when it was stopped."""
    machine = world.machines.get(node)
    metrics = machine and machine.node and (machine.metrics or machine.node.member.last_metrics)
    return metrics is not None and not metrics.runtime_flags.enable_elect


def _may_have_lost_its_vote(world, node):
    """Whether the command may admit the node instead of wiping it, or may finish a run that does so."""
    machine = world.machines.get(node)
    if machine is None or machine.node is None or not world.membership.is_member(machine.node.member.me):
        return True
    is_begun = any(("retire", node) in first.promise.may and not first.has_ended for first in world.runs.values())
    alarms = [alarm for one in world.machines.values() if one.node is not None for alarm in one.node.member.alarms]
    return is_begun or any(alarm.node == node and alarm.code in {"older_copy", "node_reverted"} for alarm in alarms)


def _wipes(world, node):
    return world.machines[node].wipes if node in world.machines else 0


@promises("replace-node")
def _replace(world, command):
    old, new = command.node, id_of(command.option("--with"))
    may = _HANDS_OVER | {("add", new), ("vote", new), ("remove", new), ("remove", old)}
    effects = _has_role(world, old, None) | _has_role(world, new, "voter")
    return Promise(may, effects, asks="name", is_sound=_may_be_away(world, old) and _is_blank(world, new))


def engine_run(machine):
    return (
        None
        if machine.node is None
        else (machine.node.incarnation, machine.node.boot_count, machine.node.member.engine_starts)
    )


@promises("rolling-restart")
def _restart(world, command):
    only = [int(one) for one in command.options.get("--only", ())]

    def is_restarted(node):
        machine = world.machine(node)
        before = engine_run(machine)
        return lambda: node not in world.members or (machine.metrics is not None and engine_run(machine) != before)

    effects = {f"node {node} was restarted": is_restarted(node) for node in only or world.members if node in world.members}
    may = _HANDS_OVER | {(kind, node) for node in only or [ANY] for kind in ("stop-raft", "start-raft")}
    return Promise(may, effects, asks="yes", is_sound=len(world.voters) > 2 and set(only) <= set(world.members))


@promises("drain")
def _drain(world, command):
    node, undoes = command.node, command.has("--undo")

    def is_so(metrics):
        leads = (
            metrics.state is ServerState.LEADER and metrics.term == world.leader().term
        )  # else it has yet to learn of its successor
        return metrics.runtime_flags.enable_elect == undoes and (undoes or not leads)

    effects = {f"node {node} is {'not ' * undoes}drained": holds(world, node, is_so)}
    is_sound = node in world.members if undoes else _may_be_away(world, node)
    return Promise(_HANDS_OVER | {("runtime-config", node)}, effects, asks="yes", is_sound=is_sound)


@promises("runbook run")
def _runbook(world, command):
    kinds = ("snapshot", "purge-log", "delete-spare-files", "runtime-config", "stop-raft", "start-raft")
    return Promise(_HANDS_OVER | {(kind, ANY) for kind in kinds}, asks="yes")


@promises("runs resume", "runs abort")
def _go_on(world, command):
    first = world.runs.get(command.arguments[0])
    if first is None:
        return Promise()
    command.origin = first
    resumes = command.name == "runs resume" and not first.has_ended
    effects = {text: test for text, test in first.promise.effects.items() if text == _WIPED or not first.is_overtaken}
    return Promise(first.promise.may, effects if resumes else {}, may_after=first.promise.may_after)


# -- data ------------------------------------------------------------------------------------------


def _stored(world, key, value):
    def is_stored():
        return any(world.machines[node].values().get(key) == value for node in world.engines())

    return {f"{key} holds {value}": is_stored}


@promises("kv put")
def _put(world, command):
    key, value = command.arguments
    is_sound = world.store != "application" and not (command.has("--if-absent") or command.has("--if-revision"))
    return Promise({("kv", key)}, _stored(world, key, value), {key: value}, is_sound=is_sound)


@promises("kv delete")
def _delete(world, command):
    if world.store == "application":
        return Promise()
    if command.has("--prefix"):
        writes = {key: None for key in world.keys if key.startswith(command.option("--prefix"))}
        return _in_bulk(world, command, writes, "name")
    key = command.arguments[0]
    is_sound = not command.has("--if-revision")
    return Promise({("kv", key)}, _stored(world, key, None), {key: None}, is_sound=is_sound)


def _in_bulk(world, command, writes, asks):
    """Return the promise of a command that writes keys by a plan."""
    if command.has("--missing") and command.is_quiet:
        writes = {key: value for key, value in writes.items() if None in world.ledger.allowed(key)}
    effects = {text: test for key, value in writes.items() for text, test in _stored(world, key, value).items()}
    is_exact = command.is_quiet and all(len(world.ledger.allowed(key)) == 1 for key in writes)
    return Promise({("kv", key) for key in writes}, effects if is_exact else {}, writes, asks=asks, binds=True)


@promises("kv export")
def _export(world, command):
    path, prefix, held = Path(command.option("--to")), "".join(command.arguments), world.ledger.from_now_on()
    keys = [] if command.asks_foreign else [key for key in world.keys if key.startswith(prefix)]

    def check():
        if command.code == 0 and not command.is_dry:
            found = world.exports[path] = {one["key"]: one["value"] for one in map(json.loads, path.open())}
            _check_copy(world, found, keys, held)

    return Promise(check=check, is_sound=world.store != "application" and not path.exists())


def _check_copy(world, found, keys, held):
    for key in keys:
        if found.get(key) not in held(key):
            world.fail("lost write", f"the file has {found.get(key)} for {key}, not one of {held(key)}")


@promises("kv import")
def _import(world, command):
    return _in_bulk(world, command, world.exports.get(Path(command.arguments[0]), {}), "yes")


@promises("retired remove")
def _remove_retired(world, command):
    return Promise({("remove-retired", command.number("--node") or ANY)}, asks="name")


@promises("backup save")
def _save(world, command):
    path, held = Path(command.arguments[0]), world.ledger.from_now_on()

    def check():
        if command.code == 0 and not command.is_dry and not path.is_file():
            world.fail("no effect", f"there is no file {path}")
        elif path.is_file():
            found = world.backups[path] = values_in(path)
            _check_copy(world, found, [] if command.has("--stale") else world.keys, held)

    free = [node for node in world.voters if not world.machine(node).is_busy_with_backup]
    return Promise(is_sound=bool(free) and command.node in {ANY, *free}, check=check)


@promises("backup restore-keys")
def _restore_keys(world, command):
    backup = world.backups.get(Path(command.arguments[0]))
    if backup is None or world.store == "application":
        return Promise()
    only, prefix, ledger = command.options.get("--only"), command.option("--prefix") or "", world.ledger
    writes = {key: backup.get(key) for key in world.keys if (key in only if only else key.startswith(prefix))}
    writes = {key: value for key, value in writes.items() if value is not None or command.has("--delete-newer")}
    lost = [value for key, value in writes.items() if not {None, value} & ledger.allowed(key)]
    is_severe = command.is_quiet and not command.has("--missing") and (None in lost or (lost and not only and not prefix))
    return _in_bulk(world, command, writes, "name" if is_severe else "yes")


def _grown(world, nodes):
    may = {(kind, node) for node in nodes for kind in ("add", "vote")}
    return may, {text: test for node in nodes for text, test in _has_role(world, node, "voter").items()}


@promises("backup restore")
def _restore(world, command):
    nodes = [id_of(member) for member in command.options["--member"]]
    may, effects = _grown(world, nodes)
    if len(nodes) == 1 and world.role(nodes[0]) == "learner" and nodes[0] in world.engines():
        effects = _has_role(world, nodes[0], "learner", "voter")  # a repetition for one node only reports
    return Promise(may | {("new-cluster", node) for node in nodes}, effects, asks="yes")


@promises("recover finish")
def _finish(world, command):
    path = Path(command.arguments[0])
    survivors = [one["node_id"] for one in json.loads(path.read_text())["plan"]["survivors"]] if path.exists() else []
    return Promise(*_grown(world, [*survivors, *map(id_of, command.options.get("--add", ()))]), asks="yes")


@promises("recover plan")
def _plan(world, command):
    lost = [int(one.partition("=")[0]) for one in command.options.get("--lost", ())]
    alive = [node for node in lost if world.metrics(node) is not None and command.reaches(world.machines[node])]

    def check():
        if command.code == 0 and alive and not command.events:
            world.fail("two clusters", f"a recovery is planned, although the nodes {alive} run")

    return Promise(check=check)
