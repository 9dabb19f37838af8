"""A machine with a real node: its files, its process, and a look at its state from outside."""

from __future__ import annotations

import asyncio
import json
import shutil

from raft_engine.errors import RaftError
from raft_engine.kv.commands import encode_put
from raft_engine.management.kept_backups import RESUMED_WITHIN_S
from raft_engine.runtime import log_worker
from raft_engine.server.key_value_host import KeyValueHost
from raft_engine.server.node import Node
from raft_engine.server.node_config import load_node_config
from raft_engine.server.settings_file import SettingsFile
from raft_engine.service.served_class import ServedHost
from raft_engine.storage import early_copy_file
from raft_engine.storage.directory.data_dir import STATE_MACHINE_DIRECTORY, DataDir
from raft_engine.storage.log.segment_log import LOG_DIRECTORY
from tests.kv.database_files import execute
from tests.operator.kernel import Loop, Process, kernel, wait_for, wake_all
from tests.operator.network import network

APPLICATION = "tests.operator.application:Register"
ELECTION_S = 1.5
BALLAST = "raftctl/ballast"
"""A key with a large value, which the ledger ignores."""
BALLAST_MARK = b"[intact page.]"
_DAMAGE_MARK = b"[damaged page]"
_NODE_TOML = """\
cluster = "{cluster}"
node_id = {id}
data_dir = "data"
state_machine.kind = "{store}"
[listen]
raft = "{host}:7101"
management = "{host}:9101"
[security]
allowed_hosts = ["127.3.0.1"]
{tokens}
[raft]
heartbeat_interval_ms = 300
election_timeout_min_ms = 900
election_timeout_max_ms = 1500
reconnect_backoff_min_ms = 200
busy_poll_us = 0
snapshot_logs_since_last = 0
max_in_snapshot_log_to_keep = {kept_entries}
"""


class NodeProcess(Process):
    """One run of `raft-engine serve`."""

    def __init__(self, machine):
        super().__init__(f"node {machine.id}")
        self.machine, self.host, self.hostname = machine, machine.host, f"machine{machine.id}"
        self.is_unplugged = False
        self.hangs_since = None
        """Since when its log stores nothing."""
        self._writers = []

    def measure_disk(self):
        size_bytes = self.machine.disk_bytes
        return super().measure_disk() if size_bytes is None else (size_bytes, max(0, size_bytes - self.machine.used_bytes))

    def wait_for_disk(self):
        wait_for(lambda: self.hangs_since is None, self._writers)

    def resume(self):
        """Let the process and its disk go on."""
        self.hangs_since = None
        wake_all(self._writers)
        super().resume()


