"""What `raft-engine` tells the operator, on standard error."""

import sys


def say(sentence: str) -> None:
    print(f"raft-engine: {sentence}", file=sys.stderr)  # noqa: T201 (a program prints)
