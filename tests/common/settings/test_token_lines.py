"""The lines of clients that are limited to prefixes: raft_engine/common/settings/token_lines.py."""

from __future__ import annotations

from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raft_engine.common.installer.credentials import credentials_in
from raft_engine.common.settings.token_lines import LIMITED_ROLES, PREFIX_BYTES_MAX, PREFIXES_MAX, TokenLine, parse_line

HASH = "sha256:" + "ab" * 32
PREFIXES = st.binary(min_size=1, max_size=PREFIX_BYTES_MAX).filter(lambda one: not one.startswith(b"r"))
LINES = st.builds(
    TokenLine,
    role=st.sampled_from(LIMITED_ROLES),
    name=st.text("abc019._@-", min_size=1),
    digest=st.just(b""),
    host=st.just("5f3a9c1e.client-shop.orders"),
    prefixes=st.lists(PREFIXES, min_size=1, max_size=PREFIXES_MAX).map(tuple),
)


def test_the_stored_form_of_a_limited_line():
    line = parse_line(f"monitor shop:prefix-rights:write:shop/,a:%2C%20%FF {HASH}  # a comment")
    assert line == TokenLine("write", "shop", b"\xab" * 32, prefixes=(b"shop/", b"a:, \xff"))


@given(LINES)
def test_any_prefixes_are_read_back_from_three_words_that_begin_with_monitor(line):
    text = str(line)
    assert (parse_line(text), text.split(maxsplit=1)[0], len(text.split()), text.isascii()) == (line, "monitor", 3, True)


@given(st.lists(st.sampled_from([*"a/,:%#é\udcff", "%2C", "%2c", "%61", "read:", "admin:", "raftctl/"])).map("".join))
def test_a_line_is_either_refused_or_limited_and_written_back_unchanged(rest):
    for role in ("", "write:"):
        text = f"monitor shop:prefix-rights:{role}{rest} {HASH}"
        with suppress(ValueError):
            line = parse_line(text)
            assert (str(line), line.role in LIMITED_ROLES, bool(line.prefixes)) == (text, True, True)


@pytest.mark.parametrize(
    "words",
    [
        "write shop:prefix-rights:write:hidden/",  # earlier versions would grant every key
        "monitor :prefix-rights:write:hidden/",
        "monitor shop:prefix-rights:operate:hidden/",
        "monitor shop:prefix-rights:write",
        "monitor shop:prefix-rights:write:hidden/,",
        "monitor shop:prefix-rights:write:hidden/,raft",
        "monitor shop:prefix-rights:write:raftctl/hidden",
        "monitor shop:prefix-rights:write:hidden%2f",
        "monitor shop:prefix-rights:write:" + "hidden".ljust(PREFIX_BYTES_MAX + 1, "x"),
        "monitor shop:prefix-rights:write:hidden" + ",x" * PREFIXES_MAX,
    ],
)
def test_an_invalid_limit_is_refused_without_a_quote(words):
    with pytest.raises(ValueError, match="prefix") as refusal:
        parse_line(f"{words} {HASH}")
    assert "hidden" not in str(refusal.value)


def test_a_monitor_with_colons_in_its_name_stays_a_monitor():
    assert parse_line(f"monitor shop:write:shop/ {HASH}") == TokenLine("monitor", "shop:write:shop/", b"\xab" * 32)


def test_the_installer_tells_the_limits_of_one_credential_apart():
    lines = ["write shop", "monitor shop:prefix-rights:write:a/", "monitor shop:prefix-rights:write:A/,b/"]
    name = "write credential abababab of shop"
    assert credentials_in("".join(f"{words} {HASH}\n" for words in lines)) == {name, f"{name} on a/", f"{name} on A/ and b/"}
