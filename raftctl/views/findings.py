"""The rules that a plan was checked against, as a table and as a summary."""

from __future__ import annotations

from collections.abc import Sequence

from raftctl.checks.findings import Finding, Verdict
from raftctl.output.tables import Cell, Column, Table, Tone
from raftctl.text import counted, printable


def rules_summary(findings: Sequence[Finding], *, verbose: bool) -> list[Table | str]:
    """Return how many rules passed, and a line for each failed rule. With `verbose`, return a table of all rules."""
    if not findings:
        return []
    if verbose:
        return [rules_table(findings)]
    passed = sum(item.verdict in {Verdict.OK, Verdict.STEP} for item in findings)
    part = f"{passed} of " if passed < len(findings) else ""
    count = f"{part}{counted(len(findings), 'rule')} passed."
    return [count, *(f"  {item.verdict}  {printable(str(item))}" for item in findings if item.verdict.refuses)]


def rules_table(findings: Sequence[Finding]) -> Table:
    tones = {Verdict.OK: Tone.GOOD, Verdict.FAIL: Tone.BAD}
    rows: list[list[Cell | str]] = [
        [item.rule, Cell(item.verdict.value, tones.get(item.verdict, Tone.WARN)), item.measured, item.threshold]
        for item in findings
    ]
    return Table([Column("RULE"), Column("VERDICT"), Column("MEASURED"), Column("NEEDS")], rows)
