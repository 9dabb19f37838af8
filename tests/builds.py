"""Which tests are for the pure build alone."""

from __future__ import annotations

import pytest

import raft_engine
from tests.skips import does_not_apply

puts_a_bug_into_the_source = pytest.mark.skipif(
    raft_engine.is_compiled(),
    reason=does_not_apply("changes the text of modules, which is not what the compiled build runs"),
)
