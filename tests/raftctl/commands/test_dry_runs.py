"""A dry run is refused as its command is, and changes nothing."""

from __future__ import annotations

import json
import socket
from pathlib import Path

import httpx
import pytest

from raftctl.command_table import COMMANDS
from raftctl.local_cluster import Sandbox
from tests.ports import free_sandbox_port
from tests.raftctl.asking import plans_in_each_manner
from tests.raftctl.backups import backup_of
from tests.raftctl.fake_cluster import url
from tests.raftctl.maintenance_cluster import NEW, OperationsCluster
from tests.raftctl.reports import entry, report

CLUSTER = OperationsCluster
SURE = "--yes --confirm demo -o json"
CA = "cert ca --domain demo"
EXPORT = "context export --token-file file"
RECOVER = "recover plan n1.json --lost 2=fire --lost 3=fire --confirm orders"

# Each last command is refused. What stands before a semicolon prepares it: a command, or a state in `prepare`.
REFUSED = [
    "purge-log --upto 700 --strict",
    "node 2 is down; rejoin-node 3",
    "elect --node 9",
    "no quorum; heartbeat",
    "node 2 is down; snapshot --node 2",
    "snapshot save missing/cp.db --engine etcd",
    "node 2 is down; transfer-leader --to 2",
    "allow-next-revert --to 1",
    "support-bundle file",
    "support-bundle file/bundle",
    f"no quorum; member add {NEW}",
    f"member set-address {NEW}",
    "member promote 9",
    "node 2 is down; member demote 3",
    "node 2 is down; member remove 3",
    "node 2 is down; member start 2",
    f"no quorum; replace-node 3 --with {NEW}",
    "node 2 is down; rolling-restart",
    "no quorum; drain 1",
    "no quorum; finish-upgrade",
    "kv put k v --confirm prod",
    "kv put k v; kv put k w --if-absent",
    "kv put k v; kv put k w --if-revision 1",
    "kv put k v --if-revision 1",
    "kv put k v --ttl 25h",
    "kv put raftctl/k v --ttl 5s",
    "no quorum; kv put k v",
    "kv delete k --confirm prod",
    "kv put k v; kv delete k --if-revision 1",
    "no quorum; kv delete k",
    "kv put k v; kv delete --prefix k --confirm prod",
    "kv export --to file",
    "kv export --to missing/keys",
    "kv import file",
    "kv put k v; lock k --timeout 0 -- true",
    "no quorum; lock k -- true",
    "lock k --confirm prod -- true",
    "backup save missing/",
    "backup verify other.raftbackup --record",
    "backup restore-keys other.raftbackup --all --confirm prod",
    f"backup restore other.raftbackup --member {url(1)}",
    f"{RECOVER} --to plan.json; {RECOVER} --to plan.json",
    f"{RECOVER} --to missing/plan.json",
    "recover finish file",
    "runs resume unknown",
    "drain 2; runs abort {run}",
    "drain 2; runs export {run} --to file",
    "drain 2; runs export {run} --to missing/run.jsonl",
    "runbook run file",
    "retired remove --node 9",
    "node 2 is down; runtime-config set enable_elect=off --node 2",
    "compact --upto 5",
    "defragment",
    "alarm clear",
    "dev up --base-port 65535",
    "a port is taken; dev up --nodes 1",
    "a port is taken; dev up --nodes 2",
    "a port is taken; dev start 1",
    "dev stop 1",
    "dev down --dir file",
    "cluster new demo 127.0.0.1",
    "cluster apply",
    "init --confirm prod",
    "context use prod",
    f"context add demo -e {url(1)}",
    f"context add a/b -e {url(1)}",
    f"no home; context add other -e {url(1)}",
    "context remove prod",
    "no quorum; context refresh",
    f"{EXPORT} --to file",
    f"{EXPORT} --to access; context import access",
    f"{EXPORT} --to access; no home; context import access",
    f"{CA}; {CA}",
    f"{CA} --dir file/certs",
    f"{CA}; cert node 1=localhost; cert node 1=localhost",
    "cert client ann",
    f"{CA}; cert renew ann",
    "token create read ann; token create read ann",
    "token create read ann --to file/token",
    "token create read ann --prefix raft",
    f"{CA}; token revoke ann",
]
ACCEPTED = [
    "kv put k v --if-absent",
    "kv put k v --ttl 5s",
    "kv put k v; kv delete k",
    "kv export --to keys",
    "support-bundle new/bundle",
    f"{RECOVER} --to plan.json",
    "drain 2; runs export {run} --to run.jsonl",
    f"context add other -e {url(1)}",
    f"context add other -e {url(1)}; context use other",
    f"context add other -e {url(1)}; context refresh -c other",
    "context remove demo",
    EXPORT,
    f"{EXPORT} --to access; context import access --name other",
    "cluster new shop 127.0.0.1 --confirm shop",
    f"{CA}; token create read ann",
]


