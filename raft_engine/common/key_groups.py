"""Groups sorted keys by their next prefix, for `kv usage`.

The *group* of a key reaches up to its next `/` or `:`, as in `my-app/`. Without either, it reaches up to the next `-`, `_`,
`.` or digit, as in `session-`, or else it is the whole key.
"""

from __future__ import annotations

import re
from bisect import bisect_left
from collections.abc import Sequence
from typing import Final

import msgspec

_GROUP: Final = re.compile(rb"(?P<directory> . [^/:]* [/:] ) | [^-_.0-9]* (?P<word_end> . )?", re.VERBOSE | re.DOTALL)


class KeyGroup(msgspec.Struct, array_like=True, gc=False):
    """Adjacent keys of one group, and the size of those keys and their values."""

    prefix: bytes
    keys: int
    size_bytes: int


def groups_of(prefix: bytes, keys: Sequence[bytes], sizes: Sequence[int]) -> list[KeyGroup]:
    """Return the groups below `prefix`, in the order of the keys.

    A group appears again if another interrupts it, as `a-b/` does between the keys `a-a` and `a-c`.

    Args:
        keys: Sorted keys that begin with `prefix`.
        sizes: The size of each key with its value.
    """
    # No other group lies inside a directory, and only a directory lies inside a word. So most keys need no look.
    may_have_directories = _separators(b"".join(keys)) > len(keys) * _separators(prefix)
    uninterrupted = "directory" if may_have_directories else "word_end"
    groups: list[KeyGroup] = []
    position = 0
    while position < len(keys):
        key = keys[position]
        found = _GROUP.match(key, len(prefix))
        assert found is not None, "the pattern matches any text"
        name = key[: found.end()]
        if found.lastgroup == uninterrupted:
            end = bisect_left(keys, name[:-1] + bytes([name[-1] + 1]), position + 1)
            groups.append(KeyGroup(name, end - position, sum(sizes[position:end])))
            position = end
            continue
        if groups and (last := groups[-1]).prefix == name:
            last.keys += 1
            last.size_bytes += sizes[position]
        else:
            groups.append(KeyGroup(name, 1, sizes[position]))
        position += 1
    return groups


def _separators(text: bytes) -> int:
    return text.count(b"/") + text.count(b":")
