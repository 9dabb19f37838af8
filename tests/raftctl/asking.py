"""A case for each command that asks, and a way to see the plan that it asks about."""

from __future__ import annotations

import json
import shlex
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import NamedTuple

import httpx

from raft_engine.common.recovery_plan import decode_plan
from raft_engine.common.start_position import cluster_id_of
from raftctl.actions import perform
from raftctl.errors import CtlError
from raftctl.runbook import runner
from raftctl.runbook.journal import read_runs
from tests.raftctl.backups import backup_of, member
from tests.raftctl.fake_cluster import REFUSED, FakeCluster, problem, url
from tests.raftctl.maintenance_cluster import NEW, OperationsCluster
from tests.raftctl.rejoin_cluster import RejoinCluster
from tests.raftctl.reports import entry, report

YES = "--yes"
NAME = "--yes --confirm demo"


class Case(NamedTuple):
    """A command line, its exit code, the options that it lacks, and what holds once it has done its job."""

    line: str
    code: int
    lacks: str
    effect: Callable[..., object]
    prepare: Callable[..., object] = lambda _cluster, _raftctl: None
    kind: type = OperationsCluster


def purged(cluster):
    return [(cluster.nodes[node]["purged"] or {"index": 0})["index"] for node in (1, 2, 3)]


def prefer(cluster, node):
    for other, status in cluster.nodes.items():
        status["leader_priority"] = int(other == node)


def without_snapshots(cluster, _raftctl):
    for status in cluster.nodes.values():
        status["snapshot"] = None


def with_node_3_down(cluster, _raftctl):
    cluster.down[3] = REFUSED


def with_learner(_cluster, raftctl):
    raftctl(f"member add {NEW} --yes")


def with_stopped_engine(cluster, _raftctl):
    cluster._stop_raft(3, {})


def with_files(cluster, _raftctl):
    cluster.keys[b"a b"] = (b"old", 7)
    Path("keys.jsonl").write_text('{"key": "a b", "value": "new"}\n')
    Path("x.raftbackup").write_bytes(backup_of({b"a b": b"new"}, cluster="demo"))
    Path("book.toml").write_text('name = "mine"\n[[steps]]\ndo = "transfer-leader"\nnodes = "2"\n')


def with_empty_nodes(cluster, raftctl):
    raftctl("status")
    with_files(cluster, raftctl)
    nothing = {"configs": [], "learners": [], "nodes": {}, "log_id": None, "committed": False}
    for status in cluster.nodes.values():
        status |= {"cluster_id": "", "bootstrap_state": "blank", "state": "follower", "leader": None, "membership": nothing}

    def restore(_request):
        backup = Path("x.raftbackup").read_bytes()
        cluster_id = cluster_id_of(backup[-32:], "1" * 32)
        cluster.nodes, cluster.voters = {1: cluster.nodes[1] | {"cluster_id": cluster_id, "bootstrap_state": "started"}}, [1]
        cluster.lead(1, 10**9)
        return httpx.Response(200, json={"received_bytes": len(backup), "cluster_id": cluster_id})

    cluster.answers("/v1/new-cluster", restore, method="PUT")


def is_restored(cluster):
    return cluster.nodes[1]["cluster_id"] == cluster_id_of(Path("x.raftbackup").read_bytes()[-32:], "1" * 32)


def after_recovery(cluster, raftctl):
    Path("n1.json").write_text(json.dumps(report(1, entry(5, 40), committed=entry(5, 30))))
    raftctl("recover plan n1.json --lost 2=fire --lost 3=fire --to plan.json")
    cluster.voters = [1, 2]
    cluster.lead(1)
    for status in cluster.nodes.values():
        status |= {"cluster_id": decode_plan(Path("plan.json").read_bytes()).new_cluster_id, "cluster": "orders"}


def with_foreign_journal(cluster, raftctl):
    broken = problem(500, "start_failed", "no such directory")
    cluster.answers("/v1/node/start-raft", broken, broken)
    raftctl(f"rejoin-node 3 {NAME}", code=9)
    (run,) = read_runs()
    run.path.rename("run.jsonl")


def with_retired_data(cluster, _raftctl):
    cluster.retired[2] = [{"name": "retired-1", "size_bytes": 2048}]


def has_new_value(cluster):
    return cluster.keys[b"a b"][0] == b"new"


def is_undone(_cluster):
    return [run.outcome for run in read_runs()] == ["undone"]


