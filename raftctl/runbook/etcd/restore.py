"""backup restore on etcd: give all members the data of one snapshot, as a new cluster.

Every data directory is made on this machine before a member is stopped, so the others need no
etcdutl. The revision goes up and is marked as compacted: a client that watches must list again. Old
data is renamed, and put back if the run is undone, which is possible until a majority runs.

Machines that were off may return at any time, and their old cluster may then acknowledge writes. So no
member is loaded, and no `load` is printed, once a member has answered for another cluster than the new one.
Source: etcd's guide to disaster recovery.
"""

from __future__ import annotations

import hashlib
import itertools
import secrets
import shutil
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from raftctl.actions.etcd.snapshot import save
from raftctl.checks.etcd.restore import (
    best_copy,
    etcdutl_rules,
    liveness_rules,
    old_cluster_stopped,
    quorum_lost,
    same_cluster,
)
from raftctl.checks.findings import Finding, LockHolder, finding, refusal, unknown
from raftctl.checks.member_rules import no_lock
from raftctl.checks.recovery_advice import FROM_A_DATABASE
from raftctl.client.etcd.messages import Member
from raftctl.client.etcd.naming import initial_cluster_of
from raftctl.client.listening import accepts_connections
from raftctl.client.parallel import call_all
from raftctl.cluster.observation import ALL_NODES, Observation
from raftctl.config.editing import add_context
from raftctl.errors import CtlError, ExitCode
from raftctl.runbook.builtin.rolling_restart import NO_NODE
from raftctl.runbook.etcd.driver import (
    CONNECT_S,
    POLLS_UNTIL_DOWN,
    MemberDriver,
    client_of,
    driver_facts,
    drivers_work,
    machine_of,
)
from raftctl.runbook.etcd.etcdutl import TO_GET_ETCDUTL, Etcdutl
from raftctl.runbook.etcd.machine_report import Needs
from raftctl.runbook.etcd.rejoin import clear_alarms, prove_equal
from raftctl.runbook.framework import AWAITS_OPERATOR, Facts, Plan, Run, Runbook, Step
from raftctl.runbook.journal import RunFile, read_runs, runs_path
from raftctl.session import Session
from raftctl.text import for_shell, human_bytes, human_seconds, listed, node_list

BUMP: Final = 1_000_000_000
"""etcd's own advice: more than a week of writes at 1500 a second."""
_LOG_BYTES: Final = 64_000_000
"""etcd allocates each file of its log whole. A running member has a second one ready."""
_ELECTS_S: Final = 10.0
"""A majority of members that all run has a leader after this time."""


class SnapshotFile(msgspec.Struct, frozen=True, kw_only=True):
    """`has_hash`: false for a database that was copied from a data directory."""

    path: str
    size_bytes: int
    sha256: str
    has_hash: bool
    revision: int
    members: list[Member]


class EtcdRestoreParams(msgspec.Struct, frozen=True, kw_only=True):
    """`file` None: the data of a survivor. `members`, `left_out`, `drivers`: by number."""

    file: SnapshotFile | None
    members: dict[int, Member]
    left_out: dict[int, Member]
    drivers: dict[int, str]
    etcdutl: Etcdutl
    bump: int
    timeout_s: float


