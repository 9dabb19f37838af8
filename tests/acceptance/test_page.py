"""The page of a node, in a real browser, while nodes end, lose their data, are cut off and return."""

from __future__ import annotations

import re
import shutil
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.acceptance.cluster import CALM, Cluster, Node, bootstrap_section
from tests.acceptance.conftest import ClusterMaker
from tests.acceptance.peer_links import linked_cluster
from tests.acceptance.rejoining import SURE, journal_says
from tests.acceptance.tls_files import Files
from tests.browser import Browser, chromium
from tests.nginx import nginx
from tests.polling import wait_until
from tests.ports import free_ports
from tests.storage.logs import flip
from tests.tokens import hash_token

pytestmark = pytest.mark.full

VERDICTS = "NO QUORUM|voters up|not possible|recover plan|Health"
"""What only a node that knows the cluster's state may show."""
SITE = """
server {
    listen 127.0.0.1:%d;
    %s
    location /raft/ { proxy_pass %s/; proxy_http_version 1.1; proxy_set_header Host $host; }
}
"""
COOKIE_LOGIN = """
    auth_request /session;
    location = /session { auth_request off; if ($cookie_user = "") { return 401; } return 204; }
    location = /login { auth_request off; add_header Set-Cookie "user=ann; HttpOnly"; return 302 /raft/; }
"""


@pytest.fixture
def browser(tmp_path: Path) -> Iterator[Browser]:
    with chromium(tmp_path / "chromium") as running:
        yield running
        assert running.errors() == []


def pages_of_others(cluster: Cluster, node: Node) -> list[str]:
    return [f"{other.url}/" for other in cluster if other is not node]


def until_streamed(browser: Browser, cluster: Cluster, node: Node) -> None:
    """Wait until the page shows a new snapshot of its node, of which only the stream of events tells."""
    earlier = browser.text_of("events").count("has a snapshot")

    def is_shown() -> bool:
        cluster.put("key", b"value")
        node.post("/v1/trigger/snapshot", wait="60s")
        return browser.text_of("events").count("has a snapshot") > earlier

    wait_until(is_shown, "the page shows a new snapshot")


def test_the_page_follows_a_killed_leader(cluster: Cluster, browser: Browser):
    leader = cluster.leader()
    browser.open(cluster.followers()[0].url)
    browser.shows("ok: ", f"node {leader.node_id} leads", "3 of 3 voters up")
    leader.kill()
    browser.shows("degraded: ", "2 of 3 voters up; tolerates no failure", f"node {leader.node_id}: does not answer")
    leader.start()
    browser.shows("ok: ", "3 of 3 voters up")


def test_a_damaged_node_shows_its_alarm_and_its_fix(cluster: Cluster, browser: Browser):
    for number in range(30):
        cluster.put(f"key{number}", bytes(100))
    cluster.settled()
    node = cluster.followers()[0]
    node.terminate()
    flip(min((node.data / "log").glob("*.seg")), 800)
    node.start()
    browser.open(node.url)
    text = browser.shows("This node is damaged", "cannot_start", f"raftctl rejoin-node {node.node_id}")
    assert re.findall(VERDICTS, text) == []
    assert browser.driver.title == f"node {node.node_id} damaged: demo"
    assert browser.links("others") == pages_of_others(cluster, node)


def test_a_node_without_its_directory_is_blank_and_not_called_silent(cluster: Cluster, browser: Browser):
    node = cluster.followers()[0]
    browser.open(node.url)
    browser.shows("3 of 3 voters up")
    node.kill()
    shutil.rmtree(node.data)
    node.start()
    browser.driver.refresh()
    text = browser.shows("This node is blank", f"raftctl rejoin-node {node.node_id}")
    assert re.findall(VERDICTS, text) == []
    assert browser.links("others") == pages_of_others(cluster, node)
    browser.open(cluster.leader([other.node_id for other in cluster if other is not node]).url)
    text = browser.shows("lost data, excluded", f"raftctl rejoin-node {node.node_id}")
    assert re.findall("does not answer|start its process", text) == []


