"""The driver `local` on etcd: members that run on this machine as processes of this user.

The command line of a member is `start` in the context. If the context has no `start`, the command line of a
running member is read from /proc, so that the driver needs no configuration.
Source: proc(5); etcd's server/etcdmain/config.go for its options.
"""

from __future__ import annotations

import contextlib
import math
import os
import shlex
import signal
import socket
import subprocess
import time
from pathlib import Path
from typing import Final

import msgspec
lazy import psutil

from raft_engine.common.net.lookups import addresses_of
from raft_engine.common.system.paths import is_file
from raftctl.advice import Advice
from raftctl.config.endpoint_url import host_and_port
from raftctl.config.environment import without_secrets
from raftctl.config.etcd_config_file import EtcdConfigFile
from raftctl.config.manifest import options_of
from raftctl.config.paths import state_path
from raftctl.config.reading import read_bytes
from raftctl.deadline import poll
from raftctl.errors import CtlError, os_errors_as
from raftctl.local_cluster import pids_listening_at
from raftctl.runbook.drivers.command import last_lines
from raftctl.text import command_line, printable

_STOP_S: Final = 15.0
_REPLACED: Final = ("initial-cluster", "initial-cluster-state", "initial-advertise-peer-urls", "force-new-cluster")
"""The options that `joining` replaces or drops. `force-new-cluster` would make the member form a cluster of its own."""
_LOOPBACK_OF_ANY: Final = {"0.0.0.0": "127.0.0.1", "::": "::1"}  # noqa: S104 (nothing listens there)
"""The addresses that stand for all addresses of this machine, and where a connection to each of them leads."""
_INSTEAD: Final = "use --driver command or manual"


class MemberProcess(msgspec.Struct, frozen=True):
    """How a member is started.

    Attributes:
        variables: The environment variables whose names begin with ETCD_.
        before: The command line with which the member ran, if `words` is a different command line.
        file_options: The name and the directories in the member's --config-file; None without such a file.
    """

    words: list[str]
    folder: str
    variables: dict[str, str] = {}
    log: str | None = None
    before: list[str] | None = None
    file_options: dict[str, str] | None = None

    def option(self, name: str) -> str | None:
        """Return an option, from the command line or its variable. With a --config-file, etcd reads only that file."""
        if self.file_options is not None:
            return self.file_options.get(name)
        values = [value for option, value, _at in options_of(self.words[1:]) if option == name]
        return values[-1] if values else self.variables.get(_variable(name))

    def path(self, name: str) -> Path | None:
        value = self.option(name)
        return None if not value else Path(self.folder) / value

    @property
    def member_name(self) -> str:
        return self.option("name") or "default"

    @property
    def data_dir(self) -> Path:
        return self.path("data-dir") or Path(self.folder) / f"{self.member_name}.etcd"

    @property
    def directories(self) -> list[str]:
        """The member's data directory, and the directory of --wal-dir if that option is set."""
        return [str(path) for path in (self.data_dir, self.path("wal-dir")) if path is not None]


def _variable(option: str) -> str:
    return f"ETCD_{option.replace('-', '_').upper()}"


def joining(process: MemberProcess, initial_cluster: str) -> MemberProcess:
    """Return the same process with the current members as its initial members.

    Args:
        initial_cluster: `NAME=PEER-URL` of all members, separated by commas.
    """
    # A member with a --config-file stays as it is. `process_of` refuses to wipe such a member, so it has its data,
    # and etcd needs the initial members only if it has none.
    if process.file_options is not None:
        return process
    words = _joining_words(process, initial_cluster)
    return msgspec.structs.replace(process, words=words, variables=_joining_variables(process))


def _joining_words(process: MemberProcess, initial_cluster: str) -> list[str]:
    """Return the command line, with the options for joining `initial_cluster` in place of those for forming a cluster."""
    members = [member.partition("=") for member in initial_cluster.split(",")]
    own_peer_urls = ",".join(url for name, _, url in members if name == process.member_name)
    words = process.words[:1]
    for name, value, _at in options_of(process.words[1:]):
        if name not in _REPLACED and not name.startswith("discovery"):
            words.append(f"--{name}={value}")
    words += [f"--initial-cluster={initial_cluster}", "--initial-cluster-state=existing"]
    words.append(f"--initial-advertise-peer-urls={own_peer_urls}")
    return words


def _joining_variables(process: MemberProcess) -> dict[str, str]:
    """Return the variables, without those of the options that `_joining_words` replaces or drops."""
    replaced = {_variable(option) for option in _REPLACED}
    return {
        name: value
        for name, value in process.variables.items()
        if name not in replaced and not name.startswith("ETCD_DISCOVERY")
    }


