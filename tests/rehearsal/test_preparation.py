"""Does the rehearsal refuse what cannot work, and does the manual still have the commands that it types?"""

from __future__ import annotations

import pytest

from tests.rehearsal import balancer, deployment, manual, sandbox
from tests.rehearsal.__main__ import by_cluster, parse
from tests.rehearsal.etcd.deployment import documented
from tests.rehearsal.names import DOMAIN, NAME
from tests.rehearsal.programs import Failure


@pytest.mark.parametrize("arguments", [["elekt"], ["--package", "absent.whl"], ["--megabytes", "0"]])
def test_wrong_arguments_are_refused(arguments):
    with pytest.raises(SystemExit, match="2"):
        parse(arguments)


@pytest.mark.parametrize(("user", "reason"), [(1000, "only root"), (0, "need namespaces")])
def test_a_machine_that_cannot_boot_hosts_says_why(monkeypatch, user, reason):
    monkeypatch.setattr("os.geteuid", lambda: user)
    monkeypatch.setattr(sandbox, "CONFINED", ("false",))
    with pytest.raises(Failure, match=reason), sandbox.prepared():
        pass


def test_an_event_runs_on_the_cluster_that_began_before_it():
    chosen = ["etcd-restart", "elect", "upgrade", "remove", "adopt"]
    assert by_cluster(chosen) == [["elect"], ["upgrade", "remove"], ["adopt"], ["etcd-restart"]]


def test_the_way_back_and_the_last_step_get_an_upgraded_cluster():
    assert by_cluster(["elect", "way-back", "finish-upgrade"]) == [["elect"], ["upgrade", "way-back", "finish-upgrade"]]


@pytest.mark.parametrize(
    ("page", "heading", "count"),
    [
        ("maintenance.md", "Add nodes", 3),
        ("maintenance.md", "Remove nodes", 1),
        ("upgrade.md", "Upgrade node by node", 1),
        ("upgrade.md", "The way back", 2),
        ("upgrade.md", "Finish", 1),
        ("disaster.md", "A majority is gone", 4),
        ("backups.md", "Check the copies", 2),
        ("backups.md", "Restore from the copy", 3),
        ("coordination.md", "Follow a configuration", 7),
        ("coordination.md", "Register a service", 4),
        ("coordination.md", "Run a cron job once", 1),
    ],
)
def test_the_manual_has_the_commands_of_the_events(page, heading, count):
    assert len(manual.shown(page, heading)) == count


def test_the_balancer_has_a_second_frontend_for_raftctl():
    _, for_applications, for_raftctl = balancer.configuration([1, 2, 3]).split("\nfrontend ")
    assert "GET /readyz" in for_applications
    assert "GET /livez" in for_raftctl
    assert f"bind :{balancer.RAFTCTL_PORT} " in for_raftctl


def test_the_balancer_follows_a_replaced_node():
    servers = [line.strip() for line in balancer.configuration([1, 5]).splitlines() if line.startswith("    server ")]
    expected = [f"server n{n} 10.0.0.{n}:9101 sni str(node-{n}.{NAME}) verifyhost node-{n}.{NAME}" for n in (1, 5)]
    assert servers == 2 * expected


def test_the_readme_deploys_the_rehearsals_wheels_to_its_hosts():
    create, apply = deployment.documented()
    assert create.split()[3:] == [NAME, *(f"n{node}.{DOMAIN}" for node in (1, 2, 3))]
    assert "--package wheels" in apply


@pytest.mark.parametrize(
    ("section", "words"),
    [
        ("Connect", "--driver ssh"),
        ("Rebuild a member", "rejoin-node cp1"),
        ("Restart all members", "rolling-restart --yes"),
        ("Backups", "save /backups/cp.db"),
        ("Restore a snapshot", "restore /backups/cp.db"),
    ],
)
def test_the_guide_for_etcd_has_the_commands_of_the_events(section, words):
    assert any(words in line for line in documented(section))
