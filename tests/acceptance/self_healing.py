"""Real nodes with TLS get one fault after the other under a writer, and only `doctor --fix` acts.

    python -m tests.acceptance.self_healing [--minutes 30] [--faults N] [--every SECONDS] [--seed N]

The timer fires after each fault until the cluster is healthy, and once more on the healthy cluster,
where it must fix nothing. Each automatic rebuild is followed by a plain `rejoin-node` of the same node,
so that both meet the same load. The campaign prints the median time of each. Both times begin with the
start of raftctl, and end when the node serves.

The campaign breaks one node at a time: it flips a bit, empties the node's directory, puts back an older
copy of the directory, stops the engine, or kills a rejoin. Each time, the cluster must become healthy
again and keep every acknowledged write.
"""

# ruff: noqa: T201 (this is a command, and printing is what it does)
from __future__ import annotations

import argparse
import itertools
import random
import shutil
import statistics
import sys
import tempfile
import time
from pathlib import Path

from tests.acceptance.cluster import DEADLINE_S, Load, missing, wait_until
from tests.acceptance.lived_in import LivedIn
from tests.kv.database_files import execute

SURE = ("--yes", "--confirm", "orders", "-o", "json")
FIX = ("doctor", "--fix", "--rebuild-interval", "0")
TIMER_S = 1.0
FAULT_EVERY_S = 40.0
_PAGE_BYTES = 4096


def _alarms(status):
    return [alarm["code"] for alarm in status["alarms"]]


def flipped_bit(cluster, node, rng):
    """In a page of a table of the database, which a restart makes the node read from the disk."""
    node.terminate()
    database = max((node.data / "sm").glob("state-*.db"), key=lambda path: int(path.stem.removeprefix("state-")))
    # A stop during a scrub leaves the write-ahead log, whose pages would replace the damaged one.
    execute(database, "PRAGMA wal_checkpoint(TRUNCATE)")
    data = bytearray(database.read_bytes())
    data[rng.choice([at for at in range(_PAGE_BYTES, len(data)) if data.startswith(b"vvvv", at)])] ^= 1 << rng.randrange(8)
    database.write_bytes(data)
    node.start()
    node.wait(lambda status: "state_damaged" in _alarms(status), "it finds the damage")


def emptied_directory(cluster, node, _rng):
    node.kill()
    shutil.rmtree(node.data)
    node.start()


def older_copy(cluster, node, _rng):
    copy = node.directory / "copy"
    node.terminate()
    shutil.copytree(node.data, copy)
    node.start()
    wait_until(lambda: is_healthy(cluster), "the node takes part again")
    node.kill()
    shutil.rmtree(node.data)
    copy.rename(node.data)
    node.start()
    node.wait(lambda status: "older_copy" in _alarms(status), "it is fenced")


def stopped_engine(_cluster, node, _rng):
    node.post("/v1/node/stop-raft").raise_for_status()


def killed_rejoin(cluster, node, _rng):
    running = cluster.begin_raftctl(lambda: node.status()["state"] == "shutdown", "rejoin-node", str(node.node_id), *SURE)
    running.kill()
    running.communicate()


FAULTS = (flipped_bit, emptied_directory, older_copy, stopped_engine, killed_rejoin)
_REBUILDS = FAULTS[:3]


def is_healthy(cluster):
    """Whether every node is a sound voter, by the nodes' own status."""
    views = [node.status() for node in cluster]
    leader = next((view for view in views if view["state"] == "leader"), None)
    return (
        leader is not None
        and all(target["state"] == "replicate" for target in leader["replication"].values())
        and all(leader["membership"]["incarnations"][str(view["node_id"])] == [view["incarnation"]] for view in views)
        and not any(view["alarms"] or view["recovering"] or view["state"] not in {"leader", "follower"} for view in views)
    )


