"""Recovery of a cluster that lost its majority: which log to continue from, what is kept, and what may
be lost.

The input is one report of `raft-engine inspect -o json` for each node whose data directory is left. The
chosen log is the one whose last readable entry has the highest term and, within that term, the highest index.
By the election rule every later leader held everything that was committed before, and within a term the
longer log contains the shorter log. The length of a log alone, or the number of applied entries, would not be
a safe criterion.

A node with a report is a survivor. Its data may be damaged, so `Report` answers three questions:

    has_state          Can the new cluster start from this directory?
    has_vote_and_log   Does its log still have every entry that the node acknowledged?
    is_sound           Could the node simply be started again, and count towards a quorum?

A survivor counts as a voter only if the membership names its incarnation.

Source: Raft paper 5.4.1 and figure 8; docs/disaster.md.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

import msgspec

from raft_engine.common.settings.deployment import Deployment
from raft_engine.common.start_position import has_predecessor
from raftctl.advice import FILE, Advice, Command, EngineCommand, Placeholder
from raftctl.checks.findings import Finding, finding, unknown
from raftctl.cluster.majority import in_every_majority, majority
from raftctl.cluster.models import BEFORE_LOG, Address, LogId, NodeStatus
from raftctl.cluster.signs_of_life import SignsOfLife
from raftctl.errors import usage
from raftctl.text import by_count, listed, node_list, printable

TO_REPORT: Final = Advice(
    "stop the node, then run on its machine", EngineCommand("inspect", config="node.toml", o="json").into("n1.json")
)


class Configuration(msgspec.Struct, frozen=True, kw_only=True):
    """The membership as of one log entry: voters and learners with their incarnations.

    `configs` has one set of voters, or two during a joint change. Each set maps node ids to incarnations.
    """

    configs: tuple[dict[int, str], ...] = ()
    learners: dict[int, str] = {}
    nodes: dict[int, Address] = {}
    log_id: LogId | None = None

    @property
    def voters(self) -> tuple[int, ...]:
        return tuple(sorted({node for config in self.configs for node in config}))

    @property
    def members(self) -> dict[int, str]:
        """The incarnation of every voter and learner."""
        return {node: incarnation for config in (self.learners, *self.configs) for node, incarnation in config.items()}

    @property
    def order(self) -> LogId:
        """The sort key that finds the newest configuration."""
        return self.log_id or BEFORE_LOG


class KnownStart(msgspec.Struct, frozen=True):
    """A start of another node that this node has recorded."""

    node_id: int
    incarnation: str
    boot: tuple[int, str]


class _Identity(msgspec.Struct, frozen=True, kw_only=True):
    cluster: str
    cluster_id: str
    node_id: int
    incarnation: str
    boot_count: int
    membership: Configuration
    excluded: str | None = None
    """Why the node counts in no quorum, for example because its directory is a copy."""
    start: tuple[int, str] | None = None
    """The number and the random name of the node's last start."""
    known_starts: tuple[KnownStart, ...] = ()


class _LeaderSpan(msgspec.Struct, frozen=True):
    """Consecutive entries of one leader."""

    first_index: int
    term: int
    node_id: int


class _HardState(msgspec.Struct, frozen=True):
    recovery: dict[str, object] | None = None
    """Present while the node is still catching up after a loss of its log, such as a wipe."""


class _Log(msgspec.Struct, frozen=True, kw_only=True):
    purged: LogId | None = None
    last: LogId | None = None
    is_complete: bool = True
    runs: tuple[_LeaderSpan, ...] = ()
    """The log, divided at each change of the leader."""
    memberships: tuple[Configuration, ...] = ()


class _Snapshot(msgspec.Struct, frozen=True, kw_only=True):
    last_log_id: LogId
    is_whole: bool
    membership: Configuration


class _Machine(msgspec.Struct, frozen=True):
    applied: LogId | None = None
    is_salvageable: bool = False
    """Whether the readable keys of the database may be used, even if other keys are damaged."""


