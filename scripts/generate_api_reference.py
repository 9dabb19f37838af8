"""Writes docs/api.md from the docstrings of the public interface, and checks their form.

It reads the source, because compiled modules have no docstrings.
"""

from __future__ import annotations

import ast
import re
import textwrap
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import Final

from scripts.generated_blocks import filled, table

PAGE: Final = Path("docs/api.md")
ROOT: Final = Path(__file__).resolve().parents[1]

PUBLIC: Final = {
    "raft_engine": "*",
    "raft_engine.sync": "*",
    "raft_engine.recipes": "LockInfo",
    "raft_engine.errors": "QuorumNotEnough InProgress EmptyMembership LearnerNotFound LearnerLagging VoteChanged "
    "LogNotFlushed TermMismatch LeaderMismatch LastLogIdMismatch MembershipLogIdMismatch NotInMembers RolledBack "
    "DirectoryLocked NoSuchDirectory WrongDirectory NewerFormat WouldLose",
    "raft_engine.storage.interface": "ChecksWrites MayTakeLong NeedsThread WorksBeside KnowsSizes SealsLater "
    "HoldsSnapshots HeldSnapshot DurableStateMachine",
    "raft_engine.storage.snapshot_format": "new_snapshot_id encode_snapshot read_chunks check_snapshot",
    "raft_engine.storage.files": "Files",
    "raft_engine.transport.interface": "TransportEvents",
    "raft_engine.transport.local": "LocalNetwork:cut,partition,heal LocalTransport:",
    "raft_engine.kv.commands": "encode_put encode_delete encode_operations Put Delete Check Condition Applied "
    "ConditionFailed BadCommand",
    "raft_engine.kv.memory_store": "MemoryStore:get,scan,key_count,data_bytes,close",
    "raft_engine.testing.storage_suite": "run_suite MachineMaker",
    "raft_engine.testing.replicated": "check_replicated check_upgrade in_memory Clock",
    "raft_engine.testing.crash_points": "explore",
    "raft_engine.testing.log_scripts": "log_subject script",
    "raft_engine.testing.snapshot_scripts": "snapshot_subject",
    "raft_engine.testing.simulator": "Simulation:run Faults:",
    "raft_engine.testing.sim_workload": "Workload",
    "raft_engine.testing.minimising": "Schedule",
    "raft_engine.testing.failure_report": "explain",
}
"""The public names of each module. `*` is all that it exports; `Class:a,b` shows only these methods."""

METHODS: Final = {"Shared": "counter,dict,set,queue,lock", "Replicated": "look,encode", "Awaited": ""}
"""The same limits for classes of a module with `*`."""

RETURNED: Final = {
    "raft_engine.service.handle": "ServiceRaft:client_write,read,session,run,management_app,is_closed,wait_admitted,"
    "wait_over,wait_closed,shutdown",
    "raft_engine.recipes.shared": "SharedCounter SharedDict SharedSet",
    "raft_engine.recipes.queues": "SharedQueue",
    "raft_engine.recipes.locks": "SharedLock",
    "raft_engine.api.trigger": "Trigger",
    "raft_engine.api.wait": "Wait",
    "raft_engine.api.leader_watch": "Progresses Progress LeadershipWatch",
    "raft_engine.api.backup": "Backup",
    "raft_engine.types.metrics": "ReplicationMetrics Alarm RuntimeFlags",
}
"""Classes whose objects applications receive, but do not import."""

NOT_CONSTRUCTED: Final = {
    "Raft",
    "SyncRaft",
    "PendingWrite",
    "Session",
    *re.findall(r"[A-Z]\w+", " ".join(RETURNED.values())),
}
"""Classes whose constructor is private."""

_SECTION: Final = re.compile(r"^(Args|Attributes|Returns|Yields|Raises):\n((?:    .*\n?)+)", re.MULTILINE)
_Function = ast.FunctionDef | ast.AsyncFunctionDef


@dataclass
class Item:
    """A public class, function, method, property or constant."""

    name: str
    node: ast.stmt
    docstring: str
    members: list[Item] = field(default_factory=list)
    fields: list[Item] = field(default_factory=list)

    @property
    def text(self) -> str:
        """The docstring without its sections."""
        return re.sub(r"\n{3,}", "\n\n", _SECTION.sub("", self.docstring)).strip()

    @property
    def sections(self) -> dict[str, str]:
        """The body of each section."""
        return {title: textwrap.dedent(body) for title, body in _SECTION.findall(self.docstring)}

    def entries(self, section: str) -> list[tuple[str, str]]:
        """Return the names and descriptions in a section."""
        lines = re.sub(r"\n +", " ", self.sections.get(section, "")).splitlines()
        return [(name.lstrip("*"), text) for name, _, text in (line.partition(": ") for line in lines)]

    @property
    def function(self) -> _Function | None:
        """What callers call: the function itself, or the public constructor of a class."""
        if isinstance(self.node, _Function):
            return None if "property" in map(ast.unparse, self.node.decorator_list) else self.node
        if not isinstance(self.node, ast.ClassDef) or self.name in NOT_CONSTRUCTED:
            return None
        if "Args" not in self.sections and any(re.search("Error|Exception|Fatal", ast.unparse(b)) for b in self.node.bases):
            return None  # an exception that applications only catch
        return next((node for node in self.node.body if isinstance(node, _Function) and node.name == "__init__"), None)


