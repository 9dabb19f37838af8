"""Draws command lines: every command of the tree, with plausible and implausible arguments.

`DRAWS` has a weight and a function for each command. The function returns the words after the
name, or None if the command makes no sense now. A command without a row here is drawn as the example of
its help, and must change nothing unless `promises` says otherwise.
"""

from __future__ import annotations

import shlex

from raftctl.command_table import COMMANDS
from tests.operator.network import BALANCER, DEAD
from tests.operator.world import CLUSTER, KEYS

NOT_SIMULATED = {
    "cluster apply": "works on machines; it is in the table of failure points",
    **dict.fromkeys(("compact", "defragment", "alarm clear", "snapshot save"), "for etcd only"),
    **dict.fromkeys(
        ("dev up", "dev status", "dev stop", "dev start", "dev down", "lock"), "starts and signals real processes"
    ),
    **dict.fromkeys(
        ("cluster new", "token create", "token revoke", "context export", "context import"), "writes local files"
    ),
    **dict.fromkeys(
        ("cert ca", "cert node", "cert client", "cert renew", "cert show"), "local files; the simulated network has no TLS"
    ),
}
"""With the reason. Their own tests use real processes or files."""

RUNBOOKS = {
    "tidy": ("snapshot", "purge-log"),
    "patch": ("drain", "restart", "undrain"),
}


def write_runbooks(root):
    for name, steps in RUNBOOKS.items():
        extra = {"purge-log": 'upto = "1000000"\n'}
        nodes = "all" if name == "tidy" else "followers"
        text = "".join(f'[[steps]]\ndo = "{step}"\nnodes = "{nodes}"\n{extra.get(step, "")}' for step in steps)
        (root / f"{name}.toml").write_text(f'name = "{name}"\nabout = "A runbook of the site."\n{text}')


def node(world, rng, pool=None):
    """Return a node of the pool; sometimes any member, or no member."""
    chance = rng.random()
    if chance < 0.04:
        return rng.choice((max(world.members, default=0) + 1, 99, 0))
    return rng.choice((pool if chance > 0.12 else None) or world.members or [1])


def maybe(rng, share, *words):
    return list(words) if rng.random() < share else []


def some_nodes(world, rng):
    return rng.choice([[], ["--all"], ["--node", node(world, rng)], ["--node", node(world, rng)]])


def voter(world, rng):
    return node(world, rng, world.voters)


def new_member(world, rng):
    """Return an empty node as it is typed; sometimes a member, or an address where nothing runs."""
    chance = rng.random()
    if chance < 0.04:
        return "12=127.1.0.12:7101,http://127.1.0.12:9101"
    machine = world.machine(rng.choice(world.members or [1])) if chance < 0.1 else world.spare()
    return machine and rng.choice((machine.member, machine.url))


def purge(world, rng):
    ends = [metrics.last_log.index for metrics in world.engines().values()]
    upto = max(1, max(ends, default=1) + rng.choice((-20, -5, -1, 0, 0, 1000)))
    words = ["--upto", upto, *some_nodes(world, rng), *maybe(rng, 0.15, "--strict")]
    chance = rng.random()
    return words + ["--snapshot"] * (chance < 0.2) + ["--no-snapshot"] * (0.2 <= chance < 0.5)


def transfer(world, rng):
    words = [*maybe(rng, 0.7, "--to"), voter(world, rng)]
    chance = rng.random()
    if world.priorities and chance > 0.6:
        return ["--preferred"]
    return words if chance < 0.9 else []


def allow(world, rng):
    return ["--to", node(world, rng), *rng.choice([[], ["--no-allow"], ["--no-allow"], ["--ttl", "1m"]])]


def add(world, rng):
    member = new_member(world, rng) if len(world.members) < 8 and rng.random() < 3 / (1 + len(world.members)) else None
    return member and [member, *maybe(rng, 0.3, "--voter")]


def promote(world, rng):
    learners = sorted(world.membership.learners)
    return [node(world, rng, learners)] if (learners and len(world.voters) < 7) or rng.random() < 0.1 else None