CASES = [
    Case("trigger elect", 2, NAME, lambda c: c.leader != 1),
    Case("trigger elect --no-pre-vote", 2, NAME, lambda c: c.leader != 1),
    Case("trigger transfer-leader --preferred", 2, YES, lambda c: c.leader == 3, lambda c, _: prefer(c, 3)),
    Case("trigger elect --node 2 --force", 2, NAME, lambda c: c.leader == 2),
    Case("trigger elect --node 2 --no-pre-vote", 2, NAME, lambda c: c.leader == 2),
    Case("trigger elect --node 2", 2, YES, lambda c: c.leader == 2, lambda c, _: c.lead(None)),
    Case("purge-log --upto 40", 2, YES, lambda c: purged(c) == [40, 0, 0]),
    Case("purge-log --upto 70 --all", 2, YES, lambda c: purged(c) == [70, 70, 70]),
    Case("purge-log --upto 70 --node 2 --strict", 2, YES, lambda c: purged(c) == [0, 70, 0]),
    Case("purge-log --upto snapshot", 2, YES, lambda c: purged(c) == [100, 0, 0], without_snapshots),
    Case("rejoin-node 3", 2, NAME, lambda c: c.wipes == 1, kind=RejoinCluster),
    Case("rejoin-node 3 --yes", 2, NAME, lambda c: c.wipes == 1, kind=RejoinCluster),
    Case("trigger transfer-leader --to 2", 2, YES, lambda c: c.leader == 2),
    Case("trigger allow-next-revert --to 3", 2, NAME, lambda c: c.target(3)["revert_armed"]),
    Case("doctor --fix", 10, NAME, lambda c: c.all_run(), with_stopped_engine, RejoinCluster),
    Case(f"member add {NEW}", 2, YES, lambda c: c.learners == [4]),
    Case(f"member set-address 2=127.0.0.1:9302,{url(2)}", 2, YES, lambda c: 2 in c.moved),
    Case("member promote 4", 2, YES, lambda c: 4 in c.voters, lambda c, _: c.add_learner(), FakeCluster),
    Case("member demote 3", 2, NAME, lambda c: c.learners == [3], kind=FakeCluster),
    Case("member remove 4", 2, YES, lambda c: c.learners == [], with_learner),
    Case("member start 3", 2, YES, lambda c: c.all_run(), with_stopped_engine),
    Case(f"replace-node 3 --with {NEW}", 2, NAME, lambda c: sorted(c.voters) == [1, 2, 4]),
    Case("finish-upgrade", 2, NAME, lambda c: c.nodes[1]["upgrade_finished"], lambda c, _: c.await_last_step()),
    Case("rolling-restart", 2, YES, lambda c: c.starts() == [2, 2, 2]),
    Case("drain 1", 2, YES, lambda c: c.leader != 1),
    Case("kv delete --prefix 'a '", 2, NAME, lambda c: not c.keys, with_files),
    Case("kv import keys.jsonl", 2, YES, has_new_value, with_files),
    Case("backup restore-keys x.raftbackup --only 'a b'", 2, YES, has_new_value, with_files),
    Case(f"backup restore x.raftbackup {member(1)}", 2, YES, is_restored, with_empty_nodes),
    Case(
        f"recover finish plan.json --add 3=127.0.0.1:9203,{url(3)}",
        2,
        YES,
        lambda c: 3 in c.voters,
        after_recovery,
        FakeCluster,
    ),
    Case("runs resume run.jsonl", 2, YES, is_undone, with_foreign_journal, RejoinCluster),
    Case("runs abort run.jsonl", 2, YES, is_undone, with_foreign_journal, RejoinCluster),
    Case("runbook run book.toml", 2, YES, lambda c: c.leader == 2, with_files),
    Case("retired remove", 2, NAME, lambda c: not c.retired[2], with_retired_data),
    Case("runtime-config set enable_elect=off --node 2", 2, YES, lambda c: not c.nodes[2]["runtime_config"]["enable_elect"]),
    Case("init", 2, YES, lambda c: "/v1/init" in c.paths, with_empty_nodes),
]
ON_ETCD = [
    Case("trigger elect", 2, "--yes --confirm cp", lambda c: c.data("status")["leader"] != c.first_leader),
    Case("trigger elect --node {follower}", 2, "--yes --confirm cp", lambda c: c.data("status")["leader"] == c.follower),
    Case(
        "compact --upto 2",
        2,
        YES,
        lambda c: c.ask(1, "KV/Range", {1: b"a", 4: 1}) is None and c.ask(1, "KV/Range", {1: b"a", 4: 2}),
        lambda c, _: c.ask(1, "KV/Put", {1: b"a"}),
    ),
    Case("defragment --node {follower}", 2, YES, lambda c: database_of(c, c.follower).stat().st_ino != c.inode),
    Case(
        "alarm clear",
        2,
        YES,
        lambda c: c.ask(1, "KV/Put", {1: b"a"}),
        lambda c, _: c.raise_alarm(c.ids()[3]),
    ),
]
ON_MACHINES = ["cluster apply"]
"""`tests/acceptance/test_cluster_apply.py` makes the second try of these commands."""
NEVER_ASK = """
    heartbeat, snapshot, snapshot save, support-bundle, kv put, lock, kv export, backup save, recover plan, runs export,
    dev up, dev stop, dev start, dev down, cluster new, context use, context add, context refresh, context export,
    context import, context remove, cert ca, cert node, cert client, cert renew, token create, token revoke
"""
"""The commands that change something, but never ask a person."""


def database_of(cluster, member_number):
    (database,) = cluster.folder.glob(f"*{member_number}*/member/snap/db")
    return database


def plans_in_each_manner(raftctl, monkeypatch, line):
    """Run a command up to its confirmation: on a terminal, with `--yes`, and with neither.

    Return the plans of each run, or else its error or the result of its dry run.
    """
    confirmed = []

    def decline(_session, plans, *_question):
        for plan in plans:
            rules = [(one.rule, one.verdict) for one in plan.findings]  # a hint may repeat the typed options
            confirmed.append((plan.what, plan.tier, plan.scope, rules, plan.data | {"rules": None}))
        raise CtlError("declined", "not confirmed", unchanged=True)

    def run(*options, is_terminal=False):
        monkeypatch.setattr(perform, "confirm_plans", decline)
        monkeypatch.setattr(runner, "confirm_plans", decline)
        monkeypatch.setattr("sys.stdin", SimpleNamespace(isatty=lambda: is_terminal))
        monkeypatch.setattr("sys.stderr.isatty", lambda: is_terminal)
        confirmed.clear()
        result = raftctl("-o json", *options, *shlex.split(line), code=None)
        if confirmed:
            return list(confirmed)
        if result.out:
            return result.code, result.data.get("changed"), result.data.get("steps")
        error = json.loads(result.err[result.err.index('{\n  "schema"') :])
        return error["code"], error["rule_ids"]

    return run(is_terminal=True), run("--yes"), run()
