"""Does the advice of `doctor` fix what it is about? An operator who only does what it says ends
with nothing to be done.
"""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta

import httpx
import msgspec
import pytest

from raft_engine.common.settings.deployment import SHIPPED
from raftctl.checks import (
    doctor_cluster_rules,
    doctor_node_rules,
    doctor_settings_rules,
    doctor_space_rules,
    doctor_speed_rules,
    doctor_tls_rules,
)
from raftctl.client import event_watch
from raftctl.commands.observe import doctor as command
from raftctl.config.known_clusters import KnownCluster, remember
from raftctl.credentials import certificates
from raftctl.credentials.certificate_folder import CertificateFolder, wanted_client, wanted_node
from raftctl.runbook.drivers.command import CommandDriver
from tests.messages import mentions
from tests.raftctl.fake_cluster import REFUSED, log_id, url
from tests.raftctl.literal_operator import FAR, Operator, World, certificate_bodies

CLUSTER = World


@pytest.fixture
def cluster(cluster, monkeypatch, raftctl, killer):
    monkeypatch.setattr(command, "_POLL_AGAIN_S", 0.0)
    monkeypatch.setattr(command, "__version__", command.__version__)  # the operator may take another raftctl
    monkeypatch.setattr(event_watch, "RETRY_S", 0.01)
    monkeypatch.setattr(
        CommandDriver, "_run", lambda driver, verb, more=None: cluster.command(verb, driver.node, more or {})
    )
    cluster.config, cluster.killer = raftctl.config, killer
    return cluster


# -- situations ------------------------------------------------------------------------------------


def copied_file(world: World) -> None:
    """The new machine for node 3 has the node.toml of node 2."""
    world.starts_empty(3, node_id=2)


def founded_anew(world: World) -> None:
    remember("demo", KnownCluster("b" * 32, "demo", {url(1): 1}))


def removed(world: World) -> None:
    world.voters = [1, 2]
    world.lead(1)
    world.nodes[3]["alarms"] = [{"code": "removed", "detail": "is no member", "hint": "stop it", "node": 3}]


def all_moved(world: World) -> None:
    world.lead(None)
    for node, status in world.nodes.items():
        status["advertised"] = {"raft": f"127.0.0.1:{9300 + node}", "management": url(node)}


def one_moved(world: World) -> None:
    world.nodes[3]["advertised"] = {"raft": "127.0.0.1:9303", "management": url(3)}
    world.target(3).update(state="unreachable", lag=3)


def two_leaders(world: World) -> None:
    world.nodes[3] |= {"state": "leader", "term": 1, "leader": 3}


def half_changed(world: World) -> None:
    """The new voters 4 and 5 are down."""
    membership = {**world.membership(), "configs": [[1, 2, 3], [1, 4, 5]], "committed": False}
    membership["nodes"] |= {str(node): world.address(node) for node in (4, 5)}
    world.nodes |= {node: world._status(node) for node in (4, 5)}
    for status in world.nodes.values():
        status["membership"] = membership
    world.incarnations |= {node: [str(node) * 32] for node in (4, 5)}
    world.voters = [1, 4, 5]
    world.down.update({4: REFUSED, 5: REFUSED})


def elections(world: World) -> None:
    polls = [httpx.Response(200, json=world.nodes[1] | {"term": term}) for term in (2, 3)]
    world.answers("/v1/status", *polls, method="GET", node=1)


def never_formed(world: World) -> None:
    for node in (1, 2, 3):
        world.starts_empty(node, incarnation=str(node) * 32)


def with_learner(world: World, node: int = 4) -> None:
    world.learners, world.nodes[node], world.incarnations[node] = [node], world._status(node), [str(node) * 32]
    world.lead(1)


