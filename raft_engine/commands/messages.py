"""What `raft-engine` tells the operator, on standard error."""

import sys

from raft_engine.common.texts.text import printable
from raft_engine.storage.backup_format import LeftOut


def say(sentence: str) -> None:
    print(f"raft-engine: {sentence}", file=sys.stderr)  # noqa: T201 (a program prints)


def say_left_out(left_out: LeftOut | None) -> None:
    """Name the damaged keys that a state lacks, if there are any."""
    if left_out is None:
        return
    for line in left_out.lines:
        say(f"warning: {printable(line)}")
