"""Commands without a shell: a word that is quoted needs none, whatever is in it."""

from __future__ import annotations

import shlex

import pytest
from hypothesis import given, seed, settings
from hypothesis import strategies as st

from raftctl.errors import CtlError
from raftctl.runbook.shell_syntax import check_plain
from tests.properties import examples

WORDS = st.lists(
    st.text(st.characters(exclude_characters="{}", exclude_categories=["Cs"]), max_size=12), min_size=1, max_size=5
)


@seed(1)
@settings(max_examples=examples(300), deadline=None, database=None)
@given(WORDS)
def test_what_is_quoted_is_taken_as_it_is(words):
    check_plain(shlex.join(words), {"node"}, "here")


@seed(1)
@settings(max_examples=examples(200), deadline=None, database=None)
@given(WORDS, st.sampled_from(["&&", "||", "|", ";", "&", ">", ">>", "2>&1", "< in", "$(date)", "#"]), WORDS)
def test_an_operator_between_quoted_words_is_refused(before, operator, after):
    with pytest.raises(CtlError, match="needs a shell"):
        check_plain(f"{shlex.join(['x', *before])} {operator} {shlex.join(after)}", {"node"}, "here")


@pytest.mark.parametrize("command", ["ssh n3 systemctl stop a && systemctl stop b", "sudo /usr/bin/ssh n3 date > /tmp/x"])
def test_behind_ssh_operators_are_for_the_other_machine(command):
    check_plain(command, {"node"}, "here")


def test_an_operator_before_ssh_is_refused():
    with pytest.raises(CtlError, match="needs a shell"):
        check_plain("systemctl stop a && ssh n3 date", {"node"}, "here")
