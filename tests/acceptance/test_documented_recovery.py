"""docs/backups.md and docs/disaster.md, followed literally on the lived-in cluster.

A writer runs meanwhile, and every write that it saw acknowledged is looked for afterwards. Each
test begins with the cluster that the one before has left.
"""

from __future__ import annotations

import json
import re
from contextlib import suppress
from functools import partial

import httpx
import pytest

from tests.acceptance.cluster import ROOT, Load, Node, missing, read_all, wait_until
from tests.acceptance.lived_in import KEYS, VOTERS, LivedIn
from tests.acceptance.pages import Reader, commands, reading, sections
from tests.kv.database_files import flip

pytestmark = pytest.mark.full

MAJORITY, LOST_DISK, EVERYTHING = "A majority is gone", "A lost disk turns up", "Restore a cluster"
DAMAGED = "Every copy is damaged"
SAVE, MAX_AGE, OBJECT_STORE = "Save a backup", "Notice when backups stop", "Use an object store"
EXAMPLE = "orders-20261218T140007Z-18204.raftbackup"
AWS = """#!/bin/sh
# aws s3 cp FROM TO, with files as the objects
if [ "$3" = - ]; then cat >"object-${4##*/}"; else cat "object-${3##*/}"; fi
"""


def save(cluster: LivedIn, name: str) -> None:
    (cluster.directory / name).unlink(missing_ok=True)
    cluster.raftctl("backup", "save", name)


def on(cluster: LivedIn, node_id: int) -> dict[str, object]:
    """Return what the page's paths are on the machine of a node."""
    node = cluster.machines[node_id]
    logins = {f"ssh 10.0.0.{host} sudo {user}": "" for host in (1, 2) for user in ("-u raft /usr/local/bin/", "")}
    # /var/tmp is replaced first, because the real paths may be below it.
    paths = {"/var/tmp": node.config.parent, "/var/lib/raft": node.data, "/etc/raft/node.toml": node.config}
    return logins | paths | {"n1.json": f"n{node_id}.json"}


def plan_and_continue(cluster: LivedIn, page: Reader, survivors=(1,), more: str = "") -> dict:
    """Follow steps 1 to 3, and return the plan. `more`: further reports and lost nodes."""
    (cluster.directory / "plan.json").unlink(missing_ok=True)
    for node_id in survivors:
        cluster[node_id].kill()
        (page.next if node_id == survivors[0] else page.again)(on(cluster, node_id))
    shown = page.next({"--to": f"{more} --to"}).stdout
    first = int(re.search(r"^ *(\d+) .*continue with this log", shown, re.MULTILINE)[1])
    page.next(on(cluster, first))
    for node_id in set(survivors) - {first}:
        page.again(on(cluster, node_id))
    for node_id in survivors:
        cluster[node_id].start()
    cluster.put("recovered", b"yes")
    committed = int(re.search(rf"^ *{first} +entry \d+, term \d+ +entry (\d+)", shown, re.MULTILINE)[1])
    return json.loads((cluster.directory / "plan.json").read_text())["plan"] | {"surely_committed": committed}


def end_of(plan: dict) -> int:
    return max(survivor["last"]["index"] for survivor in plan["survivors"])


def assert_sound(cluster: LivedIn, load: Load, upto: float = float("inf")) -> None:
    """Every node has the acknowledged writes up to a revision, and the keys of the past."""
    cluster.settled()
    cluster.raftctl("health", "--wait")
    cluster.raftctl("verify", "digest")
    for node in cluster:
        assert [key for key in missing(load, node) if load.revisions[key] <= upto] == []
        assert {key: node.read(key) for key in KEYS} == KEYS


@pytest.mark.slow
def test_every_section_with_commands_is_followed():
    needs_root = "Daily backup"  # test_backups runs the command of its unit
    rehearsed = ["Create the repository", "Prepare each machine", "Check the copies", "Restore from the copy"]
    followed = {
        "backups.md": [SAVE, needs_root, MAX_AGE, OBJECT_STORE, "Restore keys", EVERYTHING, *rehearsed],
        "disaster.md": [MAJORITY, DAMAGED, LOST_DISK, "Two clusters"],
    }
    assert {page: [heading for heading, text in sections(page).items() if commands(text)] for page in followed} == followed