def voters(world: World, *nodes: int) -> None:
    for node in nodes:
        world.nodes.setdefault(node, world._status(node))
        world.incarnations.setdefault(node, [str(node) * 32])
    world.nodes = {node: world.nodes[node] for node in nodes}
    world.voters = list(nodes)
    world.lead(1)
    listed = ", ".join(f'"{url(node)}"' for node in nodes)
    world.config.write_text(re.sub(r"endpoints = .*", f"endpoints = [{listed}]", world.config.read_text()))


def long_away(world: World) -> None:
    """The leader has purged entries that node 3 lacks."""
    log_goes_on(world)
    world.down[3] = REFUSED
    for node in (1, 2):
        world.nodes[node] |= {"snapshot": log_id(1000), "purged": log_id(200)}
    world.target(3).update(matching=log_id(100), lag=1900, state="unreachable")


def log_goes_on(world: World) -> None:
    """Node 3 gets nothing of it."""
    world.end = 2000
    for node in (1, 2):
        world.nodes[node] |= dict.fromkeys(("last_log", "applied", "committed"), log_id(2000))
    world.target(2)["matching"] = log_id(2000)


def catches_up(world: World) -> None:
    log_goes_on(world)
    world.nodes[3]["recovering"] = {"until": log_id(1990), "reason": "wiped"}
    world._catching_up.add(3)


def receives_snapshot(world: World) -> None:
    log_goes_on(world)
    world.target(3).update(state="snapshot", snapshot_sent_bytes=512, snapshot_size_bytes=2048)
    world.restores_for[3] = 4
    world._catching_up.add(3)


def lost_learner(world: World) -> None:
    with_learner(world)
    hint = "stop node 4, move its data directory away, start it with an empty one, then raftctl allow-next-revert --to 4"
    world.nodes[1]["alarms"] = [{"code": "node_reverted", "detail": "node 4 lost entries", "hint": hint, "node": 4}]
    world.target(4)["state"] = "reverted"


def another_machine(world: World) -> None:
    world.config.write_text(world.config.read_text().replace(url(1), f"http://{FAR}:9101"))


def older_node(world: World) -> None:
    world.nodes[2]["version"] = "0.9.0"
    site = "".join(
        f'[contexts.demo.nodes.{node}]\ndriver = "command"\nstop = "true"\nstart = "true"\n' for node in (1, 2, 3)
    )
    world.config.write_text(f"{world.config.read_text()}\n{site}")


def died(world: World) -> None:
    assert world.killer.kills("drain 2 --yes", 8)
    world.killer.again()


def replaced(world: World) -> None:
    voters(world, 1, 2)
    world.config.write_text(world.config.read_text().replace(f'"{url(2)}"', f'"{url(2)}", "{url(3)}"'))


def expects_backups(world: World) -> None:
    world.config.write_text(f'{world.config.read_text()}backup-max-age = "26h"\n')


def readable_token(world: World) -> None:
    token = world.config.with_name("my token")
    token.write_text("secret")
    token.chmod(0o644)
    world.config.write_text(f'{world.config.read_text()}token-file = "{token}"\n')


def ending_certificate(world: World, days_ago: int) -> None:
    folder = CertificateFolder(world.config.parent / "certs")
    folder.make_authority("demo")
    with pytest.MonkeyPatch.context() as then:
        then.setattr(certificates, "_now", lambda: datetime.now(UTC) - timedelta(days=days_ago))
        folder.issue([wanted_client("alice")])
    files = {"cacert": "certs/ca.crt", "cert": "certs/client-alice.crt", "key": "certs/client-alice.key"}
    lines = "".join(f'{name} = "{file}"\n' for name, file in files.items())
    world.config.write_text(world.config.read_text() + lines)


