"""The commands of docs/etcd.md, typed on a control plane, with their samples of output."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.acceptance.cluster import wait_until
from tests.acceptance.etcd_cluster import needs_etcdutl
from tests.acceptance.etcd_control_plane import ControlPlane
from tests.samples import Comparison, commands, comparing, sections

pytestmark = [needs_etcdutl, pytest.mark.full]
PAGE = "etcd.md"


def type_all(plane: ControlPlane, section: Comparison, text: str, old: str = "", new: str = "") -> None:
    """Type the commands of a section, with `new` in place of `old`."""
    for command in commands(text):
        section.compare(command, plane.follow(command.replace(old, new), confirms=False))


def test_the_daily_work(tmp_path: Path):
    page = sections(PAGE)
    with ControlPlane(tmp_path, (f"--quota-backend-bytes={2 << 20}",)) as plane:
        plane.wait_until_settled(3)
        assert plane.etcdctl("put", "/registry/pods/a", "x").returncode == 0
        with comparing(PAGE, "On a Kubernetes control-plane node") as section:
            manifest = f"--from-kubeadm {plane.manifest(1)}"
            type_all(plane, section, page["On a Kubernetes control-plane node"], "--from-kubeadm", manifest)
        with comparing(PAGE, "What doctor shows") as section:
            shown = plane.raftctl("doctor", "-o", "wide").stdout  # a slow disk changes its exit code
            section.compare("raftctl doctor -o wide", shown)
        plane.fill_up()
        with comparing(PAGE, "A full database") as section:
            type_all(plane, section, page["A full database"], "120000", plane.advice("compact")[0].split()[-1])
        with comparing(PAGE, "Restart all members") as section:
            type_all(plane, section, page["Restart all members"])


def test_a_rebuild_a_restore_and_a_lost_quorum(tmp_path: Path):
    page = sections(PAGE)
    with ControlPlane(tmp_path) as plane:
        plane.form()
        plane.etcdctl("put", "key", "x")
        with comparing(PAGE, "Rebuild a member") as section:
            type_all(plane, section, page["Rebuild a member"])
        plane.done("snapshot", "save", f"{tmp_path}/cp.db")
        with comparing(PAGE, "Restore a snapshot") as section:
            type_all(plane, section, page["Restore a snapshot"], "/backups", str(tmp_path))
        plane.power_off(2, 3)
        with comparing(PAGE, "The quorum is lost") as section:
            type_all(plane, section, page["The quorum is lost"])

        run = re.search(r"runs resume (\S+)", plane.follow("raftctl backup restore --from-survivor", code=9, types=False))[1]
        plane.manifest(2).touch(), plane.manifest(3).touch()
        wait_until(lambda: plane.etcdctl("put", "later", "x", everywhere=True).returncode == 0, "the old cluster is back")
        with comparing(PAGE, "If the old cluster comes back") as section:
            section.compare("raftctl runs resume RUN", plane.follow(f"raftctl runs resume {run}", code=5, confirms=False))
