"""The TOML format of runbooks, and error messages for invalid files.

The whole file is checked before anything is done. An error names the step, its line and the valid
values.
docs/runbooks.md has an example and all keys.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Annotated, Any, Final, NamedTuple

import msgspec
from msgspec import Meta

from raftctl.advice import Advice, Command, Hint, see
from raftctl.cluster.node_hosts import parse_node
from raftctl.cluster.observation import Observation
from raftctl.config.durations import parse_duration
from raftctl.config.reading import decoded, parse_toml, read_bytes
from raftctl.errors import CtlError, usage
from raftctl.runbook.shell_syntax import doubts_about, split_template
from raftctl.text import are

BYTES_MAX: Final = 256 * 1024
GROUPS: Final = ("all", "voters", "learners", "followers", "leader")
BUILT_IN: Final = frozenset({"node", "cluster"})
"""The placeholders that are available without a parameter."""
_WHOLE_STEP: Final = ""
"""Stands in place of a key if a message is about a step as a whole."""
_STEP_HEADER: Final = re.compile(r"^[ \t]*\[\[\s*steps\s*\]\]", re.MULTILINE)
_NAME: Final = re.compile(r"[A-Za-z][A-Za-z0-9_-]{0,63}")

# The parts of msgspec's error messages, as in "Object missing required field `do` - at `$.steps[0]`".
_MISSING: Final = re.compile(r"missing required field `([\w-]+)`")
_UNKNOWN: Final = re.compile(r"unknown field `(.+)`")
_STEP_IN_MESSAGE: Final = re.compile(r"\$\.steps\[(\d+)\]")
_STEP_IN_PATH: Final = re.compile(r"\.steps\[(\d+)\]\.?")

_EXAMPLES: Final = {
    "name": 'put name = "…" before the first step',
    "steps": 'a step begins with [[steps]] and a line such as do = "snapshot"',
    "do": 'add a line such as do = "snapshot"',
}
"""The hint for each missing key."""


class ActionKeys(NamedTuple):
    """The keys of an action. Every step may also have `name` and `time-limit`."""

    required: frozenset[str] = frozenset()
    optional: frozenset[str] = frozenset()


ACTIONS: Final[Mapping[str, ActionKeys]] = {
    "heartbeat": ActionKeys(),
    "snapshot": ActionKeys(frozenset({"nodes"})),
    "purge-log": ActionKeys(frozenset({"nodes", "upto"})),
    "elect": ActionKeys(frozenset({"nodes"})),
    "transfer-leader": ActionKeys(frozenset({"nodes"})),
    "drain": ActionKeys(frozenset({"nodes"})),
    "undrain": ActionKeys(frozenset({"nodes"})),
    "restart": ActionKeys(frozenset({"nodes"}), optional=frozenset({"driver"})),
    "wait": ActionKeys(frozenset({"until"})),
    "command": ActionKeys(frozenset({"run"}), optional=frozenset({"nodes", "undo"})),
    "manual": ActionKeys(frozenset({"say", "until"}), optional=frozenset({"nodes"})),
}
UNTIL: Final = ("healthy", "leader", "up", "down")
"""The values of `until`.

`healthy` means that every member runs and follows. `leader` means that there is a leader. `up` and `down`
refer to the node of a manual step.
"""


class Parameter(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    about: str = ""
    default: str | None = None


class FileStep(msgspec.Struct, frozen=True, rename="kebab", forbid_unknown_fields=True, kw_only=True):
    """One `[[steps]]` table. `ACTIONS` lists the keys of each action."""

    do: str
    name: str = ""
    nodes: str | int | list[str | int] | None = None
    upto: str | int | None = None
    driver: str | None = None
    until: str | None = None
    run: str | None = None
    undo: str | None = None
    say: str | None = None
    time_limit: str | None = None

    @property
    def node_items(self) -> list[str | int]:
        """The value of `nodes` as a list, which is empty without that key."""
        if self.nodes is None:
            return []
        return self.nodes if isinstance(self.nodes, list) else [self.nodes]


class RunbookFile(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A whole file."""

    name: str
    about: str = ""
    parameters: dict[str, Parameter] = {}
    steps: Annotated[list[FileStep], Meta(min_length=1)]


