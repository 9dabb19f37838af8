"""The failure points of etcd's runbooks, on static pods with real etcd.

A case breaks one run at one place, lets something happen meanwhile, and continues in one way. Then the
faults end, and doctor's advice must lead to a healthy cluster. Every verdict comes from the members
themselves. The places are the driver calls, steps and requests of a run without a fault, so a new step
is covered without a change here. Before a kubelet ends a member, `stops.py` checks the quorum.

    python -m tests.acceptance.etcd_failure_points [--cases N] [--seed N] [--jobs N] [--after LOG] [TEXT …]

A call of `kubeadm.sh` fails before or after it acts, or does nothing and reports success, or its machine goes
off, or raftctl is killed. A step begins with a kill or Ctrl-C. The first read of a step fails, and the first
change of each kind fails, loses its reply, or is followed by a kill. The download of a snapshot fails, breaks
off, or is ended by a kill. The tests run only the cases that have revealed a bug.
"""

from __future__ import annotations

import argparse
import functools
import itertools
import os
import random
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from raftctl.client.etcd.messages import Status, header_of, members_of
from raftctl.client.etcd.protobuf import blobs, decode, texts
from raftctl.runbook.etcd.static_pod import KUBEADM_SCRIPT
from raftctl.runbook.journal import RunFile, read_run
from tests.acceptance import etcd_faults, forked
from tests.acceptance.cluster import DEADLINE_S, wait_until
from tests.acceptance.etcd_cluster import YES
from tests.acceptance.etcd_control_plane import ControlPlane
from tests.acceptance.stops import Stops, Voters
from tests.raftctl import fake_ssh

forked.preload(etcd_faults.__name__, ControlPlane.__module__)

RUNS = {
    "rejoin-cp1": "rejoin-node cp1",
    "rejoin-cp2": "rejoin-node cp2",
    "replace": "replace-node cp3 --with cp4={peer}",
    "restart": "rolling-restart",
    "patch": "rolling-restart --while-stopped upgrade --reboot",
    "restore": "backup restore {folder}/cp.db",
    "survivor": "backup restore --from-survivor",
}
DRIVEN = [
    *((run, "command") for run in RUNS if run not in {"rejoin-cp1", "patch"}),
    *((run, "kubeadm") for run in RUNS if run not in {"replace", "patch"}),
    ("patch", "ssh"),
]
"""With the drivers command and ssh, cp1 is a machine like the others. A replacement uses no driver."""
AT_A_CALL = ("fails-before", "fails-after", "does-nothing", "machine-off", "killed")
FAULTS = {
    "check": ("fails-before", "does-nothing", "machine-off", "killed"),  # it changes nothing, so before is after
    "step": ("killed", "interrupted"),
    "read": ("fails-before",),
    "stream": ("fails-before", "fails-after", "killed"),
    "change": ("fails-before", "fails-after", "killed"),
}
"""By the first word of a place; the other calls of a driver get `AT_A_CALL`."""
MEANWHILE = ("nothing", "started-by-hand", "voter-dies", "members-return", "members-visit", "colleague")
"""In `members-visit` the members return, a command sees them, and they go off again."""
THEN = ("again", "resume", "abort", "fix")
_COMMANDS_MAX = 8
_SHORT_LIMITS = ("--timeout", "15s", "--request-timeout", "1500ms")
"""Many cases of the campaign last until a time limit is over."""
_PORTS, _QUEUE = threading.Lock(), threading.Lock()
_FOLDERS: set[Path] = set()
_MEMORY = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None
_SH = """\
#!/bin/sh
case ${1:-} in *kubeadm.sh | */bin/host) ;; *) exec /bin/sh "$@" ;; esac
node=$(basename "${MANIFEST%/manifests/*}")
[ ! -e "$NODES/$node/off" ] || { echo "no route to $node" >&2; exit 255; }
export DATA_DIR="$NODES/$node/data" # so that each verb is one call
echo "$2-$node" >> "$NODES/calls"
fault=$NODES/fault.$2-$node-$(grep -cx "$2-$node" "$NODES/calls")
[ -e "$fault" ] || exec /bin/sh "$@"
mv "$fault" "$NODES/hit"
case $(cat "$NODES/hit") in
fails-after) /bin/sh "$@" ;;
does-nothing) exit 0 ;;
machine-off) touch "$NODES/$node/off"; kill -9 "$(cat "$NODES/$node/etcd.pid")" ;;
killed) /bin/sh "$@"; kill -9 "$(cat "$NODES/raftctl.pid")" ;;
esac
exit 1
"""
"""Stands in for sh, through which every driver calls kubeadm.sh."""
_FOR_PATCHING = {
    "ssh": """\
while [ "${1#-}" != "$1" ]; do shift; done
export ROOT="$NODES/cp${1##*.}"
export MANIFEST="$ROOT/manifests/etcd.yaml"
[ ! -e "$ROOT/off" ] || { echo "No route to host" >&2; exit 255; }
line=$(printf %s "$2" | sed -E "s#$NODES/cp1|/var/log|/proc/sys/kernel/random#$ROOT#g")
case $line in
*RAFTCTL_MEMBER_NAME*) ;;
*'systemctl reboot'*) exec sh "$NODES/bin/host" reboot "$line" ;;
*'timeout -k'*) exec sh "$NODES/bin/host" command "$line" ;;
*'flock -w'*) exec sh "$NODES/bin/host" wait "$line" ;;
esac
exec sh -c "$line"
""",
    "host": 'eval "$2"',
    "sudo": fake_ssh.SUDO,
    "upgrade": '[ ! -e "$MANIFEST" ] && cp "$ROOT/boot_id" "$ROOT/patched"',
    "systemctl": '[ ! -e "$MANIFEST" ] && cat /proc/sys/kernel/random/uuid > "$ROOT/boot_id"',
}
"""Stand-ins for the driver ssh. An upgrade and a reboot fail unless the member is stopped."""
_ETCDUTL = """\
#!/bin/sh
{} "$@" || exit
[ "${{4:-}}" != --data-dir ] || truncate -s 1M "$5"/member/wal/*.wal
"""
"""The real etcdutl. The 64 MB of zeros that it allocates for the log are cut, as copying them is most of a restore."""


