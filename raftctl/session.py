"""What a command works with: settings, output, deadline, and the client of the cluster.

If nothing else names a cluster, a context is derived from the certificate directory.
"""

from __future__ import annotations

import functools
import math
import os
from collections.abc import Callable, Container, Mapping, Sequence
from pathlib import Path
from typing import Final, cast

from raft_engine.common.tls import why_exposed
from raftctl.advice import FILE, NAME, Advice, Command, Hint, OtherCommand, TypedCommand
from raftctl.checks.advice import workable
from raftctl.checks.findings import Finding, warnings_in
from raftctl.client.cluster_identity import ClusterIdentity
from raftctl.client.context_members import addresses_in, context_with_credentials, follow_members
from raftctl.client.etcd.naming import node_named
from raftctl.client.http import Http, is_plain, no_node_answers
from raftctl.client.http_types import Tls
from raftctl.client.interface import ClusterClient
from raftctl.client.tls import certificates_due_for_renewal
from raftctl.client.transport import load_httpx
from raftctl.client.unconfirmed_changes import UnconfirmedChanges
from raftctl.cluster.node_hosts import parse_node
from raftctl.cluster.observation import NO_TIME, SUPERSEDED, Observation
from raftctl.cluster.pods import Pod, pod_at
from raftctl.command_table import COMMANDS, instead_on_etcd, reaches_cluster
from raftctl.config.endpoint_url import host_and_port
from raftctl.config.etcdctl_advice import hint_after_failure
from raftctl.config.file import ConfigFile, ContextEntry
from raftctl.config.node_number import node_number
from raftctl.config.paths import config_path
from raftctl.config.settings import Engine, Flags, Settings
from raftctl.credentials.renewal import FOLDER, how_to_renew, in_folder
from raftctl.deadline import TRANSIENT_S, Deadline, TimeoutMeaning
from raftctl.errors import CREDENTIALS_HINT, CtlError, ExitCode
from raftctl.keys.engine_client import EngineClient
from raftctl.output import second_try
from raftctl.output.prompt import Tier, check_name, confirm, is_interactive, missing_options
from raftctl.output.render import Output, Part
from raftctl.text import expiry, node_list, printable
lazy from raftctl.client.etcd.connecting import connect
lazy from raftctl.client.etcd.etcd_client import EtcdClient
lazy from raftctl.cluster.models import NodeStatus
lazy from raftctl.credentials.certificate_folder import CertificateFolder
lazy from raftctl.credentials.folder_context import derived_context, folders_of, record_members

_ELECTIONS: Final = 10
"""The number of election timeouts that a cluster with a quorum gets to elect a leader. Votes may split more than once."""
_WITHOUT_ACCESS: Final = frozenset({ExitCode.UNREACHABLE, ExitCode.AUTH, ExitCode.CONFIG})
"""The exit codes of errors that missing or wrong credentials may cause."""
_UNKNOWN_CREDENTIAL: Final = Advice(
    CREDENTIALS_HINT,
    "a new token or certificate works only once `cluster apply`, or a copy by hand, has delivered the tokens file",
    "if yours was revoked, ask the cluster's admin for a new one",
)
_OTHER_CLUSTER: Final = Advice("correct the endpoints", "if that is the right cluster now", Command("context use", NAME))
_HINTS_OF_REFUSALS: Final[Mapping[str, Hint]] = {
    "unauthorized": _UNKNOWN_CREDENTIAL,
    "forbidden": CREDENTIALS_HINT,
    "other_cluster": _OTHER_CLUSTER,
}


