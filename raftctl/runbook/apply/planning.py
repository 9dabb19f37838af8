"""The plan of `cluster apply`: what each machine gets, and what is postponed.

Some work is *urgent*, and must not depend on a healthy cluster: revoking or changing a credential, and starting a
machine that replaces a dead one. So a plan leaves out the machines that fail, and a plan with urgent work postpones
the restarts that would be unsafe. Machines that fail cause a refusal only in these cases: the run would form the
cluster, no machine is ready, a timer should go to one of them, or an upgrade could not be completed.

An *idle* node takes no part in the cluster. Its restart stops no voter, so it comes first, and needs no healthy
cluster (`idle.py`). Like urgent work, it postpones the restarts that would be unsafe.

A *stray* is a credential that the machines have, but the operator's directory lacks (`strays.py`).
A *timer* is a systemd timer that runs backups or repairs on one machine. It has a token of its own, whose name in the
tokens file is the timer's `owner`. That token is *lost* if the machine's node was removed (`removals.py`).
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property, reduce
from typing import Any, NamedTuple

import msgspec

from raft_engine.common.installer.clients import label_of
from raft_engine.common.installer.credentials import credentials_in
from raft_engine.common.installer.machine import Report
from raft_engine.common.installer.timers import TIMERS
from raft_engine.common.settings.token_lines import TokenLine
from raftctl.advice import NODE, Advice, Command, Hint
from raftctl.checks.findings import Finding, LockHolder, apply_relevant_overrides, finding, refusal
from raftctl.checks.member_rules import config_settled, no_lock, no_other_recovering
from raftctl.checks.trigger_rules import ended_drains
from raftctl.cluster.observation import NO_NODE, Observation
from raftctl.credentials.certificate_folder import CertificateFolder
from raftctl.credentials.machine_notes import NOWHERE
from raftctl.errors import CtlError
from raftctl.output.prompt import Tier
from raftctl.runbook.apply.backup_copies import backups_copied
from raftctl.runbook.apply.idle import how_to_force, may_return, stops_no_voter
from raftctl.runbook.apply.removals import LostTokens, Removals
from raftctl.runbook.apply.replaced import differences_in, no_downgrade, settings_known
from raftctl.runbook.apply.strays import Strays, decide, how_to_decide, revocations
from raftctl.runbook.builtin.rolling_restart import RestartParams, RestartState, RollingRestart, restart_order
from raftctl.runbook.framework import Plan
from raftctl.session import Session
from raftctl.text import listed, node_list, printable


class ApplyParams(msgspec.Struct, frozen=True, kw_only=True):
    """The parameters of `cluster apply`.

    Attributes:
        timers: The node for each timer that was named, or `NOWHERE` to remove it.
        keep: The ids of credentials that only the machines have, to be added to the directory.
        revoke: The ids of such credentials that are to be revoked.
    """

    directory: str
    package: str = ""
    timers: dict[str, int] = {}
    keep: list[str] = []
    revoke: list[str] = []
    may_init: bool = True
    timeout_s: float

    @property
    def command(self) -> Command:
        """`cluster apply` with the operator's options, so that advice can repeat it."""
        timer_options = {f"{timer}_on": "none" if node == NOWHERE else node for timer, node in self.timers.items()}
        command = Command("cluster apply", package=self.package or None, no_init=not self.may_init)
        return command.with_options(**timer_options, keep=self.keep, revoke=self.revoke)


