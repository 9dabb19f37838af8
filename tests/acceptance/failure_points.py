"""Runbooks are failed at every place, on real processes, as the stores are crashed at every disk call.

    python -m tests.acceptance.failure_points [--all] [--seed N] [SUBJECT...]

A case has four parts:

    place      a call of a driver, or the first request of a step; an undisturbed run lists them
    fault      what goes wrong there: see `faulty_raftctl.py`
    meanwhile  what happens before anything is typed again
    then       what the operator or the script types next

Without `--all`, every place gets every fault, and the other two parts are drawn from the seed. The
outcome is judged by the nodes, never by what raftctl reports. After each case the faults stop, and
`doctor --fix` must lead to a healthy cluster that has every acknowledged write.

Exit code 0 must mean that the effect exists, and a rollback must leave the node running. No command may
stop a node that the quorum needs, which `stops.py` checks at every stop.
"""

# ruff: noqa: T201 (this is a command, and printing is what it does)
from __future__ import annotations

import abc
import argparse
import functools
import itertools
import os
import random
import shutil
import signal
import sys
import tempfile
import time
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import httpx

from tests.acceptance import forked
from tests.acceptance.cluster import CALM, DEADLINE_S, Cluster, Load, Ran, missing, wait_until
from tests.acceptance.deployed import Deployed
from tests.acceptance.faulty_raftctl import FAULTS, WAIT_S, is_driver_call, plant
from tests.acceptance.service import with_commands
from tests.acceptance.stops import Stops, Voters

MEANWHILE = ("nothing", "node started by hand", "another voter dies", "a colleague finishes")
THEN = ("the same command", "runs resume", "runs abort", "doctor --fix")
SURE = ("--yes", "--confirm", "demo", "-o", "json")
_FIX = ("doctor", "--fix", "--rebuild-interval", "0")
_KILLED = -signal.SIGKILL
_RAFT = CALM | {"heartbeat_interval_ms": 250}
"""Few heartbeats, as the nodes are idle for most of a campaign."""
_TRIES = 4
"""An election between `prepare` and the run can change its steps, so that it passes a place by."""
forked.preload("tests.acceptance.faulty_raftctl", "tests.acceptance.cluster")


class Case(NamedTuple):
    place: str
    fault: str
    meanwhile: str
    then: str


def cases(places, rng, *, is_all=False):
    """Return every place with every fault: with all that may follow, or with what `rng` draws."""
    faults = [(place, fault) for place in places for fault in FAULTS if fault != "pretends" or is_driver_call(place)]
    rests = list(itertools.product(MEANWHILE, THEN))
    return [Case(*first, *rest) for first in faults for rest in (rests if is_all else [rng.choice(rests)])]


def _run_in(status):
    return status["incarnation"], status["boot_count"], status["engine_starts"]


def _newest(memberships):
    stored = (one for one in memberships if one["log_id"])
    return max(stored, key=lambda one: (one["log_id"]["term"], one["log_id"]["index"]), default=None)


