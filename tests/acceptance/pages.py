"""Types the commands of a page of the docs at the lived-in cluster, as a reader would.

Only addresses, paths and the ids that a page shows as examples are replaced. The commands run in a
shell, on a terminal, and their questions are answered. Each command is typed once, as in a script.
Where the page shows the output of a command, tests/samples.py compares it.
"""

from __future__ import annotations

import os
import pty
import re
import select
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path

from raftctl.local_cluster import Sandbox
from tests.acceptance.cluster import CALM, DEADLINE_S, STEADY, Cluster, Ran
from tests.acceptance.lived_in import LivedIn
from tests.samples import Comparison, commands, comparing, sections

__all__ = ["Reader", "calm", "commands", "prepare_calm_sandbox", "reading", "sections"]

ADDRESS = re.compile(r"\b(?:10\.0\.0\.|n)(\d):(7101|9101)\b")


def calm(settings: Path, timeouts: dict[str, int] = CALM) -> None:
    """Lengthen the election timeouts in a node.toml that raftctl wrote.

    With the defaults, a busy machine may hold an election between two commands of a page.
    """
    text = settings.read_text()
    if "[raft]" not in text:
        settings.write_text(f"{text}\n[raft]\n" + "".join(f"{name} = {value}\n" for name, value in timeouts.items()))


def prepare_calm_sandbox(tool: Cluster, base_port: int) -> None:
    """Write the files that `dev up` will find, so that leadership changes only when a command asks for it."""
    sandbox = Sandbox.create(Path(tool.environment()["RAFTCTL_DEV_DIR"]), 3, base_port)
    for settings in sandbox.directory.glob("*/node.toml"):
        calm(settings, STEADY)


class Reader:
    """Follows one section. `words`: what stands for the examples of the page."""

    def __init__(self, cluster: LivedIn, text: str, comparison: Comparison | None = None) -> None:
        self.words: dict[str, object] = {}
        self.comparison = comparison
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
        """Type a command. If the section shows its output, compare that too."""
        line, words = command, {**self.words, **(words or {})}
        for example, real in words.items():
            line = line.replace(example, str(real))
        line = ADDRESS.sub(self._address, line)
        ran, screen = at_a_terminal(self._cluster, line)
        assert code in {None, ran.code}, f"not {code}:\n{ran.transcript()}"
        if self.comparison is not None:
            stdout, stderr, screen = (self._as_on_the_page(text, words) for text in (ran.stdout, ran.stderr, screen))
            self.comparison.compare(command, stdout, stderr, screen=screen)
        return ran

    def _as_on_the_page(self, output: str, words: dict[str, object]) -> str:
        """Put the page's addresses and paths in place of the real ones."""
        for node in getattr(self._cluster, "machines", {}).values():
            for real, example in ((node.raft_port, 7101), (node.management_port, 9101)):
                output = re.sub(rf"127\.0\.0\.1:{real}\b", f"10.0.0.{node.node_id}:{example}", output)
        for example, real in words.items():
            if isinstance(real, Path) or re.fullmatch(r"[\d.]+\.", str(real)):
                output = output.replace(str(real), example)
        return output.replace(f"{self._cluster.directory}/", "")

    def _address(self, found: re.Match[str]) -> str:
        node = self._cluster.machines[int(found[1])]
        return f"127.0.0.1:{node.raft_port if found[2] == '7101' else node.management_port}"


@contextmanager
def reading(cluster: LivedIn, page: str, heading: str, *, samples: bool = True) -> Iterator[Reader]:
    """Follow a section. At the end, each of its commands must have been typed, and each sample compared.

    `samples=False` is for a test whose situation differs from the one that the page shows.
    """
    with comparing(page, heading) if samples else nullcontext() as comparison:
        reader = Reader(cluster, sections(page)[heading], comparison)
        yield reader
        assert reader.left == []


def at_a_terminal(cluster: LivedIn, command: str) -> tuple[Ran, str]:
    """Run a line in a shell whose input and errors are a terminal, and agree to what it asks.

    Also return the text of both streams, in about the order in which it appeared.
    """
    programs = "".join(
        f'{name}() {{ "{sys.executable}" -m {name.replace("-", "_")} "$@"; }}; ' for name in ("raftctl", "raft-engine")
    )
    near, far = pty.openpty()
    with tempfile.TemporaryFile() as stdout, os.fdopen(near, "r+b", buffering=0) as terminal:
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
        printed = shown = screen = b""
        with suppress(OSError):  # EIO: the last process has closed the terminal
            while select.select([terminal], [], [], 4 * DEADLINE_S)[0] and (more := terminal.read(1 << 16)):
                new = os.pread(stdout.fileno(), 1 << 24, len(printed))
                printed, shown, screen = printed + new, shown + more, screen + new + more
                if shown.endswith((b"[y/N] ", b"to continue: ")):
                    terminal.write(b"y\n" if shown.endswith(b"] ") else f"{cluster.name}\n".encode())
            process.kill()
        code = process.wait()
        stdout.seek(len(printed))
        rest = stdout.read()
    out, err, both = (one.decode(errors="replace").replace("\r\n", "\n") for one in (printed + rest, shown, screen + rest))
    ran = Ran(["(at a terminal)", command], code, out, err)
    cluster.ran.append(ran)
    return ran, both
