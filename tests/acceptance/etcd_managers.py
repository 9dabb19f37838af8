"""Stand-ins for systemctl, docker, crictl and the kubelet, which really start and stop members of
etcd, so that the scripts in `examples/etcd` can be run.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Self

import yaml

from tests.acceptance.cluster import ROOT
from tests.acceptance.etcd_cluster import CURRENT, EtcdCluster, environment

_COMMON = """\
#!/bin/sh
set -eu
cd {folder}
begin() { # NAME COMMAND…
  name=$1
  shift
  "$@" >> "$name.log" 2>&1 &
  echo $! > "$name.pid"
}
end() { # NAME
  if [ -e "$1.pid" ]; then
    kill "$(cat "$1.pid")" 2> /dev/null || true
    while grep -qs . "/proc/$(cat "$1.pid")/cmdline"; do sleep 0.1; done
    rm "$1.pid"
  fi
}
"""
_PROGRAMS = {
    "systemctl": """\
verb=$1
for unit; do :; done
case $verb in
show)
  case ${2#*=} in
  ExecStart) echo "{ path={program} ; argv[]={program} ; ignore_errors=no }" ;;
  Environment) echo "ETCD_NAME=$unit ETCD_DATA_DIR={folder}/$unit" ;;
  EnvironmentFiles) echo "{folder}/$unit.env (ignore_errors=no)" ;;
  MainPID) cat "$unit.pid" 2> /dev/null || echo 0 ;;
  esac
  ;;
stop) end "$unit" ;;
start) begin "$unit" env "ETCD_NAME=$unit" "ETCD_DATA_DIR={folder}/$unit" $(tr -d '"' < "$unit.env") {program} ;;
esac
""",
    "docker": """\
case $1 in
inspect) [ -e "$2.command" ] ;;
stop) end "$2" ;;
start) begin "$2" $(cat "$2.command") ;;
rm)
  end "$3"
  rm -f "$3.command"
  ;;
run)
  name=$4
  data=${6%:/data}
  while [ "$1" != the-image ]; do shift; done
  shift 2
  [ ! -e "$name.command" ]
  echo {program} "$*" | sed "s#/data#$data#" > "$name.command"
  begin "$name" $(cat "$name.command")
  ;;
esac
""",
    "crictl": """\