class _Problem(msgspec.Struct, frozen=True):
    kind: str
    part: str = ""


class Contact(msgspec.Struct, frozen=True):
    """A moment at which a node's log held every entry that the node's leader had."""

    at: str
    leader: int
    term: int
    last: LogId


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """The report about one data directory.

    `skips_damaged` does not come from the report. It says that the operator accepts a database without its
    damaged keys.
    """

    path: str
    running_process: int | None
    identity: _Identity
    hard_state: _HardState | None = None
    log: _Log | None = None
    snapshots: tuple[_Snapshot, ...] | None = None
    state_machine: _Machine | None = None
    served_class: str | None = None
    deployment: Deployment | None = None
    contact: Contact | None = None
    problems: tuple[_Problem, ...] = ()
    skips_damaged: bool = False

    @property
    def node_id(self) -> int:
        return self.identity.node_id

    @property
    def _applied(self) -> LogId:
        return (self.state_machine or _Machine()).applied or BEFORE_LOG

    @property
    def _purged(self) -> LogId:
        return (self.log or _Log()).purged or BEFORE_LOG

    @property
    def _log_end(self) -> LogId:
        return (self.log or _Log()).last or BEFORE_LOG

    @property
    def _states(self) -> list[LogId]:
        """The last entry of each usable state that the log can continue.

        A *state* is what the state machine can be loaded from: the empty state, a whole snapshot, or the
        database. The log can continue a state if it has purged no entry after that state.
        """
        states = [BEFORE_LOG, *(snapshot.last_log_id for snapshot in self.snapshots or () if snapshot.is_whole)]
        is_intact = all(problem.part != "state_machine" for problem in self.problems)
        is_salvaged = self.skips_damaged and self.state_machine is not None and self.state_machine.is_salvageable
        if is_intact or is_salvaged:
            states.append(self._applied)
        return [state for state in states if state >= self._purged]

    @property
    def has_state(self) -> bool:
        """Whether the state machine can be loaded, and then continued from the log."""
        return bool(self._states)

    def skipping_damaged(self, *, skips: bool = True) -> Report:
        return msgspec.structs.replace(self, skips_damaged=skips)

    @property
    def leaves_keys_out(self) -> bool:
        """Whether the node reaches `last` only by skipping the damaged keys of its database."""
        if not self.has_state:
            return False
        without_skipping = self.skipping_damaged(skips=False)
        return not without_skipping.has_state or without_skipping.last != self.last

    @property
    def has_vote_and_log(self) -> bool:
        """Whether the vote and every acknowledged entry of the log survive. The state machine may have lost entries."""
        if self.hard_state is None or self.hard_state.recovery is not None or self.identity.excluded:
            return False
        if self.log is not None and not self.log.is_complete:
            return False
        losses = [problem for problem in self.problems if problem.kind in {"lost_vote", "lost_entries"}]
        # A loss in the state machine leaves the vote and the log whole.
        return all(problem.part == "state_machine" for problem in losses)

    @property
    def is_sound(self) -> bool:
        """Whether the node could count towards a quorum as it is: the state machine has lost no entries either."""
        return self.has_vote_and_log and all(problem.kind != "lost_entries" for problem in self.problems)

    @property
    def last(self) -> LogId:
        """The last entry of the log, or of an intact state that is ahead of the log."""
        return max([self._log_end, *self._states])

    @property
    def committed(self) -> LogId:
        """The last entry that is known to be committed, because it is applied or in a snapshot. A
        readable snapshot header proves this even if the data after the header is damaged.
        """
        return max([self._applied, *(snapshot.last_log_id for snapshot in self.snapshots or ())])

    @property
    def configurations(self) -> list[Configuration]:
        """Every configuration that the directory records, including those in headers of damaged
        snapshots. The initial membership has no log id.

        A snapshot's configuration is ordered by the snapshot's last entry, at which the configuration was in
        force. So that configuration also supersedes a change that a deposed leader appended and never
        committed.
        """
        snapshots = self.snapshots or ()
        of_snapshots = [msgspec.structs.replace(snapshot.membership, log_id=snapshot.last_log_id) for snapshot in snapshots]
        of_log = self.log.memberships if self.log is not None else ()
        return [self.identity.membership, *of_snapshots, *of_log]


