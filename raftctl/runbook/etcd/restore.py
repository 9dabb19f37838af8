"""backup restore on etcd: give all members the data of one snapshot, as a new cluster.

Every data directory is made on this machine before a member is stopped, so the others need no
etcdutl. The revision goes up and is marked as compacted: a client that watches must list again. Old
data is renamed, and put back if the run is undone, which is possible until a majority runs.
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
from raftctl.checks.etcd.restore import best_copy, etcdutl_rules, liveness_rules, quorum_lost, same_cluster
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
from raftctl.runbook.drivers.command import SEEN_S
from raftctl.runbook.etcd.driver import CONNECT_S, POLLS_UNTIL_DOWN, MemberDriver, client_of, driver_facts, how_driven
from raftctl.runbook.etcd.etcdutl import TO_GET_ETCDUTL, Etcdutl
from raftctl.runbook.etcd.rejoin import clear_alarms, prove_equal
from raftctl.runbook.framework import AWAITS_OPERATOR, Facts, Plan, Run, Runbook, Step
from raftctl.runbook.journal import RunFile, read_runs, runs_path
from raftctl.session import Session
from raftctl.text import for_shell, human_bytes, human_seconds, listed, node_list

BUMP: Final = 1_000_000_000
"""etcd's own advice: more than a week of writes at 1500 a second."""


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
            "token": secrets.token_hex(8),
            "retired": time.strftime(f"retired-%Y%m%dT%H%M%SZ-{secrets.randbelow(10_000)}", time.gmtime()),
        }
        for node, member in params.members.items():
            facts |= driver_facts(session, node, params.drivers[node], _place_of(member))
        unfinished = [run.run_id for run in earlier if run.next_commands]
        size = max(file.size_bytes if file else 0, best.etcd.size_bytes if best and best.etcd else 0)
        findings = [
            *([quorum_lost(observed)] if file is None else self._rules_of(file)),
            *liveness_rules(observed, listening, self._nodes),
            *etcdutl_rules(observed, params.etcdutl.version, bumps=params.etcdutl.bumps, hint=TO_GET_ETCDUTL),
            _has_space(size * (len(self._nodes) + 2)),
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
                f"{how_driven(facts, node, params.drivers[node])}"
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
            Step(name="load", title="Set the old data aside, and load the new", precheck=self._recheck, do=self._load),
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
        if self.params.file is not None or not (observed := client_of(run).observe(full_timeout_for=ALL_NODES)).statuses:
            return
        if (error := refusal([quorum_lost(observed)], "stopping the members")) is not None:
            raise error
        if any(status.etcd and status.etcd.revision > run.facts["saved_revision"] for status in observed.statuses):
            raise CtlError("refused", "a member has newer data than the snapshot", hint="run the command again")

    def _stop(self, run: Run) -> Facts:
        running = self._listening(self.params.members)
        asked = [node for node in running if self._driver(run, node).asks]
        for node in asked:  # first, so that the others serve until a person has time
            self._act(run, node, "stop", "stop it, and keep it stopped")
        self._await(run, "stopped", asked, lambda: [*self._listening({node: self.params.members[node] for node in asked})])
        for node in (driven := self._driven(run)):
            run.record(**{f"stopping_{node}": True})
            self._act(run, node, "stop")
        self._await(run, "stopped", driven, lambda: [*self._listening(self.params.members)], polls=POLLS_UNTIL_DOWN)
        return {"summary": "no member accepts a connection"}

    def _load(self, run: Run) -> Facts:
        for node in self._driven(run):
            self._act(run, node, "load")
        asked = [node for node in self._nodes if node not in self._driven(run)]
        return {"summary": f"for {node_list(asked)} you do that in the next step"} if asked else {}

    def _start(self, run: Run) -> Facts:
        waiting, running = self._not_restored(run), self._listening(self.params.members)
        drivers = [self._act(run, node, "start") for node in self._driven(run) if node not in running]
        for node in waiting:
            if node not in self._driven(run):
                self._act(run, node, "stop load start", "stop it, load its data, and start it")

        def missing() -> list[int]:
            for driver in drivers:
                driver.check_runs()
            return self._not_restored(run)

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
        if not run.has_begun("start") or _successor(run) is not None:
            return None
        self._not_restored(run)
        may_serve = run.facts.get("serves") or 2 * len(self._listening(self.params.members)) > len(self._nodes)
        return "the restored cluster may have accepted writes" if may_serve else None

    def _put_back(self, run: Run) -> None:
        """Only members that ran are started: one without data must not return under its old id."""
        if (successor := _successor(run)) is not None:
            run.note(f"the members are left as run {successor} has made them")
            return
        driven, ran = self._driven(run), run.facts["running"]
        touched = [
            node for node in self._nodes if (f"stopping_{node}" in run.facts if node in driven else run.has_begun("start"))
        ]
        for node in touched:
            self._act(run, node, "stop restore", "stop it, and put its old data back")
        running = self._listening(self.params.members)
        stopped = [node for node in ran if node in touched or node not in running]
        for node in stopped:
            self._act(run, node, "start", "start it with its old data", as_before=True)
        again = run.poll(SEEN_S)
        while down := sorted({*ran} & {*driven} - {*self._listening(self.params.members)}):
            if not again():
                raise CtlError("not_observed", f"{node_list(down, 'does', 'do')} not run")
        if "backup" in run.facts:  # without a quorum, a member that was started again sends no other
            run.note(f"the snapshot stays: raftctl backup restore {for_shell(run.facts['backup'])}")
        if asked := sorted({*touched, *stopped} - {*driven}):
            run.output.warn(f"{node_list(asked, 'is', 'are')} not as before until you have done what is asked above")
            run.session.exit_code = ExitCode.DEGRADED

    def _act(self, run: Run, node: int, verbs: str, request: str = "", *, as_before: bool = False) -> MemberDriver:
        member, driver = self.params.members[node], self._driver(run, node, as_before=as_before)
        everyone = [*self.params.members.values(), *(self.params.left_out.values() if as_before else ())]
        driver.act(
            verbs,
            f"go to node {node} ({member.name}): {request}",
            initial_cluster=initial_cluster_of(everyone),
            retired=run.facts["retired"],
            archive=str(_archives(run) / f"{node}.tar"),
        )
        return driver

    def _driver(self, run: Run, node: int, *, as_before: bool = False) -> MemberDriver:
        member, params = _place_of(self.params.members[node]), self.params
        return MemberDriver(run, node, params.drivers[node], member, params.timeout_s, wipes=False, as_before=as_before)

    def _driven(self, run: Run) -> list[int]:
        """Return the members that need no person."""
        return [node for node in self._nodes if not self._driver(run, node).asks]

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

    def _not_restored(self, run: Run) -> list[int]:
        found = call_all(client_of(run).cluster_at, [self.params.members[node].client_urls[0] for node in self._nodes])
        nodes = [node for node, cluster in zip(self._nodes, found, strict=True) if cluster != self._cluster_id(run)]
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
