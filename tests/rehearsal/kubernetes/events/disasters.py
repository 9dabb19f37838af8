"""Lost volumes, from one to all."""

from __future__ import annotations

from tests.rehearsal.kubernetes.events import steps
from tests.rehearsal.kubernetes.lab import RAFTCTL, Lab, shown
from tests.rehearsal.programs import require, wait_until


def lost_volume(lab: Lab) -> str:
    before = steps.statuses(lab)
    lab.follow("Rebuild a node")
    lab.follow("Repair automatically")
    for line in shown("Rebuild a node", {"raft-2": "raft-1"})[:2]:
        lab.operator.type(line)
    lab.wait_until_running("raft-1")
    lab.operator.type("kubectl wait --for=condition=Ready pod/raft-1 --timeout=280s")
    lab.operator.type(f"{RAFTCTL} health --wait --timeout 2m")
    wait_until(lambda: not lab.get("cronjob raft-doctor-fix")["status"].get("active"), "the repair has ended", pause_s=2)
    lab.operator.type(f"{steps.UPGRADE} --set repair.enabled=false")
    after = steps.statuses(lab)
    require(all(after[node]["incarnation"] != before[node]["incarnation"] for node in (2, 3)), "a node has kept its volume")
    return "rebuilt one node by hand, and one by the CronJob"


def restore(lab: Lab) -> str:
    old_id, secrets = steps.identity(lab)
    *scheduling, fetch = shown("Schedule backups")
    (name,) = [lab.operator.type(line) for line in scheduling][-1].split()
    lab.operator.type(fetch.replace("NAME", name))
    fetched = (lab.operator.home / name).read_bytes()
    lab.operator.type(fetch.replace("NAME", name), code=1)
    require((lab.operator.home / name).read_bytes() == fetched, "fetching a backup again has changed it")
    with lab.writer.resting():
        lab.follow("Back up")
        newest = max(lab.operator.home.glob("orders-*Z.raftbackup")).name
        copy, *emptying, waiting, restoring = shown("Restore a backup", {"orders.raftbackup": newest})
        for line in emptying:
            lab.operator.type(line)
        lab.follow("Uninstall")
        (install,) = shown("Set up", steps.FIRST_IMAGE | {"--wait": f"{steps.SET_TIMERS} --set backup.enabled=true"})
        lab.operator.type(install)
        steps.require_no_cluster(lab)
        for line in (copy, waiting, restoring):
            lab.operator.type(line)
    new_id, new_secrets = steps.identity(lab)
    require(new_id != old_id and new_secrets == secrets, "the restore has not made a new cluster with the old secrets")
    lab.operator.type(f"kubectl exec deploy/raft-backups -- raftctl backup verify /backups/{name}")
    return "empty volumes formed no cluster, even after a new installation"


def lost_majority(lab: Lab) -> str:
    old_id = steps.statuses(lab)[1]["cluster_id"]
    with lab.writer.resting():
        lab.operator.type(f"{RAFTCTL} verify digest")  # node 1 then has every acknowledged write
        lab.follow("Recover from a lost majority")
    require(steps.statuses(lab)[1]["cluster_id"] != old_id, "there is no new cluster")
    return "recovered from node 1"
