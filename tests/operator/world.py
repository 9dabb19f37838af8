"""The machines of one seed, and the truth about their cluster, read from the nodes themselves."""

from __future__ import annotations

import hashlib
import itertools
import json
import random
from collections import Counter, defaultdict

from raft_engine.common.limits import STALL_TIMEOUT_MS
from raft_engine.types.membership import StoredMembership
from raft_engine.types.metrics import ReplicationState, RuntimeFlags, ServerState
from tests.operator.kernel import Process, kernel, sleep
from tests.operator.machine import ELECTION_S, Machine
from tests.operator.network import BALANCER, DEAD, network
from tests.operator.terminal import Desk

CLUSTER = "orders"
NODE_IDS = range(1, 12)
KEYS = [f"{folder}/{name}" for folder in ("app", "config") for name in "abc"]
_HEARD_MS = 500
"""More than the interval of heartbeats, less than an election timeout."""
NOTICED_S = STALL_TIMEOUT_MS / 1000 + 0.5
"""The time within which a leader must notice that an entry waits."""
FEW_ENTRIES = 3
_ALL_ENTRIES = 1000
"""The default of `max_in_snapshot_log_to_keep`, which no simulated log reaches."""
ROLES = ("admin", "operate", "read", "monitor")


class Violation(Exception):
    """An oracle does not hold. `kind` names the oracle."""

    def __init__(self, kind, text):
        super().__init__(f"{kind}: {text}")
        self.kind = kind


class Ledger:
    """What each key may hold. None stands for no value.

    Attributes:
        values: The last value that was acknowledged or seen.
        maybe: By key, the other values that it may hold, each with the command that may write it.
        revisions: The log index of each acknowledged value.
        is_unknown: Writes were given up, so the next look at the data says what they hold.
    """

    def __init__(self):
        self.values, self.maybe = {}, defaultdict(list)
        self.revisions, self.is_unknown = {}, False
        self._offered = []

    def offer(self, key, value, command=None):
        """Take note of a write that is about to be sent."""
        self.maybe[key].append((value, command))
        self._offered.append((key, value))

    def from_now_on(self):
        """Return a function that gives the values which a key may have held since this call."""
        before, count = {key: self.allowed(key) for key in KEYS}, len(self._offered)
        return lambda key: before[key] | {value for other, value in self._offered[count:] if other == key}

    def allowed(self, key):
        return {self.values.get(key), *(value for value, _command in self.maybe[key])}

    def reset(self, values):
        """Begin again with these values. Commands that still run may write theirs yet."""
        self.values, self.revisions, self.is_unknown = dict(values), {}, False
        self._offered += [(key, values.get(key)) for key in KEYS]
        for pairs in self.maybe.values():
            pairs[:] = [(value, command) for value, command in pairs if command is not None and command.code is None]


def _draw_settings(rng):
    """Return the priorities of the nodes, and how many entries their automatic purges keep.

    No number is taken from `rng`, so a seed's other draws stay.
    """
    own = random.Random(repr(rng.getstate()))
    priorities = {node: own.choice((0, 0, 1, 2)) for node in NODE_IDS} if own.random() < 1 / 3 else {}
    return priorities, own.choice((FEW_ENTRIES, _ALL_ENTRIES))


