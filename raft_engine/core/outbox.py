"""The commands that the current event causes, in order."""

from __future__ import annotations

from raft_engine.core.commands import Command, Report, Respond, RespondReads
from raft_engine.types.ids import NodeId, Ticket
from raft_engine.types.outcomes import Outcome, ReadOutcome, Refusal


class Outbox:
    """Collects commands; the Engine takes them when the event is handled."""

    __slots__ = ("commands",)

    def __init__(self) -> None:
        self.commands: list[Command] = []

    def push(self, command: Command) -> None:
        self.commands.append(command)

    def respond(self, ticket: Ticket, outcome: Outcome) -> None:
        self.commands.append(Respond(ticket, outcome))

    def respond_reads(self, tickets: list[Ticket], outcome: ReadOutcome | Refusal) -> None:
        self.commands.append(RespondReads(tickets, outcome))

    def report(
        self,
        event: str,
        detail: str,
        node: NodeId | None = None,
        *,
        warning: bool = False,
        facts: dict[str, object] | None = None,
    ) -> None:
        self.commands.append(Report(event, detail, node, warning, facts))

    def take(self) -> list[Command]:
        """Return the collected commands and clear them."""
        commands = self.commands
        self.commands = []
        return commands
