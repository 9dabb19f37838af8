"""A machine for `systemd.sh`, with a stand-in for systemctl that shows a unit as it was last loaded.

The rehearsal runs the script with the real systemd.
"""

from __future__ import annotations

import os
import subprocess
from functools import partial
from pathlib import Path

from raftctl.runbook.etcd.machine_report import MachineReport
from raftctl.runbook.etcd.script_files import answer_to
from raftctl.runbook.etcd.static_pod import DATA_SCRIPT
from tests.raftctl import fake_ssh

URL = "https://127.0.0.1:2380"
SCRIPT = DATA_SCRIPT.with_name("systemd.sh")
_SYSTEMCTL = r"""cd "$DROP_INS"
text() { cat etcd.service etcd.service.d/*.conf 2> /dev/null; }
values() { sed -e ':more' -e '/^#/d; /\\$/ { N; s/\\\n/ /; b more; }' ../loaded | sed -n "s/^$1=//p"; }
case $1,${2#*=} in
daemon-reload,) text > ../loaded || true ;;
show,Id) echo etcd.service ;;
show,MainPID) cat ../pid ;;
show,FragmentPath) echo "$PWD/etcd.service" ;;
show,DropInPaths) echo "$PWD"/etcd.service.d/*.conf ;;
show,NeedDaemonReload) if text | cmp -s - ../loaded; then echo no; else echo yes; fi ;;
show,ExecStart) echo "{ path=etcd ; argv[]=$(values ExecStart | tail -n 1 | xargs) ; ignore_errors=no ; pid=0 }" ;;
show,Environment) values Environment | paste -sd ' ' ;;
show,EnvironmentFiles) values EnvironmentFile | sed -E 's/^[^-].*/& (ignore_errors=no)/; s/^-(.*)/\1 (ignore_errors=yes)/' ;;
show,*) values "${2#*=}" ;;
*) echo "$1" >> ../calls ;;
esac
"""


def run_script(command: list, environment: dict, stdin: str = "") -> subprocess.CompletedProcess[str]:
    """Run a shipped script, and repeat it with raftctl's answer if it asks for one."""
    run = partial(subprocess.run, command, env=environment, capture_output=True, text=True, check=False)
    done = run(input=stdin)
    answer = answer_to(done.stdout, "node 1")
    return done if answer is None else run(input=answer.decode() + stdin)


class SystemdMachine:
    """The stopped member cp1, whose data belongs into `@/data`. In the text of a file, `@` stands for the folder."""

    def __init__(self, folder: Path, files: dict[str, str]) -> None:
        self.folder = folder
        self._names = [*files, "etc/etcd.service.d/raftctl-join.conf"]
        self.environment = {"PATH": f"{folder}/bin:{os.environ['PATH']}", "DROP_INS": f"{folder}/etc"}
        (folder / "bin").mkdir(parents=True)
        fake_ssh.program(folder / "bin", "systemctl", _SYSTEMCTL)
        for name, text in {"pid": "0", "data/member/snap/db": "", "data/member/wal/0.wal": "", **files}.items():
            self.write(name, text)
        subprocess.run(["systemctl", "daemon-reload"], env=self.environment, check=True)

    def write(self, name: str, text: str) -> None:
        (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
        (self.folder / name).write_bytes(text.replace("@", str(self.folder)).encode())

    def files(self) -> dict[str, str]:
        paths = {name: self.folder / name for name in self._names if (self.folder / name).exists()}
        return {name: path.read_bytes().decode().replace(str(self.folder), "@") for name, path in paths.items()}

    def attempt(self, *words: str, **variables: str) -> subprocess.CompletedProcess[str]:
        names = {"RAFTCTL_MEMBER_NAME": "cp1", "RAFTCTL_MEMBER_URL": URL}
        command = ["sh", SCRIPT, *words]
        return run_script(command, self.environment | names | variables)

    def run(self, *words: str, **variables: str) -> str:
        done = self.attempt(*words, **variables)
        assert (done.returncode, done.stderr) == (0, "")
        return done.stdout

    def check(self, **variables: str) -> MachineReport:
        return MachineReport(self.run("check", **variables), 1)
