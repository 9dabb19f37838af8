"""Does the simulator find bugs that are known to be there? Every one of them fits the code; the
quickest are hunted here.

All of them, with the number of seeds each takes: `make mutants`. The rules of the rejoin are hunted
in tests/core/test_rejoin_traces.py.
"""

from __future__ import annotations

import pytest

from tests.builds import puts_a_bug_into_the_source
from tests.simulation.mutants import MUTANTS, SCENARIOS, fits, hunt, known
from tests.simulation.seeds_needed import SIMULATED

QUICK = [
    "commits_old_terms_by_counting",
    "leader_counts_itself_before_its_flush",
    "stale_append_truncates",
    "accepts_before_entries_are_durable",
    "applies_before_entries_are_durable",
    "round_confirms_earlier_reads_only",
    "leader_ignores_later_terms",
    "sessions_of_two_processes_are_equal",
    "new_segment_without_directory_sync",
    "newer_state_is_sent_as_the_point",
]


def test_a_known_bug_has_a_name_of_its_own():
    assert len({mutant.name for mutant in MUTANTS}) == len(MUTANTS)


def test_every_known_bug_fits_the_code():
    assert [] == [f"{mutant.name}: {why}" for mutant in MUTANTS if (why := fits(mutant))]


def test_what_finds_a_known_bug_is_there():
    assert [] == [f"{mutant.name}: {mutant.by}" for mutant in MUTANTS if not is_there(mutant.by)]


def is_there(by: str) -> bool:
    kind, _, what = by.partition(" ")
    if kind == "scenario":
        return (SCENARIOS / f"{what}.txt").is_file()
    if kind == "test":
        path, _, name = what.partition("::")
        text = (SCENARIOS.parents[2] / path).read_text("utf-8")
        return not name or f"def {name}(" in text
    return kind in {*SIMULATED, "trace"}


@pytest.mark.slow
@pytest.mark.sampled(8)
@puts_a_bug_into_the_source
@pytest.mark.parametrize("name", QUICK)
def test_a_known_bug_is_found_within_the_stated_number_of_seeds(name):
    seeds, _seen = hunt(name, known(name).by)
    assert seeds > 0
