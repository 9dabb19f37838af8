"""The page for people at `/`: HTML, style and script in one reply, which need nothing from
elsewhere.

The page contains no data. Its script reads `/v1/cluster` and `/v1/events` with the visitor's token.
Source: W3C Content Security Policy 3.
"""

from __future__ import annotations

import base64
import hashlib
from functools import cache
from pathlib import Path
from typing import Final

from raft_engine.management.endpoint import Call, Routes
from raft_engine.management.protocol.access import Role
from raft_engine.management.protocol.request_response import Reply

_FILES: Final = Path(__file__).parent / "page_files"
_SCRIPTS: Final = ("words.js", "elements.js", "health.js", "own_node.js", "members.js", "events.js", "view.js", "page.js")
"""The parts of the script. They are joined in this order, and share one scope."""


@cache
def page() -> Reply:
    """Return the page, with a policy that lets the browser run this script only."""
    style = (_FILES / "page.css").read_text("utf-8")
    script = "\n".join(['"use strict";', *((_FILES / name).read_text("utf-8") for name in _SCRIPTS)])
    html = (_FILES / "page.html").read_text("utf-8").replace("{{style}}", style).replace("{{script}}", script)
    policy = (
        f"default-src 'none'; style-src '{_hash(style)}'; script-src '{_hash(script)}'; connect-src 'self'; img-src data:; "
        "base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
    )
    headers = ((b"content-security-policy", policy.encode()), (b"referrer-policy", b"no-referrer"))
    return Reply(200, html.encode(), b"text/html; charset=utf-8", headers)


def _hash(text: str) -> str:
    return "sha256-" + base64.b64encode(hashlib.sha256(text.encode()).digest()).decode()


routes: Final = Routes()


@routes.add("GET /", Role.OPEN, "A page that shows the cluster in a browser.", replies={200: "text/html"})
async def _show(_call: Call) -> Reply:
    return page()


PAGE: Final = routes.endpoints[0]