# -- reading the source ----------------------------------------------------------------------------


@cache
def _source(module: str) -> list[ast.stmt]:
    base = ROOT.joinpath(*module.split("."))
    paths = [path for path in (base / "__init__.pyi", base / "__init__.py", base.with_suffix(".py")) if path.exists()]
    return ast.parse(paths[0].read_text("utf-8")).body if paths else []


def _definitions(body: list[ast.stmt]) -> dict[str, Item]:
    """Return what a module or class defines. A constant's docstring is the string after it."""
    found = {}
    for node, following in zip(body, [*body[1:], None], strict=False):
        if isinstance(node, ast.ClassDef | _Function):
            if not any(ast.unparse(each).endswith(".setter") for each in node.decorator_list):
                found[node.name] = Item(node.name, node, ast.get_docstring(node) or "")
        elif isinstance(node, ast.Assign | ast.AnnAssign):
            name = ast.unparse(node.targets[0] if isinstance(node, ast.Assign) else node.target)
            found[name] = Item(name, node, ast.get_docstring(ast.Module([following] if following else [], [])) or "")
    return found


def _imports(module: str) -> dict[str, tuple[str, str]]:
    nodes = [node for node in _source(module) if isinstance(node, ast.ImportFrom)]
    return {alias.asname or alias.name: (node.module or "", alias.name) for node in nodes for alias in node.names}


def _find(module: str, name: str, shown: frozenset[str]) -> Item | None:
    """Return the definition of a name. A class includes the methods of bases that are not `shown`."""
    item = _definitions(_source(module)).get(name)
    if item is None:
        return _find(*_imports(module)[name], shown) if name in _imports(module) else None
    if isinstance(item.node, ast.ClassDef):
        own = [each for each in _definitions(item.node.body).values() if not each.name.startswith("_")]
        item.fields = [each for each in own if not isinstance(each.node, _Function | ast.ClassDef)]
        methods = {each.name: each for each in own if isinstance(each.node, _Function)}
        for base in (ast.unparse(base).partition("[")[0] for base in item.node.bases):
            if base not in shown and (inherited := _find(module, base, shown)):
                methods |= {each.name: each for each in inherited.members if each.name not in methods}
        item.members = list(methods.values())
    return item


def _exported(module: str) -> list[str]:
    declared = _definitions(_source(module)).get("__all__")
    return ast.literal_eval(declared.node.value) if declared else list(_imports(module))


def interface() -> Iterator[tuple[str, list[Item]]]:
    """Yield each heading of the page with its items."""
    listed = {module: _exported(module) if names == "*" else names.split() for module, names in (PUBLIC | RETURNED).items()}
    shown = frozenset(name.partition(":")[0] for names in listed.values() for name in names)
    returned = []
    for module, names in listed.items():
        items = []
        for name, is_limited, methods in (name.partition(":") for name in names):
            item = _find(module, name, shown)
            if item is None:
                continue
            if is_limited or name in METHODS:
                wanted = METHODS.get(name, methods).split(",")
                item.members = [member for member in item.members if member.name in wanted]
            items.append(item)
        if module in PUBLIC:
            yield f"`{module}`", items
        else:
            returned += items
    yield "Objects that the engine returns", returned


# -- the form of docstrings ------------------------------------------------------------------------


def _parameters(function: _Function) -> list[str]:
    given = function.args
    every = [*given.posonlyargs, *given.args, given.vararg, *given.kwonlyargs, given.kwarg]
    return [each.arg for each in every if each and each.arg not in {"self", "cls"}]


def faults(item: Item) -> Iterator[str]:
    """Yield what is wrong with the docstring of `item`, by the rules in CONTRIBUTING.md."""
    if not re.match(r"[A-Z][^\n]* ", item.docstring) or not item.text.partition("\n\n")[0].endswith((".", ":")):
        yield "it must begin with a sentence that says what it is"
    if re.search(r"\b(Args|Attributes|Returns|Yields|Raises):", item.text):
        yield "a section needs a line of its own, and an indented body"
    if any(not text for section in ("Args", "Attributes", "Raises") for _, text in item.entries(section)):
        yield "every line of a section has the form `name: Description.`"
    described = {name for name, _ in item.entries("Attributes")}
    if isinstance(item.node, ast.ClassDef):
        fields = [each.name for each in item.fields if isinstance(each.node, ast.AnnAssign) and not each.docstring]
        yield from (f"Attributes lacks {name}" for name in fields if name not in described)
    if function := item.function:
        yield from _call_faults(item, function)