class Choice(msgspec.Struct, frozen=True, kw_only=True):
    """What a recovery would do.

    Attributes:
        configuration: The newest membership that any survivor records.
        chosen: The survivor whose log the new cluster continues.
        survivors: The reports of all nodes whose data directory is left.
        lost: The operator's reason for each node that is named in `--lost`.
        committed: The last entry that any survivor knows to be committed.
        level_until: When the chosen log was last up to date, or None if that is unknown.
        loses_nothing: Whether the chosen log certainly has every acknowledged write.
        forks: For each survivor whose log differs from the chosen log, the first index at which it does.
    """

    cluster: str
    cluster_id: str
    configuration: Configuration
    chosen: Report
    survivors: tuple[Report, ...]
    lost: Mapping[int, str]
    committed: LogId
    level_until: str | None
    loses_nothing: bool
    forks: Mapping[int, int]

    @property
    def sound_incarnations(self) -> dict[int, str]:
        """The incarnation of each survivor that holds everything that it acknowledged."""
        return {report.node_id: report.identity.incarnation for report in self.survivors if report.is_sound}

    @property
    def sound_voters(self) -> list[int]:
        """The voters that could be started as they are."""
        members = self.configuration.members
        return [node for node in self.configuration.voters if self.sound_incarnations.get(node) == members[node]]

    @property
    def keeps_committed(self) -> bool:
        """Whether the chosen log includes the last entry that is known to be committed."""
        return _has_committed_entry(self.chosen, self.committed)

    def was_removed(self, node: int) -> bool:
        """Return whether a committed change has certainly removed a node that a survivor once knew as a member."""
        if not all(report.has_vote_and_log for report in self.survivors):  # a lost entry may have added the node
            return False
        configurations = [configuration for report in self.survivors for configuration in report.configurations]
        committed_ids = [configuration.order for configuration in configurations if configuration.order <= self.committed]
        last_committed = max(committed_ids, default=BEFORE_LOG)
        if last_committed <= BEFORE_LOG:  # no change is known to be committed
            return False
        # The node must be absent from the last committed configuration, and from every later one.
        return all(node not in later.members for later in configurations if later.order >= last_committed)

    def survivor(self, node: int) -> Report | None:
        return next((report for report in self.survivors if report.node_id == node), None)


def read_report(data: bytes, name: str) -> Report:
    """Return a report of `raft-engine inspect -o json`.

    Raises:
        CtlError: `usage` if the data is not a report, or if the identity of the node is lost.
    """
    try:
        return msgspec.json.decode(data, type=Report)
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        message = f"{name} is not a report of `raft-engine inspect`, or the node's identity file is lost: {error}"
        raise usage(message, TO_REPORT) from error


def choose(reports: Sequence[Report], lost: Mapping[int, str]) -> Choice:
    """Return what to do with these survivors.

    Raises:
        CtlError: `usage` if the reports do not belong together, or if a report is missing.
    """
    _check_together(reports, lost)
    configuration = _newest_configuration(reports)
    committed = max(report.committed for report in reports)
    chosen = _newest_log(reports, committed)
    forks = {report.node_id: _fork(report, chosen) for report in reports if report is not chosen}
    return Choice(
        cluster=chosen.identity.cluster,
        cluster_id=chosen.identity.cluster_id,
        configuration=configuration,
        chosen=chosen,
        survivors=tuple(sorted(reports, key=lambda report: report.node_id)),
        lost=dict(lost),
        committed=committed,
        level_until=_last_up_to_date_at(chosen, reports),
        loses_nothing=_has_every_acknowledged_write(chosen, reports, configuration),
        forks={node: fork for node, fork in forks.items() if fork is not None},
    )