class Machine:
    """`node`: None while no process runs. `is_old`: it reports the version of the last release."""

    def __init__(self, root, cluster, node_id, *, store, tokens, note, kept_entries, is_old=False, priority=0):
        self.note = note
        self.id, self.cluster, self.is_old = node_id, cluster, is_old
        self.application = APPLICATION if store == "application" else None
        self.host = f"127.{1 if cluster == 'orders' else 2}.0.{node_id}"
        self.address, self.url = f"{self.host}:9101", f"http://{self.host}:9101"
        self.member = f"{node_id}={self.host}:7101,{self.url}"
        self.directory = root / f"{cluster}-{node_id}"
        self.config, self.data = self.directory / "node.toml", self.directory / "data"
        self.directory.mkdir()
        self.config.write_text(
            _NODE_TOML.format(
                cluster=cluster,
                id=node_id,
                host=self.host,
                store="disk" if self.application else store,
                tokens=f'tokens = "{tokens}"' if tokens else "",
                kept_entries=kept_entries,
            )
            + (f"leader_priority = {priority}\n" if priority else "")
        )
        self.node = self.process = None
        self.is_destroyed = False
        """It never runs again, unless a new machine takes its place."""
        self.stopped_by = self.wiped_by = None
        """The command whose request has stopped or wiped its engine last."""
        self.wipes = 0
        self.stays_on_damage = self._was_damaged = False
        self.disk_bytes = None
        """The size of its disk, if that is small. The node measures it, but no write fails."""
        self._thread = self._ending = self._loop = None
        self._starting, self._seen = [], ()

    def start(self):
        """Start its process, unless it runs; return when it listens, or has failed."""
        if self.process is not None and not self.process.is_unplugged:
            return
        if self._thread is not None:
            self._thread.join()
        if self.process is None:
            self.process, self.stopped_by, self.is_destroyed = NodeProcess(self), None, False
            self._thread = self.process.spawn(self._run, self.process)
        wait_for(lambda: self.node is not None or self.process is None, self._starting)

    def _run(self, process):
        self._loop = loop = Loop()
        try:
            loop.run_until_complete(self._serve(process))
        except RaftError as error:
            self.note(f"node {self.id} does not start: {error}")
        finally:
            self.node = self.process = None
            wake_all(self._starting)
            process.kill()

    async def _serve(self, process):
        self._ending = asyncio.Event()
        host = ServedHost(APPLICATION) if self.application else KeyValueHost()
        node = await Node.open(
            load_node_config(self.config),
            host,
            self._ending,
            settings_file=SettingsFile(self.config),
            stays_on_damage=self.stays_on_damage,
        )
        node.machine = self
        if process.is_unplugged:
            self._ending.set()
        else:
            self.node = node
        wake_all(self._starting)
        await node.run()

    def stop(self, *, kill=False):
        """End its process. A killed one is cut off at once, and records no clean shutdown."""
        if self.process is None:
            return
        self.process.resume()
        if self.node is not None:
            if kill:
                self.node.member.data_dir.end_in_order = lambda: None
            self._loop.call_soon_threadsafe(self._ending.set)
        if kill or self.node is None:
            self.process.is_unplugged, self.node = True, None
            network.unplug(self.process)
        self._thread.join()

    def empty(self):
        """Kill its process, and remove its data."""
        while self.process is not None:
            self.stop(kill=True)
        shutil.rmtree(self.data, ignore_errors=True)
        self.wiped_by = None

    @property
    def used_bytes(self):
        return sum(path.stat().st_size for path in self.data.rglob("*") if path.is_file())

    def leave_free(self, free_bytes):
        """Give it a small disk."""
        self.disk_bytes = self.used_bytes + free_bytes

    def _databases(self):
        return (self.data / STATE_MACHINE_DIRECTORY).glob("*.db")

    def damage_ballast(self):
        """Alter a page of the ballast in its database, during a restart."""
        self.stop()
        (path,) = self._databases()
        execute(path, "PRAGMA wal_checkpoint")  # a stop may leave the ballast in the write-ahead log
        path.write_bytes(path.read_bytes().replace(BALLAST_MARK, _DAMAGE_MARK))
        self._was_damaged = True
        assert self.is_damaged
        self.start()

    @property
    def is_damaged(self):
        """Whether its database has an altered page, whatever the node knows of that."""
        return self._was_damaged and any(_DAMAGE_MARK in path.read_bytes() for path in self._databases())

    @property
    def has_intact_copy(self):
        """Whether it holds undamaged data. If its engine does not run, a log is taken as the sign of data."""
        if self.is_damaged:
            return False
        if (metrics := self.metrics) is None:
            return any((self.data / LOG_DIRECTORY).glob("*"))
        return metrics.recovery is None and metrics.last_log.index > 0

    @property
    def metrics(self):
        """Those of its engine; None if that does not run."""
        raft = self.node.raft if self.node is not None else None
        if raft is None:
            return None
        if self._seen[:2] == (kernel.now, raft):
            return self._seen[2]
        thread, ident = kernel.current, kernel.current.ident
        thread.ident = self._thread.ident  # no other thread runs meanwhile
        try:
            self._seen = (kernel.now, raft, raft.metrics())
        finally:
            thread.ident = ident
        return self._seen[2]

    @property
    def is_busy_with_backup(self):
        """Whether it refuses a new backup, so that the download of an earlier one can go on."""
        endpoint = network.endpoints.get(self.address)
        kept = endpoint and endpoint.app.context.backups._kept
        return bool(kept) and not kept.is_over and kernel.now - kept._used_at < RESUMED_WITHIN_S

    def values(self):
        """Return the clients' keys and values in its state machine."""
        if self.application:
            return dict(self.node._host._machine.inner.values)
        prefixes = (b"app/", b"config/") if self.is_damaged else (b"",)  # the ballast cannot be read
        rows = [row for prefix in prefixes for row in self.node.store.scan(prefix, b"", 10_000)[0]]
        return {key.decode(): value.decode() for key, value, _revision in rows if not key.startswith(b"raftctl/")}

    def call(self, work, timeout_s):
        """Return the result of `await work(node)` in its process; None after an error or that time."""
        results, waiting = [], []

        async def run():
            try:
                results.append(await work(self.node) if self.node is not None else None)
            except RaftError:
                results.append(None)
            wake_all(waiting)

        if self.node is not None:
            self._loop.call_soon_threadsafe(lambda: self._loop.create_task(run()))
            wait_for(results.__len__, waiting, timeout_s)
        return results[0] if results else None

    def write(self, key, value):
        """Return the outcome of a client's write, None if it was not acknowledged."""
        data = json.dumps([key, value]).encode() if self.application else encode_put(key.encode(), value.encode())

        return self.call_engine(lambda raft: raft.client_write(data), 0.5)

    def call_engine(self, work, timeout_s):
        """As `call`, with its engine if that runs."""

        async def run(node):
            return node.raft and await work(node.raft)

        return self.call(run, timeout_s)


def install():
    perform = log_worker.perform
    log_worker.perform = lambda *what: kernel.current.process.wait_for_disk() or perform(*what)
    DataDir.__init__.__kwdefaults__["segment_bytes"] = 16 * 1024
    version = Node.version
    Node.version = property(lambda node: "0.9.0" if kernel.current.process.machine.is_old else version)
    early_copy_file.RESERVE_BYTES = 0
