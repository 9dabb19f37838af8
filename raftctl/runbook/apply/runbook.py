"""The steps of `cluster apply`: install on all machines at once, form the cluster, restart one node at a time, and check.

A rollback puts the previous settings and software back only on a node that did not come back from its restart.
Credentials are never rolled back. An unfinished run is not continued: the machines show what is left to do, so a
repeated command makes a new plan. That plan also inherits an unfinished rollback (`idle.py`).

A plan is made from a *survey*, which is a dry run of the installer on every machine (`planning.py`). A *stray* is a
credential that a machine has, and that the certificate directory does not know (`strays.py`).

A *timer* is a systemd timer that runs backups or repairs on one machine. It has a token of its own, whose name in the
tokens file is the timer's `owner`. `ApplyState` in `planning.py` describes the fields of the state.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from functools import cached_property
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from raft_engine.common.installer.clients import label_of
from raft_engine.common.installer.machine import Report, Request
from raft_engine.common.installer.settings import differing
from raft_engine.common.installer.timers import TIMERS
from raft_engine.common.run_record import RunProgress
from raft_engine.common.settings.service_layout import SERVICE
from raft_engine.common.system.paths import exists
from raftctl.actions.action import WAIT_S
from raftctl.actions.recovery.new_cluster import init_rule, replaced_clusters
from raftctl.actions.reports.inventory import Inventory, is_in_context, take_inventory
from raftctl.advice import DIR, FILE, NO_ADVICE, NODE, Advice, Command, see
from raftctl.checks.findings import Finding, LockHolder, finding
from raftctl.cluster.models import Address
from raftctl.cluster.observation import ALL_NODES, Observation
from raftctl.config.editing import change_context
from raftctl.credentials.certificate_folder import CertificateFolder
from raftctl.credentials.machine_notes import NOWHERE, how_to_give_up, how_to_record
from raftctl.credentials.tokens import TOKENS_FILE, Token, new_token
from raftctl.errors import CtlError, ExitCode, usage
from raftctl.output.render import Part
from raftctl.runbook.apply import removals
from raftctl.runbook.apply.delivery import LIMIT_S, Package, deliver, digest_of, files_of, host_in, read_package, urls_of
from raftctl.runbook.apply.evidence import why_inactive, why_not_applied, why_not_following
from raftctl.runbook.apply.gaps import explain_errors, warn_of_gaps
from raftctl.runbook.apply.idle import IdleRestart, how_to_force
from raftctl.runbook.apply.planning import ApplyParams, ApplyState, Survey, troubles
from raftctl.runbook.apply.replaced import add_unused, copy_id, sender_of
from raftctl.runbook.apply.restart import Restart, takes_part
from raftctl.runbook.apply.strays import how_to_decide, strays_in
from raftctl.runbook.framework import Plan, Run, Runbook, Step
from raftctl.runbook.lock import current_run
from raftctl.runbook.state import Facts
from raftctl.runbook.steps.goal import reach
from raftctl.runbook.steps.node_outage import wait_until_healthy
from raftctl.session import Session
from raftctl.text import listed, node_list, printable

_LOADED_S: Final = 30.0
"""The time limit for the nodes to load their files, and to follow the leader."""
_NO_DIGEST: Final = ""
"""A digest that matches no files, so that the rule `same-files` refuses the run."""


class _OtherRun(NamedTuple):
    """What the cluster's unfinished run, if there is one, means for this run."""

    reserved_nodes: Collection[int] = ()
    """The nodes that this run must not start, because the other run may have stopped them on purpose."""
    is_of_other_runbook: bool = False


