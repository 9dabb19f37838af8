"""The tables of `docs/configuration.md`: every setting of both programs, out of the declarations
that read them.
"""

from __future__ import annotations

import ast
import inspect
import textwrap
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import msgspec

from raft_engine.config import MOST, Config
from raft_engine.server.node_settings import SETTINGS
from raftctl.config.environment import VARIABLES
from raftctl.config.file import ConfigFile, ContextEntry, NodeEntry
from scripts.generated_blocks import filled, table

PAGE: Final = Path("docs/configuration.md")
_HEADS: Final = ("key", "default", "meaning")


def page() -> str:
    """Return the whole page."""
    node = [(f"`{name}`", _default(one.default), one.meaning) for name, one in SETTINGS.items()]
    raft = [(name, default, f"{meaning}{_most(name)}") for name, default, meaning in documented(Config)]
    return filled(
        PAGE,
        {
            "node": table(_HEADS, node),
            "raft": table(_HEADS, raft),
            "file": _without_defaults(ConfigFile),
            "context": _without_defaults(ContextEntry),
            "context-node": _without_defaults(NodeEntry),
            "environment": _environment(),
        },
    )


def _without_defaults(kind: type[msgspec.Struct]) -> str:
    """Return a table for keys of which few have a default, so that it needs no column for defaults."""
    notes = {'`""`': "", "": "", "required": " This key is required."}
    rows = [
        (name, meaning + notes.get(default, f" The default is {default}.")) for name, default, meaning in documented(kind)
    ]
    return table(("key", "meaning"), rows)


def _environment() -> str:
    """Return the table of variables. Those that only stand for an option are listed in one sentence instead."""
    plain = [name for name, (_, meaning) in VARIABLES.items() if meaning == f"As `--{name.lower().replace('_', '-')}`."]
    rows = [(f"`RAFTCTL_{name}`", *row) for name, row in VARIABLES.items() if name not in plain]
    names = ", ".join(f"`RAFTCTL_{name}`" for name in plain)
    sentence = f"These variables set the [common option](cli.md#common-options) of the same name: {names}."
    return f"{table(('variable', *_HEADS[1:]), rows)}\n\n{sentence}"


def documented(kind: type[msgspec.Struct]) -> Iterator[tuple[str, str, str]]:
    """Yield name, default and docstring of each field, for a table. Raises: ValueError: one has no
    docstring.
    """
    (definition,) = ast.parse(textwrap.dedent(inspect.getsource(kind))).body
    assert isinstance(definition, ast.ClassDef)
    texts = {
        field.target.id: " ".join(text.value.value.split())
        for field, text in zip(definition.body, definition.body[1:], strict=False)
        if isinstance(field, ast.AnnAssign) and isinstance(field.target, ast.Name)
        if isinstance(text, ast.Expr) and isinstance(text.value, ast.Constant) and isinstance(text.value.value, str)
    }
    for field in msgspec.structs.fields(kind):
        if field.name not in texts:
            raise ValueError(f"{kind.__name__}.{field.name} has no docstring, which {PAGE} needs")
        has_value = field.default not in (None, msgspec.NODEFAULT)
        default = f"`{msgspec.json.encode(field.default).decode()}`" if has_value else ""
        yield f"`{field.encode_name}`", "required" if field.required else default, texts[field.name]


def _most(name: str) -> str:
    return f" At most {MOST[name.strip('`')][0]}." if name.strip("`") in MOST else ""


def _default(text: str) -> str:
    """Return a value as code, and words as they are."""
    return "required" if not text else text if " " in text else f"`{text}`"
