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
from raftctl.output.tables import Tone
from raftctl.text import printable


class Tier(enum.StrEnum):
    MILD = "mild"
    MODERATE = "moderate"
    SEVERE = "severe"


def check_name(settings: Settings, cluster: str) -> None:
    """Check `--confirm`, if it was given, before anything is planned.

    Raises:
        CtlError: `confirmation_mismatch`.
    """
    named = settings.flags.confirm
    if named is not None and named != cluster:
        raise CtlError(
            "confirmation_mismatch",
            f"--confirm names {named!r}, but this is cluster {cluster!r}; nothing was done",
            hint="is the context right?",
        )


def confirm(settings: Settings, output: Output, tier: Tier, question: str, cluster: str) -> None:
    """Return if the action is confirmed.

    Raises:
        CtlError: `declined`, or `confirmation_needed` naming the missing options.
    """
    flags = settings.flags
    asks = settings.may_ask and sys.stdin.isatty() and sys.stderr.isatty()
    if tier is Tier.MODERATE and not flags.yes:
        if not asks:
            raise CtlError(
                "confirmation_needed",
                f"{question} needs a confirmation, and there is no terminal to ask on",
                hint="add --yes",
            )
        if _answer(output, f"{_sentence(question)}? [y/N]").lower() not in {"y", "yes"}:
            raise CtlError("declined", "nothing was done")
    if tier is Tier.SEVERE:
        _confirm_name(settings, output, question, cluster, asks=asks)


def _confirm_name(settings: Settings, output: Output, question: str, cluster: str, *, asks: bool) -> None:
    check_name(settings, cluster)
    if settings.flags.confirm is not None and settings.flags.yes:
        return
    if not asks and settings.flags.confirm is not None:
        message = f"{question} needs --yes as well as --confirm {cluster}, as there is no terminal to ask on"
        raise CtlError("confirmation_needed", message, hint="add --yes")
    if not asks or settings.flags.yes:
        missing = f"--confirm {cluster}" if settings.flags.yes else f"--yes --confirm {cluster}"
        raise CtlError(
            "confirmation_needed", f"{question} needs the name of the cluster as confirmation", hint=f"add {missing}"
        )
    if (
        _answer(output, f"{_sentence(question)}.\nType the name of the cluster ({printable(cluster)}) to continue:")
        != cluster
    ):
        raise CtlError("declined", "that is not the name of the cluster; nothing was done")


def _sentence(question: str) -> str:
    return question[:1].upper() + question[1:]


def _answer(output: Output, prompt: str) -> str:
    sys.stderr.write(output.tone(folded(prompt, terminal_columns(sys.stderr) - len(" yes "), ""), Tone.STRONG) + " ")
    sys.stderr.flush()
    line = sys.stdin.readline()
    if not line:
        sys.stderr.write("\n")
    return line.strip()
