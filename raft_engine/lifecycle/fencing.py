"""Fences a member whose directory is an outdated copy, or whose cluster was replaced, and helps its peers to do the same.

Peers compare boots to find an older copy of a directory (`known_starts.py`, `copied_directory.py`). They also
report if a new cluster has replaced this one (`replaced_clusters.py`).
"""

from __future__ import annotations

import logging
import secrets
from collections.abc import Callable
from contextlib import suppress

import msgspec

from raft_engine.api.raft import Raft
from raft_engine.common.system.tasks import Tasks
from raft_engine.common.system.threads import in_thread
from raft_engine.errors import RaftError, TransportError
from raft_engine.lifecycle.admission import admits
from raft_engine.lifecycle.bootstrap import Ask
from raft_engine.lifecycle.copied_directory import CopiedDirectory
from raft_engine.lifecycle.known_starts import KnownStarts
from raft_engine.lifecycle.replaced_clusters import ReplacedClusters
from raft_engine.lifecycle.synced_reports import exchange_reports
from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.transport.address_book import AddressBook
from raft_engine.types.bootstrap import BootstrapQuery, BootstrapReply
from raft_engine.types.ids import PeerId
from raft_engine.types.metrics import Alarm
from raft_engine.types.synced import Synced

logger = logging.getLogger("raft_engine.node")


class Fencing:
    """What one member knows of its own boots, of those of its peers, and of replaced clusters.

    Args:
        engine: Returns the member's running engine, or None.

    Attributes:
        boots: The record of boots, which the transport compares in each handshake.
        copy: Excludes the member while its directory may lack what it has acknowledged.
        replaced: The clusters that this one has replaced.
    """

    def __init__(
        self, data_dir: DataDir, tasks: Tasks, ask: Ask, addresses: AddressBook, engine: Callable[[], Raft | None]
    ) -> None:
        self._data_dir = data_dir
        self._tasks = tasks
        self._engine = engine
        self._ask = ask
        self._addresses = addresses
        self._is_closed = False
        self._is_boot_named = False
        """Whether this start of the process (its boot) has stored the random name by which peers know it."""
        self._starts = KnownStarts(data_dir, tasks.start)
        self.boots = self._starts.boots
        self.boots.on_refused = self._on_refused
        self.boots.on_reminded = self._on_reminded
        self.copy = CopiedDirectory(data_dir, self.boots, ask, addresses)
        self.replaced = ReplacedClusters(data_dir, tasks.start, self._on_superseded)

    def alarms(self) -> tuple[Alarm, ...]:
        return (*self.replaced.alarms(), *self.copy.alarms())

    async def name_boot_once(self) -> None:
        if not self._is_boot_named:
            await in_thread(self._data_dir.name_boot, secrets.token_hex(8))
            self._is_boot_named = True

    async def start_anew(self, replace: Callable[[], None]) -> None:
        """Run `replace` in a thread to replace the node's data, and forget what held only for the old data."""
        try:
            await in_thread(self._data_dir.start_anew, replace)
            self.boots.refused_by.clear()  # those peers refused the old incarnation
            self.boots.displaced_by.clear()
        finally:
            self._is_boot_named = False

    async def exchange_reports(self, raft: Raft) -> None:
        """Tell the peers how far this node has come, and learn the same of them, until the call is cancelled.

        The last reports are stored then, unless the engine has failed.
        """
        try:
            await exchange_reports(raft, self._data_dir.identity.cluster, self._starts, self._ask, self._addresses)
        finally:
            if raft.fatal is None:
                self.boots.note_own_progress(raft.metrics())
                await self._starts.save()

    async def confirm_copy(self, raft: Raft) -> None:
        """Let the engine of a copied directory take part once the other voters have confirmed its state."""
        with suppress(RaftError):  # the engine has ended; the next start asks again
            await self.copy.confirm(raft)

    async def recollect(self, reply: BootstrapReply, asker: PeerId, query: BootstrapQuery) -> BootstrapReply:
        """Add to a reply what the engine knows of `asker`, and whether it admits the asker. That needs a running engine.

        An asker that runs on a copied directory *claims* the place of the original (`copied_directory`). It takes
        a recollection for a yes, so it gets one only after its claim is stored on disk.
        """
        self.boots.note_synced(query.synced)
        if query.claims is not None and not await self._starts.let_take_part(asker, query.claims):
            return reply
        raft = self._engine()
        if raft is None:
            return reply
        metrics = raft.metrics()
        recollection = self.copy.recollect(asker, metrics, raft.config)
        return msgspec.structs.replace(reply, recollection=recollection, admits=admits(metrics, raft.config, asker))

    def close(self) -> None:
        """Ignore the reports of peers from now on, because the directory is about to be released."""
        self._is_closed = True

    def _on_reminded(self, peer: PeerId, reports: tuple[Synced, ...]) -> None:
        """Exclude this node until the voters confirm it, if it lacks entries that `peer` knows it to have synced.

        Raises:
            TransportError: The hello cannot be judged now, so the peer must dial again.
        """
        raft = self._engine()
        if raft is None:
            raise TransportError("the engine of this node does not run")
        try:
            # This waits for the disk, but only if there is an image. The answer to the hello depends on the result.
            if not self.copy.notice_image(peer, reports, raft.metrics()):
                return
        except RaftError as error:
            raft.fail(error)
            return
        raft.exclude(self.copy.excluded)
        confirming = Tasks()
        confirming.start(self.confirm_copy(raft))
        self._tasks.start(confirming.cancel_after(raft.wait_over()))

    def _on_superseded(self, cluster_id: str, why: str) -> None:
        """Fence this node, because a process at a member's address reports that the cluster with
        this id has replaced this node's cluster.
        """
        if self._data_dir.identity.fenced or self._is_closed:
            return
        if (raft := self._engine()) is not None:
            self._tasks.start(self.copy.fence(raft, why, cluster_id))
        else:
            logger.critical("this node is excluded permanently: %s", why)
            self._data_dir.fence(why, cluster_id)  # before the engine starts

    def _on_refused(self, _peer: PeerId, why: str) -> None:
        """Fence this node if its engine runs, as a peer refuses it for running on an older copy of its directory."""
        if self._data_dir.identity.fenced or self._is_closed:
            return
        if (raft := self._engine()) is not None:
            self._tasks.start(self.copy.fence(raft, why))
