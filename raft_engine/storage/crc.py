"""The CRC-32 of two byte strings in a row, from their own CRCs, without reading them again.

A CRC is a polynomial modulo `_POLYNOMIAL`. The CRC of both strings is that of the first, multiplied by x
once for each bit of the second string, plus the CRC of the second. Addition is XOR.
Source: `crc32_combine` of zlib, which the module `zlib` of Python 3.11 lacks.
"""

from __future__ import annotations

import zlib
from functools import cache
from typing import Final

_SHORT_BYTES: Final = 32 * 1024
"""Data shorter than this is read again, which is quicker than combining the CRCs."""
_POLYNOMIAL: Final = 0xEDB88320
_ONE: Final = 0x80000000
"""The polynomial 1. Polynomials are reflected: the highest bit is x to the power of 0."""


def continued_crc(first: int, data: bytes, second: int) -> int:
    """Return `zlib.crc32(data, first)`; `second` is `zlib.crc32(data)`."""
    if len(data) < _SHORT_BYTES:
        return zlib.crc32(data, first)
    # Shifting by a + b bytes is shifting by a, and then by b. So a length of 0x018200 is applied as 0x8200 and
    # 0x010000, one base-256 digit at a time. Few such sizes exist, and the cache of `_shift` stays small.
    for place, digit in enumerate(len(data).to_bytes(4, "little")):
        if digit:
            first = _product(first, _shift(digit * 256**place))
    return first ^ second


@cache
def _shift(size: int) -> int:
    """Return the factor by which `size` more bytes change a CRC."""
    if size == 1:
        return _ONE >> 8  # x to the power of 8
    half = size // 2
    return _product(_shift(half), _shift(size - half))


def _product(left: int, right: int) -> int:
    """Return the product of two polynomials modulo `_POLYNOMIAL`.

    This is long multiplication. In turn n, the highest bit of `left` is its coefficient of x to the power of n,
    and `right` has been multiplied by that power.
    """
    product = 0
    while left:
        if left & _ONE:
            product ^= right
        left = (left << 1) & 0xFFFFFFFF
        # Multiply by x. A bit that drops out is x to the power of 32, whose remainder is `_POLYNOMIAL`.
        right = (right >> 1) ^ _POLYNOMIAL if right & 1 else right >> 1
    return product