class Apply(Runbook):
    """The runbook that makes the machines what the certificate directory and the package describe."""

    name = "cluster-apply"
    state: ApplyState
    rolled_back = "no further node was restarted; credentials, [tls] and [security] stay as installed"

    def __init__(self, params: ApplyParams) -> None:
        self.params: ApplyParams = params
        self.state = ApplyState()  # the receipt of a finished run is shown again without a `Run`
        self._folder = CertificateFolder(Path(params.directory))
        self.command = self._folder.command(params.command)
        self._survey: Survey | None = None
        """The survey, if this process has made the plan. A resumed run has none."""
        self._next_commands = NO_ADVICE
        """The commands that the receipt suggests."""
        self._way_out = NO_ADVICE
        """What to do about the nodes that the run has left, other than repeating the command."""

    @property
    def goal(self) -> str:
        """All runs have the same goal, so that a run replaces every unfinished one, whatever its package."""
        return self.name

    @property
    def needs_nodes(self) -> bool:
        return False

    def inherit(self, session: Session, observed: Observation, progress: RunProgress) -> None:
        """Take nothing over from an unfinished run, because the machines show what is left to do or to roll back."""

    def takes_lock(self, facts: Facts, observed: Observation) -> bool:
        """Return whether the run restarts nodes, or replaces an unfinished run whose lock it must release."""
        restarts_nodes = bool(facts.get("order")) and not facts.get("is_empty")  # empty nodes can store no lock
        replaces_run = bool(facts.get("took_over"))
        return restarts_nodes or (replaces_run and observed.leader is not None)

    @cached_property
    def _package(self) -> Package:
        return read_package(Path(self.params.package)) if self.params.package else Package("", {})

    # -- the requests ------------------------------------------------------------------------------

    def _base_request(self, node: int) -> Request:
        """Return a request without files and timers. Only a request with files may start the service."""
        state = self.state
        was_surveyed = node in state.approved
        return Request(
            cluster=state.cluster,
            node=node,
            environment=state.environment,
            endpoints=state.endpoints,
            is_member=state.urls[node] in state.endpoints,
            keeps_previous=True,
            approved=state.approved.get(node),
            is_tried=was_surveyed and node not in state.broken,  # the survey has seen the present software start
        )

    def _files_request(self, node: int) -> Request:
        """Return a request that installs the node's files and the package."""
        return replace(
            self._base_request(node),
            files=files_of(self._folder, node, self.state.removals.decommissioned),
            members=self.state.removals.members,
            wheels=self._package.wheels,
            starts=node in self.state.starts,
            sender=sender_of(self._folder.path),
            copy=copy_id(self._folder.path),
        )

    def _dry_run_request(self, node: int) -> Request:
        """Return a request that only reports what installing the files would do."""
        return replace(self._files_request(node), dry_run=True, allows_revoked=True)

    def _survey_request(self, node: int, observed: Observation) -> Request:
        """Return a dry run of all that the run asks of a machine: the files and the timers."""
        return replace(self._dry_run_request(node), timers=self._timers_of(node), is_up=takes_part(observed, node))

    def _timers_request(self, node: int, observed: Observation) -> Request:
        """Return a request that sets the timers, and installs no files."""
        return replace(self._base_request(node), timers=self._timers_of(node), is_up=takes_part(observed, node))

    def _timers_of(self, node: int) -> dict[str, bool]:
        """Return for each timer that the command names whether it runs on this node's machine."""
        return {name: timer_node == node for name, timer_node in self.params.timers.items()}

    # -- the plan ----------------------------------------------------------------------------------

    def plan(self, session: Session, observed: Observation, lock_holder: LockHolder | None) -> Plan:
        self._survey = self._survey or self._make_survey(session, observed, lock_holder)
        return self._survey.plan(session, observed, lock_holder)

    def _make_survey(self, session: Session, observed: Observation, lock_holder: LockHolder | None) -> Survey:
        """Set a provisional `state`, and make a dry run with it. The survey gets a copy, the `draft` of the plan's state."""
        inventory = take_inventory(session, self._folder, observed)
        warn_of_gaps(session, self._folder, inventory)
        urls = urls_of(inventory)
        self._check_timer_nodes(urls)

        has_existed = self._has_existed(session, observed, urls)
        other_run = self._other_run(session, observed, lock_holder)
        endpoint_nodes = observed.membership.members or urls  # before the cluster is formed, every machine is an endpoint
        self.state = ApplyState(
            cluster=session.cluster_name(observed) or self._folder.domain,
            optional=_optional_machines(session, observed, inventory),
            waiting=sorted(inventory.waiting),
            urls=urls,
            endpoints=[urls[node] for node in endpoint_nodes],
            environment=self._package.environment,
            starts=[node for node in urls if node not in other_run.reserved_nodes],
            forms=self.params.may_init and not has_existed,
        )

        digest_before_survey = self._digest()
        survey = self._examine(session, observed, inventory, other_run)
        survey.draft.digest = self._digest_for_plan(survey, digest_before_survey)
        return survey

    def _check_timer_nodes(self, urls: Mapping[int, str]) -> None:
        """Refuse a timer for a node that is not among `urls`."""
        timer_nodes = {node for node in self.params.timers.values() if node != NOWHERE}
        if unknown := sorted(timer_nodes - urls.keys()):
            raise usage(f"there is no {node_list(unknown)} for a timer", f"choose one of {node_list([*urls])}")

    def _has_existed(self, session: Session, observed: Observation, urls: Mapping[int, str]) -> bool:
        """Return whether these machines are known to have had a cluster, or a node has run in this directory."""
        if observed.membership.members:
            return True
        if replaced_clusters(session, {node: Address(management=url) for node, url in urls.items()}):
            return True
        return any(exists(directory / "data/log") for directory in self._folder.machines.values())

    def _other_run(self, session: Session, observed: Observation, lock_holder: LockHolder | None) -> _OtherRun:
        unfinished = current_run(session, observed)
        if unfinished is None:
            return _OtherRun()
        if self.name not in unfinished.id:  # the id of a run contains the name of its runbook
            return _OtherRun(reserved_nodes=unfinished.nodes, is_of_other_runbook=True)
        is_still_locked = lock_holder is not None and "no-lock" not in session.flags.override
        if is_still_locked:  # another `cluster apply` may be in progress
            return _OtherRun(reserved_nodes=unfinished.nodes)
        return _OtherRun()  # an abandoned `cluster apply`, which this run replaces

    def _examine(self, session: Session, observed: Observation, inventory: Inventory, other_run: _OtherRun) -> Survey:
        """Make a dry run on the machines of `state`, and on those of removed nodes."""
        urls = self.state.urls
        settings_in_use = session.client.settings([one.node_id for one in observed.of_members])
        session.output.note(f"examining the machines of {node_list([*urls])}")
        with session.deadline.paused():
            # The removed machines come first, because the members are told which of them are decommissioned.
            self.state.removals, lost_tokens = removals.examine(
                self._folder, inventory, observed, is_busy=other_run.is_of_other_runbook
            )
            reports, errors = deliver(urls, {node: self._survey_request(node, observed) for node in urls})
        explain_errors(self._folder, inventory, observed, errors)
        # A machine may have all its files, while its running node does not use them yet, and so needs a restart.
        for node, report in reports.items():
            status = observed.status(node)
            if status is not None and node in settings_in_use and not report.problems:
                add_unused(report, status.version, settings_in_use[node])
        draft = msgspec.structs.replace(self.state)
        reserved = other_run.reserved_nodes if other_run.is_of_other_runbook else ()
        return Survey(self.params, self._folder, draft, reports, errors, lost_tokens, reserved)

    # -- noticing edits of the files ---------------------------------------------------------------

    def _digest_for_plan(self, survey: Survey, digest_before_survey: str) -> str:
        """Return the digest that the files must keep throughout the run.

        It covers only the tokens that the run leaves alone. Those to be revoked are ignored, and the kept strays
        are not in the directory yet.
        """
        if self._digest() != digest_before_survey:  # the survey is already out of date
            return _NO_DIGEST
        tokens_to_revoke = {one.id for one in survey.strays.revoked}
        return self._digest(ignored_token_ids=tokens_to_revoke)

    def _has_files_of_plan(self) -> bool:
        """Return whether the files are as planned, apart from the tokens that the run itself adds or revokes."""
        changed_by_run = {*self.state.kept, *self.state.revoked}
        return self._digest(ignored_token_ids=changed_by_run) == self.state.digest

    def _digest(self, *, ignored_token_ids: Collection[str] = ()) -> str:
        """Return a digest of the package, the nodes' files and the tokens.

        The tokens of the command's timers are always ignored, because the run may replace them.
        """
        files_without_tokens = [files_of(self._folder, node) | {TOKENS_FILE: ""} for node in self._folder.node_ids()]
        timer_owners = {TIMERS[name].owner for name in self.params.timers}
        tokens = [one for one in self._folder.tokens() if one.name not in timer_owners and one.id not in ignored_token_ids]
        return digest_of([self._package.environment, files_without_tokens, tokens])

    # -- the steps ---------------------------------------------------------------------------------

    def steps(self) -> Sequence[Step]:
        state = self.state
        steps = []
        if state.installs:
            steps.append(Step(name="install", title="Install on the machines", rules=self._same_files, do=self._install))
        if state.removals.changes:
            steps.append(removals.disabling(self._folder, state.removals, self.command))
        steps += [self._restart_of(node) for node in state.idle]
        if state.forms:
            steps.append(Step(name="form", title="Form the cluster", rules=self._all_blank, do=self._form))
        steps += [self._restart_of(node) for node in state.order if node not in state.idle]
        steps.append(Step(name="check", title="Check the nodes", do=self._finish))
        return steps

    def _restart_of(self, node: int) -> Step:
        """Return the node's step of `rolling-restart`, extended by the switch to the new settings and software."""
        plain = self.state.rolling_restart(self.params.timeout_s).step_of(node)
        if node in self.state.broken:
            # The driver's check runs the present software, which does not start. That must not prevent its replacement.
            plain = msgspec.structs.replace(plain, try_tools=lambda _run: None)
        fields = (plain, self._base_request(node), self._deliver_or_fail, self.command, self.params.timeout_s)
        if node in self.state.idle:
            return IdleRestart(*fields, inherits_rollback=node in self.state.rollbacks, is_empty=self.state.is_empty).step
        return Restart(*fields).step

    def _deliver_or_fail(self, run: Run, requests: Mapping[int, Request]) -> dict[int, Report]:
        if self.state.has_work:
            run.session.changes.begin_on_machine()
        reports, errors = deliver(self.state.urls, requests, run.poll(LIMIT_S))
        if errors:
            hint = Advice(*(error.hint for error in errors.values()), Advice("to go on", self.command))
            others = f"; the step succeeded on {node_list([*reports])}" if reports else ""
            raise CtlError("command_failed", troubles(reports, errors) + others, hint=hint)
        return reports

    def _same_files(self, _run: Run, _observed: Observation) -> list[Finding]:
        is_same = self._has_files_of_plan()
        hint = Advice("to make a new plan", self.command)
        measured = "unchanged" if is_same else "the files or the package have changed"
        return [finding("same-files", is_same, measured, "the files of the plan", hint=hint)]

    def _install(self, run: Run) -> str:
        if self.state.kept or self.state.revoked:
            self._record_decisions(run)
        timer_tokens = self._replace_timer_tokens()
        allows_revoked = "stays-revoked" in run.overrides
        requests = {node: replace(self._files_request(node), allows_revoked=allows_revoked) for node in self.state.urls}
        for timer, token in timer_tokens.items():
            timer_node = self.params.timers[timer]
            token_file = TIMERS[timer].token
            requests[timer_node].files[token_file] = f"{token.secret}\n"
        self._deliver_or_fail(run, requests)
        return f"started {node_list(self.state.starts)}" if self.state.starts else ""

    def _record_decisions(self, run: Run) -> None:
        """Write the kept and the revoked strays into the directory."""
        state = self.state
        folder = self._folder
        reports = self._reports_with_strays(run)
        with folder.together():
            strays = strays_in(folder, reports.values())
            folder.change_tokens(
                add=[one for one in strays if one.id in state.kept],
                revoke=[one for one in (*strays, *folder.tokens()) if one.id in state.revoked],
            )

    def _reports_with_strays(self, run: Run) -> Mapping[int, Report]:
        """Return reports that have the lines of the machines' tokens files.

        The journal has only the ids of the strays, because others may read it. So a resumed run, which has no survey,
        asks the machines again.
        """
        if self._survey is not None:
            return self._survey.reports
        requests = {node: self._dry_run_request(node) for node in self.state.urls}
        return self._deliver_or_fail(run, requests)

    def _replace_timer_tokens(self) -> dict[str, Token]:
        """Revoke the old tokens of the timers that change, and return the new tokens by the timers' names."""
        changing_timers = self.state.new_tokens
        if not changing_timers:
            return {}
        enabled_timers = [timer for timer in changing_timers if self.params.timers[timer] != NOWHERE]
        tokens = {timer: new_token(TIMERS[timer].role, TIMERS[timer].owner) for timer in enabled_timers}
        owners = {TIMERS[timer].owner for timer in changing_timers}
        with self._folder.together():
            earlier = [line for line in self._folder.tokens() if line.name in owners]
            self._folder.change_tokens(add=[token.line for token in tokens.values()], revoke=earlier)
        return tokens

    def _advertised_addresses(self, observed: Observation) -> dict[int, Address]:
        """Return the addresses of those of the run's nodes that answer."""
        return {one.node_id: one.advertised for one in observed.statuses if one.node_id in self.state.urls}

    def _all_blank(self, run: Run, observed: Observation) -> list[Finding]:
        """Return the rules for forming the cluster. There are none once it is formed."""
        if observed.membership.configs:
            return []
        members = self._advertised_addresses(observed)
        unfit = [f"node {node} does not answer at {url}" for node, url in self.state.urls.items() if node not in members]
        unfit += [one.data_elsewhere.detail for one in observed.statuses if one.data_elsewhere]
        unfit += [one.measured for one in replaced_clusters(run.session, members)]
        hint = Advice("check the data directories, and that firewalls admit the ports of node.toml", "then", self.command)
        wanted = "every node answers, and has never had data"
        return [
            finding("all-blank", not unfit, "; ".join(unfit) or wanted, wanted, hint=hint),
            init_rule(run.session, members),
        ]

    def _form(self, run: Run) -> str:
        def is_formed(observed: Observation) -> bool:
            return bool(observed.membership.configs)

        def init_if_all_answer(observed: Observation) -> None:
            members = self._advertised_addresses(observed)
            if members.keys() == self.state.urls.keys():
                run.session.engine.init(members, wait_s=WAIT_S)

        try:
            reach(run, is_formed, init_if_all_answer, "no cluster was formed", told_by=ALL_NODES)
            run.session.pin_context(wait_until_healthy(run, self.params.timeout_s))
        except CtlError as error:
            error.add_hint("check that firewalls let the machines reach each other at the port of listen.raft")
            raise
        return ""

    def _finish(self, run: Run) -> str:
        """Set the timers, which need a cluster, and record what the run has achieved and what is left to do."""
        wait_if_time_left = run.poll(min(_LOADED_S, self.params.timeout_s), every_s=0.5)  # one limit for all nodes
        observed = self._await_followers(run, wait_if_time_left)
        if self._survey is not None and not self.state.has_work:  # the survey still describes the machines
            reports = self._survey.reports
            self._introduce_copy([node for node, one in reports.items() if one.is_copy_behind])
        else:  # the run has made changes, or it was resumed and so has no survey
            reports = self._set_timers(run, observed, wait_if_time_left)
        _default_to_ssh_driver(run.session)
        differences = {node: self._await_files(run, observed, node, reports[node], wait_if_time_left) for node in reports}
        observed = self._await_followers(run, wait_if_time_left)  # new certificates may have let further nodes in
        self._judge_nodes(observed, reports, differences)
        self._record_outcome(run, observed, reports)
        return ""

    def _await_followers(self, run: Run, wait_if_time_left: Callable[[], bool]) -> Observation:
        """Return a poll once every node that can follow a leader does so, or once the time is over."""
        while True:
            observed = run.client.observe()
            is_electing = observed.leader is None and observed.quorum.reached
            is_late = any(why_not_following(observed, node, url) for node, url in self.state.urls.items())
            if not (is_electing or is_late) or not wait_if_time_left():
                return observed

    def _introduce_copy(self, nodes: list[int]) -> None:
        """Record on these machines that this copy of the directory has the same settings as they do.

        A machine records which copies had its settings, so that a change from another copy causes a warning about
        overwriting a colleague's settings. This copy may match although it never sent them, for example after
        `git pull`. A failure is ignored, because it only causes a needless warning later.
        """
        if nodes and self._has_files_of_plan():
            deliver(self.state.urls, {node: replace(self._files_request(node), wheels={}) for node in nodes})

    def _set_timers(self, run: Run, observed: Observation, wait_if_time_left: Callable[[], bool]) -> Mapping[int, Report]:
        """Set the timers, and return the machines' reports.

        A timer may run as soon as it is enabled, so the nodes must first have loaded its token.
        """
        requests = {node: self._timers_request(node, observed) for node in self.state.urls}
        if any(node != NOWHERE for node in self.params.timers.values()):
            dry_runs = {node: replace(request, dry_run=True) for node, request in requests.items()}
            for node, report in self._deliver_or_fail(run, dry_runs).items():
                self._await_files(run, observed, node, report, wait_if_time_left)
        return self._deliver_or_fail(run, requests)

    def _await_files(
        self, run: Run, observed: Observation, node: int, report: Report, wait_if_time_left: Callable[[], bool]
    ) -> str:
        """Wait for a node to load its files. Return how it still differs from what was installed, or ""."""
        while True:
            difference = why_not_applied(run.session, self._folder, observed, node, self.state.urls[node], report)
            if not difference or not wait_if_time_left():
                return difference

    def _judge_nodes(self, observed: Observation, reports: Mapping[int, Report], differences: Mapping[int, str]) -> None:
        """Record in `state.left` and `state.inactive` why nodes are not up to date."""
        state = self.state
        for node, report in reports.items():
            url = state.urls[node]
            difference = differences[node] or why_not_following(observed, node, url)
            if problems := self._problems_of(node, report, not_applied=difference):
                state.left.setdefault(node, f"node {node}: {'; '.join(problems)}")
            elif why := why_inactive(observed, node, url):
                state.inactive[node] = f"node {node} {why}"
        due = [node for node, report in reports.items() if report.needs_restart and not report.problems]
        is_cluster_at_fault = bool(due) or any(not takes_part(observed, node) for node in state.left if node in reports)
        diagnosis = see("doctor") if is_cluster_at_fault else NO_ADVICE
        self._way_out = Advice(diagnosis, how_to_force(observed, state.urls, due, self._folder.command(self.params.command)))

    def _problems_of(self, node: int, report: Report, not_applied: str) -> list[str]:
        """Return all that is wrong with a node. `not_applied` says how it differs from what was installed, if it does."""
        problems = [problem for problem in report.problems if problem]
        if not_applied:
            problems.append(not_applied)
        if report.needs_restart:
            problems.append("needs a restart, which is not known to be safe now")
        if changes := self._changes_since_plan(node, report):
            problems.append(changes)
        return problems

    def _changes_since_plan(self, node: int, report: Report) -> str:
        """Return a sentence if an edit, or a colleague's command, has changed a machine's settings during the run."""
        if self._survey is None:
            return ""
        names = differing(self._survey.reports[node].settings, report.settings)
        if not names or report.problems:
            return ""
        return f"{listed(names)} changed on its machine after the plan was made"

    def _record_outcome(self, run: Run, observed: Observation, reports: Mapping[int, Report]) -> None:
        """Record the removals and what the operator still has to do, and set the exit code."""
        state = self.state
        removals.record(self._folder, state.removals, observed, reports, self.params.timers)
        self._next_commands = self._what_next(observed, reports)
        state.undecided = {one.id: printable(label_of(one)) for one in strays_in(self._folder, reports.values())}
        if state.left or state.undecided or state.removals.is_incomplete:
            run.session.exit_code = ExitCode.DEGRADED

    def _what_next(self, observed: Observation, reports: Mapping[int, Report]) -> Advice:
        """Return the commands that add the machines' nodes to the cluster, which this runbook never does itself."""
        members = observed.membership.nodes
        urls = self.state.urls
        if not members:
            return self._how_to_begin(reports)
        # A recovery begins with a single member, whose cluster continues an earlier one.
        is_recovering = len(members) == 1 and len(urls) > 1 and any(one.continues for one in observed.statuses)
        if is_recovering:
            others = [url for node, url in urls.items() if node not in members]
            return Advice("To finish the recovery", Command("recover finish", FILE, add=others))
        steps = [self._about_outsiders(observed, reports), self._about_members(observed, reports)]
        if observed.awaits_last_step:
            steps.append(Advice("To finish the upgrade, once you no longer need the way back", Command("finish-upgrade")))
        return Advice(*steps)

    def _how_to_begin(self, reports: Mapping[int, Report]) -> Advice:
        if self.state.left or any(one.has_data for one in reports.values()):
            return NO_ADVICE
        return Advice(
            "The nodes are empty, and no cluster was formed.",
            Advice("to restore a backup", Command("backup restore", FILE, member=[*self.state.urls.values()])),
            Advice("to begin without data", Command("init")),
        )

    def _about_outsiders(self, observed: Observation, reports: Mapping[int, Report]) -> Advice:
        """Return what to do about the machines whose nodes are no members."""
        steps = []
        joining_urls = []
        for node, url in self.state.urls.items():
            if node in observed.membership.nodes:
                continue
            if reports[node].has_data and node not in self.state.waiting:
                steps.append(Advice(f"Node {node} has data, but is no member.", how_to_record(self._folder, node)))
            else:
                joining_urls.append(url)
        if joining_urls:
            steps += _uses_of_new_nodes(observed, joining_urls)
        return Advice(*steps)

    def _about_members(self, observed: Observation, reports: Mapping[int, Report]) -> Advice:
        """Return what to do about the members that have moved, or have lost their data."""
        members = observed.membership.nodes
        urls = self.state.urls
        steps = []
        for node in sorted(urls.keys() & members):
            if host_in(urls[node]) != host_in(members[node].management):
                steps.append(Advice(f"Node {node} has moved", Command("member set-address", urls[node])))
            elif not reports[node].has_data and node in observed.down:
                steps.append(Advice(f"Node {node} is empty; to rebuild it", Command("rejoin-node", node)))
        return Advice(*steps)

    # -- the result --------------------------------------------------------------------------------

    def attention_hint(self, run: Run, *, way_back: bool) -> Advice:  # noqa: ARG002 (a new plan fits every case)
        log = f"a node's log is on its machine: sudo journalctl -u {SERVICE}"
        return Advice(log, "once the cause is fixed", self.command)

    def receipt(self, run: Run) -> Facts:  # noqa: ARG002 (the state is sufficient)
        state = self.state
        return {
            "changed": state.has_work,
            "applied": [node for node in state.urls if node not in state.left],
            "left": state.left,
            "inactive": state.inactive,
            "undecided": state.undecided,
            "changes": state.changes,
            "differences": state.differences,
            "formed": state.forms,
            "restarted": state.order,
            "disabled": state.removals.disabled,
            "not_disabled": state.removals.failed,
        }

    def receipt_lines(self, data: Mapping[str, Any]) -> list[Part]:
        if data["formed"]:
            result = "was formed"
        elif data["changed"]:
            result = "was updated"
        else:
            result = "was not changed"
        inactive = {int(node): why for node, why in data.get("inactive", {}).items()}
        up_to_date = [node for node in data["applied"] if node not in inactive]
        lines: list[Part] = [f"Cluster {data['cluster']} {result}. Up to date: {node_list(up_to_date)}."]
        lines += [f"Installed, but {why}." for why in inactive.values()]
        lines += [f"Not up to date: {why}" for why in data["left"].values()]
        # A node that is not in `urls` is one whose machine the plan has skipped.
        if skipped := [node for node in self.state.left if node not in self.state.urls]:
            lines.append(f"No tokens reached {node_list(skipped)}, so revoked ones may still work there.")
        if data["left"]:
            lines.append(self._how_to_complete())
        lines += self._removal_lines(data)
        if self._survey:  # a timer may have run on a machine that was removed or reinstalled
            lines += self._survey.missing_timers()
        if undecided := data.get("undecided"):
            lines.append(f"Still valid, but not in {self._folder.tokens_file}: {listed(undecided.values())}.")
            lines.append(how_to_decide(self._folder, [*undecided]))
        if self._next_commands:
            lines.append(self._next_commands)
        return lines

    def _how_to_complete(self) -> Advice:
        remedies = [error.hint for error in self._survey.errors.values()] if self._survey else []
        if self.state.broken and not self.params.package:
            again = Advice("To rebuild the software", self._folder.command(Command("cluster apply", package=DIR)))
        else:
            again = Advice("After a repair or a replacement", self.command)
        return Advice(*remedies, self._way_out, again)

    def _removal_lines(self, data: Mapping[str, Any]) -> list[Part]:
        lines: list[Part] = []
        if disabled := data.get("disabled"):
            lines.append(f"Disabled, with all data kept: removed {node_list(disabled)}.")
        for node, why in data.get("not_disabled", {}).items():
            lines.append(f"Removed node {node} was not disabled: {why}. While it runs, revoked tokens work there.")
            if int(node) not in self.state.removals.serving:
                lines.append(how_to_give_up(self._folder, node))
        return lines


def _optional_machines(session: Session, observed: Observation, inventory: Inventory) -> list[int]:
    """Return the nodes whose machines may fail without stopping the run, because they may be long gone."""
    if not observed.membership.members:  # forming a cluster needs every machine
        return []
    return [node for node, url in inventory.new.items() if not is_in_context(session, url)]


def _default_to_ssh_driver(session: Session) -> None:
    """Write the driver `ssh` into the context, unless the context names a driver."""
    settings = session.settings
    if settings.context_name and settings.context and not settings.context.driver:
        change_context(settings.context_name, lambda entry: msgspec.structs.replace(entry, driver="ssh"))


def _uses_of_new_nodes(observed: Observation, urls: Sequence[str]) -> list[Advice]:
    """Return how to add the new nodes, and how to replace a member. The latter comes first if a member is down."""
    add = Advice("To add to the cluster", Command("member add", *urls, voter=True))
    replaced_node = min(observed.down, default=NODE)
    swap = Advice("To replace a node", Command("replace-node", replaced_node, with_=urls[0]))
    return [swap, add] if observed.down else [add, swap]