def _invalid(where: str, problem: str, hint: Hint = "") -> CtlError:
    """Return the error for a mistake at a place in a runbook."""
    return CtlError("config", f"{where}: {problem}", hint=hint)


def read_text(path: Path) -> str:
    """Return the text of a runbook.

    Raises:
        CtlError: `not_found_here` if there is no such file; `config` if the file cannot be read.
    """
    hint = Advice("to list the runbooks", Command("runbook list"))
    try:
        data = read_bytes(path)
    except FileNotFoundError as error:
        raise CtlError("not_found_here", f"there is no file {path}", hint=hint) from error
    except OSError as error:
        raise CtlError("config", f"{path} cannot be read: {error.strerror}", hint=hint) from error
    if len(data) > BYTES_MAX:
        raise CtlError("config", f"{path} has {len(data)} bytes; the limit is {BYTES_MAX}")
    return decoded(data, str(path))


def digest_of(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()


def parse(text: str, file_name: str) -> RunbookFile:
    """Return the runbook in `text`.

    Raises:
        CtlError: `config` if the runbook is invalid. The message names the file, the step and its line.
    """
    document = parse_toml(text, file_name)
    _convert_numbers_to_text(document)
    try:
        file = msgspec.convert(document, RunbookFile)
    except msgspec.ValidationError as error:
        message = str(error)
        raise _invalid(file_name + _line_of(text, message), _in_file_terms(message), _hint(message)) from error
    if _NAME.fullmatch(file.name) is None:
        hint = "use letters, digits, - and _, and begin with a letter"
        raise _invalid(file_name, f"name = {file.name!r} is not valid", hint)
    for name in file.parameters:
        if _NAME.fullmatch(name) is None or name in BUILT_IN:
            raise _invalid(file_name, f"parameters.{name} is not a valid parameter name")
    for number, step in enumerate(file.steps, start=1):
        _check_step(step, {*file.parameters, *BUILT_IN}, partial(position_of, text, file_name, number))
    return file


def _convert_numbers_to_text(document: dict[str, Any]) -> None:
    """Replace numeric time limits and numeric defaults of parameters with strings."""
    steps = document.get("steps")
    parameters = document.get("parameters")
    if isinstance(steps, list):
        for step in steps:
            _number_to_text(step, "time-limit")
    if isinstance(parameters, dict):
        for parameter in parameters.values():
            _number_to_text(parameter, "default")


def _number_to_text(table: object, key: str) -> None:
    if not isinstance(table, dict):
        return
    value = table.get(key)
    if isinstance(value, int | float) and not isinstance(value, bool):
        table[key] = str(value)


def _header_lines(text: str) -> list[int]:
    """Return the line number of each step's header. Inline tables have no headers, so all steps then get line 1."""
    line_numbers = [text.count("\n", 0, match.start()) + 1 for match in _STEP_HEADER.finditer(text)]
    return line_numbers or [1]


def _header_line(text: str, step_number: int) -> int:
    """Return the line of a step's header. A step beyond the last header gets that header's line."""
    headers = _header_lines(text)
    return headers[min(step_number, len(headers)) - 1]


def _key_line(text: str, step_number: int, key: str) -> int:
    """Return the line that sets a key of a step, or else the line of the step's header."""
    header = _header_line(text, step_number)
    lines = text.split("\n")
    is_last_step = step_number >= len(_header_lines(text))
    end_of_step = len(lines) + 1 if is_last_step else _header_line(text, step_number + 1)
    for line_number in range(header, end_of_step):
        if _sets_key(lines[line_number - 1], key):
            return line_number
    return header


def position_of(text: str, file_name: str, number: int, key: str = _WHOLE_STEP) -> str:
    """Return the position of a step, or of one of the step's keys, such as `night.toml, line 9: step 2`.
    Steps count from 1.
    """
    line_number = _header_line(text, number) if key == _WHOLE_STEP else _key_line(text, number, key)
    return f"{file_name}, line {line_number}: step {number}"


def _sets_key(line: str, key: str) -> bool:
    """Return whether a line begins with `key =` or `"key" =`."""
    return re.match(rf"\s*\"?{key}\"?\s*=", line) is not None


def _line_of(text: str, message: str) -> str:
    """Return ", line N" for the place that an error message of msgspec names, or an empty string."""
    step = _STEP_IN_MESSAGE.search(message)
    if step is None:
        return ", line 1" if _MISSING.search(message) else ""
    number = int(step[1]) + 1
    return f", line {_header_line(text, number)}"


def _in_file_terms(message: str) -> str:
    """Return an error message of msgspec in the terms of the file format.

    Such a message ends with a path if the error is not at the top level, as in "… - at `$.steps[0].nodes`".
    """
    problem, _, path = message.partition(" - at `$")
    subject = _subject_of(path)
    if missing := _MISSING.search(problem):
        return f"{subject} has no {missing[1]}"
    if unknown := _UNKNOWN.search(problem):
        return f"{subject} has an unknown key: {unknown[1]}"
    if "length >= 1" in problem:
        return "the runbook has no steps"
    return f"{subject}: {problem[:1].lower()}{problem[1:]}"


def _subject_of(path: str) -> str:
    """Return a path of msgspec in words: `.steps[0].nodes` becomes "step 1, nodes"."""
    if step := _STEP_IN_PATH.match(path):
        table = f"step {int(step[1]) + 1}"
        rest = path[step.end() :]
    else:
        table = "the runbook"
        rest = path
    key = rest.strip(".`")
    return f"{table}, {key}" if key else table


def _hint(message: str) -> str:
    missing = _MISSING.search(message)
    if missing is not None:
        return _EXAMPLES.get(missing[1], "")
    return f"keys of a step: {', '.join(sorted(_step_keys()))}" if "unknown field" in message else ""


def _step_keys() -> set[str]:
    return {field.encode_name for field in msgspec.structs.fields(FileStep)}


def _check_step(step: FileStep, names: set[str], position: Callable[[str], str]) -> None:
    """Check one step.

    Args:
        names: The placeholders of the runbook. Only a step with `nodes` may use `node`.
        position: Returns the position of a key of this step, for messages.
    """
    if step.do not in ACTIONS:
        raise _invalid(position("do"), f"unknown action {step.do!r}", f"known actions: {', '.join(ACTIONS)}")
    _check_keys(step, position(_WHOLE_STEP))
    _check_until(step, position("until"))
    if step.time_limit is not None:
        parse_duration(step.time_limit, f"{position('time-limit')}: time-limit", code="config")
    placeholders = names if step.nodes is not None else names - {"node"}
    for key in ("nodes", "upto", "run", "undo", "say", "driver"):
        _check_template(getattr(step, key), placeholders, f"{position(key)}: {key}", is_command=key in {"run", "undo"})
    if step.upto is not None and "{" not in str(step.upto):  # without a placeholder, the value is already known
        upto_index(step, {}, position("upto"))  # raises if it is not valid
    for item in step.node_items:
        if isinstance(item, str) and item not in GROUPS and _is_plain_word(item):
            hint = f"valid values: {', '.join(GROUPS)}, or a list of ids or addresses"
            raise _invalid(position("nodes"), f"nodes = {item!r} is not valid", hint)


def _is_plain_word(text: str) -> bool:
    """Return whether text is no id, placeholder or address. Such a word is more likely a misspelled group than a host."""
    return not text.isdecimal() and not any(mark in text for mark in "{.:")


def _check_keys(step: FileStep, where: str) -> None:
    required, optional = ACTIONS[step.do]
    accepted = required | optional | {"time-limit"}
    keys_of_actions = _step_keys() - {"do", "name"}  # every step may have these two
    present = {key for key in keys_of_actions if getattr(step, key.replace("-", "_")) not in (None, "")}
    missing = sorted(required - present)
    surplus = sorted(present - accepted)
    if missing:
        raise _invalid(where, f"{step.do} needs {', '.join(missing)}")
    if surplus:
        allowed = ", ".join(sorted(accepted))
        raise _invalid(where, f"{step.do} does not accept {', '.join(surplus)}", f"it accepts: {allowed}")


def _check_until(step: FileStep, where: str) -> None:
    if step.until is not None and step.until not in UNTIL:
        raise _invalid(where, f"until = {step.until!r} is not valid", f"valid values: {', '.join(UNTIL)}")
    if step.do == "wait" and step.until in {"up", "down"}:
        problem = f'a wait step applies to the whole cluster, so until = "{step.until}" is not valid'
        raise _invalid(where, problem, "use until = healthy or leader")
    if step.nodes is None and step.until in {"up", "down"}:
        raise _invalid(where, f"until = {step.until!r} needs nodes", "for example: nodes = [3]")


def _check_template(value: Any, names: set[str], where: str, *, is_command: bool) -> None:
    items = value if isinstance(value, list) else [value]
    for text in items:
        if isinstance(text, str):
            split_template(text, names, "parameter", where, is_command=is_command)


def warnings_of(file: RunbookFile, text: str, file_name: str) -> Iterator[str]:
    """Yield a warning for each command that may expect a shell."""
    for number, step in enumerate(file.steps, 1):
        for key in ("run", "undo"):
            position = f"{position_of(text, file_name, number, key)}: {key}"
            yield from doubts_about(getattr(step, key) or "", {*file.parameters, *BUILT_IN}, position)


def values_of(file: RunbookFile, given: Sequence[str], file_name: str) -> dict[str, str]:
    """Return every parameter's value.

    Raises:
        CtlError: `usage` if a parameter is missing or unknown.
    """
    values = {name: entry.default for name, entry in file.parameters.items()}
    for text in given:
        name, equals, value = text.partition("=")
        if not equals or name not in values:
            known = ", ".join(values) or "none"
            raise usage(f"--set {text}: {file_name} has no such parameter", f"write NAME=VALUE; the parameters are: {known}")
        values[name] = value
    missing = [name for name, value in values.items() if value is None]
    if missing:
        abouts = "; ".join(f"{name}: {file.parameters[name].about or 'no description'}" for name in missing)
        raise usage(f"{file_name} needs --set {missing[0]}=…", abouts)
    return {name: value for name, value in values.items() if value is not None}


def upto_index(step: FileStep, values: Mapping[str, object], where: str) -> int:
    """Return the index of the log entry that `upto` names.

    Raises:
        CtlError: `config` if `upto` is not the index of a log entry.
    """
    text = str(step.upto).format_map(values).strip()
    if not text.isdecimal() or int(text) < 1:
        hint = Advice("write the index of the last entry to delete, as in upto = 1200", see("status"))
        raise _invalid(where, f"upto = {text!r} is not the index of a log entry", hint)
    return int(text)


def nodes_of(step: FileStep, values: Mapping[str, object], observed: Observation, where: str) -> list[int]:
    """Return the nodes of a step, the leader last.

    Raises:
        CtlError: `config` if a node is not a member.
    """
    membership = observed.membership
    members = {*membership.members}
    leader = observed.leader_id
    groups: dict[str, set[int]] = {
        "all": members,
        "voters": {*membership.voters},
        "learners": {*membership.learners},
        "followers": members - {leader},
        "leader": {leader} if leader is not None else set(),
    }
    nodes: set[int] = set()
    for item in step.node_items:
        text = item.format_map(values) if isinstance(item, str) else str(item)
        if text in groups:
            nodes |= groups[text]
        else:
            nodes.add(_member_named(text, observed, where))
    return sorted(nodes, key=lambda node: (node == leader, node))


def _member_named(text: str, observed: Observation, where: str) -> int:
    """Return the member with this id or address.

    Raises:
        CtlError: `config` if there is no such member.
    """
    members = {*observed.membership.members}
    with suppress(CtlError):
        node = parse_node(text, lambda: observed)
        if node in members:
            return node
    hint = f"{are('member', sorted(members))}; or use {', '.join(GROUPS)}"
    raise _invalid(where, f"{text!r} is not a member", hint)
