"""What a node on a copied directory needs from the other voters before it takes part:
core/copy_confirmation.py, self_exclusion.py.
"""

from __future__ import annotations

import msgspec
import pytest

from raft_engine.common.copy_recovery import RECOVERS
from raft_engine.core.commands import SaveHardState
from raft_engine.core.copy_confirmation import judge, others_to_tell, voters_to_ask
from raft_engine.core.events import CopyConfirmed, Excluded
from raft_engine.types.bootstrap import Recollection
from raft_engine.types.hard_state import HardState, Recovery
from raft_engine.types.ids import Boot
from raft_engine.types.membership import StoredMembership
from raft_engine.types.outcomes import RefusalCode, TriggerOutcome
from tests.core.builder import Node, append, ask, at, elected, entry, leads, members, outcomes, peer, reports, vote
from tests.messages import mentions

ME, P, X = peer(1), peer(2), peer(3)
TRIO = members(1, 2, 3)
LATER = members(1, 2, 4)
STARTS = (Boot(7, "g"), Boot(6, "f"))


def recalled(term: int, last: tuple[int, int], node: int = 2, **changes) -> Recollection:
    return msgspec.structs.replace(Recollection(leads(term, node), at(*last), *stored(TRIO), Boot(7, "g")), **changes)


def stored(committed, newest=None, *, since=1):
    """Return the committed configuration, which entry `since` brought, and the newest one."""
    found = StoredMembership(at(0, since), committed)
    return found, found if newest is None else StoredMembership(at(1, since + 1), newest)


def knowing(*memberships, since=1):
    known = stored(*memberships, since=since)
    return {"committed_membership": known[0], "membership": known[1]}


def verdict(answers, *, was_running=True, hard=None, last=(1, 4), known=TRIO):
    return judge(ME, hard or HardState(vote(1, 2)), at(*last), stored(known), STARTS, answers, was_running=was_running)


def test_it_takes_over_the_latest_term_with_its_vote_used_up_and_recovers_up_to_the_latest_end():
    found = verdict({P: recalled(5, (3, 9)), X: recalled(5, (4, 7))})
    assert found.hard_state == HardState(vote(5, 1), Recovery(at(4, 7), RECOVERS))


def test_a_vote_that_the_copy_remembers_stays():
    mine = HardState(vote(5, 2))
    assert vote(5, 2) == verdict({P: recalled(5, (1, 4)), X: recalled(5, (1, 4))}, hard=mine).hard_state.vote


def test_a_copy_that_holds_everything_has_nothing_to_recover():
    assert verdict({P: recalled(1, (1, 4)), X: recalled(1, (1, 3))}).hard_state.recovery is None


@pytest.mark.parametrize(
    ("answers", "waits_for"),
    [
        ({P: recalled(1, (1, 4))}, "an answer from node 3"),
        ({}, "an answer from nodes 2, 3"),
        ({P: recalled(1, (1, 4)), X: recalled(1, (1, 4), copied="running")}, "node 3 (also on a copied directory)"),
        ({P: recalled(1, (1, 4)), X: recalled(1, (1, 4), copied="moved")}, "node 3 (also on a copied directory)"),
        ({P: recalled(2, (1, 4)), X: recalled(1, (1, 4))}, "the other voters to agree on a term"),
        ({P: recalled(1, (1, 4), known=Boot(6, "f")), X: recalled(1, (1, 4))}, "node 2 to connect to it at its address"),
        ({P: recalled(1, (1, 4)), X: recalled(1, (1, 4), known=None)}, "node 3 to connect to it at its address"),
        ({P: recalled(1, (1, 4), node=4), X: recalled(1, (1, 4))}, "node 4, which the others follow, to stop leading"),
        (
            {P: recalled(1, (1, 4), **knowing(TRIO, members(1, 2, 3, 4, 5))), X: recalled(1, (1, 4))},
            "an answer from nodes 4, 5",
        ),
    ],
    ids=[
        "one is silent",
        "all are",
        "one is a copy",
        "one was moved",
        "two terms",
        "one counts an earlier start",
        "one counts none",
        "a removed leader",
        "a later configuration",
    ],
)
def test_it_waits(answers, waits_for):
    found = verdict(answers)
    assert (None, waits_for) == (found.hard_state, found.waits_for)


def test_a_directory_that_was_moved_after_an_orderly_end_trusts_others_that_were_moved():
    answers = {P: recalled(2, (1, 4), copied="moved"), X: recalled(1, (1, 4), copied="moved")}
    assert verdict(answers, was_running=False).hard_state is not None
    assert verdict(answers | {X: recalled(1, (1, 4), copied="running")}, was_running=False).hard_state is None


def test_it_never_goes_on_when_a_later_start_is_known():
    found = verdict({P: recalled(1, (1, 4)), X: recalled(1, (1, 4), known=Boot(7, "another"))}, was_running=False)
    assert mentions(found.outdated, "node 3", "start 7")


def test_another_copy_that_has_not_taken_part_does_not_outdate_it():
    seen = recalled(1, (1, 4), known=Boot(7, "another copy"), took_part=Boot(6, "f"))
    found = verdict({P: recalled(1, (1, 4)), X: seen})
    assert ("", "node 3 to connect to it at its address") == (found.outdated, found.waits_for)
    assert verdict({P: recalled(1, (1, 4)), X: recalled(1, (1, 4), took_part=Boot(6, "another"))}).outdated


