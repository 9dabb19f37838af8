"""Text in the forms in which editors save it."""

from __future__ import annotations

import codecs


def as_saved(text):
    """Return the bytes of a text in the ways that editors and Windows save it."""
    return {
        "mark": codecs.BOM_UTF8 + text.encode(),
        "crlf": text.replace("\n", "\r\n").encode(),
        "no-last-line-end": text.rstrip("\n").encode(),
    }
