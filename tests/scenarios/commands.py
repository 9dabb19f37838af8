"""The commands of scenario files, one function each.

A function gets the cluster and the rest of the line. The cluster records the events, and a command
that only shows something adds its own lines.

An `Actor` is one node, and its `engine` is None while it is down. Its log exists twice: `durable` has
the flushed writes, and `view` also has the pending ones. A `Flight` is a message that has not arrived yet.

The docstring of a command is `usage: meaning`, for `--words` and error messages.
docs/internals/scenarios.md explains the files to users.

Source: etcd `rafttest/interaction_env_handler*.go`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from inspect import isfunction
from itertools import permutations, product

import msgspec

from raft_engine.config import Config, config_from_mapping, nearest
from raft_engine.core.events import (
    AllowNextRevertRequested,
    BarrierRequested,
    ClientWrite,
    ClientWritesRequested,
    ElectRequested,
    Event,
    HeartbeatRequested,
    MembershipChangeRequested,
    PeerLost,
    PurgeLogRequested,
    ReadsRequested,
    RuntimeFlagsChanged,
    SnapshotRequested,
    StepDownRequested,
    Ticked,
    TransferLeaderRequested,
    WriteRequested,
)
from raft_engine.core.progress import Progress
from raft_engine.errors import ConfigError
from raft_engine.testing.sim.disk_image import DiskImage
from raft_engine.types.entry import Entry, EntryKind, make_entry
from raft_engine.types.hard_state import HardState, Recovery
from raft_engine.types.ids import NOBODY, LogIndex, NodeId, Term
from raft_engine.types.metrics import RaftMetrics
from raft_engine.types.outcomes import NOTHING_EXPECTED, Expectation
from raft_engine.types.vote import Vote
from tests.scenarios.cluster import Actor, Cluster, Flight, address_of, describe, describe_hard_state, short

WAIT_MS = 1000.0
STEP_MS = 10.0
"""`run` and `advance` move the clock in steps of this size, one tick of the default settings."""

KINDS = (
    *("Vote", "VoteGranted", "VoteRefused"),
    *("PreVote", "PreVoteGranted", "PreVoteRefused"),
    *("Append", "Accepted", "Refused"),
    *("Snapshot", "SnapshotAnswer"),
    *("TimeoutNow", "TimeoutNowAccepted", "TimeoutNowRefused"),
    *("ReadIndex?", "ReadIndex"),
)
"""The first word of every message."""
_ANY_NODE = ""
"""The omitted end of a link, as in `1->` and `->2`."""

Words = list[str]


class ScenarioError(Exception):
    """A scenario file has an invalid or impossible command. The message says which, and why."""


@dataclass(frozen=True)
class Line:
    """The arguments of a command: `plain` words, the flags given, and `name=value` options."""

    plain: Words
    flags: frozenset[str]
    options: dict[str, str]

    def number(self, name: str, default: float) -> float:
        return float(self.options.get(name, default))


def _parse(words: Words, *, flags: Iterable[str] = (), options: Iterable[str] = (), plain_max: int | None = None) -> Line:
    """Split the arguments of a command into plain words, flags and options. Refuse unknown ones.

    Args:
        flags: The flags that the command accepts.
        options: The names of the options that it accepts.
        plain_max: The greatest number of plain words, or None for any number.
    """
    given_options = dict(word.split("=", 1) for word in words if "=" in word)
    for name in given_options:
        if name not in options:
            raise ScenarioError(f"{name!r} is not an option here{_suggestion(name, options)}")
    plain_words = [word for word in words if "=" not in word and word not in flags]
    if plain_max is not None and len(plain_words) > plain_max:
        surplus = plain_words[plain_max]
        raise ScenarioError(f"{surplus!r} is not expected here{_suggestion(surplus, flags)}")
    given_flags = frozenset(words) & frozenset(flags)
    return Line(plain_words, given_flags, given_options)


def _suggestion(word: str, accepted: Iterable[str]) -> str:
    return nearest(word, list(accepted)) if accepted else ""


def _named_or_all_actors(cluster: Cluster, words: Sequence[str]) -> list[Actor]:
    return [_actor(cluster, word) for word in words] if words else list(cluster.actors.values())


def _actor(cluster: Cluster, word: str) -> Actor:
    try:
        return cluster.actors[int(word)]
    except ValueError, KeyError:
        raise ScenarioError(f"{word!r} is not a node; there are {sorted(cluster.actors)}") from None


# -- making a cluster ------------------------------------------------------------------------------


def nodes(cluster: Cluster, words: Words) -> None:
    """nodes N [blank=M] [stopped] [setting=value …]: create N voters and M blank nodes; the
    settings apply to all of them.
    """
    if cluster.actors:
        raise ScenarioError("there are nodes already; a file has one cluster")
    line = _parse(words, flags=["stopped"], options=["blank", *Config.__struct_fields__], plain_max=1)
    settings = {name: msgspec.json.decode(value) for name, value in line.options.items() if name != "blank"}
    cluster.config = config_from_mapping(msgspec.structs.asdict(cluster.config) | settings)
    cluster.create(int(line.plain[0]), int(line.number("blank", 0)))
    if "stopped" not in line.flags:
        for actor in cluster.actors.values():
            cluster.start(actor)


def given(cluster: Cluster, words: Words) -> None:
    """given N log=1,1,2 [term=T] [voted=M]: set the disk of a stopped node; `log` has the terms of
    the entries after the first.
    """
    line = _parse(words, options=["log", "term", "voted"], plain_max=1)
    actor = _stopped_actor(cluster, line.plain[0])
    terms = [int(term) for term in line.options["log"].split(",") if term]
    del actor.durable.entries[1:]  # keeps entry 1, the first configuration
    for index, term in enumerate(terms, 2):
        actor.durable.entries.append(make_entry(Term(term), NOBODY, LogIndex(index), EntryKind.NORMAL, b""))
    current_term = int(line.number("term", max(terms, default=0)))
    voted_for = int(line.number("voted", 0))
    vote = Vote(Term(current_term), NodeId(voted_for), committed=False)
    actor.durable.hard_state = HardState(vote)


def _stopped_actor(cluster: Cluster, word: str) -> Actor:
    actor = _actor(cluster, word)
    if actor.engine is not None:
        raise ScenarioError(f"node {actor.number} runs: crash it first")
    return actor


def disk(cluster: Cluster, words: Words) -> None:
    """disk slow|fast [N …]: whether writes wait for `flush`."""
    _require_one_of(words[0], "slow", "fast")
    for actor in _named_or_all_actors(cluster, words[1:]):
        actor.slow_disk = words[0] == "slow"
        if not actor.slow_disk:
            cluster.flush(actor)


def machine(cluster: Cluster, words: Words) -> None:
    """machine slow|fast|deferring [N …]: whether the state machine waits for `apply`, or postpones
    snapshots.
    """
    _require_one_of(words[0], "slow", "fast", "deferring")
    for actor in _named_or_all_actors(cluster, words[1:]):
        actor.slow_machine = words[0] == "slow"
        actor.defers_snapshots = words[0] == "deferring"
        if not actor.slow_machine:
            cluster.work(actor)


def _require_one_of(word: str, *known: str) -> None:
    if word not in known:
        raise ScenarioError(f"{word!r} is none of {', '.join(known)}{nearest(word, list(known))}")


# -- time ------------------------------------------------------------------------------------------


def advance(cluster: Cluster, words: Words) -> None:
    """advance MS [N …]: move the clock in steps of 10 ms; only the named nodes (default: all) get
    ticks; no message is delivered.
    """
    end = cluster.now + float(words[0])
    while cluster.now < end:
        cluster.now = min(cluster.now + STEP_MS, end)
        for actor in _named_or_all_actors(cluster, words[1:]):
            cluster.feed(actor, Ticked())


def sleep(cluster: Cluster, words: Words) -> None:
    """sleep MS [N …]: move the clock in one step; only the named nodes (default: all) get a tick,
    at the end.
    """
    cluster.now += float(words[0])
    for actor in _named_or_all_actors(cluster, words[1:]):
        cluster.feed(actor, Ticked())


def jump(cluster: Cluster, words: Words) -> None:
    """jump MS N …: move the clocks of these nodes forward; they notice at their next event."""
    if float(words[0]) < 0 or not words[1:]:
        raise ScenarioError("the core's clock never goes back; name the nodes whose clocks jump ahead")
    for actor in _named_or_all_actors(cluster, words[1:]):
        actor.ahead += float(words[0])


def run(cluster: Cluster, words: Words) -> None:
    """run MS: move the clock in steps of 10 ms and deliver all messages."""
    end = cluster.now + float(words[0])
    while cluster.now < end:
        advance(cluster, [str(min(STEP_MS, end - cluster.now))])
        cluster.settle()


# -- what is on its way ----------------------------------------------------------------------------


def settle(cluster: Cluster, words: Words) -> None:
    """settle: deliver messages until none is in flight."""
    _parse(words, plain_max=0)
    cluster.settle()


def deliver(cluster: Cluster, words: Words) -> None:
    """deliver [1->2] [->2] [1->] [Kind] [count=K] [last]: deliver the selected messages in flight,
    or the first or last K of them.
    """
    for flight in _selected_flights(cluster, words):
        if flight in cluster.flights:
            cluster.deliver(flight)


def again(cluster: Cluster, words: Words) -> None:
    """again [1->2] [Kind] [count=K] [last]: duplicate the selected messages in flight."""
    cluster.flights += _selected_flights(cluster, words)


def drop(cluster: Cluster, words: Words) -> None:
    """drop [1->2] [Kind] [count=K] [last]: lose the selected messages in flight."""
    # A bare `drop` loses all messages, so it is no error if there are none.
    if not words and not cluster.flights:
        return
    for flight in _selected_flights(cluster, words):
        cluster.flights.remove(flight)
        cluster.say(f"lost {flight}")


def _selected_flights(cluster: Cluster, words: Words) -> list[Flight]:
    """Return the messages in flight that `words` select.

    `1->2`, `1->` and `->2` select links, and any other plain word selects a kind of message. Of the
    matching messages, `count=K` keeps the first K, or with `last` the last K.
    """
    line = _parse(words, flags=["last"], options=["count"])
    links = [tuple(word.split("->")) for word in line.plain if "->" in word]
    kinds = {word for word in line.plain if "->" not in word}
    _check_selectors(cluster, links, kinds)
    selected = [flight for flight in cluster.flights if _matches_links(flight, links) and _matches_kinds(flight, kinds)]
    if not selected:
        in_flight = "; ".join(map(str, cluster.flights)) or "nothing"
        raise ScenarioError(f"no message in flight matches; in flight: {in_flight}")
    if "last" in line.flags:
        count = int(line.number("count", 1))
        return selected[max(0, len(selected) - count) :]
    count = int(line.number("count", len(selected)))
    return selected[:count]


def _matches_links(flight: Flight, links: Sequence[tuple[str, ...]]) -> bool:
    """Return whether a message is on one of the links, if any are named."""
    if not links:
        return True
    matching_senders = {_ANY_NODE, str(flight.sender.node_id)}
    matching_targets = {_ANY_NODE, str(flight.target.node_id)}
    return any(sender in matching_senders and target in matching_targets for sender, target in links)


def _matches_kinds(flight: Flight, kinds: set[str]) -> bool:
    """Return whether a message is of one of the kinds, if any are named."""
    if not kinds:
        return True
    kind, _ = describe(flight.message)
    return kind in kinds


def _check_selectors(cluster: Cluster, links: Iterable[tuple[str, ...]], kinds: Iterable[str]) -> None:
    """Refuse a link with an unknown node, and an unknown kind of message."""
    for link in links:
        for end in link:
            if end != _ANY_NODE:
                _actor(cluster, end)  # raises for an unknown node
    for kind in kinds:
        if kind not in KINDS:
            raise ScenarioError(f"{kind!r} is no kind of message{nearest(kind, list(KINDS))}")


def flush(cluster: Cluster, words: Words) -> None:
    """flush [N …] [count=K]: complete the writes of slow disks, or the first K."""
    line = _parse(words, options=["count"])
    count = int(line.options["count"]) if "count" in line.options else None
    for actor in _named_or_all_actors(cluster, line.plain):
        if cluster.flush(actor, count):
            cluster.say(f"  {actor.number} is durable up to {actor.durable.last.index}")


def apply(cluster: Cluster, words: Words) -> None:
    """apply [N …]: let slow state machines do their pending work."""
    for actor in _named_or_all_actors(cluster, words):
        cluster.work(actor)


# -- what goes wrong -------------------------------------------------------------------------------


def partition(cluster: Cluster, words: Words) -> None:
    """partition 1 2 | 3: block all messages between the groups."""
    group_texts = " ".join(words).split("|")
    groups = [[_actor(cluster, word).number for word in text.split()] for text in group_texts]
    for one, other in permutations(groups, 2):
        cluster.cut.update(product(one, other))


def cut(cluster: Cluster, words: Words) -> None:
    """cut 1->2 …: block messages in this direction."""
    for word in words:
        sender, target = word.split("->")
        cluster.cut.add((_actor(cluster, sender).number, _actor(cluster, target).number))


def lose(cluster: Cluster, words: Words) -> None:
    """lose N M: break the connection between two nodes; both notice it."""
    one, other = (_actor(cluster, word) for word in words)
    _reset_connection(cluster, one, other)


def _reset_connection(cluster: Cluster, one: Actor, other: Actor) -> None:
    cluster.feed(one, PeerLost(other.me, "connection reset"))
    cluster.feed(other, PeerLost(one.me, "connection reset"))


def forget(cluster: Cluster, words: Words) -> None:
    """forget N: break the connection of node N to its leader; only node N notices it."""
    actor = _actor(cluster, _parse(words, plain_max=1).plain[0])
    leader = actor.engine.leader_id if actor.engine is not None else None
    if leader is None or leader == actor.number:
        raise ScenarioError(f"node {actor.number} follows no leader")
    cluster.feed(actor, PeerLost(cluster.actors[leader].me, "connection reset"))


def heal(cluster: Cluster, words: Words) -> None:
    """heal: repair every link and connect all nodes again."""
    _parse(words, plain_max=0)
    cut_pairs = {(min(link), max(link)) for link in cluster.cut}  # one pair for both directions
    cluster.cut.clear()
    # A cut drops messages silently. Both nodes must notice the break, so that they connect anew below.
    for one, other in sorted(cut_pairs):
        _reset_connection(cluster, cluster.actors[one], cluster.actors[other])
    cluster.connect_all()


def crash(cluster: Cluster, words: Words) -> None:
    """crash [N …] [kept=K]: end the process at once; of the writes that were not flushed, only the
    first K remain.
    """
    line = _parse(words, options=["kept"])
    for actor in _named_or_all_actors(cluster, line.plain):
        if actor.engine is not None:
            cluster.stop(actor, int(line.number("kept", 0)))


def restart(cluster: Cluster, words: Words) -> None:
    """restart [N …]: start nodes with the data on their disks; running ones crash first."""
    for actor in _named_or_all_actors(cluster, words):
        if actor.engine is not None:
            cluster.stop(actor)
        cluster.start(actor)


def wipe(cluster: Cluster, words: Words) -> None:
    """wipe N until=INDEX|blank|keep=K: remove data of a stopped node.

    With `until`, the node keeps its vote and recovers until it holds that entry. `blank` gives it a new
    incarnation. `keep` simulates an old copy of the disk, with only the first K entries.
    """
    line = _parse(words, flags=["blank"], options=["until", "keep"], plain_max=1)
    actor = _stopped_actor(cluster, line.plain[0])
    if "keep" in line.options:
        _keep_first_entries(actor, int(line.options["keep"]))
        return
    if "blank" in line.flags:
        fresh = Actor(cluster.new_incarnation(actor.number))
    elif "until" in line.options:
        fresh = Actor(actor.me)
    else:
        raise ScenarioError("say what is left: until=INDEX, blank or keep=K")
    cluster.actors[actor.number] = fresh
    if "until" in line.options:  # also together with `blank`
        fresh.durable = _recovering_disk(cluster, actor, int(line.options["until"]))


def _keep_first_entries(actor: Actor, count: int) -> None:
    """Turn the actor's disk into an old copy, which has `count` entries and no snapshot."""
    del actor.durable.entries[count:]
    actor.snapshot = None


