"""Adds up the keys of one moment by prefix (`raft_engine/common/key_groups.py`)."""

from __future__ import annotations

import heapq
from collections.abc import Iterable, Iterator
from contextlib import suppress
from operator import attrgetter

from raft_engine.common.key_groups import KeyGroup, groups_of
from raftctl.actions.keys.key_listing import listed_together, size_of
from raftctl.actions.keys.key_requests import pages, within_rights
from raftctl.cluster.key_usage import KeyUsage, PrefixUsage
from raftctl.keys.listing import Row
from raftctl.session import Session
from raftctl.text import listed, printable

PREFIXES_MAX = 1000
"""How many of the largest prefixes are kept."""


class _SeveralMomentsError(Exception):
    """Writes may have come between the node's sums."""


def read_usage(session: Session, prefix: bytes, consistency: str) -> tuple[KeyUsage, int | None]:
    """Return the usage below a prefix, or below those parts of it that the credential may read, and its revision.

    Stale sums may have no revision.

    Raises:
        CtlError: The keys cannot be listed, or the credential may read no key with the prefix.
    """

    def read(prefixes: list[bytes]) -> tuple[KeyUsage, int | None]:
        if prefixes != [prefix]:
            names = listed([printable(one.decode("utf-8", "backslashreplace")) for one in prefixes])
            session.output.warn(f"the credential is limited, so only the keys below {names} are counted")
        with suppress(_SeveralMomentsError):
            return _summed_by_node(session, prefixes, consistency)
        with listed_together(session, prefixes, "sizes", consistency=consistency) as (listed_pages, revision):
            return _summed(group for page in listed_pages for group in _groups_in(page.rows, prefixes)), revision

    return within_rights(prefix, read)


def _summed_by_node(session: Session, prefixes: Iterable[bytes], consistency: str) -> tuple[KeyUsage, int | None]:
    revisions: set[int | None] = set()

    def read_groups() -> Iterator[KeyGroup]:
        for prefix in prefixes:
            for page in pages(session, prefix, "usage", consistency):
                revisions.add(page.applied if page.exact else None)
                if consistency != "stale" and (len(revisions) > 1 or None in revisions):
                    raise _SeveralMomentsError
                yield from page.usage

    found = _summed(read_groups())
    return found, revisions.pop() if len(revisions) == 1 else None


def _groups_in(rows: list[Row], prefixes: Iterable[bytes]) -> list[KeyGroup]:
    """Return the groups of a page, whose keys have one of the prefixes."""
    if not rows:
        return []
    return groups_of(next(filter(rows[0][0].startswith, prefixes)), [row[0] for row in rows], list(map(size_of, rows)))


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