class Subject(abc.ABC):
    """One runbook with one driver, on a cluster of three voters that is kept from case to case.

    A subclass says what is typed, and how its effect shows on the nodes.
    """

    count = 3
    cluster_type = Cluster
    is_automatic = True
    """Whether `doctor --fix` finishes its runs."""
    bug = None
    """A function that plants a bug in each raftctl, to test the campaign itself."""

    def __init__(self, directory, driver):
        self.cluster, self.driver = self.cluster_type(directory, self.count, **_RAFT), driver
        self.cluster.fork_nodes()
        self.target = self.other = self.load = None
        self.stops = Stops(lambda _node: self.voters())
        self._before_stop = self.cluster.directory / "before-stop"

    @abc.abstractmethod
    def prepare(self):
        """Choose `target` and `other`, bring about what the runbook is for, and return its command."""

    @abc.abstractmethod
    def has_effect(self):
        """Return whether the nodes show that the command was carried out since `prepare`."""

    # -- the cluster

    @contextmanager
    def serving(self):
        with ExitStack() as stack:
            stack.callback(self.cluster.end)
            stack.enter_context(self.stops.announced_by(self._before_stop))
            self.begin()
            if self.driver == "command":
                stack.enter_context(with_commands(self.cluster))
            self.load = stack.enter_context(Load(self.cluster, "load/", writers=1, pause_s=0.2))
            yield self

    def begin(self):
        self.cluster.begin()

    @property
    def members(self):
        return list(self.cluster)

    def pid_file(self, node):
        return node.data / "lock"

    def engine_run(self, node):
        """Return what changes with each start of a node's engine; None if it does not run."""
        status = node.status() if node.answers() else None
        return None if status is None or status["state"] == "shutdown" else _run_in(status)

    def voters(self):
        """Ask every node. One that recovers stores entries but does not vote, so it counts only beside a leader."""
        running = {}
        for node in self.cluster:
            with suppress(httpx.TransportError):
                if (status := node.status())["state"] != "shutdown":
                    running[node.node_id] = status
        membership = _newest(status["membership"] for status in running.values())
        if membership is None:
            return Voters([], {})
        has_leader = any(status["state"] == "leader" for status in running.values())
        up = {
            node: _run_in(status)
            for node, status in running.items()
            if any(node in voters for voters in membership["configs"])
            and status["incarnation"] in membership["incarnations"].get(str(node), [status["incarnation"]])
            and not status.get("excluded")
            and (has_leader or not status["recovering"])
        }
        return Voters(membership["configs"], up)

    def serves(self, node):
        """Return whether a node is a voter without any trouble."""
        status = node.status() if self.engine_run(node) else None
        return (
            status is not None
            and status["state"] in {"leader", "follower"}
            and not status["alarms"]
            and not status["recovering"]
        )

    def start(self, node):
        """Start a node as a person would: its process, or its engine."""
        if not node.answers():
            node.kill()
            node.launch()  # a killed run may just have started a process too, and then only one of them stays
            wait_until(node.answers, f"node {node.node_id} answers")
        assert node.post("/v1/node/start-raft").is_success

    def start_empty(self, node):
        self.kill(node)
        shutil.rmtree(node.data, ignore_errors=True)
        self.start(node)

    def campaign_again(self):
        for node in self.cluster:
            assert node.client.patch("/v1/runtime-config", json={"enable_elect": True}).is_success

    def kill(self, node):
        if node.answers():
            os.kill(int(self.pid_file(node).read_text().split()[0]), signal.SIGKILL)
            wait_until(lambda: not node.answers(), "the node is gone")
        node.kill()

    def check_healed(self):
        """All members have every acknowledged write, and the same data in one cluster."""
        self.load.more(2)
        assert [missing(self.load, node) for node in self.members] == [[] for _ in self.members]
        assert len({node.status()["cluster_id"] for node in self.members}) == 1
        self.succeeds("verify", "digest")

    # -- the operator

    def raftctl(self, *words, case=None, machine="own", timeout_s=WAIT_S):
        """Run raftctl with the fault of a case, and check what holds for every command."""
        cluster = self.cluster
        log = cluster.directory / "places"
        log.write_text("")
        place, fault = case[:2] if case else ("", "")
        pid_file, before = self.pid_file(self.target), self.voters().up
        done = forked.run(
            [*map(str, words), *SURE, "--timeout", f"{timeout_s:g}s"],
            cluster.environment(RAFTCTL_STATE=str(cluster.directory / machine), BEFORE_STOP=str(self._before_stop)),
            functools.partial(plant, cluster.directory, log, place, fault, pid_file, wait_s=timeout_s, bug=self.bug),
        )
        ran = Ran([*map(str, words)], done.returncode, done.stdout, done.stderr)
        cluster.ran.append(ran)
        self.stops.check(ran.transcript())
        for node, run in before.items() - self.stops.seen:
            is_off = fault == "machine off" and node == self.target.node_id
            assert is_off or self.engine_run(cluster[node]) == run, f"node {node} was stopped unseen\n{ran.transcript()}"
        assert ran.code != 1, ran.transcript()
        if ran.code != _KILLED and words[0] not in {"doctor", "verify"} and words[1] not in {"list", "plan"}:
            has_result = ran.code == 0 or (ran.code == 10 and ran.stdout)  # `storage_failed` is an error with code 10
            assert {"run", "step", "retry", "next"} <= (ran.data if has_result else ran.error).keys(), ran.transcript()
        return ran

    def succeeds(self, *words):
        """Run a command that meets no fault, and give it all the time that it needs."""
        ran = self.raftctl(*words, timeout_s=DEADLINE_S)
        assert ran.code == 0, ran.transcript()

    @property
    def passed(self):
        """The places that the last command has passed."""
        return (self.cluster.directory / "places").read_text().split()

    def last_run(self):
        journals = sorted(
            (self.cluster.directory / "own" / "runs").glob("*.jsonl"), key=lambda path: path.stat().st_mtime_ns
        )
        return journals[-1].stem

    def places(self):
        """Return the places of an undisturbed run."""
        words = self.prepare()
        self.succeeds(*words)
        assert self.has_effect()
        found = self.passed
        self.heal(words)
        return found

    def heal(self, words):
        """Stop the faults: machines that were off come back. `doctor --fix` must do the rest."""
        self.start_all()
        machines = [machine for machine in ("colleague", "own") if (self.cluster.directory / machine).exists()]
        if not self.is_automatic:
            for machine in machines:
                self.resume_runs(machine)
            self.finish_by_hand(words)
        for machine in machines:
            for _ in range(_TRIES):
                if (ran := self.raftctl(*_FIX, machine=machine)).code == 0:
                    break
                if not self.is_automatic:
                    self.resume_runs(machine)
            else:
                raise AssertionError(f"doctor --fix does not heal the cluster\n{ran.stdout}{ran.stderr}")
        self.check_healed()
        shutil.rmtree(self.cluster.directory / "colleague", ignore_errors=True)

    def start_all(self):
        for node in self.cluster:
            if not node.answers():
                self.start(node)

    def resume_runs(self, machine):
        for run in self.raftctl("runs", "list", machine=machine).data["items"]:
            if run["resumable"]:
                self.raftctl("runs", "resume", run["run"], machine=machine)

    def finish_by_hand(self, words):  # noqa: B027 (most runbooks need nothing)
        """Do what is left to a person after every run has ended."""


