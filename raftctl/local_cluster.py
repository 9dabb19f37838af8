"""The local cluster of `raftctl dev`: real node processes, each with its own directory, ports and
log.

Only processes that raftctl started are ever stopped: a process is identified by its pid and its
start time.

Both are saved in `sandbox.json`. Several commands may run at once, so each change locks that file, reloads it and
saves it (`Sandbox._editing`). If raftctl dies before it has saved a pid, the next command finds the process and
*adopts* it.
"""

from __future__ import annotations

import contextlib
import json
import os
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path
from typing import Final

import msgspec
lazy import psutil

from raft_engine.common.settings.class_setting import CLASS_OPTION, SHARED
from raft_engine.common.settings.node_toml import parse_node_toml
from raft_engine.common.system.paths import exists, is_directory
from raft_engine.common.texts.text import read_text
from raftctl.advice import Advice, Command
from raftctl.cluster.models import LogId
from raftctl.config.environment import variable, without_secrets
from raftctl.config.file import ContextEntry, read_config
from raftctl.config.locking import exclusive, replace_file
from raftctl.config.paths import config_path, path_of, state_path, variable_path
from raftctl.config.writable import check_writable
from raftctl.deadline import poll
from raftctl.errors import CtlError, usage
lazy from raftctl.credentials.certificate_folder import CertificateFolder, wanted_client, wanted_node

CLUSTER: Final = "dev"
CONTEXT: Final = "dev"
BASE_PORT: Final = 9101
_RAFT_OFFSET: Final = 100
"""Peer ports are this much higher than management ports: 9101 and 9201, as in the documentation."""
_STOP_S: Final = 15.0
_STATE_FILE: Final = "sandbox.json"
_CLIENT: Final = f"client-{CLUSTER}"
_AS_IN_PRODUCTION: Final = {"RAFT_ENGINE_STAY_ON_FULL_DISK": "1"}
"""The variable with which a node on a full disk stays reachable, so that its log can be purged."""
_TLS: Final = """
[security]
tokens = "../certs/tokens"

[tls]
cert = "../certs/node-{number}.crt"
key = "../certs/node-{number}.key"
ca = "../certs/ca.crt"
"""


class NodeProcess(msgspec.Struct):
    """The process of one node.

    Attributes:
        pid: The process id, or 0 if the node is not started.
        began: The start time of the process, in clock ticks since boot.
    """

    management: str
    raft: str
    pid: int = 0
    began: int = 0


class State(msgspec.Struct):
    """The saved state of a local cluster.

    Attributes:
        tls: Whether the nodes have certificates.
        served_class: The class with which the cluster was created, or None for the key-value store.
        working_directory: Where the nodes run, so that they find the module of that class at every start.
    """

    cluster: str
    nodes: dict[int, NodeProcess]
    tls: bool = False
    served_class: str | None = None
    working_directory: str | None = None


def sandbox_path(directory: Path | None) -> Path:
    """Return the directory of the local cluster.

    The first of these is used: the argument, the environment, the directory of the last `dev up`, the
    default.
    """
    if directory is not None:
        return path_of(str(directory), "--dir", code="usage").absolute()
    if variable("DEV_DIR"):
        return variable_path("DEV_DIR").absolute()
    return _default_sandbox_path()


def _default_sandbox_path() -> Path:
    entry = read_config().contexts.get(CONTEXT)
    return sandbox_of(entry) or state_path() / "dev"


def sandbox_of(entry: ContextEntry | None) -> Path | None:
    """Return the directory of the local cluster that a context is for."""
    if entry is None or not entry.sandbox:
        return None
    return path_of(entry.sandbox, "sandbox", config_path().parent)


class HungProcessError(CtlError):
    """A node's process is running but does not answer, so starting the node does not help."""


