"""Gives each command a *fingerprint* of the source text that decides its effect."""

from __future__ import annotations

import ast
import functools
import hashlib
from typing import Any, Final

from raft_engine.recipes.definition.reach import Application, Reach, is_field_of_class
from raft_engine.recipes.definition.sources import Node

_IGNORED_FIELDS: Final = ("ctx", "kind", "type_comment", "type_params", "returns", "annotation", "simple")


def fingerprints_of(cls: type) -> dict[str, str]:
    """Return 12 hexadecimal digits for each of the application's commands, or an empty string if its source is missing."""
    return _examined(cls)[0]


def _examined(cls: Any) -> tuple[dict[str, str], str]:
    if "_raft_examined" not in vars(cls):
        application = Application(cls)
        reaches = {name: Reach(application, name) for name, one in cls._raft_commands.items() if not one.is_built_in}
        text = functools.cache(lambda piece: _hash(_canonical(piece, application)))
        fingerprints = {}
        for command, reach in reaches.items():
            lines = {
                f"{text(user)} {name} {''.join(map(text, pieces))}"
                for user, name, pieces in reach.links
                if any(map(text, pieces))
            }
            fingerprints[command] = "" if reach.lacks_source else _hash("\n".join(sorted(lines)))[:12]
        cls._raft_examined = fingerprints, ""
    examined: tuple[dict[str, str], str] = cls._raft_examined
    return examined


def _hash(text: str) -> str:
    return text and hashlib.sha256(text.encode()).hexdigest()


def _canonical(node: Node, application: Application) -> str:
    """Return a text that is the same for all spellings of a piece of code, under every version of Python."""
    inner = functools.partial(_canonical, application=application)
    match node:
        case list():
            return ",".join(filter(None, map(inner, node)))
        case ast.Expr(value=ast.Constant()) | ast.Pass() | ast.Import() | ast.ImportFrom():
            return ""
        case ast.Constant(value=str()) | ast.JoinedStr():  # the versions of Python split an f-string differently
            parts = getattr(node, "values", [node])
            texts = [
                str(one.value).encode("utf-8", "surrogatepass").hex() if type(one) is ast.Constant else inner(one)
                for one in parts
            ]
            return f"'{''.join(texts)}'"
        case ast.Constant():
            return ascii(node.value)
        case ast.Name() if any(node.id == cls.name for cls in application.nodes):
            return "Replicated"
        case ast.AnnAssign() if is_field_of_class(node, application):
            return f"Field({inner([node.target, node.annotation, node.value])})"
        case ast.AnnAssign():
            return inner(ast.Assign([node.target], node.value)) if node.value else ""
        case ast.AST():
            fields = [
                (name, inner(value))
                for name, value in ast.iter_fields(node)
                if name not in _IGNORED_FIELDS and value is not None
            ]
            return f"{type(node).__name__}({' '.join(f'{name}={text}' for name, text in sorted(fields) if text)})"
        case _:
            return ascii(node)
