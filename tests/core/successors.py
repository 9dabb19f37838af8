"""Helpers for the tests in which an unfit leader looks for a successor."""

from __future__ import annotations

from raft_engine.core.commands import SendMessage
from raft_engine.types.damage import Fitness
from raft_engine.types.log_id import BEFORE_LOG
from raft_engine.types.messages import AppendResponse, TransferRequest
from tests.core.builder import Node, append, at, leads


def report(node, target, fitness=Fitness.FIT, priority=0):
    """The target holds every entry, and has this fitness and priority."""
    mine, last = node.state.leader, node.state.log.last
    node.target(target).sent_upto = last.index
    session = node.target(target).session
    return node.hear(
        target, AppendResponse(mine.vote, session, False, mine.round, True, last, BEFORE_LOG, last, fitness, priority)
    )


def asked(commands):
    """Return the nodes that are asked to take over."""
    return [
        one.target.node_id for one in commands if isinstance(one, SendMessage) and isinstance(one.message, TransferRequest)
    ]


def follower():
    node = Node()
    node.hear(2, append(leads(1), at(0, 1)))
    node.flush()
    return node
