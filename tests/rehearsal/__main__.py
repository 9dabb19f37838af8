"""Deploys a cluster on hosts with systemd and sshd, and operates it while clients write and read."""

# ruff: noqa: T201 (this is a command, and printing is what it does)

from __future__ import annotations

import argparse
import os
import signal
import sys
from pathlib import Path

from tests.rehearsal import sandbox
from tests.rehearsal.events import AFTER_UPGRADE, ETCD_EVENTS, EVENTS, NEED_LAST_RELEASE, OWN_CLUSTERS
from tests.rehearsal.image import build_image
from tests.rehearsal.programs import Failure
from tests.rehearsal.runner import rehearse
from tests.rehearsal.wheels import collect_released_wheels, collect_wheels


def parse(arguments: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.rehearsal", description=__doc__)
    parser.add_argument("events", nargs="*", metavar="EVENT", help=f"default: all of {', '.join(EVENTS)}")
    parser.add_argument("--package", type=Path, metavar="WHEEL", help="deploy this wheel instead of one of this clone")
    parser.add_argument("--megabytes", type=int, default=200, metavar="N", help="the size of the data (default: 200)")
    parser.add_argument("--etcd", choices=("3.4", "3.5"), default="3.4", help="the version of etcd (default: Debian's 3.4)")
    parser.add_argument("--calm", action="store_true", help="lengthen the election timeouts, for a busy machine")
    parser.add_argument("--timed", action="store_true", help="fail if writes pause for too long, for a quiet machine")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_intermixed_args(arguments)
    if unknown := [name for name in options.events if name not in EVENTS]:
        parser.error(f"there is no event {unknown[0]!r}; choose from {', '.join(EVENTS)}")
    if options.package and not (options.package.suffix == ".whl" and options.package.is_file()):
        parser.error(f"{options.package} is not a wheel; make release builds wheels in dist/")
    if options.megabytes < 1:
        parser.error("--megabytes must be at least 1")
    if options.inside and os.getpid() != 1:
        parser.error("--inside is only for the process in the sandbox")
    return options


def by_cluster(chosen: list[str]) -> list[list[str]]:
    """Return the events of each cluster."""
    parts: list[list[str]] = [[]]
    for name in chosen:
        if name in OWN_CLUSTERS:
            parts.append([name])
        elif name in AFTER_UPGRADE and NEED_LAST_RELEASE.isdisjoint(parts[-1]):
            parts.append(["upgrade", name])
        elif name not in ETCD_EVENTS:
            parts[-1].append(name)
    parts.append([name for name in chosen if name in ETCD_EVENTS])
    return [part for part in parts if part]


def rehearse_each_cluster(options: argparse.Namespace) -> int:
    chosen = options.events or list(EVENTS)
    if NEED_LAST_RELEASE.intersection(chosen):
        collect_released_wheels()
    settings = [
        f"--megabytes={options.megabytes}",
        f"--etcd={options.etcd}",
        *["--calm"] * options.calm,
        *["--timed"] * options.timed,
    ]
    for part in by_cluster(chosen):
        if code := sandbox.run_inside(sys.executable, "-m", "tests.rehearsal", "--inside", *settings, *part):
            return code
    return 0


def main(arguments: list[str]) -> int:
    options = parse(arguments)
    os.umask(0o022)  # the users of the hosts must be able to read their files
    sys.stdout.reconfigure(line_buffering=True)
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    try:
        if options.inside:
            rehearse(
                options.events, megabytes=options.megabytes, is_calm=options.calm, is_timed=options.timed, etcd=options.etcd
            )
            return 0
        with sandbox.prepared():
            build_image()
            collect_wheels(options.package)
            return rehearse_each_cluster(options)
    except Failure as failure:
        print(f"error: {str(failure).strip()}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        print("error: the rehearsal was interrupted", file=sys.stderr)
        return 130


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
