"""The text of JSON documents: raftctl/output/document.py."""

from __future__ import annotations

import json
import re
from types import SimpleNamespace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftctl.output import document
from raftctl.output.document import as_lines, as_text
from tests.properties import examples

TEXTS = st.text(st.sampled_from('a"\\/\0\b\n\x1b\x7f\x9b\xe9\u2028\u202e\ufeff\udc80\U0001f600'), max_size=4)
VALUES = st.recursive(
    TEXTS | st.integers() | st.sampled_from([None, True, 0.001, 2.0]),
    lambda values: st.lists(values, max_size=3) | st.dictionaries(TEXTS, values, max_size=3),
    max_leaves=5,
)


@pytest.mark.parametrize("code", [0x7F, 0x9B, 0x202E, 0xDC80])
def test_control_characters_that_json_allows_are_escaped(code):
    assert f'[\n  "\\u{code:04x}"\n]' == as_text([chr(code)])


@pytest.mark.parametrize("encoding", ["utf-8", "latin-1"])
@settings(max_examples=examples(400))
@given(value=VALUES)
def test_the_text_is_that_of_the_standard_library(encoding, value):
    def wanted(indent):
        text = json.dumps(value, indent=indent, ensure_ascii=encoding != "utf-8")
        return re.sub("[\x7f\x9b\u2028\u202e\ufeff\udc80]", lambda match: f"\\u{ord(match[0]):04x}", text)

    stream = SimpleNamespace(encoding=encoding)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(document, "sys", SimpleNamespace(stdout=stream, stderr=stream))
        assert as_text(value) == wanted(2)
        assert as_lines([value, value], "<", ">") == f"<{wanted(None)}>\n" * 2
