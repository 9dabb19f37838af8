"""Keeps a node on a copied data directory from participating until the other voters have confirmed
its state.

The problem: Raft assumes that a node never forgets a vote or an acknowledged entry. A directory that
was restored from a backup or cloned with its machine has forgotten everything after the copy was
taken, and all its checksums are valid. Such a node could vote twice in one term, or help to elect a
leader that lacks a committed entry.

The simple answer is to refuse every copy. That answer fails because operators move nodes by copying
their directories, and a copy that was taken after a clean shutdown has lost nothing. The node
cannot tell the two cases apart: only its peers know whether it has run since.

So the node detects that its directory is a copy (`storage/identity`), and its peers judge the copy:

    moved or copied           the node asks the other voters (`core/copy_confirmation`), takes over
                              their term and the end of their logs, and then participates
    a peer knows a later run  the node is fenced permanently, and only a new incarnation can rejoin
    the cluster was replaced  the node is fenced in the same way

An image of a disk looks like the original. The node learns that it is a copy from a peer's hello (`notice_image`).

A voter's answer is a `Recollection`. The answers of one round give a `Verdict`, which has one of three fields:

    `outdated`     why the node must be fenced
    `waits_for`    what is still missing, so the node asks again
    `hard_state`   the vote and the entry to recover up to, with which the node may participate

Source: docs/internals/design.md.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable, Mapping
from typing import Final

from raft_engine.api.raft import Raft
from raft_engine.common.settings.deployment import here
from raft_engine.common.system.tasks import wait_set
from raft_engine.common.system.threads import finish_in_thread
from raft_engine.config import Config
from raft_engine.core.copy_confirmation import Known, Verdict, judge, others_to_tell, voters_to_ask
from raft_engine.errors import RaftError
from raft_engine.lifecycle.admission import permits_revert
from raft_engine.lifecycle.bootstrap import Ask
from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.storage.identity import Copied
from raft_engine.storage.recovery_hints import run_here
from raft_engine.transport.address_book import AddressBook
from raft_engine.transport.rollback_detection import Boots
from raft_engine.types.bootstrap import BootstrapQuery, Recollection
from raft_engine.types.hard_state import HardState
from raft_engine.types.hints import Hint, run
from raft_engine.types.ids import Boot, NodeId, PeerId
from raft_engine.types.log_id import BEFORE_LOG, LogId, entry_text
from raft_engine.types.membership import StoredMembership
from raft_engine.types.metrics import Alarm, RaftMetrics
from raft_engine.types.synced import Synced

logger = logging.getLogger("raft_engine.node")

ASK_AGAIN_S: Final = 0.25
ALONE_S: Final = 3.0
"""How long a copy that knows no other voter waits for a voter to connect. Members reconnect at
least every second.
"""
DISPLACED_HINT: Final = (
    "run one process for each node: stop this one, or correct the address of node {node} in the membership"
)


class CopiedDirectory:
    """Excludes one member while its directory may lack votes or entries that it acknowledged.

    Args:
        boots: The transport's record of the peers' boots, and of the peers that refuse this node.
    """

    def __init__(self, data_dir: DataDir, boots: Boots, ask: Ask, addresses: AddressBook) -> None:
        self._data_dir = data_dir
        self._boots = boots
        # The transport asks these two questions in handshakes. A muted node tells no peer to fence itself, and
        # an unconfirmed copy does not outdate its original yet.
        boots.is_muted = lambda: bool(self.excluded)
        boots.is_unconfirmed = lambda: data_dir.identity.copied is not Copied.NO
        self._ask = ask
        self._address_book = addresses
        self._waits_for = ""
        """The last `Verdict.waits_for` that was logged. The alarm shows it too."""
        self._contacted_by: set[PeerId] = set()
        self._contacted = asyncio.Event()
        self._fenced_as: PeerId | None = None
        """The incarnation that `fence` has excluded. The identity shows a fence only once a thread has stored it."""

    @property
    def me(self) -> PeerId:
        identity = self._data_dir.identity
        return PeerId(identity.node_id, identity.incarnation)

    @property
    def known_committed(self) -> LogId:
        """The latest entry that this node has recorded as committed, also before a restart."""
        return next((report.entry for report in self._boots.synced if report.peer == self.me), BEFORE_LOG)

    @property
    def excluded(self) -> str:
        """Why the node is excluded, or an empty string if the node participates."""
        identity = self._data_dir.identity
        # `identity.fenced` is the reason for the fence, or empty if there is no fence.
        if identity.superseded_by:
            return identity.fenced
        if identity.fenced:
            return f"it runs on an older copy of its data directory ({identity.fenced})"
        if identity.copied is Copied.NO:
            return ""
        if identity.lacks:
            return f"its disk was restored from an older image ({identity.lacks})"
        return "its data directory was copied" + (" from a running node" if identity.copied is Copied.RUNNING else "")

    def alarms(self) -> list[Alarm]:
        """Return the most serious alarm about the directory, if there is one."""
        node_id = self.me.node_id
        identity = self._data_dir.identity
        if identity.superseded_by:
            return [_superseded_alarm(node_id, identity.fenced, identity.superseded_by)]
        refused_by = self._boots.refused_by
        why_older = _reason_of_lowest_peer(refused_by) if refused_by else identity.fenced
        if why_older:
            return [_older_copy_alarm(node_id, why_older)]
        displaced_by = self._boots.displaced_by  # the peers that have found another process at this node's address
        if displaced_by:
            return [Alarm("displaced", _reason_of_lowest_peer(displaced_by), DISPLACED_HINT.format(node=node_id), node_id)]
        if identity.copied is not Copied.NO and self._waits_for:
            return [self._unconfirmed_copy_alarm(node_id)]
        return []

    def _unconfirmed_copy_alarm(self, node_id: NodeId) -> Alarm:
        detail = f"node {node_id} is excluded: {self.excluded}; it waits for {self._waits_for}"
        arguments = ["--config", "node.toml"] if here().is_service else [str(self._data_dir.path)]
        hint = Hint(
            "start the named nodes, if they are stopped",
            "if this is the newest copy, and a voter that it waits for is lost permanently or runs on a copy too "
            "(or no voter is named): stop this node",
            run_here("then", "raft-engine accept-copy", *arguments),
        )
        return Alarm("copied_directory", detail, hint, node_id)

    def contacted(self, peer: PeerId) -> None:
        """Record that a member has connected to this node."""
        self._contacted_by.add(peer)
        self._contacted.set()

    def notice_image(self, witness: PeerId, reports: Iterable[Synced], metrics: RaftMetrics) -> bool:
        """Mark the directory as an unconfirmed copy if it lacks what this node once reported. Return whether it did.

        Regaining the reported entry would not be enough, because the node may have acknowledged later ones.

        A report of the present boot is left out. Only a restored memory contradicts that, and a leader may then have
        written other entries under the same ids, so it must be fenced (`core/restored_memory`).

        Raises:
            StorageFailed: The disk failed.
        """
        if self.excluded or metrics.recovery is not None:
            return False
        for report in reports:
            is_of_earlier_boot = report.peer == self.me and report.boot != self._boots.mine[0]
            is_binding = is_of_earlier_boot and report.boot.number > self._data_dir.identity.accepted_at_boot
            if is_binding and metrics.last_log < report.entry:
                self._waits_for = ""
                self._data_dir.mark_as_image(
                    f"node {witness.node_id} knows that it had synced {entry_text(report.entry)}, "
                    f"but its log ends with {entry_text(metrics.last_log)}"
                )
                return True
        return False

    def recollect(self, asker: PeerId, metrics: RaftMetrics, config: Config) -> Recollection:
        """Return what this node knows about the cluster, for a voter that runs on a copied directory."""
        identity = self._data_dir.identity
        self._boots.note_own_progress(metrics)
        members = metrics.membership.membership
        # A recovering node may have acknowledged entries up to `recovery.until`, although its log lacks them.
        return Recollection(
            vote=metrics.vote,
            last=metrics.last_log if metrics.recovery is None else max(metrics.last_log, metrics.recovery.until),
            committed_membership=metrics.committed_membership,
            membership=metrics.membership,
            known=self._boots.known.get(asker),
            copied="fenced" if identity.fenced else str(identity.copied),
            took_part=self._boots.took_part.get(asker),
            synced=tuple(report for report in self._boots.synced if members.is_member(report.peer)),
            permits_revert=permits_revert(metrics, config, asker),
        )

    async def fence(self, raft: Raft, why: str, superseded_by: str = "") -> None:
        """Exclude this node permanently: it runs on an older copy, or its cluster was replaced."""
        self._fenced_as = self.me
        raft.exclude(why)
        logger.critical("this node is excluded permanently: %s", why)
        try:
            await finish_in_thread(self._data_dir.fence, why, superseded_by)
        except RaftError as error:
            raft.fail(error)

    async def confirm(self, raft: Raft) -> None:
        """Ask the other voters until they confirm the state of this copy; then let the engine
        participate.
        """
        begun = asyncio.get_running_loop().time()
        while True:
            verdict = await self._ask_all(raft)
            waited_s = asyncio.get_running_loop().time() - begun
            if verdict.outdated:
                await self.fence(raft, verdict.outdated)
                return
            if self._fenced_as == self.me:  # fenced while the voters were asked; a confirmation would lift that
                return
            if verdict.hard_state is not None:
                logger.warning("%s; the other voters have confirmed the copy", self.excluded)
                await raft.confirm_copy(verdict.hard_state)
                await finish_in_thread(self._data_dir.confirm_copy)
                return
            # A wait is reported only once it has lasted, and again whenever its reason changes.
            if waited_s > ASK_AGAIN_S and verdict.waits_for != self._waits_for:
                self._waits_for = verdict.waits_for
                logger.warning("this node is excluded: %s; it waits for %s", self.excluded, verdict.waits_for)
            await asyncio.sleep(ASK_AGAIN_S)

    async def _ask_all(self, raft: Raft) -> Verdict:
        """Ask the other voters in two rounds, and return the verdict on this copy.

        The first round only asks. If its answers would let the node participate, `_claim_place` makes the second.
        """
        own_boot = self._data_dir.identity.boots[0]  # the newest comes first
        metrics = raft.metrics()
        answers = await self._answers(metrics, also_ask=set(), claimed_boot=None)
        if not self._knows_other_voters(metrics, answers):
            return await self._judge_without_voters(metrics)
        verdict = self.judge(metrics, answers)
        if verdict.hard_state is None:  # the copy must wait, or is outdated
            return verdict
        return await self._claim_place(raft.metrics(), own_boot)

    async def _claim_place(self, metrics: RaftMetrics, own_boot: Boot) -> Verdict:
        """Ask the voters again, claiming the node's place for this boot, and judge the copy by these answers alone.

        From then on, the voters refuse the original from which this copy was made. The learners get the
        claim too, because they may become voters later.
        """
        learners = others_to_tell(self.me, self.configurations(metrics))
        answers = await self._answers(metrics, also_ask=learners, claimed_boot=own_boot)
        if not self._knows_other_voters(metrics, answers):
            return self._waiting_for_operator()
        return self.judge(metrics, answers)

    async def _judge_without_voters(self, metrics: RaftMetrics) -> Verdict:
        """Return the verdict on a copy that knows no other voter, and so has nobody to ask.

        If a member connects to it, the cluster may have voters that the copy does not know. Otherwise
        the node is alone, and is judged without answers.
        """
        is_contacted = await wait_set(self._contacted, ALONE_S)
        if is_contacted:
            return self._waiting_for_operator()
        return self.judge(metrics, {})

    def _knows_other_voters(self, metrics: RaftMetrics, answers: Mapping[PeerId, Recollection]) -> bool:
        """Return whether this node's configurations, or those in the answers, name a voter to ask."""
        configurations = self.configurations(metrics)
        # Both are needed: a newer configuration in an answer may add voters, but may also remove all that this node knows.
        own_voters = voters_to_ask(self.me, configurations, {})
        reported_voters = voters_to_ask(self.me, configurations, answers)
        return bool(own_voters or reported_voters)

    def _waiting_for_operator(self) -> Verdict:
        """Return the verdict on a copy that knows no other voter, although members have connected to it."""
        members = ", ".join(str(peer.node_id) for peer in sorted(self._contacted_by))
        return Verdict(waits_for=f"an operator to act, because this copy does not know the membership of node {members}")

    async def _answers(
        self, metrics: RaftMetrics, *, also_ask: set[PeerId], claimed_boot: Boot | None
    ) -> dict[PeerId, Recollection]:
        """Ask the voters and the peers in `also_ask` once each, and return their answers.

        An answer may name further voters, so the asking goes on until no new voter turns up.

        A wiped node also asks *guides* (`_met_peers`), only to learn who the voters are. A guide's answer is
        returned only if the guide turns out to be a voter, or is in `also_ask`.

        Args:
            claimed_boot: The boot that each question claims, if any.
        """
        configurations = self.configurations(metrics)
        guide_addresses = self._met_peers(metrics)
        addresses = guide_addresses | _addresses(configurations)  # a configuration's address takes precedence
        whose_answers_count = voters_to_ask(self.me, configurations, {}) | also_ask
        to_ask = whose_answers_count | set(guide_addresses)
        asked: set[PeerId] = set()
        answers: dict[PeerId, Recollection] = {}
        while to_ask:
            answers |= await self._ask_each(sorted(to_ask), addresses, claimed_boot)
            asked |= to_ask
            _add_missing_addresses(addresses, answers)
            named_voters = voters_to_ask(self.me, configurations, answers)
            whose_answers_count |= named_voters
            to_ask = named_voters - asked
        return {peer: answer for peer, answer in answers.items() if peer in whose_answers_count}

    async def _ask_each(
        self, peers: list[PeerId], addresses: Mapping[PeerId, str], claimed_boot: Boot | None
    ) -> dict[PeerId, Recollection]:
        """Ask the peers concurrently, and return the answers of those that gave one."""
        replies = await asyncio.gather(*(self._ask_one(peer, addresses[peer], claimed_boot) for peer in peers))
        return {peer: reply for peer, reply in zip(peers, replies, strict=True) if reply is not None}

    def _met_peers(self, metrics: RaftMetrics) -> dict[PeerId, str]:
        """Return the addresses of the peers that this node has met, but only if its log was wiped.

        Such a node knows at most the initial members, and all of them may have been replaced since.
        So it asks these peers too, only to learn who the voters are.
        """
        if not metrics.membership.membership.is_empty:
            return {}
        return {met.peer: met.address for met in self._data_dir.identity.known if met.address}

    def configurations(self, metrics: RaftMetrics) -> Known:
        """Return this node's committed configuration and its newest one. Their voters are asked first.

        A wiped log has no configuration, so the cluster's first configuration then serves as both.
        """
        if metrics.membership.membership.is_empty:
            first = StoredMembership(membership=self._data_dir.identity.membership)
            return first, first
        return metrics.committed_membership, metrics.membership

    def judge(self, metrics: RaftMetrics, answers: Mapping[PeerId, Recollection]) -> Verdict:
        """Return the result of a round of questions. `metrics` are this node's, from when the round began."""
        identity = self._data_dir.identity
        stored = HardState(metrics.vote, metrics.recovery)
        return judge(
            self.me,
            stored,
            metrics.last_log,
            self.configurations(metrics),
            identity.boots,
            answers,
            was_running=identity.copied is Copied.RUNNING,
            is_image=bool(identity.lacks),
        )

    async def _ask_one(self, peer: PeerId, stored: str, claimed_boot: Boot | None) -> Recollection | None:
        address = self._address_book.raft_address(peer.node_id, stored)
        try:
            reply = await self._ask(address, BootstrapQuery(self._data_dir.identity.cluster, self.me, claimed_boot))
        except RaftError:
            return None
        return reply.recollection if (reply.node_id, reply.incarnation) == peer else None


