"""The text of JSON documents: raftctl/output/document.py."""

from __future__ import annotations

import pytest

from raftctl.output.document import as_text


@pytest.mark.parametrize("code", [0x7F, 0x9B, 0x202E, 0xDC80])
def test_control_characters_that_json_allows_are_escaped(code):
    assert f'[\n  "\\u{code:04x}"\n]' == as_text([chr(code)])