class EtcdRestore(Runbook):
    """The runbook for all members."""

    name = "etcd-restore"
    replaces_cluster = True

    def __init__(self, params: EtcdRestoreParams) -> None:
        self.params: EtcdRestoreParams = params
        self._nodes = sorted(params.members)
        self._drivers: dict[int, MemberDriver] = {}
        self._loaded: set[int] = set()
        """The members that this process has loaded."""

    def commands(self, cluster: str) -> list[str]:  # noqa: ARG002 (the same for every cluster)
        return [f"{self.params.etcdutl.program} snapshot restore"]

    def plan(self, session: Session, observed: Observation, lock_holder: LockHolder | None) -> Plan:
        params, cluster, best = self.params, session.settings.context_name or "", best_copy(observed)
        file, listening = params.file, self._listening(params.members | params.left_out)
        present = max((status.etcd.revision for status in observed.statuses if status.etcd), default=0)
        earlier = _restores(cluster)
        given = [run.began["facts"]["revision"] for run in earlier]  # the same file twice must not give the same revision
        revision = max(present, file.revision if file else 0, *given) + params.bump if params.etcdutl.bumps else 0
        facts: Facts = {
            "cluster": cluster,
            "revision": revision,
            "running": [node for node in self._nodes if node in listening],
            "had_quorum": observed.quorum.reached,
            "token": secrets.token_hex(8),
            "retired": time.strftime(f"retired-%Y%m%dT%H%M%SZ-{secrets.randbelow(10_000)}", time.gmtime()),
        }
        for node, member in params.members.items():
            facts |= driver_facts(session, node, params.drivers[node], _place_of(member))
        unfinished = [run.run_id for run in earlier if run.next_commands]
        size = max(file.size_bytes if file else 0, best.etcd.size_bytes if best and best.etcd else 0)
        facts["load_bytes"] = size + 2 * _LOG_BYTES
        machines = {
            node: machine_of(facts, node, params.drivers[node], _place_of(params.members[node])) for node in self._nodes
        }
        findings = [
            *([quorum_lost(observed)] if file is None else self._rules_of(file)),
            *liveness_rules(observed, listening, self._nodes),
            *etcdutl_rules(observed, params.etcdutl.version, bumps=params.etcdutl.bumps, hint=TO_GET_ETCDUTL),
            _has_space((size + _LOG_BYTES) * (len(self._nodes) + 1) + size),
            drivers_work(session, [*machines.values()], Needs(load_bytes=facts["load_bytes"])),
            finding("no-other-restore", not unfinished, listed(unfinished), "no unfinished one", overridable=True),
            no_lock(observed, NO_NODE, lock_holder),
        ]
        source = f"{file.path} (revision {file.revision})" if file else "that snapshot"
        bumped = f", at revision {revision}, with all earlier ones compacted" if revision else ""
        steps = [
            *([f"save a snapshot of node {best.node_id} beside the journal"] if best else []),
            f"make the data of {node_list(self._nodes)} from {source}{bumped}",
            *(
                f"stop node {node} ({params.members[node].name} at {params.members[node].client_urls[0]}) and exchange its data, "
                f"{machines[node].how_driven}"
                for node in self._nodes
            ),
            "start them as a new cluster: once a majority runs there is no way back",
            f"compare their data, and let the context {cluster} follow",
        ]
        what = f"restoring cluster {cluster} from {Path(file.path).name if file else 'a survivor'}"
        return Plan(
            cluster=cluster, what=what, findings=findings, steps=steps, notes=self._losses(observed, present), facts=facts
        )

    def _rules_of(self, file: SnapshotFile) -> list[Finding]:
        wanted, hint = "the hash at its end matches", "for a copy of member/snap/db: --override snapshot-intact"
        return [
            finding("snapshot-intact", True, f"{human_bytes(file.size_bytes)}, verified", wanted, overridable=True)
            if file.has_hash
            else unknown("snapshot-intact", "it has no hash, or is cut short", wanted, hint=hint, overridable=True),
            same_cluster(_peer_urls(file.members), _peer_urls((self.params.members | self.params.left_out).values())),
        ]

    def _losses(self, observed: Observation, present: int) -> list[str]:
        file, left = self.params.file, sorted(self.params.left_out)
        silent = [node for node in self._nodes if observed.status(node) is None]
        if file is None:
            notes = [f"writes after revision {present} that only the other members had are lost, also acknowledged ones"]
        else:
            notes = [
                f"every write after revision {file.revision} is lost" + (f"; the cluster is at {present}" if present else "")
            ]
            if observed.quorum.is_lost and present > file.revision:
                notes.append("a survivor has newer data: raftctl backup restore --from-survivor")
        if silent:
            notes.append(
                f"{node_list(silent, 'does', 'do')} not answer. A member that is only cut off or stopped may have newer "
                "data: bring it back instead. To go on without a machine, name the others with --member NAME"
            )
        notes.append("nothing is deleted: the old data stays in each data directory, as retired-TIME")
        return notes + ([f"{node_list(left, 'is', 'are')} left out, and must never start with the old data"] if left else [])

    def steps(self, run: Run) -> Sequence[Step]:  # noqa: ARG002 (the parameters are sufficient)
        return [
            Step(name="snapshot", title="Save the present data", do=self._save),
            Step(name="build", title="Make the data of each member", do=self._build, undo=_remove_archives),
            Step(name="stop", title="Stop all members", precheck=self._recheck, do=self._stop, undo=self._put_back),
            Step(name="load", title="Set the old data aside, and load the new", precheck=self._before_load, do=self._load),
            Step(name="start", title="Start all members", precheck=_check_latest, do=self._start),
            Step(name="prove", title="Compare the data of all members", precheck=_check_latest, do=self._prove),
        ]

    def _save(self, run: Run) -> Facts:
        best = best_copy(client_of(run).observe(full_timeout_for=ALL_NODES))
        if best is None or best.etcd is None:
            if self.params.file is None:
                raise CtlError("unreachable", "the survivor no longer answers", hint="raftctl doctor")
            return {"summary": "no member answers"}
        path = runs_path() / f"{run.run_id}.db"
        try:
            size, _sha256 = save(client_of(run).snapshot_pieces(best.node_id), path)
        except CtlError as error:
            if self.params.file is None:
                raise CtlError(error.code, error.message, hint=FROM_A_DATABASE) from error
            return {"summary": f"no snapshot, so the old data is only in the data directories: {error.message}"}
        summary = f"{human_bytes(size)} of node {best.node_id} in {path}"
        return {"backup": str(path), "saved_revision": best.etcd.revision, "summary": summary}

    def _build(self, run: Run) -> Facts:
        params, facts = self.params, run.facts
        snapshot = Path(params.file.path if params.file else facts["backup"])
        restored = params.etcdutl.revision_of(snapshot, run.poll)
        initial = initial_cluster_of(params.members[node] for node in self._nodes)
        options = ["--initial-cluster", initial, "--initial-cluster-token", facts["token"]]
        options += (
            ["--bump-revision", str(max(1, facts["revision"] - restored)), "--mark-compacted"] if facts["revision"] else []
        )
        options += ["--skip-hash-check"] if params.file and not params.file.has_hash else []
        try:
            _archives(run).mkdir(mode=0o700, exist_ok=True)
            for node, member in params.members.items():
                own = ["--name", member.name, "--initial-advertise-peer-urls", ",".join(member.peer_urls)]
                params.etcdutl.build(snapshot, [*options, *own], _archives(run) / f"{node}.tar", run.poll)
            with snapshot.open("rb") as file:
                if params.file and hashlib.file_digest(file, "sha256").hexdigest() != params.file.sha256:
                    raise CtlError("refused", f"{snapshot} has changed since the plan", hint="run the command again")
        except OSError as error:
            raise CtlError("command_failed", f"the data cannot be made in {_archives(run)}: {error}") from error
        return {"snapshot": str(snapshot), "snapshot_revision": restored, "summary": f"the snapshot has revision {restored}"}

    def _recheck(self, run: Run) -> None:
        """The others may have returned while the plan was confirmed, or the data was made."""
        _check_latest(run)
        if self.params.file is not None and run.facts.get("had_quorum", True):
            return
        if not (observed := client_of(run).observe(full_timeout_for=ALL_NODES)).statuses:
            return
        error = refusal([quorum_lost(observed)], "stopping the members")
        if error is not None and (self.params.file is None or observed.quorum.reached):
            raise error
        revisions = [status.etcd.revision for status in observed.statuses if status.etcd]
        if self.params.file is None and max(revisions) > run.facts["saved_revision"]:
            raise CtlError("refused", "a member has newer data than the snapshot", hint="run the command again")

    def _before_load(self, run: Run) -> None:
        _check_latest(run)
        self._check_old_cluster(run, self._clusters(run))

    def _check_old_cluster(self, run: Run, clusters: Mapping[int, str]) -> None:
        """End the run where it is, if members have answered for another cluster since they were stopped."""
        old = {node for node, cluster in clusters.items() if cluster != self._cluster_id(run)}
        if not old <= {*run.facts.get("returned", [])}:
            run.record(returned=sorted({*old, *run.facts.get("returned", [])}))
        rule = old_cluster_stopped(run.facts.get("returned", []))
        if rule.verdict.refuses and rule.rule not in run.overrides:
            resume = f"to discard those writes: raftctl runs resume {run.run_id} --override {rule.rule}"
            hint = (
                resume if run.facts.get("serves") else f"to keep the old cluster: raftctl runs abort {run.run_id}; {resume}"
            )
            message = f"{rule.measured}; do not type any command that was printed before"
            raise CtlError(AWAITS_OPERATOR, message, hint=hint, rule_ids=[rule.rule])

    def _stop(self, run: Run) -> Facts:
        """Stop the members that serve last: a machine that is off ends the run before anything is lost."""
        running, driven = self._listening(self.params.members), self._driven(run)
        asked = [node for node in running if node not in driven]

        def stop(nodes: Iterable[int]) -> None:
            for node in nodes:
                run.record(**{f"stopping_{node}": True})
                try:
                    self._act(run, node, "stop").check_report()
                except CtlError as error:
                    hint = error.hint or "to go on without a machine that is off, name the others with --member NAME"
                    raise CtlError(error.code, error.message, hint=hint) from error

        for node in asked:
            self._driver(run, node).try_typed()
        stop(node for node in driven if node not in running)
        for node in asked:  # before the others, so that those serve until a person has time
            self._act(run, node, "stop", "stop it, and keep it stopped")
        self._await(run, "stopped", asked, lambda: [*self._listening({node: self.params.members[node] for node in asked})])
        self._recheck(run)
        stop(node for node in driven if node in running)
        self._await(run, "stopped", driven, lambda: [*self._listening(self.params.members)], polls=POLLS_UNTIL_DOWN)
        for node in driven:
            self._driver(run, node).has_stopped = True
        return {"summary": "no member accepts a connection"}

    def _load(self, run: Run) -> Facts:
        for node in self._driven(run):
            self._load_member(run, node)
        asked = [node for node in self._nodes if node not in self._driven(run)]
        return {"summary": f"for {node_list(asked)} you do that in the next step"} if asked else {}

    def _load_member(self, run: Run, node: int) -> None:
        """A member that another process has stopped may have been started since. A second load changes nothing."""
        if not (driver := self._driver(run, node)).has_stopped or driver.machine.listens():
            driver.stop(f"stop node {node}")
        self._act(run, node, "load")
        self._loaded.add(node)

    def _start(self, run: Run) -> Facts:
        clusters = self._clusters(run)
        waiting, driven = self._not_restored(run, clusters), self._driven(run)
        self._check_old_cluster(run, clusters)
        started = [node for node in waiting if node in driven]
        for node in started:
            if node not in self._loaded:
                self._load_member(run, node)
        for node in started:
            self._act(run, node, "start")
        for node in waiting:
            if node not in driven:
                self._act(run, node, "stop load start", "stop it, load its data, and start it")

        def missing() -> list[int]:
            clusters = self._clusters(run)
            left = self._not_restored(run, clusters)
            for node in started:
                self._driver(run, node).check_runs()
                if node in left and node in clusters:
                    self._driver(run, node).stop_stranger(f"for the cluster {clusters[node]}, so its data was not exchanged")
            self._check_old_cluster(run, clusters)
            return left

        self._await(run, "back", waiting, missing)
        return {"summary": f"all answer as the cluster {self._cluster_id(run)}"}

    def _prove(self, run: Run) -> Facts:
        client = client_of(run)
        self._follow(run)
        # those that the snapshot has brought along
        clear_alarms(run, lambda member, _name: all(member != one.id for one in client.listed_members().values()))
        proof = prove_equal(run, *client.listed_members())
        revision = min(status.etcd.revision if status.etcd else 0 for status in client.observe().statuses)
        if revision < run.facts["revision"]:
            raise CtlError(
                "needs_attention", f"the revision is {revision}, not {run.facts['revision']}: restart every client"
            )
        _remove_archives(run)
        return proof | {"cluster_id": self._cluster_id(run), "revision_now": revision}

    def _follow(self, run: Run) -> None:
        """Give the context the new id, and the members in place of endpoints that lead to none."""
        settings, client, cluster_id = run.session.settings, client_of(run), self._cluster_id(run)
        urls = [member.client_urls[0] for member in self.params.members.values()]
        name, entry = settings.context_name, settings.context
        if name is not None and entry is not None and settings.endpoints_are_of_context:
            kept = [url for url in settings.endpoints if url in urls or client.cluster_at(url) == cluster_id]
            named = cluster_id if entry.cluster_id else None
            followed = msgspec.structs.replace(entry, cluster_id=named)
            if len(kept) < len(settings.endpoints):
                followed = msgspec.structs.replace(followed, endpoints=tuple(kept or urls))
            if followed != entry:
                add_context(name, followed, replace=True)
        client.follow(cluster_id, urls)

    def why_no_undo(self, run: Run) -> str | None:
        """Judge by who answers. A member is mute only until its first quorum, so a mute majority has had none."""
        if not run.has_begun("start") or _successor(run) is not None:
            return None
        again = run.poll(_ELECTS_S, every_s=0.5)
        while True:
            self._not_restored(run, clusters := self._clusters(run))
            if run.facts.get("serves"):
                return "the restored cluster may have accepted writes"
            if 2 * len(self._listening(self.params.members).keys() - clusters.keys()) <= len(self._nodes) or not again():
                return None

    def _put_back(self, run: Run) -> None:  # noqa: C901 (two phases, each with its own cases)
        """Give each member its old data, and start those that ran; go on past one that fails."""
        if (successor := _successor(run)) is not None:
            run.note(f"the members are left as run {successor} has made them")
            return
        driven, clusters, running = self._driven(run), self._clusters(run), self._listening(self.params.members)
        ran, failed, asked = {*run.facts["running"], *run.facts.get("returned", [])}, {}, []

        def put_back(node: int) -> None:
            if node in driven and run.has_begun("load"):
                self._driver(run, node).stop(f"stop node {node}")
                self._act(run, node, "restore")
            elif node not in driven and run.has_begun("start") and node not in clusters:
                self._act(run, node, "stop restore", "stop it, and put its old data back")
                asked.append(node)

        def start(node: int) -> None:
            if node in driven or node in asked or node not in running:
                asked.extend([node] if node not in driven else [])
                self._driver(run, node).restart_as_before(self._initial_cluster(with_left_out=True), committed=0)

        touched = [node for node in self._nodes if node not in driven or f"stopping_{node}" in run.facts]
        touched = [node for node in touched if f"back_{node}" not in run.facts]  # a repeated undo must not stop those again
        for act, nodes in ((put_back, touched), (start, [node for node in touched if node in ran])):
            for node in nodes:
                try:
                    if node not in failed:
                        act(node)
                except CtlError as error:
                    failed[node] = error.message
        run.record(**{f"back_{node}": True for node in touched if node in driven and node not in failed})
        if "backup" in run.facts:  # without a quorum, a member that was started again sends no other
            run.note(f"the snapshot stays: raftctl backup restore {for_shell(run.facts['backup'])}")
        if failed:
            raise CtlError(
                "command_failed", f"{node_list(sorted(failed), 'is', 'are')} not as before: {'; '.join(failed.values())}"
            )
        if asked:
            run.output.warn(
                f"{node_list(sorted({*asked}), 'is', 'are')} not as before until you have done what is asked above"
            )
            run.session.exit_code = ExitCode.DEGRADED

    def _initial_cluster(self, *, with_left_out: bool = False) -> str:
        return initial_cluster_of([*self.params.members.values(), *(self.params.left_out.values() if with_left_out else ())])

    def _act(self, run: Run, node: int, verbs: str, request: str = "") -> MemberDriver:
        driver = self._driver(run, node)
        driver.act(
            verbs,
            f"go to node {node} ({driver.machine.name}): {request}",
            initial_cluster=self._initial_cluster(),
            retired=run.facts["retired"],
            archive=_archives(run) / f"{node}.tar",
        )
        return driver

    def _driver(self, run: Run, node: int) -> MemberDriver:
        if node not in self._drivers:
            machine = machine_of(run.facts, node, self.params.drivers[node], _place_of(self.params.members[node]))
            needs = Needs(load_bytes=run.facts.get("load_bytes", 0))
            self._drivers[node] = MemberDriver(run, machine, self.params.timeout_s, needs)
        return self._drivers[node]

    def _driven(self, run: Run) -> list[int]:
        """Return the members that need no person."""
        return [node for node in self._nodes if not self._driver(run, node).machine.asks]

    def _await(self, run: Run, state: str, nodes: list[int], missing: Callable[[], list[int]], *, polls: int = 1) -> None:
        """Wait for `nodes` until none is missing `polls` times in a row. While a person has to act, neither
        the time limit nor Ctrl-C undoes the run.
        """
        again, count, driven = run.poll(self.params.timeout_s, every_s=0.2), 0, {*self._driven(run)}
        try:
            if {*nodes} - driven:
                limit = human_seconds(self.params.timeout_s)
                run.output.say(f"waiting up to {limit}; after Ctrl-C: raftctl runs resume {run.run_id}")
            while (count := 0 if (nodes := missing()) else count + 1) < polls and again():
                pass
        except KeyboardInterrupt:
            if {*nodes} <= driven:
                raise
        if nodes:
            message = f"{node_list(nodes, 'is', 'are')} not {state}"
            if {*nodes} <= driven:
                raise CtlError("not_observed", f"{message} after {human_seconds(self.params.timeout_s)}")
            raise CtlError(
                AWAITS_OPERATOR, f"{message} yet", hint="type the commands above; a resumed run prints them again"
            )

    @staticmethod
    def _listening(members: Mapping[int, Member]) -> dict[int, str]:
        """Return an address of each member that runs. Without a quorum it may answer no request."""
        places = [(node, url) for node, one in sorted(members.items()) for url in (*one.peer_urls, one.client_urls[0])]
        found = call_all(lambda place: accepts_connections(place[1], CONNECT_S), places)
        return dict(place for place, is_open in zip(places, found, strict=True) if is_open)

    def _clusters(self, run: Run) -> dict[int, str]:
        """Return the id of the cluster for which each member answers, also one that is left out."""
        members = self.params.members | self.params.left_out
        found = call_all(client_of(run).cluster_at, [member.client_urls[0] for member in members.values()])
        return {node: cluster for node, cluster in zip(members, found, strict=True) if cluster is not None}

    def _not_restored(self, run: Run, clusters: Mapping[int, str]) -> list[int]:
        """Return the members that do not answer for the new cluster. Record it if any does."""
        nodes = [node for node in self._nodes if clusters.get(node) != self._cluster_id(run)]
        if nodes != self._nodes and not run.facts.get("serves"):
            run.record(serves=True)
            self._follow(run)
        return nodes

    def _cluster_id(self, run: Run) -> str:
        """Return the id that etcd derives (server/etcdserver/api/membership: NewMember, genID)."""
        texts = ["".join(sorted(member.peer_urls)) + run.facts["token"] for member in self.params.members.values()]
        return f"{int.from_bytes(_id_of(b''.join(sorted(_id_of(text.encode()) for text in texts)))):x}"

    def receipt(self, run: Run) -> Facts:
        names = ("cluster_id", "snapshot", "snapshot_revision", "backup", "retired", "hash")
        more = {"nodes": self._nodes, "revision": run.facts["revision_now"], "bumped": self.params.etcdutl.bumps}
        return {name: run.facts.get(name) for name in names} | more

    def receipt_lines(self, data: Mapping[str, Any]) -> list[str]:
        clients = "those that watch list again by themselves" if data["bumped"] else "RESTART ALL: the revision went back"
        return [
            f"Cluster {data['cluster']} is restored on {node_list(data['nodes'])}; all have the same data.",
            f"  id:        {data['cluster_id']}",
            f"  revision:  {data['revision']}, with the keys of {data['snapshot_revision']}",
            f"  clients:   {clients}",
            f"  old data:  {data['retired']} in each data directory",
            *([f"  snapshot:  {data['backup']}"] if data["backup"] else []),
        ]