def secure(
    world: World, mode: str = "require", *, days_ago: int = 0, authority_days_ago: int = 0, moved: bool = True
) -> None:
    """All nodes have certificates, and the context the authority."""
    folder = CertificateFolder(world.config.parent / "certs")
    with pytest.MonkeyPatch.context() as then:
        then.setattr(certificates, "_now", lambda: datetime.now(UTC) - timedelta(days=authority_days_ago))
        folder.make_authority("demo")
        then.setattr(certificates, "_now", lambda: datetime.now(UTC) - timedelta(days=days_ago))
        folder.issue([wanted_node(node, ["10.0.0.1"], 365) for node in (1, 2, 3)])
    for node, status in world.nodes.items():
        links = {str(other): True for other in world.nodes if other != node}
        (own,) = certificate_bodies(folder.certificate(f"node-{node}"))
        authorities = certificate_bodies(folder.certificate("ca"))
        status["tls"] = {
            "mode": mode,
            "domain": "demo",
            "certificate": own,
            "authorities": authorities,
            "authority": authorities[0],
            "links": links,
        }
    if moved:
        world.moved = {
            node: world.address(node) | {"management": url(node).replace("http", "https")} for node in world.nodes
        }
        world.lead(1)
    world.config.write_text(world.config.read_text() + 'cacert = "certs/ca.crt"\n')


def new_authority(world: World, *known_to: int) -> None:
    secure(world, authority_days_ago=1)
    CertificateFolder(world.config.parent / "certs").make_authority("demo", renew=True)
    for node in known_to:
        world.nodes[node]["tls"]["authorities"] = certificate_bodies(world.config.parent / "certs" / "ca.crt")


def silent_and_expired(world: World) -> None:
    """The others know the certificate of a node that does not answer."""
    secure(world, days_ago=400)
    for node in (1, 2):
        known = world.nodes[node]["tls"]
        world.nodes[node]["tls"] = known | {"peers": {"3": world.nodes[3]["tls"]["certificate"]}}
    world.down[3] = REFUSED


def other_authority(world: World, **ages: int) -> None:
    """The certificates are those of a company."""
    secure(world, **ages)
    for status in world.nodes.values():
        for authority in status["tls"]["authorities"]:
            authority["names"] = ["Example Ltd"]


def ending_intermediate(world: World) -> None:
    other_authority(world)
    begins, ends = (f"{datetime.now(UTC) + timedelta(days=days):%FT%TZ}" for days in (-300, 2))
    for status in world.nodes.values():
        status["tls"]["intermediates"] = [{"subject": "CN=Issuing", "not_before": begins, "not_after": ends}]


def distrusted(world: World, reason: str, **ages: int) -> None:
    """The leader cannot connect to node 3 because of its certificate."""
    secure(world, **ages)
    world.target(3).update(state="unreachable")
    why = {"reason": reason, "detail": f"the certificate of 127.0.0.1:9203: {reason}", "hint": "another one"}
    world.nodes[1]["tls"]["failures"] = {"3": why}


def typed(world: World, *nodes: int) -> None:
    world.options = [word for node in nodes for word in ("-e", url(node))]


def far_away(world):
    world.settings = {node: {"settings": {"raft.election_timeout_min_ms": 150}} for node in world.nodes}
    world.target(3)["round_trip_min_ms"] = 80.0


def retired_data_fills_the_disk(world):
    def measure(_request):
        is_full = bool(world.retired[1])
        world.nodes[1]["reserve"] = {
            "available_bytes": 0 if is_full else 10**9,
            "has_space": not is_full,
            "refuses_writes": is_full,
        }

    world.retired[1] = [{"name": "retired-1", "size_bytes": 10**9}]
    world.hooks.append(measure)


