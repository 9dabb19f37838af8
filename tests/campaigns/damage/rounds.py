"""One round of the damage campaign, and what must hold in it.

A round damages one file, lets clients meet the damage, has the nodes compare their states, and
follows the advice. Then it restarts the node, which reads files that a running node does not, and does the
same again. At the end every node must hold every write, and every directory must be sound.

A cluster has 120 keys and log segments of 8 KiB, and is reused for up to 15 rounds. Its nodes take a
snapshot and purge their logs before the damage. This must hold:

- Every read and every conditional write is linearizable. Exception: a node whose database has whole
  outdated pages may give wrong answers until the nodes next compare their states. With two voters, the
  node may give wrong answers until it is rebuilt.
- No other node reports damage or holds different data.
- A backup holds a state that the cluster had, or lists the keys that it lacks. Exception: only `backup
  save --compare` detects whole outdated pages.
- A node with the alarm `state_damaged` neither leads nor passes `/readyz`. Exception: clusters with
  fewer than three voters.
- The advice leads to a healthy cluster. Exception: with fewer than three voters, a cluster that needs a
  recovery is counted as `not repaired`.
"""

from __future__ import annotations

import itertools
import random
import re
import shutil
from contextlib import ExitStack, suppress
from pathlib import Path

from raft_engine.kv.disk.disk_store import newest_file
from raft_engine.kv.disk.inspection import opened_view
from raftctl.actions.backups.backup_file import BackupFile
from tests.campaigns.damage.cases import DOWN, Case, contents, spoil
from tests.campaigns.damage.history import KEYS, History
from tests.campaigns.damage.nodes import NAME, Cluster, Node, until
from tests.campaigns.damage.repair import NoRepairError, follow_inspect, inspect, repair

VOID, HARMLESS, REFUSED, STOPPED, ALARM, INSPECT = OUTCOMES = (
    "nothing to damage",
    "no effect",
    "start refused",
    "engine stopped",
    "alarm",
    "found by inspect",
)
SCRATCH_KEY = "scratch"