class Case(NamedTuple):
    """`place` is `VERB-MEMBER-COUNT` for a call of the driver; `etcd_faults.py` has the other places."""

    run: str
    driver: str
    place: str = ""
    what: str = ""
    meanwhile: str = "nothing"
    then: str = "resume"

    def __str__(self) -> str:
        return " ".join(self)


class Lab(ControlPlane):
    """One case. `log` has what was typed and printed, `codes` the exit code of each command.

    `limits`: the options of each command that is typed. Without `_SHORT_LIMITS`, a slow machine fails no command.
    """

    def __init__(self, folder: Path, case: Case, limits: tuple[str, ...] = ()) -> None:
        with _PORTS:
            super().__init__(folder, ("--log-level=error", "--heartbeat-interval=200"), count=4)
        self.case, self.log, self.codes = case, "", []
        self._limits = limits
        if limits:
            del self._environment["RAFTCTL_REQUEST_TIMEOUT"]  # many cases of the campaign have silent members
        self.line = RUNS[case.run].format(peer=self.peers[4], folder=folder)
        self.written: dict[str, int] = {}
        """The acknowledged keys, each with the id of the cluster that has acknowledged it."""
        self.may_lose: set[str] = set()
        """The keys that a confirmed plan gives up, if a restore then replaces their cluster."""
        self.given_up: set[int] = set()
        """The ids of the clusters that the operator has asked to replace with a snapshot."""
        self.stops = Stops(self.voters_beside)
        for number, kubelet in zip(self.clients, self._kubelets, strict=True):
            kubelet.before_stop = functools.partial(self.stops.judge, number)
        for name, text in {"sh": _SH, "etcdutl": _ETCDUTL.format(Path(self.program).with_name("etcdutl"))}.items():
            (folder / "bin" / name).write_text(text, "utf-8")
            (folder / "bin" / name).chmod(0o755)
        (folder / "calls").touch()
        if case.driver == "ssh":
            for name, script in _FOR_PATCHING.items():
                fake_ssh.program(folder / "bin", name, script)
            for number in self.clients:
                (folder / f"cp{number}/boot_id").write_text("first", "utf-8")

    def prepare(self) -> None:
        """Form the cluster with cp1 as its leader, so that every run passes the same places."""
        self.before = self.settle(3)
        assert len(self.before) == 3
        wait_until(self._let_cp1_lead, "cp1 leads")
        self.done("context", "add", "cp", "--from-kubeadm", str(self.manifest(1)))
        assert self.put("key-early")
        if self.case.run == "restore":
            self.done("snapshot", "save", f"{self.folder}/cp.db")
            self.may_lose.add("key-late")
        assert self.put("key-late")
        self.done("health", "--wait")
        if self.case.driver == "command":
            config = self.folder / "config.toml"
            text = config.read_text("utf-8")
            for number in (1, 2, 3):
                verbs = ("check", "stop", "wipe", "start {initial_cluster}", "load {retired}", "restore {retired}")
                lines = "".join(f'{verb.split()[0]} = "{self.script(number)} {verb}"\n' for verb in verbs)
                text = text.replace(f'member = "cp{number}"\n', f'member = "cp{number}"\ndriver = "command"\n{lines}')
            config.write_text(text, "utf-8")
        self.pids = {number: self.pid(number) for number in self.before}
        if self.case.run == "survivor":
            self.power_off(2, 3)
        self.ran = [number for number in self.before if self.case.run != "survivor" or number == 1]

    def _let_cp1_lead(self) -> bool:
        answers, first = self.answers(), self.before[1].header.member
        for number, status in answers.items():
            if status.leader == status.header.member != first:
                self.ask(number, "Maintenance/MoveLeader", {1: first})
        return [status.leader for status in answers.values()] == [first] * 3

    # -- the machines ------------------------------------------------------------------------------

    def script(self, number: int) -> str:
        return f"env MANIFEST={self.manifest(number)} ASIDE={self.aside(number)} sh {KUBEADM_SCRIPT}"

    def aside(self, number: int) -> Path:
        return self.folder / f"cp{number}/etcd.yaml.stopped"

    def is_on(self, number: int) -> bool:
        return not (self.folder / f"cp{number}/off").exists()

    def power_on(self) -> None:
        for number in self.clients:
            (self.folder / f"cp{number}/off").unlink(missing_ok=True)
            if self.manifest(number).exists() and not self.listens(number):
                os.utime(self.manifest(number))
        self.run_kubelets()

    def await_quorum(self) -> None:
        """Of three members that run, two have the data of one cluster. Fewer members may never elect a leader."""
        running = [number for number in filter(self.is_on, self.clients) if self.manifest(number).exists()]
        self.settle(2, within_s=5 if self._limits or len(running) < 3 else DEADLINE_S)

    def put(self, key: str) -> bool:
        for number in [*self.answers()] * 2:
            if (reply := self.ask(number, "KV/Put", {1: key, 2: "x"})) is not None:
                self.written[key] = header_of(reply).cluster
                return True
        return False

    def settle(self, count: int, within_s: float = DEADLINE_S) -> dict[int, Status]:
        """Wait until `count` members follow a leader, and return the answers."""
        end = time.monotonic() + within_s
        while True:
            answers = self.answers()
            if sum(bool(one.leader) for one in answers.values()) >= count or time.monotonic() > end:
                return answers
            time.sleep(0.4)

    def keys_of(self, number: int) -> set[str] | None:
        reply = self.ask(number, "KV/Range", {1: "key-", 2: "key.", 7: 1})
        return None if reply is None else {texts(decode(pair), 1)[0] for pair in blobs(decode(reply), 2)}

    # -- the operator ------------------------------------------------------------------------------

    def raftctl(self, *words: str, **variables: str) -> subprocess.CompletedProcess[str]:
        return forked.run(words, self._environment | variables)

    def type(self, line: str, before=None, **variables: str) -> tuple[int, str]:
        """Run raftctl, and do what it asks. After a typed command has failed, press Ctrl-C."""
        printed, types, env = "", True, self._environment | variables
        if self.case.run == "restore" and line.startswith(self.line):
            self.given_up |= {status.header.cluster for status in [*self.before.values(), *self.answers().values()]}
        with forked.Forked([*line.split(), *YES, *self._limits], env, before) as run:
            (self.folder / "raftctl.pid").write_text(str(run.pid), "utf-8")
            for text in run.lines:
                printed += text
                if text.startswith(("undoing", "rolling back", "please stop node")):
                    types = True
                elif text.startswith("  $ ") and types:
                    done = subprocess.run(text[4:], shell=True, env=env, capture_output=True, text=True, check=False)
                    printed += f"    (exit {done.returncode}) {done.stderr}\n"
                    if not (types := done.returncode == 0):
                        run.send_signal(signal.SIGINT)
                new = re.search(r"please start cp(\d)", printed)
                if new and (initial := re.search(r"--initial-cluster\s+(\S+)\s", text)):
                    self._start_new(int(new[1]), initial[1])
            code = run.wait()
        self.log += f"$ raftctl {line}\n{printed}[exit {code}]\n"
        self.codes.append(code)
        assert (code != 1, "Traceback" not in printed) == (True, True)
        self.run_kubelets()
        self.stops.check()
        self.check_members()
        return code, printed

    def _start_new(self, number: int, initial: str) -> None:
        """Start a member with an empty directory, unless it runs as a new member already."""
        manifest, joins = self.manifest(number), "--initial-cluster-state=existing"
        if not (self.listens(number) and manifest.exists() and joins in manifest.read_text("utf-8")):
            manifest.unlink(missing_ok=True), self.aside(number).unlink(missing_ok=True)
            self.run_kubelets()
            shutil.rmtree(self.folder / f"cp{number}/data", ignore_errors=True)
            self.write_manifest(number, initial, joins)

    def first_run(self) -> RunFile | None:
        return next(map(read_run, sorted(self.folder.glob("state/runs/*.jsonl"))), None)

    # -- verdicts ----------------------------------------------------------------------------------

    def voters_beside(self, number: int) -> Voters:
        """Return the voters of a member's cluster. A restore may stop a cluster that is given up, or has no quorum."""
        answers = self.answers(wait_s=4)
        if number not in answers or (cluster := answers[number].header.cluster) in self.given_up:
            return Voters([], {})
        own = {one: status for one, status in answers.items() if status.header.cluster == cluster}
        newest = max(own, key=lambda one: own[one].applied if not own[one].is_learner else -1)
        numbers = {url: one for one, url in self.peers.items()}
        members = members_of(self.ask(newest, "Cluster/MemberList") or b"")
        assert members or own[number].is_learner, f"cp{newest} lists no members"
        ids = {numbers[member.peer_urls[0]]: member.id for member in members if not member.is_learner}
        up = {one: self.pid(one) for one, status in own.items() if ids.get(one) == status.header.member}
        voters = Voters([sorted(ids)], up)
        return Voters([], {}) if self.case.run in {"restore", "survivor"} and not voters.have_quorum() else voters

    def check_members(self) -> None:
        answers = self.answers()
        led = {status.header.cluster for status in answers.values() if status.leader}
        assert len(led) <= 1, f"two clusters answer: {answers}"
        for number, status in answers.items():
            if (
                status.header.member in {one.header.member for one in self.before.values()}
                or status.leader == status.header.member
            ):
                assert status.header.revision > 1, f"cp{number} answers empty"
                assert "key-early" in (self.keys_of(number) or {"key-early"}), f"cp{number} answers without the data"

    def check_effect(self) -> None:
        """Check what exit code 0 of the run promises. A member that was switched off since cannot show it."""
        run, answers = self.case.run, self.settle(1)
        if run.startswith("rejoin"):
            number = int(run[-1])
            assert answers[number].header.member != self.before[number].header.member
            assert [*self.folder.glob(f"cp{number}/data/retired-*/snap/db")], "nothing was wiped"
        elif run == "restart":
            assert all(self.pid(number) != pid for number, pid in self.pids.items()), "a member was not restarted"
        elif run == "patch":
            for machine in (self.folder / f"cp{number}" for number in self.pids):
                assert (machine / "patched").read_text() != (machine / "boot_id").read_text(), "no reboot followed"
        elif run == "replace":
            names = [member.name for member in members_of(self.ask(4, "Cluster/MemberList"))]
            assert ("cp4" in names, "cp3" in names) == (True, False)
        else:
            assert answers
            assert all(status.header.cluster != self.before[1].header.cluster for status in answers.values())
            assert run == "survivor" or all("key-late" not in self.keys_of(number) for number in answers)

    def check_as_before(self) -> None:
        """Check what a refusal and an undo promise, for the machines that are on."""
        for number in filter(self.is_on, self.ran):
            assert self.manifest(number).exists(), f"cp{number} is left stopped"
            wait_until(lambda number=number: self.listens(number), f"cp{number} runs")

    # -- the case ----------------------------------------------------------------------------------

    def break_run(self) -> tuple[int, str]:
        """Type the command, with the fault of the case."""
        (self.folder / f"fault.{self.case.place}").write_text(self.case.what, "utf-8")
        return self.type(self.line, functools.partial(etcd_faults.plant, self.folder))

    def play(self) -> None:
        case = self.case
        code, printed = self.break_run()
        assert (self.folder / "hit").exists(), "the run has not come to that place"
        self.up_after_fault = [*filter(self.listens, self.clients)]
        if code == 0:
            self.check_effect()
        elif code in {5, 8} and "(exit 255)" not in printed and "(exit 1)" not in printed:
            self.check_as_before()
        run = self.first_run()
        if case.run == "restore" and not (run and run.next_commands and "stop" in run.progress.done):
            self.may_lose.add("key-meanwhile")  # the plan gives up all that is written before the stop
        self.happen(case.meanwhile)
        lines = {"again": self.line if code else "", "fix": "doctor --fix"}
        if line := lines.get(case.then, run and f"runs {case.then} {run.run_id}"):
            is_done = code == 0
            code, printed = self.type(line)
            if code == 0 and case.then in {"again", "resume"} and not is_done:
                self.check_effect()
        self.heal(printed)

    def happen(self, event: str) -> None:
        """Let something happen, and then write a key."""
        off = [number for number in self.clients if not self.listens(number)]
        unreachable = [number for number in off if not self.is_on(number)]
        if event == "started-by-hand":
            for number in filter(self.is_on, self.clients):
                with suppress(FileNotFoundError):
                    self.aside(number).rename(self.manifest(number))
        elif event == "voter-dies":
            spared = int(self.case.run[-1]) if self.case.run.startswith("rejoin") else 3
            for number in [number for number in (2, 1, 3) if number != spared and self.listens(number)][:1]:
                self.cut_power(number)
        elif event in {"members-return", "members-visit"}:
            self.power_on()
        elif event == "colleague" and self.codes[0] != 0:
            self.type(f"{self.line} --override no-lock", RAFTCTL_STATE=f"{self.folder}/colleague")
            self.raftctl("context", "use", "cp")  # a restore by the colleague has changed the id
        if event in {"started-by-hand", "members-return", "members-visit"}:
            self.await_quorum()
        self.log += f"-- {event}; a key is written: {self.put('key-meanwhile')}\n"
        if event == "members-visit":
            self.raftctl("status", "--request-timeout", "5s")
            self.power_off(*(number for number in off if (self.folder / f"cp{number}/etcd.pid").exists()))
            for number in unreachable:
                (self.folder / f"cp{number}/off").touch()

    def heal(self, printed: str) -> None:
        """End the faults, and do what raftctl advises. Of a choice, take what keeps the old cluster's writes."""
        refused: set[str] = set()
        for _ in range(_COMMANDS_MAX):
            self.power_on()
            self.await_quorum()
            advice = printed if "to keep the" in printed else self.raftctl("doctor").stdout
            self.log += "" if advice is printed else f"$ raftctl doctor\n{advice}"
            offered = re.findall(
                r"raftctl (runs (?:resume|abort) [\w.-]*\w$|(?:replace-node|rolling-restart).*)", advice, re.MULTILINE
            )
            offered = [line for line in offered if line not in refused] or offered
            stopped = [number for number in self.clients if self.aside(number).exists()]
            if offered:
                code, printed = self.type(
                    re.sub(r"NAME(?==http://127.0.0.(\d))", r"cp\1", offered[0]).replace("COMMAND", "upgrade")
                )
                refused |= {offered[0]} if code == 5 else set()
            elif self.raftctl("health", "--wait", "--timeout", "6s").returncode == 0:
                break
            elif stopped:  # "start it with its old data directory; if that is lost: rejoin-node"
                words = f"{self.script(stopped[0])} start"
                done = subprocess.run(words, shell=True, env=self._environment, capture_output=True, check=False)
                printed = self.type(f"rejoin-node cp{stopped[0]}")[1] if done.returncode else ""
            elif found := re.search(r"raftctl (rejoin-node.*)", advice):
                printed = self.type(found[1])[1]
        else:
            raise AssertionError("the advice does not lead to a healthy cluster")
        answers = self.settle(3)
        assert len(answers) == 3
        for number, status in answers.items():
            kept = {key for key, by in self.written.items() if by == status.header.cluster or key not in self.may_lose}
            wait_until(functools.partial(self.ask, number, "KV/Range", {1: "key-"}), f"cp{number} has caught up")
            assert kept <= self.keys_of(number), f"cp{number} has lost {kept - self.keys_of(number)}"