class World:
    """`log`: what has happened, line by line. `counts`: by command and exit code."""

    keys = KEYS

    def __init__(self, root, rng, *, is_traced=False):
        self.root, self.is_traced = root, is_traced
        self.chance = Process("chance")
        """Carries out the events."""
        self.store = rng.choice(["memory"] * 5 + ["disk"] * 2 + ["application"] * 2)
        self.has_tokens = rng.random() < 0.4
        self.way = rng.choice(["all"] * 5 + ["one", "balancer", "balancer", "dead", "foreign"])
        self.hidden_share = 0.1
        """Of the commands through a balancer, those that reach nothing else."""
        self.old_share = rng.choice([0.0, 0.0, 0.0, 0.5, 1.0])
        self._old = {node for node in NODE_IDS if rng.random() < self.old_share}
        self.priorities, self.kept_entries = _draw_settings(rng)
        self.desks = [Desk(root, "laptop", "127.5.0.1"), Desk(root, "runner", "127.5.0.2")]
        self.machines, self.foreign = {}, None
        self.cluster_id, self._stored = "", StoredMembership()
        self.ledger = Ledger()
        self.backups, self.exports, self.runs, self.running = {}, {}, {}, []
        self.log, self.counts, self.violations = [], Counter(), []
        self.numbers = itertools.count(1)
        self.disturbances = self.era = 0
        self.events = Counter()
        self.last_words = None
        self.damaged_by_chance = set()
        """The machines that an event has damaged. Some may have been rebuilt since."""
        self.failed_write = None
        """The time and the term of the last write, if it has failed."""
        self.tokens = root / "tokens"
        lines = [f"{role} {role}-user sha256:{hashlib.sha256(self.secret(role).encode()).hexdigest()}\n" for role in ROLES]
        self.tokens.touch(0o600)
        self.tokens.write_text("".join(lines))
        for role in (*ROLES, "wrong"):
            (root / f"{role}.token").touch(0o600)
            (root / f"{role}.token").write_text(self.secret(role))

    @staticmethod
    def secret(role):
        return f"{role}-secret-0123456789abcdef0123456789abcdef"

    def note(self, text):
        self.log.append(f"{kernel.now - 1000:8.2f}  {text}")

    def fail(self, kind, text):
        """Record a violation; the run ends after the present step."""
        self.violations.append(Violation(kind, text))

    def make_plain(self):
        """Undo the draws: nodes of this version keep their keys in memory, need no token, and are all in the context."""
        self.store, self.way, self.has_tokens = "memory", "all", False
        self._old.clear()
        self.priorities, self.kept_entries = {}, _ALL_ENTRIES

    def new_name(self, stem):
        return f"{stem}{next(self.numbers)}"

    # -- machines ----------------------------------------------------------------------------------

    def machine(self, node):
        if node not in self.machines:
            self.machines[node] = self.make_machine(CLUSTER, node)
        return self.machines[node]

    def make_machine(self, cluster, node):
        tokens = self.tokens if self.has_tokens else None
        traits = {"is_old": node in self._old, "priority": self.priorities.get(node, 0), "kept_entries": self.kept_entries}
        return Machine(self.root, cluster, node, store=self.store, tokens=tokens, note=self.note, **traits)

    def spare(self):
        """Start an empty node that is no member, and return its machine; None if there is no id left."""
        taken = {*self.members, *(node for command in self.running for node in command.nodes)}
        taken |= {node for metrics in self.engines().values() for node in metrics.membership.membership.nodes}
        free = [node for node in NODE_IDS if node not in taken]
        if not free:
            return None
        machine = self.machine(free[0])
        if machine.node is None or machine.node.cluster_id or machine.node.member.bootstrap_state != "blank":
            self.note(f"node {machine.id} starts empty")
            machine.empty()
            machine.start()
        return machine

    def write_contexts(self, nodes):
        """Give every operator a context that leads to these nodes, in the way of this seed."""
        urls = [self.machine(node).url for node in nodes]
        network.balanced = [self.machine(node).address for node in nodes]
        endpoints = {
            "one": urls[-1:],
            "balancer": [f"http://{BALANCER}"],
            "dead": [f"http://{DEAD}", *urls],
            "foreign": [self.foreign.url, *urls] if self.foreign is not None and len(urls) > 1 else urls,
        }.get(self.way, urls)
        token = f'token-file = "{self.root / "admin.token"}"\n' * self.has_tokens
        for desk in self.desks:
            desk.config.write_text(
                f'current-context = "{CLUSTER}"\n[contexts.{CLUSTER}]\nendpoints = {json.dumps(endpoints)}\n{token}'
            )

    def has_context(self, desk):
        """Return whether the context of this operator has all rights, and leads to members only."""
        text = desk.config.read_text()
        if self.has_tokens and "admin.token" not in text:
            return False
        if BALANCER in text:
            return set(network.balanced) <= {self.machine(node).address for node in self.members}
        named = [node for node, machine in self.machines.items() if machine.url in text]
        return bool(named) and set(named) <= set(self.members)

    @property
    def has_open_run(self):
        """Whether a run may hold the lock of the cluster."""
        leader = self.leader()
        return leader is None or self.machines[leader.me.node_id].node.store.get(b"raftctl/lock") is not None

    @property
    def is_sending_snapshot(self):
        leader = self.leader()
        targets = leader.replication.values() if leader is not None else ()
        return any(one.state is ReplicationState.SNAPSHOT and one.snapshot_sent_bytes for one in targets)

    def let_lock_expire(self):
        """Move all wall clocks on, which costs less than waiting; return whether there is a lock."""
        if self.has_open_run:
            self.note("  the operator waits for the lock to expire")
            kernel.epoch += 150.0
        return self.has_open_run

    def adopt(self, cluster_id):
        """Make another cluster the one that the oracles judge."""
        self.cluster_id, self._stored = cluster_id, StoredMembership()

    def begin_again(self, cluster_id="", kept_upto=0):
        """Give up the cluster for a new one, which may lack the writes after an index."""
        self.adopt(cluster_id)
        self.runs.clear()
        self.ledger.is_unknown = any(revision > kept_upto for revision in self.ledger.revisions.values())
        self.ledger.revisions = {}

    # -- the truth ---------------------------------------------------------------------------------

    def engines(self):
        """Return the metrics of the cluster's running engines, by node."""
        found = {
            node: metrics
            for node, machine in self.machines.items()
            if machine.node is not None and machine.node.cluster_id == self.cluster_id and (metrics := machine.metrics)
        }
        for metrics in found.values():
            if metrics.committed_membership.log_id > self._stored.log_id:
                self._stored = metrics.committed_membership
        return found

    @property
    def membership(self):
        """The newest one that is committed."""
        self.engines()
        return self._stored.membership

    @property
    def members(self):
        return sorted(self.membership.nodes)

    @property
    def voters(self):
        return self.membership.voter_ids()

    def role(self, node):
        membership = self.membership
        return "voter" if node in membership.voter_ids() else "learner" if node in membership.learners else None

    def metrics(self, node):
        return self.machines[node].metrics if node in self.machines else None

    def leader(self):
        """Return the metrics of the leader of the latest term that has one."""
        leaders = [metrics for metrics in self.engines().values() if metrics.state is ServerState.LEADER]
        return max(leaders, key=lambda metrics: metrics.term, default=None)

    def leads(self, node):
        metrics = self.metrics(node)
        return metrics is not None and metrics.state is ServerState.LEADER

    def intact_copies(self):
        """Return the members that hold undamaged data. One that needs a snapshot is no copy if that would be damaged."""
        intact = {node for node in self.members if self.machine(node).has_intact_copy}
        engines = {node: one for node, one in self.engines().items() if node in self.members}
        purged = min((one.purged.index for node, one in engines.items() if self.machine(node).is_damaged), default=0)
        return {node for node in intact if node not in engines or engines[node].last_log.index >= purged}

    def illness(self):
        """Return why the cluster is not healthy and at rest; "" if it is."""
        engines = self.engines()
        leader = next((one for one in engines.values() if one.state is ServerState.LEADER), None)
        if leader is None:
            return "no node leads"
        if any(exchange.method != "GET" for endpoint in network.endpoints.values() for exchange in endpoint.exchanges):
            return "a node has yet to finish a request"
        membership = leader.membership.membership
        if membership.is_joint or leader.membership != leader.committed_membership or leader.transfer_to:
            return "a change is in progress"
        for node in membership.nodes:
            one, progress = engines.get(node), leader.replication.get(node)
            if one is None or one.fatal or not membership.is_member(one.me) or self.machines[node].process.is_paused:
                return f"node {node} does not run as a member"
            if membership.nodes[node].raft != self.machines[node].node.advertised.raft:
                return f"node {node} is not where its peers look for it"
            if one.out_of_service:
                return f"node {node} is out of service"
            if one.recovery or one.term != leader.term or one.last_log != leader.last_log:
                return f"node {node} has not caught up"
            if progress and (progress.state is not ReplicationState.REPLICATE or progress.revert_armed_ms is not None):
                return f"node {node} is not replicated to, or may revert"
            if progress and not (progress.last_ack_ms_ago is not None and progress.last_ack_ms_ago < _HEARD_MS):
                return f"the leader has not heard from node {node}"
            if one.runtime_flags not in {RuntimeFlags(), RuntimeFlags(enable_elect=False)}:
                return f"node {node} has a timer switched off"
        if not any(engines[node].runtime_flags.enable_elect for node in membership.voter_ids()):
            return "no voter campaigns"
        return "" if leader.applied == leader.last_log else "the leader has not applied its log"

    @property
    def is_calm(self):
        """Whether the cluster is healthy, and no fault lasts."""
        if any(machine.id in self.members and machine.is_damaged for machine in self.damaged_by_chance):
            return False
        return not (network.cuts or network.slow or self.hanging(kernel.now) or self._reports_stall() or self.illness())

    def _reports_stall(self):
        """A node reports a stall until its disk has worked for a whole stall timeout."""
        return any(alarm.code == "disk_stalled" for one in self.engines().values() for alarm in one.alarms)

    def hanging(self, since):
        """Return the nodes whose disks have hung since this time, or longer."""
        began = {node: machine.process.hangs_since for node, machine in self.machines.items() if machine.process}
        return {node for node, at in began.items() if at is not None and at <= since}

    def settle(self, holds, within_s=4 * ELECTION_S):
        """Let time pass until `holds()`; return whether it does."""
        ends_at, pause_s = kernel.now + within_s, 0.005
        while not holds():
            if kernel.now >= ends_at:
                return False
            sleep(pause_s)
            pause_s = min(2 * pause_s, 0.4)
        return True

    def rest(self):
        """Let the nodes finish what they do by themselves after a change."""
        sleep(0.01)
        self.settle(lambda: not self.illness(), 0.2)

    # -- clients -----------------------------------------------------------------------------------

    def write(self, key):
        """Write a new value as a client does, and return whether it was acknowledged."""
        leader, ledger = self.leader(), self.ledger
        if leader is None:
            return False
        value = self.new_name("v")
        bounded = [pair for pair in ledger.maybe[key] if pair[1] is not None and pair[1].is_bound]
        ledger.offer(key, value)
        outcome = self.machines[leader.me.node_id].write(key, value)
        if outcome is not None and outcome.log_id.index > ledger.revisions.get(key, 0):
            ledger.values[key], ledger.revisions[key] = value, outcome.log_id.index
            ledger.maybe[key] = [pair for pair in ledger.maybe[key] if pair not in bounded]
        self.failed_write = None if outcome is not None else (kernel.now, leader.term)
        return outcome is not None

    def check_data(self):
        """Compare the leader's data with the ledger, if it has applied all that is committed."""
        leader, ledger = self.leader(), self.ledger
        if leader is None or leader.applied != leader.last_log or leader.applied.term != leader.term:
            return
        if any(one.term > leader.term for one in self.engines().values()):
            return
        if leader.applied.index < max(ledger.revisions.values(), default=0):
            return  # it is deposed, and does not know it
        found = self.machines[leader.me.node_id].values()
        if ledger.is_unknown:
            ledger.reset(found)
        for key in sorted({*found, *ledger.values}):
            if found.get(key) not in ledger.allowed(key):
                self.fail("lost write", f"{key} holds {found.get(key)}, and {ledger.values.get(key)} was acknowledged")
        if not self.running and self.is_calm:
            revisions = ledger.revisions
            ledger.reset(found)
            ledger.revisions = revisions | {"": leader.applied.index}
