"""The sorted keys of a store, always ready to be listed.

The keys are stored in buckets of at most 1,000 keys, with a list of the last key of each bucket. A
search takes two bisections, and an insertion moves at most one bucket. A frozen copy costs one
pointer per bucket, because a bucket in use by a copy is duplicated before it is changed. So neither
a list request nor a snapshot has to sort a million keys while other callers wait.
Source: the load-factor lists of the sortedcontainers package.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterator, Sequence
from typing import Final

BUCKET_KEYS_MAX: Final = 1000
_FILL: Final = BUCKET_KEYS_MAX // 2


class SortedKeys:
    """A sorted set of keys.

    Invariant: no bucket is empty; no key of bucket i is above `_uppers[i]`; and every key of the
    next bucket is above `_uppers[i]`.
    """

    def __init__(self, ascending: Sequence[bytes] = ()) -> None:
        self._buckets = [list(ascending[start : start + _FILL]) for start in range(0, len(ascending), _FILL)]
        self._uppers = [bucket[-1] for bucket in self._buckets]
        self._is_shared = [False] * len(self._buckets)

    def add(self, key: bytes) -> None:
        """Add a key that does not exist."""
        i = bisect_left(self._uppers, key)
        if i == len(self._uppers):
            if not self._buckets:
                self._buckets = [[key]]
                self._uppers = [key]
                self._is_shared = [False]
                return
            i -= 1  # the key is greater than all others, and goes into the last bucket
            self._uppers[i] = key
        bucket = self._own(i)
        insort(bucket, key)
        if len(bucket) > BUCKET_KEYS_MAX:
            self._buckets[i : i + 1] = [bucket[:_FILL], bucket[_FILL:]]
            self._uppers.insert(i, bucket[_FILL - 1])
            self._is_shared.insert(i, False)  # `_own` has cleared the flag of the other half

    def remove(self, key: bytes) -> None:
        """Remove an existing key."""
        i = bisect_left(self._uppers, key)
        bucket = self._own(i)
        position = bisect_left(bucket, key)
        assert bucket[position] == key
        del bucket[position]
        if not bucket:
            del self._buckets[i], self._uppers[i], self._is_shared[i]

    def _own(self, i: int) -> list[bytes]:
        """Return bucket `i`, duplicated if a frozen copy uses it."""
        if self._is_shared[i]:
            self._buckets[i] = self._buckets[i][:]
            self._is_shared[i] = False
        return self._buckets[i]

    def frozen(self) -> tuple[list[bytes], ...]:
        """Return the current buckets; later changes do not affect them."""
        self._is_shared = [True] * len(self._buckets)
        return tuple(self._buckets)

    def following(self, start: bytes, *, inclusive: bool) -> Iterator[bytes]:
        """Yield the keys from `start`. Do not change the set meanwhile."""
        i = bisect_left(self._uppers, start)
        if i == len(self._uppers):
            return
        bucket = self._buckets[i]
        yield from bucket[bisect_left(bucket, start) if inclusive else bisect_right(bucket, start) :]
        for bucket in self._buckets[i + 1 :]:
            yield from bucket