[ "$*" = "ps --quiet --name ^etcd$" ]
cat "$MEMBER.pid" 2> /dev/null || true
""",
}
COMMANDS = {
    "systemd": "UNIT={name} ENV_FILE={folder}/{name}.env",
    "docker": "CONTAINER={name} DATA_DIR={folder}/{name} OPTIONS_FILE={folder}/{name}.options",
    "kubeadm": "MEMBER={name} MANIFEST={folder}/manifests/{name}.yaml ASIDE={folder}/{name}.yaml DATA_DIR={folder}/{name}",
}
"""For each script the variables with which it finds a member on this machine."""


class ManagedCluster(EtcdCluster):
    """Three members that a service manager runs; raftctl uses its script."""

    def __init__(self, folder: Path, manager: str, scripts: Path = ROOT / "examples/etcd") -> None:
        super().__init__(folder, program=CURRENT)
        self.manager = manager
        programs = folder / "bin"
        programs.mkdir()
        for name, text in _PROGRAMS.items():
            whole = (_COMMON + text).replace("{folder}", str(folder)).replace("{program}", self.program)
            (programs / name).write_text(whole, "utf-8")
            (programs / name).chmod(0o755)
        variables = COMMANDS[manager].replace("{folder}", str(folder))
        script = scripts / f"{manager}.sh"
        self.command = f"env PATH={programs}:{os.environ['PATH']} {variables} sh {script}"
        self.commands = {verb: f"{self.command} {verb}" for verb in ("check", "stop", "wipe", "start")}
        self.commands |= {verb: f"{self.command} {verb} {{retired}}" for verb in ("load", "restore", "delete")}
        self._kubelet = Kubelet(folder, self.program)

    def __enter__(self) -> Self:
        if self.manager == "kubeadm":
            self._kubelet.start()
        return self

    def __exit__(self, *error: object) -> None:
        self._kubelet.end()
        super().__exit__(*error)

    def create(self) -> None:
        """Write what an operator has written, and start all members for the first time."""
        for number in self.clients:
            name = f"m{number}"
            options = self.urls_of(number) | {"initial-cluster": self.initial, "initial-cluster-state": "new"}
            if self.manager == "systemd":
                text = "".join(f'ETCD_{key.upper().replace("-", "_")}="{value}"\n' for key, value in options.items())
                (self.folder / f"{name}.env").write_text(text, "utf-8")
                self.call("start", name)
            elif self.manager == "docker":
                own = " ".join(f"--{key} {value}" for key, value in self.urls_of(number).items())
                text = f'IMAGE=the-image\nRUN_OPTIONS="--network host"\nETCD_OPTIONS="--name {name} {own}"\n'
                (self.folder / f"{name}.options").write_text(text, "utf-8")
                words = [f"--{key}={value}" for key, value in options.items()]
                first = ["run", "--detach", "--name", name, "--volume", f"{self.folder}/{name}:/data", "the-image", "etcd"]
                command = [str(self.folder / "bin" / "docker"), *first, "--name", name, "--data-dir", "/data", *words]
                subprocess.run(command, check=True, timeout=60)
            else:
                words = [f"--{key}={value}" for key, value in options.items()]
                command = ["etcd", f"--name={name}", f"--data-dir={self.folder}/{name}", *words]
                container = {"command": command, "image": "registry.k8s.io/etcd:3.5.15-0", "name": "etcd"}
                pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "etcd"}, "spec": {"containers": [container]}}
                (self.folder / "manifests" / f"{name}.yaml").write_text(yaml.safe_dump(pod), "utf-8")

    def move_options_to_a_file(self, number: int) -> None:
        """Let a member under systemd read a --config-file at its next start. The file has a byte order mark."""
        name = f"m{number}"
        options = {"name": name, "data-dir": f"{self.folder}/{name}", "initial-cluster": self.initial} | self.urls_of(number)
        (self.folder / f"{name}.yaml").write_text(yaml.safe_dump(options), "utf-8-sig")
        (self.folder / f"{name}.env").write_text(f"ETCD_CONFIG_FILE={self.folder}/{name}.yaml\n", "utf-8")

    def call(self, verb: str, name: str) -> str:
        """Run the script as an operator would; return what it prints."""
        words = [*self.command.replace("{name}", name).split(), verb]
        return subprocess.run(
            words, env=environment(self.folder), check=True, capture_output=True, text=True, timeout=60
        ).stdout


class Kubelet:
    """Runs a member for each manifest, and ends it when the manifest is gone or was moved."""

    def __init__(self, folder: Path, program: str) -> None:
        self.before_stop: Callable[[], object] = bool
        self._folder = folder
        self._program = program
        self._manifests = folder / "manifests"
        self._manifests.mkdir()
        self._running: dict[str, subprocess.Popen[bytes]] = {}
        self._changed_at: dict[str, int] = {}
        self._ended = threading.Event()
        self._lock = threading.Lock()
        self._thread = threading.Thread(target=self._run)

    def start(self) -> None:
        self._thread.start()

    def end(self) -> None:
        self._ended.set()
        if self._thread.ident is not None:
            self._thread.join()
            shutil.rmtree(self._manifests)
            self.look()

    def _run(self) -> None:
        while not self._ended.wait(0.25):
            self.look()

    def look(self) -> None:
        """Start and end processes as the manifests ask."""
        with self._lock:
            self._look()

    def _look(self) -> None:
        wanted = {}
        for path in self._manifests.glob("*.yaml"):
            with suppress(FileNotFoundError):
                wanted[path.stem] = path.stat().st_ctime_ns, path.read_text("utf-8")
        for name in [name for name in self._running if name not in wanted or wanted[name][0] != self._changed_at[name]]:
            process = self._running.pop(name)
            if process.poll() is None and not self._ended.is_set():
                self.before_stop()
            process.send_signal(signal.SIGKILL if self._ended.is_set() else signal.SIGTERM)
            with suppress(subprocess.TimeoutExpired):
                process.wait(1)  # the grace period
            process.kill()
            process.wait()
            (self._folder / f"{name}.pid").unlink()
        for name in [name for name in wanted if name not in self._running]:
            self._changed_at[name], text = wanted[name]
            pod = yaml.safe_load(text)
            words = [self._program, *pod["spec"]["containers"][0]["command"][1:]]
            with (self._folder / f"{name}.log").open("ab") as log:
                process = subprocess.Popen(words, stdout=log, stderr=log, env=environment(self._folder), cwd=self._folder)
            self._running[name] = process
            (self._folder / f"{name}.pid").write_text(f"{process.pid}\n", "utf-8")