def _recovering_disk(cluster: Cluster, wiped: Actor, until_index: int) -> DiskImage:
    """Return a disk that has only the vote of `wiped`, and whose node recovers until it holds the entry `until_index`."""
    until = _entry_of_any_node(cluster, until_index).log_id
    return DiskImage(HardState(wiped.durable.hard_state.vote, Recovery(until, "rejoin")))


def _entry_of_any_node(cluster: Cluster, index: int) -> Entry:
    """Return the entry at `index` in the log of the first running node that holds one."""
    for actor in cluster.running():
        if found := actor.view.read(index - 1, index):
            return found[0]
    raise ScenarioError(f"no running node holds entry {index}")


# -- asking nodes ----------------------------------------------------------------------------------


def _ask(cluster: Cluster, word: str, event: Event) -> None:
    actor = _actor(cluster, word)
    if actor.engine is None:
        raise ScenarioError(f"node {actor.number} does not run")
    cluster.feed(actor, event)


def campaign(cluster: Cluster, words: Words) -> None:
    """campaign N [pre-vote] [wait=MS]: request an election."""
    line = _parse(words, flags=["pre-vote"], options=["wait"], plain_max=1)
    ticket = cluster.ticket("elect")
    _ask(cluster, line.plain[0], ElectRequested(ticket, "pre-vote" in line.flags, line.number("wait", WAIT_MS)))