def process_of(name: str, client_url: str, start: str | None, *, wipes: bool = False) -> MemberProcess:
    """Return how the member `name` is started.

    Args:
        start: The member's command line in the context. It takes precedence over the command line of the
            running process, so that a restart can change options.
        wipes: Whether the member is going to join again, for which its options must be changed.

    Raises:
        CtlError: `refused` if the member runs elsewhere, if its command line is unknown, or if `start` names
            a different data directory than the running process uses.
    """
    if not _local_ips(client_url):
        raise CtlError("refused", f"{name} does not run on this machine, but at {printable(client_url)}", hint=_INSTEAD)
    pid = _pid_at(client_url)
    process = _intended_process(name, pid, start)
    if wipes and process.file_options is not None:
        raise CtlError(
            "refused", f"{name} reads its options from a file, which the driver local does not change", hint=_INSTEAD
        )
    if process.member_name != name:
        source = f"the process at {printable(client_url)}" if pid is not None else "`start` in the context"
        message = f"{source} is not the command line of the member {name}: {command_line(process.words)}"
        raise CtlError("refused", message, hint=_INSTEAD)
    return process


def _intended_process(name: str, pid: int | None, start: str | None) -> MemberProcess:
    """Return the process that `start` describes, or else the one that runs as `pid`.

    Raises:
        CtlError: `refused` if there is neither.
    """
    if pid is not None:
        running = _with_config_file(_read_process(pid))
        return running if start is None else _with_new_command_line(name, running, start)
    if start is not None:
        return _with_config_file(MemberProcess(words=shlex.split(start), folder=str(Path.home())))
    hint = Advice("write its command line into the context: start = 'etcd --name NAME …'", f"or {_INSTEAD}")
    raise CtlError("refused", f"{name} is not a running process of yours, so its command line is unknown", hint=hint)


def _with_config_file(process: MemberProcess) -> MemberProcess:
    """Return the process, which has no `file_options` yet, with those of its --config-file if it names one.

    Raises:
        CtlError: `refused` if the file cannot be read, or if the member would start as a cluster of its own; `usage` if
            the file is not YAML.
    """
    path = process.path("config-file")
    if path is None:
        return process
    return msgspec.structs.replace(process, file_options=_options_in_file(path))


def _options_in_file(path: Path) -> dict[str, str]:
    """Return the name and the directories that a --config-file sets. The errors are those of `_with_config_file`."""
    with os_errors_as("refused", f"{path} cannot be read", hint=_INSTEAD):
        config = EtcdConfigFile(read_bytes(path), printable(str(path)))
    if config.forces_new_cluster:
        message = f"{path} has force-new-cluster, so the member would start as a cluster of its own"
        raise CtlError("refused", printable(message), hint="remove that option")
    return {name: value for name, value in config.options.items() if name in {"name", "data-dir", "wal-dir"}}


def _with_new_command_line(name: str, running: MemberProcess, start: str) -> MemberProcess:
    """Return the process of a running member, with `start` as its new command line.

    Raises:
        CtlError: `refused` if `start` names different directories than the running process uses.
    """
    # The new command line may name another --config-file, or none.
    changed = msgspec.structs.replace(running, words=shlex.split(start), before=running.words, file_options=None)
    process = _with_config_file(changed)
    for option, old, new in (
        ("data-dir", running.data_dir, process.data_dir),
        ("wal-dir", running.path("wal-dir"), process.path("wal-dir")),
    ):
        if _resolved(old) != _resolved(new):
            message = f"{name} runs with {option} {old}, but `start` in the context has {new}, so it would lose its data"
            raise CtlError("refused", printable(message), hint="correct `start` in the context")
    return process


def _resolved(path: Path | None) -> Path | None:
    return None if path is None else path.resolve()


def _local_ips(url: str) -> list[str]:
    """Return the addresses of a URL's host that belong to this machine. Only those can be bound."""
    host, _port = host_and_port(url) or ("", 0)
    local = []
    with contextlib.suppress(OSError):
        for ip in addresses_of(host, math.inf):
            family = socket.AF_INET6 if ":" in ip else socket.AF_INET
            with contextlib.suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
                probe.bind((ip, 0))
                local.append(_LOOPBACK_OF_ANY.get(ip, ip))
    return local


def _pid_at(url: str) -> int | None:
    """Return the pid of our own process that listens at the host and port of a URL.

    A process in a container is ignored, because its paths differ from ours.
    """
    _host, port = host_and_port(url) or ("", 0)
    pids = pids_listening_at(port, _local_ips(url)) or pids_listening_at(port, _LOOPBACK_OF_ANY.keys())
    return next((pid for pid in pids if _shares_our_namespaces(Path(f"/proc/{pid}"))), None)


