"""A node: a data directory, the engine that runs on it, and the management endpoint.

`raft-engine serve` and `open_raft` both build a `NodeConfig` and call `Node.open`. They differ only
in the `Host`, which provides the state machine. The endpoint keeps running while the engine is
stopped, wiped or failed, so that an operator can find and fix the cause.
"""

from __future__ import annotations

import asyncio
import gc
import importlib
import logging
import os
import signal
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from typing import Final

import msgspec

from raft_engine.api.engine_view import outline_of
from raft_engine.api.raft import Raft
from raft_engine.build import __version__, is_compiled
from raft_engine.common.programs import with_algorithm
from raft_engine.common.system.threads import in_daemon_thread, in_thread, release_threads
from raft_engine.core.reporting import removal_alarm
from raft_engine.kv.expiry import ExpiryCounts
from raft_engine.kv.memory_store import MemoryStore
from raft_engine.kv.store import KeyValueStore
from raft_engine.lifecycle.early_copy import EarlyCopy, send_copy
from raft_engine.lifecycle.member import Member
from raft_engine.lifecycle.uploaded_backup import Part, Received, UploadedBackup
from raft_engine.management.audit import AuditLog
from raft_engine.management.control import Application
from raft_engine.server.address_warnings import address_warnings
from raft_engine.server.certificate_alarms import why_misnamed
from raft_engine.server.certificate_watch import CertificateWatch, load_in_thread
from raft_engine.server.decommissioned import Decommissioned, is_refused_by_voters
from raft_engine.server.node_config import NodeConfig, settings_by_name, why_not_reached
from raft_engine.server.outages import Outages
from raft_engine.server.peer_revocations import ASK_REVOKED, PeerRevocations, report_of
from raft_engine.server.scrub import Scrub
from raft_engine.server.settings_file import SettingsFile
from raft_engine.server.token_file import TokenFile
from raft_engine.storage.directory.audit_file import AuditFile
from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.storage.directory.disk_usage import DiskUsage, measure_disk
from raft_engine.storage.directory.new_cluster import StateKind
from raft_engine.storage.directory.retired import Retired, list_retired, remove_retired
from raft_engine.storage.files import Files
from raft_engine.storage.identity import DirectoryGoneError
from raft_engine.storage.inspect.report import log_problems
from raft_engine.storage.interface import StateMachine
from raft_engine.store_access.admission import Admission
from raft_engine.store_access.forwarded_keys import KeyForwarder
from raft_engine.store_access.reserve import Reserve
from raft_engine.store_access.room import ASK_ROOM
from raft_engine.store_access.store_reads import CountsReader
from raft_engine.transport.credentials import LoadedTls, NodeTls
from raft_engine.transport.dual_stack import DualStack
from raft_engine.transport.forwarding import Submit
from raft_engine.types.comparison import Comparison
from raft_engine.types.deploys import ASK_NEEDS, Needs, SetAside
from raft_engine.types.ids import Incarnation, NodeId
from raft_engine.types.log_id import LogId
from raft_engine.types.membership import NodeAddress
from raft_engine.types.metrics import Alarm, is_removed
from raft_engine.types.outcomes import Refusal
lazy from raft_engine.management.http.server import ManagementServer

logger = logging.getLogger("raft_engine.node")

_REFUSALS_INTERVAL_S: Final = 0.5