CASES = {
    "leader": {
        "none": lambda w: w.lead(None),
        "none yet": never_formed,
    },
    "stale-leader": {"a deposed one": two_leaders},
    "quorum": {
        "two nodes are down": lambda w: (w.lead(None), w.down.update({2: REFUSED, 3: REFUSED})),
        "the leader hears nothing": lambda w: w.nodes[1].update(last_quorum_acked_ms_ago=5000.0),
    },
    "tolerance": {
        "a node is down": lambda w: w.down.update({3: REFUSED}),
        "one voter": lambda w: voters(w, 1),
        "two voters": lambda w: voters(w, 1, 2),
    },
    "odd-voters": {
        "four": lambda w: voters(w, 1, 2, 3, 4),
        "four and a learner": lambda w: (voters(w, 1, 2, 3, 4), with_learner(w, 5)),
    },
    "config-settled": {"the new voters are down": half_changed},
    "one-cluster": {
        "a wrong name": lambda w: w.starts_empty(3, cluster="dmeo"),
        "another id": lambda w: w.nodes[3].update(cluster_id="d" * 32, incarnation="e" * 32),
    },
    "data-kept": {"an empty cluster was meant": founded_anew},
    "one-node-per-id": {"a copied node.toml": copied_file},
    "strangers": {"a removed node runs": removed},
    "term-churn": {"elections": elections},
    "unfinished-runs": {"raftctl was killed": died},
    "endpoints": {
        "a replaced node": replaced,
        "a learner that is not named": with_learner,
        "typed": lambda w: (replaced(w), typed(w, 1, 2, 3)),
    },
    "plaintext": {"another machine": another_machine},
    "token-file": {"others can read it": readable_token},
    "own-certificates": {
        "one ends soon": lambda w: ending_certificate(w, days_ago=80),
        "one has expired": lambda w: ending_certificate(w, days_ago=100),
    },
    "clocks": {
        "a node's": lambda w: w.ahead_s.update({2: -100.0}),
        "this machine's": lambda w: w.ahead_s.update({1: 100.0, 2: 100.0, 3: 100.0}),
    },
    "set-aside": {
        "a deploy": lambda w: w.nodes[2].update(
            set_aside={"detail": "receipts", "hint": "deploy one version on all members"}
        )
    },
    "upgrade-finished": {"an upgrade without its last step": lambda w: w.await_last_step()},
    "versions": {
        "an older node": older_node,
        "a deploy": lambda w: [status.update(application=f"v{node % 2}") for node, status in w.nodes.items()],
        "an older raftctl": lambda w: [status.update(version="99.0") for status in w.nodes.values()],
    },
    "backup": {"none, though the context expects one": expects_backups},
    "certificates": {
        "they end soon": lambda w: secure(w, days_ago=350),
        "they have expired": lambda w: secure(w, days_ago=400),
        "a silent node's has expired": silent_and_expired,
        "the authority ends": lambda w: secure(w, authority_days_ago=3630),
        "an intermediate ends": ending_intermediate,
        "those of a company end soon": lambda w: other_authority(w, days_ago=350),
        "the authority of a company ends": lambda w: other_authority(w, authority_days_ago=3630),
    },
    "tls-links": {
        "one node without": lambda w: (secure(w, "allow"), w.nodes[3].update(tls=None)),
        "one link without": lambda w: (secure(w, "allow"), w.nodes[1]["tls"]["links"].update({"2": False})),
        "plaintext is accepted": lambda w: secure(w, "allow"),
    },
    "tls-addresses": {"the membership says http": lambda w: secure(w, moved=False)},
    "authorities": {
        "no node has the new one": new_authority,
        "two nodes lack the new one": lambda w: new_authority(w, 1),
        "the nodes use the old one": lambda w: new_authority(w, 1, 2, 3),
    },
    "tokens": {"one node has them": lambda w: w.settings.update({1: {"clients": [{"role": "admin", "name": "ann"}]}})},
    "admin": {"none": lambda w: w.settings.update({n: {"clients": [{"role": "read", "name": "shop"}]} for n in w.nodes})},
    "settings": {"they differ": lambda w: w.settings.update({n: {"settings": {"tls.refuse": [n]}} for n in w.nodes})},
    "answers": {"a node is down": lambda w: w.down.update({3: REFUSED})},
    "engine": {
        "stopped": lambda w: w._stop_raft(3, {}),
        "failed": lambda w: w.nodes[3].update(state="shutdown", fatal="Input/output error"),
    },
    "life": {
        "an empty directory": lambda w: w.starts_empty(3),
        "a new node": lambda w: (w.starts_empty(4), typed(w, 1, 2, 3, 4)),
    },
    "links": {
        "one node has moved": one_moved,
        "all nodes have moved": all_moved,
        "an expired certificate": lambda w: distrusted(w, "expired", days_ago=400),
        "a refused certificate": lambda w: distrusted(w, "refused_certificate"),
        "a firewall": lambda w: w.target(3).update(state="unreachable"),
    },
    "recovering": {"a wiped node": catches_up},
    "alarms": {
        "a learner lost entries": lost_learner,
    },
    "lag": {
        "a slow node": lambda w: w.target(3).update(lag=100_000),
        "an older copy": lambda w: w.target(3).update(state="reverted"),
        "a snapshot under way": receives_snapshot,
    },
    "needs-snapshot": {"a node was away for long": long_away},
    "applying": {"a slow disk": lambda w: w.nodes[2].update(committed=log_id(90_000), last_log=log_id(90_000))},
    "snapshots": {
        "none for long": lambda w: w.nodes[2].update(dict.fromkeys(("last_log", "applied", "committed"), log_id(200_000))),
        "entries that one covers": lambda w: w.nodes[2].update(snapshot=log_id(2_000_000), last_log=log_id(2_000_000)),
    },
    "armed": {"a permission was left": lambda w: w.target(3).update(revert_armed=True)},
    "timers": {
        "no heartbeats": lambda w: w.nodes[1]["runtime_config"].update(enable_heartbeat=False),
        "a drained node": lambda w: w.nodes[3]["runtime_config"].update(enable_elect=False),
    },
    "store-full": {"retired data": retired_data_fills_the_disk},
    "disk": {"full": lambda w: w.nodes[2].update(free_bytes=10**6, purged=log_id(50))},
    "preferred-leader": {"a follower is preferred": lambda w: w.nodes[3].update(leader_priority=1)},
    "slow-disk": {"of a follower": lambda w: w.nodes[2].update(sync_ms=500.0)},
    "slow-link": {"another region": far_away},
    "retired": {"after a rejoin": lambda w: w.retired.update({2: [{"name": "retired-1", "size_bytes": 2048}]})},
}
"""Per rule: what it is for."""


