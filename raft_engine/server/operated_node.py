"""A node as its management endpoint uses it: identity, engine, alarms, and the actions that concern
more than the engine.
"""

from __future__ import annotations

import asyncio
import gc
import importlib
import logging
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping

from raft_engine import __version__
from raft_engine.api.raft import Raft
from raft_engine.kv.memory_store import MemoryStore
from raft_engine.kv.offline_store import KEY_VALUE_STATE
from raft_engine.kv.store import KeyValueStore
from raft_engine.lifecycle.member import Member
from raft_engine.lifecycle.uploaded_backup import Part, Received, UploadedBackup
from raft_engine.management.audit import AuditLog
from raft_engine.management.control import Application
from raft_engine.node_config import NodeConfig, settings_by_name
from raft_engine.server.certificate_watch import CertificateWatch
from raft_engine.server.file_watch import keep_checking
from raft_engine.server.token_file import TokenFile
from raft_engine.storage.directory.audit_file import AuditFile
from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.storage.directory.new_cluster import StateKind
from raft_engine.storage.directory.retired import Retired, list_retired, remove_retired
from raft_engine.storage.files import Files
from raft_engine.storage.interface import StateMachine
from raft_engine.transport.credentials import LoadedTls, NodeTls
from raft_engine.transport.forwarding import Submit
from raft_engine.types.bootstrap import BootstrapState
from raft_engine.types.ids import Incarnation, NodeId, PeerId
from raft_engine.types.log_id import LogId
from raft_engine.types.membership import NodeAddress
from raft_engine.types.metrics import Alarm, RaftMetrics

logger = logging.getLogger("raft_engine.node")


def _collect_cycles() -> None:
    """Free objects that refer to each other, such as a stopped engine with its caches. `serve`
    makes automatic collections very rare.
    """
    was_frozen = gc.get_freeze_count() > 0
    gc.unfreeze()
    gc.collect()
    if was_frozen:
        gc.freeze()


