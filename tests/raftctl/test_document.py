"""The text of JSON documents: raftctl/output/document.py."""

from __future__ import annotations

import json
import math

import pytest

from raftctl.output.document import as_text


@pytest.mark.parametrize("indent", [None, 2])
@pytest.mark.parametrize("value", [[], {}, [[{}], None], {1: True}, 1e-5, 1e16, 2**70, math.inf, 'ä€😀 "\\\n\x1b'])
def test_a_document_is_laid_out_as_by_the_standard_library(value, indent):
    assert json.dumps({"data": value}, indent=indent, ensure_ascii=False) == as_text({"data": value}, indent=indent)


@pytest.mark.parametrize("code", [0x7F, 0x9B, 0x202E, 0xDC80])
def test_control_characters_that_json_allows_are_escaped(code):
    assert f'[\n  "\\u{code:04x}"\n]' == as_text([chr(code)])