EACH = [(rule, case) for rule, cases in CASES.items() for case in cases]


def test_every_rule_has_a_case():
    assert {
        *doctor_cluster_rules.RULES,
        *doctor_tls_rules.RULES,
        *doctor_settings_rules.RULES,
        *doctor_node_rules.RULES,
        *doctor_space_rules.RULES,
        *doctor_speed_rules.RULES,
    } == CASES.keys()


@pytest.mark.slow
@pytest.mark.sampled(3)
@pytest.mark.parametrize(("rule", "case"), EACH, ids=[f"{rule}: {case}" for rule, case in EACH])
def test_following_the_advice_ends_with_a_healthy_cluster(cluster, raftctl, rule, case):
    CASES[rule][case](cluster)
    operator, seen = Operator(cluster, raftctl), []
    for _ in range(12):
        findings = raftctl("doctor -o json", *cluster.options, code=None).data["findings"]
        if not findings:
            break
        first = next((one for one in findings if one["rule"] == rule and not seen), findings[0])
        found = (first["rule"], first["node"], first["evidence"])
        assert found not in seen, f"in a circle: {operator.did}"
        seen.append(found)
        place = re.search(r"http://127.0.0.1:91(\d\d)", first["evidence"])
        operator.follow(first["fix"], first["node"] or int((place or [0, 0])[1]))
    assert [] == findings, operator.did
    assert rule == seen[0][0]


# -- services --------------------------------------------------------------------------------------