def _newest_log(reports: Sequence[Report], committed: LogId) -> Report:
    """Return the survivor to continue from: if possible, one with a readable state and every committed entry."""
    readable = [report for report in reports if report.has_state]
    candidates = readable or reports
    complete = [report for report in candidates if _has_committed_entry(report, committed)]
    return max(complete or candidates, key=_preference)


def _has_committed_entry(report: Report, committed: LogId) -> bool:
    """Return whether a survivor's data includes the committed entry.

    Log ids are ordered by term first. So the log of a deposed leader can be newer, and yet be too short or have
    another entry at that index (paper figure 8).
    """
    is_older = report.last < committed
    is_shorter = report.last.index < committed.index
    if is_older or is_shorter:
        return False
    # The data reaches far enough. It counts as having the entry unless its log shows another leader at that index.
    knows_it_is_committed = report.committed >= committed
    if knows_it_is_committed or report.log is None:
        return True
    leader = _leader_at(report.log, committed.index)
    return leader is None or leader == (committed.term, committed.node_id)


def _preference(report: Report) -> tuple[int, int, bool, int]:
    """Return the sort key of a survivor. The newest log wins, then one that leaves no keys out, then the lowest node id."""
    return report.last.term, report.last.index, not report.leaves_keys_out, -report.node_id


def _last_up_to_date_at(chosen: Report, reports: Sequence[Report]) -> str | None:
    """Return the last time at which the chosen log is known to have been up to date, or None.

    The contact of any survivor counts, provided that the chosen log is as new as the leader's log was then.
    """
    contacts = [report.contact for report in reports if report.contact is not None]
    return max((contact.at for contact in contacts if contact.last <= chosen.last), default=None)


def _has_every_acknowledged_write(chosen: Report, reports: Sequence[Report], configuration: Configuration) -> bool:
    """Return whether the chosen log certainly has every acknowledged write.

    A quorum has stored each such write. So the chosen log has them all if every quorum includes a survivor whose log
    is whole, and not newer than the chosen log. For example, that takes two survivors of four voters.
    """
    if not chosen.has_state or not configuration.configs:
        return False
    covered = [report for report in reports if report.has_vote_and_log and report.last <= chosen.last]
    incarnations = {report.node_id: report.identity.incarnation for report in covered}
    return all(_count_survivors(config, incarnations) >= in_every_majority(len(config)) for config in configuration.configs)


def _check_together(reports: Sequence[Report], lost: Mapping[int, str]) -> None:
    if not reports:
        raise usage("no report is given", Advice("pass the report of each surviving node", TO_REPORT))
    seen: dict[int, Report] = {}
    for report in reports:
        node = report.node_id
        if node in seen:
            hint = "pass one report for each node, made from its newest data"
            raise usage(f"{seen[node].path} and {report.path} are both reports of node {node}", hint)
        seen[node] = report
        if node in lost:
            hint = "if its data still exists, leave out --lost; otherwise leave out its report"
            raise usage(f"node {node} has a report, but is also named in --lost", hint)
    clusters = {(report.identity.cluster, report.identity.cluster_id): report.path for report in reports}
    if len(clusters) > 1:
        text = "; ".join(f"{path}: {name} ({cluster_id[:8]})" for (name, cluster_id), path in clusters.items())
        raise usage(f"the reports are of different clusters: {text}", "pass only the reports of one cluster")


def _newest_configuration(reports: Sequence[Report]) -> Configuration:
    configurations = [configuration for report in reports for configuration in report.configurations]
    # In a tie, more sets of voters win, so that an empty configuration never hides the initial one.
    return max(configurations, key=lambda one: (one.order, len(one.configs)))


def _count_survivors(config: Mapping[int, str], present: Mapping[int, str]) -> int:
    """Return how many of these voters have survived with the incarnation that the configuration names."""
    return sum(present.get(node) == incarnation for node, incarnation in config.items())


