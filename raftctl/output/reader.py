"""Ends an endless stream when nobody reads standard output any more, even if there is nothing to write.

Source: poll(2) (POLLERR for a pipe without a reader, POLLHUP for a socket without a peer).
"""

from __future__ import annotations

import contextlib
import os
import select
import stat
import sys
import threading
from collections.abc import Iterator
from typing import Final

from raftctl.errors import ExitCode

_OWN_END_WITHIN_MS: Final = 200
"""The time for a command that is ending anyway to keep its own exit code, as when Ctrl-C hits a whole pipeline."""


@contextlib.contextmanager
def ending_with_reader() -> Iterator[None]:
    """Exit with 0, as after a write to a closed pipe, if the reader leaves during the block.

    Like SIGPIPE, that exit runs no clean-up, and so works wherever the command waits. Use it only for commands that
    change nothing.
    """
    output = _piped_stdout()
    if output is None:
        yield
        return
    end_of_block, writing_end = os.pipe()
    thread = threading.Thread(target=_exit_without_reader, args=(output, end_of_block), daemon=True, name="reader")
    thread.start()
    try:
        yield
    finally:
        os.write(writing_end, b"\n")
        thread.join()
        os.close(writing_end)
        os.close(end_of_block)


def _piped_stdout() -> int | None:
    """Return the descriptor of standard output if it is a pipe, or a socket, which some shells use for pipelines."""
    try:
        output = sys.stdout.fileno()
        mode = os.fstat(output).st_mode
    except OSError, ValueError:
        return None
    return output if stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode) else None


def _exit_without_reader(output: int, end_of_block: int) -> None:
    poll = select.poll()
    poll.register(end_of_block, select.POLLIN)
    poll.register(output, select.POLLERR | select.POLLHUP)
    has_left = dict(poll.poll()).get(output, 0) & (select.POLLERR | select.POLLHUP)
    poll.unregister(output)
    if has_left and not poll.poll(_OWN_END_WITHIN_MS):
        os._exit(ExitCode.DONE)
