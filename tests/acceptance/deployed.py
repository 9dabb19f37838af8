"""A cluster of real nodes that `cluster apply` deploys. Directories and addresses on loopback stand for the machines.

ssh, sudo, systemd and the user database are stand-ins, so no test needs root. The rehearsal has the real ones.
"""

from __future__ import annotations

import os
import random
import signal
import ssl
import subprocess
import sys
import sysconfig
import zipfile
from contextlib import suppress
from functools import partial

from raft_engine import __version__
from raftctl.cluster.observation import Observation
from tests.acceptance import forked
from tests.acceptance.cluster import ROOT, Cluster, Node, Ran
from tests.raftctl.fake_ssh import SSH, SUDO, program

_LOGIN = r"""
export RAFT_INSTALL_ROOT="${0%/*}/../machines/$SSH_HOST"
[ -d "$RAFT_INSTALL_ROOT" ] && [ ! -e "$RAFT_INSTALL_ROOT/off" ] || { echo "No route to host" >&2; exit 255; }
RAFT_INSTALL_ROOT=$(realpath "$RAFT_INSTALL_ROOT")
set -- "$(printf %s "$*" | sed -E "s,([ '=])(/etc/raft|/usr/local/bin),\1$RAFT_INSTALL_ROOT\2,g")"
set -- "$(printf %s "$*" | sed "s,/proc/sys/kernel/random/boot_id,$RAFT_INSTALL_ROOT/run/boot_id,g")"
set -- "$(printf %s "$*" | sed "s,/var/log/raftctl,$RAFT_INSTALL_ROOT/run/raftctl,g")"
"""
_SYSTEMCTL = """\
cd "$RAFT_INSTALL_ROOT/run" || exit
for unit; do :; done
pid=$(cat pid 2>/dev/null)
runs() { [ -n "$pid" ] && grep -qs raft_engine "/proc/$pid/cmdline"; }
case $* in
*ActiveState*) runs && echo active ;;
*InvocationID*) echo "$pid" ;;
*UnitFileState*) cat "$unit" 2>/dev/null ;;
enable*) echo enabled > "$unit" ;;
disable*) rm "$unit" ;;
reload*) kill -HUP "$pid" ;;
stop*) runs && "${BEFORE_STOP:-true}" "${RAFT_INSTALL_ROOT##*.}" && kill "$pid"; while runs; do sleep 0.05; done ;;
reboot) "$0" stop && cat /proc/sys/kernel/random/uuid > boot_id && exec "$0" start ;;
start*) [ ! -e ../unstartable ] || exit 1; runs || exec python3 "${0%/*}/start.py" ;;
esac
exit 0
"""
_START = """\
import os, pathlib, select, socket, subprocess, sys, uuid
root, name = os.environ["RAFT_INSTALL_ROOT"], uuid.uuid4().hex
ready = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
ready.bind("\\0" + name)
os.makedirs(root + "/var/lib/raft", 0o700, exist_ok=True)
log = open(root + "/node.log", "a")
node = subprocess.Popen(
    [root + "/usr/local/bin/raft-engine", "serve", "--config", root + "/etc/raft/node.toml"],
    stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True, env=os.environ | {"NOTIFY_SOCKET": "@" + name},
)
pathlib.Path("pid").write_text(str(node.pid))
while not select.select([ready], [], [], 0.1)[0]:
    if node.poll() is not None:
        sys.exit(1)
"""
_JOURNALCTL = """\
[ "$1" = --sync ] || tail -n 1 "$RAFT_INSTALL_ROOT/node.log" | python3 -c 'import json; print(json.dumps({"MESSAGE": input()}))'
"""
_PIP = """\
import pathlib, sys, zipfile
environment = pathlib.Path(sys.prefix)
(packages,) = environment.glob("lib/python*/site-packages")
for file in environment.glob("wheels/*.whl"):
    wheel = zipfile.ZipFile(file)
    for name in wheel.namelist():
        inner = name.partition(".data/")[2].replace("scripts/", "bin/").removeprefix("data/")
        path = environment / inner if inner else packages / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(wheel.read(name))
        path.chmod(0o755)
"""
_USE_PIP = r"""
set -- "$(printf %s "$*" | sed 's,sys.meta_path,import sysconfig; sysconfig.get_config_vars()["WHEEL_PKG_DIR"] = "'"${0%/*}"'"; &,')"
"""
"""Makes the installer look for the wheel of pip among the stand-ins."""