def test_a_blank_node_links_to_the_members_of_its_settings(cluster: Cluster, browser: Browser):
    node = cluster.followers()[0]
    node.kill()
    shutil.rmtree(node.data)
    node.extra = bootstrap_section(cluster)
    cluster.write_config(node)
    node.start()
    browser.open(node.url)
    browser.shows("This node is blank")
    assert browser.links("others") == pages_of_others(cluster, node)


def test_a_failure_has_one_card_with_its_own_fix(cluster: Cluster, browser: Browser):
    node = cluster.followers()[0]
    leader = cluster.leader()
    shutil.rmtree(node.data)
    cluster.put("key", b"value")
    for url in (node.url, leader.url):
        browser.open(url)
        assert browser.shows(f"Node {node.node_id}: engine_failed").count("moved, removed or replaced") == 1
        commands = browser.driver.find_elements("css selector", "#alarms code")
        assert [command.text for command in commands] == [f"raftctl rejoin-node {node.node_id}"]


def test_the_page_of_a_rebuilt_node_lists_the_run_and_no_change_of_members(cluster: Cluster, browser: Browser):
    node = cluster.followers()[0]
    browser.open(node.url)
    browser.shows("ok: ")
    cluster.raftctl("rejoin-node", str(node.node_id), *SURE)
    run = cluster.last_run()["run"]
    browser.shows(f"run {run} began", f"run {run} is done", "ok: ")
    assert re.findall("was removed|was added|no quorum", browser.text_of("events")) == []
    browser.open(cluster.leader().url)
    browser.shows(f"run {run} began", f"run {run} is done")


def test_an_aborted_run_is_not_shown_as_done(cluster: Cluster, browser: Browser):
    node = cluster.followers()[0]
    command = ("rejoin-node", str(node.node_id), *SURE, "--driver", "manual")
    running = cluster.begin_raftctl(lambda: journal_says(cluster, "step_begun", "stop"), *command)
    running.kill()
    running.communicate()
    run = cluster.last_run()["run"]
    cluster.raftctl("runs", "abort", run, "--yes")
    browser.open(cluster.leader().url)
    assert "is done" not in browser.shows(f"run {run} was undone")


def test_a_removed_learner_says_so(cluster: Cluster, browser: Browser):
    node = cluster.followers()[0]
    cluster.raftctl("member", "demote", str(node.node_id), *SURE)
    cluster.raftctl("member", "remove", str(node.node_id), *SURE)
    browser.open(node.url)
    text = browser.shows("This node was removed", "stop the node")
    assert re.findall(f"{VERDICTS}|learner", text) == []
    assert browser.links("others") == pages_of_others(cluster, node)
    (printed,) = re.findall("to bring it back: raftctl (.+)", text)
    cluster.raftctl(*printed.split(), *SURE)
    browser.shows("3 of 3 voters up")


def test_of_five_nodes_the_two_that_are_cut_off_give_no_verdict(make_cluster: ClusterMaker, browser: Browser):
    with linked_cluster(make_cluster, 5, **CALM) as linked:
        linked.links.kinds.add("status")
        cluster = linked.cluster
        leader = cluster.leader()
        minority = [leader.node_id, cluster.followers()[0].node_id]
        majority = [node_id for node_id in cluster.nodes if node_id not in minority]
        browser.open(leader.url)
        browser.shows("ok: ", "5 of 5 voters up; tolerates 2 failures")
        for node_id in minority:
            linked.links.cut([*linked.ways_to(node_id, majority), *linked.ways_from(node_id, majority)])
        assert cluster.leader(majority).put("written", b"meanwhile").status_code == 200
        silent = "nodes {}, {} and {}".format(*majority)
        assert re.findall(VERDICTS, browser.shows(f"This node cannot reach {silent}.")) == []
        assert browser.driver.title == f"node {leader.node_id} cannot reach {silent}: demo"
        assert browser.links("others") == pages_of_others(cluster, leader)
        browser.driver.find_element("partial link text", f"Node {majority[0]} ").click()
        browser.shows("degraded: ", "3 of 5 voters up; tolerates no failure")
        linked.links.heal()
        browser.shows("ok: ", "5 of 5 voters up")


