"""The pages on operating a cluster, followed literally on the lived-in cluster.

Each procedure runs directly, and through nginx while the members' own addresses are closed. A writer
runs meanwhile, and every write that it saw acknowledged is looked for afterwards. The samples of output
are those of the direct way.
"""

from __future__ import annotations

import itertools
import json
import re
import shutil
import signal
import ssl
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress

import httpx
import pytest

from tests.acceptance.cluster import ROOT, Load, missing, wait_until
from tests.acceptance.lived_in import KEYS, VOTERS, LivedIn
from tests.acceptance.pages import Reader, commands, reading, sections
from tests.acceptance.surroundings import Balancer, closed_addresses, machines

pytestmark = pytest.mark.full

OWN, RESUMING = "A runbook of your own", "Resuming and undoing a run"
STATUS, DOCTOR, EXPLAIN = "status and health", "doctor: when something is wrong", "explain: before you change something"
WATCH, HISTORY = "watch and top: while it happens", "history: what happened, by whom, and why"
DIGEST = "verify digest: compare the data"
FOLLOWED = {
    "triggers.md": ["elect", "Without a leader", "transfer-leader", "heartbeat", "snapshot", "purge-log"],
    "maintenance.md": [
        *("drain", "rolling-restart", "Patch the machines", "Add nodes", "Remove nodes"),
        *("replace-node", "Move a machine", "Move to a larger disk", "Upgrade the operating system"),
    ],
    "upgrade.md": ["Upgrade node by node", "Finish", "The way back", "Older releases"],
    "rejoin.md": ["rejoin-node", "Retired data"],
    "repairs.md": ["Automatic repairs", "On a timer"],
    "runbooks.md": [RESUMING, OWN],
    "observing.md": [STATUS, DOCTOR, EXPLAIN, WATCH, HISTORY, DIGEST, "Prometheus", "Dashboard"],
    "troubleshooting.md": ["inspect"],
    "security.md": [
        *("Give a colleague access", "Revoke a client's certificate"),
        *("Tokens and roles", "Limit a client to prefixes", "Rotate a credential", "Renew a certificate"),
    ],
}
"""The sections on colleagues, rotation, moving, upgrades and timers are followed in test_documented_setup.py.

The sections on reboots, repairs, older releases, Prometheus and the dashboard are not typed here.
"""
_numbers = itertools.count()


class Site:
    """The cluster, and the way to it."""

    def __init__(self, cluster: LivedIn, balancer: Balancer | None) -> None:
        self.cluster = cluster
        self.balancer = balancer
        self.is_direct = balancer is None
        self.serving = ExitStack()

    def serve(self) -> None:
        """Start the balancer, or start it again with its present certificate."""
        self.serving.close()
        if self.balancer is not None:
            self.serving.enter_context(self.balancer.running())

    def name(self, node_id: int) -> str:
        """Return a new node as maintenance.md says to name it."""
        return self.cluster.address(node_id) if self.balancer else self.cluster.machines[node_id].url

    def lead(self, node_id: int) -> None:
        """Make a node the leader. A leader gives up a transfer if the target stalls for an election timeout."""

        def leads() -> bool:
            self.cluster.healthy()  # a new leader refuses a transfer to a node that it still probes
            if (leader := self.cluster.leader()).node_id != node_id:
                leader.post("/v1/trigger/transfer-leader", {"to": node_id}, wait="30s")
            return leader.node_id == node_id

        wait_until(leads, f"node {node_id} leads")
        self.cluster.healthy()

    def voters(self) -> list[int]:
        (voters,) = self.cluster.leader().status()["membership"]["configs"]
        return sorted(voters)

    def text(self, page: str, heading: str) -> Reader:
        """Return a reader for the commands in the running text of a section."""
        return Reader(self.cluster, sections(page)[heading])


