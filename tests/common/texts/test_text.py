"""Text as people save it: raft_engine/common/texts/text.py."""

from __future__ import annotations

import codecs
import contextlib

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raft_engine.common.texts.text import UnreadableTextError, decode, parse_toml, read_text
from tests.properties import examples

WRITTEN = 'cluster = "müller"\nnode_id = 1\n'


@pytest.mark.parametrize(
    "data",
    [
        WRITTEN.encode(),
        codecs.BOM_UTF8 + WRITTEN.encode(),
        WRITTEN.replace("\n", "\r\n").encode(),
        WRITTEN.replace("\n", "\r").encode(),
    ],
    ids=["UTF-8", "a mark", "CRLF", "CR"],
)
def test_utf_8_is_read_as_editors_save_it(data):
    assert decode(data, "node.toml") == WRITTEN


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be", "utf-32"])
def test_a_wide_encoding_is_refused_with_the_remedy(encoding):
    with pytest.raises(UnreadableTextError, match=r"node\.toml, line 1") as caught:
        decode("node_id = 1\n".encode(encoding), "node.toml")
    assert caught.value.hint == "save the file as UTF-8"


def test_an_old_code_page_is_named_with_its_place():
    with pytest.raises(UnreadableTextError, match=r"node.toml, line 2, character 4: byte 0xfc is not UTF-8") as caught:
        decode("a = 1\n# m\u00fcller\n".encode("cp1252"), "node.toml")
    assert caught.value.hint == "save the file as UTF-8"


@pytest.mark.parametrize(
    ("line", "what"),
    [
        ("a = \u201cb\u201d", "typographic quotes in line 2: \u201c"),
        ("a\u00a0= 1", "a no-break space in line 2"),
        ("a = \u20131", "a dash for a hyphen in line 2"),
    ],
)
def test_what_a_word_processor_changed_is_named(line, what):
    with pytest.raises(UnreadableTextError, match=what):
        parse_toml(f"x = 1\n{line}\n", "node.toml")


def test_typographic_characters_in_values_and_comments_are_text():
    assert parse_toml('a = "\u201cb\u201d"  # \u2013\n', "x") == {"a": "\u201cb\u201d"}


def test_invalid_toml_is_reported_in_the_parsers_words():
    with pytest.raises(UnreadableTextError, match=r"x is not TOML: .*line 1"):
        parse_toml("a = \n", "x")
    with pytest.raises(UnreadableTextError, match="too deeply"):
        parse_toml("a = " + "[" * 100_000, "x")


@pytest.mark.slow
@settings(max_examples=examples(200))
@given(st.binary(max_size=200))
def test_any_bytes_are_read_or_refused_in_words(data):
    with contextlib.suppress(UnreadableTextError):
        assert "\r" not in decode(data, "file")


@pytest.mark.slow
@settings(max_examples=examples(200))
@given(
    st.text(alphabet=st.characters(codec="utf-8", exclude_characters="\r\0\ufeff"), max_size=50),
    st.sampled_from(["utf-8-sig", "utf-8"]),
)
def test_text_comes_back_as_it_was(text, encoding):
    assert decode(text.encode(encoding), "file") == text


def test_a_huge_file_is_refused_at_once(tmp_path):
    large = tmp_path / "node.toml"
    with large.open("wb") as file:
        file.truncate(10**11)  # takes no space
    with pytest.raises(UnreadableTextError, match="1024 KiB"):
        read_text(large)


def test_a_markdown_fence_is_named():
    with pytest.raises(UnreadableTextError, match=r"node\.toml has a Markdown fence in line 1") as error:
        parse_toml("```toml\na = 1\n```\n", "node.toml")
    assert error.value.hint == "remove the lines with ```"


def test_the_position_of_an_invalid_byte_counts_characters():
    data = "\ufeff\u010a = 1\n# größe".encode() + b"\xfc"
    with pytest.raises(UnreadableTextError, match="line 2, character 8:"):
        decode(data, "node.toml")