def test_backups(lived_in: LivedIn):
    folder, aws = lived_in.directory / "backups", lived_in.directory / "bin" / "aws"
    folder.mkdir()
    aws.parent.mkdir()
    aws.write_text(AWS)
    aws.chmod(0o755)
    with Load(lived_in, "saved/") as load:
        load.more(50)
        before = set(load.acknowledged)
        with reading(lived_in, "backups.md", SAVE) as page:
            page.next({"/backup/orders": folder})
        (file,) = folder.glob("*.raftbackup")
        assert before <= set(lived_in.raftctl("backup", "list", str(file), "saved/", "-o", "name").stdout.split())
        unit = (ROOT / "deploy/systemd/raft-backup.service").read_text()
        page.type(re.search(r"^ExecStart=/usr/local/bin/(.*)", unit, re.MULTILINE)[1], {"/var/lib/raft-backup": folder})
        assert len(list(folder.glob("*.raftbackup"))) == 2
        with reading(lived_in, "backups.md", MAX_AGE) as page:
            page.next()
        with reading(lived_in, "backups.md", OBJECT_STORE) as page:
            page.next()
    recorded = json.loads(lived_in[1].read("raftctl/backup"))
    (dated,) = lived_in.directory.glob("object-orders-2*Z.raftbackup")
    assert lived_in.raftctl("backup", "verify", dated.name, "-o", "json").data["sha256"] in json.dumps(recorded)


def test_restore_keys(lived_in: LivedIn):
    save(lived_in, EXAMPLE)
    node = lived_in.leader()
    for name in "abc":
        node.client.delete(f"/v1/kv/config/{name}").raise_for_status()
    for name in "def":
        lived_in.put(f"config/{name}", b"newer")
    with Load(lived_in, "beside/") as load, reading(lived_in, "backups.md", "Restore keys") as page:
        assert "config/a" in page.next().stdout
        page.next()
        assert (node.read("config/a"), node.read("config/d")) == (KEYS["config/a"], b"newer")
        page.next()
        assert node.read("config/d") == b"newer"
        page.next()
        assert page.inline("backup get", {"FILE": EXAMPLE, "KEY": "config/e"}).stdout.strip() == "value of e"
    assert node.read("config/f") == b"newer"
    assert_sound(lived_in, load)


@pytest.mark.slow
def test_two_of_three_are_lost_and_a_disk_with_later_writes_turns_up(lived_in: LivedIn):
    # The sample needs a time at which node 1 was up to date. A node records one only every 10 seconds, and
    # the plan ignores a record of entries that the kill kept from the disk.
    contact = lived_in[1].data / "contact.json"
    contact.unlink(missing_ok=True)
    wait_until(contact.exists, "node 1 records that it is up to date")
    with Load(lived_in, "two/") as load:
        load.more(50)
        lived_in[1].kill()
        load.more(50)
        ahead = lived_in.leader().node_id
        disks = dict(zip((2, 3), lived_in.lose(2, 3), strict=True))
    with reading(lived_in, "disaster.md", MAJORITY) as page:
        plan = plan_and_continue(lived_in, page)
        lived_in.start_empty(2, 3)
        page.next()
        page.again()
    assert_sound(lived_in, load, end_of(plan))
    lacking = missing(load, lived_in[1])
    assert len(lacking) >= 40

    lived_in.put(lacking[0], b"written by the new cluster")
    with reading(lived_in, "disaster.md", LOST_DISK) as page:
        page.words |= {"/mnt/old/n2": disks[ahead], "18204": plan["surely_committed"]}
        page.next()
        assert lacking[0] in page.next().stdout
        page.next(code=None)
        assert len(missing(load, lived_in[1])) == len(lacking)
        page.next(code=10)
        page.next(code=10)
    assert missing(load, lived_in[1]) == lacking[:1]
    assert lived_in[1].read(lacking[0]) == b"written by the new cluster"