class Sandbox:
    """The nodes in one directory."""

    def __init__(self, directory: Path, state: State) -> None:
        self.directory = directory
        self.state = state

    @property
    def dir_option(self) -> Path | None:
        """The `--dir` of an advised command, or None if this cluster is the default with and without RAFTCTL_DEV_DIR."""
        is_default = self.directory == sandbox_path(None) == _default_sandbox_path()
        return None if is_default else self.directory

    # -- create and load ---------------------------------------------------------------------------

    @classmethod
    def load(cls, directory: Path) -> Sandbox:
        """Return the local cluster in a directory, with its running processes.

        Raises:
            CtlError: The directory has no local cluster.
        """
        path = directory / _STATE_FILE
        try:
            sandbox = cls(directory, msgspec.json.decode(path.read_bytes(), type=State, strict=False))
        except FileNotFoundError:
            raise CtlError(
                "not_found_here", f"there is no local cluster in {directory}", hint=Advice("to start one", Command("dev up"))
            ) from None
        except (OSError, msgspec.MsgspecError) as error:
            raise CtlError("config", f"{path} cannot be read: {error}", hint=f"remove {directory} by hand") from error
        for number in sandbox.state.nodes:
            sandbox._find_or_adopt_process(number)
        return sandbox

    @classmethod
    def create(
        cls,
        directory: Path,
        count: int,
        base_port: int,
        *,
        tls: bool = False,
        served_class: str | None = None,
        dry_run: bool = False,
    ) -> Sandbox:
        """Write the configuration of all nodes.

        Args:
            tls: Whether to also create certificates for the nodes and for a client.
            served_class: The class that the nodes serve instead of the key-value store.
            dry_run: Whether to make only the checks.

        Raises:
            CtlError: Ports, directory or class cannot be used.
        """
        if sys.platform != "linux":
            raise usage("a local cluster needs Linux", "run this command in a Linux container or virtual machine")
        nodes = _nodes_at_ports(count, base_port)
        working_directory = None if served_class in {None, SHARED} else str(Path.cwd())
        sandbox = cls(directory, State(CLUSTER, nodes, tls, served_class, working_directory))
        sandbox.check_ports(nodes)
        if served_class is not None:
            _check_class(served_class)
        try:
            if exists(directory) and any(directory.iterdir()):
                raise CtlError(
                    "config", f"{directory} is not empty, and is not a local cluster", hint="choose another --dir"
                )
            if dry_run:
                check_writable(directory / _STATE_FILE, makes_directories=True)
                return sandbox
            if tls:
                sandbox._make_certificates()
            for number in nodes:
                sandbox._write_missing_files(number)
            sandbox._save()
        except OSError as error:
            raise CtlError(
                "config", f"no local cluster can be created in {directory}: {error}", hint="choose another --dir"
            ) from error
        return sandbox

    def check_ports(self, numbers: Iterable[int]) -> None:
        """Check that the ports are free.

        Raises:
            CtlError: `port_taken` if a port is in use. The message names the first such port.
        """
        for number in numbers:
            node = self.state.nodes[number]
            for address in (node.management, node.raft):
                if not _is_free(address):
                    port = address.rpartition(":")[2]
                    raise CtlError(
                        "port_taken", f"port {port} is in use by another program", hint="choose another --base-port"
                    )

    def purge(self) -> None:
        """Remove the directory with all data. No node may be running.

        The state file is removed last, so that a failed purge can be repeated.

        Raises:
            CtlError: Some files cannot be removed. All other files are removed.
        """
        state_file = self.directory / _STATE_FILE
        failures = _remove_all(path for path in sorted(self.directory.iterdir()) if path != state_file)
        if not failures:
            state_file.unlink(missing_ok=True)
            failures = _remove(self.directory)
        if failures:
            message = f"the nodes are stopped, but {self.directory} could not be removed completely"
            again = Command("dev down", purge=True, dir=self.directory)
            hint = Advice("check whether something is mounted there, then repeat", again)
            raise CtlError("config", message, reasons=failures, hint=hint)

    # -- processes ---------------------------------------------------------------------------------

    def running(self, number: int) -> bool:
        node = self.state.nodes[number]
        return node.pid != 0 and _began(node.pid) == node.began

    def start(self, number: int) -> bool:
        """Start the process of a node unless it is running, and return whether a process was started.

        The process keeps running when raftctl exits.
        """
        with self._editing(number):
            if self._find_or_adopt_process(number):
                return False
            self.check_ports([number])
            self._write_missing_files(number)
            process = self._spawn(number)
            self._note_process(number, process.pid)
        return True

    def _spawn(self, number: int) -> subprocess.Popen[bytes]:
        place = self.state.working_directory
        with self.log_path(number).open("ab") as log:
            return subprocess.Popen(  # noqa: S603 (this very Python, our own module)
                [sys.executable, "-m", "raft_engine", "serve", "--config", str(self._config(number))],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=place if place and is_directory(Path(place)) else None,
                start_new_session=True,
                env=_AS_IN_PRODUCTION | without_secrets(),
            )

    def _note_process(self, number: int, pid: int) -> None:
        """Enter a node's process into the state, which the caller is editing."""
        node = self.state.nodes[number]
        node.pid = pid
        node.began = _began(pid) or 0

    def _find_or_adopt_process(self, number: int) -> bool:
        """Adopt a node's process if its pid was not saved, and return whether the node is running."""
        if self.running(number):
            return True
        pid = self._pid_in_lock_file(number)
        if pid is None:
            return False
        with self._editing(number):
            self._note_process(number, pid)
        return self.running(number)

    def _pid_in_lock_file(self, number: int) -> int | None:
        """Return the pid that a node wrote into its data directory, if that process runs with our configuration file."""
        try:
            pid = int((self.data_path(number) / "lock").read_text("ascii").split()[0])
            arguments = Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")
        except OSError, ValueError, IndexError:
            return None
        return pid if os.fsencode(self._config(number)) in arguments else None

    def stop(self, number: int) -> bool:
        """Stop the process of a node with SIGTERM, and with SIGKILL if it is still running after a while.

        Returns:
            Whether it ended without SIGKILL. The process is gone in either case.
        """
        self._find_or_adopt_process(number)
        signalled_pid = self.state.nodes[number].pid
        if self.running(number):
            self._signal_and_await_exit(number, signal.SIGTERM)
        needed_kill = self.running(number)
        if needed_kill:
            self._signal_and_await_exit(number, signal.SIGKILL)
        if self.running(number):
            raise CtlError("not_observed", f"process {signalled_pid} of node {number} cannot be stopped")
        with self._editing(number) as saved:
            if saved.pid == signalled_pid:  # otherwise the node was started again meanwhile
                saved.pid = saved.began = 0
        return not needed_kill

    def _signal_and_await_exit(self, number: int, how: signal.Signals) -> None:
        """Signal a node's process, which must be running, and wait a limited time for its exit."""
        wait_a_moment = poll(_STOP_S, every_s=0.05)
        with contextlib.suppress(ProcessLookupError):
            os.kill(self.state.nodes[number].pid, how)
        while self.running(number):
            has_time_left = wait_a_moment()
            if not has_time_left:
                break

    def wipe(self, number: int, recover_until: LogId, reason: str, expect_boot: int | None = None) -> str:
        """Wipe a stopped node, keeping its vote; return where the old data is kept.

        Args:
            expect_boot: Refuse the wipe if the node was started after this boot. None skips the check.
        """
        boot = [] if expect_boot is None else ["--expect-boot", str(expect_boot)]
        return self._raft_engine(number, "wipe", "--recover-until", recover_until.as_argument, "--reason", reason, *boot)

    def restore(self, number: int, retired: str) -> None:
        """Undo a wipe of a stopped node; does nothing if that was done already."""
        if exists(self.data_path(number) / retired):
            self._raft_engine(number, "restore", "--retired", retired)

    def _raft_engine(self, number: int, verb: str, *options: str) -> str:
        """Run a raft-engine command on the directory of a node and return its output."""
        done = subprocess.run(  # noqa: S603 (this very Python, our own module)
            [sys.executable, "-m", "raft_engine", verb, "--config", str(self._config(number)), *options],
            capture_output=True,
            text=True,
            check=False,
            env=without_secrets(),
        )
        if done.returncode != 0:
            why = done.stderr.strip() or f"exit status {done.returncode}"
            raise CtlError("command_failed", f"raft-engine {verb} failed: {why}")
        return done.stdout.strip()

    def check_alive(self, numbers: Iterable[int] | None = None) -> None:
        """Check that the processes of these nodes are running. If `numbers` is None, check all nodes.

        Raises:
            CtlError: A process has exited. The message has the last line of the node's log.
        """
        if numbers is None:
            numbers = self.state.nodes
        for number in numbers:
            if self._find_or_adopt_process(number):
                continue
            log = self.log_path(number)
            last_line = log.read_text("utf-8", "replace").strip().rpartition("\n")[2]
            raise CtlError("unreachable", f"node {number} has exited: {last_line}", hint=f"its log is {log}")

    def hung(self, number: int) -> HungProcessError:
        """Return the error for a node whose process was already running, but does not answer."""
        stop = Command("dev stop", number, dir=self.dir_option)
        hint = Advice("stop it", stop, "then repeat this command", f"its log is {self.log_path(number)}")
        message = f"the process of node {number} is already running, but does not answer"
        return HungProcessError("not_observed", message, hint=hint)

    def is_listening(self, number: int) -> bool:
        """Return whether the node's own process listens at its port. Another cluster may answer at the same address."""
        node = self.state.nodes[number]
        return listens(node.pid, int(node.management.rpartition(":")[2]))

    def check_has(self, number: int) -> None:
        if number not in self.state.nodes:
            raise CtlError("node_not_found", f"the local cluster in {self.directory} has no node {number}")

    @property
    def served_class(self) -> str | None:
        """The class that the nodes serve, or None for the key-value store. It may have been renamed in node.toml."""
        try:
            name: str | None = parse_node_toml(read_text(self._config(1))).get("state_machine", {}).get("class")
        except OSError, ValueError, AttributeError:
            return self.state.served_class
        return name

    @property
    def base_port(self) -> int:
        return int(self.state.nodes[1].management.rpartition(":")[2])

    # -- paths and addresses -----------------------------------------------------------------------

    @property
    def endpoints(self) -> list[str]:
        return [self.url(number) for number in self.state.nodes]

    def url(self, number: int) -> str:
        """Return the URL of a node's management endpoint."""
        return f"{'https' if self.state.tls else 'http'}://{self.state.nodes[number].management}"

    @property
    def client_files(self) -> tuple[Path, Path, Path] | None:
        """The CA, the certificate and the key of the client, or None without TLS."""
        if not self.state.tls:
            return None
        return self._certificates / "ca.crt", self._certificates / f"{_CLIENT}.crt", self._certificates / f"{_CLIENT}.key"

    def data_path(self, number: int) -> Path:
        return self._node_dir(number) / "data"

    def log_path(self, number: int) -> Path:
        return self._node_dir(number) / "node.log"

    def _node_dir(self, number: int) -> Path:
        return self.directory / f"n{number}"

    def _config(self, number: int) -> Path:
        return self._node_dir(number) / "node.toml"

    @property
    def _certificates(self) -> Path:
        return self.directory / "certs"

    def _make_certificates(self) -> None:
        folder = CertificateFolder(self._certificates)
        folder.make_authority(self.state.cluster)
        folder.issue([wanted_node(number, ["localhost"]) for number in self.state.nodes])
        folder.issue([wanted_client(CLUSTER, role="admin")])

    def _write_missing_files(self, number: int) -> None:
        """Create a node's directory and node.toml. An existing file is kept, because it may have been edited."""
        if not exists(self._config(number)):
            self._node_dir(number).mkdir(parents=True, exist_ok=True, mode=0o700)
            replace_file(self._config(number), self._node_toml(number).encode())

    def _node_toml(self, number: int) -> str:
        node = self.state.nodes[number]
        members = "\n".join(
            f'{other} = {{ management = "{self.url(other)}", raft = "{peer.raft}" }}'
            for other, peer in self.state.nodes.items()
        )
        served = self.state.served_class
        return (
            f'cluster = "{self.state.cluster}"\nnode_id = {number}\ndata_dir = "data"\n\n'
            f'[listen]\nmanagement = "{node.management}"\nraft = "{node.raft}"\n\n[bootstrap.members]\n{members}\n'
            + (_TLS.format(number=number) if self.state.tls else "")
            + (f"\n[state_machine]\nclass = {json.dumps(served, ensure_ascii=False)}\n" if served else "")
        )

    @contextlib.contextmanager
    def _editing(self, number: int) -> Iterator[NodeProcess]:
        """Reload `self.state` from the state file, yield a node's entry, and save the state afterwards.

        The file is locked meanwhile, so other commands wait. The lock is reentrant.
        """
        path = self.directory / _STATE_FILE
        with exclusive(path):
            self.state = msgspec.json.decode(path.read_bytes(), type=State, strict=False)
            yield self.state.nodes[number]
            self._save()

    def _save(self) -> None:
        replace_file(self.directory / _STATE_FILE, msgspec.json.format(msgspec.json.encode(self.state)))


