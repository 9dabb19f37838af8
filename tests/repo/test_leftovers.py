"""What 0.10 keeps only to work beside 0.9.0. The next release deletes each item together with its row."""

from __future__ import annotations

import pytest

from tests.repo.tree import ROOT

# Each row has a file, the text in it that marks the leftover, and the reason.
LEFTOVERS = [
    (
        "raft_engine/transport/forwarding.py",
        "NO_SPACE_RESULT",
        "A leader of 0.9.0 answers a forwarded write with this result if its store is full.",
    ),
]


@pytest.mark.parametrize(("file", "text", "reason"), LEFTOVERS, ids=[f"{file}:{text}" for file, text, _ in LEFTOVERS])
def test_each_listed_leftover_is_still_there(file, text, reason):
    assert text in (ROOT / file).read_text("utf-8"), f"delete the row, unless 0.9.0 still needs it: {reason}"