class ApplyState(RestartState, kw_only=True):
    """What the plan has decided, and what the run has found.

    Attributes:
        order: The nodes to restart, in that order. The field comes from `RestartState`.
        idle: The nodes at the start of `order` that take no part in the cluster.
        rollbacks: The idle nodes whose unfinished rollback the run inherits.
        is_empty: Whether no machine has data, and no node reports a cluster.
        urls: The nodes whose machines the run works on.
        endpoints: The URLs of the members, for the timers.
        environment: The name of the Python environment that `--package` installs.
        digest: The digest of the files and the package that the plan was made for.
        starts: The nodes whose service is started.
        new_tokens: The timers whose token is replaced or removed.
        kept: The ids of the strays that are added to the directory. See `strays.py`.
        revoked: The ids of the strays, and of the tokens of removed nodes, that are revoked.
        undecided: The label of each stray that the run has left on a machine, by its id.
        removals: What the run does on the machines of removed nodes.
        optional: The machines that the directory names, but that are not members yet. They may be long gone,
            so their failure does not stop the run.
        waiting: The nodes that are known to wait to become members, even if they have data.
        forms: Whether the run forms a new cluster.
        changes: The planned changes of each machine.
        differences: The old and new values of the plan, for the result.
        approved: What the run may overwrite on each machine.
        broken: The nodes whose present software does not start.
        left: For each node that the run could not bring to its intended state, the reason.
        inactive: For each node that has all its files, but cannot follow a leader yet, the reason.
    """

    idle: list[int] = msgspec.field(default=[])
    rollbacks: list[int] = msgspec.field(default=[])
    is_empty: bool = False
    urls: dict[int, str] = msgspec.field(default={})
    endpoints: list[str] = msgspec.field(default=[])
    environment: str = ""
    digest: str = ""
    starts: list[int] = msgspec.field(default=[])
    new_tokens: list[str] = msgspec.field(default=[])
    kept: list[str] = msgspec.field(default=[])
    revoked: list[str] = msgspec.field(default=[])
    undecided: dict[str, str] = msgspec.field(default={})
    removals: Removals = msgspec.field(default_factory=Removals)
    optional: list[int] = msgspec.field(default=[])
    waiting: list[int] = msgspec.field(default=[])
    forms: bool = False
    changes: dict[int, list[str]] = msgspec.field(default={})
    differences: list[dict[str, Any]] = msgspec.field(default=[])
    approved: dict[int, list[str]] = msgspec.field(default={})
    broken: list[int] = msgspec.field(default=[])
    left: dict[int, str] = msgspec.field(default={})
    inactive: dict[int, str] = msgspec.field(default={})

    @property
    def installs(self) -> bool:
        return bool(self.changes or self.new_tokens or self.kept or self.revoked)

    @property
    def has_work(self) -> bool:
        return bool(self.installs or self.forms or self.order or self.removals.changes)

    def rolling_restart(self, timeout_s: float) -> RollingRestart:
        """Return the runbook whose rules and steps restart the nodes."""
        params = RestartParams(only=self.order, drivers=dict.fromkeys(self.order, "ssh"), timeout_s=timeout_s)
        runbook = RollingRestart(params)
        runbook.state = self
        return runbook


class _Restarts(NamedTuple):
    """The nodes that a run restarts, and the rules and the sentences that its plan shows for that."""

    order: list[int]
    rules: Sequence[Finding]
    sentences: Sequence[Hint]

    def then(self, later: _Restarts) -> _Restarts:
        """Return these restarts followed by `later` ones, without repeating a rule that has the same result."""
        rules = [*self.rules, *(one for one in later.rules if one not in self.rules)]
        return _Restarts([*self.order, *later.order], rules, [*self.sentences, *later.sentences])

    def postponed(self) -> _Restarts:
        return _Restarts(order=[], rules=[one.as_warning() for one in self.rules], sentences=[])


