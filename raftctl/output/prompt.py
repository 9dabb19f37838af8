"""Asks for confirmation before a dangerous action; there are three tiers.

Mild: no question. Moderate: yes or no. Severe: the user types the name of the cluster, because the
worst mistake is the right command on the wrong cluster. Without a terminal, the options that answer
the question are required; a dry run never asks. A name given with `--confirm` is checked in every
tier.
Source: clig.dev (danger levels).
"""

from __future__ import annotations

import enum
import sys

from raftctl.config.settings import Settings
from raftctl.errors import CtlError
from raftctl.output.folding import folded
from raftctl.output.render import Output, terminal_columns
from raftctl.output.tables import Tone, harmless
from raftctl.text import printable


class Tier(enum.StrEnum):
    MILD = "mild"
    MODERATE = "moderate"
    SEVERE = "severe"


def check_name(settings: Settings, cluster: str) -> None:
    """Check `--confirm`, if it was given, before anything is planned.

    Raises:
        CtlError: `confirmation_mismatch` if `--confirm` names another cluster.
    """
    named = settings.flags.confirm
    if named is not None and named != cluster:
        message = f"--confirm names {named!r}, but this is cluster {cluster!r}"
        raise CtlError("confirmation_mismatch", message, unchanged=True, hint="check that you have chosen the right context")


def is_interactive(settings: Settings) -> bool:
    """Return whether a person is asked to confirm plans. No plan may depend on that."""
    return not settings.flags.yes and settings.may_ask and sys.stdin.isatty() and sys.stderr.isatty()


def missing_options(settings: Settings, tier: Tier, cluster: str) -> dict[str, object]:
    """Return the options that a script must add to confirm an action of this tier."""
    flags = settings.flags
    missing: dict[str, object] = {}
    if tier is not Tier.MILD and not flags.yes:
        missing["yes"] = True
    if tier is Tier.SEVERE and flags.confirm is None:
        missing["confirm"] = cluster
    return missing


def confirm(settings: Settings, output: Output, tier: Tier, action: str, cluster: str) -> bool:
    """Get an action confirmed, and return whether a person was asked.

    `action` is an imperative phrase, such as `drain node 3 of cluster orders`.

    Raises:
        CtlError: `declined` if the user says no; `confirmation_needed` if the user cannot be asked.
    """
    if tier is Tier.MILD:
        return False
    needs_name = tier is Tier.SEVERE
    if needs_name:
        check_name(settings, cluster)
    if not missing_options(settings, tier, cluster):
        return False
    if not is_interactive(settings):
        message = f"confirmation is needed to {action}, and {_why_not_asked(settings, cluster, needs_name=needs_name)}"
        raise CtlError("confirmation_needed", message)
    output.print_withheld_warnings()
    question = f"{action[:1].upper()}{action[1:]}?"
    if needs_name:
        if _answer(output, f"{question}\nType the name of the cluster ({printable(cluster)}) to continue:") != cluster:
            raise CtlError("declined", "that is not the name of the cluster", unchanged=True)
    elif _answer(output, f"{question} [y/N]").lower() not in {"y", "yes"}:
        raise CtlError("declined", "not confirmed", unchanged=True)
    return True


def _why_not_asked(settings: Settings, cluster: str, *, needs_name: bool) -> str:
    if settings.flags.yes:
        return "--yes alone is not enough"
    if needs_name and settings.flags.confirm:
        return f"--confirm {cluster} alone is not enough"
    return "there is no terminal to ask on"


def _answer(output: Output, prompt: str) -> str:
    width = terminal_columns(sys.stderr) - len(" yes ")  # leave room for the answer
    sys.stderr.write(output.tone(folded(harmless(prompt, color=False), width, ""), Tone.STRONG) + " ")
    line = ""
    try:
        sys.stderr.flush()
        line = sys.stdin.readline()
    finally:
        if not line.endswith("\n"):  # after Ctrl-C or Ctrl-D, the cursor is still behind the question
            sys.stderr.write("\n")
    return line.strip()