def write_wheels(directory, *, version=__version__, tag="py3-none-any", first=""):
    """Write a small package whose programs run this checkout, after the shell command `first`."""
    directory.mkdir(exist_ok=True)
    data = f"raftctl-{version}.data"
    files = {
        f"{data}/data/share/raftctl/deploy/systemd/{one.name}": one.read_text() for one in ROOT.glob("deploy/systemd/*")
    }
    files["checkout.pth"] = sysconfig.get_path("purelib")
    for name in ("raftctl", "raft-engine"):
        files[f"{data}/scripts/{name}"] = f'#!/bin/sh\n{first}\nexec "{sys.executable}" -m {name.replace("-", "_")} "$@"\n'
    for name, content in {"raftctl": files, "dependency": {}}.items():
        about = {
            "METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n",
            "WHEEL": f"Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: {tag}\n",
            "RECORD": "",
        }
        with zipfile.ZipFile(directory / f"{name}-{version}-{tag}.whl", "w") as wheel:
            for path, text in (content | {f"{name}-{version}.dist-info/{key}": about[key] for key in about}).items():
                (entry := zipfile.ZipInfo(path)).external_attr = 0o100755 << 16
                wheel.writestr(entry, text)


class Service(Node):
    """A node whose `directory` is the root of its machine, and has the machine's address as its name."""

    environment: dict[str, str]

    @property
    def url(self):
        return f"https://{self.directory.name}:{self.management_port}"

    @property
    def config(self):
        return self.directory / "etc/raft/node.toml"

    @property
    def data(self):
        return self.directory / "var/lib/raft"

    @property
    def software(self):
        return (self.directory / "usr/local/bin/raft-engine").resolve()

    def systemctl(self, *words):
        variables = self.environment | {"RAFT_INSTALL_ROOT": str(self.directory)}
        return subprocess.run(["systemctl", *words], env=variables, check=True, capture_output=True, text=True).stdout

    def launch(self, *_options, **_more):
        (self.directory / "off").unlink(missing_ok=True)
        self.systemctl("start")

    def kill(self):
        if self.systemctl("show", "ActiveState"):
            with suppress(ProcessLookupError):
                os.kill(int(self.systemctl("show", "InvocationID")), signal.SIGKILL)
            self.systemctl("stop")

    def switch_off(self):
        (self.directory / "off").touch()
        self.kill()


class Deployed(Cluster):
    """Empty machines, and the operator's directory with `wheels/`."""

    def __init__(self, directory, count=3, **options):
        super().__init__(directory.resolve(), 0, **options)
        self.config.unlink()
        self.network = f"127.{random.randint(2, 254)}.{random.randint(0, 255)}."
        (programs := self.directory / "bin").mkdir()
        (programs / "start.py").write_text(_START)
        scripts = {
            "ssh": SSH.replace("exec sh", f"{_LOGIN}exec sh"),
            "sudo": SUDO,
            "systemctl": _SYSTEMCTL,
            "journalctl": _JOURNALCTL,
            "python3": f'exec "{sys.executable}" "$@"',
            "useradd": f'echo {os.getuid()} > "$RAFT_INSTALL_ROOT/etc/passwd"',
            "id": 'cat "$RAFT_INSTALL_ROOT/etc/passwd"',
            "chown": "",
            "sync": "",
        }
        for name, script in scripts.items():
            program(programs, name, script)
        write_wheels(self.directory / "wheels")
        for number in range(1, count + 1):
            self.add_machine(number)

    def add_machine(self, number):
        root = self.directory / f"machines/{self.network}{number}"
        for name in ("etc", "opt", "run/systemd/system"):
            (root / name).mkdir(parents=True)
        (root / "run/boot_id").write_text("first\n")
        self.nodes[number] = Service(number, root, 9101, 7101, is_serviced=True)
        self[number].environment = self.environment()

    def replace_pip(self):
        """Unpack the wheels without pip, which takes most of the time of an installation."""
        programs = self.directory / "bin"
        (programs / "pip-0.whl").mkdir()
        (programs / "pip-0.whl/pip").write_text(_PIP)
        program(programs, "ssh", SSH.replace("exec sh", f"{_LOGIN}{_USE_PIP}exec sh"))

    def environment(self, **more):
        return super().environment(**{"PATH": f"{self.directory}/bin:{os.environ['PATH']}", **more})

    def describe(self):
        """Run `cluster new`, and give the nodes the test's timeouts."""
        self.raftctl("cluster", "new", self.name, *(node.directory.name for node in self))
        certs = self.directory / "certs"
        tls = ssl.create_default_context(cafile=certs / "ca.crt")
        tls.load_cert_chain(certs / "client-admin.crt", certs / "client-admin.key")
        for node in self:
            node.speak(tls)
            with (self.directory / f"{self.name}-{node.node_id}/node.toml").open("a") as file:
                file.write("\n[raft]\n" + "".join(f"{name} = {value}\n" for name, value in self.raft.items()))

    def apply(self, *options, code=0):
        return self.raftctl("cluster", "apply", *options, "--yes", "-o", "json", code=code)

    def doctor(self, *options):
        """Run `doctor` as on services. The nodes lack the paths of the real service, so they do not report being one."""
        words = ["doctor", *options]
        done = forked.run(words, self.environment(), partial(setattr, Observation, "are_services", True), cwd=self.directory)
        return Ran(words, done.returncode, done.stdout, done.stderr)

    def begin(self):
        self.describe()
        self.apply("--package", "wheels")

    def end(self):
        for node in self:
            node.kill()
        super().end()
