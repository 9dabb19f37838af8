"""The plan of a change: what `--dry-run` shows, the operator confirms and the command carries out.

A command subclasses `Plan` with the data that it needs, passes the plan to `perform.approve`, and then
acts on that plan alone. The command does no more than the plan names, and only while the state that the
plan saw is unchanged. `Action` is the plan of one request to a node.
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
        replaced: The number of written items whose present value is overwritten with an older one.
        deleted: The number of items that it deletes.
        is_cluster_wide: The change applies to all or most of the cluster's data.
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
        what: An imperative phrase in lower case, such as "remove node 3 from cluster orders". It
            completes "refused to …", and is the question that the operator confirms.
        cluster: The name that `--confirm` must match.
        tier: How much confirmation is needed; for a change to data, `Effect.tier`.
        node: The node that acts, if a single node does.
        findings: The results of the checks. One failed check refuses the plan.
        steps: Sentences, which may name commands; shown by a dry run and before the question.
        has_work: False if the goal is known to be reached already.
        details: Further fields for `--dry-run -o json`.
        again: Makes the plan for a later poll, with the same choices, such as the node. Every plan that needs a
            confirmation has it, unless it `has_lasting_rules`. `plan_for` sets it.
        has_lasting_rules: The rules judge only the command's input, and revisions on which each write is conditional.
            So no time that passes can refuse the plan, or make it grow.
        scope: A phrase for each action or cost that depends on the cluster's state, such as "deposing node 1". Ordinary
            writes change no phrase. The plan has *grown* if `again` has a further phrase, warning or tier.
    """

    name: str
    what: str
    cluster: str
    tier: Tier
    node: int | None = None
    findings: Sequence[Finding] = ()
    steps: Sequence[Hint] = ()
    has_work: bool = True
    details: Mapping[str, object] = {}
    again: Callable[[Observation], Plan] | None = None
    has_lasting_rules: bool = False
    scope: Sequence[str] = ()

    @property
    def would_change(self) -> bool:
        """Whether the plan has something to do, and no rule refuses it."""
        return self.has_work and not any(one.verdict.refuses for one in self.findings)

    @property
    def data(self) -> dict[str, object]:
        """The plan for `-o json`."""
        return {
            "action": self.name,
            "node": self.node,
            "tier": self.tier.value,
            "steps": self.sentences,
            "rules": list(self.findings),
            "changed": self.would_change,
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

    Attributes:
        requested: The parameters of the request.
        send: Sends the request, and returns the reply.
        seen: Returns a sentence that reports the effect if an observation shows it, and otherwise None.
        voters: The voters after a membership change.
        left_behind: The nodes that need a snapshot after a purge.
        falls_short: The action can do only a part of what was asked, and says so in its result.
        catches_up: The node whose progress is shown during the wait.
        first: An action that the plan includes, and whose effect this action needs.
        works: Returns whether the node is still making progress. While it is, the default of
            `--timeout` does not end the wait.
    """

    requested: Request
    send: Callable[[], ActionReply]
    seen: Callable[[Observation], str | None]
    voters: Collection[int] | None = None
    left_behind: Sequence[int] = ()
    falls_short: bool = False
    catches_up: int | None = None
    first: Action | None = None
    works: Callable[[Observation], bool] = lambda _observed: False

    @property
    def data(self) -> dict[str, object]:
        return {**super().data, "requested": self.requested}

    def reply(self, node: int, detail: str, *, changed: bool = False) -> ActionReply:
        """Return a reply that raftctl makes up itself, for a request that no node has answered."""
        requested = msgspec.to_builtins(self.requested)
        return ActionReply(action=self.name, node=node, requested=requested, changed=changed, detail=detail)


class LeftOut(msgspec.Struct, frozen=True):
    """A selected node that the command cannot serve.

    `why` is a sentence that gives the reason. `later` is the command to run once the node is ready.
    `instead` replaces that command if the node needs something else, after which the command may be refused.
    """

    node: int
    why: str
    later: Command
    instead: Hint = ""


def plan_for[P: Plan](observed: Observation, plan: Callable[[Observation], P]) -> P:
    """Return the plan for a poll. `plan` becomes its `again`, unless it has one that keeps its choices."""
    made = plan(observed)
    return made if made.again else msgspec.structs.replace(made, again=plan)


def wait_s(session: Session) -> float:
    """Return how long a node may wait for the effect, which is never longer than raftctl waits."""
    return session.deadline.server_wait_s(WAIT_S)


def same_members_as(leader: NodeStatus) -> Expect:
    """Return the condition that the leader, its term and the members are as this status shows them."""
    return Expect(term=leader.term, leader=leader.node_id, membership_log_id=leader.membership.log_id)


def expectation(status: NodeStatus | None) -> Expect | None:
    """Return what the plan relies on: term and leader as this node reported them."""
    return None if status is None else Expect(term=status.term, leader=status.leader)