def _fork(report: Report, chosen: Report) -> int | None:
    """Return the first index at which a survivor's log differs from the chosen log, or None if the logs agree."""
    if report.log is None or chosen.log is None:
        return None
    log = report.log
    chosen_log = chosen.log
    first_shared = max((log.purged or BEFORE_LOG).index, (chosen_log.purged or BEFORE_LOG).index) + 1
    last_shared = min((log.last or BEFORE_LOG).index, (chosen_log.last or BEFORE_LOG).index)
    # Two logs can begin to differ only at the first index that both have, or where the leader changes in one of them.
    leader_changes = {run.first_index for run in (*log.runs, *chosen_log.runs)}
    for index in sorted({first_shared, *leader_changes}):
        if first_shared <= index <= last_shared and _leader_at(log, index) != _leader_at(chosen_log, index):
            return index
    return None


def _leader_at(log: _Log, index: int) -> tuple[int, int] | None:
    """Return the term and the id of the leader that wrote the entry `index`, or None if the log does not say."""
    begun = [run for run in log.runs if run.first_index <= index]
    if not begun:
        return None
    latest = max(begun, key=lambda run: run.first_index)
    return latest.term, latest.node_id


# --- the rules ------------------------------------------------------------------------------------


def rules(choice: Choice, signs: SignsOfLife) -> list[Finding]:
    """Return the checks that must pass before a cluster is given up.

    Args:
        signs: What runs at the addresses of the cluster's members and at the context's endpoints.
    """
    of_cluster = [status for status in signs.statuses.values() if status.cluster_id == choice.cluster_id]
    # A node that answers counts as alive, unless a fatal error has stopped its engine.
    alive = {status.node_id for status in of_cluster if not (status.stopped and status.fatal)}
    running_survivors = [
        report.node_id for report in choice.survivors if report.running_process is not None or report.node_id in alive
    ]
    alive_without_report = sorted(node for node in alive if choice.survivor(node) is None)
    return [
        _majority_lost(choice),
        _all_accounted(choice),
        _lost_silent(alive_without_report, signs),
        _stopped(running_survivors),
        _not_recovered(choice, signs),
        *_state_rules(choice),
    ]


def _majority_lost(choice: Choice) -> Finding:
    configs = choice.configuration.configs
    sound = choice.sound_incarnations
    has_quorum = bool(configs) and all(_count_survivors(config, sound) >= majority(len(config)) for config in configs)
    counts = []
    for config in configs:
        surviving = _count_survivors(config, sound)
        needed = majority(len(config))
        counts.append(f"{surviving} of {len(config)} voters {by_count(surviving, 'is', 'are')} left, {needed} needed")
    measured = "; ".join(counts) or "no configuration is known"
    hint = "no recovery is needed: start the surviving nodes"
    return finding("majority-lost", not has_quorum, measured, "the survivors are too few for a quorum", hint=hint)


def _all_accounted(choice: Choice) -> Finding:
    members = sorted(choice.configuration.members)
    missing = [node for node in members if choice.survivor(node) is None and node not in choice.lost]
    measured = (
        f"there is no report of {node_list(missing)}" if missing else "every member has a report or is named in --lost"
    )
    options = " ".join(f'--lost {node}="WHY"' for node in missing)
    hint = Advice("pass the report of each node whose data still exists", f"for a destroyed node, add {options}")
    return finding(
        "all-accounted", not missing, measured, "a report or a --lost reason for each voter and learner", hint=hint
    )


def _stopped(running: Sequence[int]) -> Finding:
    measured = "every survivor is stopped"
    if running:
        measured = f"{node_list(running, 'was', 'were')} running during or after the report"
    hint = "stop the node, and make its report again"
    return finding("stopped", not running, measured, "reports of stopped nodes", hint=hint)