def try_case(subject, case):
    """Run one case, and return the exit codes of its commands."""
    for _ in range(_TRIES):
        if codes := _try_once(subject, case):
            return codes
    raise AssertionError(f"no run has come to {case.place}")


def _try_once(subject, case):
    """Return None if the run has not come to the place of the fault."""
    words = subject.prepare()
    target, other = subject.target, subject.other
    ran_before = subject.engine_run(target) is not None
    results = [subject.raftctl(*words, case=case)]
    if case.place not in subject.passed:
        subject.heal(words)
        return None
    is_off = case.fault == "machine off"
    _judge(subject, results[0], must_run=ran_before and not is_off)
    if results[0].code != 0:
        if case.meanwhile == "node started by hand":
            subject.start(target)
        elif case.meanwhile == "another voter dies":
            subject.kill(other)
        elif case.meanwhile == "a colleague finishes":
            if is_off:
                subject.start(target)
            results.append(subject.raftctl(*words, "--override", "no-lock", machine="colleague"))
            _judge(subject, results[-1], must_run=ran_before)
        is_finished = results[0].code == _KILLED and results[-1].code == 0
        before = subject.engine_run(target)
        then = {"the same command": words, "doctor --fix": _FIX}.get(case.then) or (*case.then.split(), subject.last_run())
        results.append(subject.raftctl(*then))
        if is_finished and (then is not words or words[0] == "rejoin-node"):
            why = "a node was stopped that a colleague had finished with"
            assert subject.engine_run(target) == before, f"{why}\n{results[-1].transcript()}"
        if case.then != "doctor --fix":
            _judge(subject, results[-1], must_run=ran_before and not is_off)
    subject.heal(words)
    return [ran.code for ran in results]


