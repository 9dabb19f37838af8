"""A change before it is made: the plan that `--dry-run` shows, the operator confirms and the command
carries out.

A command subclasses `Plan` with what it needs to act, passes it to `perform.approve`, and then acts
on that value alone: it does what the plan names or less, and only where what the plan saw is still
so. `Action` is the plan of one request to a node.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Final

import msgspec

from raftctl.actions.requests import Request
from raftctl.advice import Advice, Command, Hint, Labelled
from raftctl.checks.findings import Finding
from raftctl.cluster.models import ActionReply, Expect, NodeStatus
from raftctl.cluster.observation import Observation
from raftctl.output.prompt import Tier
from raftctl.session import Session

WAIT_S: Final = 5.0
"""How long a node may wait for the effect before raftctl polls for it."""


class Effect(msgspec.Struct, frozen=True, kw_only=True):
    """What a change does to data, whichever options asked for it.

    Attributes:
        written: The number of items that it writes.
        replaced: How many of them lose a newer value.
        deleted: The number of items that it deletes.
        is_cluster_wide: It applies to all or most of the cluster's data.
    """

    written: int = 0
    replaced: int = 0
    deleted: int = 0
    is_cluster_wide: bool = False

    @property
    def tier(self) -> Tier:
        """How much confirmation the change needs."""
        if self.deleted or (self.replaced and self.is_cluster_wide):
            return Tier.SEVERE
        return Tier.MODERATE if self.written else Tier.MILD


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """A change as the operator sees it.

    Attributes:
        name: The kind of change, for programs.
        what: Completes "… is refused" and, as a question, "…? [y/N]".
        cluster: The name that `--confirm` must match.
        tier: For a change to data, `Effect.tier`.
        node: The node that acts, if it is one.
        findings: Its rules; one that does not hold refuses it.
        steps: Sentences, which may name commands; shown by a dry run and before the question.
        details: Further fields for `--dry-run -o json`.
    """

    name: str
    what: str
    cluster: str
    tier: Tier
    node: int | None = None
    findings: Sequence[Finding] = ()
    steps: Sequence[Hint] = ()
    details: Mapping[str, object] = {}

    @property
    def data(self) -> dict[str, object]:
        """The plan for `-o json`."""
        return {
            "action": self.name,
            "node": self.node,
            "tier": self.tier.value,
            "steps": self.sentences,
            "rules": list(self.findings),
            **self.details,
        }

    @property
    def lines(self) -> list[Labelled]:
        """The steps for people."""
        return [Labelled("  ", step) for step in self.steps]

    @property
    def sentences(self) -> list[Advice]:
        """The steps for JSON and for `explain`."""
        return [Advice(step) for step in self.steps]


class Action(Plan, frozen=True, kw_only=True):
    """One request that changes the cluster.

    `seen` returns a sentence once an observation shows the effect. `voters`: the voters afterwards,
    for a membership change.
    `works`: whether an observation shows that the node is still at it, so that the default of
    `--timeout` does not end the wait. `catches_up`: the node whose progress is shown meanwhile.
    `first`: an action that the plan includes, and whose effect this one needs.
    """

    requested: Request
    send: Callable[[], ActionReply]
    seen: Callable[[Observation], str | None]
    voters: Collection[int] | None = None
    catches_up: int | None = None
    first: Action | None = None
    works: Callable[[Observation], bool] = lambda _observed: False

    @property
    def data(self) -> dict[str, object]:
        return {**super().data, "requested": self.requested}

    def reply(self, node: int, detail: str, *, changed: bool = False) -> ActionReply:
        """Return a result for which there is no reply of a node."""
        requested = msgspec.to_builtins(self.requested)
        return ActionReply(action=self.name, node=node, requested=requested, changed=changed, detail=detail)


class LeftOut(msgspec.Struct, frozen=True):
    """A chosen node that cannot be reached. `why` is a sentence; `later` is the command to run once
    it can.
    """

    node: int
    why: str
    later: Command


def wait_s(session: Session) -> float:
    """Return how long a node may wait for the effect: not longer than the caller."""
    return session.deadline.server_wait_s(WAIT_S)


def expectation(status: NodeStatus | None) -> Expect | None:
    """Return what the plan relies on: term and leader as this node reported them."""
    return None if status is None else Expect(term=status.term, leader=status.leader)