def propose(cluster: Cluster, words: Words) -> None:
    """propose N DATA … [size=BYTES]: send client writes, all at once, each with at least this
    size.
    """
    line = _parse(words, options=["size"])
    size = int(line.number("size", 0))
    writes = [ClientWrite(cluster.ticket(f"write {word}"), word.encode().ljust(size, b".")) for word in line.plain[1:]]
    _ask(cluster, line.plain[0], ClientWritesRequested(writes))


def write(cluster: Cluster, words: Words) -> None:
    """write N DATA|blank [term=T] [last=INDEX]: send one write with conditions; its caller also
    gets an answer at the commit.
    """
    line = _parse(words, options=["term", "last"], plain_max=2)
    number, text = line.plain
    expect = Expectation(term=int(line.options["term"]) if "term" in line.options else None)
    if "last" in line.options:
        last = _entry_at(cluster, number, int(line.options["last"])).log_id
        expect = msgspec.structs.replace(expect, last_log_id=last)
    ticket = cluster.ticket(f"write {text}")
    commit = cluster.ticket(f"write {text} (commit)")
    _ask(cluster, number, WriteRequested(ticket, None if text == "blank" else text.encode(), expect, commit))


def read(cluster: Cluster, words: Words) -> None:
    """read N [lease] [wait=MS]: send a linearizable read."""
    line = _parse(words, flags=["lease"], options=["wait"], plain_max=1)
    lease = "lease" in line.flags
    ticket = cluster.ticket("lease read" if lease else "read")
    _ask(cluster, line.plain[0], ReadsRequested([ticket], lease, line.number("wait", WAIT_MS)))