def _check_class(name: str) -> None:
    """Let the engine load a class, so that a mistyped name leaves no cluster behind.

    Raises:
        CtlError: `usage` if the class cannot be served.
    """
    with tempfile.TemporaryDirectory() as directory:
        config = Path(directory, "node.toml")
        listen = 'listen = {management = "127.0.0.1:9101", raft = "127.0.0.1:9201"}'
        config.write_text(f'cluster = "{CLUSTER}"\nnode_id = 1\ndata_dir = "data"\n{listen}\n', "utf-8")
        command = [sys.executable, "-m", "raft_engine", "check-config", "--config", str(config), f"{CLASS_OPTION}={name}"]
        done = subprocess.run(command, input="", capture_output=True, text=True, check=False, env=without_secrets())  # noqa: S603 (our own module)
    if done.returncode != 0:
        why = done.stderr.strip().rpartition("\n")[2].removeprefix("raft-engine: error: ")
        raise usage(why or f"the class {name} cannot be checked")


def _nodes_at_ports(count: int, base_port: int) -> dict[int, NodeProcess]:
    """Return the nodes 1 to `count`, whose management ports follow each other from `base_port` on.

    Raises:
        CtlError: `usage` if the ports are out of range.
    """
    highest_base_port = 65535 - _RAFT_OFFSET - count
    if not 1 <= base_port <= highest_base_port:
        raise usage(f"--base-port {base_port} is out of range", f"choose one below {highest_base_port}")
    nodes = {}
    for number in range(1, count + 1):
        port = base_port + number - 1
        nodes[number] = NodeProcess(management=f"127.0.0.1:{port}", raft=f"127.0.0.1:{port + _RAFT_OFFSET}")
    return nodes