def demote(world, rng):
    return [voter(world, rng)] if len(world.voters) > 3 or rng.random() < 0.3 else None


def remove(world, rng):
    return [node(world, rng)] if len(world.members) > 3 or rng.random() < 0.2 else None


def set_address(world, rng):
    """A node is given the address that it has, or one that does not belong to it."""
    machine = world.machine(rng.choice(world.members or [1]))
    return [rng.choice((machine.member, machine.member.replace(":7101", ":7102")))]


def runtime_config(world, rng):
    name = rng.choice(("enable_elect", "enable_pre_vote", "enable_heartbeat", "enable_tick", "colour"))
    return [f"{name}={rng.choice(('on', 'on', 'off'))}", *maybe(rng, 0.8, "--node", node(world, rng))]


def rejoin(world, rng):
    blank = [one for one in world.voters if (machine := world.machine(one)).node and not machine.node.cluster_id]
    return (
        [node(world, rng, blank), *["--blank"] * (len(world.runs) % 2)]
        if blank or rng.random() < 0.05
        else [voter(world, rng)]
    )


def replace(world, rng):
    member = new_member(world, rng)
    return member and [voter(world, rng), "--with", member]


def open_run(world, rng):
    unfinished = [run for run, first in world.runs.items() if not first.has_ended]
    if unfinished:
        return [rng.choice(unfinished)]
    return any_run(world, rng) if rng.random() < 0.05 else None


def any_run(world, rng):
    return [rng.choice([*world.runs, "no-such-run"])]


def runbook(world, rng):
    return [world.root / f"{rng.choice(list(RUNBOOKS))}.toml"]


def backup(world, rng):
    """Return a backup that was saved; sometimes one that is damaged or missing."""
    if not world.backups:
        return None
    path, chance = rng.choice(list(world.backups)), rng.random()
    if chance < 0.05:
        damaged = world.root / "damaged.raftbackup"
        damaged.write_bytes(path.read_bytes()[:-9])
        return damaged
    return world.root / "missing.raftbackup" if chance < 0.08 else path


def with_backup(more):
    return lambda world, rng: (path := backup(world, rng)) and [path, *more(world, rng)]


def save(world, rng):
    path = world.root / f"{world.new_name('b')}.raftbackup"
    return [path, *rng.choice([[], [], ["--node", node(world, rng)], ["--stale"], ["--compare"]])]


def chosen_keys(world, rng):
    only = [word for _ in range(2) for word in ("--only", rng.choice(KEYS[:3]))]
    chosen = rng.choice([["--all"], ["--prefix", "app/"], ["--prefix", ""], only])
    return [*chosen, *rng.choice([[], [], ["--missing"], ["--delete-newer"], ["--delete-newer"]])]


def onto_member(world, rng):
    """A restore that must be refused: its node belongs to the running cluster."""
    blank = [one for one in world.members if (machine := world.machine(one)).node and not machine.node.cluster_id]
    return ["--member", world.machine(rng.choice(blank or world.members or [1])).url]


def put(world, rng):
    return [rng.choice(KEYS), world.new_name("v"), *rng.choice([[], [], [], ["--if-absent"], ["--if-revision", 3]])]


def delete(world, rng):
    if rng.random() < 0.4:
        return ["--prefix", rng.choice(("app/", "app/", "config/a", ""))]
    return [rng.choice(KEYS), *maybe(rng, 0.1, "--if-revision", 3)]


def nothing(_world, _rng):
    return []


def fixed(*words):
    return lambda _world, _rng: list(words)


