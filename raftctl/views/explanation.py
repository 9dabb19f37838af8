"""The result of `raftctl explain`: its data, and short tables that each answer one question."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from raftctl.advice import Advice, Hint, Labelled
from raftctl.checks.findings import Finding
from raftctl.checks.limits import tolerates
from raftctl.cluster.quorum import Candidate, Count
from raftctl.output.render import Part
from raftctl.output.tables import Cell, Column, Table, Tone
from raftctl.text import human_bytes, listed, printable
from raftctl.views.findings import rules_table


class Case(msgspec.Struct, frozen=True):
    """One possible situation, and the failure tolerance in it."""

    when: str
    count: Count


class DataToSend(msgspec.Struct, frozen=True):
    """The least amount of data that must be sent to a node. An unknown amount is None.

    A new member of etcd has no number yet, so it is identified by its name.
    """

    to: int | str
    entries: int | None
    bytes_min: int | None
    why: str


class Elections(msgspec.Struct, frozen=True):
    """The voters that could win the next election in one situation."""

    when: str
    candidates: Sequence[Candidate]


class Explanation(msgspec.Struct, frozen=True, kw_only=True):
    """Everything that is known about one action."""

    action: str
    what: str
    cluster: str
    node: int | None
    requested: object
    tier: str
    effect: Sequence[Hint]
    quorum: Sequence[Case]
    elections: Sequence[Elections]
    data_to_send: Sequence[DataToSend]
    undo: Advice
    rules: Sequence[Finding]
    refused: bool
    changed: bool


_CONFIRMATION_OF_TIER = {
    "mild": "no confirmation",
    "moderate": "asks for confirmation, or needs --yes",
    "severe": "asks for the cluster's name, or needs --yes --confirm",
}
_TONES = {"mild": Tone.GOOD, "moderate": Tone.WARN, "severe": Tone.BAD}


def explained(explanation: Explanation) -> list[Part]:
    """Return the explanation as a view. Each `Cell` in the view is a coloured line."""
    tier = explanation.tier
    view: list[Part] = [
        Cell(f"{explanation.what[:1].upper()}{explanation.what[1:]}", Tone.STRONG),
        Cell(f"danger: {tier} ({_CONFIRMATION_OF_TIER[tier]})", _TONES[tier]),
        "",
        *(Labelled("  ", line) for line in explanation.effect),
        "",
        _quorum_table(explanation.quorum),
        "",
        _elections_table(explanation.elections),
        "",
        *([_line_of_data(one) for one in explanation.data_to_send] or ["data to send: none"]),
    ]
    if explanation.undo:
        view.append(Labelled("undo: ", explanation.undo))
    if explanation.rules:
        view += ["", rules_table(explanation.rules)]
    if explanation.refused:
        return [*view, "", Cell("This would be refused.", Tone.BAD)]
    return [*view, "", Cell("No rule would refuse this.", Tone.GOOD)]


def _quorum_table(cases: Sequence[Case]) -> Table:
    columns = [Column("QUORUM"), *(Column(title, right=True) for title in ("VOTERS", "NEEDED", "UP")), Column("THEN")]
    return Table(columns, [_quorum_row(case) for case in cases])


def _quorum_row(case: Case) -> list[Cell | str]:
    count = case.count
    if not count.voters:
        then = Cell("no voters", Tone.BAD)
    elif count.failure_tolerance < 0:
        then = Cell(f"WRITES STOP: {-count.failure_tolerance} too few up", Tone.BAD)
    else:
        then = Cell(tolerates(count.failure_tolerance), Tone.GOOD if count.failure_tolerance else Tone.WARN)
    return [case.when, str(count.voters), str(count.needed), str(count.up), then]


def _elections_table(elections: Sequence[Elections]) -> Table:
    rows: list[list[Cell | str]] = []
    for election in elections:
        for number, candidate in enumerate(election.candidates):
            can = Cell("can win", Tone.GOOD) if candidate.can_win else Cell("cannot win", Tone.WARN)
            votes = listed(candidate.votes) if candidate.votes else "-"
            rows.append([election.when if number == 0 else "", str(candidate.node), can, votes, candidate.why])
    return Table([Column("NEXT ELECTION"), Column("NODE", right=True), Column(""), Column("VOTES"), Column("WHY")], rows)


def _line_of_data(one: DataToSend) -> str:
    size = f"at least {human_bytes(one.bytes_min)}" if one.bytes_min is not None else ""
    entries = f"{one.entries} entries" if one.entries is not None else ""
    known_amounts = [part for part in (size, entries) if part]
    amount = " and ".join(known_amounts) if known_amounts else "everything; the amount is unknown without a leader"
    return f"data to send to node {one.to}: {amount} ({printable(one.why)})"