class Session:
    """One command in one process. Commands whose answer is an exit code set `exit_code`."""

    def __init__(self, flags: Flags, config: ConfigFile | None = None) -> None:
        self.flags = flags
        self.settings = Settings(flags, config)
        self.output = Output(self.settings)
        self.changes = UnconfirmedChanges(self._mark_as_acted)
        self.exit_code: int = ExitCode.DONE
        self.command = "status"
        """The name of the command in the table of commands, such as `member add`."""
        self.typed: TypedCommand | None = None
        """The command line, unless another command runs this one."""
        self.explains = False
        """Whether the command runs under `raftctl explain`."""
        self.warns_of_credentials = True
        """Whether to warn about secrets that other users can read, and about expiring certificates.

        `doctor` reports these problems itself.
        """
        self.shows_old_nodes = False
        """Whether the command names a node of an unsupported release, instead of refusing it. Set it before using `client`."""
        self.timeout_meaning = TimeoutMeaning()
        self.seen_lock: tuple[Observation | None, object] = None, None
        """A cache of the cluster's lock: the poll with which `runbook/lock.py` has read it, and the lock."""
        self.seen: Observation | None = None
        """The last observation."""
        self.run_nested: Callable[[Command, Flags], tuple[Session, CtlError | None]]
        """Runs another command from within this one. It is set to `Invocation.run_nested` when the command is called."""
        self.described_cluster = ""
        """The cluster's name according to its directory, if the context has another name or none."""
        self._assumed_context: ContextEntry | None = None
        """The context that was derived from a cluster's directory, if the command uses one."""
        self._first_seen: Observation | None = None
        """The first observation, which shows the members before the command has changed them."""
        self._typed_name: str | None = None
        """The cluster's name, once a person has typed it. A further question of the command then needs only a yes."""
        self.node_of_run: int | None = None
        """The node that the run of `members_before_run` is about. It is the only member that the run can have removed."""
        self.members_before_run: Mapping[str, str] = {}
        """The members' addresses at the start of the interrupted run that this command continues."""

    def only_explain(self) -> None:
        """Explain actions instead of sending them. As in a dry run, the command then only reads."""
        self.explains = True
        self.flags = self.flags.but(dry_run=True)

    def override_flags(self, **flags: object) -> None:
        """Change options as if they had been typed. Endpoints must be changed before the first use of `client`."""
        old_context_name = self.settings.flags.context
        self.flags = self.flags.but(**flags)
        self.settings = Settings(self.flags)
        names_other_cluster = self.flags.context != old_context_name or bool(self.flags.endpoint)
        if self._assumed_context is not None and not names_other_cluster:
            self.assume_context(self._assumed_context)

    def assume_context(self, context: ContextEntry | None) -> None:
        """Use a context that was derived from a cluster's directory. With None, use the ordinary settings again.

        Call this before the first use of `client`.
        """
        self._assumed_context = context
        self.settings = Settings(self.flags) if context is None else self.settings.assuming(context)

    def _use_directory_if_no_cluster_is_named(self) -> None:
        """Use the cluster of ./certs if nothing else names a cluster."""
        settings = self.settings
        if settings.endpoints_if_any or settings.context or settings.engine is Engine.ETCD:
            return

        if (folder := CertificateFolder(Path(FOLDER))).machines:
            self.assume_context(derived_context(folder, settings))
            self.output.note(f"there is no current context, so this command uses cluster {folder.domain} of ./{FOLDER}")

    def switch_context(self, name: str) -> None:
        """Use another context before the first use of `client`, and name it in all advice."""
        self.override_flags(context=name)
        old_output = self.output
        self.output = Output(self.settings)
        self.output.reports_change = old_output.reports_change
        self.output.holds_result = old_output.holds_result
        self.output.warnings = old_output.warnings
        self.output.withheld_warnings = old_output.withheld_warnings

    @property
    def tls_files(self) -> Tls:
        """The certificates and the key that the settings name."""
        return Tls(self.settings.cacert, self.settings.cert, self.settings.key)

    @property
    def timeout_s(self) -> float:
        """The value of `--timeout`, or the default of the command."""
        return self.settings.timeout_s(self.timeout_meaning.seconds or 0.0)

    @property
    def has_timeout(self) -> bool:
        """Whether `--timeout`, its variable or the context sets a time limit."""
        return self.settings.timeout_s(math.inf) < math.inf  # the argument is the default, if nothing sets a limit

    @functools.cached_property
    def deadline(self) -> Deadline:
        """The deadline of all requests. The clock starts with the first request."""
        if self.timeout_meaning.seconds is None:
            return Deadline(0.0)  # no limit, as `--timeout` has no effect on this command
        return Deadline(self.timeout_s, is_default=not self.has_timeout, limits_replies=True)

    @functools.cached_property
    def client(self) -> ClusterClient:
        """The client of the cluster. In a dry run it sends GET requests only."""
        self._use_directory_if_no_cluster_is_named()
        identity = ClusterIdentity.from_settings(self.settings, self.output.note)
        return self._new_client(self.settings.endpoints, identity)

    @property
    def has_client(self) -> bool:
        return "client" in self.__dict__  # `cached_property` stores the client there

    @property
    def engine(self) -> EngineClient:
        """The client of a raft_engine cluster, for the calls that only raft_engine supports."""
        return _require_engine(self.client)

    @property
    def etcd(self) -> EtcdClient:
        """The client of an etcd cluster, for the calls that only etcd supports."""
        if isinstance(self.client, EngineClient):
            raise CtlError("not_supported", "this command is for etcd clusters")
        return cast("EtcdClient", self.client)

    def warn_of(self, findings: Sequence[Finding]) -> None:
        """Print each warning among the findings once."""
        for text in dict.fromkeys(map(str, warnings_in(findings))):
            self.output.warn(text)

    def update_context(self) -> None:
        """Store the members' addresses in the context and the cluster's directory after a change of members.

        The command has already succeeded, so a failure is only a warning.
        """
        name = self.settings.context_name
        before = self._addresses_before_change()
        if not before or self.flags.dry_run:
            return
        context_to_update = name if name and self.settings.endpoints_are_of_context else None
        self.deadline.restart()
        try:
            observed = self.client.observe()
            after = addresses_in(observed)
            if self._may_have_directory:
                self._update_directory(self._without_lost_members(before, observed), after)
            if context_to_update:
                follow_members(context_to_update, before, after)
            self._advise_on_access_files(before, observed)
        except CtlError as error:
            if context_to_update or self._may_have_directory:
                message = f"the endpoints of the context were not updated: {error.message}"
                self.output.warn(message, "to update them later", Command("context refresh", c=name))

    @property
    def _may_have_directory(self) -> bool:
        """Whether the settings name a CA file, without which the cluster's directory is not looked for."""
        return bool(self.settings.cacert)

    def _addresses_before_change(self) -> Mapping[str, str]:
        """Return the members' addresses before the run or the command that has changed them, if there is one."""
        if self.members_before_run:
            return self.members_before_run
        if self.changes.has_changed_members and self._first_seen:
            return addresses_in(self._first_seen)
        return {}

    def _without_lost_members(self, before: Mapping[str, str], observed: Observation) -> Mapping[str, str]:
        """Return `before` without the nodes that are no members any more, but that this command has not removed.

        A recovery or a restore may lie in between, or the rollback of a run. Such nodes may be waiting to join.
        """
        is_same_cluster = self._first_seen is not None and self._first_seen.cluster_id == observed.cluster_id
        if is_same_cluster and not self.members_before_run:
            return before
        kept = {*observed.membership.nodes, self.node_of_run}
        return {node: url for node, url in before.items() if int(node) in kept}

    def _advise_on_access_files(self, before: Mapping[str, str], observed: Observation) -> None:
        """Name the addresses that are no members' any more, which access files may still have."""
        after = addresses_in(observed).values()
        gone = [url for url in self._without_lost_members(before, observed).values() if url and url not in after]
        if gone and after:
            text = f"access files that name {printable(' or '.join(gone))} are outdated; to replace each"
            self.output.note(Advice(text, Command("context export", cert=FILE), "for a token, pass --token-file instead"))

    def _update_directory(self, before: Mapping[str, str], after: Mapping[str, str]) -> None:
        folders = folders_of(self.settings)
        for folder in folders:
            if record_members(folder, before, after):
                self.output.note(f"recorded the removal in {folder.tokens_file}")
        directory = folders[0].path if folders else Path(FOLDER)
        self._advise_on_removed_services(before, after, directory)

    def _advise_on_removed_services(self, before: Mapping[str, str], after: Mapping[str, str], directory: Path) -> None:
        """Say how to disable the services of removed members, if `cluster apply` manages those services."""
        if not after:  # the poll names no members, which does not mean that all were removed
            return
        removed = [int(node) for node in before if node not in after]
        if removed and self.seen is not None and self.seen.are_services:
            apply = in_folder(Command("cluster apply"), directory)
            self.output.note(Advice(f"to disable the service and the timers of {node_list(removed)}", apply))

    def aim_at(self, endpoints: Sequence[str], cluster_id: str) -> None:
        """Point `client` at a new cluster, even if the context is pinned to a different cluster.

        The context's token and certificates still apply.
        """
        self.client = self._new_client(endpoints, ClusterIdentity(named=cluster_id))

    def pin_context(self, observed: Observation) -> None:
        """Bind the context to the observed cluster, which has replaced the one that the context was for.

        Nothing happens unless an endpoint of the context leads to the new cluster. A `cluster-id` that is written
        in the context is not changed: the operator gets a warning instead.
        """
        name = self.settings.context_name
        entry = self.settings.context
        leader = observed.leader
        if name is None or entry is None or leader is None or not self.settings.endpoints_are_of_context:
            return
        reached = _statuses_of_cluster(observed, self.settings.endpoints, leader.cluster_id)
        if not reached:
            return
        if not entry.cluster_id:
            ClusterIdentity(name, report=self.output.note).adopt(reached)
        elif entry.cluster_id != leader.cluster_id:
            self.output.warn(
                f"context {printable(name)} still names the old cluster",
                f'write cluster-id = "{leader.cluster_id}" into {config_path()}',
            )

    def client_of(self, endpoints: Sequence[str], tls: Tls | None = None) -> ClusterClient:
        """Return a client of other endpoints. No context is needed.

        Args:
            tls: The TLS settings for a cluster other than the context's. The context's token must not be sent
                to that cluster.
        """
        return self._new_client(endpoints, ClusterIdentity(confirmed=self.flags.confirm), tls)

    def engine_at(self, endpoints: Sequence[str]) -> EngineClient:
        """Return a client of the raft_engine nodes at these endpoints, with the credentials of the settings."""
        return _require_engine(self.client_of(endpoints))

    def _new_client(
        self, endpoints: Sequence[str], identity: ClusterIdentity, other_cluster_tls: Tls | None = None
    ) -> ClusterClient:
        if self.settings.engine is Engine.ETCD:
            return self._new_etcd_client(endpoints, other_cluster_tls)
        return self._new_engine_client(endpoints, identity, other_cluster_tls)

    def _new_engine_client(
        self, endpoints: Sequence[str], identity: ClusterIdentity, other_cluster_tls: Tls | None
    ) -> EngineClient:
        """Return a client of raft_engine. It has the certificates and the token of the settings, unless it is for
        another cluster. In that case it has only `other_cluster_tls`, and sends no token.
        """
        load_httpx()
        settings = self.settings
        self.changes.reason = self.flags.reason or self.changes.reason
        uses_own_credentials = other_cluster_tls is None
        tls = other_cluster_tls or self._own_engine_tls(endpoints)
        http = Http(
            request_timeout_s=settings.request_timeout_s,
            configured_poll_timeout_s=settings.poll_timeout_s,
            deadline=self.deadline,
            token=settings.token if uses_own_credentials else None,
            token_file=settings.token_file_in_use if uses_own_credentials and settings.token else None,
            tls=tls,
            read_only=self.flags.dry_run,
            verbose=self.flags.verbose,
            changes=self.changes,
        )
        if tls.always:
            http.check_tls()
        http.access.check_endpoints(map(http.with_scheme_in_use, endpoints))
        if uses_own_credentials:
            self._warn_once_of_credentials(tls)
        return EngineClient(http, endpoints, identity, shows_old_nodes=self.shows_old_nodes)

    def _own_engine_tls(self, endpoints: Sequence[str]) -> Tls:
        """Return the TLS files of the settings. If one endpoint uses TLS, every node is asked over TLS (`always`)."""
        settings = self.settings
        always = settings.always_tls or not all(map(is_plain, endpoints))
        return Tls(settings.cacert, settings.cert, settings.key, always=always, allows_plaintext=settings.allows_plaintext)

    def _new_etcd_client(self, endpoints: Sequence[str], other_cluster_tls: Tls | None) -> ClusterClient:
        """Return a client of etcd. `other_cluster_tls` replaces the certificates of the settings, but not their login."""
        row = COMMANDS[self.command]
        if row.etcd is None or row.instead:  # `instead` names what replaces the command on etcd
            raise CtlError("not_supported", f"{self.command} does not work on etcd", hint=instead_on_etcd(self.command))
        settings = self.settings
        if settings.has_default_endpoint and not self.has_client:
            self.output.note(f"there is no context and no endpoint, so this command uses {settings.endpoints[0]}")
        # A member may advertise an http URL. `always` forbids such a URL, so that a login stays encrypted.
        logs_in_over_tls = settings.user is not None and all(url.startswith("https:") for url in endpoints)
        always = settings.always_tls or logs_in_over_tls
        tls = other_cluster_tls or Tls(settings.cacert, settings.cert, settings.key, always=always, direct=True)
        self._warn_once_of_credentials(tls)
        return connect(
            settings, endpoints, tls, deadline=self.deadline, changes=self.changes, needs_quota=row.etcd.reads_quota
        )

    def _warn_once_of_credentials(self, tls: Tls) -> None:
        if not self.warns_of_credentials:
            return
        self.warns_of_credentials = False
        for path in self.settings.secret_files:
            try:
                is_own_and_exposed = path.stat().st_uid == os.geteuid() and why_exposed(path)
            except OSError:
                continue  # the code that needs the file reports the error
            if is_own_and_exposed:
                self.output.warn(
                    f"other users of this machine can read {path}", "fix it with", OtherCommand("chmod", 600, path)
                )

        if not tls.always:
            return
        for what, path, certificate in certificates_due_for_renewal(tls):
            how = how_to_renew(path, is_of_etcd=self.settings.engine is Engine.ETCD)
            self.output.warn(Advice(how).under(f"{what} {expiry(certificate.not_after)}; renew it"))

    def _mark_as_acted(self) -> None:
        self.output.acted = True

    def observe(self, *, full_timeout_for: Container[int] = (), last: Observation | None = None) -> Observation:
        """Poll all nodes.

        Args:
            full_timeout_for: As in `ClusterClient.observe`.
            last: The previous poll, in a loop. That poll is returned if the deadline cuts the new poll short.

        Raises:
            CtlError: No node answers.
        """
        observed = self.unless_cut_short(self.client.observe(full_timeout_for=full_timeout_for), last)
        if not observed.statuses:
            raise no_answer_error(observed)
        self.seen = observed
        self._first_seen = self._first_seen or observed
        return observed

    def unless_cut_short(self, observed: Observation, last: Observation | None) -> Observation:
        """Return the new poll, or the previous poll, `last`, if the deadline cut the new one short.

        A poll that runs into the deadline makes healthy nodes look silent. There are two signs of that: the time is
        over and fewer nodes have answered than before, or no time was left to poll some node.
        """
        if last is None:
            return observed
        answers = len(observed.statuses)
        answers_before = len(last.statuses)
        if answers > answers_before:  # the new poll says more, even if it is incomplete
            return observed
        lost_answers_to_deadline = self.deadline.is_over and answers < answers_before
        has_unpolled_node = any(node.is_unknown for node in observed.nodes)
        return last if lost_answers_to_deadline or has_unpolled_node else observed

    def observe_with_leader(self, *, full_timeout_for: Container[int] = ()) -> Observation:
        """Poll all nodes, and return the last observation, which may have no leader.

        While a quorum is up without a leader, the poll is repeated for the time of a few elections.

        Args:
            full_timeout_for: As in `ClusterClient.observe`.

        Raises:
            CtlError: No node answers.
        """
        observed = self.observe(full_timeout_for=full_timeout_for)
        time_to_elect = Deadline(_time_to_elect_s(observed))
        while observed.leader is None and observed.quorum.reached:
            if time_to_elect.is_over or not self.deadline.again():
                break
            polled = self.client.observe(full_timeout_for=full_timeout_for)
            may_have_missed_leader = polled.leader is None and polled.quorum.unknown  # voters that were not polled in time
            if not polled.statuses or may_have_missed_leader:
                break  # the previous poll says more
            observed = polled
            self.seen = polled
        return observed

    def node_id(self, typed: str) -> int:
        """Return the id of a node that was typed as an id or a host.

        On etcd, a member may also be typed as its name, or as the id that etcdctl prints.

        Raises:
            CtlError: `usage` if the text does not identify one node. On etcd, also `not_found_here` if no
                member matches, and `unreachable` if no member answers.
        """
        if self.settings.engine is not Engine.ETCD:
            return parse_node(typed, self.observe)
        return self._etcd_node_id(typed)

    def _etcd_node_id(self, typed: str) -> int:
        """Look a member up in the cluster's list, or else in the context. If the poll fails, accept only a number."""
        try:
            self.observe()
        except CtlError:
            if typed.isdigit():
                return node_number(typed)  # the command may wait longer for an answer
            raise
        try:
            number = node_named(typed, self.etcd.listed_members())
        except CtlError as error:  # while a member is being rebuilt, only the context knows its name
            in_context = self._node_in_context(typed)
            if error.code != "not_found_here" or in_context is None:
                raise
            number = in_context
        if typed != str(number):
            self.output.note(f"{printable(typed)} is node {number}")
        return number

    def _node_in_context(self, member: str) -> int | None:
        """Return the number that the context gives to the etcd member of this name, or None if it gives none."""
        context = self.settings.context_if_readable
        if context is None:
            return None
        return next((node for node, entry in context.nodes.items() if entry.member == member), None)

    def cluster_name(self, observed: Observation) -> str:
        """Return the name of the cluster, also if no node answers, or "" if it is unknown."""
        return observed.cluster or self.described_cluster or self.settings.context_name or ""

    def check_name(self, cluster: str) -> None:
        """Check `--confirm`, if it was given.

        Raises:
            CtlError: `--confirm` names another cluster.
        """
        check_name(self.settings, cluster)

    def announce(self, tier: Tier, part: Part) -> None:
        """Print a part of a plan as a note. A person who will be asked sees it in every format, and with `--quiet`."""
        if tier is not Tier.MILD and is_interactive(self.settings):
            self.output.say(part)
        else:
            self.output.note(part)

    def confirm(self, tier: Tier, question: str, cluster: str) -> bool:
        """Get an action confirmed, and return whether a person was asked. For a plan, call `confirm_plans`.

        Raises:
            CtlError: The operator declines, or cannot be asked. In the second case, the error gets a second try.
        """
        if tier is Tier.SEVERE and cluster == self._typed_name:
            tier = Tier.MODERATE
        try:
            with self.deadline.paused():
                was_asked = confirm(self.settings, self.output, tier, question, cluster)
        except CtlError as error:
            if error.code == "confirmation_needed" and not self.output.second_try:
                self.add_second_try("to confirm", tier, cluster)
            raise
        if was_asked and tier is Tier.SEVERE:
            self._typed_name = cluster
        return was_asked

    def add_second_try(self, purpose: str, tier: Tier, cluster: str) -> None:
        """Advise the typed command with the confirmation that it needs.

        The advice is printed after the result, or as the first command in the hint of the error.
        """
        if self.typed is not None:
            self.output.second_try = second_try.completed(self.typed, purpose, missing_options(self.settings, tier, cluster))

    def show_error(self, error: CtlError) -> None:
        """Print the error that ends the command, with what only the session knows.

        The error is about one request. The session adds whether earlier requests have changed anything, and
        whether the cluster's state allows the commands that the hint suggests.
        """
        workable_hint = None
        is_refusal = error.exit_code is ExitCode.REFUSED or error.code == "locked"
        if not self.changes.has_changed and self.seen is not None and is_refusal:
            workable_hint = workable(self.seen, error.hint)
        elif self.seen is None and error.exit_code in _WITHOUT_ACCESS:
            self._add_hint_of_credentials(error)
        if error.code == "unreachable":
            self._add_hint_of_deployment(error)
        # The second try stays out of the error itself. A run would copy it to `next_commands`, which scripts follow
        # without a person, and the missing confirmation would then be given automatically.
        if self.output.second_try and error.code == "confirmation_needed":
            workable_hint = second_try.ahead_of(workable_hint or error.hint, self.output.second_try)
        self.output.error(error, workable_hint, after_change=self.changes.has_changed)

    def _add_hint_of_credentials(self, error: CtlError) -> None:
        """Say which credentials were used, or were not, in a command that has reached no node."""
        if error.code == "unauthorized" and self.settings.engine is not Engine.ETCD:
            error.add_hint(CREDENTIALS_HINT, first=True)  # the node's own hint is for clients such as curl
        if name := context_with_credentials(self.settings):
            error.add_hint(
                f"with --endpoint, the credentials of context {name} are not used", f"to use them, add -c {name}", first=True
            )
        elif reaches_cluster(self.command):
            error.add_hint(hint_after_failure(self.settings))

    def _add_hint_of_deployment(self, error: CtlError) -> None:
        """Say how to find or start silent nodes, if the settings show where the nodes run."""
        if pod := self._pod_of_endpoints():
            error.add_hint("to see whether the pods run", pod.kubectl("get", "pods"), first=True)
        elif self.seen is None and reaches_cluster(self.command) and self._has_endpoints_of_dev_up():
            error.add_hint("if the local cluster is stopped", Command("dev up"), first=True)

    def _has_endpoints_of_dev_up(self) -> bool:
        context = self.settings.context_if_readable
        return context is not None and bool(context.sandbox) and self.settings.endpoints_are_of_context

    def _pod_of_endpoints(self) -> Pod | None:
        try:
            return next(filter(None, map(pod_at, self.settings.endpoints)), None)
        except CtlError:  # the command needed no cluster
            return None

    def close(self) -> None:
        if self.has_client:
            self.client.close()


