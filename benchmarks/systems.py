"""The clusters that are measured: ours, etcd, and an upper bound without Raft. On loopback, fsync
on.

Three nodes each, unless another number is asked for. Every system is started in a directory of its
own, on ports that are free, and ended by its processes' ids. Settings: ours and etcd's defaults;
for fail-over both with the same timeouts (heartbeat 20 ms, election 200 ms).
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import re
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import sysconfig
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Self

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent
BIN = Path(sys.executable).parent
WORK = ROOT / ".bench"
COMPILED = ROOT / ".compiled"
"""The same source with its hot modules compiled (`make compiled`)."""
STARTS_WITHIN_S = 30
CLUSTER = "bench"


NO_TLS, TLS_OF_PEERS, TLS_EVERYWHERE = "none", "peers", "all"
"""Who speaks TLS: nobody; nodes with each other; nodes with each other and with clients."""
TLS_MODES = (NO_TLS, TLS_OF_PEERS, TLS_EVERYWHERE)


class BenchError(Exception):
    """What is wrong with the surroundings, in one sentence."""


def free_ports(count: int) -> list[int]:
    """Return ports that are free at the moment."""
    taken = [socket.socket() for _ in range(count)]
    for one in taken:
        one.bind(("127.0.0.1", 0))
    ports = [one.getsockname()[1] for one in taken]
    for one in taken:
        one.close()
    return ports


def call(
    url: str, body: object = None, timeout_s: float = 5, context: ssl.SSLContext | None = None, authorization: str = ""
) -> dict[str, object]:
    """POST `body` (or GET without one) and return the JSON that comes back. `context`: for
    https.
    """
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(url, data, {"Content-Type": "application/json"})
    if authorization:
        request.add_header("Authorization", authorization)
    with urllib.request.urlopen(request, timeout=timeout_s, context=context) as reply:
        answer: dict[str, object] = json.load(reply)
        return answer


class System:
    """One process a node. `urls[i]` is where node `i` answers clients; `api`: which requests
    put.lua sends.
    """

    name = ""
    api = ""
    status_request: tuple[str, object] = ("/v1/status", None)
    """Path and body."""
    term_field = "term"
    first_data_name = "n0"
    first_data: Path | None = None
    """Where the first node keeps its data, if not under `first_data_name` in the system's directory."""
    load_authorization = ""
    """The credential that wrk and h2load send, as the value of a header."""
    call_authorization = ""
    """The credential that `call` sends."""

    def __init__(self, timeouts: tuple[int, int] | None = None, settings: str = "", tls: str = NO_TLS) -> None:
        """`tls`: one of `TLS_MODES`."""
        self.timeouts = timeouts
        self.settings = settings
        self.tls = tls
        self.scheme = "https" if tls == TLS_EVERYWHERE else "http"
        self.context: ssl.SSLContext | None = None
        """With which clients verify the nodes, if these speak TLS with them."""
        self.directory = WORK / "data" / f"{self.name}-{os.getpid()}-{id(self):x}"
        self.processes: list[subprocess.Popen[bytes]] = []
        self.urls: list[str] = []
        self.peer_address: Callable[[int], str] = "127.0.0.1:{}".format
        """Returns the address at which the other nodes reach a node's port. It is called once for each node."""

    def __enter__(self) -> Self:
        shutil.rmtree(self.directory, ignore_errors=True)
        self.directory.mkdir(parents=True)
        if self.first_data is not None:
            self.first_data.mkdir(mode=0o700)
            (self.directory / self.first_data_name).symlink_to(self.first_data)
        try:
            self.prepare()
            if self.tls != NO_TLS:
                self._make_certificates()
            for number in range(len(self.urls)):
                self.processes.append(self.spawn(number))
            self.leader()
            self.finish_setup()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.go_on()
        for process in self.processes:
            if process.poll() is None:
                process.terminate()
        for process in self.processes:
            try:
                process.wait(10)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()
        shutil.rmtree(self.directory, ignore_errors=True)

    def prepare(self) -> None:
        raise BenchError("a system says how it is set up")

    def finish_setup(self) -> None:
        """Do the part of the set-up that needs a leader."""

    def _make_certificates(self) -> None:
        """Make an authority and a certificate for each node in `certs`."""
        nodes = [str(number + 1) for number in range(len(self.urls))]
        self._make_credential("cert", "ca", "--domain", CLUSTER)
        self._make_credential("cert", "node", *nodes, "--host", "127.0.0.1")
        if self.scheme == "https":
            self.context = ssl.create_default_context(cafile=str(self.ca_file))

    def _make_credential(self, *words: str) -> None:
        """Run a command of raftctl that writes into `certs`."""
        state = {**os.environ, "PYTHONPATH": str(ROOT), "RAFTCTL_STATE": str(self.directory / "raftctl")}
        command = [sys.executable, "-m", "raftctl", *words, "--dir", "certs"]
        done = subprocess.run(command, capture_output=True, text=True, check=False, env=state, cwd=self.directory)
        if done.returncode != 0:
            raise BenchError(f"raftctl {' '.join(words[:2])} ended with {done.returncode}: {done.stderr.strip()}")

    @property
    def ca_file(self) -> Path:
        return self.directory / "certs" / "ca.crt"

    def call(self, number: int, path: str, body: object = None, timeout_s: float = 5) -> dict[str, object]:
        """Ask node `number`; see `call`."""
        return call(f"{self.urls[number]}{path}", body, timeout_s, self.context, self.call_authorization)

    def status(self, number: int, timeout_s: float = 5) -> dict[str, object]:
        """Return what node `number` says of itself."""
        path, body = self.status_request
        return self.call(number, path, body, timeout_s)

    def spawn(self, number: int) -> subprocess.Popen[bytes]:
        """Start node `number`; also again after a kill."""
        with (self.directory / f"{number}.log").open("ab") as log:
            return subprocess.Popen(self.command(number), stdout=log, stderr=log, cwd=self.directory, env=self.environment())

    def environment(self) -> dict[str, str]:
        return importing(ROOT)

    def command(self, number: int) -> list[str]:
        raise BenchError(f"{self.name} does not say how node {number} is started")

    def who_leads(self) -> int | None:
        raise BenchError("a system says who leads")

    def leader(self, within_s: float = STARTS_WITHIN_S) -> int:
        """Return the position of the node that leads, once there is one."""
        until = time.monotonic() + within_s
        while time.monotonic() < until:
            with contextlib.suppress(OSError, ValueError, KeyError):
                found = self.who_leads()
                if found is not None:
                    return found
            time.sleep(0.02)
        raise BenchError(f"{self.name} has no leader after {within_s:g} s; its nodes said last: {self._last_words()}")

    def term(self) -> int:
        """Return the leader's term."""
        return int(str(self.status(self.leader())[self.term_field]))

    def _last_words(self) -> str:
        lines = [
            path.read_text("utf-8", "replace").strip().rpartition("\n")[2] for path in sorted(self.directory.glob("*.log"))
        ]
        return " | ".join(line[:300] for line in lines if line) or "nothing"

    def kill(self, number: int) -> None:
        self.processes[number].send_signal(signal.SIGKILL)
        self.processes[number].wait()

    def restart(self, number: int) -> None:
        self.processes[number] = self.spawn(number)

    def pause(self) -> None:
        """Have every node stand still, so that it uses no processor time while another is
        measured.
        """
        self._signal(signal.SIGSTOP)

    def go_on(self) -> None:
        self._signal(signal.SIGCONT)

    def _signal(self, number: signal.Signals) -> None:
        for process in self.processes:
            if process.poll() is None:
                process.send_signal(number)

    def transfer(self, number: int) -> None:
        """Have node `number` lead."""
        raise BenchError(f"{self.name} cannot have node {number} lead")

    def rss_mib(self) -> list[float]:
        """Return the resident memory of each node that runs."""
        sizes = []
        for process in self.processes:
            with contextlib.suppress(OSError):
                lines = Path(f"/proc/{process.pid}/status").read_text().splitlines()
                sizes += [int(line.split()[1]) / 1024 for line in lines if line.startswith("VmRSS:")]
        return sizes

    def cpu_s(self) -> list[float]:
        """Return the processor time that each node has used."""
        return [user + system for user, system in self.cpu_parts_s()]

    def cpu_parts_s(self) -> list[tuple[float, float]]:
        """Return the processor time that each node has used outside the kernel and in it."""
        ticks = os.sysconf("SC_CLK_TCK")
        stats = [Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split() for process in self.processes]
        return [(int(words[11]) / ticks, int(words[12]) / ticks) for words in stats]


