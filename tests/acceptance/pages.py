"""Types the commands of a page of the docs at the lived-in cluster, as a reader would.

Only addresses, paths and the ids that a page shows as examples are replaced. The commands run in a
shell, on a terminal, and their questions are answered.
"""

from __future__ import annotations

import os
import pty
import re
import select
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.acceptance.cluster import DEADLINE_S, ROOT, Ran
from tests.acceptance.lived_in import LivedIn

ADDRESS = re.compile(r"\b(?:10\.0\.0\.|n)(\d):(7101|9101)\b")


def sections(page: str) -> dict[str, str]:
    """Return the text below each heading of a page."""
    parts = re.split(r"^#{1,3} (.+)\n(?=\n)", (ROOT / "docs" / page).read_text("utf-8"), flags=re.MULTILINE)
    return dict(zip(parts[1::2], parts[2::2], strict=True))


def commands(text: str) -> list[str]:
    """Return the commands of the code blocks, in their order."""
    return re.findall(r"^ *\$ (.+?)(?: +# .*)?$", re.sub(r" *\\\n +", " ", text), re.MULTILINE)


class Reader:
    """Follows one section. `words`: what stands for the examples of the page."""

    def __init__(self, cluster: LivedIn, text: str) -> None:
        self.words: dict[str, object] = {}
        self.left = commands(text)
        self._cluster = cluster
        self._text = text
        self._last = ""

    def next(self, words: dict[str, object] | None = None, code: int | None = 0) -> Ran:
        """Type the next command of the code blocks."""
        self._last = self.left.pop(0)
        return self.again(words, code)

    def again(self, words: dict[str, object] | None = None, code: int | None = 0) -> Ran:
        """Type the last command again, or on the next machine."""
        return self.type(self._last, words, code)

    def inline(self, pattern: str, words: dict[str, object] | None = None, code: int | None = 0) -> Ran:
        """Type the first command of the running text that matches."""
        spans = re.findall(r"`([^`]+)`", re.sub(r"```.*?```", "", self._text, flags=re.DOTALL))
        return self.type(next(span.replace("\n", " ") for span in spans if re.search(pattern, span)), words, code)

    def type(self, command: str, words: dict[str, object] | None = None, code: int | None = 0) -> Ran:
        for example, real in {**self.words, **(words or {})}.items():
            command = command.replace(example, str(real))
        command = ADDRESS.sub(self._address, command)
        end = time.monotonic() + DEADLINE_S
        ran = at_a_terminal(self._cluster, command)
        while code == 0 and ran.is_refused_for_a_moment and time.monotonic() < end:
            ran = at_a_terminal(self._cluster, command)
        assert code in {None, ran.code}, f"not {code}:\n{ran.transcript()}"
        return ran

    def _address(self, found: re.Match[str]) -> str:
        node = self._cluster.machines[int(found[1])]
        return f"127.0.0.1:{node.raft_port if found[2] == '7101' else node.management_port}"


@contextmanager
def reading(cluster: LivedIn, page: str, heading: str) -> Iterator[Reader]:
    """Follow a section; each command of its code blocks must have been typed at the end."""
    reader = Reader(cluster, sections(page)[heading])
    yield reader
    assert reader.left == []


def at_a_terminal(cluster: LivedIn, command: str) -> Ran:
    """Run a line in a shell whose input and errors are a terminal, and agree to what it asks."""
    programs = "".join(
        f'{name}() {{ "{sys.executable}" -m {name.replace("-", "_")} "$@"; }}; ' for name in ("raftctl", "raft-engine")
    )
    near, far = pty.openpty()
    with tempfile.TemporaryFile("w+", errors="replace") as stdout, os.fdopen(near, "r+b", buffering=0) as terminal:
        process = subprocess.Popen(
            ["bash", "-o", "pipefail", "-c", programs + command],
            cwd=cluster.directory,
            env=cluster.environment(
                COLUMNS="200", TERM="dumb", PATH=f"{Path(cluster.directory, 'bin')}:{os.environ['PATH']}"
            ),
            stdin=far,
            stdout=stdout,
            stderr=far,
        )
        os.close(far)
        shown = b""
        with suppress(OSError):  # EIO: the last process has closed the terminal
            while select.select([terminal], [], [], 4 * DEADLINE_S)[0] and (more := terminal.read(1 << 16)):
                shown += more
                if shown.endswith((b"[y/N] ", b"to continue: ")):
                    terminal.write(b"y\n" if shown.endswith(b"] ") else f"{cluster.name}\n".encode())
            process.kill()
        code = process.wait()
        stdout.seek(0)
        ran = Ran(["(at a terminal)", command], code, stdout.read(), shown.decode(errors="replace").replace("\r\n", "\n"))
    cluster.ran.append(ran)
    return ran
