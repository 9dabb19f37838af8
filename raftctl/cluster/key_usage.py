"""The number and the size of keys by prefix, on either engine."""

from __future__ import annotations

import msgspec


class PrefixUsage(msgspec.Struct, frozen=True):
    """The current keys with one prefix.

    Attributes:
        size_bytes: The size of the keys and values, or None if no value was read.
        exact: Whether all values were read. Otherwise the size is estimated from the first values.
        prefix_base64: The bytes of a prefix of the bundled store that is not UTF-8.
    """

    prefix: str
    keys: int
    size_bytes: int | None
    exact: bool = True
    prefix_base64: bytes | msgspec.UnsetType = msgspec.UNSET


class KeyUsage(msgspec.Struct, frozen=True):
    """The totals of some keys of the bundled store, and their largest prefixes in descending order.

    Each of the `prefixes` counts all keys that begin with it, so it shows what a deletion of that prefix would cover.
    """

    prefixes: list[PrefixUsage]
    keys: int
    size_bytes: int

    @property
    def other(self) -> PrefixUsage:
        """The keys that none of the `prefixes` covers."""
        keys = self.keys - sum(one.keys for one in self.prefixes)
        return PrefixUsage("", keys, self.size_bytes - sum(one.size_bytes or 0 for one in self.prefixes))