NEEDS_DELIVERY = re.compile(
    r" node\.toml|tokens file|tls\.(cert|ca)\b|raftctl (cert node|cert renew node|token|replace-node|member add HOST)"
)
DELIVERS_BY_HAND = re.compile(r"SIGHUP|rolling-restart|\bcopy\b(?! of)|start a new node")


def as_services(world: World) -> None:
    for status in world.nodes.values():
        status["deployment"] = msgspec.to_builtins(SHIPPED)


@pytest.mark.slow
@pytest.mark.parametrize(("rule", "case"), EACH, ids=[f"{rule}: {case}" for rule, case in EACH])
def test_files_reach_services_only_through_cluster_apply(cluster, raftctl, rule, case):
    CASES[rule][case](cluster)
    as_services(cluster)
    for finding in raftctl("doctor -o json", *cluster.options, code=None).data["findings"]:
        fix = finding["fix"] or ""
        assert not DELIVERS_BY_HAND.search(fix), fix
        assert "cluster apply" in fix or not NEEDS_DELIVERY.search(fix), fix


@pytest.mark.parametrize("refusing", [[3], [1, 2, 3]])
def test_a_token_that_services_lack_is_delivered_by_cluster_apply(cluster, raftctl, refusing):
    as_services(cluster)
    for node in refusing:
        refusal = {"type": "urn:raft-engine:problem:unauthorized", "code": "unauthorized", "detail": "unknown token"}
        cluster.answers("/v1/status", *[httpx.Response(401, json=refusal)] * 9, method="GET", node=node)
    findings = raftctl("doctor -o json", code=None).data["findings"]
    [commands] = [one["fix_commands"] for one in findings if one["rule"] == "answers"][-1:]
    assert commands == [["raftctl", "cluster", "apply"]]


@pytest.mark.slow
@pytest.mark.parametrize("line", ["replace-node 3 --with", "member add"])
@pytest.mark.parametrize("are_services", [True, False])
def test_a_new_machine_that_does_not_answer_is_to_be_installed(cluster, raftctl, line, are_services):
    if are_services:
        as_services(cluster)
    cluster.down[4] = REFUSED
    error = raftctl(f"{line} {url(4)} --yes --timeout 1s -o json", code=4).error
    assert [one[1:3] for one in error["hint_commands"]] == [["cluster", "new"], ["cluster", "apply"]] * are_services


# -- the last intact copy --------------------------------------------------------------------------


def damage(world: World, *nodes: int) -> None:
    for node in nodes:
        world.nodes[node]["alarms"] = [{"code": "state_damaged", "detail": "", "hint": "restore a backup", "node": node}]


def test_one_of_two_voters_that_cannot_start_is_inspected_and_not_rebuilt(cluster, raftctl):
    voters(cluster, 1, 2)
    cluster.lead(None)
    alarm = {"code": "cannot_start", "detail": "", "hint": "rebuild it: raftctl rejoin-node 2", "node": 2}
    cluster.nodes[2] |= {"state": "stopped", "alarms": [alarm]}
    fixes = " ".join(one["fix"] or "" for one in raftctl("doctor -o json", code=None).data["findings"])
    assert ("raft-engine inspect" in fixes, "rejoin-node" in fixes) == (True, False)


def test_damaged_voters_are_rebuilt_from_an_intact_learner(cluster, raftctl):
    with_learner(cluster)
    damage(cluster, 1, 2, 3)
    findings = raftctl("doctor -o json", code=None).data["findings"]
    firsts = [one["fix_commands"][0][1:] for one in findings if one["rule"] == "alarms"]
    assert firsts == [["member", "promote", "4"]] * 3
    assert "member promote 4" in raftctl("status").out