@pytest.fixture(params=["directly", pytest.param("through-nginx", marks=pytest.mark.full)])
def site(request, lived_in: LivedIn, monkeypatch) -> Iterator[Site]:
    site = Site(lived_in, Balancer(lived_in) if request.param == "through-nginx" else None)
    context = lived_in.config.read_text()
    drivers = re.search(r"```toml\n(.*?)```", sections("runbooks.md")["Drivers"], re.DOTALL)[1]
    drivers = drivers.replace('driver = "command"\n', "")
    written = context + "".join(drivers.replace("3", str(node)) for node in VOTERS)
    with machines(lived_in), site.serving, closed_addresses() as closed:
        if site.balancer is not None:
            written = re.sub(r"endpoints = .*", f'endpoints = ["{site.balancer.url}"]', written)
            environment = lived_in.environment
            monkeypatch.setattr(lived_in, "environment", lambda **more: environment(**closed, **more))
        site.serve()
        lived_in.config.write_text(written)
        yield site
    lived_in.config.write_text(context)


@pytest.fixture
def cluster(site: Site) -> Iterator[LivedIn]:
    """The cluster under a writer."""
    with Load(site.cluster, f"load-{next(_numbers)}/", writers=1) as load:
        load.more(1)
        site.cluster.healthy()
        yield site.cluster
        load.more(1)
    site.cluster.settled()
    assert site.cluster.is_whole()
    for node in site.cluster:
        assert missing(load, node) == []
        assert {key: node.read(key) for key in KEYS} == KEYS


def starts(cluster: LivedIn) -> list[tuple[int, int]]:
    return [(status["boot_count"], status["engine_starts"]) for status in (node.status() for node in cluster)]


def changed(before: list, after: list) -> list[int]:
    return [node for node, one, other in zip(VOTERS, before, after, strict=True) if one != other]


def retired(cluster: LivedIn) -> list[int]:
    return [len(list(node.data.glob("retired-*"))) for node in cluster]


@pytest.mark.slow
@pytest.mark.parametrize("page", FOLLOWED)
def test_every_section_with_commands_is_followed(page):
    assert [heading for heading, text in sections(page).items() if commands(text)] == FOLLOWED[page]


def test_triggers_and_drain(site: Site, cluster: LivedIn):
    site.lead(1)
    with reading(cluster, "triggers.md", "transfer-leader", samples=site.is_direct) as page:
        page.next()
        assert cluster.leader().node_id == 2
    site.lead(1)
    with reading(cluster, "triggers.md", "Without a leader", samples=site.is_direct) as page:
        page.next(code=5)
        assert cluster.leader().node_id == 1
    with reading(cluster, "triggers.md", "elect") as page:
        page.next()
        assert cluster.leader().node_id == 2
    site.lead(3)
    with reading(cluster, "triggers.md", "heartbeat", samples=site.is_direct) as page:
        page.next()
    with reading(cluster, "triggers.md", "snapshot", samples=site.is_direct) as page:
        page.next()
    with reading(cluster, "triggers.md", "purge-log", samples=site.is_direct) as page:
        upto = cluster[3].status()["snapshot"]["index"]
        page.next({"1200": upto})
        # After their snapshots, the other nodes may purge older entries by themselves.
        assert [node.status()["purged"]["index"] >= upto for node in cluster] == [False, False, True]
    with reading(cluster, "maintenance.md", "drain", samples=site.is_direct) as page:
        page.next()
        assert [node.status()["runtime_config"]["enable_elect"] for node in cluster] == [True, True, False]
        assert cluster.leader().node_id != 3
        page.inline("--undo")
        assert cluster[3].status()["runtime_config"]["enable_elect"]


@pytest.mark.slow
def test_rolling_restart(cluster: LivedIn):
    with reading(cluster, "maintenance.md", "rolling-restart") as page:
        for restarted in ([], [1, 2, 3], [2, 3]):
            cluster.healthy()
            before = starts(cluster)
            page.next()
            assert changed(before, starts(cluster)) == restarted


