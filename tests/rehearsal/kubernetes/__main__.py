"""Operates a cluster on Kubernetes with real kubelets, as the guide says. It needs root and micromamba."""

# ruff: noqa: T201 (this is a command, and printing is what it does)

from __future__ import annotations

import argparse
import os
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

from tests.rehearsal import sandbox
from tests.rehearsal.kubernetes import images
from tests.rehearsal.kubernetes.boot import boot
from tests.rehearsal.kubernetes.events import EVENTS
from tests.rehearsal.kubernetes.lab import LOGS, Lab
from tests.rehearsal.kubernetes.layers import build_layers
from tests.rehearsal.kubernetes.machines import WORKERS
from tests.rehearsal.kubernetes.runner import run_events
from tests.rehearsal.programs import Failure, require, wait_until
from tests.rehearsal.shell import AS_OPERATOR

PROGRAM: Final = "tests/rehearsal/kubernetes/lab.sh"
INSIDE: Final = (sys.executable, "-m", "tests.rehearsal.kubernetes", "--inside")
KEEPER: Final = sandbox.SCRATCH / "keeper"
"""Has the PID of the process that keeps the lab up."""
BOOTED: Final = sandbox.SCRATCH / "booted"


def parse(arguments: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog=PROGRAM, description=__doc__)
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    commands = parser.add_subparsers(dest="command", required=True, metavar="COMMAND")
    run = commands.add_parser("run", help="run events in the lab that is up, or else in one that ends with them")
    run.add_argument("events", nargs="*", metavar="EVENT", help=f"default: all of {', '.join(EVENTS)}")
    commands.add_parser("up", help="boot a lab, and keep it up until Ctrl-C or down")
    commands.add_parser("down", help="end the lab")
    shell = commands.add_parser("sh", help="run a line, or a shell, as the operator, with kubectl, helm and raftctl")
    shell.add_argument("--root", choices=["desk", *WORKERS], help="run it as root on this host instead")
    shell.add_argument("line", nargs="?")
    image = commands.add_parser("image", help="build this tree again, for the workers and for the operator")
    image.add_argument("names", nargs="*", metavar="NAME", help=f"default: {', '.join(images.NAMES_OF_NEW)}")
    commands.add_parser("reset", help="empty the namespace and the operator's home")
    options = parser.parse_args(arguments)
    if unknown := [name for name in getattr(options, "events", []) if name not in EVENTS]:
        parser.error(f"there is no event {unknown[0]!r}; choose from {', '.join(EVENTS)}")
    return options


def keeper() -> int | None:
    """Return the PID of the command `up`, if it runs."""
    with suppress(FileNotFoundError, ProcessLookupError):
        pid = int(KEEPER.read_text())
        if b"tests.rehearsal.kubernetes\0up" in Path(f"/proc/{pid}/cmdline").read_bytes():
            return pid
    return None


def outside(options: argparse.Namespace, arguments: list[str]) -> int:
    pid = keeper()
    if options.command == "down":
        if pid:
            os.kill(pid, signal.SIGTERM)
            wait_until(lambda: not sandbox.SCRATCH.exists(), "the lab has ended")
        return 0
    if pid is None:
        require(options.command in {"up", "run"}, f"no lab is up\nhint: run {PROGRAM} up")
        return in_new_lab(options, arguments)
    require(options.command != "up", f"a lab is already up\nhint: {PROGRAM} down ends it")
    wait_until(lambda: BOOTED.exists() or not keeper(), "the lab has booted")
    require(keeper(), "the lab has failed to boot")
    (child,) = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    namespaces = (f"--pid=/proc/{child}/ns/pid_for_children", f"--mount=/proc/{child}/ns/mnt", f"--net=/proc/{child}/ns/net")
    return subprocess.call(["nsenter", *namespaces, f"--wdns={Path.cwd()}", *INSIDE, *arguments])


def in_new_lab(options: argparse.Namespace, arguments: list[str]) -> int:
    with sandbox.prepared():
        if options.command == "up":
            KEEPER.write_text(str(os.getpid()))
        shutil.rmtree(LOGS, ignore_errors=True)
        build_layers()
        print("Building the images of this tree and of the last two releases.")
        images.build_of_this_tree()
        images.build_of_last_release()
        images.build_of_older_release()
        print("Booting Kubernetes.")
        return sandbox.run_inside(*INSIDE, *arguments)


def inside(options: argparse.Namespace) -> int:
    require(os.getpid() == 1 or Path("/run/netns/desk").exists(), "--inside is only for a process in the sandbox")
    lab = boot() if os.getpid() == 1 else Lab()
    match options.command:
        case "up":
            stay_up()
        case "run":
            run_events(lab, options.events or list(EVENTS))
        case "reset":
            lab.reset()
        case "image":
            image = images.build_of_this_tree(*options.names)
            lab.load_images(image)
            if images.NEW in image.names:
                lab.install_raftctl(image)
        case "sh":
            return open_shell(lab, options.root, options.line)
    return 0


def stay_up() -> None:
    """As the sandbox's first process, this one inherits the hosts that other commands have booted."""
    BOOTED.touch()
    print(f"The lab is up. In another terminal, try: {PROGRAM} sh 'kubectl get nodes'")
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # the kernel then removes ended children
    while True:
        signal.pause()


def open_shell(lab: Lab, root_of: str | None, line: str | None) -> int:
    if root_of:
        return lab.workers.get(root_of, lab.desk).converse("bash", "-c", line or "bash")
    lab.refresh()
    return lab.desk.converse(*AS_OPERATOR, "bash", "--login", "-c", f"cd && {line or 'bash'}")


def main(arguments: list[str]) -> int:
    options = parse(arguments)
    os.umask(0o022)  # the users of the hosts must be able to read their files
    sys.stdout.reconfigure(line_buffering=True)
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    try:
        return inside(options) if options.inside else outside(options, arguments)
    except Failure as failure:
        print(f"error: {str(failure).strip()}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        print("The lab was interrupted.", file=sys.stderr)
        return 130


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