def play(folder: Path, case: Case, limits: tuple[str, ...] = ()) -> Lab:
    """Run a case; the log is in the note of a failure."""
    with Lab(folder, case, limits) as lab:
        try:
            lab.prepare()
            lab.play()
        except BaseException as error:
            error.add_note(f"{case}\n{lab.log}")
            raise
    return lab


def points_of(folder: Path, run: str, driver: str) -> list[Case]:
    """Return every place of a run without a fault, with every fault that can happen there."""
    with Lab(folder, Case(run, driver)) as lab:
        lab.prepare()
        assert lab.break_run()[0] == 0, lab.log
        lab.check_effect()
    calls = (folder / "calls").read_text("utf-8").split()
    places = sorted({f"{call}-{count + 1}" for call in calls for count in range(calls.count(call))})
    own = (folder / "places").read_text("utf-8").split()
    is_first = next(one for name, one in DRIVEN if name == run) == driver != "ssh"
    places += [place for place in own if is_first or place.startswith("step-")]  # no driver sends the requests
    points = [Case(run, driver, place, what) for place in places for what in FAULTS.get(place.split("-")[0], AT_A_CALL)]
    return [case for case in points if _is_a_point_of_its_own(case)]


def _is_a_point_of_its_own(case: Case) -> bool:
    """raftctl's own machine cannot go off, and the commands `check` of a context run at once, so cp2 stands for all."""
    if case.driver == "kubeadm":
        return not (case.what == "machine-off" and "cp1" in case.place)
    return not case.place.startswith(("check-cp1", "check-cp3"))