@pytest.mark.parametrize("are_services", [True, False])
def test_a_removed_node_with_the_last_intact_data_is_saved_and_never_emptied(cluster, raftctl, are_services):
    removed(cluster)
    damage(cluster, 1, 2)
    if are_services:
        as_services(cluster)
    findings = raftctl("doctor -o json", code=None).data["findings"]
    fixes = [one["fix"] for one in findings if one["node"] == 3 or one["rule"] == "alarms"]
    for advice in (*fixes, raftctl("rejoin-node 3 --dry-run -o json", code=5).error["hint"], raftctl("status").out):
        assert "raft-engine backup " in advice
        assert not re.search("empty|stop it|cluster apply", advice)
    assert len(fixes) == 3


def test_certificates_that_end_with_their_authority_are_not_renewed_before_it(cluster, raftctl):
    secure(cluster, days_ago=300, authority_days_ago=3630)
    findings = raftctl("doctor -o json", code=None).data["findings"]
    [fix] = [one["fix"] for one in findings if one["rule"] == "certificates"]
    assert "cert ca --renew" in fix


# -- details ---------------------------------------------------------------------------------------


@pytest.mark.slow
def test_a_context_that_names_a_node_that_was_replaced_is_corrected_by_the_command_that_is_named(cluster, raftctl):
    cluster.voters = [1, 2]
    cluster.lead(1)
    cluster.down[3] = REFUSED
    raftctl.config.write_text(f'{raftctl.config.read_text()}timeout = "20s"  # slow\n')
    assert "not in the membership" in raftctl("health").out
    [finding] = [one for one in raftctl("doctor -o json").data["findings"] if one["rule"] == "endpoints"]
    assert f"still lists {url(3)}" in finding["evidence"]
    assert f"removed {url(3)}" in raftctl("context refresh --dry-run").out
    Operator(cluster, raftctl).follow(finding["fix"], 0)
    assert 'timeout = "20s"  # slow' in raftctl.config.read_text()
    assert "already match" in raftctl("context refresh").out
    assert [url(1), url(2)] == raftctl("context show demo -o json").data["endpoints"]
    assert "endpoints" not in [one["rule"] for one in raftctl("doctor -o json").data["findings"]]


def test_an_endpoint_with_another_name_than_the_member_has_is_kept(cluster, raftctl):
    raftctl.config.write_text(raftctl.config.read_text().replace(f'"{url(2)}", "{url(3)}"', '"http://127.0.0.2:9102"'))
    [finding] = [one for one in raftctl("doctor -o json").data["findings"] if one["rule"] == "endpoints"]
    assert mentions(finding["evidence"], "lacks", "node 3")
    assert f"added {url(3)}" in raftctl("context refresh").out
    assert [url(1), "http://127.0.0.2:9102", url(3)] == raftctl("context show demo -o json").data["endpoints"]


@pytest.mark.parametrize(("granted", "severity"), [([], "warn"), (["read bob"], "info")])
def test_a_certificate_that_is_admitted_by_its_name_is_reported(cluster, raftctl, granted, severity):
    secure(cluster)
    hosts = {"ann": "5f3a9c1e.client-ann.demo", "bob": "client-bob.demo", "web": "web.example.com"}
    clients = [{"role": "admin", "name": name, "certificate": host} for name, host in hosts.items()]
    cluster.settings = {node: {"clients": clients} for node in cluster.nodes}
    line = {"at": "2026-01-01T00:00:00Z", "node": 1, "event": "access", "revoked": ["admin bob"], "granted": granted}
    cluster.answers("/v1/history", httpx.Response(200, json={"items": [line]}), method="GET", node=1)
    [one] = [one for one in raftctl("doctor -o json", code=None).data["findings"] if one["rule"] == "tokens"]
    assert one["severity"] == severity
    assert "raftctl cert client bob --renew --role admin" in one["fix"]