@pytest.mark.slow
def test_members_and_replace_node(site: Site, cluster: LivedIn):
    cluster.start_empty(4, 5)
    with reading(cluster, "maintenance.md", "Add nodes", samples=False) as page:
        del page.left[:-1]  # test_documented_setup.py also makes the files and starts the nodes
        page.next({"10.0.0.4": site.name(4), "10.0.0.5": site.name(5)})
    assert site.voters() == [1, 2, 3, 4, 5]
    site.lead(5)
    with reading(cluster, "maintenance.md", "Remove nodes") as page:
        page.next({"4 5": "3 5"})
    cluster[5].wait(lambda status: "removed" in [alarm["code"] for alarm in status["alarms"]], "the alarm")
    cluster.retire(5)
    cluster.retire(3)
    assert site.voters() == [1, 2, 4]
    site.lead(1)
    cluster.start_empty(3)
    cluster.retire(4)
    with reading(cluster, "maintenance.md", "replace-node") as page:
        page.words |= {"replace-node 3": "replace-node 4", "https://10.0.0.4:9101": site.name(3)}
        del page.left[:-1]  # test_cluster_apply.py also installs the machine
        page.next()
    site.text("maintenance.md", "Add nodes").inline("context refresh")
    cluster.nodes = dict(sorted(cluster.nodes.items()))
    assert site.voters() == [1, 2, 3]
    cluster.raftctl("health", "--wait")


def test_rejoin(site: Site, cluster: LivedIn):
    before = retired(cluster)
    site.lead(1)
    with reading(cluster, "rejoin.md", "rejoin-node", samples=site.is_direct) as page:
        page.next()
    assert changed(before, retired(cluster)) == [3]
    site.lead(1)
    cluster[3].terminate()
    cluster[3].start("--stopped")
    site.text("rejoin.md", "If the node does not start").inline("^raftctl rejoin-node")
    assert retired(cluster)[2] == before[2] + 2
    cluster.healthy()
    with reading(cluster, "rejoin.md", "Retired data", samples=site.is_direct) as page:
        page.next()
        page.next()
    assert retired(cluster)[2] == 0

    site.lead(1)
    old = cluster[3].status()["incarnation"]
    cluster.lose(3)
    cluster.start_empty(3)
    site.text("rejoin.md", "A lost directory").inline("^raftctl rejoin-node")
    assert cluster[3].status()["incarnation"] != old
    assert site.voters() == [1, 2, 3]

    site.lead(1)
    page = site.text("rejoin.md", "By hand")
    cluster[3].terminate()
    barrier = cluster.ask_leader("/v1/barrier", {"exclude": [3]})["log_id"]
    page.inline("allow-next-revert")
    page.inline("^raft-engine wipe", {"DIR": cluster[3].data, "LOG_ID": "T{term}-N{node_id}.{index}".format(**barrier)})
    cluster[3].start()
    cluster.raftctl("health", "--wait")
    assert retired(cluster) == [*before[:2], 1]


def test_runbooks(site: Site, cluster: LivedIn):
    shutil.copytree(ROOT / "examples/runbooks", cluster.directory / "examples/runbooks", dirs_exist_ok=True)
    installed, fails = cluster.directory / "installed", cluster.directory / "apt-fails"
    installed.unlink(missing_ok=True)
    with reading(cluster, "runbooks.md", OWN) as page:
        while page.left:
            page.next()
    book = re.search(r"```toml\n(.*?)```", sections("runbooks.md")[OWN], re.DOTALL)[1]
    (cluster.directory / "patch.toml").write_text(book)
    before, followers = starts(cluster), [node.node_id for node in cluster.followers()]
    fails.touch()  # the step fails, and so does its undo
    page.type("raftctl runbook run patch.toml --set package=curl", code=9)
    fails.unlink()
    with reading(cluster, "runbooks.md", RESUMING) as page:
        page.words["20261124T141030Z-rejoin-node-3-1d2d"] = cluster.last_run()["run"]
        page.next()
        page.next()
        page.next(code=8)
        page.next()
    assert starts(cluster) == before
    assert all(node.status()["runtime_config"]["enable_elect"] for node in cluster)
    cluster.healthy()
    site.text("runbooks.md", OWN).inline("^raftctl runbook run")
    assert changed(before, starts(cluster)) == sorted(followers)
    assert sorted(installed.read_text().splitlines()[-2:]) == [f"{node} install -y curl" for node in sorted(followers)]