DRAWS = {
    "status": (12, nothing),
    "nodes": (2, nothing),
    "member list": (1, nothing),
    "health": (8, lambda world, rng: maybe(rng, 0.1, "--wait")),
    "doctor": (16, lambda world, rng: maybe(rng, 0.7, "--fix", *maybe(rng, 0.7, "--rebuild-interval", 0))),
    "watch": (1, fixed("--for", "0.5s")),
    "top": (1, fixed("--count", 1)),
    "verify digest": (10, lambda world, rng: maybe(rng, 0.1, "--at", 3)),
    "elect": (
        24,
        lambda world, rng: [
            *maybe(rng, 0.5 if world.priorities else 0.9, "--node", voter(world, rng)),
            *maybe(rng, 0.6, rng.choice(("--no-pre-vote", "--force", "--pre-vote"))),
        ],
    ),
    "heartbeat": (8, nothing),
    "snapshot": (36, some_nodes),
    "snapshot list": (2, nothing),
    "purge-log": (44, purge),
    "transfer-leader": (32, transfer),
    "allow-next-revert": (14, allow),
    "init": (2, lambda world, rng: maybe(rng, 0.3, "--abort")),
    "member add": (24, add),
    "member promote": (30, promote),
    "member demote": (12, demote),
    "member remove": (16, remove),
    "member start": (3, lambda world, rng: [node(world, rng)]),
    "member set-address": (3, set_address),
    "finish-upgrade": (0.5, nothing),
    "runtime-config get": (2, nothing),
    "runtime-config set": (10, runtime_config),
    "rejoin-node": (30, rejoin),
    "replace-node": (8, replace),
    "rolling-restart": (7, lambda world, rng: maybe(rng, 0.7, "--only", node(world, rng))),
    "drain": (14, lambda world, rng: [node(world, rng), *maybe(rng, 0.45, "--undo")]),
    "runbook list": (0.5, nothing),
    "runbook show": (0.5, runbook),
    "runbook validate": (0.5, runbook),
    "runbook run": (3, runbook),
    "runs list": (1, nothing),
    "runs show": (1, any_run),
    "runs export": (1, any_run),
    "runs resume": (60, open_run),
    "runs abort": (40, open_run),
    "kv get": (12, lambda world, rng: [rng.choice(KEYS), *maybe(rng, 0.3, "--consistency", rng.choice(("lease", "stale")))]),
    "kv put": (28, put),
    "kv delete": (14, delete),
    "kv list": (3, lambda world, rng: [*maybe(rng, 0.5, "app/"), *maybe(rng, 0.3, "--count")]),
    "kv usage": (1, lambda world, rng: maybe(rng, 0.5, "app/")),
    "kv watch": (1, fixed("--prefix", "app/", "--for", "0.5s")),
    "backup save": (12, save),
    "backup verify": (2, with_backup(lambda world, rng: maybe(rng, 0.5, "--record"))),
    "backup list": (1, with_backup(nothing)),
    "backup get": (1, with_backup(fixed(KEYS[0]))),
    "backup status": (2, fixed("--max-age", "1h")),
    "backup restore-keys": (24, with_backup(chosen_keys)),
    "backup restore": (3, with_backup(onto_member)),
    "context list": (0.5, nothing),
    "context show": (0.5, nothing),
    "context use": (0.5, fixed(CLUSTER)),
    "context add": (0.5, fixed("second", "-e", f"http://{DEAD}")),
    "context remove": (0.5, fixed("second")),
    "context refresh": (3, nothing),
    "config path": (0.2, nothing),
    "config view": (0.2, nothing),
    "token list": (0.5, fixed("-c", CLUSTER)),
    "history": (1, nothing),
    "support-bundle": (0.3, lambda world, _rng: [world.root / f"{world.new_name('bundle')}.tar.gz"]),
    "retired list": (1, nothing),
    "retired remove": (4, lambda world, rng: maybe(rng, 0.5, "--node", node(world, rng))),
    "kv export": (3, lambda world, rng: [*maybe(rng, 0.5, "app/"), "--to", world.root / f"{world.new_name('e')}.jsonl"]),
    "kv import": (
        8,
        lambda world, rng: [rng.choice(list(world.exports)), *maybe(rng, 0.3, "--missing")] if world.exports else None,
    ),
    "completion": (0.2, fixed("bash")),
    "version": (0.2, nothing),
    "help": (0.2, fixed("status")),
}
TRIGGERS = ("elect", "heartbeat", "snapshot", "purge-log", "transfer-leader", "allow-next-revert")
EXPLAINED = tuple(path for path, row in COMMANDS.items() if row.explains and not path.startswith(("explain ", "trigger ")))
IN_PROCEDURES = ("recover plan", "recover finish")
"""These need stopped nodes and files, which `procedures` prepares."""
_PLACED = {*DRAWS, *IN_PROCEDURES, *NOT_SIMULATED}
DRAWS |= {
    path: (0.5, fixed(*shlex.split(row.example)))
    for path, row in COMMANDS.items()
    if row.function and path not in _PLACED and not path.startswith(("explain ", "trigger "))
}
DRAWS |= {f"trigger {name}": (DRAWS[name][0] / 4, DRAWS[name][1]) for name in TRIGGERS}
DRAWS |= {f"explain {name}": (0.7, DRAWS[name][1]) for name in EXPLAINED}