def test_learners_are_informed_which_start_takes_part():
    grown = msgspec.structs.replace(TRIO, learners={4: peer(4).incarnation, 1: "0" * 32})
    assert {peer(4)} == others_to_tell(ME, stored(TRIO, grown))


def test_a_node_that_takes_no_part_itself_cannot_say_that_a_copy_is_outdated():
    found = verdict({P: recalled(1, (1, 4)), X: recalled(1, (1, 4), known=Boot(7, "another"), copied="fenced")})
    assert ("", "node 3 (also on a copied directory)") == (found.outdated, found.waits_for)


def test_it_never_goes_on_when_another_incarnation_took_its_place():
    other = msgspec.structs.replace(TRIO, configs=({1: "f" * 32, 2: P.incarnation, 3: X.incarnation},))
    found = verdict({P: recalled(1, (1, 4), **knowing(other, since=2)), X: recalled(1, (1, 4))})
    assert mentions(found.outdated, "another incarnation", "node 1")


OLDER_ME = {1: "0" * 32, 2: P.incarnation, 3: X.incarnation}
REPLACED = msgspec.structs.replace(TRIO, configs=(OLDER_ME, *TRIO.configs))
LEARNS = msgspec.structs.replace(TRIO, configs=(OLDER_ME,), learners={1: ME.incarnation})


@pytest.mark.parametrize("under_way", [REPLACED, LEARNS], ids=["joint", "learner"])
def test_it_goes_on_while_it_replaces_an_earlier_incarnation_of_its_own(under_way):
    answers = {peer: recalled(1, (1, 4), **knowing(under_way, since=2)) for peer in (P, X)}
    found = verdict(answers, known=under_way)
    assert ("", "", True) == (found.outdated, found.waits_for, found.hard_state is not None)


def test_a_replacement_that_is_not_committed_does_not_end_it():
    other = msgspec.structs.replace(TRIO, configs=(OLDER_ME,))
    found = verdict({P: recalled(1, (1, 4), **knowing(TRIO, other)), X: recalled(1, (1, 4))})
    assert "" == found.outdated


def test_a_node_that_was_the_only_voter_asks_no_other_node():
    assert set() == voters_to_ask(ME, stored(members(1)), {})
    mine = HardState(vote(3, 1))
    assert mine == verdict({}, hard=mine, known=members(1)).hard_state


def test_a_voter_that_was_removed_or_replaced_since_is_not_waited_for():
    changed = knowing(LATER, since=3)
    answers = {P: recalled(5, (1, 4), **changed), peer(4): recalled(5, (1, 4), **changed)}
    assert {P, peer(4)} == voters_to_ask(ME, stored(TRIO), answers)
    assert verdict(answers).hard_state is not None


def test_the_term_of_a_removed_voter_that_still_answers_is_no_reason_to_wait():
    changed = knowing(LATER, since=3)
    answers = {
        P: recalled(5, (1, 4), **changed),
        peer(4): recalled(5, (1, 4), **changed),
        X: recalled(4, (1, 4), copied="running"),
    }
    assert verdict(answers).hard_state is not None


def test_a_removed_voter_that_the_others_follow_is_asked_too():
    changed = knowing(LATER, since=3)
    answers = {P: recalled(5, (1, 4), 3, **changed), peer(4): recalled(5, (1, 4), 3, **changed), X: recalled(4, (1, 4), 3)}
    assert "the other voters to agree on a term" == verdict(answers).waits_for


# -- from one to the other -------------------------------------------------------------------------


def test_what_was_promised_but_not_sent_does_not_leave_a_node_that_is_excluded():
    node = Node(log=[1])
    assert [] == [c for c in node.hear(2, ask(5, at(1, 2))) if not isinstance(c, SaveHardState)]
    node.do(Excluded("an older copy"))
    assert [] == node.flush()


def test_a_leader_that_is_excluded_answers_every_waiting_caller():
    node = elected()
    node.write(b"a")
    commands = node.handle(Excluded("an older copy"))
    assert ["stepped_down", "excluded"] == reports(commands)
    assert [RefusalCode.OUTCOME_UNKNOWN] == [outcome.code for outcome in outcomes(commands)]
    assert [] == node.hear(2, append(leads(4), at(0, 1), entry(4, 2)))


def test_a_confirmed_copy_takes_part_when_its_hard_state_is_durable():
    node = Node(log=[1])
    node.do(Excluded("a copy"))
    hard = HardState(vote(5, 1), Recovery(at(4, 7), RECOVERS))
    (saved,) = node.do(CopyConfirmed(node.ticket(), hard))
    assert (SaveHardState, hard) == (type(saved), saved.hard_state)
    assert [TriggerOutcome(True, True, "node 1 participates")] == outcomes(node.flush())
    node.tick(400)
    assert [] == node.hear(2, ask(5, at(4, 9)))[1:], "its vote in term 5 is used up"
    node.hear(2, ask(6, at(4, 7)))
    assert node.state.vote == vote(6, 2)


def test_a_configuration_of_before_its_admission_does_not_end_it():
    """After a restart of all nodes, only an older configuration is known to be committed."""
    before = msgspec.structs.replace(TRIO, configs=(OLDER_ME,))
    answers = {peer: recalled(1, (1, 4), **knowing(before, TRIO)) for peer in (P, X)}
    found = verdict(answers, known=before)
    assert ("", True) == (found.outdated, found.hard_state is not None)
