"""The entry point of raftctl."""

from __future__ import annotations

import gc
import os
import signal
import sys

lazy from raftctl.cli import program  # only once Ctrl-C is deferred
lazy from raftctl.cli.init_process import continue_in_child


def main() -> None:
    """Run the command line. Ctrl-C is deferred while the program loads (see `raftctl.signals`)."""
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
    if os.getpid() == 1:
        continue_in_child()
    gc.set_threshold(100_000)  # the objects allocated at start-up stay alive, so an earlier collection frees nothing
    for unused in ("anyio", "trio"):  # httpcore imports them if it can, but only its asynchronous half uses them
        sys.modules.setdefault(unused, None)  # type: ignore[arg-type]

    program.main(sys.argv[1:])


if __name__ == "__main__":
    main()
