"""Text in the forms in which editors save it."""

from __future__ import annotations

import codecs


def as_saved(text):
    """Return the bytes of a text in the ways that editors, Windows and PowerShell save it."""
    return {
        "mark": codecs.BOM_UTF8 + text.encode(),
        "utf-16": codecs.BOM_UTF16_LE + text.encode("utf-16-le"),
        "utf-16-be": codecs.BOM_UTF16_BE + text.encode("utf-16-be"),
        "utf-16-without-mark": text.encode("utf-16-le"),
        "crlf": text.replace("\n", "\r\n").encode(),
        "no-last-line-end": text.rstrip("\n").encode(),
    }