def _place_of(member: Member) -> dict[str, str]:
    return {
        "name": member.name,
        "old_id": f"{member.id:x}",
        "client_url": member.client_urls[0],
        "peer_url": member.peer_urls[0],
    }


def _restores(cluster: str) -> list[RunFile]:
    """Return those of this machine, the latest first."""
    return [
        run for run in read_runs() if (run.began.get("command"), run.began.get("cluster")) == (EtcdRestore.name, cluster)
    ]


def _successor(run: Run) -> str | None:
    """Return a later restore that has touched the members. An older one must leave them alone."""
    later = itertools.takewhile(lambda one: one.run_id != run.run_id, _restores(run.facts["cluster"]))
    stopping = [one for one in later if any(record.get("step") == "stop" for record in one.records)]
    return next((one.run_id for one in stopping if one.outcome != "undone"), None)


def _check_latest(run: Run) -> None:
    if (successor := _successor(run)) is not None:
        raise CtlError("refused", f"run {successor} has taken the place of this one")


def _peer_urls(members: Iterable[Member]) -> list[str]:
    return [url for member in members for url in member.peer_urls]


def _id_of(data: bytes) -> bytes:
    return hashlib.sha1(data, usedforsecurity=False).digest()[:8]


def _archives(run: Run) -> Path:
    return runs_path() / f"{run.run_id}.members"


def _remove_archives(run: Run) -> None:
    shutil.rmtree(_archives(run), ignore_errors=True)


def _has_space(needed: int) -> Finding:
    folder = next(path for path in (runs_path(), *runs_path().absolute().parents) if path.exists())
    free = shutil.disk_usage(folder).free
    measured, hint = f"{human_bytes(free)} free", f"free some in {folder}, or set RAFTCTL_STATE to another directory"
    return finding("space", free >= needed, measured, f"{human_bytes(needed)} for the copies", hint=hint)