def heartbeat(cluster: Cluster, words: Words) -> None:
    """heartbeat N: request a heartbeat, to see which nodes answer."""
    line = _parse(words, plain_max=1)
    _ask(cluster, line.plain[0], HeartbeatRequested(cluster.ticket("heartbeat"), WAIT_MS))


def snapshot(cluster: Cluster, words: Words) -> None:
    """snapshot N: request a snapshot."""
    line = _parse(words, plain_max=1)
    _ask(cluster, line.plain[0], SnapshotRequested(cluster.ticket("snapshot"), WAIT_MS))


def purge(cluster: Cluster, words: Words) -> None:
    """purge N INDEX [strict]: request a purge of the log up to INDEX."""
    line = _parse(words, flags=["strict"], plain_max=2)
    index = LogIndex(int(line.plain[1]))
    _ask(cluster, line.plain[0], PurgeLogRequested(cluster.ticket("purge"), index, "strict" in line.flags, WAIT_MS))


def transfer(cluster: Cluster, words: Words) -> None:
    """transfer N M [wait=MS]: ask leader N to transfer leadership to M."""
    line = _parse(words, options=["wait"], plain_max=2)
    to = NodeId(int(line.plain[1]))
    wait_ms = line.number("wait", WAIT_MS)
    _ask(cluster, line.plain[0], TransferLeaderRequested(cluster.ticket("transfer"), to, wait_ms))