def _judge(subject, ran, *, must_run):
    is_abort = list(ran.arguments[:2]) == ["runs", "abort"]
    if ran.code == 0 and not is_abort:
        assert subject.has_effect(), f"exit 0 without the effect\n{ran.transcript()}"
    if must_run and (ran.code == 8 or (ran.code == 0 and is_abort)):
        assert subject.engine_run(subject.target), f"undone, but the node does not run\n{ran.transcript()}"


# -- the runbooks of our engine --------------------------------------------------------------------


class Rejoin(Subject):
    """Of the leader, so that the run has all its steps."""

    def prepare(self):
        self.target, self.other = self.cluster.leader(), self.cluster.followers()[0]
        for retired in self.target.data.glob("retired-*"):
            shutil.rmtree(retired)
        return "rejoin-node", self.target.node_id

    def has_effect(self):
        return any(self.target.data.glob("retired-*/log")) and self.engine_run(self.target) is not None


class RejoinWithCopy(Rejoin):
    """With enough data, and a purged log, so that the node copies the leader's data before it is stopped."""

    def begin(self):
        super().begin()
        for number in range(5):
            self.cluster.put(f"large/{number}", bytes(900_000))

    def prepare(self):
        words = super().prepare()
        for node in self.cluster:
            assert node.post("/v1/trigger/snapshot").is_success
            assert node.post("/v1/trigger/purge-log", {"upto": 10**15}).is_success
        return words

    def places(self):
        self.succeeds(*self.prepare())
        assert self.cluster.ran[-1].data["evidence"] == "file_hash", self.cluster.ran[-1].transcript()
        return super().places()

    def check_healed(self):
        """A copy may be left only if its node knows of it, and so deletes it when its lease ends."""
        super().check_healed()
        for node in self.cluster:
            wait_until(
                lambda node=node: "early_copy" in node.status() or not any(node.data.glob("early-copy*")), "no copy is lost"
            )


class RejoinBlank(Subject):
    """Of a node on an older copy of its directory. The driver `command` must start it, too."""

    def prepare(self):
        self.target, self.other = self.cluster.followers()
        target, copy = self.target, self.cluster.directory / "copy"
        self._before = target.status()["incarnation"]
        self.kill(target)
        shutil.copytree(target.data, copy, ignore=shutil.ignore_patterns("retired-*"))
        self.start(target)
        self.load.more(2)
        wait_until(lambda: self.serves(target) and not missing(self.load, target), "the node has gone on")
        self.kill(target)
        shutil.rmtree(target.data)
        copy.rename(target.data)
        if self.driver == "http":
            self.start(target)
            target.wait(lambda status: "older_copy" in [alarm["code"] for alarm in status["alarms"]], "it is fenced")
        return "rejoin-node", target.node_id, *["--blank"] * (self.driver != "http")

    def has_effect(self):
        status = self.target.status()
        return status["membership"]["incarnations"][str(self.target.node_id)] == [status["incarnation"]] != [self._before]


class Restart(Subject):
    def prepare(self):
        self.target, self.other = self.cluster.leader(), self.cluster.followers()[0]
        self._before = self.engine_run(self.target)
        return "rolling-restart", "--only", self.target.node_id

    def has_effect(self):
        return self.engine_run(self.target) not in {None, self._before}


class Reboot(Restart):
    cluster_type = Deployed
    is_automatic = False

    def prepare(self):
        words = super().prepare()
        self._boot = self._boot_id()
        return *words, "--reboot"

    def has_effect(self):
        return super().has_effect() and self._boot_id() != self._boot

    def _boot_id(self):
        return (self.target.directory / "run/boot_id").read_text()