def test_tokens(cluster: LivedIn):
    shop = cluster.directory / "shop.token"
    for file in (shop, *cluster.ca.parent.glob("client-alice.*")):
        file.unlink(missing_ok=True)

    def until_shop_gets(code: int) -> None:
        headers = {"authorization": f"Bearer {shop.read_text().strip()}"}
        for node in cluster:
            wait_until(lambda node=node: node.client.get("/v1/status", headers=headers).status_code == code, f"{code}")

    with reading(cluster, "security.md", "Tokens and roles") as page:
        page.left.remove("raftctl cluster apply")  # these nodes read the files in place
        page.next()
        until_shop_gets(200)
        page.type("raftctl kv put by shop --token-file shop.token")
        while page.left:
            page.next()
    until_shop_gets(401)

    for file in (shop, *cluster.ca.parent.glob("client-billing.*")):
        file.unlink(missing_ok=True)
    with reading(cluster, "security.md", "Limit a client to prefixes") as page:
        page.left.remove("raftctl cluster apply")
        while page.left:
            page.next()
        until_shop_gets(200)
        page.type("raftctl kv put shop/by shop --token-file shop.token")
        headers = {"authorization": f"Bearer {shop.read_text().strip()}"}
        assert {node.client.get("/v1/kv/by", headers=headers).status_code for node in cluster} == {403}
        page.type("raftctl token revoke shop")
        page.type("raftctl token revoke billing")
    until_shop_gets(401)


def test_certificates_and_their_ca(site: Site):
    cluster = site.cluster

    def seen() -> list[tuple[str, int]]:
        return [(tls["certificate"]["fingerprint"], len(tls["authorities"])) for tls in (n.status()["tls"] for n in cluster)]

    def until_all(differ_from: list) -> None:
        for node in cluster.machines.values():
            node.speak(ssl.create_default_context(cafile=cluster.ca))
        for node in cluster:
            node.process.send_signal(signal.SIGHUP)
        wait_until(lambda: changed(differ_from, seen()) == [1, 2, 3], "every node has loaded the files")
        site.serve()
        cluster.raftctl("kv", "put", "secure", "yes")

    begun, before = starts(cluster), seen()
    with reading(cluster, "security.md", "Renew a certificate") as page:
        page.next()
        page.left.remove("raftctl cluster apply")  # these nodes read the files in place
    until_all(before)
    page = site.text("security.md", "Replace the CA")
    for step in ("cert ca --renew", "cert renew", "--drop-earlier"):
        before = seen()
        page.inline(step)
        until_all(before)
    assert ([count for _fingerprint, count in seen()], starts(cluster)) == ([1, 1, 1], begun)
    found = json.loads(page.type("raftctl doctor -o json", code=None).stdout)["data"]["findings"]
    assert [one for one in found if one["severity"] == "bad"] == []


def test_observing(lived_in: LivedIn):
    cluster = lived_in
    Site(cluster, None).lead(1)
    cluster.raftctl("context", "refresh", "--yes")
    cluster.raftctl("transfer-leader", "--to", "2", "--reason", "patch night", "--yes")
    with reading(cluster, "observing.md", HISTORY) as page:
        page.next()
    Site(cluster, None).lead(1)
    cluster.settled()
    with reading(cluster, "observing.md", STATUS) as page:
        page.next()
    with reading(cluster, "observing.md", WATCH) as page:
        page.next()
        page.next()
    with reading(cluster, "observing.md", DIGEST) as page:
        page.next()
    with reading(cluster, "observing.md", EXPLAIN) as page:
        page.next()
    cluster[3].terminate()
    cluster.until_leader(lambda leader: leader["replication"]["3"]["last_ack_ms_ago"] > 2000, "the leader misses node 3")
    with reading(cluster, "observing.md", DOCTOR) as page:
        page.next(code=10)
    cluster[3].start()
    cluster.healthy()