@dataclass(frozen=True)
class Survey:
    """The results of a dry run on every machine, from which plans are made.

    Attributes:
        draft: The state from which the requests of the dry run were made. A plan narrows it to
            the machines that have answered, and to the work that they need.
        reports: The answer of each machine on which the dry run succeeded, by node.
        errors: The failure of each other machine, by node.
        reserved: The nodes that the unfinished run of another runbook may have stopped on purpose.
    """

    params: ApplyParams
    folder: CertificateFolder
    draft: ApplyState
    reports: Mapping[int, Report]
    errors: Mapping[int, CtlError]
    lost_tokens: LostTokens = field(default_factory=LostTokens)
    reserved: Collection[int] = ()

    @cached_property
    def strays(self) -> Strays:
        """The strays, sorted by what happens to them. The lost tokens of timers are among the revoked ones."""
        if not self.reports:  # every machine has failed, which the rule `machines-ready` reports
            return Strays([], [], [])
        params = self.params
        decided = decide(self.folder, self.reports.values(), keep=params.keep, revoke=params.revoke, timers=params.timers)
        lost = self.lost_tokens.among([*self.folder.tokens(), *decided.undecided], self.reports.values())
        revoked = [*decided.revoked, *lost]
        undecided = [one for one in decided.undecided if one not in lost]
        return Strays(decided.kept, revoked, undecided)

    @property
    def _is_urgent(self) -> bool:
        if self.strays.kept or self.strays.revoked or self.draft.removals.changes:
            return True
        return any(one.changes_credentials or one.starts for one in self.reports.values())

    def plan(self, session: Session, observed: Observation, lock_holder: LockHolder | None) -> Plan:
        without_restarts = self._state_without_restarts(observed)
        findings = self._findings(observed, without_restarts)
        first_sentences = self._sentences_before_restarts(without_restarts)
        of_idle = self._restarts_of_idle(session, observed, lock_holder, without_restarts)
        with_idle = self._with_idle(without_restarts, of_idle.order, observed)
        restarts = of_idle.then(self._rolling_restarts(session, observed, lock_holder, with_idle))
        state = self._with_restarts(with_idle, restarts.order, observed)
        postponed = self._changes_at_restart([node for node in self.reports if node not in restarts.order])
        return Plan(
            what=f"update the machines of cluster {state.cluster}",
            findings=[*findings, *restarts.rules],
            steps=[
                *first_sentences,
                *self._sentences_of_restarts(restarts),
                *([f"form the cluster with {node_list([*self.draft.urls])}"] if state.forms else []),
                "check that each node uses its version, settings, certificate and tokens",
            ],
            notes=[*ended_drains(observed, state.order), *_grouped("left for a later run on", postponed), *self._notes()],
            tier=Tier.MODERATE if state.has_work else Tier.MILD,
            has_work=state.has_work,
            details={"differences": state.differences},
            state=state,
        )

    def _changes_without_restart(self) -> dict[int, list[str]]:
        """Return for each machine the changes that need no restart."""
        return {node: one.changes for node, one in self.reports.items() if one.changes}

    def _changes_at_restart(self, nodes: Sequence[int]) -> dict[int, list[str]]:
        """Return for each of these nodes the changes that wait for its restart, if it has any."""
        return {node: self.reports[node].at_restart for node in nodes if self.reports[node].at_restart}

    def _state_without_restarts(self, observed: Observation) -> ApplyState:
        """Return the state with which a run would begin, without the restarts."""
        reports = self.reports
        has_data = any(one.has_data for one in reports.values())
        return msgspec.structs.replace(
            self.draft,
            urls={node: self.draft.urls[node] for node in reports},
            starts=[node for node, one in reports.items() if one.starts],
            forms=self.draft.forms and not has_data,
            is_empty=not (has_data or self.errors or observed.membership.configs),
            new_tokens=[name for name in self.params.timers if self._must_change_token(name)],
            kept=[one.id for one in self.strays.kept],
            revoked=[one.id for one in self.strays.revoked],
            changes=self._changes_without_restart(),
            differences=differences_in(reports),
            approved={node: one.replaces for node, one in reports.items()},
            broken=[node for node, one in reports.items() if one.is_broken],
            left={node: error.message for node, error in self.errors.items()},
        )

    def _with_idle(self, state: ApplyState, idle: list[int], observed: Observation) -> ApplyState:
        rollbacks = [node for node in idle if self._has_unfinished_rollback(observed, node)]
        return msgspec.structs.replace(state, idle=idle, rollbacks=rollbacks)

    def _with_restarts(self, state: ApplyState, order: list[int], observed: Observation) -> ApplyState:
        """Return the state with the restarts of `order`, and with the changes that are made at those restarts."""
        changes = dict(state.changes)
        for node, at_restart in self._changes_at_restart(sorted(order)).items():
            changes[node] = [*self.reports[node].changes, *at_restart]
        stops_writes = len(observed.membership.voters) < 3
        return msgspec.structs.replace(state, order=order, changes=changes, stops_writes=stops_writes)

    def _sentences_before_restarts(self, state: ApplyState) -> list[Hint]:
        steps: list[Hint] = [f"here and on every node: keep {printable(label_of(one))}" for one in self.strays.kept]
        steps += [f"here and on every node: revoke {printable(label_of(one))}" for one in self.strays.revoked]
        steps += [self._token_sentence(name) for name in state.new_tokens]
        steps += _grouped("on", self._changes_without_restart())
        steps += state.removals.sentences()
        return steps

    def _sentences_of_restarts(self, restarts: _Restarts) -> list[Hint]:
        changes = self._changes_at_restart(sorted(restarts.order))
        return [*_grouped("one at a time, at the restart of", changes), *restarts.sentences]

    def _notes(self) -> list[Advice]:
        kept_edits = {node: report.kept for node, report in self.reports.items()}
        notes = _grouped("edits that stay on", kept_edits)
        notes += [
            Advice(f"removed node {node} cannot be disabled: {why}") for node, why in self.draft.removals.failed.items()
        ]
        return [*notes, *self.missing_timers()]

    # -- the rules ---------------------------------------------------------------------------------

    def _findings(self, observed: Observation, state: ApplyState) -> list[Finding]:
        """Return the rules of the plan, apart from those of the restarts."""
        return [
            self._machines_ready(observed, forms=state.forms),
            self._stays_revoked(),
            *self._credentials_known(),
            *backups_copied(self.reports, self.params.timers.get("backups")),
            *settings_known(self.reports),
            *no_downgrade(self.reports),
        ]

    def _machines_ready(self, observed: Observation, *, forms: bool) -> Finding:
        """Return the rule `machines-ready`. It only warns if the run can do without the machines that failed."""
        errors = self.errors
        problems = troubles(self.reports, errors)
        hint = Advice(*(error.hint for error in errors.values()))
        if forms and any(error.code in {"unreachable", "login_failed"} for error in errors.values()):
            hint = Advice(hint, "if a host is mistyped, run `cluster new` again with the right hosts")
        rule = finding("machines-ready", not problems, problems or "all are ready", "every machine is ready", hint=hint)
        return rule if self._needs_every_machine(observed, forms=forms) else rule.as_warning()

    def _needs_every_machine(self, observed: Observation, *, forms: bool) -> bool:
        """Return whether the run is refused if machines have failed, rather than going on without them."""
        have_all_failed = not self.reports
        has_machine_of_timer_failed = any(node in self.errors for node in self.params.timers.values())
        return forms or have_all_failed or has_machine_of_timer_failed or self._upgrade_needs_every_machine(observed)

    def _upgrade_needs_every_machine(self, observed: Observation) -> bool:
        """Return whether `--package` forbids going on without the machines that failed.

        An upgrade may leave out machines that are no members yet. If there is urgent work, it may also leave out
        those whose node does not answer.
        """
        is_upgrade = bool(self.params.package)
        if not is_upgrade or self._have_only_optional_machines_failed():
            return False
        would_miss_running_node = any(observed.status(node) is not None for node in self.errors)
        return would_miss_running_node or not self._is_urgent

    def _have_only_optional_machines_failed(self) -> bool:
        """Return whether some machines have failed, all of them are `optional`, and no other reports a problem."""
        if not self.errors or any(report.problems for report in self.reports.values()):
            return False
        return all(node in self.draft.optional for node in self.errors)

    def _stays_revoked(self) -> Finding:
        """Return the rule that no credential is *returning*: removed by a machine before, and brought back by this run."""
        returning = sorted({name for report in self.reports.values() for name in report.returning})
        revoked_tokens = self._recorded_as_revoked(returning)
        hint = Advice(f"use the latest copy of {self.folder.path}", "to grant this access, add --override stays-revoked")
        if not returning:
            measured = "none returns"
        elif revoked_tokens:  # the revocation is certain, so the hint offers no override
            measured = printable(f"{self.folder.tokens_file} still has the revoked {listed(map(label_of, revoked_tokens))}")
            revoke = self.folder.command(Command("token revoke", *dict.fromkeys(one.id for one in revoked_tokens)))
            hint = Advice("to record that in this copy", revoke, "then repeat the command")
        else:
            measured = printable(f"the {listed(returning)} may have been revoked")
        return finding(
            "stays-revoked", not returning, measured, "no removed credential returns", hint=hint, overridable=True
        )

    def _recorded_as_revoked(self, credentials: list[str]) -> list[TokenLine]:
        """Return the directory's lines that grant one of these credentials, although their revocation is recorded."""
        revoked_ids = revocations(self.folder, self.reports.values())
        revoked_lines = [line for line in self.folder.tokens() if line.id in revoked_ids]
        return [line for line in revoked_lines if any(name in credentials for name in credentials_in(str(line)))]

    def _credentials_known(self) -> list[Finding]:
        if not (undecided := self.strays.undecided):
            return []
        measured = printable(f"only the machines have {listed(map(label_of, undecided))}; that access stays")
        hint = how_to_decide(self.folder, [one.id for one in undecided])
        return [finding("credentials-known", False, measured, "--keep ID or --revoke ID", hint=hint).as_warning()]

    # -- the restarts ------------------------------------------------------------------------------

    def _restarts_of_idle(
        self, session: Session, observed: Observation, lock_holder: LockHolder | None, state: ApplyState
    ) -> _Restarts:
        """Return the restarts of the idle nodes. If they would be refused while there is urgent work, they are postponed."""
        restarts = _Restarts(order=[], rules=[], sentences=[])
        for node, report in self.reports.items():
            rule = stops_no_voter(observed, node, is_empty=state.is_empty)
            if rule.verdict.refuses or not self._is_due_if_idle(observed, node):
                continue
            rules = [rule]
            if not state.is_empty:
                rules += [config_settled(observed, node), no_other_recovering(observed, node, may_be_blank=True)]
                rules.append(no_lock(observed, node, lock_holder))
            sentence = f"with version {report.version}: restart node {node}, which takes no part"
            if self._has_unfinished_rollback(observed, node):
                sentence += "; if it still takes none, put back what it had when it last worked"
            restarts = restarts.then(_Restarts([node], rules, [sentence]))
        return restarts.postponed() if self._is_urgent and _would_refuse(session, restarts.rules) else restarts

    def _is_due_if_idle(self, observed: Observation, node: int) -> bool:
        report = self.reports[node]
        may_run = node in observed.membership.members or node in self.draft.waiting or not report.has_data
        if report.problems or node in self.reserved or not may_run:
            return False
        return report.needs_restart or self._has_unfinished_rollback(observed, node)

    def _has_unfinished_rollback(self, observed: Observation, node: int) -> bool:
        """Return whether an idle node has had a change that it may not have survived."""
        return self.reports[node].can_roll_back and may_return(observed, node)

    def _rolling_restarts(
        self, session: Session, observed: Observation, lock_holder: LockHolder | None, state: ApplyState
    ) -> _Restarts:
        """Return the other restarts that are due, as `rolling-restart` would plan them.

        If the restarts would be refused while there is urgent work or an idle node, they are postponed.
        """
        due = {node: one for node, one in self.reports.items() if one.needs_restart and not one.problems}
        order = [node for node in restart_order(observed, only=()) if node in due and node not in state.idle]
        if not order:
            return _Restarts(order=[], rules=_overridden_restart_rules(session, observed), sentences=[])

        returning = [node for node in state.idle if may_return(observed, node)]
        without_idle = reduce(Observation.without, returning, observed)
        rolling_restart = msgspec.structs.replace(state, order=order).rolling_restart(self.params.timeout_s)
        plan = rolling_restart.plan(session, without_idle, lock_holder)
        needless = self._needless_restart_rules(observed, state, returning)
        way_out = how_to_force(observed, state.urls, order, self.folder.command(self.params.command))
        rules = [_with_hint(one, "all-healthy", way_out) for one in plan.findings if one.rule not in needless]
        sentences = [
            Advice(f"with version {due[node].version}: {step}") for node, step in zip(order, plan.steps, strict=True)
        ]
        restarts = _Restarts(order, rules, sentences)
        has_other_work = self._is_urgent or bool(state.idle)
        return restarts.postponed() if has_other_work and _would_refuse(session, rules) else restarts

    def _needless_restart_rules(self, observed: Observation, state: ApplyState, returning: Collection[int]) -> set[str]:
        """Return the rules of `rolling-restart` that this plan does not need. The `returning` nodes are restarted first."""
        needless = {"settings-valid"}  # the survey has checked the new settings
        started_with_data = {node for node in state.starts if self.reports[node].has_data}.union(returning)
        if started_with_data and started_with_data.issuperset(observed.down):
            # The run itself starts every node that is down, and each restart waits for a healthy cluster.
            needless.add("all-healthy")
        return needless

    # -- the timers --------------------------------------------------------------------------------

    @property
    def _tokens_with_kept_strays(self) -> list[TokenLine]:
        return [*self.folder.tokens(), *self.strays.kept]

    def _has_working_timer(self, timer: str, node: int) -> bool:
        """Return whether a node has the timer, with a valid token."""
        valid = {line.digest.hex() for line in self._tokens_with_kept_strays}
        return node in self.reports and self.reports[node].timers.get(timer) in valid

    def _has_token(self, timer: str) -> bool:
        """Return whether a timer's owner has a token that is not among the revoked ones."""
        return any(
            line.name == TIMERS[timer].owner for line in self._tokens_with_kept_strays if line not in self.strays.revoked
        )

    def _must_change_token(self, timer: str) -> bool:
        """Return whether the token of a timer that the command line names must be added, replaced or removed."""
        node = self.params.timers[timer]
        if node == NOWHERE:
            return self._has_token(timer)
        return not self._has_working_timer(timer, node)

    def _token_sentence(self, name: str) -> str:
        timer = TIMERS[name]
        node = self.params.timers[name]
        parts = []
        if self._has_token(name):
            parts.append(f"remove the token of {timer.owner}")
        if node != NOWHERE:
            parts.append(f"add a new {timer.role} token of {timer.owner}, whose secret only node {node} gets")
        return f"here and on every node: {'; '.join(parts)}"

    def missing_timers(self) -> list[Advice]:
        """Return a note for each timer that works on no node, although a token or a machine shows that it was set up.

        The timers that the command line names are left out.
        """
        revoked_owners = {one.name for one in self.strays.revoked}
        notes = []
        for timer in TIMERS:
            if timer not in self.params.timers and self._is_missing(timer, revoked_owners):
                command = self.folder.command(Command("cluster apply").with_options(**{f"{timer}_on": NODE}))
                notes.append(Advice(f"no working timer for {timer} was found; to install one", command))
        return notes

    def _is_missing(self, timer: str, revoked_owners: set[str]) -> bool:
        """Return whether a timer was set up, but works on no node. `revoked_owners` lose a token in this run."""
        had_token = self._has_token(timer) or TIMERS[timer].owner in revoked_owners
        is_on_a_machine = any(timer in one.timers for one in self.reports.values())
        if not had_token and not is_on_a_machine:
            return False
        return not any(self._has_working_timer(timer, node) for node in self.reports)