class OperatedNode(ABC):
    """A `NodeControl` around a `Member`. Subclasses provide the state machine."""

    def __init__(
        self,
        config: NodeConfig,
        data_dir: DataDir,
        ending: asyncio.Event,
        *,
        on_failure: Callable[[], None] = lambda: None,
        loaded_tls: LoadedTls | None = None,
    ) -> None:
        """
        Args:
            ending: set when the node is asked to end.
            on_failure: called when an engine has failed.
            loaded_tls: what the files of `config.tls` hold.
        """
        self._config = config
        self._data_dir = data_dir
        self._ending = ending
        self.security = config.security
        self.tls = NodeTls(loaded_tls)
        self._certificates = CertificateWatch(self.tls, config.node_id, config.advertise.management)
        self._tokens = TokenFile(lambda: self._config, self._use_config)
        self.audit = AuditLog(AuditFile(config.data_dir), config.node_id)
        self.store: KeyValueStore = MemoryStore()
        """Empty until the engine starts for the first time."""
        self._member = Member(
            data_dir,
            config.raft,
            listen_raft=config.listen_raft,
            address=config.advertise,
            make_state_machine=self._open_state_machine,
            release_state_machine=self._close_state_machine,
            started=self._take_engine,
            on_failure=on_failure,
            forwarded=self._forwarded,
            status=self._status,
            tls=self.tls,
        )

        self._upload = UploadedBackup(self._member, lambda: self.advertised, lambda: self.state_kind)

    @property
    def state_kind(self) -> StateKind:
        """The kind of backups with which this node can begin a cluster."""
        return KEY_VALUE_STATE

    @abstractmethod
    def _open_state_machine(self) -> StateMachine:
        """Return the state machine for an engine that will start."""

    def _take_engine(self, raft: Raft) -> None:
        known = raft.metrics().membership.log_id.index

        def record(event: str, facts: dict[str, object]) -> None:
            # the changes of members in the log are committed again after every start
            if not (isinstance(index := facts.get("index"), int) and index <= known):
                self.audit.note(event, cluster_id=self.cluster_id or None, **facts)

        raft.record_with(record)
        if self.engine_starts == 1:
            self.audit.note("started", version=self.version)
        self._engine_started(raft)

    def _engine_started(self, raft: Raft) -> None:  # noqa: B027 (optional)
        """Take an engine that has started."""

    @property
    def _forwarded(self) -> Submit | None:
        """What carries out the writes that other nodes forward; None: they are refused."""
        return None

    def _close_state_machine(self) -> None:
        self.store.close()

    def _watch_tokens(self) -> asyncio.Task[None]:
        """Start the task that follows changes of the tokens file."""
        return asyncio.create_task(keep_checking(self._tokens.check), name="raft-tokens")

    def _use_config(self, config: NodeConfig) -> None:
        """Replace the settings, and with them who has access."""
        self.audit.change_access(self.security, config.security)
        if self.security.has_admin and not config.security.has_admin:
            logger.warning("no admin is left in %s, so nobody can change members or rebuild this node", config.tokens_file)
        self._config, self.security = config, config.security

    async def _status(self) -> bytes:
        """Return the status for another member."""
        # loaded when it is needed, as an application may have no endpoint
        module = await asyncio.to_thread(importlib.import_module, "raft_engine.management.routes.cluster_status")
        status: bytes = await module.encoded_status(self)
        return status

    # -- what the endpoint sees --------------------------------------------------------------------

    @property
    def has_store(self) -> bool:
        return True

    @property
    def application(self) -> Application | None:
        return None

    @property
    def cluster(self) -> str:
        return self._config.cluster

    @property
    def cluster_id(self) -> str:
        return self._data_dir.identity.cluster_id

    @property
    def node_id(self) -> NodeId:
        return self._config.node_id

    @property
    def incarnation(self) -> Incarnation:
        return self._data_dir.identity.incarnation

    @property
    def continues(self) -> dict[str, LogId]:
        return {old.cluster_id: old.last for old in self._data_dir.identity.replaces if old.last is not None}

    @property
    def boot_count(self) -> int:
        return self._data_dir.identity.boot_count

    @property
    def engine_starts(self) -> int:
        return self._member.engine_starts

    @property
    def version(self) -> str:
        return __version__

    @property
    def bootstrap_state(self) -> BootstrapState:
        return self._member.bootstrap_state

    @property
    def advertised(self) -> NodeAddress:
        return self.tls.secured(self._config.advertise)

    @property
    def election_timeout_max_ms(self) -> float:
        return self._config.raft.election_timeout_max_ms

    @property
    def settings(self) -> Mapping[str, object]:
        return settings_by_name(self._config)

    @property
    def raft(self) -> Raft | None:
        return self._member.raft

    @property
    def last_metrics(self) -> RaftMetrics | None:
        return self._member.last_metrics

    @property
    def fatal(self) -> str | None:
        raft = self._member.raft
        return raft.fatal if raft is not None else self._member.failure

    @property
    def alarms(self) -> tuple[Alarm, ...]:
        return (
            *self._config.alarms,
            *self._certificates.alarms,
            *self._tokens.alarms,
            *self._member.alarms,
            *self.audit.alarms,
        )

    # -- its levers --------------------------------------------------------------------------------

    async def stop_raft(self) -> None:
        await self._member.stop_raft()
        _collect_cycles()

    async def start_raft(self) -> None:
        await self._member.start_raft()

    async def wipe(self, recover_until: LogId, reason: str) -> str:
        return await self._member.wipe(recover_until, reason)

    async def restore(self, retired: str) -> str:
        return await self._member.restore(retired)

    async def retired(self) -> list[Retired]:
        return await asyncio.to_thread(list_retired, self._data_dir.path, self.continues, Files())

    async def remove_retired(self, name: str) -> None:
        await asyncio.to_thread(remove_retired, self._data_dir.path, name, Files())

    async def init(self, members: Mapping[NodeId, NodeAddress]) -> None:
        await self._member.init(members)

    async def take_backup(self, part: Part) -> Received:
        return await self._upload.take(part)

    async def abort_init(self) -> None:
        await self._member.abort_init()

    async def identify(self, node_id: NodeId, raft_address: str) -> PeerId:
        return await self._member.identify(node_id, raft_address)

    async def ask_status(self, node_id: NodeId, address: NodeAddress) -> bytes:
        return await self._member.ask_status(node_id, address)

    def request_shutdown(self) -> None:
        self._ending.set()

    def free_bytes(self) -> int:
        return self._data_dir.free_bytes()