def stepdown(cluster: Cluster, words: Words) -> None:
    """stepdown N [expect=INDEX]: ask a removed leader to step down."""
    line = _parse(words, options=["expect"], plain_max=1)
    _ask(cluster, line.plain[0], StepDownRequested(cluster.ticket("stepdown"), _expected_membership(cluster, line)))


def arm(cluster: Cluster, words: Words) -> None:
    """arm N M [ttl=MS]: permit node M, at leader N, to revert once."""
    line = _parse(words, options=["ttl"], plain_max=2)
    to = NodeId(int(line.plain[1]))
    ttl_ms = line.number("ttl", 0)
    _ask(cluster, line.plain[0], AllowNextRevertRequested(cluster.ticket("arm"), to, allow=True, ttl_ms=ttl_ms))


def disarm(cluster: Cluster, words: Words) -> None:
    """disarm N M: withdraw that permission."""
    line = _parse(words, plain_max=2)
    to = NodeId(int(line.plain[1]))
    _ask(cluster, line.plain[0], AllowNextRevertRequested(cluster.ticket("disarm"), to, allow=False, ttl_ms=0))


def barrier(cluster: Cluster, words: Words) -> None:
    """barrier N [exclude=M,…]: request a no-op that a quorum without M holds."""
    line = _parse(words, options=["exclude"], plain_max=1)
    exclude = frozenset(NodeId(int(word)) for word in line.options.get("exclude", "").split(",") if word)
    _ask(cluster, line.plain[0], BarrierRequested(cluster.ticket("barrier"), exclude, WAIT_MS))


