"""Gives each command a *fingerprint* of the source text that decides its effect.

**It covers** the command with its defaults and decorators, and all that it names, at any depth, in the application's own
modules. Those are all modules except the standard library, this library, and installed distributions other than the class's.

- Methods, properties and `ClassVar` constants of the class, also through `super()`.
- Functions, whole classes and constants. A constant is the text of the statements that assign or fill it, and never its value.
- The initial values in the class that are more than a literal, and the factories of a `defaultdict`.
- Of stored objects and arguments, the decorators, the special methods, the validators, and the members whose names the command
  uses. Their classes are found through annotations, or else in the methods that use the attribute. Subclasses are found in the
  module of their base, in the modules of the commands, and among what these modules import.

**It ignores** comments, docstrings, formatting, the order of definitions, the annotations of functions and variables, the
names of the class and its modules, and the version of Python. docs/deploys.md lists what it cannot see.

**A command without source**, as in a class from `exec` or `type()`, has the empty string as its fingerprint, and is not checked
for clocks and randomness.
"""

from __future__ import annotations

import ast
import contextlib
import functools
import hashlib
import importlib
import threading
from typing import Any, Final

from raft_engine.recipes.definition.reach import Application, Reach
from raft_engine.recipes.definition.sources import FUNCTIONS, Node, ancestors
from raft_engine.recipes.definition.unrepeatable import why_unrepeatable

_IGNORED_FIELDS: Final = ("ctx", "kind", "type_comment", "type_params", "returns", "annotation")
_lock: Final = threading.Lock()
"""Ensures that each module has one tree, because the walk compares nodes by their identity."""


def fingerprints_of(cls: type) -> dict[str, str]:
    """Return 12 hexadecimal digits for each of the application's commands, or an empty string if its source is missing."""
    return _examined(cls)[0]


def check_repeatable(cls: type) -> None:
    """Check that no command of a class names a clock or a source of randomness.

    Raises:
        TypeError: One does. The text names each place and its replacement.
    """
    if problems := _examined(cls)[1]:
        raise TypeError(f"{cls.__name__}: a command must have the same effect on every node, but " + ";\n".join(problems))


def _examined(cls: Any) -> tuple[dict[str, str], list[str]]:
    """Return the fingerprints of a class, and the reasons to refuse it."""
    if "_raft_examined" not in vars(cls):
        commands = sorted(name for name, command in cls._raft_commands.items() if not command.is_built_in)
        with _lock:
            application = Application(cls)
            digest = functools.cache(lambda piece: _hash(_canonical(piece, application)))
            fingerprints = {name: _fingerprint(Reach(application, name, is_strict=False), digest) for name in commands}
            running = {name: Reach(application, name, is_strict=True) for name in commands}
        # If a command were the first to import a module, a deploy might have replaced the file by then.
        # And a node could not read the objects of that module's classes from a snapshot.
        sources = {piece.source for reach in running.values() for piece in reach.pieces}
        sources.update(*(reach.named_sources for reach in running.values()))
        for module in sorted(name for source, name in application.modules.read_later.items() if source in sources):
            with contextlib.suppress(Exception):  # the command will raise that error
                importlib.import_module(module)
        cls._raft_examined = fingerprints, why_unrepeatable(running)
    return cls._raft_examined  # type: ignore[no-any-return]


def _fingerprint(reach: Reach, digest: Any) -> str:
    links = [(digest(user), name, "".join(map(digest, pieces))) for user, name, pieces in reach.links if pieces]
    return "" if reach.lacks_source else _hash("\n".join(sorted({" ".join(link) for link in links if link[-1]})))[:12]


def _hash(text: str) -> str:
    return text and hashlib.sha256(text.encode()).hexdigest()


def _canonical(piece: Node, application: Application) -> str:
    """Return a text that is the same for all spellings of a piece of code, under every version of Python."""
    todo = [piece] if piece and _has_effect(piece) else []
    texts = ["else " for node in (ancestors(piece) if todo and type(piece) is not str else ()) if _is_in_else(node)]
    while todo:  # a long chain of `elif` would be too deep for recursion
        if isinstance(item := todo.pop(), str):
            texts.append(item)
        else:
            todo += reversed(_parts_of(item, application))
    return "".join(texts)


def _is_in_else(node: Node) -> bool:
    return isinstance(node.parent, ast.stmt) and node in getattr(node.parent, "orelse", ())


def _has_effect(node: Node) -> bool:
    is_docstring = isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)
    is_declaration = isinstance(node, ast.AnnAssign) and not node.value and type(vars(node)["scope"]) is not ast.ClassDef
    return not (is_docstring or is_declaration or isinstance(node, ast.Pass | ast.Import | ast.ImportFrom))


def _parts_of(node: Node, application: Application) -> list[Node]:
    """Return the texts and the nodes of which the canonical text of a node consists."""
    match node:
        case ast.Constant(value=str()) | ast.JoinedStr():  # the versions of Python split an f-string differently
            parts: list[Node] = getattr(node, "values", [node])
            return [
                "'",
                *(
                    str(one.value).encode(errors="surrogatepass").hex() if type(one) is ast.Constant else one
                    for one in parts
                ),
                "'",
            ]
        case ast.Constant():
            return [f"{node.value:#x}" if type(node.value) is int else ascii(node.value)]
        case ast.Name() if any(node.id == cls.name for cls in application.nodes):
            return ["Replicated"]
        case ast.AnnAssign() if application.is_field(node):
            return ["Field(", node.target, node.annotation, node.value or "", ")"]
        case ast.AnnAssign():
            return [ast.Assign([node.target], node.value) if node.value else ""]
        case ast.AST():
            fields = {
                name: value if isinstance(value, list) else [value]
                for name, value in ast.iter_fields(node)
                if value is not None
            }
            if isinstance(node, ast.ClassDef):
                fields["body"] = sorted(node.body, key=lambda one: vars(one)["name"] if type(one) in FUNCTIONS else "")
            items = [
                (name, one) for name in sorted(fields.keys() - _IGNORED_FIELDS) for one in fields[name] if _has_effect(one)
            ]
            return [type(node).__name__, "(", *(part for name, one in items for part in (f" {name}=", one)), ")"]
        case _:
            return [ascii(node)]