class Host(ABC):
    """Provides the state machine of one node: the key-value store, or the class of an application.

    Attributes:
        node: The node, which sets this attribute before it calls any method.
        has_store: Whether clients may use the node's `store`. Otherwise the store has only raftctl's own keys.
        is_renewed: Whether the state machine is created or opened anew for each engine. Only then may a
            halted engine restart by itself, because a reused object may hold part of the batch that failed.
        forwarded: Carries out the writes that other nodes forward. With None, such writes are
            refused.
        application: Carries out the calls of processes that are not members. It is None unless the
            state machine is a replicated class.
    """

    node: Node
    has_store: bool
    is_renewed = True
    forwarded: Submit | None = None
    application: Application | None = None

    @property
    @abstractmethod
    def machine_name(self) -> str:
        """The name and version of the present state machine."""

    @property
    def program(self) -> str:
        """The state machine and the hash of its digests. Only the digests of equal programs are compared."""
        return with_algorithm(self.machine_name)

    @property
    def version(self) -> str:
        """The version of the application that operators see, or "" for the key-value store."""
        return ""

    @property
    @abstractmethod
    def state_kind(self) -> StateKind:
        """The kind of backups with which the node can begin a cluster."""

    @abstractmethod
    def open_state_machine(self) -> StateMachine:
        """Return the state machine for an engine that is about to start, and set the node's `store`.

        The state machine's kind must pass `node.member.kind.admit` first. With `has_store`, the call is made in a thread.
        """

    def check_closed_state(self) -> None:  # noqa: B027 (optional)
        """Raise `StorageError` if the files of the closed state machine lack what the snapshot covers. Blocks."""

    def engine_started(self, raft: Raft) -> None:  # noqa: B027 (optional)
        """Begin the work that accompanies an engine."""

    async def check_start(self) -> None:  # noqa: B027 (optional)
        """Raise `ConfigError` if the state machine must not serve beside those of the other members."""

    async def needs(self) -> Needs | None:
        """Return what another member must know for `check_start`, if a replicated class runs."""
        return None

    def set_aside(self) -> SetAside | None:
        """Return what an unfinished deploy of a replicated class holds back."""
        return None

    def alarms(self, of_node: tuple[Alarm, ...]) -> tuple[Alarm, ...]:
        """Return the alarms `of_node`, followed by those of the state machine. The host may replace their hints."""
        return of_node

    async def prepare_stop(self) -> None:  # noqa: B027 (optional)
        """Prepare a clean stop of the engine, after leadership was handed over."""

    def begin_closing(self) -> None:  # noqa: B027 (optional)
        """End the host's own work, before the node stops its engine for the last time."""

    async def close(self) -> None:  # noqa: B027 (optional)
        """Release what the host still holds, after the engine has stopped."""