class Ours(System):
    name = "raft_engine"
    first_data_name = "n1"
    api = "ours"

    def __init__(
        self,
        timeouts: tuple[int, int] | None = None,
        settings: str = "",
        nodes: int = 3,
        tree: Path = ROOT,
        tls: str = NO_TLS,
    ) -> None:
        self.count = nodes
        self.tree = tree
        super().__init__(timeouts, settings, tls)

    def prepare(self) -> None:
        count = self.count
        ports = free_ports(2 * count)
        self.urls = [f"{self.scheme}://127.0.0.1:{port}" for port in ports[:count]]
        peers = [self.peer_address(port) for port in ports[count:]]
        members = "\n".join(f'{n + 1} = {{ management = "{self.urls[n]}", raft = "{peers[n]}" }}' for n in range(count))
        raft = ""
        if self.timeouts is not None:
            heartbeat, election = self.timeouts
            raft = (
                f"heartbeat_interval_ms = {heartbeat}\nelection_timeout_min_ms = {election}\n"
                f"election_timeout_max_ms = {2 * election}\n"
            )
        for n in range(count):
            text = (
                f'cluster = "{CLUSTER}"\nnode_id = {n + 1}\ndata_dir = "n{n + 1}"\n[listen]\n'
                f'management = "127.0.0.1:{ports[n]}"\nraft = "127.0.0.1:{ports[count + n]}"\n'
                f'[advertise]\nraft = "{peers[n]}"\n'
                f"[bootstrap.members]\n{members}\n[raft]\n{raft}{self.settings}\n"
            )
            (self.directory / f"{n}.toml").write_text(text + self._tls_table(n + 1))

    def _tls_table(self, node_id: int) -> str:
        """Nodes that allow plaintext still speak TLS with each other."""
        if self.tls == NO_TLS:
            return ""
        mode = "require" if self.tls == TLS_EVERYWHERE else "allow"
        return (
            f'[tls]\ncert = "certs/node-{node_id}.crt"\nkey = "certs/node-{node_id}.key"\n'
            f'ca = "certs/ca.crt"\nmode = "{mode}"\n'
        )

    def environment(self) -> dict[str, str]:
        return importing(self.tree)

    def command(self, number: int) -> list[str]:
        return [sys.executable, "-m", "raft_engine", "serve", "--config", f"{number}.toml", "--log-level", "warning"]

    def who_leads(self) -> int | None:
        for number in range(len(self.urls)):
            if self.processes[number].poll() is None:
                with contextlib.suppress(OSError):
                    if self.status(number, timeout_s=1)["state"] == "leader":
                        return number
        return None

    def transfer(self, number: int) -> None:
        self.call(self.leader(), "/v1/trigger/transfer-leader", {"to": number + 1})

    def raftctl(self, *arguments: str) -> None:
        """Run a command that must succeed."""
        endpoints = [word for url in self.urls for word in ("-e", url)]
        state = {**self.environment(), "RAFTCTL_STATE": str(self.directory / "raftctl")}
        command = [str(BIN / "python"), "-m", "raftctl", *arguments, *endpoints, "--yes", "--timeout", "300s"]
        done = subprocess.run(command, capture_output=True, text=True, check=False, env=state)
        if done.returncode != 0:
            raise BenchError(f"raftctl {' '.join(arguments)} ended with {done.returncode}: {done.stderr.strip()}")