def _began(pid: int) -> int | None:
    """Return the start time of a process, or None if it does not exist, is a zombie or is dead.

    Source: proc(5), fields 3 and 22 of `stat`.
    """
    try:
        with open(f"/proc/{pid}/stat", encoding="latin-1") as file:  # noqa: PTH123 (not a path of ours)
            stat = file.read()
    except OSError:
        return None
    # Field 2 is the program's name in parentheses, and may itself contain spaces and parentheses.
    fields_from_third = stat.rpartition(")")[2].split()
    if fields_from_third[0] in {"Z", "X"}:
        return None
    return int(fields_from_third[22 - 3])


def listens(pid: int, port: int) -> bool:
    """Return whether a process has the listening socket of a port."""
    return pid in pids_listening_at(port)


def pids_listening_at(port: int, ips: Collection[str] | None = None) -> list[int]:
    """Return the processes that listen at a port, on one of `ips` if given. Only root sees those of other users."""
    listening = [(one.pid, one.laddr) for one in psutil.net_connections("tcp") if one.status == psutil.CONN_LISTEN]
    return [pid for pid, at in listening if pid and at and at.port == port and (ips is None or at.ip in ips)]


def _remove(path: Path) -> list[str]:
    """Remove a file or directory tree; return what could not be removed, and why."""
    try:
        if path.is_symlink() or not is_directory(path):
            path.unlink()
            return []
        failures = _remove_all(sorted(path.iterdir()))
        if not failures:
            path.rmdir()
    except OSError as error:
        return [f"{path}: {error.strerror}"]
    return failures


def _remove_all(paths: Iterable[Path]) -> list[str]:
    return [failure for path in paths for failure in _remove(path)]


def _is_free(address: str) -> bool:
    host, _, port = address.rpartition(":")
    with socket.socket(socket.AF_INET, socket.SOCK_STREAM) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((host, int(port)))
        except OSError:
            return False
    return True
