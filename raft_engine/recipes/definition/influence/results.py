"""Lists the types that calls and operators of the standard library return if they succeed.

They may fail, so the attribute must not reach them. But it may be combined with their results.
"""

from __future__ import annotations

import hashlib
import inspect
import json
import math
import statistics
import zlib
from datetime import date, datetime, timedelta
from decimal import Decimal
from typing import Any, Final

from raft_engine.recipes.definition.influence.static_types import UNKNOWN, Row, Type, of, union


def _members(owner: Any, names: str, result: Type) -> dict[object, Type]:
    return {inspect.getattr_static(owner, name): result for name in names.split()}


def _text_methods(cls: type) -> dict[object, Type]:
    text = of(cls)
    return {
        **_members(cls, "lower upper title capitalize swapcase strip lstrip rstrip removeprefix removesuffix", text),
        **_members(cls, "center ljust rjust zfill expandtabs replace translate join", text),
        **_members(cls, "count find rfind index rindex", of(int)),
        **_members(cls, "startswith endswith isalnum isalpha isascii isdigit islower isspace istitle isupper", of(bool)),
        **_members(cls, "split rsplit splitlines", of(list, text)),
        **_members(cls, "partition rpartition", of(Row, text, text, text)),
    }


_HASH: Final = type(hashlib.sha256())
"""Stands for the hash objects of all listed algorithms."""
_RESULTS: Final[dict[object, Type]] = {
    **_text_methods(str),
    **_text_methods(bytes),
    **_members(str, "isdecimal isnumeric isidentifier isprintable", of(bool)),
    **_members(str, "encode", of(bytes)),
    **_members(bytes, "decode hex", of(str)),
    **_members(int, "bit_length bit_count from_bytes", of(int)),
    **_members(int, "to_bytes", of(bytes)),
    **_members(Decimal, "quantize normalize to_integral_value", of(Decimal)),
    **_members(date, "weekday isoweekday toordinal", of(int)),
    **_members(date, "isoformat strftime", of(str)),
    **_members(date, "fromisoformat", of(date)),
    **_members(datetime, "fromisoformat fromtimestamp", of(datetime)),
    **_members(datetime, "isoformat", of(str)),
    **_members(datetime, "date", of(date)),
    **_members(datetime, "timestamp", of(float)),
    **_members(timedelta, "total_seconds", of(float)),
    **_members(math, "isqrt comb perm factorial", of(int)),
    **_members(math, "sqrt cbrt pow exp exp2 expm1 log log2 log10 log1p fsum fmod copysign hypot dist", of(float)),
    **_members(math, "sin cos tan asin acos atan2 sinh cosh degrees radians erf", of(float)),
    **_members(hashlib, "md5 sha1 sha224 sha256 sha384 sha512 sha3_256 sha3_512 blake2b blake2s", of(_HASH)),
    **_members(_HASH, "hexdigest", of(str)),
    **_members(_HASH, "digest", of(bytes)),
    **_members(statistics, "fmean", of(float)),
    **dict.fromkeys((ord, zlib.crc32, zlib.adler32), of(int)),
    **dict.fromkeys((chr, bin, oct, hex, ascii, format, json.dumps), of(str)),
}


def of_function(function: object) -> Type | None:
    """Return the result of a function, or of a method as its class holds it. Return None if it is not listed."""
    return next((result for listed, result in _RESULTS.items() if listed is function), None)


def of_method(receiver: Type, name: str) -> Type:
    return union(of_function(inspect.getattr_static(case.cls, name, None)) or UNKNOWN for case in receiver) or UNKNOWN


_OPERATORS: Final[dict[tuple[type, str, type], Type]] = {
    (int, "**", int): of(int) | of(float),
    (timedelta, "/", timedelta): of(float),
    (timedelta, "//", timedelta): of(int),
    (int, "*", timedelta): of(timedelta),
    **{(timedelta, sign, int): of(timedelta) for sign in ("*", "/", "//")},
    **{(cls, "-", cls): of(timedelta) for cls in (date, datetime)},
    **{(cls, sign, timedelta): of(cls) for cls in (date, datetime) for sign in "+-"},
}


def of_operator(left: Type, sign: str, right: Type) -> Type:
    return union(_OPERATORS.get((one.cls, sign, other.cls), UNKNOWN) for one in left for other in right) or UNKNOWN
