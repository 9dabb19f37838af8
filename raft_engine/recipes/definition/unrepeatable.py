"""Finds the clocks and the randomness that commands name, which would give each node another state.

A constant such as `STARTED = time.time()` counts if a command names it, because it differs between the nodes too. The scrub
remains the judge of all other sources of difference.
"""

from __future__ import annotations

import ast
import math
import random
from typing import Final

from raft_engine.recipes.definition.reach import Reach
from raft_engine.recipes.definition.sources import Node

_CLOCKS: Final = {
    *(
        f"time.{name}{unit}"
        for name in ("time", "monotonic", "perf_counter", "process_time", "thread_time", "clock_gettime")
        for unit in ("", "_ns")
    ),
    *(f"time.{name}" for name in ("asctime", "ctime", "gmtime", "localtime", "strftime")),
    *(f"datetime.{name}" for name in ("datetime.now", "datetime.utcnow", "datetime.today", "date.today")),
}
_RANDOMNESS: Final = {
    *(f"random.{name}" for name in (*random.__all__, "binomialvariate")),
    *(
        f"secrets.{name}"
        for name in ("SystemRandom", "choice", "randbelow", "randbits", "token_bytes", "token_hex", "token_urlsafe")
    ),
    *(f"uuid.uuid{version}" for version in (1, 4, 6, 7)),
    *("os.urandom", "os.getrandom"),
}
_ARGUMENTS_NEEDED: Final = {
    "random.Random": 1,
    "time.asctime": 1,
    "time.ctime": 1,
    "time.gmtime": 1,
    "time.localtime": 1,
    "time.strftime": 2,
}
"""These are repeatable if they get a seed or a time, as the last of so many arguments."""


def why_unrepeatable(commands: dict[str, Reach]) -> list[str]:
    """Return a sentence for each place at which one of these commands uses a clock or randomness."""
    places = {
        (node.source.file, node.lineno, name): command
        for command, reach in reversed(commands.items())
        for node, name in reach.outside
        if (name in _CLOCKS or name in _RANDOMNESS) and not _is_given_its_input(node, name)
    }
    return [
        f"{command} uses {name} at {file}:{line}; "
        + (
            "use self.now_ms instead"
            if name in _CLOCKS
            else "pass the value as an argument, or a seed for random.Random(seed)"
        )
        for (file, line, name), command in sorted(places.items())
    ]


def _is_given_its_input(node: Node, name: str) -> bool:
    use = node.parent
    if getattr(use, "func", None) is not node:  # a factory is called without arguments
        is_factory = getattr(use, "arg", None) == "default_factory" or "defaultdict" in ast.unparse(
            vars(use).get("func", node)
        )
        return name in _ARGUMENTS_NEEDED and not is_factory
    given = [one for one in (*use.args, *use.keywords) if ast.unparse(one) != "None"]
    return len(given) >= _ARGUMENTS_NEEDED.get(name, math.inf)
