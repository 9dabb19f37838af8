"""The exceptions that msgspec raises for malformed bytes.

Besides its own errors, msgspec lets two others through: `UnicodeDecodeError` (a `ValueError`) for
text that is not UTF-8, and `RecursionError` for nesting that is too deep.
"""

from __future__ import annotations

from typing import Final

import msgspec

UNREADABLE: Final = (msgspec.MsgspecError, ValueError, RecursionError)
