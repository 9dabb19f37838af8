"""Which nodes `cluster apply` may restart although the cluster is not healthy."""

from __future__ import annotations

from types import SimpleNamespace

import msgspec

from raft_engine.common.installer.machine import Request
from raftctl.advice import Command
from raftctl.cluster.observation import NO_TIME, NodeError
from raftctl.runbook.apply.idle import IdleRestart, how_to_force, stops_no_voter
from raftctl.runbook.framework import Step
from tests.raftctl.fake_cluster import url
from tests.raftctl.polls import FENCED, NOBODY, STOPPED, UNREACHABLE, cases, poll

CUT_OFF = {"replication": {3: UNREACHABLE}}


def unpolled(observed):
    late = msgspec.structs.replace(observed.nodes[2], status=None, error=NodeError(NO_TIME, "no time"))
    return msgspec.structs.replace(observed, nodes=(*observed.nodes[:2], late))


@cases(
    ("observed", "is_allowed"),
    {
        "the leader cannot reach it": (poll(**CUT_OFF), True),
        "no one can reach it": (poll(silent=[3], **CUT_OFF), True),
        "its engine is stopped": (poll(own={3: STOPPED}), True),
        "it is fenced": (poll(replication={3: FENCED}), True),
        "it is no member": (poll(2), True),
        "a second of five is down": (poll(5, silent=[4], **CUT_OFF), True),
        "it works": (poll(), False),
        "it leads": (poll(leader=3), False),
        "only the leader reaches it": (poll(silent=[3]), False),
        "it was not polled": (unpolled(poll(**CUT_OFF)), False),
        "another cluster answers there": (poll(misplaced=[3], **CUT_OFF), False),
        "a second of three is down": (poll(silent=[2], **CUT_OFF), False),
        "no node leads": (poll(leader=None, own={3: STOPPED}), False),
        "no node answers": (NOBODY, False),
    },
)
def test_node_3_is_restarted_only_if_that_stops_no_voter(observed, is_allowed):
    assert stops_no_voter(observed, 3).verdict.refuses != is_allowed


def test_empty_machines_need_no_leader_until_a_cluster_is_formed():
    assert [stops_no_voter(one, 3, is_empty=True).verdict.refuses for one in (NOBODY, poll())] == [False, True]


def test_the_step_checks_the_rule_again_unless_a_killed_run_has_repaired_the_node():
    plain = Step(name="restart-3", title="", do=str)
    step = IdleRestart(plain, Request(cluster="", node=3), None, "", 1, inherits_rollback=False, is_empty=False).step

    def is_refused(observed, *inherited):
        return any(one.verdict.refuses for one in step.rules(SimpleNamespace(inherited_steps=inherited), observed))

    assert [is_refused(poll(**CUT_OFF)), is_refused(poll()), is_refused(poll(), "restart-3")] == [False, True, False]


@cases(
    ("observed", "stopped"),
    {
        "all work": (poll(), 0),
        "one is silent": (poll(silent=[3]), 1),
        "a quorum needs a silent one": (poll(silent=[2, 3]), 0),
        "the leader is silent": (poll(silent=[1]), 0),
        "no node has a leader": (poll(leader=None), 3),
    },
)
def test_no_advice_stops_a_node_on_which_writes_depend(observed, stopped):
    advice = how_to_force(observed, {node: url(node) for node in (1, 2, 3)}, [1, 2, 3], Command("cluster apply"))
    assert sum(command.argv[0] == "ssh" for command in advice.commands) == stopped