class Node:
    """One running node. `await Node.open(config, host)` starts it, and `close` or `run` ends it.

    The management endpoint uses the node as a `NodeControl`, which documents the properties and
    actions.

    Attributes:
        config: The settings in use. They change when node.toml or the tokens are read again.
        store: The keys of the present state machine. The store is empty until the engine first
            starts.
        member: Starts, stops and wipes the engine.
        has_failed: Whether the node ends because its engine failed.
        stays_on_full_disk: See `open`.
    """

    version = __version__

    def __init__(
        self,
        config: NodeConfig,
        host: Host,
        ending: asyncio.Event | None,
        settings_file: SettingsFile | None,
        loaded_tls: LoadedTls | None,
        *,
        ends_on_failure: bool,
        stays_on_full_disk: bool = False,
    ) -> None:
        self.data_dir = DataDir(
            config.data_dir,
            config.cluster,
            config.node_id,
            open_stores=False,
            snapshots_to_keep=config.snapshots_to_keep,
            may_be_full=stays_on_full_disk,
        )
        self.config = config
        self.cluster = config.cluster
        self.node_id = config.node_id
        self.has_store = host.has_store
        self.security = config.security
        self.tls = NodeTls(loaded_tls)
        self.tls.has_endpoint = bool(config.listen_management)
        self.audit = AuditLog(AuditFile(config.data_dir), config.node_id)
        self.store: KeyValueStore = MemoryStore()
        self.forwarder: KeyForwarder | None = None
        self.reserve: Reserve | None = None
        self.admission: Admission | None = None
        self.forwards_writes = config.forward_writes
        self.counts = CountsReader(self.data_dir.free_bytes, self.data_dir.log_bytes)
        self.expiry = ExpiryCounts()
        self.has_failed = False
        self._ends_on_failure = ends_on_failure
        self.stays_on_full_disk = stays_on_full_disk
        self._scrub: Scrub | None = None
        self._host = host
        host.node = self
        self._ending = ending
        self._owns_process = ending is not None
        """Whether the process exists to run this node. Otherwise the node is part of an application."""
        self._file = settings_file
        """The node.toml, or None if the settings do not come from a file."""
        self._server: ManagementServer | None = None
        self._management_stack = DualStack(config.management_ipv4)
        self._certificates = CertificateWatch(self.tls, config.node_id, config.advertise.management)
        self._tokens = TokenFile(lambda: self.config, self._use_config)
        self._watches: list[asyncio.Task[None]] = []
        self._reading: asyncio.Future[None] | None = None
        """The latest task of `read_security`. The event loop alone would not keep it alive."""
        self.member = Member(
            self.data_dir,
            config.raft,
            listen_raft=config.listen_raft,
            address=config.advertise,
            make_state_machine=host.open_state_machine,
            makes_in_thread=host.has_store,  # the key-value store may have to convert or check its whole database
            release_state_machine=lambda: self.store.close(),  # noqa: PLW0108 (each engine has its own store)
            check_closed_state=host.check_closed_state,
            started=self._engine_started,
            on_failure=self._engine_failed,
            forwarded=host.forwarded,
            status=self._answer_member,
            copies=lambda hello, stream: send_copy(self.member, self.store, hello, stream),
            tls=self.tls,
            dual_stack=DualStack(config.raft_ipv4),
        )
        self.early_copy = EarlyCopy(self.member)
        self._upload = UploadedBackup(self.member, lambda: self.advertised, lambda: host.state_kind)
        self._revocations = PeerRevocations(
            config.security, self.member.other_members, self.member.ask_status, self._update_security
        )
        self._decommissioned = Decommissioned(lambda: self.election_timeout_max_ms)
        self.tls.decommissioned = self._refused_nodes

    @classmethod
    async def open(
        cls,
        config: NodeConfig,
        host: Host,
        ending: asyncio.Event | None = None,
        *,
        settings_file: SettingsFile | None = None,
        starts_engine: bool = True,
        ends_on_failure: bool = False,
        stays_on_damage: bool = False,
        stays_on_full_disk: bool = False,
    ) -> Node:
        """Lock the data directory, start the engine, listen, and begin to form the cluster.

        Args:
            config: The checked settings.
            host: Provides the state machine.
            ending: The event that ends `run`. Without this event, the node belongs to an
                application, which calls `close`; an operator's request to shut down then sends
                SIGTERM to the process.
            settings_file: The node.toml, which is read again whenever the engine is restarted.
            starts_engine: False starts only the endpoint, so that a node whose log cannot be opened
                can be wiped.
            ends_on_failure: End the node when its engine has failed, instead of keeping the endpoint.
            stays_on_damage: Start the endpoint even if damage or a failing disk keeps the engine from starting.
            stays_on_full_disk: Start and keep the endpoint, even with `ends_on_failure`, while the disk is full
                or has another transient error.

        Raises:
            ConfigError: The certificate files or the state machine cannot be used.
            StorageError: The directory cannot be used.
            TransportError: The node cannot listen on an address.
        """
        for alarm in config.alarms:  # log these before a start can fail, because without an endpoint only the log shows them
            _log_alarm(alarm)
        loaded_tls = await load_in_thread(config.tls, config.node_id)
        node = cls(
            config,
            host,
            ending,
            settings_file,
            loaded_tls,
            ends_on_failure=ends_on_failure,
            stays_on_full_disk=stays_on_full_disk,
        )
        try:
            await node.early_copy.open()
            if not starts_engine:
                await node.member.stay_stopped()
            elif stays_on_damage or stays_on_full_disk:  # the endpoint stays, even if the engine cannot start
                await node.member.start_or_stay(on_damage=stays_on_damage)
            else:
                await node.member.start_raft()
            await host.check_start()
            await node._learn_refusals()
            await node._listen()
        except BaseException:
            await node.close()
            raise
        node._watch_files()
        node._log_start()
        node._watches.append(asyncio.create_task(node._warn_of_addresses(), name="raft-names"))
        outages = Outages(node.audit.note, config.raft.election_timeout_max_ms)
        node._watches.append(asyncio.create_task(outages.keep_checking(lambda: node.raft), name="raft-outages"))
        if not starts_engine:
            logger.warning(
                "the engine is stopped, as requested; rebuild the node (raftctl rejoin-node %d) or start it (POST /v1/node/start-raft)",
                node.node_id,
            )
        elif config.bootstrap is not None:
            node.member.forming.first.begin(config.bootstrap)  # form the cluster with its first members
        return node

    async def run(self, on_end: Callable[[], None] = lambda: None) -> None:
        """Wait until `ending` is set, call `on_end`, and close the node."""
        assert self._ending is not None, "an application closes its node itself"
        await self._ending.wait()
        on_end()
        logger.info("node %d shuts down", self.node_id)
        await self.close()

    async def close(self) -> None:
        """Hand over leadership, and stop the engine and the rest of the node. Every waiting call is answered."""
        try:
            await self.member.hand_over()  # while the host can still forward the writes that a transfer holds
            await self._host.prepare_stop()
        finally:  # these steps are optional, so their failure or cancellation must not leave the node running
            await self._release()

    async def _release(self) -> None:
        """Stop the engine and the endpoint, and unlock the data directory."""
        for watch in self._watches:
            watch.cancel()
        self._host.begin_closing()
        # This answers every waiting caller, so the endpoint has no request left to wait for.
        await self.member.stop_raft()
        if self._server is not None:
            await self._server.stop()
        await self.early_copy.close()
        await self._host.close()
        await self.audit.close()
        await self.member.close()
        release_threads()

    async def _learn_refusals(self) -> None:
        """Find out whom to refuse although the node's own files admit them, and keep that up to date."""
        self._watches.append(asyncio.create_task(self._revocations.keep_asking(), name="raft-revocations"))
        await self._revocations.first_answers()
        self._update_security()
        self._watches.append(asyncio.create_task(self._follow_members(), name="raft-decommissioned"))

    async def _follow_members(self) -> None:
        while True:
            await asyncio.sleep(_REFUSALS_INTERVAL_S)
            if self.config.security.notes.decommissioned:
                self._update_security()

    async def _listen(self) -> None:
        if self.config.listen_management:
            host_name, _, port = self.config.listen_management.rpartition(":")
            self._server = ManagementServer(self, self._management_stack)
            await self._server.start(host_name.strip("[]"), int(port))

    def _watch_files(self) -> None:
        """Watch node.toml, the tokens and the certificates for changes.

        A node.toml may be edited to name tokens or certificates, so with that file both are always watched.
        """
        sources: list[SettingsFile | TokenFile | CertificateWatch] = []
        if self._file is not None:
            sources += [self._file, self._tokens, self._certificates]
        else:
            if self.config.tokens_file is not None:
                sources.append(self._tokens)
            if self.config.tls is not None:
                sources.append(self._certificates)
        self._watches += [
            asyncio.create_task(source.watch.keep_checking(source.check), name="raft-files") for source in sources
        ]

    def _log_start(self) -> None:
        config = self.config
        scheme = "http" if self.tls.loaded is None else "https"
        logger.info(
            "node %d of cluster %r (incarnation %s, boot %d, %s): management %s, peers %s, data %s%s",
            self.node_id,
            self.cluster,
            self.incarnation[:8],
            self.boot_count,
            self.member.bootstrap_state,
            f"{scheme}://{config.listen_management}" if self._server else "none",
            config.listen_raft,
            config.data_dir,
            ", compiled build" if is_compiled() else "",
        )
        if self._file is not None:  # the warnings name settings of node.toml
            for problem in (why_not_reached(config), why_misnamed(self.tls.loaded, config.advertise.management)):
                if problem:
                    logger.warning("%s", problem)
        self._log_certificate_alarms()

    async def _warn_of_addresses(self) -> None:
        """Log the ports that cannot be reached as advertised. The look-ups may be slow, so no start waits for this."""
        stored = {} if self.raft is None else self.raft.metrics().membership.membership.nodes
        members = stored or self.config.bootstrap or {}
        for warning in await address_warnings(self.config, members, has_file=self._file is not None):
            logger.warning("%s", warning)

    def _log_certificate_alarms(self) -> None:
        """Log the alarms about certificates, with the hints that the host gives them."""
        certificate_alarms = tuple(self._certificates.alarms)
        all_alarms = self._host.alarms(certificate_alarms)
        # The host returns the given alarms first, each with its hint, and then its own alarms.
        with_hints = all_alarms[: len(certificate_alarms)]
        for alarm in with_hints:
            _log_alarm(alarm)

    def _audit_events_of(self, raft: Raft) -> None:
        """Write the elections and membership changes that an engine sees to the audit log."""
        last_change_at_start = raft.metrics().membership.log_id

        def record(event: str, facts: dict[str, object]) -> None:
            if not _is_replayed_change(facts, last_change_at_start):
                self.audit.note(event, cluster_id=self.cluster_id or None, **facts)

        raft.record_with(record)

    def _engine_started(self, raft: Raft) -> None:
        self._audit_events_of(raft)
        self.early_copy.engine_started(raft)
        if self.member.engine_starts == 1:
            self.audit.note("started", version=self.version)
        self._scrub = Scrub(
            raft,
            self.store,
            self.data_dir,
            ask=self.member.ask_status,
            interval_s=self.config.scrub_interval_s,
            machine=self._host,
        )
        raft.owns(self._scrub.damage.store_before_purge)
        if self._host.is_renewed:
            self._scrub.examine(self.member)
        self._host.engine_started(raft)
        # Nothing refers to the previous engine any more, so its memory can be freed. If that engine never
        # reached a term, it held no data, and a collection is not worth its time.
        previous = self.member.last_metrics
        if previous is not None and previous.term:
            _collect_cycles(owns_process=self._owns_process)

    def _engine_failed(self) -> None:
        """End the node if it was opened with `ends_on_failure`, unless it waits for its disk to recover."""
        # A failure is not final if its cause may pass.
        waits_for_disk = self.stays_on_full_disk and self.member.final_failure() is None
        if self._ends_on_failure and not waits_for_disk:
            logger.error("the engine failed, so the process exits (--exit-on-failure)")
            self.has_failed = True
            self.request_shutdown()
        else:
            _collect_cycles(owns_process=self._owns_process)

    async def _answer_member(self, question: int | None) -> bytes:
        """Return the JSON answer to another member's status request.

        The request's field `digest_at` carries one of five questions:
        None asks for the status, `ASK_NEEDS` for `Host.needs`, `ASK_ROOM` for the room on the disk, and `ASK_REVOKED` for
        the revoked credentials. Any other value goes to the scrub, which reads it as the index of a digest.
        """
        if question is None:
            return await self._encoded_status()
        if question == ASK_ROOM:
            return msgspec.json.encode(None if self.reserve is None else await self.reserve.own.fresh_report())
        if question == ASK_REVOKED:
            return report_of(self.config.security)
        if question == ASK_NEEDS:
            return msgspec.json.encode(await self._host.needs())
        return b"null" if self.scrub is None else await self.scrub.answer(question)

    async def _encoded_status(self) -> bytes:
        # An application without an endpoint may never need this module, so it is imported late. The import
        # gets a thread of its own, because the threads of `in_thread` may all be waiting for the disk.
        name = "raft_engine.management.routes.cluster_status"
        module = await in_daemon_thread(lambda: importlib.import_module(name), "raft-import")
        status: bytes = await module.encoded_status(self)
        return status

    # -- settings that change while the node runs --------------------------------------------------

    def read_security(self) -> None:
        """Begin to read tokens, allowed hosts and certificates again."""
        self._reading = asyncio.ensure_future(self._read_security())

    async def _read_security(self) -> None:
        if self._file is not None:
            await self._use_security(await self._file.read_security(self.config))

    async def _use_security(self, config: NodeConfig) -> None:
        """Use these settings. If their certificate files cannot be used, the present certificates stay."""
        are_certificates_usable = await self._certificates.use(config.tls, config.advertise.management)
        if not are_certificates_usable:
            present_tls = self.config.tls
            security = msgspec.structs.replace(config.security, tls=present_tls)
            config = msgspec.structs.replace(config, tls=present_tls, security=security)
        self._use_config(config)

    def _use_config(self, config: NodeConfig) -> None:
        """Replace the settings, which include who has access."""
        self.audit.record_access(self.security, config.security)
        if self.security.has_admin and not config.security.has_admin:
            logger.warning(
                "no admin is left in %s, so no client can change members or rebuild this node", config.tokens_file
            )
        self.config = config
        self._revocations.note_file(config.security)
        self._update_security()
        self.member.dual_stack.use(config.raft_ipv4)
        self._management_stack.use(config.management_ipv4)

    def _update_security(self) -> None:
        """Set `security` to the rules of the files, with whom the node refuses beyond them."""
        before = self.security
        now = msgspec.structs.replace(
            self.config.security, refused_ids=self._revocations.ids, refused_nodes=self._refused_nodes()
        )
        if now != before:  # a new object makes the endpoint check all of its clients again
            self.security = now
        if now.refused_nodes - before.refused_nodes:
            self.tls.on_change()  # closes their connections

    def _refused_nodes(self) -> frozenset[NodeId]:
        noted = self.config.security.notes.decommissioned
        if not noted:
            return noted
        if self.raft is None:
            return self._decommissioned.refused_without_engine(noted, self.member.other_members())
        return self._decommissioned.refused(noted, self.raft.metrics())

    # -- what the endpoint sees --------------------------------------------------------------------

    @property
    def read_refusal(self) -> Refusal | None:
        """Why the application may not read linearizably, if the latest engine's scrub forbids that."""
        return None if self._scrub is None else self._scrub.read_refusal

    @property
    def scrub(self) -> Scrub | None:
        return None if self.raft is None else self._scrub

    @property
    def is_removed(self) -> bool:
        seen = self.member.last_metrics if self.raft is None else outline_of(self.raft)
        return seen is not None and (
            is_removed(seen)
            or self.member.learner_removal.is_known(seen.membership)
            or is_refused_by_voters(seen, self.tls.decommissioned_by)
        )

    def _removal_alarms(self) -> tuple[Alarm, ...]:
        """Return the alarm `removed` for a node whose engine cannot learn of it: a learner, or a decommissioned node."""
        if self.raft is None or not self.is_removed or is_removed(outline_of(self.raft)):
            return ()
        return (removal_alarm(self.node_id, "according to the voters"),)

    @property
    def comparison(self) -> Comparison | None:
        return None if self.scrub is None else self.scrub.last

    @property
    def program(self) -> str:
        return self._host.program

    @property
    def application_version(self) -> str:
        return self._host.version

    @property
    def set_aside(self) -> SetAside | None:
        return self._host.set_aside()

    @property
    def application(self) -> Application | None:
        return self._host.application

    @property
    def cluster_id(self) -> str:
        return self.data_dir.identity.cluster_id

    @property
    def incarnation(self) -> Incarnation:
        return self.data_dir.identity.incarnation

    @property
    def continues(self) -> dict[str, LogId]:
        """The last entry that this cluster took over from each cluster that it replaced, by that cluster's id."""
        return {old.cluster_id: old.last for old in self.data_dir.identity.replaces if old.last is not None}

    @property
    def boot_count(self) -> int:
        return self.data_dir.identity.boot_count

    @property
    def advertised(self) -> NodeAddress:
        return self.tls.secured(self.config.advertise)

    @property
    def election_timeout_max_ms(self) -> float:
        return self.config.raft.election_timeout_max_ms

    @property
    def leader_priority(self) -> int:
        return self.config.raft.leader_priority

    @property
    def settings(self) -> Mapping[str, object]:
        return settings_by_name(self.config)

    @property
    def raft(self) -> Raft | None:
        return self.member.raft

    @property
    def fatal(self) -> str | None:
        return None if (error := self.member.error) is None else str(error)

    @property
    def fatal_code(self) -> str:
        return "directory_gone" if isinstance(self.member.error, DirectoryGoneError) else "engine_failed"

    @property
    def alarms(self) -> tuple[Alarm, ...]:
        of_node = (
            *self.config.alarms,
            *self._certificates.alarms,
            *self._tokens.alarms,
            *self.member.alarms,
            *self._removal_alarms(),
            *self.member.forming.directory_alarms(),
            *self.audit.alarms,
            *(self.scrub.alarms() if self.scrub is not None else ()),
            *(self._file.alarms if self._file is not None else ()),
        )
        return self._host.alarms(of_node)

    # -- what the endpoint does --------------------------------------------------------------------

    async def stop_raft(self) -> None:
        await self.member.hand_over()
        await self._host.prepare_stop()
        await self.member.stop_raft()

    async def start_raft(self) -> None:
        if self._file is not None and self.member.raft is None:
            settings_for_restart = await self._file.take_up(self.config)
            await self._use_security(settings_for_restart)
            config = self.config  # those settings, but with the earlier [tls] if the new certificates cannot be used
            self.data_dir.snapshots_to_keep = config.snapshots_to_keep
            self.forwards_writes = config.forward_writes
            self.member.use(config.raft, config.listen_raft, config.advertise)
        await self.member.start_raft()

    async def check_log(self) -> list[str]:
        return await in_thread(log_problems, self.data_dir.path)

    async def disk_usage(self) -> DiskUsage:
        return await in_thread(measure_disk, self.data_dir.path)

    async def retired(self) -> list[Retired]:
        return await in_thread(list_retired, self.data_dir.path, self.continues, Files())

    async def remove_retired(self, name: str) -> None:
        await in_thread(remove_retired, self.data_dir.path, name, Files())

    async def take_backup(self, part: Part) -> Received:
        return await self._upload.take(part)

    def request_shutdown(self) -> None:
        if self._ending is not None:
            self._ending.set()
        else:  # send SIGTERM as a supervisor would; the application closes the node when it exits
            os.kill(os.getpid(), signal.SIGTERM)


def _is_replayed_change(facts: Mapping[str, object], last_change_at_start: LogId) -> bool:
    """Return whether an event is a change of members that the log already held when the engine started.

    Such changes are committed again after every start. The index alone does not identify them, because a later
    leader may replace the last one by a new change at the same or a lower index. That change has a higher term.
    """
    index = facts.get("index")
    term = facts.get("term")
    if not isinstance(index, int) or not isinstance(term, int):
        return False
    return index <= last_change_at_start.index and term <= last_change_at_start.term


def _log_alarm(alarm: Alarm) -> None:
    logger.warning("%s: %s (hint: %s)", alarm.code, alarm.detail, alarm.hint)


def _collect_cycles(*, owns_process: bool) -> None:
    """Free objects that refer to each other, such as a stopped engine with its caches.

    `serve` makes automatic collections very rare, so this one is explicit. `serve` also freezes its objects,
    which hides them from the collector, so they are unfrozen for the collection. In an application's process,
    frozen objects are the application's business, and stay frozen.
    """
    was_frozen = owns_process and gc.get_freeze_count() > 0
    if was_frozen:
        gc.unfreeze()
    gc.collect()
    if was_frozen:
        gc.freeze()
