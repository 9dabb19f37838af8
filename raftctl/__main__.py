"""The entry point of raftctl."""

from __future__ import annotations

import gc
import os
import signal
import sys


def main() -> None:
    """Run the command line. Ctrl-C is deferred while the program loads (see `raftctl.signals`)."""
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
    if os.getpid() == 1:
        from raftctl.cli.init_process import continue_in_child  # noqa: PLC0415 (only a container needs it)

        continue_in_child()
    gc.set_threshold(100_000)  # the objects allocated at start-up stay alive, so an earlier collection frees nothing
    for unused in ("anyio", "trio"):  # httpcore imports them if it can, but only its asynchronous half uses them
        sys.modules.setdefault(unused, None)  # type: ignore[arg-type]
    from raftctl.cli import program  # noqa: PLC0415 (only once Ctrl-C is deferred)

    program.main(sys.argv[1:])


if __name__ == "__main__":
    main()
