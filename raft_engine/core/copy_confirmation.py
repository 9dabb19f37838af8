"""Decide whether a node on a copied data directory may participate: docs/internals/design.md.

The copy may lack votes that were granted and entries that were acknowledged after the copy was
taken. The other nodes can make up for both losses:

- The candidate that got a forgotten vote is in the term of that vote, or in a later one. So the copy cannot
  vote twice in a term if it votes only after the highest term of the others.
- A forgotten entry that was committed is held by another voter. So the highest log end of the others
  shows how far the copy must catch up.

So after its start the node asks all other voters, in rounds, until their answers are sufficient. This
module judges one round, and `lifecycle/copied_directory.py` does the asking. The model is spec/Copies.tla.

Boots and their lineage tell a copy from its original.

A directory counts as *moved* if its last run stopped cleanly. Any other copy may have been taken from a running node.

With sufficient answers, the node asks once more and *claims its place*. Before a voter answers a
claim, it durably records that the copy has superseded the original directory. The node uses only
the answers to the claim, not the answers from earlier rounds. Learners are notified too, because
they may become voters.

There are three special cases:

- A node that a peer has found to run on an image of its disk need not wait for all voters if the leader
  permits its revert.
- A node that was the only voter waits three seconds for other members to connect. If none does, it
  continues alone.
- If some voter can never answer again, an operator decides with
  `raft-engine accept-copy DIRECTORY`.

Once the copy has claimed its place, the voters refuse the original directory. That holds even if the copy
stops before it participates, because the voters cannot tell whether it has participated. This refusal costs
availability, but loses no data.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import chain

import msgspec

from raft_engine.common.copy_recovery import RECOVERS
from raft_engine.types.bootstrap import Recollection
from raft_engine.types.hard_state import HardState, Recovery
from raft_engine.types.ids import NOBODY, Boot, Lineage, NodeId, PeerId, why_not_descended
from raft_engine.types.log_id import LogId
from raft_engine.types.membership import Membership, StoredMembership
from raft_engine.types.vote import Vote

Known = tuple[StoredMembership, StoredMembership]
"""Two configurations of one node: the newest that it knows to be committed, and the newest of all."""


class Verdict(msgspec.Struct, frozen=True):
    """The result of one round. There are three cases: the node may participate with `hard_state`;
    the node must wait for what `waits_for` describes; or the node is `outdated` and must never
    participate.
    """

    hard_state: HardState | None = None
    waits_for: str = ""
    outdated: str = ""


def voters_to_ask(me: PeerId, own_configs: Known, answers: Mapping[PeerId, Recollection]) -> set[PeerId]:
    """Return the other voters of the newest configuration that this node or an answering node knows
    to be committed, and the voters of all later configurations.

    An earlier configuration may name nodes that no longer exist. Entries committed under such a
    configuration are held by the voters of its successor. This node's own earlier incarnations are not asked
    either, because it is replacing them.
    """
    voters = {voter for membership in _configs_in_force(own_configs, answers) for voter in membership.voters()}
    return {voter for voter in voters if voter.node_id != me.node_id}


def others_to_tell(me: PeerId, own_configs: Known) -> set[PeerId]:
    """Return the learners of this node's configurations. They may become voters, so they must know
    which boot of this node participates. Their answers are not needed.
    """
    learners = {peer for stored in own_configs for peer in stored.membership.members() - stored.membership.voters()}
    return {peer for peer in learners if peer.node_id != me.node_id}


def _configs_in_force(own_configs: Known, answers: Mapping[PeerId, Recollection]) -> list[Membership]:
    """Return the newest configuration that is known to be committed, and then all later configurations."""
    reports = [own_configs, *((answer.committed_membership, answer.membership) for answer in answers.values())]
    newest_committed = max((committed for committed, _newest in reports), key=lambda stored: stored.log_id)
    later = [stored.membership for stored in chain.from_iterable(reports) if stored.log_id > newest_committed.log_id]
    return [newest_committed.membership, *later]


def _is_replaced(me: PeerId, in_force: Sequence[Membership]) -> bool:
    """Return whether another incarnation has taken this node's place for good.

    That is so if the committed configuration has a voter with this node's id, but neither that
    configuration nor a later one names this incarnation.
    """
    committed = in_force[0]
    committed_voters = committed.configs[-1] if committed.configs else {}  # the new voters, if it is joint
    return me.node_id in committed_voters and not any(membership.is_member(me) for membership in in_force)


def judge(
    me: PeerId,
    hard_state: HardState,
    last: LogId,
    own_configs: Known,
    lineage: Lineage,
    answers: Mapping[PeerId, Recollection],
    *,
    was_running: bool,
    is_image: bool = False,
) -> Verdict:
    """Return what to do after one round of questions.

    Args:
        hard_state, last, own_configs: What the copy holds. `last` is the end of its log.
        lineage: The boots of this directory.
        was_running: Whether the copy may have been taken from a running node. If not, the node had
            been shut down cleanly.
        is_image: Whether the directory counts as a copy only because it lacks entries that it had synced.
    """
    was_moved = not was_running
    if outdated := _why_outdated(me, own_configs, lineage, answers, was_moved=was_moved):
        return Verdict(outdated=outdated)
    waits_for = _what_is_missing(me, own_configs, lineage, answers, was_moved=was_moved)
    if waits_for and not (is_image and _is_revert_permitted(hard_state, answers)):
        return Verdict(waits_for=waits_for)
    return Verdict(hard_state=_confirmed_hard_state(me, hard_state, last, answers))


def _is_revert_permitted(mine: HardState, answers: Mapping[PeerId, Recollection]) -> bool:
    """Return whether the leader of the latest known term permits this node's revert."""
    term = max([mine.vote.term, *(answer.vote.term for answer in answers.values())])
    return any(answer.permits_revert and answer.vote.term == term for answer in answers.values())


