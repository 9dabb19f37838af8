"""Every Python example of the README, the manual and examples/ passes mypy."""

from __future__ import annotations

import ast
import builtins
import re
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
BLOCK = re.compile(r"^ *```py(?:thon)?\b[^\n]*\n(.*?)^ *```", re.DOTALL | re.MULTILINE)
CONTEXT = """
from collections.abc import Awaitable, Callable, Coroutine
from raft_engine import *
from raft_engine.service.handle import ServiceRaft
from raft_engine.sync import SyncRaft
from raft_engine.testing.replicated import check_upgrade
from classes_1 import Stock as Stock
from deploys_1 import SitedStock as SitedStock
from embedding_1 import Counter as Counter

class NewStock(Stock): ...

members: dict[int, str]
tls: dict[str, str]
endpoints: list[str]
shared: AsyncShared
raft: ServiceRaft
sync_raft: SyncRaft
serve: Callable[[ServiceRaft], Coroutine[None, None, None]]
sync_serve: Callable[[SyncRaft], None]
MyLog: Callable[..., LogStorage]
do_the_job: Callable[[int], None]
write_report: Callable[[int], Awaitable[None]]
send_mail: Callable[[object], Awaitable[None]]
"""
"""The names that an example may take from the text around it."""
RELAXED = """
[[tool.mypy.overrides]]
module = {modules}
implicit_reexport = true
disable_error_code = ["top-level-await", "syntax", "no-untyped-def", "no-untyped-call"]
"""
"""Examples may await outside a function, and need no annotations. The library keeps its own settings,
so that mypy uses its cache.
"""


def as_module(example: str, line: int) -> str:
    """Return an example with the line numbers of its page, and with an import of the names that it lacks."""
    aliases = {} if "await" in example else {"raft": "sync_raft as raft", "serve": "sync_serve as serve"}
    lacking = [aliases.get(name, name) for name in sorted(undefined_in(example))]
    head = f"from context import {', '.join(lacking)}" if lacking else ""
    return head + "\n" * line + example


def undefined_in(example: str) -> set[str]:
    words = set()
    defined = set(dir(builtins))
    for node in ast.walk(ast.parse(example)):
        match node:
            case ast.Name(name, ast.Load()):
                words.add(name)
            case ast.Name(name) | ast.arg(name) | ast.ClassDef(name) | ast.FunctionDef(name) | ast.AsyncFunctionDef(name):
                defined.add(name)
            case ast.alias(name, alias):
                defined.add(alias or name)
            case ast.ExceptHandler(name=str(name)):
                defined.add(name)
    return words - defined


@pytest.mark.slow
def test_every_example_passes_mypy(tmp_path: Path):
    (tmp_path / "context.py").write_text(CONTEXT)
    for page in [ROOT / "README.md", *ROOT.glob("docs/**/*.md"), *ROOT.glob("examples/**/*.md")]:
        text = page.read_text("utf-8")
        name = re.sub(r"\W", "_", str(page.relative_to(ROOT).with_suffix("")).removeprefix("docs/"))
        for number, block in enumerate(BLOCK.finditer(text), 1):
            module = as_module(textwrap.dedent(block[1]), text.count("\n", 0, block.start(1)))
            (tmp_path / f"{name}_{number}.py").write_text(module, "utf-8")
    programs = sorted(ROOT.glob("examples/**/*.py"))
    config = tmp_path / "mypy.toml"
    relaxed = ["counter", *(path.stem for path in tmp_path.glob("*.py"))]
    config.write_text((ROOT / "pyproject.toml").read_text("utf-8") + RELAXED.format(modules=relaxed), "utf-8")
    words = [sys.executable, "-m", "mypy", "--config-file", config, *tmp_path.glob("*.py"), *programs]
    done = subprocess.run(words, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
