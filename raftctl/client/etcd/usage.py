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
from raftctl.cluster.etcd_vitals import PrefixUsage

_PREFIX: Final = re.compile(
    rb"""/registry/ (?: [^/]*\.[^/]*/ | services/ )? [^/]*/   # a resource, below its API group if it has one
       | /? [^/:_-]{0,64} [/:_-]                              # the first word
       | .                                                    # the first byte, where keys have no words
    """,
    re.VERBOSE | re.DOTALL,
)
_EVERY_KEY: Final = b"\0"
"""As the start of a range, this value is the first key. As the end of a range, it means that the range has no end."""
_PAGE_KEYS_MIN: Final = 8
_PAGE_KEYS_MAX: Final = 500
"""The page size that kubectl uses for its lists."""
_PAGE_BYTES: Final = 4 << 20
_ESTIMATING_S: Final = 2.0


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
    keys: Counter[bytes] = Counter()
    sizes: Counter[bytes] = Counter()
    estimated: set[bytes] = set()
    estimates_from = time.monotonic() + read_for_s
    start = _EVERY_KEY  # the first key that is not accounted for yet
    limit = _PAGE_KEYS_MIN
    rest: list[PrefixUsage] = []
    while True:
        reply = ask(range_request(start, end=_EVERY_KEY, limit=limit, serializable=True))
        page = range_of(reply)
        prefix = b""  # after the loop, the prefix of the page's last key
        for item in page.items:
            prefix = _prefix_of(item.key)
            start = item.key + b"\0"
            keys[prefix] += 1
            sizes[prefix] += len(item.key) + len(item.value)
        if not page.has_more or not prefix:
            break
        limit = _next_limit(limit, len(reply))
        if time.monotonic() >= estimates_from + _ESTIMATING_S:  # phase 3
            rest = [PrefixUsage("", _count(ask, start, _EVERY_KEY), None, exact=False)]
            break
        if time.monotonic() < estimates_from:  # phase 1
            continue

        # In phase 2, the unread keys of the prefix are taken to have the average size of those that were read.
        end = _after(prefix)
        unread = _count(ask, start, end)
        if not unread:
            continue
        sizes[prefix] += unread * sizes[prefix] // keys[prefix]
        keys[prefix] += unread
        estimated.add(prefix)
        if end == _EVERY_KEY:  # no key sorts after this prefix
            break
        start = end
        limit = _PAGE_KEYS_MIN
    by_size = [
        PrefixUsage(prefix.decode("utf-8", "backslashreplace"), keys[prefix], size, exact=prefix not in estimated)
        for prefix, size in sizes.most_common()
    ]
    return by_size + rest


def _count(ask: Callable[[bytes], bytes], start: bytes, end: bytes) -> int:
    """Return the number of keys from `start` to before `end`."""
    return range_of(ask(range_request(start, end=end, serializable=True, count_only=True))).count


def _next_limit(limit: int, reply_bytes: int) -> int:
    """Return the number of keys for the next page. It doubles, as long as a page of such values fits `_PAGE_BYTES`."""
    fitting = limit * _PAGE_BYTES // reply_bytes
    return max(_PAGE_KEYS_MIN, min(_PAGE_KEYS_MAX, 2 * limit, fitting))


def _prefix_of(key: bytes) -> bytes:
    found = _PREFIX.match(key)
    return found[0] if found is not None else key


def _after(prefix: bytes) -> bytes:
    """Return the first key that sorts after all keys with this prefix."""
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes([stem[-1] + 1]) if stem else _EVERY_KEY
