"""Does any code search, split or edit a message of our own?

Such code breaks without a sign when somebody rewords the message. Pass a field, a code or a type instead.
"""

from __future__ import annotations

import ast
import re
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
FIELDS = {"message", "summary", "detail", "hint", "fatal", "evidence", "what", "why", "failure"}
METHODS = re.compile(r"r?(split|partition|find|index)|replace|(starts|ends)with|remove(prefix|suffix)")
PATTERNS = {"search", "match", "fullmatch", "findall", "finditer", "sub"}
OF_OTHERS = {
    "raftctl/cluster/node_hints.py": "a node, whose `fatal` has the error and its remedy in one text",
    "raftctl/cli/program.py": "Typer",
    "raftctl/client/etcd/channel.py": "etcd and gRPC",
    "raftctl/client/etcd/etcd_client.py": "etcd",
    "raftctl/client/transport.py": "httpx",
    "raftctl/config/file.py": "msgspec",
    "raftctl/runbook/toml/format.py": "msgspec",
    "raft_engine/common/installer/settings.py": "check-config of any version, in which only temporary paths are replaced",
    "raft_engine/common/texts/text.py": "tomli",
    "raft_engine/testing/sim/failure.py": "any failed assertion in a simulation, which users write too",
    "raft_engine/testing/sim/node.py": "any failed start in a simulation, to judge those that name the state machine",
}
"""The files that search messages, and whose messages these are."""


def is_message(node, names):
    """Return whether an expression is a message, or is made from one."""
    match node:
        case ast.Attribute(attr=name):
            return name in FIELDS
        case ast.Name(id=name):
            return name in names
        case ast.Call(func=ast.Name(id="str"), args=[ast.Name(id=name)]):
            return name in {"error", "failure", "cause"}
        case ast.Call(func=ast.Name(id="str" | "printable"), args=[inner]) | ast.Call(func=ast.Attribute(inner, "lower")):
            return is_message(inner, names)
        case ast.BoolOp(values=values):
            return any(is_message(one, names) for one in values)
    return False


def searched(node):
    """Return the expressions that a node searches, splits or edits."""
    match node:
        case ast.Call(func=ast.Attribute(attr=name), args=arguments) if name in PATTERNS:
            return arguments
        case ast.Call(func=ast.Attribute(value, name)) if METHODS.fullmatch(name):
            return [value]
        case ast.Compare(ops=[ast.In() | ast.NotIn()], comparators=texts):
            return texts
    return []


def searches(source):
    found = set()
    for function in (one for one in ast.walk(ast.parse(source)) if isinstance(one, ast.FunctionDef | ast.AsyncFunctionDef)):
        nodes = list(ast.walk(function))
        names = {one.arg for one in function.args.args} & {"message", "detail", "hint", "fatal"}
        for node in nodes:
            if isinstance(node, ast.Assign) and is_message(node.value, names):
                names |= {one.id for one in node.targets if isinstance(one, ast.Name)}
        found |= {node.lineno for node in nodes if any(is_message(text, names) for text in searched(node))}
    return sorted(found)


def test_no_code_searches_a_message_of_our_own():
    paths = [path for package in ("raftctl", "raft_engine") for path in sorted((ROOT / package).rglob("*.py"))]
    names = [name for path in paths if (name := path.relative_to(ROOT).as_posix()) not in OF_OTHERS]
    assert {name: lines for name in names if (lines := searches((ROOT / name).read_text("utf-8")))} == {}


def test_only_the_output_says_that_nothing_was_changed():
    """An error passes `unchanged=True`, because an earlier request of the command may have changed something."""
    claim = re.compile(r'nothing was (changed|done)[^"\n]*"(?!")')
    found = {path.name for path in (ROOT / "raftctl").rglob("*.py") if claim.search(path.read_text("utf-8"))}
    assert found == {"exit_codes.py"}


@pytest.mark.parametrize(
    "body",
    [
        'return "expired" in str(error)',
        'return error.refusal.detail.partition(";")',
        'return re.sub("a", "b", error.message)',
        'why = printable(str(error)); return why.startswith("unknown host")',
        'return (error.detail or error.title).split("; ")',
    ],
)
def test_a_search_would_be_found(body):
    assert searches(f"def function(error):\n    {body}") == [2]