class Round:
    """`outcome`: how the damage was named first. `is_repaired`: whether the cluster is healthy again."""

    def __init__(self, seed: int, case: Case, cluster: Cluster, history: History, foreign: dict[str, bytes]) -> None:
        self.outcome = HARMLESS
        self.is_repaired = True
        self._dice = random.Random(seed)
        self._case, self._cluster, self._history, self._foreign = case, cluster, history, foreign
        self._compared_at: int | None = None
        """The number of writes when the first comparison after the damage had ended."""
        self._readers = ExitStack()
        self._old: dict[int, dict[str, bytes]] = {}

    def play(self) -> None:
        """Raises: AssertionError: something that must hold does not."""
        with self._readers:
            self._prepare()
            self._play()

    def _play(self) -> None:
        leader = self._cluster.leader()
        followers = [node for node in self._cluster.nodes if node is not leader]
        moment = self._case.moment
        is_leader = "leader" in moment or moment == "rejoin source" or not followers
        self._victim = (
            leader
            if is_leader or (moment == "backup source" and self._dice.random() < 0.5)
            else self._dice.choice(followers)
        )
        try:
            if moment in DOWN:
                self._while_down()
            elif moment.startswith("rejoin"):
                self._in_a_rejoin(self._dice.choice(followers) if is_leader else self._victim)
            else:
                self._spoil()
                if moment == "backup source":
                    self._check_backup()
            self._meet_and_repair()
            if moment not in DOWN and self.outcome == HARMLESS:
                self._stop(kills=self._dice.random() < 0.5)
                self._victim.start()
                self._meet_and_repair()
            self._check_directories()
            self._check_data()
        except NoRepairError:
            if self._case.voters >= 3 or self.outcome == HARMLESS:
                raise
            self.is_repaired = False
        self._check_answers()

    # -- the damage --------------------------------------------------------------------------------

    def _prepare(self) -> None:
        """Give every node a purged log, a snapshot, and old versions of its files."""
        case, nodes = self._case, self._cluster.nodes
        for node in nodes if case.file == "write-ahead log" else ():  # it keeps its frames only beside a reader
            self._readers.enter_context(opened_view(newest_file(node.data / "sm")))
        if case.file in {"database", "write-ahead log"}:
            self._free_some_pages()
        if case.damage == "old page":
            self._write_out()
            self._old = {node.id: contents(node.data) for node in nodes}
        self._history.more(20)
        self._snapshot()
        self._history.more(self._dice.choice([1, 5, 15]))
        self._write_out()

    def _free_some_pages(self) -> None:
        for operation in ({"op": "put", "value_base64": "QUJD" * 20_000}, {"op": "delete"}):
            self._cluster.ask_leader("/v1/kv", {"ops": [{"key": SCRATCH_KEY, **operation}]})
            self._cluster.ask_leader("/v1/barrier", {})  # the followers learn that the write is committed
            self._write_out()

    def _snapshot(self) -> None:
        for node in self._cluster.nodes:
            until(lambda: node.ask("POST", "/v1/trigger/snapshot?wait=30s", {}).status == 200, "a snapshot")  # noqa: B023

    def _write_out(self) -> None:
        """Have the latest writes reach the file that is to be damaged."""
        for node in self._cluster.nodes if self._case.file in {"database", "write-ahead log"} else ():
            node.ask("GET", "/v1/digest")

    def _spoil(self) -> None:
        case, victim = self._case, self._victim
        other = self._foreign if case.damage == "other cluster's" else self._old.get(victim.id, {})
        if case.damage == "other node's":
            other = contents(self._dice.choice([node for node in self._cluster.nodes if node is not victim]).data)
        done = spoil(case, victim.data, other, self._dice)
        if case.moment in DOWN or self._dice.random() < 0.5:
            self._readers.close()
        self._cluster.note(f"damage on {victim}: {done or 'none'}")
        self.outcome = HARMLESS if done else VOID

    def _stop(self, *, kills: bool) -> int:
        """Stop the node, and return a number of writes that its log holds. The others go on without it."""
        written, last = self._history.written, self._cluster.leader().index("last_log")
        until(
            lambda: self._victim.index("committed") >= last or self._cluster.troubles(), f"{self._victim} has entry {last}"
        )
        is_level = self._victim.index("committed") >= last
        self._victim.stop(kills=kills)
        if self._case.voters >= 3:
            self._cluster.leader()
            self._history.more(3)
        return written if is_level else 0

    def _while_down(self) -> None:
        written = self._stop(kills="killed" in self._case.moment)
        self._spoil()
        self._check_offline_backup(written)
        self._victim.start()

    def _in_a_rejoin(self, target: Node) -> None:
        """Damage the file before the transfer begins, or while it arrives."""
        is_early = target is not self._victim and self._dice.random() < 0.6
        if is_early:
            self._spoil()
        words = ("raftctl", "rejoin-node", target.id, "--yes", "--confirm", NAME)
        rejoin, arriving = self._cluster.spawn(*words), target.data / "snapshots" / "receiving.tmp"
        if not is_early:
            until(lambda: _size(arriving) or rejoin.code is not None, "the transfer begins", pause_max_s=0.04)
            self._spoil()
        self._cluster.ended(rejoin, *words)
        if target is not self._victim:
            self._history.read_all(target)

    # -- finding and repairing it ------------------------------------------------------------------

    def _meet_and_repair(self) -> None:
        cluster, victim = self._cluster, self._victim
        if self._case.file in {"database", "write-ahead log"}:
            self._read_every_key()
        self._readers.close()
        self._history.more(10, unless=cluster.troubles)
        is_compared = self._compare()
        if is_compared and self._compared_at is None:
            self._compared_at = self._history.written + 1
        self._history.more(2, unless=cluster.troubles)
        if troubles := cluster.troubles():
            cluster.note(f"the nodes report: {troubles}")
            self._name(REFUSED if not victim.is_alive else STOPPED if f"{victim}: no engine" in troubles else ALARM)
            spread = [
                one
                for one in troubles
                if re.search("state_damaged|engine_failed|older_copy", one) and not one.startswith(f"{victim}:")
            ]
            assert not spread, f"the damage has reached another node: {spread}"
            if f"{victim}: state_damaged" in troubles and self._case.voters >= 3:
                self._check_out_of_service()
            if not any("state_differs" in one for one in troubles) or self._case.voters >= 3:
                self._history.read_all(victim)
            self._check_answers()
            repair(cluster)
            if not is_compared:
                self._meet_and_repair()

    def _read_every_key(self) -> None:
        until(lambda: self._cluster.troubles() or self._history.read(self._victim, KEYS[0]), f"{self._victim} reads")
        for key in KEYS:
            if not self._history.read(self._victim, key):
                break

    def _compare(self) -> bool:
        """Have the nodes compare their states, and wait until the damaged one has done so or a problem is reported.

        Return False if only another node has a problem, such as an unfinished rejoin, which may have ended the wait early.
        """
        cluster, first, polls = self._cluster, 0, itertools.count()

        def has_compared():
            nonlocal first
            scrub = (self._victim.status() or {}).get("scrub")
            if (
                first
                and scrub
                and scrub["index"] >= first
                and len(scrub["equal"] + scrub["differing"]) == len(cluster.nodes) - 1
            ):
                return True
            if cluster.troubles():
                return True
            if (not first or next(polls) % 12 == 11) and (leader := cluster.current_leader()):
                reply = leader.ask("POST", "/v1/barrier", {"digest": True})
                first = first or (reply.json["log_id"]["index"] if reply.status == 200 else 0)
            return False

        until(has_compared, f"{self._victim} compares its state")
        troubles = cluster.troubles()
        return not troubles or any(one.startswith(f"{self._victim}:") or "state_differs" in one for one in troubles)

    def _name(self, outcome: str) -> None:
        assert self.outcome != VOID or self._case.moment.startswith("rejoin"), "a problem is reported without any damage"
        if self.outcome == HARMLESS:
            self.outcome = outcome

    # -- what must hold ----------------------------------------------------------------------------

    def _check_out_of_service(self) -> None:
        victim = self._victim

        def has_left():
            status = victim.status()
            is_damaged = any(alarm["code"] == "state_damaged" for alarm in status["alarms"])
            assert not is_damaged or status["state"] == "leader" or status["out_of_service"], f"{victim} stays in service"
            return not is_damaged or (status["state"] != "leader" and victim.ask("GET", "/readyz").status == 503)

        until(has_left, f"{victim} hands over and fails /readyz")

    def _check_answers(self) -> None:
        """Only the damaged node may be wrong, only about a page of another time, and only until a comparison."""
        is_judged = self._case.voters >= 3 and self._compared_at is not None
        for wrong in self._history.wrong:
            is_excused = self._case.is_silent and wrong.node == self._victim.id
            assert is_excused and not (is_judged and wrong.written > self._compared_at), wrong.text  # noqa: PT018

    def _check_backup(self) -> None:
        file, since = self._cluster.root / "online.raftbackup", self._history.written
        options = ["--compare"] if self._case.is_silent else []
        done = self._cluster.run("raftctl", "backup", "save", file, "--node", self._victim.id, "--timeout", "5s", *options)
        assert file.exists() or done.code, "backup save exits with 0 and leaves no file"
        if file.exists():
            assert self._history.is_a_state(_taken(file)[0], since), "the backup holds wrong data"

    def _check_offline_backup(self, written: int) -> None:
        """A backup of the directory is right, or says what it lacks."""
        file = self._cluster.root / "offline.raftbackup"
        done = self._cluster.run("raft-engine", "backup", self._victim.data, file, "--skip-damaged")
        assert file.exists() or done.code, "raft-engine backup exits with 0 and leaves no file"
        if file.exists():
            rows, left_out = _taken(file)
            assert done.code or left_out is None, "keys are left out, and raft-engine backup exits with 0"
            is_at_end = self._case.file in {"segment", "write-ahead log"} and "killed" in self._case.moment
            since = 0 if "is incomplete" in done.err or is_at_end else written
            is_right = self._history.is_a_state(rows, since, left_out.count if left_out else 0)
            assert is_right or self._case.is_silent, "the backup of the directory holds wrong data"

    def _check_directories(self) -> None:
        victim = self._victim
        if (report := inspect(victim))["problems"]:
            self._name(INSPECT)
            follow_inspect(victim, report)
            repair(self._cluster)
            assert not inspect(victim)["problems"], f"{victim} is still damaged"
        for node in self._cluster.nodes:
            if node is not victim and list(node.data.glob("retired-*")):
                assert not inspect(node)["problems"], f"the damage has reached {node}"
            for retired in node.data.glob("retired-*"):
                shutil.rmtree(retired)

    def _check_data(self) -> None:
        cluster, history = self._cluster, self._history
        self._check_answers()
        history.pause()
        history.wrong.clear()
        last = cluster.leader().index("last_log")
        for node in cluster.nodes:
            until(lambda: node.index("applied") >= last and history.read_all(node, "stale"), f"{node} has entry {last}")  # noqa: B023
        assert not history.wrong, f"after the repair, {history.wrong[0].text}"


def _size(path: Path) -> int:
    with suppress(FileNotFoundError):
        return path.stat().st_size
    return 0


def _taken(file: Path):
    """Return the clients' keys in a backup and what it says that it lacks, and delete it."""
    with file.open("rb") as stream:
        backup = BackupFile(stream, file.name)
        rows = {row.key.decode("utf-8", "replace"): row.value for row in backup.rows()}
    file.unlink()
    return {
        key: value for key, value in rows.items() if not key.startswith(("raftctl/", SCRATCH_KEY))
    }, backup.about.left_out