def test_the_disk_of_a_deposed_leader_changes_nothing(lived_in: LivedIn):
    lived_in.healthy()
    lived_in.raftctl("transfer-leader", "--to", "2", "--yes")
    with Load(lived_in, "deposed/") as load:
        load.more(20)
    lived_in.settled()
    acknowledged = lived_in[2].status()["last_log"]["index"]
    for node_id in (1, 3):
        lived_in[node_id].kill()
    for number in range(30):
        with suppress(httpx.HTTPError):
            assert not lived_in[2].put(f"fork/{number}", b"never committed", timeout="1ms").is_success
    assert lived_in[2].status()["last_log"]["index"] > acknowledged
    (disk,) = lived_in.lose(2)
    for node_id in (1, 3):
        lived_in[node_id].start()
    for key in ("fork/0", "later/a", "later/b"):
        lived_in.put(key, b"acknowledged")
    lived_in.settled()
    lived_in.lose(3)
    with reading(lived_in, "disaster.md", MAJORITY, samples=False) as page:
        plan_and_continue(lived_in, page)
        lived_in.start_empty(2, 3)
        page.next()

    before = read_all(lived_in[1], "")
    with reading(lived_in, "disaster.md", LOST_DISK) as page:
        page.words |= {"/mnt/old/n2": disk, "18204": acknowledged, "n2.raftbackup": "deposed.raftbackup"}
        page.next()
        while page.left:
            assert page.next(code=None).code in {0, 5, 10}
        assert page.again({"--unconfirmed": "--deletions"}, code=None).code in {0, 5, 10}
    assert read_all(lived_in[1], "") == before
    assert lived_in[1].read("fork/0") == b"acknowledged"
    assert_sound(lived_in, load)


def meets_its_damage(node: Node) -> bool:
    """An error alone proves nothing, because a node that is not ready replies with one too."""
    is_error = node.get(f"hit/{node.node_id}", consistency="stale").is_error
    return is_error and "state_damaged" in [alarm["code"] for alarm in node.status()["alarms"]]


def test_three_nodes_with_three_damaged_keys_on_one_page_lose_nothing(lived_in: LivedIn):
    values = {node_id: b"damaged on node %d" % node_id for node_id in VOTERS}
    with Load(lived_in, "before/") as load:
        load.more(20)
    for node_id, value in values.items():
        lived_in.put(f"hit/{node_id}", value)
    lived_in.purge()
    for node in lived_in:
        node.kill()
        (database,) = node.data.glob("sm/*.db")
        for found in re.finditer(values[node.node_id], database.read_bytes()):
            flip(database, found.start())
    lived_in.start()
    for node in lived_in:
        wait_until(partial(meets_its_damage, node), "the damage is met")
    lived_in.until_leader(lambda leader: not leader["out_of_service"], "one node is the last resort")
    assert "--skip-damaged" in lived_in.raftctl("backup", "save", "whole.raftbackup", code=5).stderr
    saved = lived_in.raftctl("backup", "save", "intact.raftbackup", "--skip-damaged", "--node", "2", "-o", "json", code=14)
    assert (saved.data["left_out"]["keys"], saved.data["recorded"]) == (["hit/2"], False)
    assert "hit/2" in lived_in.raftctl("backup", "verify", "intact.raftbackup", code=14).stderr
    lived_in.raftctl("backup", "restore-keys", "intact.raftbackup", "--all", "--delete-newer", "--dry-run", code=2)

    for file in ("plan.json", *(f"n{node_id}.raftbackup" for node_id in VOTERS)):
        (lived_in.directory / file).unlink(missing_ok=True)
    for node in lived_in:
        node.kill()
    with reading(lived_in, "disaster.md", DAMAGED) as page:
        for code in (14, 14, 0):
            command = page.left.pop(0)
            for one in VOTERS:
                page.type(command, on(lived_in, one) | {"n1.raftbackup": f"n{one}.raftbackup"}, code=code)
        first = int(re.search(r"^ *(\d+) .*continue with this log", page.next().stdout, re.MULTILINE)[1])
        assert f"hit/{first}" in page.next(on(lived_in, first), code=14).stderr
        others = [node_id for node_id in VOTERS if node_id != first]
        for node_id in others:
            page.again(on(lived_in, node_id))
        lived_in.start()
        page.next()
        assert lived_in[1].read(f"hit/{first}") is None
        page.next({"n2.": f"n{others[0]}."})
    assert {node_id: lived_in[1].read(f"hit/{node_id}") for node_id in VOTERS} == values
    assert_sound(lived_in, load)


def test_three_of_five_are_lost(lived_in: LivedIn):
    lived_in.add_voters(5, 6)
    lived_in.purge()
    with Load(lived_in, "five/") as load:
        load.more(50)
        lived_in.lose(2, 3, 6)
    with reading(lived_in, "disaster.md", MAJORITY, samples=False) as page:
        plan = plan_and_continue(lived_in, page, (1, 5), 'n5.json --lost 6="flooded"')
        lived_in.start_empty(2, 3, 6)
        page.next({"plan.json": f"plan.json --add {lived_in.address(6)}"})
    assert lived_in.leader().status()["membership"]["configs"] == [[1, 2, 3, 5, 6]]
    assert_sound(lived_in, load, end_of(plan))
    lived_in.shrink()


