"""Detects a peer that runs on an older copy of its data directory.

**Problem.** A directory that is restored from a backup or a snapshot of a virtual machine has lost
votes and entries that its node acknowledged. If such a node counts for a quorum, committed writes
can be lost.

**Why the simple answers fail.** The node itself cannot notice, because the copy is consistent and
has the same incarnation. A counter of starts is not enough, because the copy catches up with the
counter by restarting.

**Design.** Each start of a node (a boot) durably gets a number and a random name before the node
sends anything, and a hello carries the last sixteen boots. A node that knows boot 6 of a peer as `a`
accepts boot 6 `a`, and also a boot 8 whose boot 6 was `a`. An older copy repeats the numbers with
other names, so every node that knows a later boot refuses the copy.

- The known boots are durable. Otherwise an old copy would be accepted after a power failure of all
  nodes. A whole cluster that is restored from one backup does start, because what its nodes know of
  each other is equally old.
- A boot is learned only from the process that answers at the member's address. Any process can
  claim to be a later boot of node 2, and accepting that claim would lock out the real node. So when a
  peer connects for the first time after a start, the node dials the peer's configured address, and
  accepts the connection only if the same process answers there.
- A wiped node cannot verify its leader until its log contains the members' current addresses. It
  follows that leader anyway, but does not vote for it.
- A node on a copied directory does not participate until the other voters have confirmed it
  (`core/copy_confirmation`). Until then the original directory still has everything and may be put
  back, so the copy's boot does not outdate the original. Before the voters confirm the copy,
  they durably record that the original is outdated.
- An image of a disk that was taken during the last boot has every boot, but a shorter log. So a node also keeps
  how far each peer had come (`Synced`), and its hello reminds the peer of that. A peer that has less counts itself
  as an unconfirmed copy before it answers (`lifecycle/copied_directory`).

Source: docs/internals/design.md.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Final

from raft_engine.types.ids import NEVER_STARTED, Boot, Lineage, NodeId, PeerId, why_not_descended
from raft_engine.types.metrics import RaftMetrics
from raft_engine.types.synced import Synced

INCARNATIONS_KEPT: Final = 8
"""The most incarnations of one node whose boots are kept. The one recorded longest ago is forgotten first."""
KNOWN_MAX: Final = 1024
"""The number of incarnations of all nodes that are kept. Further incarnations are ignored."""


class Boots:
    """The boots of peers that this node knows.

    A peer's next boot must descend from its last boot that participated. That is the known boot, except while
    the peer runs on an unconfirmed copy. For example:

        event                           _known   _took_part   the next boot must descend from
        boot 6 runs on the original     6        -            6
        boot 7 starts on a copy         7        6            6, so the original may be put back
        boot 7 is about to take part    7        -            7, so the original is refused

    Args:
        mine: Returns the latest boots of this node.
        known: The boots that earlier processes of this node have stored.
        changed: Called when a new boot was learned and has to be stored.
        addresses: Where the members were last reached.
        took_part: For each peer whose known boot is on an unconfirmed copy, the last boot that
            participated.
        synced: The stored reports of how far this node and its peers had come.
    """

    def __init__(
        self,
        mine: Callable[[], Lineage] = lambda: (),
        known: Mapping[PeerId, Boot] | None = None,
        changed: Callable[[], object] = lambda: None,
        addresses: Mapping[PeerId, str] | None = None,
        took_part: Mapping[PeerId, Boot] | None = None,
        synced: Iterable[Synced] = (),
    ) -> None:
        self._mine = mine
        self._changed = changed
        self.refused_by: dict[PeerId, str] = {}
        """The peers that know a later boot of this node, with their messages. This directory is
        then the older copy.
        """
        self.displaced_by: dict[PeerId, str] = {}
        """Peers that found another process at this node's address, with their message."""
        self.is_muted: Callable[[], bool] = lambda: False
        """Returns whether this node is excluded from the cluster (`core/participation`). Its knowledge may
        then come from an older copy. It still refuses a peer that seems stale, but does not tell that peer
        to fence its directory, which would keep the peer out even after a restart.
        """
        self.is_unconfirmed: Callable[[], bool] = lambda: False
        """Returns whether this boot runs on a copied directory and has not participated."""
        self.on_refused: Callable[[PeerId, str], None] = lambda _peer, _why: None
        """Called each time a peer refuses this node as an older copy."""
        self.on_reminded: Callable[[PeerId, tuple[Synced, ...]], None] = lambda _peer, _synced: None
        """Called with what a peer's hello says of this node's earlier progress, before the hello is answered."""
        self.allows_reversion: Callable[[], bool] = lambda: False
        """Returns whether this node lets every peer return with less than it had."""
        self.on_learned: Callable[[PeerId, Boot], None] = lambda _peer, _boot: None
        """Called when another boot of a peer replaces the known boot. Messages of the older boot no
        longer count.
        """
        self._known: dict[PeerId, Boot] = dict(known or {})
        """The newest boot of each peer that was seen at the peer's address."""
        self._took_part: dict[PeerId, Boot] = dict(took_part or {})
        """For each peer on an unconfirmed copy, the boot before the copy: the last one that took part.

        A later boot of such a peer must descend from this boot, and need not descend from the one in
        `_known`. So the original directory is still accepted. No other peer has an item here.
        """
        self.addresses: dict[PeerId, str] = dict(addresses or {})
        """Where to verify a boot while the log names no members, as after a wipe."""
        self._synced: dict[PeerId, Synced] = {report.peer: report for report in synced}

    @property
    def mine(self) -> Lineage:
        return self._mine()

    @property
    def known(self) -> dict[PeerId, Boot]:
        return dict(self._known)

    @property
    def took_part(self) -> dict[PeerId, Boot]:
        """For each peer on an unconfirmed copy, the boot before the copy: the last one that took part."""
        return dict(self._took_part)

    @property
    def synced(self) -> tuple[Synced, ...]:
        """The report with the latest entry of each node, including this one."""
        return tuple(self._synced[peer] for peer in sorted(self._synced))

    def synced_by(self, node_id: NodeId) -> tuple[Synced, ...]:
        """Return the reports of a node's incarnations."""
        return tuple(report for report in self._synced.values() if report.peer.node_id == node_id)

    def held_against(self, node_id: NodeId) -> tuple[Synced, ...]:
        """Return the reports of which a hello reminds a node."""
        return () if self.allows_reversion() else self.synced_by(node_id)

    def note_own_progress(self, metrics: RaftMetrics) -> bool:
        """Record how far this node has come, and return whether that is news.

        An applied entry is committed and durable. A recovering node reports nothing, because its wipe may be undone.
        """
        has_peers = len(metrics.membership.membership.nodes) > 1
        if not has_peers or metrics.recovery is not None or self.is_muted() or not self.mine:
            return False
        return self._keep_if_later(Synced(metrics.me, self.mine[0], metrics.applied))

    def note_synced(self, reports: Iterable[Synced]) -> None:
        """Record the reports that come from known boots of peers. They are stored later, so that they cost no sync."""
        for report in reports:
            if self._known.get(report.peer) == report.boot:
                self._keep_if_later(report)

    def _keep_if_later(self, report: Synced) -> bool:
        kept = self._synced.get(report.peer)
        if kept is not None and kept.entry >= report.entry:
            return False
        self._synced[report.peer] = report
        return True

    def members_are_at(self, addresses: Mapping[PeerId, str]) -> None:
        """Record the addresses that the configuration names."""
        if any(self.addresses.get(peer) != address for peer, address in addresses.items()):
            self.addresses |= addresses
            self._changed()

    def is_known(self, peer: PeerId, lineage: Lineage) -> bool:
        """Return whether this boot of `peer` was seen at its address, or the peer reports no boots."""
        return not lineage or self._known.get(peer) == lineage[0]

    def refused(self, peer: PeerId, why: str) -> None:
        """Record that `peer` refuses this node as an older copy of its directory."""
        self.refused_by[peer] = why
        self.on_refused(peer, why)

    def accepted(self, peer: PeerId) -> None:
        """Record that `peer` accepts the identity of this process."""
        self.refused_by.pop(peer, None)
        self.displaced_by.pop(peer, None)

    def why_stale(self, peer: PeerId, lineage: Lineage) -> str:
        """Return why this boot of `peer` does not descend from the last known boot that
        participated, or "" if it does.
        """
        last_participant = self._last_participant(peer)
        if not lineage or last_participant is None:
            return ""
        return why_not_descended(lineage, last_participant, peer.node_id)

    def _last_participant(self, peer: PeerId) -> Boot | None:
        """Return the last known boot of `peer` that participated."""
        return self._took_part.get(peer) or self._known.get(peer)

    def learn_unless_stale(self, peer: PeerId, lineage: Lineage, *, is_unconfirmed: bool = False) -> str:
        """Make this boot the known boot of `peer`, or else return why it is stale.

        Call this only for the process that answers at the peer's own address.

        Args:
            is_unconfirmed: The process runs on a copied directory and has not participated.
        """
        if not lineage:
            return ""
        if why := self.why_stale(peer, lineage):
            return why
        newest = lineage[0]
        is_new = self._known.get(peer) != newest
        before_copy = self._boot_before_copy(peer, newest, is_unconfirmed=is_unconfirmed)
        has_copy_status_changed = self._took_part.get(peer) != before_copy
        if is_new or has_copy_status_changed:
            self._remember(peer, newest, before_copy)
        if is_new:
            self.on_learned(peer, newest)
        return ""

    def _boot_before_copy(self, peer: PeerId, newest: Boot, *, is_unconfirmed: bool) -> Boot | None:
        """Return the last boot of `peer` that participated, if its boot `newest` is on an unconfirmed copy.

        The result is None if `newest` is on no such copy, so that later boots must descend from `newest`.
        """
        if not is_unconfirmed:
            return None
        last_participant = self._last_participant(peer)
        if last_participant is None:
            return NEVER_STARTED  # every boot descends from this one, so any original is accepted
        if last_participant == newest:
            return None  # this node already counts the copy as confirmed, whatever the peer reports
        return last_participant

    def takes_part(self, peer: PeerId, boot: Boot) -> None:
        """Record that this boot of `peer` participates, or is about to. The original directory,
        from which the boot's directory was copied, is then outdated.
        """
        if self._known.get(peer) == boot and peer in self._took_part:
            # Forget the original's last boot, so that later boots must descend from `boot` itself.
            del self._took_part[peer]
            self._changed()

    def learn_if_at_its_address(
        self, peer: PeerId, lineage: Lineage, answering: PeerId, answering_lineage: Lineage, is_unconfirmed: bool = False
    ) -> bool:
        """Return whether the boot that connects as `peer` is also the one that answers at the
        member's address. If so, learn that boot, unless it is stale.

        The result is True for a stale boot too; `why_stale` tells the two apart.
        """
        is_same_process = answering == peer and answering_lineage[:1] == lineage[:1]  # compares the newest boots
        if not is_same_process:
            return False
        self.learn_unless_stale(peer, answering_lineage, is_unconfirmed=is_unconfirmed)
        return True

    def _remember(self, peer: PeerId, newest: Boot, before_copy: Boot | None) -> None:
        """Store a boot. The limits prevent invented ids or incarnations from filling memory and
        disk.
        """
        if peer not in self._known and len(self._known) >= KNOWN_MAX:
            return
        self._known.pop(peer, None)  # moves the peer to the end, so the oldest incarnations come first
        self._known[peer] = newest
        self._took_part.pop(peer, None)
        if before_copy is not None:
            self._took_part[peer] = before_copy
        incarnations = [other for other in self._known if other.node_id == peer.node_id]
        for forgotten in incarnations[: max(0, len(incarnations) - INCARNATIONS_KEPT)]:
            del self._known[forgotten]
            self._took_part.pop(forgotten, None)
            self._synced.pop(forgotten, None)
        self._changed()
