"""Commands without a shell: a word that is quoted needs none, whatever is in it."""

from __future__ import annotations

import shlex

import pytest
from hypothesis import given, seed, settings
from hypothesis import strategies as st

from raftctl.errors import CtlError
from raftctl.runbook.shell_syntax import check_plain, doubts_about
from tests.properties import examples

WORDS = st.lists(
    st.text(st.characters(exclude_characters="{}", exclude_categories=["Cs"]), max_size=12), min_size=1, max_size=5
)


@pytest.mark.slow
@seed(1)
@settings(max_examples=examples(300), deadline=None, database=None)
@given(WORDS)
def test_what_is_quoted_is_taken_as_it_is(words):
    check_plain(shlex.join(words), "here")
    assert not list(doubts_about(shlex.join(words), {"node"}, "here"))


@pytest.mark.slow
@seed(1)
@settings(max_examples=examples(200), deadline=None, database=None)
@given(WORDS, st.sampled_from(["&&", "||", "| cat", "; cat", "> /x", ">>/x", "2>&1", "< /in"]), WORDS)
def test_an_operator_between_quoted_words_is_refused(before, operator, after):
    with pytest.raises(CtlError, match="needs a shell"):
        check_plain(f"{shlex.join(['x', *before])} {operator} {shlex.join(after)}", "here")


@pytest.mark.parametrize("command", ["ssh n3 systemctl stop a && systemctl stop b", "sudo /usr/bin/ssh n3 date > /tmp/x"])
def test_behind_ssh_operators_are_for_the_other_machine(command):
    check_plain(command, "here")


def test_an_operator_before_ssh_is_refused():
    with pytest.raises(CtlError, match="needs a shell"):
        check_plain("systemctl stop a && ssh n3 date", "here")


@pytest.mark.parametrize(
    "command",
    [
        "find old ( -name a -o -name b ) -exec gzip {{}} ;",
        "tr | ,",
        "notify #ops",
        "expr 3 > 2",
        "envsubst $UNIT",
        "kubectl get pods -o jsonpath={{.items}}",
        "systemctl stop\n  --no-block raft-engine",
    ],
)
def test_what_may_be_an_argument_gets_a_warning(raftctl, tmp_path, command):
    file = tmp_path / "tidy.toml"
    file.write_text(f"name = 'tidy'\n[[steps]]\ndo = 'command'\nrun = '''{command}'''\n")
    assert "line 4: step 1: run: " in raftctl(f"runbook validate {file} -o json").document["warnings"][0]
