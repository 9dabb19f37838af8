"""BLAKE2b without a key in plain Python, for a Python that refuses its own. Source: RFC 7693."""

from __future__ import annotations

import struct
from typing import Final

_BLOCK: Final = struct.Struct("<16Q")
_WORD: Final = (1 << 64) - 1
_IV: Final = (
    *(0x6A09E667F3BCC908, 0xBB67AE8584CAA73B, 0x3C6EF372FE94F82B, 0xA54FF53A5F1D36F1),
    *(0x510E527FADE682D1, 0x9B05688C2B3E6C1F, 0x1F83D9ABFB41BD6B, 0x5BE0CD19137E2179),
)
_SIGMA: Final = (
    *("0123456789abcdef", "ea489fd61c02b753", "b8c052fdae367194", "7931dcbe265a40f8", "905724afe1bc683d"),
    *("2c6a0b834d75fe19", "c51fed4a0763928b", "db7ec13950f4862a", "6fe9b308c2d714a5", "a2847615fb9e3cd0"),
)
"""The order in which each round reads the words of a block, with one hexadecimal digit for each word."""
_COLUMNS: Final = ((0, 4, 8, 12), (1, 5, 9, 13), (2, 6, 10, 14), (3, 7, 11, 15))
_DIAGONALS: Final = ((0, 5, 10, 15), (1, 6, 11, 12), (2, 7, 8, 13), (3, 4, 9, 14))
_MIXES: Final = tuple(
    (*places, int(order[2 * step], 16), int(order[2 * step + 1], 16))
    for order in (*_SIGMA, *_SIGMA[:2])
    for step, places in enumerate((*_COLUMNS, *_DIAGONALS))
)
"""The calls of the function G in all twelve rounds: four positions in the work vector, and two in the block."""


def blake2b(data: bytes, digest_bytes: int) -> bytes:
    """Return the same as `hashlib.blake2b(data, digest_size=digest_bytes).digest()`."""
    state = [*_IV]
    state[0] ^= 0x01010000 | digest_bytes
    for start in range(0, len(data) or 1, _BLOCK.size):  # empty data is one block of padding
        end = min(start + _BLOCK.size, len(data))
        block = _BLOCK.unpack(bytes(data[start:end]).ljust(_BLOCK.size, b"\0"))
        state = _compressed(state, block, end, is_last=end == len(data))
    return struct.pack("<8Q", *state)[:digest_bytes]


def _compressed(state: list[int], block: tuple[int, ...], hashed_bytes: int, *, is_last: bool) -> list[int]:
    """Return the state after one more block. This is the function F, with G written out for speed."""
    work = [*state, *_IV]
    work[12] ^= hashed_bytes
    if is_last:
        work[14] ^= _WORD
    for at_a, at_b, at_c, at_d, first, second in _MIXES:
        b = work[at_b]
        a = (work[at_a] + b + block[first]) & _WORD
        d = work[at_d] ^ a
        d = (d >> 32 | d << 32) & _WORD
        c = (work[at_c] + d) & _WORD
        b ^= c
        b = (b >> 24 | b << 40) & _WORD
        a = (a + b + block[second]) & _WORD
        d ^= a
        d = (d >> 16 | d << 48) & _WORD
        c = (c + d) & _WORD
        b ^= c
        work[at_a], work[at_b], work[at_c], work[at_d] = a, (b >> 63 | b << 1) & _WORD, c, d
    return [word ^ work[at] ^ work[at + 8] for at, word in enumerate(state)]