def learner(cluster: Cluster, words: Words) -> None:
    """learner N M … [nowait]: ask leader N to add learners, and wait until they have caught up."""
    line = _parse(words, flags=["nowait"])
    added = [_actor(cluster, word) for word in line.plain[1:]]
    add = {actor.me: address_of(actor.number) for actor in added}
    blocking = "nowait" not in line.flags
    change = MembershipChangeRequested(cluster.ticket("learner"), WAIT_MS, add_learners=add, blocking=blocking)
    _ask(cluster, line.plain[0], change)


def unlearn(cluster: Cluster, words: Words) -> None:
    """unlearn N M …: ask leader N to remove learners."""
    line = _parse(words)
    remove = frozenset(_actor(cluster, word).number for word in line.plain[1:])
    _ask(cluster, line.plain[0], MembershipChangeRequested(cluster.ticket("unlearn"), WAIT_MS, remove_learners=remove))


def voters(cluster: Cluster, words: Words) -> None:
    """voters N M … [retain] [expect=INDEX]: ask leader N to make these the voters; with `retain`,
    removed voters stay as learners.
    """
    line = _parse(words, flags=["retain"], options=["expect"])
    wanted = frozenset(NodeId(int(word)) for word in line.plain[1:])
    ticket = cluster.ticket("voters")
    retain = "retain" in line.flags
    expect = _expected_membership(cluster, line)
    _ask(cluster, line.plain[0], MembershipChangeRequested(ticket, WAIT_MS, voters=wanted, retain=retain, expect=expect))