def test_a_node_whose_certificate_is_refused_gives_no_verdict(make_cluster: ClusterMaker, browser: Browser):
    cluster = make_cluster()
    files = Files(cluster)
    files.write(files.old, files.old.file)
    for node in cluster:
        node.speak(files.clients)
    cluster.begin()
    leader = cluster.leader()
    refused, other = cluster.followers()
    for node in (leader, other):
        fingerprint = refused.status()["tls"]["certificate"]["fingerprint"]
        files.write_one(node, files.old, files.old.file, "require", refuse=[fingerprint])
        node.process.send_signal(signal.SIGHUP)
    browser.driver.execute_cdp_cmd("Security.setIgnoreCertificateErrors", {"ignore": True})  # it lacks the test's CA
    browser.open(refused.url)
    assert re.findall(VERDICTS, browser.shows("This node cannot reach the others.", "certificate")) == []
    assert browser.links("others") == pages_of_others(cluster, refused)


def test_the_title_of_a_hidden_tab_shows_a_lost_node_and_its_return(cluster: Cluster, browser: Browser):
    node = cluster.followers()[0]
    browser.open(node.url)
    browser.shows("ok: ")
    with browser.behind_another_tab() as title:
        node.kill()
        wait_until(lambda: title() == f"no data from node {node.node_id}: demo", "the title shows the loss")
        node.start()
        wait_until(lambda: title() == "demo", "the title shows the return")


def test_events_arrive_again_with_a_new_token_behind_a_login(make_cluster: ClusterMaker, browser: Browser, tmp_path: Path):
    cluster = make_cluster()
    tokens = tmp_path / "tokens"
    tokens.touch(0o600)

    def allow(secret: str) -> None:
        tokens.write_text(f"admin ann {hash_token('admin')}\nmonitor screen {hash_token(secret)}\n")

    allow("first")
    for node in cluster:
        node.extra = f'[security]\ntokens = "{tokens}"\n'
        node.client.headers["authorization"] = "Bearer admin"
        cluster.write_config(node)
    cluster.begin()
    node = cluster.followers()[0]
    (port,) = free_ports(1)
    with nginx(tmp_path, port, SITE % (port, COOKIE_LOGIN, node.url)):
        browser.open(f"http://127.0.0.1:{port}/login")
        browser.shows("requires a token")
        browser.enter_token("first")
        until_streamed(browser, cluster, node)
        allow("second")
        node.process.send_signal(signal.SIGHUP)
        browser.shows("The token was refused")
        assert browser.driver.title == "token needed: demo"
        browser.enter_token("second")
        browser.shows("3 of 3 voters up")
        until_streamed(browser, cluster, node)


def test_events_arrive_again_after_a_restart_behind_a_password(cluster: Cluster, browser: Browser, tmp_path: Path):
    node = cluster.followers()[0]
    (port,) = free_ports(1)
    (tmp_path / "users").write_text("ann:{PLAIN}secret\n")
    with nginx(tmp_path, port, SITE % (port, f"auth_basic raft; auth_basic_user_file {tmp_path}/users;", node.url)):
        browser.open(f"http://ann:secret@127.0.0.1:{port}/raft/")
        until_streamed(browser, cluster, node)
        node.kill()
        browser.shows("status 502", "may be outdated", "The stream of events is interrupted")
        node.start()
        until_streamed(browser, cluster, node)
        assert re.findall("outdated|interrupted", browser.text) == []
