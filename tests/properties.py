"""How many examples a property gets that names a number of its own."""

from __future__ import annotations

from hypothesis import settings


def examples(in_full: int) -> int:
    """Return `in_full`, reduced under `--tier` by the same factor as the default number."""
    return in_full * settings().max_examples // settings.get_profile("all").max_examples
