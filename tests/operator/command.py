"""One command of an operator: its words, the faults that it meets, and what it made the nodes do."""

from __future__ import annotations

import base64
import functools
import json
import shlex
from pathlib import Path
from urllib.parse import parse_qsl

from raftctl.command_table import COMMANDS
from tests.operator.kernel import kernel
from tests.operator.network import network
from tests.operator.promises import ANY, promise_of
from tests.operator.terminal import TREE, Terminal
from tests.operator.world import CLUSTER

_SAME_AS = {"member list": "nodes"}
_PREPARING = (
    "/v1/digest/prepare",
    "/v1/node/early-copy",
    "/v1/node/discard-early-copy",
    "/v1/node/early-copy-source",
    "/v1/node/drop-cache",
)
_HARMLESS = ("/v1/barrier", "/v1/backup", "/v1/trigger/heartbeat", "/v1/kv/raftctl/", *_PREPARING)
"""Requests that leave nothing but raftctl's own records."""


@functools.cache
def _flags_of(name):
    command = functools.reduce(lambda group, word: group.commands[word], name.split(), TREE)
    return {word for one in command.params if getattr(one, "is_flag", False) for word in (*one.opts, *one.secondary_opts)}


class Command(Terminal):
    """
    Args:
        answer: What the operator types at a question: "yes", "no", or None without a terminal.
        events: By moment, what happens then. A moment is ("request", N), ("change", N) before the
            N-th request that is no GET, ("after", N), or ("prompt", 1).

    Attributes:
        changes: What the nodes have done at its request, each a kind and a node or a key.
        origin: The command that began its run.
        dead: The members whose engines have not run since its start.
        is_quiet: The cluster was calm at its start, and no event is planned.
        is_outdated: The members have changed while its question was open.
    """

    def __init__(self, world, desk, words, *, answer=None, events=None, reaches_only_balancer=False):
        super().__init__(desk, ["raftctl", *words], is_interactive=answer is not None)
        self.world, self.answer, self.events = world, answer, dict(events or {})
        self.reaches_only_balancer = reaches_only_balancer
        self.origin, self.changes, self.helpers, self.seen = self, [], [], set()
        self.was_asked = self.is_bound = self.has_ended = self.is_overtaken = self.has_sent_change = False
        self.typed, self.is_outdated, self.met_writes_at_question = "", False, False
        self._requests = self._changes = self._happened = self.everyday_events = 0
        self._is_after_change = False
        self._parse(words)
        self.began_at, self._first_change_at = kernel.now, None
        self.was_calm = not world.running and world.is_calm
        self.met_open_run = (
            not self.was_calm or world.has_open_run or not all(first.has_ended for first in world.runs.values())
        )
        self.dead = set(world.members) - world.engines().keys()
        self.is_quiet = self.was_calm and not events
        self._disturbances = world.disturbances
        self._began_alone = not world.running
        self.promise = promise_of(world, self)

    def _parse(self, words):
        count = max((count for count in (1, 2, 3) if " ".join(words[:count]) in COMMANDS), default=0)
        self.path = " ".join(words[:count])
        self.name = _SAME_AS.get(self.path, self.path.removeprefix("trigger "))
        self.arguments, self.options, rest, flags = [], {}, iter(words[count:]), _flags_of(self.path)
        for word in rest:
            if word.startswith("-"):
                self.options.setdefault(word, []).append(True if word in flags else next(rest, ""))
            else:
                self.arguments.append(word)
        self.named = [int(word) for word in (*self.arguments, *self.options.get("--node", ())) if word.isdecimal()]
        self.node = self.named[0] if self.named else ANY
        self.is_dry = self.has("--dry-run") or self.name.startswith("explain")

    def has(self, option):
        return option in self.options

    def option(self, name):
        return self.options.get(name, [None])[-1]

    def number(self, name):
        return int(text) if (text := self.option(name) or "").isdecimal() else 0

    def __str__(self):
        return shlex.join(self.words).replace(f"{self.world.root}/", "")

    @property
    def nodes(self):
        """The nodes that it may change."""
        return {subject for _kind, subject in self.promise.may}

    @functools.cached_property
    def document(self):
        """Its result with `-o json`, if it has ended with one."""
        return json.loads(self.out.text) if self.option("-o") == "json" and self.out.text else None

    @property
    def is_undisturbed(self):
        return self.was_calm and self.world.disturbances == self._disturbances

    @property
    def is_alone(self):
        """Whether no event and no other command has met it. The cluster may be in trouble."""
        return self._began_alone and self.world.disturbances == self._disturbances

    @property
    def met_only_everyday_events(self):
        """Whether nothing has happened beside it but writes and changes of the leader."""
        is_all = self.world.disturbances == self._disturbances + 2 * self.everyday_events
        return self.was_calm and is_all and self._happened == self.everyday_events

    @property
    def met_only_writes_at_question(self):
        return self.met_writes_at_question and self.met_only_everyday_events and self._happened == 1

    @property
    def has_clear_way(self):
        """Whether it reaches the cluster with all rights, and is not told to do what cannot be done."""
        is_astray = self.reaches_only_balancer or any(map(self.has, ("-e", "-c", "--token-file", "--override")))
        return not is_astray and self.option("--confirm") in {None, CLUSTER} and self.world.has_context(self.desk)

    @property
    def asks_foreign(self):
        """Whether, of the endpoints that it was given, perhaps only one of the other cluster answers."""
        urls = self.options.get("-e", [])
        is_named = self.world.foreign is not None and self.world.foreign.url in urls
        return is_named and (len(urls) == 1 or not self.is_quiet)

    @property
    def confirmation(self):
        """What the operator has confirmed: "", "yes" or "name"."""
        if self.typed == CLUSTER or (self.has("--yes") and self.option("--confirm") == CLUSTER):
            return "name"
        return "yes" if self.has("--yes") or self.typed == "y" else ""

    def reaches(self, machine):
        return not network.is_cut(self.host, machine.host)

    def begin(self):
        self.world.note(f"{self.desk.name}$ {self}{'  (only the balancer is reachable)' * self.reaches_only_balancer}")
        if self.world.running:
            self.world.disturbances += 1
        self.world.running.append(self)
        for key, value in ({} if self.is_dry else self.promise.writes).items():
            self.world.ledger.offer(key, value, self)
        self.look()
        return super().begin()

    def look(self):
        """Remember the effects that hold now, as a fault may take them away before the end."""
        self.dead -= self.world.engines().keys() if self.dead else set()
        self.promise.may.update(change for change, holds in self.promise.may_after.items() if holds())
        if not self.is_quiet and self.code is None:
            self.seen |= {text for text, holds in self.promise.effects.items() if text not in self.seen and holds()}

    # -- events ------------------------------------------------------------------------------------

    def _happen(self, moment):
        """Let the event of this moment happen; return the fate of the request, if that is the event."""
        event = self.events.get(moment)
        if event is None or self.code is not None:
            return None
        self.events[moment] = None
        self.look()
        self.world.disturbances += 1
        self._happened += 1
        fates = []
        helper = self.world.chance.spawn(lambda: fates.append(event(self, f"at {moment[0]} {moment[1]}")))
        self.helpers.append(helper)
        helper.join()
        self.has_acted()
        return fates[0] if fates else None

    def before_request(self, method):
        self._requests += 1
        fate = self._happen(("request", self._requests)) if self.events else None
        if self._is_after_change:
            self._is_after_change = False
            fate = self._happen(("after", self._changes)) or fate
        if method != "GET":
            self._changes += 1
            self.is_bound = self.promise.binds
            self.has_acted()
            fate = self._happen(("change", self._changes)) or fate
            self._is_after_change = True
        return fate

    def readline(self):
        self.was_asked, self.is_bound = True, self.promise.binds
        wants_name = "name of the cluster" in self.err.text.rpartition("\n")[2]
        self._happen(("prompt", 1))
        self.typed = (CLUSTER if wants_name else "y") if self.answer == "yes" else "n"
        self.world.note(f"  the operator answers {self.typed}")
        return self.typed + "\n"

    # -- what the nodes do -------------------------------------------------------------------------

    def arrived(self, exchange):
        if exchange.method == "GET":
            return
        self.has_sent_change = True
        self._first_change_at = self._first_change_at or kernel.now
        run = dict(exchange.scope["headers"]).get(b"x-raft-run")
        if run is not None:
            self.world.runs.setdefault(run.decode(), self.origin)
        exchange.changes = [] if exchange.path.startswith(_HARMLESS) else _changes_of(exchange)
        exchange.cluster_id = exchange.machine.node.cluster_id if exchange.machine.node is not None else ""
        self._judge_quorum(exchange)

    def _judge_quorum(self, exchange):
        """Fail a request that takes the quorum away. Only faults count that raftctl could know of."""
        world, machine = self.world, exchange.machine
        self.look()
        useless = self.dead | (world.hanging(self._first_change_at) if world.leader() else set())
        if not useless or network.cuts:
            return
        voters, metrics = set(world.voters), machine.metrics
        if metrics is None or not _is_majority(voters - useless, voters):
            return
        changes, is_overridden = exchange.changes, self.has("--override") or self.origin.has("--override")
        if ("stop-raft", machine.id) in changes and world.membership.is_member(metrics.me) and metrics.recovery is None:
            is_planned = len(voters) < 3 or (len(voters) % 2 == 0 and (is_overridden or self.met_open_run))
            if not is_planned and not _is_majority(voters - useless - {machine.id}, voters):
                world.fail("quorum", f"{self} stops node {machine.id} while the nodes {sorted(useless)} store nothing")
        leaving = {node for kind, node in changes if kind in {"unvote", "remove"}}
        after = voters - leaving | {node for kind, node in changes if kind == "vote"}
        if after and not is_overridden and not _is_majority(after - self.dead, after):
            world.fail("quorum", f"{self} asks for the voters {sorted(after)} while the nodes {sorted(self.dead)} are down")

    def answered(self, exchange, status, body):
        if exchange.changes and (status < 300 or status == 504):
            reply = json.loads(body) if body.startswith(b"{") else {}
            if reply.get("changed", reply.get("deleted", True)):
                self._took(exchange, is_sure=status < 300)
        for command in self.world.running:
            command.look()

    def _took(self, exchange, *, is_sure):
        world, machine, may = self.world, exchange.machine, self.promise.may
        if machine.cluster != CLUSTER:
            world.fail("wrong cluster", f"{self} has changed cluster {machine.cluster}: {exchange.changes}")
        if world.is_traced:
            world.note(f"  node {machine.id} does {exchange.changes}")
        for kind, subject in exchange.changes:
            is_drain = kind == "runtime-config" and json.loads(exchange.body) == {"enable_elect": False}
            if (kind, subject) not in may and (kind, ANY) not in may and not (is_drain and ("drain", subject) in may):
                world.fail("beyond the plan", f"{self} has caused {kind} of {subject}")
            if not is_sure:
                continue
            self._judge_copies(kind, subject)
            self.changes.append((kind, subject))
            for first in world.runs.values():
                first.is_overtaken |= first is not self.origin
            if kind in {"stop-raft", "start-raft"}:
                machine.stopped_by = self.origin if kind == "stop-raft" else None
            elif kind == "wipe":
                machine.wiped_by = self.origin
                machine.wipes += 1
            elif kind == "restore":
                machine.wiped_by = None
            elif kind in {"init", "new-cluster"} and machine.node is not None:
                self._began_cluster(machine, exchange.cluster_id)

    def _judge_copies(self, kind, node):
        """Fail a wipe while no other member has intact data, and the removal of the last member that has."""
        world = self.world
        gives_up_data = kind in {"wipe", "retire"} or (kind == "remove" and world.machine(node).has_intact_copy)
        if gives_up_data and not world.intact_copies() - {node}:
            world.fail("last copy", f"{self} has caused {kind} of {node}, although no other member has intact data")

    def _began_cluster(self, machine, before):
        world = self.world
        if machine.node.cluster_id in {"", before, world.cluster_id}:
            return
        if world.engines() and machine.id in world.members:
            world.fail("two clusters", f"{self} has begun a cluster on node {machine.id}, a member of a running one")
        world.adopt(machine.node.cluster_id)
        world.ledger.reset(world.backups[Path(self.arguments[0])] if self.name == "backup restore" else {})