def _superseded_alarm(node_id: NodeId, why: str, superseded_by: str) -> Alarm:
    hint = Hint(
        "its data is kept, and may hold writes that the new cluster lacks (docs/disaster.md)",
        "to bring this machine into that cluster, stop the node",
        run_here("then", "raft-engine new-cluster --config node.toml --join", superseded_by),
    )
    return Alarm("superseded", why, hint, node_id)


def _older_copy_alarm(node_id: NodeId, why: str) -> Alarm:
    hint = Hint(
        "stop this node and restore the directory that it last ran on",
        run("if the leader still reports this node as fenced", "raftctl trigger transfer-leader"),
        "if that directory is lost, bring up a quorum of the other voters, "
        "move this data directory away (add .lost to its name), start it with an empty one",
        run("then", "raftctl rejoin-node", node_id),
        run("without such a quorum", "raftctl recover plan"),
    )
    return Alarm("older_copy", why, hint, node_id)


def _reason_of_lowest_peer(reasons: Mapping[PeerId, str]) -> str:
    return reasons[min(reasons)]


def _add_missing_addresses(addresses: dict[PeerId, str], answers: Mapping[PeerId, Recollection]) -> None:
    """Add to `addresses` the members that the answers name. An address that is known already is kept."""
    for answer in answers.values():
        for peer, address in _addresses((answer.committed_membership, answer.membership)).items():
            addresses.setdefault(peer, address)


def _addresses(configurations: Known) -> dict[PeerId, str]:
    """Return the raft addresses of all members. Where two configurations differ, the later one counts."""
    addresses = {}
    for stored in configurations:
        for peer in stored.membership.members():
            addresses[peer] = stored.membership.nodes[peer.node_id].raft
    return addresses