def _with_hint(found: Finding, rule: str, hint: Advice) -> Finding:
    """Return the finding, with a further hint if it is of this rule."""
    return msgspec.structs.replace(found, hint=Advice(found.hint, hint)) if found.rule == rule else found


def _would_refuse(session: Session, rules: Sequence[Finding]) -> bool:
    """Return whether these rules refuse the run once the operator's `--override` options are applied."""
    return bool(refusal(apply_relevant_overrides(rules, session.flags.override), ""))


def _overridden_restart_rules(session: Session, observed: Observation) -> list[Finding]:
    """Return the rules of a restart that `--override` names, for a plan without restarts.

    An `--override` of a rule that the plan lacks is an error. With these rules, the same command is still accepted
    when it is repeated after the last restart.
    """
    writes = finding("writes-go-on", True, "no node is restarted", "at least 3 voters", overridable=True)
    return [one for one in (writes, no_lock(observed, NO_NODE, None)) if one.rule in session.flags.override]


def troubles(reports: Mapping[int, Report], errors: Mapping[int, CtlError]) -> str:
    """Return what went wrong on the machines, or "". A cause that several machines share is named once."""
    causes = {node: list(error.reasons) or [error.message] for node, error in errors.items()}
    causes |= {node: report.problems for node, report in reports.items()}
    return "; ".join(f"{nodes}: {text}" for nodes, texts in _by_nodes(causes).items() for text in texts)


def _grouped(heading: str, changes: Mapping[int, Sequence[str]]) -> list[Advice]:
    """Return the changes, one on each line, below the nodes that have them in common."""
    return [Advice(f"{heading} {nodes}:", *lines) for nodes, lines in _by_nodes(changes).items()]


def _by_nodes(texts: Mapping[int, Sequence[str]]) -> dict[str, list[str]]:
    """Return each text once, under a key such as "nodes 1 and 3"."""
    groups: dict[str, list[str]] = {}
    distinct_texts = dict.fromkeys(text for texts_of_node in texts.values() for text in texts_of_node)
    for text in distinct_texts:
        nodes = [node for node in texts if text in texts[node]]
        groups.setdefault(node_list(nodes), []).append(printable(text))
    return groups