def _time_to_elect_s(observed: Observation) -> float:
    election_ms = max((status.election_timeout_max_ms or 0.0 for status in observed.statuses), default=0.0)
    return max(_ELECTIONS * election_ms / 1000, TRANSIENT_S)


def _statuses_of_cluster(observed: Observation, endpoints: Sequence[str], cluster_id: str) -> dict[str, NodeStatus]:
    """Return the status of the node at each of the endpoints that lead to this cluster."""
    by_address = {host_and_port(node.management): node.status for node in observed.nodes}
    by_endpoint = {}
    for url in endpoints:
        status = by_address.get(host_and_port(url))
        if status is not None and status.cluster_id == cluster_id:
            by_endpoint[url] = status
    return by_endpoint


def _require_engine(client: ClusterClient) -> EngineClient:
    if not isinstance(client, EngineClient):
        raise CtlError("not_supported", "etcd does not support this request", hint=Command("", engine="etcd", help=True))
    return client


def no_answer_error(observed: Observation) -> CtlError:
    """Return the error for a cluster of which no node answered. A rejected token is reported as such."""
    errors = [node.error for node in observed.nodes if node.error]
    code = _code_of_refusal([error.code for error in errors])
    if code is None:
        return no_node_answers([(error.detail, error.hint) for error in errors], check_with=Command("context list"))
    details = [
        f"{node.management} {node.error.detail}" if node.is_misplaced else node.error.detail
        for node in observed.nodes
        if node.error
    ]
    hint: Hint = next((error.hint for error in errors if error.code == code), "")
    names_missing_right = code == "forbidden" and bool(hint)
    if not observed.is_etcd and not names_missing_right:
        hint = _HINTS_OF_REFUSALS.get(code, hint)
    return CtlError(code, "; ".join(dict.fromkeys(details)), hint=hint)


def _code_of_refusal(codes: Sequence[str]) -> str | None:
    """Return the code with which the nodes refused a poll, or None if they merely were not reached.

    Another cluster counts as a refusal only if it answers at every endpoint.
    """
    of_other_cluster = {"other_cluster", SUPERSEDED}
    if codes and of_other_cluster.issuperset(codes):
        return "other_cluster"
    unreached = {"unreachable", "not_an_endpoint", NO_TIME, *of_other_cluster}
    return next((code for code in codes if code not in unreached), None)
