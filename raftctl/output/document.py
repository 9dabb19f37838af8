"""The JSON documents of `-o json`, for results and for errors.

Control characters that JSON allows are escaped as well, so that the output is safe on a terminal.
"""

from __future__ import annotations

import json
import re
import sys
import time
from collections.abc import Callable, Sequence
from typing import Any, Final

import msgspec

from raftctl.advice import Advice, Hint
from raftctl.errors import CtlError

SCHEMA: Final = "raftctl/v1"
_CONTROL_CHARACTERS: Final = r"[\x7f-\x9f\u200e\u200f\u2028-\u202e\u2066-\u2069\ufeff\ud800-\udfff]"


_ADVICE: Final = "\0advice"
"""The only key of the object that stands in for advice until `with_advice` replaces it. No real field has this name."""


def with_advice(data: object, aim: Callable[[Hint], Advice]) -> Any:
    """Return data as JSON values. A field `x` with advice becomes the text of the advice, and a further field
    `x_commands` gets the argument list of each command.

    The conversion has two passes, because msgspec's hook sees only a value, and cannot add a field beside it. The
    first pass puts a numbered mark in place of each advice. The second replaces the marks and adds the fields:

        data           {"fix": Command("doctor")}
        first pass     {"fix": {_ADVICE: 0}}
        second pass    {"fix": "raftctl doctor", "fix_commands": [["raftctl", "doctor"]]}

    Args:
        aim: Adds the options of the cluster.
    """
    all_advice: list[Advice] = []

    def marked(hint: Hint) -> object:
        """Keep the advice, and return its mark."""
        all_advice.append(aim(hint))
        return {_ADVICE: len(all_advice) - 1}

    plain = msgspec.to_builtins(data, str_keys=True, enc_hook=marked)
    return _filled(plain, all_advice) if all_advice else plain


def _filled(value: Any, all_advice: Sequence[Advice]) -> Any:
    """Return the value with text in place of each mark, and with `x_commands` beside each field `x` that has advice."""
    if isinstance(value, list | tuple):
        return [_filled(item, all_advice) for item in value]
    if not isinstance(value, dict):
        return value
    if _ADVICE in value:
        return str(all_advice[value[_ADVICE]])
    fields = {name: _filled(item, all_advice) for name, item in value.items()}
    for name, item in value.items():
        if advice := _advice_of_field(item, all_advice):
            fields[f"{name}_commands"] = [command.argv for one in advice for command in one.commands]
    return fields


def _advice_of_field(value: Any, all_advice: Sequence[Advice]) -> list[Advice]:
    """Return the advice of a mark, or of the marks in a list. The advice in a nested object belongs to its own fields."""
    if isinstance(value, list | tuple):
        return [one for item in value for one in _advice_of_field(item, all_advice)]
    if isinstance(value, dict) and _ADVICE in value:
        return [all_advice[value[_ADVICE]]]
    return []


def with_changed(plain: dict[str, Any]) -> dict[str, Any]:
    """Return the plan or result of a command that may change something, with the field `changed`.

    A command that has nothing to do sets the field itself, so a missing field means a change. A list is changed
    if one of its items is.
    """
    if "changed" in plain:
        changed = bool(plain["changed"])
    elif "items" in plain:
        changed = any(item.get("changed", True) for item in plain["items"])
    else:
        changed = True
    return plain | {"changed": changed}


def document(kind: str, context: str | None, plain: object, warnings: Sequence[str], observed_at: str) -> dict[str, Any]:
    """Return the document for stdout. `plain` is the result of `with_advice`."""
    return {
        "schema": SCHEMA,
        "kind": kind,
        "context": context,
        "observed_at": observed_at,
        "data": plain,
        "warnings": list(warnings),
    }


def error_document(error: CtlError, message: str, hint: Advice, context: str | None) -> dict[str, Any]:
    """Return the document for stderr when a command fails with `-o json`."""
    leader = None if error.leader is None else {"id": error.leader[0], "management": error.leader[1]}
    return {
        "schema": SCHEMA,
        "kind": "error",
        "context": context,
        "observed_at": now(),
        "exit_code": int(error.exit_code),
        "code": error.code,
        "message": message,
        "rule_ids": list(error.rule_ids),
        "hint": str(hint) or None,
        "hint_commands": [command.argv for command in hint.commands],
        "leader": leader,
        "measured": msgspec.to_builtins(error.measured, str_keys=True, enc_hook=str),
    }


def as_text(value: object, *, indent: int | None = 2) -> str:
    """Return valid JSON. The text is ASCII unless the output is UTF-8. An infinite number becomes null."""
    return _escaped(_encoded(value, indent))


def as_lines(values: Sequence[object], opening: str, closing: str) -> str:
    """Return a line for each value, with the value's JSON between `opening` and `closing`."""
    if not values:
        return ""
    between = f"{closing}\n{opening}"
    return _escaped(f"{opening}{between.join([_encoded(value, None) for value in values])}{closing}\n")


def _encoded(value: object, indent: int | None) -> str:
    try:
        return msgspec.json.format(msgspec.json.encode(value), indent=indent or 0).decode()
    except UnicodeEncodeError, TypeError:  # msgspec refuses lone surrogates and subclasses of built-in types
        return json.dumps(_with_null_for_infinity(value), indent=indent, ensure_ascii=False)


def _escaped(text: str) -> str:
    """Return JSON with an escape for each character that the output cannot show safely."""
    if text.isascii():
        return text.replace("\x7f", "\\u007f")
    is_utf8 = all((stream.encoding or "").lower().replace("-", "") == "utf8" for stream in (sys.stdout, sys.stderr))
    return re.sub(_CONTROL_CHARACTERS if is_utf8 else r"[^\0-~]+", lambda match: json.dumps(match[0])[1:-1], text)


def _with_null_for_infinity(value: object) -> object:
    """Return a value with None in place of each infinity and NaN, which JSON cannot hold."""
    return json.loads(json.dumps(value), parse_constant=lambda _name: None)


def now() -> str:
    """Return the time as RFC 3339, UTC."""
    millis = time.time_ns() // 1_000_000
    return f"{time.strftime('%Y-%m-%dT%H:%M:%S', time.gmtime(millis // 1000))}.{millis % 1000:03d}Z"