def _in_a_folder(work, *arguments):
    """On an overloaded machine only three jobs work, as the idle members of more would take all their CPU time."""
    with _QUEUE:
        while len(_FOLDERS) >= 3 and os.getloadavg()[0] > 6 * os.cpu_count():
            time.sleep(1)
        _FOLDERS.add(folder := Path(tempfile.mkdtemp(prefix="etcd-points-", dir=_MEMORY)))
    try:
        return work(folder, *arguments)
    finally:
        shutil.rmtree(folder, ignore_errors=True)
        _FOLDERS.remove(folder)


def _passes(case: Case) -> bool:
    try:
        verdict = f"ok {case}: exit codes {_in_a_folder(play, case, _SHORT_LIMITS).codes}\n"
    except Exception:
        verdict = f"FAILED {case}\n{traceback.format_exc()}\n"
    sys.stdout.write(verdict)
    sys.stdout.flush()
    return verdict.startswith("ok")


def main() -> int:
    parser = argparse.ArgumentParser(description="Break the runbooks of etcd at their failure points.")
    parser.add_argument("only", nargs="*", metavar="TEXT", help="only cases whose line has one of these texts")
    parser.add_argument("--cases", type=int, help="how many; by default one for each point")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--jobs", type=int, default=2)
    parser.add_argument(
        "--after", type=Path, metavar="LOG", help="take the points from this output, but not those that passed"
    )
    options = parser.parse_args()
    log = options.after.read_text("utf-8") if options.after else ""
    with ThreadPoolExecutor(options.jobs) as pool:
        if options.only and all(len(text.split()) == len(Case._fields) for text in options.only):
            cases = [Case(*text.split()) for text in options.only]
        else:
            points = [Case(*line.split()) for line in re.findall(r"(?m)^point (.+)", log)]
            if not points:
                runs = (*(" ".join(text.split()[:2]) for text in options.only),)
                pairs = [pair for pair in DRIVEN if " ".join(pair).startswith(runs)] or DRIVEN
                points = [*itertools.chain(*pool.map(lambda pair: _in_a_folder(points_of, *pair), pairs))]
                sys.stdout.write("".join(f"point {' '.join(point[:4])}\n" for point in points))
            generator, rest = random.Random(options.seed), [*itertools.product(MEANWHILE, THEN)]
            generator.shuffle(points)
            rounds = zip(
                *([Case(*point[:4], *more) for more in generator.sample(rest, len(rest))] for point in points), strict=True
            )
            cases = [*itertools.chain(*rounds)][: options.cases or len(points)]
            cases = [case for case in cases if f"ok {' '.join(case[:4])} " not in log]
            cases = [case for case in cases if any(text in str(case) for text in options.only or [""])]
            sys.stdout.write(f"{len(points)} points, {len(cases)} cases to run\n")
            sys.stdout.flush()
        passed = [*pool.map(_passes, cases)]
    sys.stdout.write(f"{sum(passed)} of {len(passed)} passed\n")
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