class Patch(Reboot):
    """With a command that fails if the node runs, and then starts the node itself."""

    COMMAND = (
        'cd "$RAFT_INSTALL_ROOT/run" && [ -z "$(systemctl show ActiveState)" ] && cp boot_id patched && systemctl start'
    )

    def prepare(self):
        words = super().prepare()
        (self.target.directory / "run/patched").write_text("")
        return *words, "--while-stopped", self.COMMAND

    def has_effect(self):
        return super().has_effect() and (self.target.directory / "run/patched").read_text() not in {"", self._boot_id()}


class Apply(Restart):
    """`cluster apply` with a new token for all machines, and a new setting for the leader."""

    cluster_type = Deployed
    is_automatic = False
    _round = 0

    def prepare(self):
        super().prepare()
        self._round += 1
        self.cluster.raftctl("token", "create", "read", f"reader-{self._round}")
        file = self.cluster.directory / f"demo-{self.target.node_id}/node.toml"
        file.write_text(f"{file.read_text().partition('[storage]')[0]}[storage]\nscrub_interval_s = {9000 + self._round}\n")
        return "cluster", "apply"

    def has_effect(self):
        used = {node.node_id: node.client.get("/v1/settings").json() for node in self.cluster}
        has_setting = used[self.target.node_id]["settings"]["storage.scrub_interval_s"] == 9000 + self._round
        return has_setting and all(f"reader-{self._round}" in str(one["clients"]) for one in used.values())

    def finish_by_hand(self, words):
        self.cluster.healthy()
        self.succeeds(*words)
        assert self.has_effect()


class Drain(Subject):
    def prepare(self):
        self.campaign_again()
        self.target, self.other = self.cluster.leader(), self.cluster.followers()[0]
        return "drain", self.target.node_id

    def has_effect(self):
        status = self.target.status()
        return status["state"] != "leader" and not status["runtime_config"]["enable_elect"]


class Replace(Subject):
    """The fourth node is the spare one. `target` is the new voter, as the cluster comes to rest on it."""

    count = 4
    is_automatic = False

    def begin(self):
        self.cluster.start()
        self.cluster.init(dict(list(self.cluster.members.items())[:3]))
        self._old = self.cluster[4]

    @property
    def members(self):
        newest = _newest(node.status()["membership"] for node in self.cluster if node.answers())
        return [self.cluster[int(node)] for node in newest["nodes"]]

    def prepare(self):
        members = self.members
        (self.target,) = (node for node in self.cluster if node not in members)
        if self.target.status()["bootstrap_state"] != "blank":
            self.start_empty(self.target)
        self._old = self.cluster.leader(among=[node.node_id for node in members])
        self.other = next(node for node in members if node is not self._old)
        return "replace-node", self._old.node_id, "--with", self.target.member

    def has_effect(self):
        return self.target in self.members and self._old not in self.members

    def finish_by_hand(self, words):
        """A context does not follow a change of members that was finished on another machine."""
        if (self.cluster.directory / "colleague").exists():
            self.cluster.raftctl("context", "refresh")
        for node in self.cluster:
            if node not in self.members:
                self.start_empty(node)


class Recover(Subject):
    """`recover finish` after the loss of both followers. `target` and `other` are their new machines."""

    is_automatic = False

    def prepare(self):
        cluster, plan = self.cluster, self.cluster.directory / "plan.json"
        survivor, (self.target, self.other) = cluster.leader(), cluster.followers()
        self.kill(self.other)
        self.load.more(2)  # from here on every acknowledged write is on the survivor
        self.kill(self.target)
        self.kill(survivor)
        report = cluster.directory / "report.json"
        report.write_text(cluster.raft_engine("inspect", survivor.data, "-o", "json").stdout)
        lost = [word for node in (self.target, self.other) for word in ("--lost", f"{node.node_id}=destroyed")]
        plan.unlink(missing_ok=True)
        self.succeeds("recover", "plan", report, *lost, "--to", plan)
        cluster.raft_engine("new-cluster", "--config", survivor.config, "--plan", plan, "--confirm", cluster.name)
        for node in (self.target, self.other):
            shutil.rmtree(node.data)
        cluster.start()
        return "recover", "finish", plan, "--add", self.target.member, "--add", self.other.member

    def has_effect(self):
        return len(self.target.status()["membership"]["configs"][-1]) == self.count

    def finish_by_hand(self, words):
        """An aborted run leaves the cluster with one voter."""
        self.succeeds(*words)