def _expected_membership(cluster: Cluster, line: Line) -> Expectation:
    if "expect" not in line.options:
        return NOTHING_EXPECTED
    return Expectation(membership_log_id=_entry_at(cluster, line.plain[0], int(line.options["expect"])).log_id)


def _entry_at(cluster: Cluster, word: str, index: int) -> Entry:
    found = _actor(cluster, word).view.read(index - 1, index)
    if not found:
        raise ScenarioError(f"node {word} holds no entry {index}")
    return found[0]


def switch(cluster: Cluster, words: Words) -> None:
    """switch tick|heartbeat|elect on|off [N …]: turn a timer of the named nodes (default: all) on
    or off.
    """
    _require_one_of(words[0], "tick", "heartbeat", "elect")
    _require_one_of(words[1], "on", "off")
    for actor in _named_or_all_actors(cluster, words[2:]):
        if actor.engine is not None:
            change = {f"enable_{words[0]}": words[1] == "on"}
            cluster.feed(actor, RuntimeFlagsChanged(msgspec.structs.replace(actor.engine.state.flags, **change)))


# -- looking ---------------------------------------------------------------------------------------


def status(cluster: Cluster, words: Words) -> None:
    """status [N …]: show the state of nodes; a leader also shows its targets and alarms."""
    for actor in _named_or_all_actors(cluster, words):
        if actor.engine is None:
            cluster.say(f"{actor.number} is down, disk: {describe_hard_state(actor.durable.hard_state)}")
            continue
        metrics = actor.engine.metrics(cluster.time(actor))
        cluster.say(f"{actor.number} {_describe_metrics(metrics)}")
        leader = actor.engine.state.leader
        targets = {} if leader is None else leader.progress
        for peer, progress in sorted(targets.items()):
            target_state = metrics.replication[peer.node_id].state if metrics.replication else progress.mode.value
            cluster.say(f"  {peer.node_id}: {target_state} {_describe_progress(progress, cluster.time(actor))}")
        for alarm in metrics.alarms:
            cluster.say(f"  alarm {alarm.code}: {alarm.detail}")


def _describe_metrics(metrics: RaftMetrics) -> str:
    words = [
        f"{metrics.state} T{metrics.term} leader={metrics.leader or '-'}",
        f"last={short(metrics.last_log)} committed={metrics.committed.index} applied={metrics.applied.index}",
    ]
    if metrics.snapshot.index:
        words.append(f"snapshot={metrics.snapshot.index}")
    if metrics.purged.index:
        words.append(f"purged={metrics.purged.index}")
    if metrics.transfer_to is not None:
        words.append(f"transfer to {metrics.transfer_to}")
    return " ".join(words)


def _describe_progress(progress: Progress, now: float) -> str:
    words = [f"matching={progress.matching}", f"next={progress.next}"]
    if progress.inflight:
        words.append(f"inflight={len(progress.inflight)}")
    if progress.snapshot is not None:
        words.append(f"sent={progress.snapshot_offset} of {progress.snapshot.size_bytes}")
    if progress.is_armed(now):
        words.append("armed")
    return " ".join(words)