class Etcd(System):
    """`binary`: one of `etcd_binaries()`. Its defaults; the JSON gateway is on the client
    port.
    """

    name = "etcd"
    api = "etcd"
    status_request = ("/v3/maintenance/status", {})
    term_field = "raftTerm"

    def __init__(self, binary: str, timeouts: tuple[int, int] | None = None, tls: str = NO_TLS) -> None:
        self.binary = binary
        super().__init__(timeouts, tls=tls)

    def prepare(self) -> None:
        ports = free_ports(6)
        self.urls = [f"{self.scheme}://127.0.0.1:{port}" for port in ports[:3]]
        scheme = "http" if self.tls == NO_TLS else "https"
        self._listens = [f"{scheme}://127.0.0.1:{port}" for port in ports[3:]]
        self._peers = [f"{scheme}://{self.peer_address(port)}" for port in ports[3:]]
        self._ids: dict[int, int] = {}

    def command(self, number: int) -> list[str]:
        cluster = ",".join(f"n{n}={peer}" for n, peer in enumerate(self._peers))
        words = [self.binary, "--name", f"n{number}", "--data-dir", f"n{number}", "--log-level", "error"]
        words += ["--listen-client-urls", self.urls[number], "--advertise-client-urls", self.urls[number]]
        words += ["--listen-peer-urls", self._listens[number], "--initial-advertise-peer-urls", self._peers[number]]
        words += ["--initial-cluster", cluster, "--initial-cluster-token", self.directory.name]
        if self.timeouts is not None:
            words += ["--heartbeat-interval", str(self.timeouts[0]), "--election-timeout", str(self.timeouts[1])]
        certificate, key = f"certs/node-{number + 1}.crt", f"certs/node-{number + 1}.key"
        if self.tls != NO_TLS:
            words += ["--peer-cert-file", certificate, "--peer-key-file", key]
            words += ["--peer-trusted-ca-file", "certs/ca.crt", "--peer-client-cert-auth"]
        if self.tls == TLS_EVERYWHERE:  # with a --trusted-ca-file every client would need a certificate
            words += ["--cert-file", certificate, "--key-file", key]
        return words

    def who_leads(self) -> int | None:
        for number in range(len(self.urls)):
            if self.processes[number].poll() is not None:
                continue
            with contextlib.suppress(OSError):
                status = self.status(number, timeout_s=1)
                header = status["header"]
                assert isinstance(header, dict)
                self._ids[number] = int(header["member_id"])
                if int(str(status.get("leader", "0"))) == self._ids[number]:
                    return number
        return None

    def transfer(self, number: int) -> None:
        self.who_leads()
        leader = self.leader()
        for other in range(3):
            status = self.status(other)
            header = status["header"]
            assert isinstance(header, dict)
            self._ids[other] = int(header["member_id"])
        self.call(leader, "/v3/maintenance/transfer-leadership", {"targetID": str(self._ids[number])})