def _call_faults(item: Item, function: _Function) -> Iterator[str]:
    parameters, described = _parameters(function), [name for name, _ in item.entries("Args")]
    is_named_in_text = len(parameters) == 1 and not described and f"`{parameters[0]}`" in item.text
    if described != parameters and not is_named_in_text:
        yield f"Args must list {', '.join(parameters) or 'nothing'}"
    if function.args.kwarg and not function.args.vararg:
        yield f"spell out **{function.args.kwarg.arg}"
    returns = function.returns is not None and ast.unparse(function.returns) not in {"None", "object"}
    if returns and not item.text.startswith(("Return", "Yield")) and not {"Returns", "Yields"} & set(item.sections):
        yield "it needs a Returns section"
    if any(isinstance(node, ast.Raise) and node.exc for node in ast.walk(function)) and "Raises" not in item.sections:
        yield "it needs a Raises section"


# -- the page --------------------------------------------------------------------------------------


def _signature(name: str, function: _Function) -> str:
    """Return the signature in one line, or with a line for each parameter if that is too long."""
    given = function.args
    positional = [*given.posonlyargs, *given.args]
    defaults = [None] * (len(positional) - len(given.defaults)) + given.defaults

    def written(parameter: ast.arg, default: ast.expr | None) -> str:
        return ast.unparse(parameter) + (f" = {ast.unparse(default)}" if default else "")

    parts = [written(*pair) for pair in zip(positional, defaults, strict=True) if pair[0].arg not in {"self", "cls"}]
    parts += [f"*{ast.unparse(given.vararg)}"] if given.vararg else ["*"] if given.kwonlyargs else []
    parts += map(written, given.kwonlyargs, given.kw_defaults)
    parts += [f"**{ast.unparse(given.kwarg)}"] if given.kwarg else []
    head = f"async {name}" if isinstance(function, ast.AsyncFunctionDef) else name
    tail = f" -> {ast.unparse(function.returns)}" if function.returns and function.name != "__init__" else ""
    line = f"{head}({', '.join(parts)}){tail}"
    return line if len(line) <= 96 else f"{head}(\n" + "".join(f"    {part},\n" for part in parts) + f"){tail}"


def _attributes(item: Item) -> Iterator[str]:
    described = dict(item.entries("Attributes"))
    rows = []
    for each in item.fields:
        meaning = described.pop(each.name, " ".join(each.docstring.split()))
        rows.append((f"`{ast.unparse(each.node)}`", meaning))
    rows += [(f"`{name}`", meaning) for name, meaning in described.items()]
    is_enum = isinstance(item.node, ast.ClassDef) and any("Enum" in ast.unparse(base) for base in item.node.bases)
    if any(meaning for _, meaning in rows):
        yield table(("attribute", "meaning"), [row for row in rows if row[1] or is_enum])
    elif is_enum:
        yield textwrap.fill(f"Members: {', '.join(f'`{each.name}`' for each in item.fields)}.", 100)


def _blocks(item: Item, owner: str = "") -> Iterator[str]:
    """Yield the paragraphs of one item and of its members."""
    yield f"#### `{owner}.{item.name}`" if owner else f"### `{item.name}`"
    if function := item.function:
        yield f"```text\n{_signature(item.name, function)}\n```"
    elif isinstance(item.node, _Function) and item.node.returns:
        yield f"Property of type `{ast.unparse(item.node.returns)}`."
    if isinstance(item.node, ast.ClassDef) and (bases := [ast.unparse(base) for base in item.node.bases]):
        yield f"Bases: {', '.join(f'`{base}`' for base in bases)}."
    yield item.text
    yield from _attributes(item)
    for title, body in item.sections.items():
        if title in {"Returns", "Yields"}:
            yield f"**{title}:** {body.strip()}"
        elif title != "Attributes":
            yield f"**{title}:**\n\n" + "\n".join(f"- `{name}`: {text}" for name, text in item.entries(title))
    for member in item.members:
        yield from _blocks(member, item.name)


def page() -> str:
    """Return the whole page."""
    index, blocks, seen = [], [], Counter[str]()
    for heading, items in interface():
        links = []
        for item in items:
            anchor = item.name.lower()
            links.append(f"[{item.name}](#{anchor}{f'-{seen[anchor]}' if seen[anchor] else ''})")  # as GitHub numbers them
            seen[anchor] += 1
        index.append((heading, ", ".join(links)))
        blocks += [f"## {heading}", *(block for item in items for block in _blocks(item))]
    return filled(PAGE, {"reference": "\n\n".join([table(("import from", "names"), index), *blocks])})
