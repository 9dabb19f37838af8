"""Answers the questions of a command."""

from __future__ import annotations

import sys


def answer(monkeypatch, text: str) -> None:
    """The operator at the terminal types this."""

    class Terminal:
        def isatty(self) -> bool:
            return True

        def readline(self) -> str:
            return text + "\n"

    monkeypatch.setattr(sys, "stdin", Terminal())
