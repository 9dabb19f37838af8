"""Takes the pictures of docs/images that show the programs: a terminal with a status and a rebuild, and the status page.

Run it from the top of the clone with `make pictures`. It starts the cluster of the demo, and removes it afterwards.
"""

from __future__ import annotations

import io
import os
import pty
import re
import shlex
import signal
import subprocess
import sys
from contextlib import suppress
from typing import Final

from rich.console import Console
from rich.terminal_theme import MONOKAI
from rich.text import Text

from scripts import demo
from tests.browser import chromium
from tests.screens import left_on_screen

IMAGES: Final = demo.ROOT / "docs" / "images"
COLUMNS: Final = 100
"""The longest line that is legible in the README. The terminal is twice as wide, so that raftctl folds no such line."""
QUESTION: Final = re.compile(rb"to continue:(\x1b\[\d*m)* \Z")


def main() -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    demo.take_down()
    try:
        demo.raftctl("dev up", *demo.port_option(), quiet=True)
        with demo.Writer({}) as writer:
            writer.more(100)
        demo.raftctl("purge-log --upto snapshot --snapshot --all --yes", quiet=True)
        demo.raftctl("transfer-leader --to 1 --yes", quiet=True)
        draw_terminal("status", "rejoin-node 3")
        photograph_status_page()
    finally:
        demo.take_down()


def on_a_terminal(line: str) -> str:
    """Run raftctl on a terminal, type the name of the cluster when asked, and return what the terminal shows."""
    near, far = pty.openpty()
    environment = demo.ENVIRONMENT | {"COLUMNS": str(2 * COLUMNS), "TERM": "dumb", "RAFTCTL_COLOR": "always"}
    shown = b""
    with subprocess.Popen([demo.RAFTCTL, *shlex.split(line)], env=environment, stdin=far, stdout=far, stderr=far) as process:
        os.close(far)
        with os.fdopen(near, "r+b", buffering=0) as terminal, suppress(OSError):  # EIO: raftctl has exited
            while more := terminal.read(1 << 16):
                shown += more
                if QUESTION.search(shown):
                    terminal.write(b"dev\n")
    if process.returncode:
        raise demo.DemoError(f"raftctl {line} exited with {process.returncode}:\n{shown.decode()}")
    return left_on_screen(shown.decode())


def draw_terminal(*lines: str) -> None:
    """Draw a session in which these commands are typed. The output has raftctl's own colours."""
    session: list[Text] = []
    for line in lines:
        session.append(Text.assemble(("$ ", "bold magenta"), (f"raftctl {line}", "bold cyan")))
        session += Text.from_ansi(on_a_terminal(line).strip()).split(allow_blank=True)
        session.append(Text())
    longest = max(session, key=len)
    if len(longest) > COLUMNS:
        raise demo.DemoError(f"this line has more than {COLUMNS} columns; shorten the message: {longest}")
    console = Console(record=True, width=len(longest), file=io.StringIO())
    console.print(*session[:-1], sep="\n")
    picture = console.export_svg(title="raftctl", theme=MONOKAI, unique_id="terminal")
    without_web_fonts = re.sub(r"\s*@font-face {.*?}", "", picture, flags=re.DOTALL)
    (IMAGES / "rejoin.svg").write_text(without_web_fonts, "utf-8")


def photograph_status_page() -> None:
    nodes = {node["node"]: node for node in demo.ask("dev status")["items"]}
    os.kill(nodes[demo.follower()]["pid"], signal.SIGKILL)
    with demo.Writer({}) as writer:
        writer.more(10)
    with chromium(demo.PLACE / "chromium") as browser:
        size = {"width": 1000, "height": 600, "deviceScaleFactor": 1.5, "mobile": False}
        browser.driver.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", size)
        browser.open(nodes[demo.present_leader()]["management"])
        browser.shows("2 of 3")
        size["height"] = browser.driver.execute_script("return document.documentElement.scrollHeight")
        browser.driver.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", size)
        browser.driver.save_screenshot(str(IMAGES / "status-page.png"))


if __name__ == "__main__":
    main()
