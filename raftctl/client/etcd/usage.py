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

    All values are read for as long as `read_for_s`. After that each prefix is counted, and its size estimated
    from one page. Keys that the counting does not reach in 2 s are counted under the prefix "".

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
    first = _EVERY_KEY
    limit = _PAGE_KEYS_MIN

    def count(end: bytes) -> int:
        return range_of(ask(range_request(first, end=end, serializable=True, count_only=True))).count

    rest: list[PrefixUsage] = []
    while True:
        reply = ask(range_request(first, end=_EVERY_KEY, limit=limit, serializable=True))
        page = range_of(reply)
        prefix = b""
        for item in page.items:
            prefix = _prefix_of(item.key)
            first = item.key + b"\0"
            keys[prefix] += 1
            sizes[prefix] += len(item.key) + len(item.value)
        if not page.has_more or not prefix:
            break
        limit = max(_PAGE_KEYS_MIN, min(_PAGE_KEYS_MAX, 2 * limit, limit * _PAGE_BYTES // len(reply)))
        if time.monotonic() >= estimates_from + _ESTIMATING_S:
            rest = [PrefixUsage("", count(_EVERY_KEY), None, exact=False)]
            break
        end = _after(prefix)
        if time.monotonic() >= estimates_from and (unread := count(end)):
            sizes[prefix] += unread * sizes[prefix] // keys[prefix]
            keys[prefix] += unread
            estimated.add(prefix)
            if end == _EVERY_KEY:
                break
            first = end
            limit = _PAGE_KEYS_MIN
    return [
        PrefixUsage(prefix.decode("utf-8", "backslashreplace"), keys[prefix], size, exact=prefix not in estimated)
        for prefix, size in sizes.most_common()
    ] + rest


def _prefix_of(key: bytes) -> bytes:
    found = _PREFIX.match(key)
    return found[0] if found is not None else key


def _after(prefix: bytes) -> bytes:
    """Return the first key that sorts after all keys with this prefix."""
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes([stem[-1] + 1]) if stem else _EVERY_KEY