class UpperBound(System):
    """`upper_bound.py`: node 0 always leads."""

    name = "upper-bound"
    api = "ours"

    def prepare(self) -> None:
        self._ports = free_ports(3)
        self.urls = [f"http://127.0.0.1:{self._ports[0]}"] * 3

    def command(self, number: int) -> list[str]:
        ports = ",".join(map(str, self._ports))
        return [sys.executable, str(HERE / "upper_bound.py"), str(number), ports, f"{number}.log-file"]

    def who_leads(self) -> int | None:
        call(f"{self.urls[0]}/v1/kv/k", "v", timeout_s=1)
        return 0


def peak_mib(processes: Iterable[subprocess.Popen[bytes]]) -> float:
    """Return the most resident memory that one of the processes has had; 0 once all have ended."""
    lines = [line for process in processes for line in Path(f"/proc/{process.pid}/status").read_text().splitlines()]
    return max((int(line.split()[1]) / 1024 for line in lines if line.startswith("VmHWM:")), default=0.0)


def installed_build() -> Path:
    """Return the tree with what an installation runs: the compiled build, if there is one for the
    Python that measures.
    """
    return COMPILED if is_compiled() else ROOT


def is_compiled() -> bool:
    """Return whether there is a compiled build for the Python that measures."""
    return (COMPILED / "raft_engine" / "core" / f"engine{sysconfig.get_config_var('EXT_SUFFIX')}").is_file()


def tree_of(commit: str, *, plain: bool = False) -> Path:
    """Return a directory with the code of a commit. The code is compiled if ours is, unless `plain` is set."""
    words = ["git", "archive", "--end-of-options", commit]
    archive = subprocess.run(words, cwd=ROOT, capture_output=True, check=False)
    if archive.returncode != 0:
        raise BenchError(f"git has no source of {commit!r}: {archive.stderr.decode().strip()}")
    tree = WORK / "commits" / hashlib.sha256(archive.stdout).hexdigest()[:16]
    tree.mkdir(parents=True, exist_ok=True)
    subprocess.run(["tar", "-x"], input=archive.stdout, cwd=tree, check=True)
    if plain or installed_build() == ROOT:
        return tree
    built = subprocess.run([sys.executable, "scripts/compile.py"], cwd=tree, capture_output=True, text=True, check=False)
    if built.returncode != 0:
        raise BenchError(f"{commit} cannot be compiled: {built.stderr.strip()}")
    return tree / COMPILED.name


def importing(tree: Path) -> dict[str, str]:
    """Return the environment of a program that takes our packages from `tree`."""
    return {**os.environ, "PYTHONPATH": str(tree)}


def etcd_binaries() -> dict[str, str]:
    """Return the etcds of this machine by version: that in $ETCD_BIN, of Debian 13, and on PATH."""
    found: dict[str, str] = {}
    for folder in (os.environ.get("ETCD_BIN", ""), str(WORK / "etcd-3.5"), os.environ["PATH"]):
        candidate = shutil.which("etcd", path=folder)
        if candidate:
            text = subprocess.run([candidate, "--version"], capture_output=True, text=True, check=False).stdout
            if text.startswith("etcd Version: "):
                found.setdefault(text.split()[2], candidate)
    return found


def newest_etcd() -> dict[str, str]:
    """Return the newest etcd by its name in the rows, or nothing if there is no etcd."""
    by_age = sorted(etcd_binaries().items(), key=lambda found: [*map(int, re.findall(r"\d+", found[0]))])
    return {f"etcd {version}": binary for version, binary in by_age[-1:]}