_LOCAL = ("context", "config", "token", "completion", "version", "help")
_SLOW = (
    "rejoin-node",
    "replace-node",
    "rolling-restart",
    "runbook run",
    "runs resume",
    "runs abort",
    "backup restore",
    "doctor --fix",
)


def draw_line(world, rng, names=None):
    """Return a command with its own arguments."""
    names = names or list(DRAWS)
    weights = [DRAWS[name][0] for name in names]
    for _ in range(100):
        (name,) = rng.choices(names, weights)
        if (words := DRAWS[name][1](world, rng)) is not None:
            return [*name.split(), *map(str, words)]
    return ["status"]


def draw_manner(world, rng, line):
    """Return a line with common options, and how it is run."""
    words, manner = list(line), {}
    if line[0] in _LOCAL and line[:2] != ["context", "refresh"]:
        return words, manner
    confirmation = rng.choices(("all", "terminal", "declined", "yes", "none", "dry", "other"), (50, 26, 4, 7, 2, 8, 2))[0]
    known = world.desks[0].state / "known-clusters.json"
    is_bound = known.exists() and world.cluster_id in known.read_text()  # else --confirm chooses the context's cluster
    words += {
        "all": ["--yes", "--confirm", CLUSTER],
        "yes": ["--yes"],
        "dry": ["--dry-run", *maybe(rng, 0.5, "--yes", "--confirm", CLUSTER)],
        "other": ["--yes", "--confirm", "billing" if is_bound else "payroll"],
    }.get(confirmation, [])
    manner["answer"] = {"terminal": "yes", "declined": "no"}.get(confirmation)
    words += rng.choice([[], [], ["-o", "json"], ["-o", "json"], ["-o", rng.choice(("wide", "name", "jsonl"))]])
    if line[0] != "watch" and rng.random() < 0.95:
        words += ["--timeout", "15s" if " ".join(line).startswith(_SLOW) else rng.choice(("3s", "5s"))]
    if line[0] in {"rejoin-node", "replace-node", "drain"}:
        words += maybe(rng, 0.15, "--override", rng.choice(("others-healthy", "others-healthy", "one-leader")))
    way = rng.random()
    if way < 0.06 and world.has_tokens:
        words += ["--token-file", str(world.root / f"{rng.choice(('wrong', 'monitor', 'read', 'operate'))}.token")]
    elif 0.06 <= way < 0.2 and line[0] != "context":
        one = world.machine(rng.choice(world.members or [1])).url
        urls = [[one], [one], [f"http://{BALANCER}"], [f"http://{BALANCER}"], [f"http://{DEAD}", one], [f"http://{DEAD}"]]
        if world.foreign is not None and confirmation == "all":
            urls += [[world.foreign.url], [world.foreign.url, one]]
        chosen = rng.choice(urls)
        words += [word for url in chosen for word in ("-e", url)]
        words += maybe(rng, 0.9 * world.has_tokens, "--token-file", str(world.root / "admin.token"))
        manner["reaches_only_balancer"] = BALANCER in chosen[0] and rng.random() < 0.7
    elif way > 1 - world.hidden_share and world.way == "balancer":
        manner["reaches_only_balancer"] = True
    return words, manner


def is_long(line):
    """Return whether a command has many steps."""
    return " ".join(line).startswith((*_SLOW, "drain", "recover finish"))