def test_the_old_data_is_brought_back(lived_in: LivedIn):
    with Load(lived_in, "back/") as load:
        load.more(20)
    old_id = lived_in[1].status()["cluster_id"]
    lived_in[1].kill()
    disks = lived_in.lose(2, 3)
    (lived_in.directory / "plan.json").unlink(missing_ok=True)
    page = Reader(lived_in, sections("disaster.md")[MAJORITY])
    page.words = on(lived_in, 1)
    page.next()
    page.next()
    retired = re.search(r"retired-[\w-]+", page.next().stdout)[0]
    page = Reader(lived_in, sections("disaster.md")["After the recovery"])
    page.words = on(lived_in, 1)
    page.inline("raft-engine restore", {"NAME": retired})
    for node_id, disk in zip((2, 3), disks, strict=True):
        disk.rename(lived_in[node_id].data)
    lived_in.start()
    assert_sound(lived_in, load)
    assert lived_in[1].status()["cluster_id"] == old_id


def test_two_survivors_were_recovered_separately(lived_in: LivedIn):
    with Load(lived_in, "split/") as load:
        load.more(20)
    lived_in.settled()
    for node in lived_in:
        node.kill()
    lived_in.lose(3)
    for survivor, other in ((2, 1), (1, 2)):
        page = Reader(lived_in, sections("disaster.md")[MAJORITY])
        page.words = {"--lost 2": f"--lost {other}", **on(lived_in, survivor)}
        plan_and_continue(lived_in, page, (survivor,))
        lived_in.put(f"only/{survivor}", b"acknowledged")
        lived_in[other if survivor == 1 else survivor].kill()

    with reading(lived_in, "disaster.md", "Two clusters") as two:
        lived_in[2].config.with_name("saved.raftbackup").unlink(missing_ok=True)
        two.next(on(lived_in, 2))
        two.next(on(lived_in, 2))
        assert "only/2" in two.next().stdout
        two.next({"order/71": "only/2"})
        two.next(on(lived_in, 2) | {"CLUSTER_ID": lived_in[1].status()["cluster_id"]})
    lived_in[2].start()
    lived_in.start_empty(3)
    page.next()
    assert [lived_in[3].read("only/1"), lived_in[3].read("only/2")] == [b"acknowledged"] * 2
    assert_sound(lived_in, load)


@pytest.mark.slow
def test_everything_is_gone(lived_in: LivedIn):
    with Load(lived_in, "all/") as load:
        load.more(50)
        saved = max(dict(load.revisions).values())
        save(lived_in, "orders.raftbackup")
        lived_in.lose(*VOTERS)
    lived_in.start_empty(*VOTERS)
    with reading(lived_in, "backups.md", EVERYTHING) as page:
        page.next()
    again = page.type(f"raftctl backup restore orders.raftbackup --member {lived_in.address(1)} -o json").data
    assert (again["restored_earlier"], again["voters"]) == (True, [1, 2, 3])
    assert lived_in.leader().status()["last_log"]["index"] > max(load.revisions.values())
    assert lived_in.raftctl("kv", "get", "config/a").stdout.strip() == "value of a"
    assert_sound(lived_in, load, saved)


def test_a_backup_is_restored_on_machines_with_old_data(lived_in: LivedIn):
    with Load(lived_in, "offline/") as load:
        load.more(20)
    save(lived_in, "orders.raftbackup")
    lived_in.put("config/a", b"spoiled")
    for node in lived_in:
        node.kill()
    page = Reader(lived_in, sections("backups.md")["Restore on the machines"])
    page.inline("new-cluster .*--from", on(lived_in, 1))
    lived_in[1].start()
    for node_id in (2, 3):
        said = page.inline(
            "new-cluster .*--join", on(lived_in, node_id) | {"CLUSTER_ID": lived_in[1].status()["cluster_id"]}
        )
        lived_in[node_id].start()
        for advice in re.findall(r"raftctl member add \S+ --voter", said.stdout + said.stderr):
            page.type(advice)
    assert lived_in.leader().status()["membership"]["configs"] == [[1, 2, 3]]
    assert_sound(lived_in, load)