def members(cluster: Cluster, words: Words) -> None:
    """members [N …]: show each node's effective configuration, and the committed one if it
    differs.
    """
    for actor in _named_or_all_actors(cluster, words):
        if actor.engine is None:
            continue
        metrics = actor.engine.metrics(cluster.time(actor))
        effective = metrics.membership
        committed = metrics.committed_membership
        note = "" if effective == committed else f", committed: {short(committed.log_id)} {committed.membership}"
        cluster.say(f"{actor.number}: {short(effective.log_id)} {effective.membership}{note}")


def log(cluster: Cluster, words: Words) -> None:
    """log [N …]: show the entries as term, index and (data)."""
    for actor in _named_or_all_actors(cluster, words):
        image = actor.view if actor.engine is not None else actor.durable
        entries = " ".join(_describe_entry(entry) for entry in image.entries) or "empty"
        purged = f"purged up to {image.purged.index}; " if image.purged.index else ""
        cluster.say(f"{actor.number}: {purged}{entries}")


def _describe_entry(entry: Entry) -> str:
    if entry.kind == EntryKind.MEMBERSHIP:
        return f"{short(entry.log_id)}(config)"
    data = bytes(entry.data).decode(errors="replace").rstrip(".")
    return short(entry.log_id) + (f"({data})" if data else "")


def flights(cluster: Cluster, words: Words) -> None:
    """flights: show the messages in flight."""
    _parse(words, plain_max=0)
    cluster.lines += [f"{flight}" for flight in cluster.flights]


# Every public function above is a command of the scenario language. The functions below are not.
COMMANDS: dict[str, Callable[[Cluster, Words], None]] = {
    name: function
    for name, function in globals().items()
    if isfunction(function) and function.__module__ == __name__ and not name.startswith("_")
}


def usages() -> list[tuple[str, str]]:
    """Return the usage and meaning of each command, in the order of docs/internals/scenarios.md."""
    return [_usage(command) for command in COMMANDS.values()]


def _usage(command: Callable[[Cluster, Words], None]) -> tuple[str, str]:
    use, _, meaning = " ".join((command.__doc__ or "").split()).partition(": ")
    return use, meaning.removesuffix(".")


def perform(cluster: Cluster, line: str) -> list[str]:
    """Run one command line, and return the lines that describe what happened. After the prefix
    `quiet`, return no lines.

    Raises:
        ScenarioError: The line is invalid or cannot be done.
    """
    words = line.split()
    if words == ["quiet"]:
        raise ScenarioError("'quiet' needs a command after it")
    quiet = words[0] == "quiet"
    command_words = words[1:] if quiet else words
    name, *arguments = command_words
    if name not in COMMANDS:
        raise ScenarioError(f"{name!r} is not a word of the scenario language{nearest(name, list(COMMANDS))}")
    command = COMMANDS[name]
    cluster.lines = []
    earlier_flights = list(cluster.flights)
    try:
        command(cluster, arguments)
    except ScenarioError as error:
        raise ScenarioError(f"{line!r}: {error}; usage: {_usage(command)[0]}") from error
    except (IndexError, ValueError, KeyError, ConfigError, msgspec.DecodeError) as error:
        raise ScenarioError(f"{line!r}: {error!r}; usage: {_usage(command)[0]}") from error
    if quiet:
        return []
    if name != "flights":
        cluster.lines += [f"  sent {flight}" for flight in _new_flights(cluster, earlier_flights)]
    return cluster.lines


def _new_flights(cluster: Cluster, earlier_flights: Iterable[Flight]) -> list[Flight]:
    """Return the messages in flight without `earlier_flights`. Equal messages count separately."""
    new_flights = list(cluster.flights)
    for flight in earlier_flights:
        if flight in new_flights:
            new_flights.remove(flight)
    return new_flights


def new_cluster() -> Cluster:
    """Return an empty cluster with settings for readable files: no automatic snapshots, and no
    entries kept after them.
    """
    return Cluster(Config(snapshot_logs_since_last=0, max_in_snapshot_log_to_keep=0))
