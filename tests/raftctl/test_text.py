"""Numbers and verbs agree in everything that raftctl says."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

import raftctl
from raftctl.text import are, by_count, node_list


@pytest.mark.parametrize(
    ("nodes", "expected"),
    [
        ([], "no node answers"),
        ([2], "node 2 answers"),
        ([2, 3], "nodes 2 and 3 answer"),
        ((1, 2, 3), "nodes 1, 2 and 3 answer"),
    ],
)
def test_a_verb_agrees_with_the_nodes_before_it(nodes, expected):
    assert node_list(nodes, "answers", "answer") == expected
    assert node_list(iter(nodes)) == expected.rpartition(" ")[0]


def test_one_item_is_the_only_one():
    assert [are("voter", items) for items in ([], [1], [1, 2])] == [
        "there is no voter",
        "the only voter is 1",
        "voters are 1 and 2",
    ]
    assert [by_count(count, "is", "are") for count in (0, 1, 2)] == ["are", "is", "are"]


def test_no_message_puts_several_nodes_after_a_singular():
    """`node {listed(…)}` reads "node 2 and 3": node_list finds the right form."""
    sources = Path(raftctl.__file__).parent.rglob("*.py")
    wrong = [str(path) for path in sources if re.search(r"node \{(listed|', '\.join)\(", path.read_text("utf-8"))]
    assert wrong == []