def _state_rules(choice: Choice) -> list[Finding]:
    """Return the rules that fail because the survivors' data is damaged."""
    chosen = choice.chosen
    skip = Advice("to continue without the damaged keys, add --skip-damaged" if _skipping_helps(choice) else "")
    if not chosen.has_state:
        measured = "the snapshot or the database of each survivor is damaged, and their logs are purged"
        hint = Advice(skip, "to restore a backup instead", Command("backup restore", FILE))
        return [finding("has-state", False, measured, "a survivor with readable data", hint=hint)]
    if choice.keeps_committed:
        return []
    ahead = [report.node_id for report in choice.survivors if not _has_committed_entry(chosen, report.committed)]
    is_too_short = chosen.last.index < choice.committed.index
    shortcoming = f"ends with entry {chosen.last.index}" if is_too_short else "has other entries in their place"
    measured = (
        f"{node_list(ahead, 'has', 'have')} committed entries up to {choice.committed.index} in damaged data; "
        f"the newest intact data {shortcoming}"
    )
    hint = Advice(skip, "to discard these entries, add --override keeps-committed")
    return [finding("keeps-committed", False, measured, "no committed entry is discarded", hint=hint, overridable=True)]


def _skipping_helps(choice: Choice) -> bool:
    """Return whether `--skip-damaged` would give what the chosen log lacks: a state, newer data or committed entries."""
    salvaged = [report.skipping_damaged() for report in choice.survivors]
    readable = [report for report in salvaged if report.has_state]
    if not choice.chosen.has_state:
        return bool(readable)
    return any(report.last > choice.chosen.last or _has_committed_entry(report, choice.committed) for report in readable)


def _lost_silent(answering: Sequence[int], signs: SignsOfLife) -> Finding:
    rule = "lost-silent"
    required = "no lost node is running"
    if answering:
        hint = "a node that answers is not lost: stop it, and pass its report"
        return finding(rule, False, node_list(answering, "answers", "answer"), required, hint=hint)
    if signs.unidentified:
        return not_identified(rule, required, signs)
    return finding(rule, True, "none of the lost nodes answers", required, overridable=True)


def not_identified(rule: str, required: str, signs: SignsOfLife) -> Finding:
    """Return the result of a rule that requires an address to be down, if something listens there but
    gives no status.
    """
    first = next(iter(signs.unidentified.values()))
    why = printable(f"something listens at {listed(signs.unidentified)}, but returns no status: {first}")
    hint = Advice(
        "repeat this command with the cluster's token and certificates (--context, or --token-file and --cacert)",
        f"if you are sure that no node of the cluster listens there, add --override {rule}",
    )
    return unknown(rule, why, required, hint=hint, overridable=True)


def _not_recovered(choice: Choice, signs: SignsOfLife) -> Finding:
    """Return the rule that forbids a second recovery."""
    rule = "not-recovered"
    required = "the cluster has not been recovered already"
    for url, status in signs.statuses.items():
        if _is_of_successor(choice, url, status):
            danger = (
                f"a second recovery makes two clusters that both accept writes; if you intend that, add --override {rule}"
            )
            finish = Command("recover finish", Placeholder("PLAN"))
            hint = Advice("to continue with the newer cluster, pass its plan", finish, danger)
            measured = printable(f"{url} is node {status.node_id} of the newer cluster {status.cluster_id[:8]}")
            return finding(rule, False, measured, required, hint=hint, overridable=True)
    return finding(rule, True, "no newer cluster was found", required, overridable=True)


def _is_of_successor(choice: Choice, url: str, status: NodeStatus) -> bool:
    """Return whether the node at `url` belongs to a newer cluster that continues the lost one."""
    if status.cluster_id == choice.cluster_id or not status.membership.configs:
        return False
    if choice.cluster_id in status.continues:
        return True
    # A cluster that was restored from a backup names no predecessor. So a node also counts if it has the address of an
    # old member and the old cluster's name, and its term shows that its cluster was made from another one.
    old_urls = {address.management for address in choice.configuration.nodes.values()}
    return url in old_urls and status.cluster == choice.cluster and has_predecessor(status.term)