def test_inspect(lived_in: LivedIn, tmp_path):
    for value in (b"before", b"will be damaged", b"after"):
        lived_in.put("inspected", value)
    lived_in.settled()
    lived_in[1].terminate()
    copy = shutil.copytree(lived_in[1].data, tmp_path / "n1", ignore=shutil.ignore_patterns("retired-*"))
    lived_in[1].start()
    lived_in.healthy()
    for segment in copy.glob("log/*.seg"):
        segment.write_bytes(segment.read_bytes().replace(b"will be damaged", b"WILL BE DAMAGED"))
    with reading(lived_in, "troubleshooting.md", "inspect") as page:
        page.next({"sudo -u raft /usr/local/bin/": "", "/var/lib/raft": copy}, code=14)


def reconfigure(cluster: LivedIn, extra: Callable[[int], str], holds: Callable[[dict], object], tls) -> None:
    """Give every node other settings below `[raft]`, send SIGHUP, and wait for the effect."""
    for node in cluster:
        node.extra = extra(node.node_id)
        cluster.write_config(node)
        node.process.send_signal(signal.SIGHUP)
        node.speak(tls)

    def all_have_them() -> bool:
        with suppress(httpx.TransportError):
            replies = [node.client.get("/v1/status") for node in cluster]
            return all(reply.is_success and holds(reply.json()["tls"]) for reply in replies)
        return False

    wait_until(all_have_them, "every node has its new settings")


def test_a_refused_certificate_and_the_way_to_plaintext_and_back(lived_in: LivedIn):
    """Only directly: behind a balancer, the members see neither a client's certificate nor its scheme."""
    cluster, tls = lived_in, ssl.create_default_context(cafile=lived_in.ca)
    cluster.healthy()
    begun, secure = starts(cluster), {node.node_id: node.extra for node in cluster}

    def with_tls(lines: str, security: str = "") -> Callable[[int], str]:
        return lambda node_id: secure[node_id].replace("[security]\n", f"{lines}\n[security]\n{security}\n")

    page = Reader(cluster, sections("security.md")["Refuse a certificate"])
    page.type("raftctl cert client mallory --role monitor")
    shown = page.inline("cert show", {"FILE": "certs/client-mallory.crt -o json"}).data["items"][0]
    line = f"raftctl status -e {cluster[1].url} --cacert certs/ca.crt --cert certs/client-mallory.crt"  # no token
    wait_until(lambda: page.type(line, code=None).code == 0, "the certificate is accepted")
    reconfigure(cluster, with_tls(f'refuse = ["{shown["fingerprint"]}"]'), bool, tls)
    wait_until(lambda: page.type(line, code=None).code in {4, 12}, "the certificate is refused")

    page = Reader(cluster, sections("configuration.md")["Back to plaintext"])
    allowed = with_tls('mode = "allow"', "insecure_allow_plaintext = true")
    reconfigure(cluster, allowed, lambda now: now["mode"] == "allow", None)
    for node_id in VOTERS:
        cluster.healthy()
        page.inline("set-address", {"1=": f"{node_id}=", "10.0.0.1": f"10.0.0.{node_id}"})
    page.inline("context remove")
    page.type(f"raftctl context add orders --token-file {cluster.token} {' '.join(f'-e {node.url}' for node in cluster)}")
    plain = f'[security]\ntokens = "{cluster.tokens}"\n'
    reconfigure(cluster, lambda _node_id: plain, lambda now: now is None, None)
    page.type("raftctl kv put plain yes")

    page = Reader(cluster, sections("security.md")["From plaintext to TLS"])
    reconfigure(cluster, allowed, lambda now: now is not None and all(now["links"].values()), tls)
    page.inline("context refresh")
    reconfigure(cluster, secure.get, lambda now: now["mode"] == "require", tls)
    fixes = " ; ".join(one["fix"] or "" for one in page.type("raftctl doctor -o json", code=None).data["findings"])
    for command in dict.fromkeys(re.findall(r"raftctl member set-address [^\s;]+", fixes)):
        cluster.healthy()
        page.type(command)
    members = cluster.leader().status()["membership"]["nodes"].values()
    assert [member["management"] for member in members] == [node.url for node in cluster]
    assert (cluster[1].read("plain"), starts(cluster)) == (b"yes", begun)
