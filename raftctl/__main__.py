"""The entry point: takes a command line, returns an exit code."""

from __future__ import annotations

import gc
import os
import sys

TYPE_CHECKING = False  # importing `typing` would delay the handling of Ctrl-C
if TYPE_CHECKING:
    from collections.abc import Sequence

    from raftctl.session import Invocation

_COMPLETE = "_RAFTCTL_COMPLETE"
"""Set by the completion script of the shell."""
_INTERRUPTED = 130
_OBJECTS_PER_COLLECTION = 20_000
"""A start allocates some 14,000 objects that stay, so collecting garbage earlier frees nothing."""


def main() -> None:
    """Entry point of the console script."""
    gc.set_threshold(_OBJECTS_PER_COLLECTION)
    try:
        from raftctl import signals

        signals.block_interrupts()
        from raftctl.output import streams

        streams.reopen_closed()
        code = _run_line(sys.argv[1:])
    except KeyboardInterrupt:  # before it could be deferred
        code = _interrupted_at_once()
    if code == _INTERRUPTED:
        from raftctl import signals

        signals.end_by_interrupt()
    gc.freeze()  # or the interpreter searches all objects for garbage as it exits
    sys.exit(code)


def run(arguments: Sequence[str]) -> int:
    """Return the exit code of one command line, in a process that continues afterwards."""
    from raftctl import signals

    with signals.restored():
        return _run_line(arguments)


def _run_line(arguments: Sequence[str]) -> int:
    """Run one command line. Once its outcome is known, signals are ignored."""
    instruction = os.environ.get(_COMPLETE)
    if instruction is not None and _completed(instruction):
        return 0
    from raftctl import signals

    signals.block_interrupts()
    from raftctl.output import streams

    with streams.guarded():
        from raftctl.session import Invocation

        current = Invocation()
        try:
            code = _run_reporting_errors(current, arguments, by_typer=instruction is not None)
        finally:
            current.session.close()
    return code


def _run_reporting_errors(current: Invocation, arguments: Sequence[str], *, by_typer: bool) -> int:
    from raftctl import signals
    from raftctl.errors import CtlError, ExitCode
    from raftctl.output.streams import OutputLostError

    try:
        code = _dispatch(current, arguments, by_typer=by_typer)
        signals.ignore_all()
        sys.stdout.flush()
    except CtlError as error:
        signals.ignore_all()
        current.session.output.error(error)
        return error.exit_code
    except KeyboardInterrupt:
        signals.ignore_all()
        current.session.output.error(current.session.changes.interrupted())
        return ExitCode.INTERRUPTED
    except OutputLostError as lost:
        signals.ignore_all()
        if lost.is_broken_pipe:  # the reader has seen enough, as with `| head`
            return current.session.exit_code
        failure = CtlError("output_lost", str(lost))
        current.session.output.error(failure)
        return failure.exit_code
    return code


def _dispatch(current: Invocation, arguments: Sequence[str], *, by_typer: bool) -> int:
    """Return the exit code. Raises: CtlError, KeyboardInterrupt, OutputLostError."""
    from raftctl.cli import fast_parser

    call = None if by_typer else fast_parser.read(arguments)
    if call is None:
        from raftctl.cli import fast_help

        page = None if by_typer else fast_help.page(arguments)
        if page is not None:
            sys.stdout.write(page)
            return current.session.exit_code
        from raftctl.cli import typer_parser

        return typer_parser.run(current, arguments)
    call.run(current)
    return current.session.exit_code


def _interrupted_at_once() -> int:
    from raftctl import signals

    signals.ignore_all()
    from raftctl.errors import ExitCode
    from raftctl.output import streams

    with streams.guarded():
        sys.stderr.write("error: interrupted\n")
    return ExitCode.INTERRUPTED


def _completed(instruction: str) -> bool:
    """Answer the Tab key. False: only Typer can."""
    from raftctl.cli import fast_completion

    text = fast_completion.answer(instruction, os.environ)
    if text is None:
        return False
    sys.stdout.write(text + "\n")
    return True


if __name__ == "__main__":
    main()