def _shares_our_namespaces(process: Path) -> bool:
    try:
        return all((process / "ns" / kind).readlink() == Path(f"/proc/self/ns/{kind}").readlink() for kind in ("mnt", "net"))
    except OSError:
        return False


def _read_process(pid: int) -> MemberProcess:
    """Return how a running process was started, as /proc shows it.

    Raises:
        CtlError: `unreachable` if the process has just exited.
    """
    proc = Path(f"/proc/{pid}")
    with os_errors_as("unreachable", f"process {pid} has exited", hint="run the command again"):
        words = (proc / "cmdline").read_bytes().rstrip(b"\0").split(b"\0")
        variables = [part.partition(b"=") for part in (proc / "environ").read_bytes().split(b"\0")]
        stderr = (proc / "fd" / "2").readlink()
        return MemberProcess(
            words=list(map(os.fsdecode, words)),
            folder=str((proc / "cwd").readlink()),
            variables={os.fsdecode(name): os.fsdecode(value) for name, _, value in variables if name.startswith(b"ETCD_")},
            log=str(stderr) if is_file(stderr) else None,
        )


class LocalMember:
    """The process of one member."""

    def __init__(self, process: MemberProcess, client_url: str) -> None:
        self._process = process
        self._client_url = client_url
        self._started: subprocess.Popen[bytes] | None = None

    def stop(self) -> None:
        """Stop the process with SIGTERM, then with SIGKILL.

        Raises:
            CtlError: `not_observed` if the process does not exit.
        """
        pid = _pid_at(self._client_url)
        if pid is None:
            return
        with contextlib.suppress(psutil.NoSuchProcess):
            process = psutil.Process(pid)  # it notices a reused pid; some builds of Python lack `os.pidfd_open`
            for how in (signal.SIGTERM, signal.SIGKILL):
                process.send_signal(how)
                again = poll(_STOP_S, 0.02)
                while again():
                    # A zombie may never be reaped. It has closed its files once its other threads have ended.
                    if not process.is_running() or (process.status() == psutil.STATUS_ZOMBIE and process.num_threads() == 1):
                        return
            raise CtlError("not_observed", f"process {pid} cannot be stopped")

    def wipe(self) -> str:
        """Rename the data of a stopped member, and return what was done.

        Raises:
            CtlError: `command_failed` if a directory cannot be renamed.
        """
        now = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        data = self._process.data_dir / "member"
        wal = self._process.path("wal-dir")
        moves = [(data, data.with_name(f"retired-{now}"))]
        if wal is not None:
            moves.append((wal, wal.with_name(f"{wal.name}.retired-{now}")))
        done = []
        for source, target in moves:
            # The directory may be lost, or an interrupted run may have renamed it.
            with os_errors_as("command_failed", f"{source} cannot be renamed"), contextlib.suppress(FileNotFoundError):
                source.rename(target)
                done.append(f"{source} is now {target}")
        return "; ".join(done) or f"there is no data in {data}"

    def start(self, initial_cluster: str, *, as_before: bool = False) -> str:
        """Start the member, and return its command line. The process keeps running when raftctl exits.

        Args:
            as_before: Whether the member gets the command line with which it ran before.
        """
        previous_words = self._process.before
        words = previous_words if as_before and previous_words else self._process.words
        process = joining(msgspec.structs.replace(self._process, words=words), initial_cluster)
        inherited = {name: value for name, value in without_secrets().items() if not name.startswith(("ETCD_", "RAFTCTL_"))}
        try:
            self.log.parent.mkdir(parents=True, exist_ok=True)
            with self.log.open("ab") as log:
                self._started = subprocess.Popen(  # noqa: S603 (the command line of the member itself)
                    process.words,
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    start_new_session=True,
                    cwd=process.folder,
                    env=inherited | process.variables,
                )
        except OSError as error:
            raise CtlError("command_failed", f"{process.words[0]} cannot be started: {error}") from error
        return command_line(process.words)

    def check_still_running(self) -> None:
        """Check that the started process is still running.

        Raises:
            CtlError: `command_failed` if the process has exited.
        """
        if self._started is not None and (status := self._started.poll()) is not None:
            tail = last_lines(self.log.read_text("utf-8", "replace"))
            raise CtlError("command_failed", f"etcd exited with status {status}{tail}", hint=f"log: {self.log}")

    @property
    def log(self) -> Path:
        name = self._process.member_name
        return Path(self._process.log) if self._process.log else state_path() / f"etcd-{Path(name).name}.log"
