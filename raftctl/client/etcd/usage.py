"""Counts the keys of etcd and their bytes by prefix, in pages.

For the table of prefixes, raftctl reads the values of one member for a second. With `-o wide` or
`--timeout`, or if the database is nearly full, it reads for half of the timeout. After that it estimates
the sizes, and marks them `about`.

Source: `RangeRequest` in etcd's rpc.proto; the layout of `/registry` in Kubernetes' API server.
"""

from __future__ import annotations

import re
import time
from collections import Counter
from collections.abc import Callable
from typing import Final

from raftctl.client.etcd.messages import range_of, range_request
from raftctl.cluster.key_usage import PrefixUsage
from raftctl.errors import CtlError

_PREFIX: Final = re.compile(
    rb"""/registry/ (?: [^/]*\.[^/]*/ | services/ )? [^/]*/   # a resource, below its API group if it has one
       | /? [^/:_-]{0,64} [/:_-]                              # the first word
       | .                                                    # the first byte, where keys have no words
    """,
    re.VERBOSE | re.DOTALL,
)
_FIRST_KEY: Final = b"\0"
_NO_END: Final = b"\0"
"""As the end of a range, etcd takes this value to mean that the range has no end."""
_FIRST_PAGE_KEYS: Final = 8
_PAGE_KEYS_MAX: Final = 40
"""etcd limits a page only by its keys. So many values of etcd's default maximum, 1.5 MiB, fit `REPLY_BYTES_MAX`."""
_PAGE_BYTES: Final = 4 << 20
_ESTIMATING_S: Final = 2.0


class _Tally:
    """The number of keys and their bytes for each prefix."""

    def __init__(self) -> None:
        self._keys: Counter[bytes] = Counter()
        self._sizes: Counter[bytes] = Counter()
        self._estimated: set[bytes] = set()

    def add_read(self, prefix: bytes, size_bytes: int) -> None:
        self._keys[prefix] += 1
        self._sizes[prefix] += size_bytes

    def add_unread(self, prefix: bytes, count: int) -> None:
        """Add keys that were only counted. They are taken to have the average size of the prefix's other keys."""
        self._sizes[prefix] += count * self._sizes[prefix] // self._keys[prefix]
        self._keys[prefix] += count
        self._estimated.add(prefix)

    def largest_first(self) -> list[PrefixUsage]:
        return [
            PrefixUsage(
                prefix.decode("utf-8", "backslashreplace"), self._keys[prefix], size, exact=prefix not in self._estimated
            )
            for prefix, size in self._sizes.most_common()
        ]


def usage_of(ask: Callable[[bytes], bytes], read_for_s: float) -> list[PrefixUsage]:
    """Return the prefixes, the largest first.

    The keys are read page by page, in three phases:

    1. For `read_for_s`, every value is read, so the sizes are exact.
    2. For `_ESTIMATING_S` more, the rest of each page's last prefix is only counted and then skipped. Its size is
       estimated from the keys that were read.
    3. Any keys that are left are counted together under the prefix "".

    Args:
        ask: Sends a range request, and returns the reply.
        read_for_s: How long all values may be read.

    Raises:
        CtlError: A request failed.
    """
    tally = _Tally()
    exact_until = time.monotonic() + read_for_s
    estimates_until = exact_until + _ESTIMATING_S
    start = _FIRST_KEY  # the first key that is not accounted for yet
    limit = _FIRST_PAGE_KEYS
    while True:
        reply = _page(ask, start, limit)
        page = range_of(reply)
        for item in page.items:
            tally.add_read(_prefix_of(item.key), len(item.key) + len(item.value))
        last_key = page.items[-1].key if page.items else b""
        if not page.has_more or not last_key:
            return tally.largest_first()
        start = last_key + b"\0"  # the smallest key after `last_key`
        limit = _next_limit(len(page.items), len(reply))

        if time.monotonic() >= estimates_until:  # phase 3
            rest = PrefixUsage("", _count(ask, start, _NO_END), None, exact=False)
            return [*tally.largest_first(), rest]
        if time.monotonic() < exact_until:  # phase 1
            continue

        # Phase 2: count the rest of the last prefix, and skip it.
        prefix = _prefix_of(last_key)
        if _is_parent_directory(prefix):
            continue
        end = _after(prefix)
        if unread := _count(ask, start, end):
            tally.add_unread(prefix, unread)
            if end == _NO_END:  # no key sorts after this prefix
                return tally.largest_first()
            start = end
            limit = _FIRST_PAGE_KEYS  # the values of the next prefix may be much larger


def _page(ask: Callable[[bytes], bytes], start: bytes, limit: int) -> bytes:
    """Return the reply with `limit` keys, or with one key if a raised --max-request-bytes makes that reply too large."""
    try:
        return ask(range_request(start, end=_NO_END, limit=limit, serializable=True))
    except CtlError as error:
        if limit == 1 or not error.measured.get("is_too_large"):
            raise
        return _page(ask, start, 1)


def _count(ask: Callable[[bytes], bytes], start: bytes, end: bytes) -> int:
    """Return the number of keys from `start` to before `end`."""
    return range_of(ask(range_request(start, end=end, serializable=True, count_only=True))).count


def _next_limit(limit: int, reply_bytes: int) -> int:
    """Return the number of keys for the next page. It doubles, as long as a page of such values fits `_PAGE_BYTES`."""
    fitting = limit * _PAGE_BYTES // reply_bytes
    return max(1, min(_PAGE_KEYS_MAX, 2 * limit, fitting))


def _prefix_of(key: bytes) -> bytes:
    found = _PREFIX.match(key)
    return found[0] if found is not None else key


def _is_parent_directory(prefix: bytes) -> bool:
    """Return whether the directories below a prefix are counted separately, as `/registry/pods/` is below `/registry/`."""
    return prefix.endswith(b"/") and _prefix_of(prefix + b"child/") != prefix


def _after(prefix: bytes) -> bytes:
    """Return the first key that sorts after all keys with this prefix: `ac` for `ab`."""
    stem = prefix.rstrip(b"\xff")  # the highest byte cannot be incremented
    return stem[:-1] + bytes([stem[-1] + 1]) if stem else _NO_END
