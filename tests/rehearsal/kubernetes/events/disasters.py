"""Lost volumes, from one to all, and lost secrets."""

from __future__ import annotations

import re

from tests.rehearsal.kubernetes import images
from tests.rehearsal.kubernetes.events import steps
from tests.rehearsal.kubernetes.lab import RAFTCTL, Lab, shown
from tests.rehearsal.programs import require, wait_until


def lost_volume(lab: Lab) -> str:
    before = steps.statuses(lab)
    lab.follow("Rebuild a node")
    lab.operator.type(f"{steps.UPGRADE} --set repair.enabled=true")
    lab.operator.type(shown("Rebuild a node", {"raft-2": "raft-1"})[0])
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
    steps.require_refusal(
        lab, f"helm upgrade raft deploy/helm/raft --set image={images.NEW},cluster=orders", "scheduled backups"
    )
    lab.operator.type(fetch.replace("NAME", name))
    fetched = (lab.operator.home / name).read_bytes()
    lab.operator.type(fetch.replace("NAME", name), code=1)
    require((lab.operator.home / name).read_bytes() == fetched, "fetching a backup again has changed it")
    with lab.writer.resting():
        lab.follow("Back up")
        newest = max(lab.operator.home.glob("orders-*Z.raftbackup")).name
        lab.follow("Empty the volumes")
        lab.follow("Uninstall")
        lab.operator.type(steps.installation("backup.enabled=true").replace(" --wait", ""))
        steps.require_no_cluster(lab)
        lab.follow("Restore a backup", {"orders.raftbackup": newest})
    new_id, new_secrets = steps.identity(lab)
    require(new_id != old_id and new_secrets == secrets, "the restore has not made a new cluster with the old secrets")
    lab.operator.type(f"kubectl exec deploy/raft-backups -- raftctl backup verify /backups/{name}")
    return "empty volumes formed no cluster, even after a new installation"


def lost_majority(lab: Lab) -> str:
    """Three of five voters lose their volumes. The guide's steps 1 and 4 are for each surviving node."""
    require(steps.voters(lab) == [1, 2, 3, 4, 5], "this event needs five voters")
    old_id = steps.statuses(lab)[1]["cluster_id"]
    lost = '--lost 3="volume destroyed"'
    words = {
        "{1,2}": "{2,3,4}",
        'n1.json --lost 2="volume destroyed"': "n1.json n2.json",
        lost: " ".join(lost.replace("3", node) for node in "345"),
    }
    lines = shown("Recover from a lost majority", words)
    inspecting, (planning,), emptying, creating, finishing = lines[:3], lines[3:4], lines[4:6], lines[6:8], lines[8:]

    def type_for(node: int, commands: list[str]) -> None:
        for line in commands:
            lab.operator.type(line.replace("raft-0", f"raft-{node - 1}").replace("n1.json", f"n{node}.json"))

    with lab.writer.resting():
        lab.operator.type(f"{RAFTCTL} verify digest")  # the survivors then have every acknowledged write
        for line in emptying:  # step 3 comes first here, because it is also the loss
            lab.operator.type(line)
        for node in (1, 2):
            type_for(node, inspecting)
        marked = re.search(r"^ *([12]) .*continue with this log", lab.operator.type(planning), re.MULTILINE)
        require(marked, "the plan marks no node")
        for node in (1, 2) if marked[1] == "1" else (2, 1):
            type_for(node, creating)
        for line in finishing:
            lab.operator.type(line)
    ids = {status["cluster_id"] for status in steps.statuses(lab).values()}
    require(len(ids) == 1 and old_id not in ids, f"the nodes are not in one new cluster: {ids}")
    require(steps.voters(lab) == [1, 2, 3, 4, 5], "the new cluster lacks voters")
    return "recovered five voters from two survivors"


def lost_secrets(lab: Lab) -> str:
    old_id, old_secrets = steps.identity(lab)
    with lab.writer.resting():
        lab.follow("Uninstall")
        lab.operator.type("kubectl delete secret/raft{,ctl,-ca,-client,-monitor}")
        steps.require_refusal(lab, steps.installation(), "The secrets raft and raftctl are missing")
        lab.follow("Replace lost secrets")
        lab.writer.change_credentials(**steps.fetch_credentials(lab))
    steps.wait_for_setup(lab)
    new_id, new_secrets = steps.identity(lab)
    require(new_id == old_id and new_secrets != old_secrets, "the old cluster has not come back with new secrets")
    return "refused an installation; the same cluster got a new CA"