def test_an_empty_node_may_replace_a_voter_that_is_gone(cluster, raftctl):
    cluster.starts_empty(4)
    typed(cluster, 1, 2, 3, 4)
    cluster.down[3] = REFUSED
    findings = raftctl("doctor -o json", *cluster.options, code=None).data["findings"]
    [fix] = [one["fix"] for one in findings if (one["rule"], one["node"]) == ("life", 4)]
    assert "replace-node 3 --with 4=" in fix


@pytest.mark.slow
def test_a_node_that_was_drained_on_purpose_is_no_fault(cluster, raftctl):
    cluster.nodes[3]["runtime_config"]["enable_elect"] = False
    [finding] = raftctl("doctor -o json").data["findings"]
    assert ("info", True) == (finding["severity"], "is drained" in finding["evidence"])
    raftctl("drain 3 --undo --yes")
    assert [] == raftctl("doctor -o json").data["findings"]


def test_the_status_of_a_member_is_not_hidden_by_a_node_with_its_id(cluster, raftctl):
    copied_file(cluster)
    rows = {row["node_id"]: row["state"] for row in raftctl("status -o json").data["nodes"]}
    assert {1: "leader", 2: "follower", 3: "misplaced"} == rows
    raftctl("rejoin-node 3 --blank --yes --confirm demo", code=5)
    assert "node_id = 3" in raftctl("rejoin-node 3 --blank --yes --confirm demo -o json", code=5).error["hint"]


@pytest.mark.slow
def test_a_copied_machine_that_is_no_member_s_gets_an_id_of_its_own(cluster, raftctl):
    cluster.starts_empty(4, node_id=2)
    endpoints = [word for node in (4, 1, 2, 3) for word in ("-e", url(node))]
    ended = raftctl("doctor -o json", *endpoints, code=10)
    [finding] = [one for one in ended.data["findings"] if one["severity"] == "bad"]
    assert mentions(finding["evidence"], url(4), "second node 2", url(2))
    Operator(cluster, raftctl).follow(finding["fix"], 4)
    [finding] = [one for one in raftctl("doctor -o json", *endpoints, code=10).data["findings"] if one["severity"] != "info"]
    assert f"raftctl -e {','.join(endpoints[1::2])} member add 4=127.0.0.1:9204,{url(4)}" == finding["fix"]


def test_a_sole_voter_is_told_to_promote_both_learners(cluster, raftctl):
    cluster.voters, cluster.learners = [1], [2, 3]
    cluster.lead(1)
    (finding,) = raftctl("doctor -o json").data["findings"]
    Operator(cluster, raftctl).follow(finding["fix"], 0)
    assert cluster.voters == [1, 2, 3]


@pytest.mark.parametrize(
    ("voters", "empty", "are_voters"), [([1], [2, 3], True), ([1, 2], [3], True), ([1, 2, 3], [4], False)]
)
def test_one_command_adds_all_empty_nodes(cluster, raftctl, monkeypatch, voters, empty, are_voters):
    monkeypatch.setattr(cluster, "_admit", lambda: None)  # it takes every empty node for a member
    cluster.voters = voters
    cluster.lead(1)
    for node in empty:
        cluster.starts_empty(node, alarms=[{"code": "not_added", "hint": "raftctl member add ID=RAFT,URL", "node": None}])
    endpoints = ",".join(map(url, cluster.nodes))
    findings = raftctl(f"-e {endpoints} doctor -o json", code=10).data["findings"]
    added = {one["fix"].partition("member add ")[2] for one in findings if "member add" in one["fix"]}
    assert added == {" ".join(f"{node}=127.0.0.1:920{node},{url(node)}" for node in empty) + " --voter" * are_voters}


def test_an_endpoint_that_may_be_another_name_of_a_silent_member_is_not_called_retired(cluster, raftctl):
    raftctl.config.write_text(raftctl.config.read_text().replace(url(3), "http://127.0.0.1:9109"))
    cluster.down[3] = REFUSED
    findings = raftctl("doctor -o json", code=10).data["findings"]
    assert not any("no longer" in one["evidence"] for one in findings)