@pytest.fixture
def prepare(raftctl, cluster, tmp_path, monkeypatch, request):
    """A function that prepares a case, and returns its last command."""
    monkeypatch.chdir(tmp_path)
    Path("file").write_text("text\n")
    Path("other.raftbackup").write_bytes(backup_of({b"k": b"v"}))
    Path("n1.json").write_text(json.dumps(report(1, entry(5, 40), committed=entry(5, 30))))

    def prepared(case: str) -> str:
        *steps, line = case.split("; ")
        data = {}
        for step in steps:
            match step:
                case "node 2 is down":
                    cluster.down[2] = httpx.ConnectError("refused")
                    cluster.target(2)["state"] = "unreachable"
                case "no quorum":
                    cluster.down[2] = cluster.down[3] = httpx.ConnectError("refused")
                    cluster.lead(None)
                case "no home":
                    monkeypatch.setenv("RAFTCTL_CONFIG", str(tmp_path / "file/config.toml"))
                case "a port is taken":
                    port = free_sandbox_port()
                    Sandbox.create(tmp_path / "dev", 1, port)
                    request.addfinalizer(socket.create_server(("127.0.0.1", port)).close)
                case _:
                    data = raftctl(f"{SURE} {step}").data
        return f"{SURE} {line.format(**data)}"

    return prepared


def files() -> dict[Path, bytes | None]:
    """Return the files and directories, without raftctl's notes on the clusters that it has seen."""
    return {path: path.read_bytes() if path.is_file() else None for path in Path().rglob("*") if path.parts[0] != "state"}


@pytest.mark.slow
@pytest.mark.parametrize("case", [*REFUSED, *ACCEPTED])
def test_a_dry_run_ends_as_its_command_and_changes_nothing(raftctl, prepare, case):
    line = prepare(case)
    before = files()
    dry = raftctl(f"--dry-run {line}", code=None)
    assert files() == before
    real = raftctl(line, code=dry.code)
    assert bool(real.code) == (case in REFUSED), real.err
    if real.code:
        assert dry.error["code"] == real.error["code"]


@pytest.mark.slow
@pytest.mark.parametrize("case", [*REFUSED, *ACCEPTED])
def test_a_dry_run_is_the_same_for_a_person_and_a_script(raftctl, prepare, monkeypatch, case):
    line = f"--dry-run {prepare(case).removeprefix(SURE)}"
    of_person, with_yes, unconfirmed = plans_in_each_manner(raftctl, monkeypatch, line)
    assert of_person == with_yes == unconfirmed


def test_every_command_that_changes_something_has_a_refusal():
    lines = [f"{case.split('; ')[-1]} " for case in REFUSED]
    paths = {max((path for path in COMMANDS if line.startswith(f"{path} ")), key=len) for line in lines}
    assert {row.function for row in COMMANDS.values() if row.changes} <= {COMMANDS[path].function for path in paths}
