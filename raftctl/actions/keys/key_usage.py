"""Adds up the pages in which nodes count their keys by prefix (`raft_engine/common/key_groups.py`)."""

from __future__ import annotations

import heapq
from collections.abc import Iterable, Iterator
from operator import attrgetter

from raft_engine.common.key_groups import KeyGroup
from raftctl.actions.keys.key_requests import allowed_prefixes, outermost, pages
from raftctl.cluster.key_usage import KeyUsage, PrefixUsage
from raftctl.errors import CtlError
from raftctl.session import Session
from raftctl.text import listed, printable

PREFIXES_MAX = 1000
"""How many of the largest prefixes are kept."""


def read_usage(session: Session, prefix: bytes = b"", consistency: str = "linearizable") -> KeyUsage:
    """Return the usage below a prefix, or below those parts of it that the credential may read.

    Raises:
        CtlError: A page could not be read within `--timeout`, or the credential may read no key with the prefix.
    """
    try:
        return _summed(_read_groups(session, [prefix], consistency))
    except CtlError as error:
        allowed = outermost(one for one in allowed_prefixes(error) if one.startswith(prefix))
        if not allowed:
            raise
    names = listed([printable(one.decode("utf-8", "backslashreplace")) for one in allowed])
    session.output.warn(f"the credential is limited, so only the keys below {names} are counted")
    return _summed(_read_groups(session, allowed, consistency))


def _read_groups(session: Session, prefixes: Iterable[bytes], consistency: str) -> Iterator[KeyGroup]:
    for prefix in prefixes:
        for page in pages(session, prefix, "usage", consistency):
            yield from page.usage


def _summed(groups: Iterable[KeyGroup]) -> KeyUsage:
    total = KeyGroup(b"", 0, 0)
    largest = heapq.nlargest(PREFIXES_MAX, _whole_prefixes(groups, total), key=attrgetter("size_bytes"))
    return KeyUsage([_as_usage(group) for group in largest], total.keys, total.size_bytes)


def _whole_prefixes(groups: Iterable[KeyGroup], total: KeyGroup) -> Iterator[KeyGroup]:
    """Yield each group that has all keys with its prefix, joined across pages. Add every group to `total`.

    The key `shop` beside `shop/a` is no such group. Its row would hide that the prefix `shop` covers both keys.
    Keys with one prefix are adjacent, so it is enough to look at the two neighbours of a group.
    """
    current = KeyGroup(b"", 0, 0)
    is_whole = False
    for group in groups:
        _add(total, group)
        if group.prefix == current.prefix:
            _add(current, group)
            continue
        if is_whole and not group.prefix.startswith(current.prefix):
            yield current
        is_whole = not current.prefix.startswith(group.prefix)
        current = group
    if is_whole:
        yield current


def _add(target: KeyGroup, group: KeyGroup) -> None:
    target.keys += group.keys
    target.size_bytes += group.size_bytes


def _as_usage(group: KeyGroup) -> PrefixUsage:
    text = group.prefix.decode("utf-8", "backslashreplace")
    if text.encode() == group.prefix:
        return PrefixUsage(text, group.keys, group.size_bytes)
    return PrefixUsage(text, group.keys, group.size_bytes, prefix_base64=group.prefix)
