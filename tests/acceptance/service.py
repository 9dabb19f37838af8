"""A stand-in for a service manager, and the context that gives nodes the driver `command` with it."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.acceptance.cluster import Cluster

SERVICE = """
import os, signal, subprocess, sys, time
verb, name = sys.argv[1:3]
here = os.path.dirname(os.path.abspath(__file__))
folder = os.path.join(here, name)
pid = int(open(os.path.join(folder, "data", "lock")).read().split()[0])

def runs():
    try:
        with open(f"/proc/{pid}/stat") as file:
            return file.read().rpartition(")")[2].split()[0] not in "ZX"
    except OSError:
        return False

if verb == "stop" and runs():
    subprocess.run([os.environ.get("BEFORE_STOP", "true"), name.removeprefix("n")], check=True)
    os.kill(pid, signal.SIGTERM)
    while runs():
        time.sleep(0.02)
if verb == "start-late" and not os.path.exists(os.path.join(here, "late")):
    open(os.path.join(here, "late"), "w").close()
    sys.exit("not yet")
if verb.startswith("start") and not runs():
    log = open(os.path.join(folder, "node.log"), "ab")
    command = [sys.executable, "-m", "raft_engine", "serve", "--config", os.path.join(folder, "node.toml")]
    subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True)
print(verb, name, "done")
"""
"""What a service manager does, as far as these tests need it."""

NODE = """
[contexts.demo.nodes.{number}]
driver = "command"
stop = "{python} {service} stop n{{node}}"
start = "{python} {service} start n{{node}}"
wipe = "{engine} wipe --config n{{node}}/node.toml --recover-until {{recover_until}} --expect-boot {{expect_boot}} --reason '{{reason}}'"
restore = "{engine} restore --config n{{node}}/node.toml --retired {{retired}}"
"""


def service(cluster: Cluster) -> Path:
    return cluster.directory / "service.py"


@contextmanager
def with_commands(cluster: Cluster) -> Iterator[Cluster]:
    """A cluster whose context names commands for each node; at the end their processes are
    ended.
    """
    service(cluster).write_text(SERVICE, "utf-8")
    words = {"python": sys.executable, "service": service(cluster), "engine": f"{sys.executable} -m raft_engine"}
    nodes = [NODE.format(number=node.node_id, **words) for node in cluster]
    cluster.config.write_text(cluster.config.read_text("utf-8") + "".join(nodes), "utf-8")
    for node in cluster:
        node.is_serviced = True
    try:
        yield cluster
    finally:
        for node in cluster:
            subprocess.run([sys.executable, str(service(cluster)), "stop", f"n{node.node_id}"], check=False, timeout=60)