def timed(cluster, node, *words):
    """Run raftctl. Return its exit code, and how long the cluster took to be healthy for good; None if it is not."""
    begun, healthy_at, before = time.monotonic(), None, (node.status()["incarnation"], node.status()["engine_starts"])
    running = cluster.start_raftctl(*words, *SURE)
    while True:
        has_ended, status = running.poll() is not None, node.status()
        is_well = is_healthy(cluster) and (
            words[0] == "doctor" or (status["incarnation"], status["engine_starts"]) != before
        )
        healthy_at = (healthy_at or time.monotonic()) if is_well else None
        if has_ended:
            running.communicate()
            return running.returncode, healthy_at and healthy_at - begun
        time.sleep(0.1)


def heal(cluster, node):
    """Let the timer fire until `doctor --fix` finds no problem; return the time that its last call needed."""
    end = time.monotonic() + 2 * DEADLINE_S
    while True:
        code, seconds = timed(cluster, node, *FIX)
        if code == 0 and seconds is not None:
            return seconds
        assert time.monotonic() < end, f"the cluster does not heal\n{cluster.ran[-1].transcript()}"
        time.sleep(TIMER_S)


def campaign(cluster, rng, *, seconds, faults, every_s):
    """Return the times of the automatic rebuilds by fault, and those of plain rejoins."""
    cluster.raftctl("context", "refresh")
    for node in cluster:
        node.extra += "[storage]\nscrub_interval_s = 10\n"
        cluster.write_config(node)
    cluster.raftctl("rolling-restart", *SURE)
    automatic, plain, end = {}, [], time.monotonic() + seconds
    with Load(cluster, "load/", writers=1, pause_s=0.3) as load:
        load.more(300)
        for fault in itertools.islice(itertools.cycle(FAULTS), faults):
            node, next_at = rng.choice(list(cluster)), time.monotonic() + every_s
            fault(cluster, node, rng)
            took = heal(cluster, node)
            load.more(10)
            assert [missing(load, each) for each in cluster] == [[] for _ in cluster], "an acknowledged write is lost"
            name = fault.__name__.replace("_", " ")
            print(f"node {node.node_id}, {name}: healthy after {took:.2f} s", flush=True)
            if fault in _REBUILDS:
                code, by_hand = timed(cluster, node, "rejoin-node", str(node.node_id))
                assert code == 0, cluster.ran[-1].transcript()
                automatic.setdefault(name, []).append(took)
                plain += [by_hand] if by_hand else []
            for retired in list(node.data.glob("retired-*")):
                shutil.rmtree(retired)
            time.sleep(max(0.0, next_at - time.monotonic()))
            ran = cluster.raftctl(*FIX, *SURE, code=None)
            assert not ran.data["fixes"], f"a healthy cluster was fixed\n{ran.transcript()}"
            if time.monotonic() > end:
                break
        print(f"{len(load.acknowledged)} writes were acknowledged, and none is lost")
    return automatic, plain


def main():
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--minutes", type=float, default=30.0)
    parser.add_argument("--faults", type=int, help="end after so many faults")
    parser.add_argument(
        "--every", type=float, default=FAULT_EVERY_S, metavar="SECONDS", help="the least time between faults"
    )
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        cluster = LivedIn(Path(directory))
        try:
            cluster.begin()
            times = campaign(
                cluster,
                random.Random(options.seed),
                seconds=60 * options.minutes,
                faults=options.faults,
                every_s=options.every,
            )
        except AssertionError:
            print(*(f"-- {title}\n{text}" for title, text in cluster.last_words()), sep="\n")
            raise
        finally:
            cluster.end()
    automatic, plain = times[0], statistics.median(times[1])
    print(f"median of {len(times[1])} plain rejoins: {plain:.2f} s")
    for name, took in (*automatic.items(), ("all faults", [*itertools.chain(*automatic.values())])):
        median = statistics.median(took)
        print(f"median of {len(took)} automatic rebuilds, {name}: {median:.2f} s, {median / plain:.2f} times as long")


if __name__ == "__main__":
    sys.exit(main())
