"""Reads the advice that a command has printed for a person."""

from __future__ import annotations

import re
from itertools import pairwise
from typing import NamedTuple

from raftctl.checks.advice import NOT_YET

_LABEL = re.compile(r"\s*(?:hint|fix): ")
_OPTION = re.compile(r"\badd (--override [\w-]+(?: --override [\w-]+)*|--snapshot)")


class Step(NamedTuple):
    """`words`: the sentence. `line`: the command of raftctl that ends it, without the program's name; or "".

    `is_blocked`: the advice goes on to say that the command would be refused now.
    """

    words: str
    line: str
    is_blocked: bool

    @property
    def options(self):
        """The options that it says to add to the command that has printed it, or ""."""
        found = _OPTION.search(self.words)
        return found[1] if found and not self.line else ""


def steps_in(text):
    """Return the steps of all hints and fixes, and of other sentences that end with a command."""
    sentences, margin = [], None
    for line in text.splitlines():
        indent = len(line) - len(line.lstrip())
        if label := _LABEL.match(line):
            margin = label.end()
            sentences.append(line[margin:])
        elif margin is not None and indent > margin:  # a folded step
            sentences[-1] += f" {line.strip()}"
        elif indent == margin:
            sentences.append(line.strip())
        else:
            margin = None
            if re.search(r"(?:^ +|: )raftctl ", line):
                sentences.append(line.strip())
    return list(dict.fromkeys(_step(sentence, following) for sentence, following in pairwise([*sentences, ""])))


def _step(sentence, following):
    words, line = re.fullmatch(r"(.*?)(?:(?:^|: )raftctl (.*))?", sentence).groups("")
    return Step(words, line, is_blocked=following.startswith(NOT_YET))
