"""The failure points of etcd's runbooks, on static pods with real etcd.

A case breaks one run at one place, lets something happen meanwhile, and continues in one way. Then the
faults end, and doctor's advice must lead to a healthy cluster. Every verdict comes from the members
themselves. The places are the calls of the driver and the steps of a run without a fault, so a new step
is covered without a change here.

    python -m tests.acceptance.etcd_failure_points [--cases N] [--seed N] [--jobs N] [--count] [TEXT …]
"""

from __future__ import annotations

import argparse
import itertools
import json
import os
import random
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import traceback
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from raftctl.client.listening import accepts_connections
from raftctl.runbook.etcd.static_pod import KUBEADM_SCRIPT
from tests.acceptance.cluster import wait_until
from tests.acceptance.etcd_cluster import YES
from tests.acceptance.etcd_control_plane import ControlPlane

RUNS = {
    "rejoin-cp1": "rejoin-node cp1",
    "rejoin-cp2": "rejoin-node cp2",
    "replace": "replace-node cp3 --with cp4={peer}",
    "restart": "rolling-restart",
    "restore": "backup restore {folder}/cp.db",
    "survivor": "backup restore --from-survivor",
}
DRIVEN = [(run, driver) for run in RUNS for driver in ("command", "kubeadm") if (run, driver) != ("rejoin-cp1", "command")]
"""With the driver command, cp1 is a machine like the others."""
AT_A_CALL = ("fails-before", "fails-after", "does-nothing", "machine-off", "killed")
AT_A_STEP = ("killed", "interrupted")
MEANWHILE = ("nothing", "started-by-hand", "voter-dies", "members-return", "colleague")
THEN = ("again", "resume", "abort", "fix")
_LIMIT = "25s"
_COMMANDS_MAX = 10
_PORTS = threading.Lock()
_SH = """\
#!/bin/sh
case ${1:-} in *kubeadm.sh) ;; *) exec /bin/sh "$@" ;; esac
node=$(basename "${MANIFEST%/manifests/*}")
[ ! -e "$NODES/$node/off" ] || { echo "no route to $node" >&2; exit 255; }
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


class Case(NamedTuple):
    """`place` is `VERB-MEMBER-COUNT` for a call of the driver, or `step-NUMBER`."""

    run: str
    driver: str
    place: str = ""
    what: str = ""
    meanwhile: str = "nothing"
    then: str = "resume"

    def __str__(self) -> str:
        return " ".join(self)


class Lab(ControlPlane):
    """One case. `log` has what was typed and printed, `codes` the exit code of each command."""

    def __init__(self, folder: Path, case: Case) -> None:
        with _PORTS:
            super().__init__(folder, count=4)
        self.case, self.log, self.codes = case, "", []
        self.line = RUNS[case.run].format(peer=self.peers[4], folder=folder)
        self.keys = {"key-early"}
        (folder / "bin/sh").write_text(_SH, "utf-8")
        (folder / "bin/sh").chmod(0o755)
        (folder / "calls").touch()

    def prepare(self) -> None:
        self.form()
        assert self.put("key-early")
        if self.case.run == "restore":
            self.done("snapshot", "save", f"{self.folder}/cp.db")
        assert self.put("key-late")
        self.keys |= {"key-late"} if self.case.run != "restore" else set()
        if self.case.driver == "command":
            config = self.folder / "config.toml"
            text = config.read_text("utf-8").replace('driver = "kubeadm"', 'driver = "command"')
            for number in (1, 2, 3):
                verbs = ("check", "stop", "wipe", "start {initial_cluster}", "load {retired}", "restore {retired}")
                lines = "".join(f'{verb.split()[0]} = "{self.script(number)} {verb}"\n' for verb in verbs)
                text = text.replace(f'member = "cp{number}"\n', f'member = "cp{number}"\n{lines}')
            config.write_text(text, "utf-8")
        self.before = wait_until(lambda: len(found := self.answers()) == 3 and found, "all members answer")
        self.pids = {number: self.pid(number) for number in self.before}
        if self.case.run == "survivor":
            self.power_off(2), self.power_off(3)
        self.ran = [number for number in self.before if self.case.run != "survivor" or number == 1]

    # -- the machines ------------------------------------------------------------------------------

    def script(self, number: int) -> str:
        return f"env MANIFEST={self.manifest(number)} ASIDE={self.aside(number)} sh {KUBEADM_SCRIPT}"

    def aside(self, number: int) -> Path:
        return self.folder / f"cp{number}/etcd.yaml.stopped"

    def pid(self, number: int) -> int:
        return int((self.folder / f"cp{number}/etcd.pid").read_text("utf-8"))

    def is_on(self, number: int) -> bool:
        return not (self.folder / f"cp{number}/off").exists()

    def listens(self, number: int) -> bool:
        return accepts_connections(self.peers[number], 5)

    def power_off(self, number: int) -> None:
        """End the process; the stand-in for the kubelet starts it only when its manifest changes."""
        os.kill(self.pid(number), signal.SIGKILL)
        wait_until(lambda: not self.listens(number), f"cp{number} has ended")

    def power_on(self) -> None:
        for number in self.clients:
            (self.folder / f"cp{number}/off").unlink(missing_ok=True)
            if self.manifest(number).exists() and not self.listens(number):
                os.utime(self.manifest(number))

    def ask(self, numbers, *words: str) -> subprocess.CompletedProcess[str]:
        endpoints = ",".join(self.clients[number] for number in numbers)
        options = [
            f"--endpoints={endpoints}",
            "--command-timeout=4s",
            *(f"--{name}={path}" for name, path in self.tls.items()),
        ]
        return subprocess.run(
            ["etcdctl", *options, *words], env=self._environment, capture_output=True, text=True, check=False
        )

    def put(self, key: str) -> bool:
        up = [number for number in self.clients if self.listens(number)]
        return bool(up) and any(self.ask(up, "put", key, "x").returncode == 0 for _ in range(2))

    def answers(self) -> dict[int, dict]:
        """Return the status of each member that answers."""
        up = {self.clients[number]: number for number in self.clients if self.listens(number)}
        printed = self.ask(up.values(), "endpoint", "status", "-w", "json").stdout if up else ""
        return {up[one["Endpoint"]]: one["Status"] for one in json.loads(printed or "[]") or []}

    def keys_of(self, number: int) -> set[str] | None:
        done = self.ask([number], "get", "key-", "--prefix", "--keys-only", "--consistency=s")
        return {*done.stdout.split()} if done.returncode == 0 else None

    # -- the operator ------------------------------------------------------------------------------

    def type(self, line: str, **variables: str) -> tuple[int, str]:
        """Run raftctl, and do what it asks. After a typed command has failed, press Ctrl-C."""
        words = [sys.executable, "-m", "raftctl", *line.split(), *YES, "--timeout", _LIMIT, "--request-timeout", "3s"]
        printed, types, env = "", True, self._environment | variables
        with subprocess.Popen(words, env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as run:
            (self.folder / "raftctl.pid").write_text(str(run.pid), "utf-8")
            for text in run.stdout:
                printed += text
                fault = self.folder / f"fault.step-{text[1:2] if text.startswith('[') else ''}"
                if fault.exists():
                    run.send_signal(signal.SIGKILL if fault.read_text("utf-8") == "killed" else signal.SIGINT)
                    types = not fault.rename(self.folder / "hit")
                elif text.startswith(("undoing", "please stop node")):
                    types = True
                elif text.startswith("  $ ") and types:
                    done = subprocess.run(text[4:], shell=True, env=env, capture_output=True, text=True, check=False)
                    printed += f"    (exit {done.returncode}) {done.stderr}\n"
                    if not (types := done.returncode == 0):
                        run.send_signal(signal.SIGINT)
                if (
                    types
                    and "please start cp4" in printed
                    and (initial := re.search(r"--initial-cluster\s+(\S+)\s", printed))
                ):
                    self._start_new(initial[1])
        self.log += f"$ raftctl {line}\n{printed}[exit {run.returncode}]\n"
        self.codes.append(run.returncode)
        assert (run.returncode != 1, "Traceback" not in printed) == (True, True)
        self.check_members()
        return run.returncode, printed

    def _start_new(self, initial: str) -> None:
        if not self.listens(4) and not self.manifest(4).exists():
            self.write_manifest(4, initial, "--initial-cluster-state=existing")

    def run_id(self) -> str:
        return min((path.stem for path in self.folder.glob("state/runs/*.jsonl")), default="")

    # -- verdicts ----------------------------------------------------------------------------------

    def check_members(self) -> None:
        answers = self.answers()
        led = {status["header"]["cluster_id"] for status in answers.values() if status.get("leader")}
        assert len(led) <= 1, f"two clusters answer: {answers}"
        for number in answers:
            assert "key-early" in (self.keys_of(number) or {"key-early"}), f"cp{number} answers without the data"
            assert answers[number]["header"]["revision"] > 1, f"cp{number} answers empty"

    def check_effect(self) -> None:
        """Check what exit code 0 of the run promises."""
        run, answers = self.case.run, self.answers()
        if run.startswith("rejoin"):
            number = int(run[-1])
            assert answers[number]["header"]["member_id"] != self.before[number]["header"]["member_id"]
            assert [*self.folder.glob(f"cp{number}/data/retired-*/snap/db")], "nothing was wiped"
        elif run == "restart":
            assert all(self.pid(number) != pid for number, pid in self.pids.items()), "a member was not restarted"
        elif run == "replace":
            names = self.ask([4], "member", "list").stdout
            assert ("cp4" in names, "cp3" in names) == (True, False)
        else:
            old = self.before[1]["header"]["cluster_id"]
            assert answers
            assert all(status["header"]["cluster_id"] != old for status in answers.values())
            assert run == "survivor" or all("key-late" not in self.keys_of(number) for number in answers)

    def check_as_before(self) -> None:
        """Check what a refusal and an undo promise, for the machines that are on."""
        for number in filter(self.is_on, self.ran):
            assert self.manifest(number).exists(), f"cp{number} is left stopped"
            wait_until(lambda number=number: self.listens(number), f"cp{number} runs")
        self.keys |= {"key-late"} if self.case.then != "again" and self.case.meanwhile != "colleague" else set()

    # -- the case ----------------------------------------------------------------------------------

    def play(self) -> None:
        case = self.case
        (self.folder / f"fault.{case.place}").write_text(case.what, "utf-8")
        code, printed = self.type(self.line)
        assert (self.folder / "hit").exists(), "the run has not come to that place"
        self.up_after_fault = [*filter(self.listens, self.clients)]
        if code == 0:
            self.check_effect()
        elif code in {5, 8} and "(exit 255)" not in printed and "(exit 1)" not in printed:
            self.check_as_before()
        self.happen(case.meanwhile)
        is_planned_loss = case.run == "restore" and (case.then == "again" or "[4/6]" not in printed)
        if self.put("key-meanwhile") and not is_planned_loss:
            self.keys.add("key-meanwhile")
        run = self.run_id()
        lines = {"again": self.line, "resume": f"runs resume {run}", "abort": f"runs abort {run}", "fix": "doctor --fix"}
        if (run or case.then in {"again", "fix"}) and (code != 0 or case.then != "again"):
            code, printed = self.type(lines[case.then])
            if code == 0 and case.then in {"again", "resume"} and (case.meanwhile != "voter-dies" or self.codes[0] != 0):
                self.check_effect()
        self.heal(printed)

    def happen(self, event: str) -> None:
        if event == "started-by-hand":
            for number in filter(self.is_on, self.clients):
                with suppress(FileNotFoundError):
                    self.aside(number).rename(self.manifest(number))
        elif event == "voter-dies":
            spared = int(self.case.run[-1]) if self.case.run.startswith("rejoin") else 3
            for number in [number for number in (2, 1, 3) if number != spared and self.listens(number)][:1]:
                self.power_off(number)
        elif event == "members-return":
            self.power_on()
        elif event == "colleague" and self.codes[0] != 0:
            self.type(f"{self.line} --override no-lock", RAFTCTL_STATE=f"{self.folder}/colleague")
            self.raftctl("context", "use", "cp")  # a restore by the colleague has changed the id
        if event in {"started-by-hand", "members-return"}:
            self.raftctl("health", "--wait", "--timeout", "6s")

    def heal(self, printed: str) -> None:
        """End the faults, and do what raftctl advises."""
        for _ in range(_COMMANDS_MAX):
            self.power_on()
            is_healthy = self.raftctl("health", "--wait", "--timeout", "8s").returncode == 0
            advice = printed if "to keep the old cluster" in printed else self.raftctl("doctor").stdout
            self.log += f"-- healthy: {is_healthy}\n{'' if advice is printed else advice}"
            found = re.search(r"raftctl (runs (?:resume|abort) [\w.-]*\w)|finish it: raftctl (.+)", advice)
            stopped = [number for number in self.clients if self.aside(number).exists()]
            if "to keep the old cluster" in advice:
                printed = self.type(re.search(r"runs abort [\w.-]*\w", advice)[0])[1]
            elif found:
                printed = self.type(found[1] or found[2])[1]
            elif is_healthy:
                break
            elif stopped:  # "start it with its old data directory; if that is lost: rejoin-node"
                done = subprocess.run(f"{self.script(stopped[0])} start", shell=True, env=self._environment, check=False)
                printed = self.type(f"rejoin-node cp{stopped[0]}")[1] if done.returncode else ""
        else:
            raise AssertionError("the advice does not lead to a healthy cluster")
        answers = self.answers()
        assert len(answers) == 3
        for number in answers:
            wait_until(lambda number=number: self.keys <= (self.keys_of(number) or set()), f"cp{number} has {self.keys}")


def play(folder: Path, case: Case) -> Lab:
    """Run a case; the log is in the note of a failure."""
    with Lab(folder, case) as lab:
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
        code, printed = lab.type(lab.line)
        assert code == 0, lab.log
        lab.check_effect()
    calls = (folder / "calls").read_text("utf-8").split()
    places = sorted({f"{call}-{count + 1}" for call in calls for count in range(calls.count(call))})
    points = [Case(run, driver, place, what) for place in places for what in AT_A_CALL]
    points += [
        Case(run, driver, f"step-{step}", what) for step in re.findall(r"(?m)^\[(\d)/", printed) for what in AT_A_STEP
    ]
    is_own = lambda case: driver == "kubeadm" and "cp1" in case.place  # noqa: E731
    return [case for case in points if not (case.what == "machine-off" and is_own(case))]


def _in_a_folder(work, *arguments):
    folder = Path(tempfile.mkdtemp(prefix="etcd-points-"))
    try:
        return work(folder, *arguments)
    finally:
        shutil.rmtree(folder, ignore_errors=True)


def _passes(case: Case) -> bool:
    try:
        verdict = f"ok {case}: exit codes {_in_a_folder(play, case).codes}\n"
    except Exception:
        verdict = f"FAILED {case}\n{traceback.format_exc()}\n"
    sys.stdout.write(verdict)
    sys.stdout.flush()
    return verdict.startswith("ok")


def main() -> int:
    parser = argparse.ArgumentParser(description="Break the runbooks of etcd at their failure points.")
    parser.add_argument("only", nargs="*", metavar="TEXT", help="only cases whose line has one of these texts")
    parser.add_argument("--cases", type=int, help="how many, each at another point as long as there is one; default: all")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--jobs", type=int, default=2)
    parser.add_argument("--count", action="store_true", help="only count them")
    options = parser.parse_args()
    with ThreadPoolExecutor(options.jobs) as pool:
        if options.only and all(len(text.split()) == len(Case._fields) for text in options.only):
            cases = [Case(*text.split()) for text in options.only]
        else:
            points = [*itertools.chain(*pool.map(lambda pair: _in_a_folder(points_of, *pair), DRIVEN))]
            generator, rest = random.Random(options.seed), [*itertools.product(MEANWHILE, THEN)]
            generator.shuffle(points)
            rounds = zip(
                *([Case(*point[:4], *more) for more in generator.sample(rest, len(rest))] for point in points), strict=True
            )
            cases = [case for case in itertools.chain(*rounds) if any(text in str(case) for text in options.only or [""])]
            sys.stdout.write(f"{len(points)} points, {len(cases)} cases\n")
        passed = [*pool.map(_passes, [] if options.count else cases[: options.cases])]
    sys.stdout.write(f"{sum(passed)} of {len(passed)} passed\n")
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