class File(Restart):
    """A runbook in a TOML file, with a step of each kind that can be rolled back."""

    is_automatic = False
    TEXT = """
name = "patch"
parameters.host = {}
steps = [
    { do = "drain", nodes = "{host}" },
    { do = "command", nodes = "{host}", run = "touch patched", undo = "rm -f patched" },
    { do = "restart", nodes = "{host}" },
    { do = "undrain", nodes = "{host}" },
]
"""

    def prepare(self):
        self.campaign_again()
        super().prepare()
        (self.cluster.directory / "patch.toml").write_text(self.TEXT)
        (self.cluster.directory / "patched").unlink(missing_ok=True)
        return "runbook", "run", "patch.toml", "--set", f"host={self.target.node_id}"

    def has_effect(self):
        is_patched = (self.cluster.directory / "patched").exists()
        return is_patched and super().has_effect() and self.target.status()["runtime_config"]["enable_elect"]


SUBJECTS = {
    "rejoin-http": (Rejoin, "http"),
    "rejoin-command": (Rejoin, "command"),
    "copy-http": (RejoinWithCopy, "http"),
    "copy-command": (RejoinWithCopy, "command"),
    "blank-http": (RejoinBlank, "http"),
    "blank-command": (RejoinBlank, "command"),
    "restart-http": (Restart, "http"),
    "restart-command": (Restart, "command"),
    "reboot": (Reboot, "ssh"),
    "patch": (Patch, "ssh"),
    "apply": (Apply, "ssh"),
    "drain": (Drain, "http"),
    "replace": (Replace, "http"),
    "recover": (Recover, "http"),
    "file": (File, "http"),
}


def _try_all(name, options):
    """Try the cases of a subject, with a new cluster after each failure. Return how many passed and failed."""
    kind, driver = SUBJECTS[name]
    left, passed, failed = None, 0, 0
    while left != []:
        with tempfile.TemporaryDirectory() as directory, kind(Path(directory), driver).serving() as subject:
            if left is None:
                found = cases(subject.places(), random.Random(f"{options.seed}/{name}"), is_all=options.all)
                left = [case for case in found if options.only in " ".join(case)][
                    options.seed % options.every :: options.every
                ]
                print(f"{name}: {len(left)} of {len(found)} cases to run", flush=True)
            while left:
                case, begun = left.pop(0), time.monotonic()
                try:
                    codes = try_case(subject, case)
                    print(f"{name}: {', '.join(case)}: exit codes {codes}, {time.monotonic() - begun:.0f} s", flush=True)
                    passed += 1
                except (AssertionError, httpx.HTTPError) as error:
                    earlier = "\n".join(ran.transcript() for ran in subject.cluster.ran)
                    print(f"{name}: {', '.join(case)}: FAILS: {error}\n-- the last commands\n{earlier}", flush=True)
                    failed += 1
                    break
    return passed, failed


def main():
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("subjects", nargs="*", metavar="SUBJECT", help=f"default: all of {', '.join(SUBJECTS)}")
    parser.add_argument("--all", action="store_true", help="every combination")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--only", default="", metavar="TEXT", help="only the cases that contain this")
    parser.add_argument("--every", type=int, default=1, metavar="N", help="only every Nth case")
    options = parser.parse_args()
    passed, failed = map(sum, zip(*(_try_all(name, options) for name in options.subjects or SUBJECTS), strict=True))
    print(f"{passed} cases passed, {failed} failed")
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