def _is_majority(nodes, voters):
    return 2 * len(nodes) > len(voters)


def _changes_of(exchange):
    """Return what a request asks for, by the state of the node that it has reached."""
    path, machine = exchange.path.removeprefix("/v1/"), exchange.machine
    if path.startswith("kv/"):
        return [("kv", path.removeprefix("kv/"))]
    body = json.loads(exchange.body or b"{}")
    kind = path.rpartition("/")[2]
    if path == "kv" and exchange.method == "DELETE":
        prefix = dict(parse_qsl(exchange.scope["query_string"].decode())).get("prefix", "")
        return [("kv", key) for key in exchange.sender.world.keys if key.startswith(prefix)]
    if path == "kv":
        keys = [one.get("key") or base64.b64decode(one["key_base64"]).decode() for one in body["ops"]]
        return [("kv", key) for key in keys if not key.startswith("raftctl/")]
    if kind == "purge-log" and machine.metrics is not None and body["upto"] <= machine.metrics.purged.index:
        return [("delete-spare-files", machine.id)]
    if path == "membership/voters":
        metrics = machine.metrics
        now = set(metrics.membership.membership.configs[-1]) if metrics and metrics.membership.membership.configs else set()
        leaves = "unvote" if body.get("retain") else "remove"
        wanted = set(body["voters"])
        return [*(("vote", node) for node in sorted(wanted - now)), *((leaves, node) for node in sorted(now - wanted))]
    if path.startswith("membership/") and kind != "finish-upgrade":
        return [("remove", int(kind)) if kind.isdecimal() else ("add" if kind == "learners" else "address", body["id"])]
    return [(kind, body.get("to", machine.id))]
