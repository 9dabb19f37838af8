"""The process ends with the command's exit code, whatever its abandoned requests are doing."""

from __future__ import annotations

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

PROGRAM = """
import atexit, ctypes, sys, threading
from raftctl.__main__ import main
from raftctl.client.transport import in_background

atexit.register(print, "the exit handler ran", end="")
if sys.argv.pop() == "abandoned":
    in_background(threading.Event().wait)

# Like OpenSSL's, this exit handler is one of the C library. It ends the process as a thread in a handshake would.
libc = ctypes.CDLL(None)
libc.__cxa_atexit(libc["raise"], ctypes.c_void_p(9), None)
main()
"""


def run(*arguments):
    return subprocess.run([sys.executable, "-c", PROGRAM, *arguments], capture_output=True, text=True, check=False)


@pytest.mark.parametrize(("command", "code"), [("version", 0), ("no-such-command", 2)])
def test_openssl_is_not_freed_under_an_abandoned_request(command, code):
    ended = run(command, "abandoned")
    assert ended.returncode == code
    assert ended.stdout.endswith("the exit handler ran")


def test_without_such_a_request_the_process_ends_in_the_usual_way():
    assert run("version", "alone").returncode == -9