def _why_outdated(
    me: PeerId, own_configs: Known, lineage: Lineage, answers: Mapping[PeerId, Recollection], *, was_moved: bool
) -> str:
    """Return why this copy must never participate, or "" if no answer shows that."""
    for peer, answer in sorted(answers.items()):
        reported_boot = _last_participating_boot(answer)
        if reported_boot is None or not _is_reliable(answer, was_moved=was_moved):
            continue
        if why := why_not_descended(lineage, reported_boot, me.node_id):
            return f"node {peer.node_id} reports: {why}"
    if _is_replaced(me, _configs_in_force(own_configs, answers)):
        return f"the cluster has another incarnation of node {me.node_id}"
    return ""


def _last_participating_boot(answer: Recollection) -> Boot | None:
    """Return the last boot of this node that the answering node saw participate. This directory must descend from it."""
    if answer.took_part is not None:  # set only if `known`, the newest boot, is an unconfirmed copy
        return answer.took_part
    return answer.known


def _what_is_missing(
    me: PeerId, own_configs: Known, lineage: Lineage, answers: Mapping[PeerId, Recollection], *, was_moved: bool
) -> str:
    """Return what the node must still wait for, or "" if the answers suffice.

    The answers are sufficient when all of the following hold in one round of questions:

    - All current voters have answered. These are the voters of the newest configuration that any answer
      reports as committed, and the voters of every later configuration.
    - Each of these answers is reliable (`_is_reliable`), and so is the answer of any leader that one of
      those voters follows, or candidate that it has voted for in its current term.
    - Each voter has dialed the asking node's configured address and reached the asking process there. So
      the voter no longer counts any earlier process of the asking node.
    - Those leaders and candidates have answered too. This matters because a removed leader may still lead.
      If it is gone, the node waits until no voter follows it.
    - Unless the directory was moved, all these answers have the same term. The model violates safety without this
      rule (its variant "same term").
    """
    asked = voters_to_ask(me, own_configs, answers)
    silent = sorted(peer.node_id for peer in asked - answers.keys())
    if silent:
        return f"an answer from {_nodes(silent)}"

    followed_ids = _followed_ids(me, asked, answers)
    needed_answers = {peer: answer for peer, answer in answers.items() if peer in asked or peer.node_id in followed_ids}
    if on_copies := _unreliable_ids(needed_answers, was_moved=was_moved):
        return f"{_nodes(on_copies)} (also on a copied directory)"

    if unaware_voters := _unaware_ids(asked, answers, lineage):
        return f"{_nodes(unaware_voters)} to connect to it at its address"

    answered_ids = {peer.node_id for peer in needed_answers}
    if silent_leaders := sorted(followed_ids - answered_ids):
        return f"{_nodes(silent_leaders)}, which the others follow, to stop leading"

    terms = {answer.vote.term for answer in needed_answers.values()}
    if not was_moved and len(terms) > 1:
        return "the other voters to agree on a term"
    return ""


def _followed_ids(me: PeerId, voters: set[PeerId], answers: Mapping[PeerId, Recollection]) -> set[NodeId]:
    """Return the other nodes that `voters` follow or have voted for. Those nodes need not be voters."""
    return {answers[voter].vote.node_id for voter in voters} - {me.node_id, NOBODY}


def _unreliable_ids(answers: Mapping[PeerId, Recollection], *, was_moved: bool) -> list[NodeId]:
    """Return the nodes whose answers do not count, because they are on copies themselves."""
    return [peer.node_id for peer in sorted(answers) if not _is_reliable(answers[peer], was_moved=was_moved)]


def _unaware_ids(voters: set[PeerId], answers: Mapping[PeerId, Recollection], lineage: Lineage) -> list[NodeId]:
    """Return the voters that do not know this node's present boot, and so may still count an earlier process."""
    unaware = []
    for voter in sorted(voters):
        boot_known_to_voter = answers[voter].known
        if boot_known_to_voter != lineage[0]:
            unaware.append(voter.node_id)
    return unaware


def _is_reliable(answer: Recollection, *, was_moved: bool) -> bool:
    """Return whether `answer` counts. `was_moved` describes the asking node.

    An answering node may itself be on a copy, and may then lack the same votes and entries as
    the asking node. The table shows which answers are reliable:

        the answering node is    the asking node was moved    the asking node is on any other copy
        on no copy               yes                          yes
        moved                    yes                          no
        on any other copy        no                           no

    Moved nodes accept each other's answers, because a cluster that was moved as a whole could otherwise
    never start. The model violates safety without this table (its variant "originals only").
    """
    if answer.copied == "":  # the sender is on no copy
        return True
    if answer.copied == "moved":  # the sender's directory was copied after a clean stop
        return was_moved
    return False


def _confirmed_hard_state(me: PeerId, mine: HardState, last: LogId, answers: Mapping[PeerId, Recollection]) -> HardState:
    """Return the hard state with which the copy participates.

    The node takes the highest term among the answers, and treats its vote in that term as used. It
    recovers up to the highest log end among the answers, as after a planned wipe. Meanwhile it votes
    only for candidates that hold that entry. The node neither campaigns nor serves reads until its own
    log holds either that entry or a committed entry of a later term.

    An answering node that is itself recovering reports the entry that it is recovering up to as the end of its log.
    """
    term = max([mine.vote.term, *(answer.vote.term for answer in answers.values())])
    has_voted = mine.vote.term == term and mine.vote.node_id != NOBODY
    continues_alone = not answers
    # The original may have voted in this term. A vote for itself keeps the copy from voting a second time.
    vote = mine.vote if has_voted or continues_alone else Vote(term, me.node_id, committed=False)

    until = max([last, *(answer.last for answer in answers.values())])
    already_recovers_that_far = mine.recovery is not None and mine.recovery.until >= until
    if until <= last or already_recovers_that_far:
        return HardState(vote, mine.recovery)
    return HardState(vote, Recovery(until, RECOVERS))


def _nodes(numbers: Sequence[int]) -> str:
    noun = "nodes" if len(numbers) > 1 else "node"
    return f"{noun} {', '.join(map(str, numbers))}"
