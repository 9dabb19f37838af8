"""The page for people: what it makes of a cluster's status, in a real browser."""

from __future__ import annotations

import base64
import hashlib
import re

import msgspec
import pytest

from raft_engine.management.page import page
from raft_engine.management.routes.cluster_status import LIMITS
from raftctl.checks.health import health_of
from raftctl.cluster.models import NodeStatus
from raftctl.cluster.observation import NodeReport, Observation
from tests.browser import chromium
from tests.management.page_stub import Stub, cluster
from tests.polling import wait_until

TAG = "<img src=x onerror=alert(1)>"
TOKEN = "let-me-see"
BEGAN = "2020-02-03T04:05:06.000Z"


@pytest.fixture(scope="module")
def program(tmp_path_factory):
    with chromium(tmp_path_factory.mktemp("chromium") / "profile") as running:
        yield running


@pytest.fixture
def browser(program):
    """The browser, from which no test inherits a size, a colour scheme or a page that polls."""
    yield program
    errors = program.errors()
    program.open("about:blank")
    program.driver.execute_cdp_cmd("Emulation.clearDeviceMetricsOverride", {})
    program.driver.execute_cdp_cmd("Emulation.setEmulatedMedia", {"features": []})
    assert errors == []


needs_browser = pytest.mark.full


@pytest.fixture
def stub():
    made = Stub()
    yield made
    made.end()


def test_it_is_small_and_needs_nothing_from_elsewhere():
    text = page().body.decode()
    assert len(text) < 60_000
    assert set(re.findall(r"https?://[^\"'`\s]*", text)) == {"http://www.w3.org/2000/svg"}


def test_the_browser_may_run_only_the_script_of_the_page():
    reply = page()
    policy = dict(reply.headers)[b"content-security-policy"].decode()
    for tag in ("style", "script"):
        inline = re.search(f"<{tag}>(.*)</{tag}>", reply.body.decode(), re.DOTALL).group(1)
        digest = base64.b64encode(hashlib.sha256(inline.encode()).digest()).decode()
        assert f"{tag}-src 'sha256-{digest}'" in policy


@needs_browser
def test_it_shows_what_is_wrong_and_what_to_do(browser, stub):
    low = {
        "code": "low_space",
        "detail": "2 MiB are free",
        "hint_steps": [{"text": "free some space", "command": []}],
        "node": None,
    }
    stub.cluster = cluster(errors=(3,), n2={"alarms": [low]})
    browser.open(stub.url)
    text = browser.shows("degraded: node 1 leads; 2 of 3 voters up; tolerates no failure", "does not answer")
    assert "Node 3 (127.0.0.1:3): does not answer" in text
    assert "connection refused" in text
    assert "raftctl rejoin-node 3" in text
    assert "Node 2: low_space" in text
    assert "2 MiB are free" in text
    assert "free some space" in text
    stub.cluster = cluster(4, leader=None, errors=(2, 3))
    browser.shows("NO QUORUM: no leader; 2 of 4 voters up; writes are not possible", "node 2: does not answer", "No leader")


def alarm(code: str):
    return {"alarms": [{"code": code, "detail": "", "hint_steps": [], "node": None}]}


def replicating(**changes):
    made = cluster()
    made["members"]["1"]["status"]["replication"]["2"] |= changes
    return made


def verdicts_of_raftctl(reply) -> dict[str, str]:
    rest = {"cluster": "orders", "membership": {"configs": [[1, 2, 3]]}}
    nodes = tuple(
        NodeReport(
            node_id=int(node_id),
            management=member["management"],
            status=member["status"] and msgspec.convert(member["status"] | rest, NodeStatus, str_keys=True),
        )
        for node_id, member in reply["members"].items()
    )
    return {check.name: check.condition.replace("_", " ") for check in health_of(Observation(nodes=nodes)).checks}


@needs_browser
@pytest.mark.parametrize(
    "reply",
    [
        pytest.param(cluster(), id="healthy"),
        pytest.param(cluster(errors=(3,)), id="unreachable"),
        pytest.param(cluster(n1={"reserve": {"refuses_writes": True}}), id="full store"),
        pytest.param(cluster(leader=None), id="no leader"),
        pytest.param(cluster(n2={"term": 6}), id="dissent"),
        pytest.param(cluster(n1={"last_quorum_acked_ms_ago": LIMITS.quorum_silent_ms_max + 1}), id="silent quorum"),
        pytest.param(cluster(n2=alarm("insecure_plaintext")), id="accepted alarm"),
        pytest.param(cluster(n2=alarm("state_damaged")), id="damaged"),
        pytest.param(cluster(n2={"recovering": {"until": None, "reason": "wiped"}}), id="recovering"),
        pytest.param(cluster(n2={"runtime_config": {"enable_elect": False}}), id="drained"),
        pytest.param(cluster(n1={"waiting_ms": {"3": 9000}, "stalled_members": [3]}), id="stalled follower"),
        pytest.param(cluster(n1={"waiting_ms": {"1": 9000}, "stalled_members": [1]}), id="stalled leader"),
        pytest.param(replicating(lag=LIMITS.lag_max), id="behind"),
        pytest.param(replicating(lag=LIMITS.lag_max + 1), id="far behind"),
        pytest.param(replicating(state="snapshot"), id="snapshot"),
        pytest.param(replicating(state="reverted"), id="reverted"),
        pytest.param(replicating(revert_armed=True), id="may revert"),
    ],
)
def test_its_verdicts_are_those_of_raftctl(browser, stub, reply):
    stub.cluster = reply
    browser.open(stub.url)
    browser.shows("Cluster orders")
    rows = 'return [...document.querySelectorAll("#checks tbody tr")].map((row) => [...row.cells].map((cell) => cell.textContent))'
    assert {name: verdict for name, verdict, _ in browser.driver.execute_script(rows)} == verdicts_of_raftctl(reply)


@needs_browser
def test_it_shows_which_nodes_are_drained_damaged_or_excluded(browser, stub):
    stub.cluster = cluster(5, n2={"runtime_config": {"enable_elect": False}}, n3=alarm("state_damaged"))
    stub.cluster["members"]["4"]["excluded"] = "superseded"
    browser.open(stub.url)
    browser.shows("follower, drained", "follower, damaged", "excluded", "node 4 unavailable")


@needs_browser
def test_it_shows_the_last_scrub_and_a_copy_that_is_not_verified(browser, stub):
    stub.cluster = cluster(n2={"out_of_service": "its data directory was copied"})
    scrub = {"finished_at": BEGAN, "equal": [2], "differing": [], "not_comparable": [3]}
    stub.cluster["view"]["scrub"] = scrub
    browser.open(stub.url)
    browser.shows(
        "follower, not verified", "At 2020-02-03 04:05:06 its data was equal to node 2, and not comparable with node 3."
    )


@needs_browser
def test_a_lost_service_is_replaced_through_cluster_apply(browser, stub):
    stub.cluster = cluster(errors=(3,), n1={"deployment": {"is_service": True}})
    browser.open(stub.url)
    browser.shows("raftctl cluster new orders HOST", "raftctl cluster apply --package DIR", "replace-node 3 --with HOST")


@needs_browser
def test_it_names_a_run_in_place_of_its_steps(browser, stub):
    run = {"running": True, "nodes": [3], "text": "rejoin-node of node 3 is running", "command": "raftctl rejoin-node 3"}
    stub.cluster = cluster(errors=(3,), n1={"run": run})
    browser.open(stub.url)
    assert "What is wrong" not in browser.shows("rejoin-node of node 3 is running; nothing to do")
    stub.cluster = cluster(errors=(3,), n1={"run": run | {"running": False}})
    assert "empty directory" not in browser.shows("A runbook is unfinished", "raftctl rejoin-node 3")
    stub.cluster = cluster(4, leader=None, errors=(2, 3))
    assert "empty directory" not in browser.shows("raftctl recover plan")


@needs_browser
def test_it_shows_how_much_of_a_snapshot_has_arrived(browser, stub):
    stub.cluster = cluster()
    target = stub.cluster["members"]["1"]["status"]["replication"]["2"]
    target |= {"state": "snapshot", "snapshot_sent_bytes": 299, "snapshot_size_bytes": 1000}
    browser.open(stub.url)
    browser.shows("receiving a snapshot", "13 %: 299 B of 1000 B sent")
    stub.cluster["members"]["2"]["status"]["restoring"] = {"restored_bytes": 500, "size_bytes": 1000}
    stub.cluster["members"]["2"]["status"]["recovering"] = {"until": None, "reason": "wiped"}
    assert "all up" not in browser.shows("51 %: 500 B of 1000 B installed", "node 2 recovering")


@needs_browser
def test_half_of_a_transfer_takes_as_long_as_the_other_half(browser, stub):
    stub.cluster = cluster()
    browser.open(stub.url)
    text_at = """
        const [seconds, snapshot_sent_bytes] = arguments;
        Date.now = () => 1000 * seconds;
        const replication = { 9: { state: "snapshot", snapshot_sent_bytes, snapshot_size_bytes: 1000 } };
        return progressOf(9, null, { replication })[1].textContent;
    """
    texts = [browser.driver.execute_script(text_at, *poll) for poll in [(0, 0), (10, 500), (20, 1000)]]
    assert [text.partition(", ")[2] for text in texts] == ["", "10 s left", ""]


@needs_browser
def test_a_command_of_a_node_is_quoted(browser, stub):
    steps = [{"text": "then", "command": ["raft-engine", "accept-copy", "/srv/ann's data"]}]
    stub.cluster = cluster(n2={"alarms": [{"code": "x", "detail": "at T1-N1.5", "hint": "", "hint_steps": steps}]})
    browser.open(stub.url)
    browser.shows("at T1-N1.5", "then: raft-engine accept-copy '/srv/ann'\\''s data'")


@needs_browser
def test_a_lag_of_one_entry_is_drawn_flat(browser, stub):
    stub.cluster = replicating(lag=1)
    browser.open(stub.url)
    browser.resize(1000, 800)
    browser.shows("peak in 2 min: 1")
    heights = 'return [...document.querySelectorAll("polyline")].flatMap((line) => [...line.points].map((point) => point.y))'
    browser.wait(lambda _text: browser.driver.execute_script(heights), "a graph")
    assert min(browser.driver.execute_script(heights)) > 18


@needs_browser
def test_text_of_nodes_stays_text(browser, stub):
    tagged = {"code": TAG, "detail": TAG, "hint_steps": [{"text": TAG, "command": [TAG]}], "node": None}
    stub.cluster = cluster(name=TAG, n1={"alarms": [tagged], "version": TAG, "state": TAG}, n2={"fatal": TAG})
    stub.cluster["members"]["2"]["management"] = "javascript:alert(1)"
    stub.cluster["view"]["out_of_service"] = TAG  # so that the links to the others are shown
    stub.cluster["runs"] = [{"run": TAG, "began_at": BEGAN, "ended_at": BEGAN, "outcome": TAG}]
    browser.open(stub.url)
    browser.shows(f"Cluster {TAG}", f"run {TAG} has ended with the error {TAG}", "Node 2 (javascript:alert(1))")
    assert browser.driver.find_elements("css selector", "img, a[href^=javascript]") == []


@needs_browser
def test_seven_nodes_fit_a_telephone(browser, stub):
    stub.cluster = cluster(7, name="a-name-without-a-space-" * 5, n5={"applied": {"index": 10**15, "term": 1, "node_id": 1}})
    browser.open(stub.url)
    browser.resize(360, 740)
    browser.shows("7 of 7 voters up")
    assert browser.driver.execute_script("return document.documentElement.scrollWidth") <= 360


@needs_browser
def test_no_word_is_broken_beside_the_curve_on_a_telephone(browser, stub):
    stub.cluster = cluster()
    stub.cluster["members"]["1"]["status"]["replication"]["2"]["lag"] = 12
    browser.open(stub.url)
    browser.resize(360, 740)
    browser.shows("12 entries")
    stub.cluster = cluster()
    browser.wait(lambda text: "12 entries" not in text, "node 2 has caught up")
    lines = """
        const range = document.createRange();
        range.selectNodeContents(document.querySelector("#members td:has(svg)").firstChild);
        return range.getClientRects().length;
    """
    assert browser.driver.execute_script(lines) == 1


@needs_browser
def test_a_token_is_kept_for_the_tab_alone(browser, stub):
    stub.token = TOKEN
    browser.open(stub.url)
    browser.shows("requires a token")
    for text, seen in (("wrong", "no such token"), (TOKEN, "3 of 3 voters up")):
        browser.enter_token(text)
        browser.shows(seen)
    assert browser.driver.execute_script("return [localStorage.length, document.cookie]") == [0, ""]
    browser.open(stub.url)
    browser.shows("3 of 3 voters up")


@needs_browser
def test_a_node_that_ends_is_named_and_its_last_status_stays(browser, stub):
    browser.open(stub.url)
    browser.shows("3 of 3 voters up")
    stub.end()
    assert "follower" in browser.shows("This node does not answer.", "The data below is from")
    assert browser.driver.title == "no data from node 1: orders"
    assert browser.links("others") == ["http://127.0.0.1:2/", "http://127.0.0.1:3/"]


@needs_browser
@pytest.mark.parametrize("scheme", ["light", "dark"])
def test_outdated_data_keeps_its_contrast(browser, stub, scheme):
    least_contrast = """
        const parts = (colour) => colour.match(/[\\d.]+/g).map(Number);
        const linear = (part) => (part <= 10 ? part / 255 / 12.92 : ((part / 255 + 0.055) / 1.055) ** 2.4);
        const light = ([r, g, b]) => 0.2126 * linear(r) + 0.7152 * linear(g) + 0.0722 * linear(b) + 0.05;
        const opacity = (one) => (one ? getComputedStyle(one).opacity * opacity(one.parentElement) : 1);
        const back = parts(getComputedStyle(document.body).backgroundColor);
        return Math.min(...[...document.querySelectorAll("main *")].map((one) => {
            const seen = parts(getComputedStyle(one).color).map((part, place) => back[place] + (part - back[place]) * opacity(one));
            return Math.max(light(seen) / light(back), light(back) / light(seen));
        }));
    """
    features = [{"name": "prefers-color-scheme", "value": scheme}]
    browser.driver.execute_cdp_cmd("Emulation.setEmulatedMedia", {"features": features})
    stub.cluster = cluster(errors=(3,))
    browser.open(stub.url)
    browser.shows("2 of 3 voters up")
    stub.end()
    browser.shows("The data below is from")
    assert browser.driver.execute_script(least_contrast) >= 4.5


@needs_browser
def test_a_poll_keeps_the_selection_the_focus_and_the_headline(browser, stub):
    stub.cluster = cluster(errors=(3,))
    browser.open(stub.url)
    browser.shows("raftctl rejoin-node 3")
    browser.driver.execute_script("""
        document.querySelector("#members a").focus();
        getSelection().selectAllChildren(document.querySelector("#alarms code"));
        window.changes = 0;
        const all = { childList: true, characterData: true, subtree: true };
        new MutationObserver(() => changes++).observe(document.getElementById("summary"), all);
    """)
    aside = {"detail": "a card above the selected one", "hint": "deploy"}
    stub.cluster = cluster(errors=(3,), n1={"set_aside": aside}, n2={"free_bytes": 2**20})
    browser.shows("a card above the selected one", "1.0 MiB")
    kept = browser.driver.execute_script("return [getSelection().toString(), document.activeElement.href, changes]")
    assert kept == ["raftctl rejoin-node 3", "http://127.0.0.1:2/", 0]


@needs_browser
@pytest.mark.parametrize("pasted", [f"\u201c{TOKEN}\u201d", f"{TOKEN}\u200b"], ids=["curly quotes", "zero-width space"])
def test_a_token_that_fits_no_header_is_refused(browser, stub, pasted):
    stub.token = TOKEN
    browser.open(stub.url)
    browser.shows("requires a token")
    browser.enter_token(pasted)
    browser.shows("The token was refused", "curly quote")
    assert browser.driver.find_element("id", "token").get_attribute("aria-invalid") == "true"
    browser.open(stub.url)
    browser.shows("requires a token")
    browser.enter_token(TOKEN)
    browser.shows("3 of 3 voters up")


def heard_by_leader(count: int, errors: tuple[int, ...]):
    made = cluster(count, errors=errors)
    for node_id in errors:
        made["view"]["replication"][str(node_id)] = {"state": "replicate", "lag": 0, "last_ack_ms_ago": 20.0}
    return made


@needs_browser
@pytest.mark.parametrize(
    ("reply", "silent"),
    [
        pytest.param(cluster(leader=None, errors=(2, 3)), "the others", id="alone"),
        pytest.param(cluster(errors=(2, 3)), "the others", id="a leader that may be deposed"),
        pytest.param(cluster(leader=None, errors=(3,), n2={"leader": 3}), "node 3", id="another node follows a silent one"),
        pytest.param(heard_by_leader(3, (3,)), "node 3", id="the leader hears a silent one"),
    ],
)
def test_it_gives_no_verdict_while_silent_voters_may_work(browser, stub, reply, silent):
    stub.cluster = reply
    browser.open(stub.url)
    text = browser.shows(f"This node cannot reach {silent}.")
    assert re.findall("NO QUORUM|voters up|not possible|recover plan|start its process|Health", text) == []
    assert ("cannot tell whether the cluster has a quorum" in text) == (silent == "the others")


@needs_browser
@pytest.mark.parametrize(("members", "said"), [("1234", "does not know the present members"), ("23", "was removed")])
def test_a_node_with_an_outdated_membership_gives_no_verdict(browser, stub, members, said):
    later = {"committed": True, "log_id": {"term": 7, "index": 90}, "nodes": dict.fromkeys(members)}
    stub.cluster = cluster(leader=2, n2={"membership": later})
    browser.open(stub.url)
    assert "voters up" not in browser.shows(f"This node {said}")


@needs_browser
def test_what_a_wiped_node_has_forgotten_is_no_event(browser, stub):
    browser.open(stub.url)
    browser.shows("3 of 3 voters up")
    wiped = cluster(leader=None, n1={"recovering": {"until": None, "reason": "wiped"}, **alarm("recovering")})
    stub.cluster = wiped | {"members": {}, "voters": 0, "quorum": 0, "reachable": 0, "has_quorum": False}
    assert "What is wrong" not in browser.shows("This node was wiped")
    assert browser.links("others") == ["http://127.0.0.1:2/", "http://127.0.0.1:3/"]
    stub.cluster = cluster(4)
    browser.shows("node 4 was added")
    assert re.findall(r"node \d was \w+", browser.text_of("events")) == ["node 4 was added"]


@needs_browser
def test_a_node_that_a_run_rebuilds_has_no_card(browser, stub):
    run = {"running": True, "nodes": [3], "text": "rejoin-node of node 3 is running", "command": "raftctl rejoin-node 3"}
    stub.cluster = cluster(n1={"run": run}, n3={"recovering": {"until": None, "reason": "wiped"}, **alarm("recovering")})
    browser.open(stub.url)
    assert "What is wrong" not in browser.shows("nothing to do", "node 3 recovering")


@needs_browser
def test_a_run_is_listed_once_with_the_times_of_its_record(browser, stub):
    run = {"run": "r1", "began_at": BEGAN, "ended_at": "", "outcome": "unfinished"}
    stub.cluster["runs"] = [run]
    browser.open(stub.url)
    assert "r1 has" not in browser.shows("run r1 began")
    stub.cluster["runs"] = [
        run | {"began_at": BEGAN.replace(":06", ":08"), "ended_at": BEGAN.replace(":06", ":09"), "outcome": "undone"}
    ]
    stub.until_shown()
    assert browser.text_of("events").splitlines() == [
        "2020-02-03 04:05:09run r1 was undone",
        "2020-02-03 04:05:06run r1 began",
    ]


@needs_browser
def test_a_stream_that_was_refused_is_named_and_tried_again(browser, stub):
    browser.open(stub.url)
    browser.shows("The stream of events is interrupted")
    stub.streams = True
    stub.send("snapshot", upto={"index": 17})
    stub.send("revert", node=3, armed=True)
    assert "interrupted" not in browser.shows("node 1 has a snapshot up to 17", "node 3 may rejoin with less data, once")


@needs_browser
def test_what_a_node_stops_reporting_or_learns_late_is_no_event(browser, stub):
    stub.streams = True
    browser.open(stub.url)
    stub.send("status", term=0)
    stub.send("term", term=7)
    stub.send("alarm", raised=True, code="no_quorum", node=1)
    stub.send("alarm", raised=False, code="no_quorum", node=1)
    stub.send("leader", state="shutdown")
    stub.send("alarm", raised=False, code="state_damaged", node=1)
    stub.send("term", term=8)
    browser.shows("term 8 began")
    assert [line[8:] for line in browser.text_of("events").splitlines()] == [
        "term 8 began",
        "node 1: alarm no_quorum was raised",
    ]


@needs_browser
def test_a_frozen_tab_does_not_keep_a_healthy_title(browser, stub):
    browser.open(stub.url)
    browser.shows("3 of 3 voters up")
    browser.driver.execute_script("document.addEventListener('resume', () => (window.titleWhileFrozen = document.title))")
    for state in ("frozen", "active"):
        browser.driver.execute_cdp_cmd("Page.setWebLifecycleState", {"state": state})
    assert browser.driver.execute_script("return titleWhileFrozen") == "paused by the browser: orders"
    wait_until(lambda: browser.driver.title == "orders", "the page polls again")


@needs_browser
def test_a_finger_can_hit_the_link_of_a_node(browser, stub):
    browser.open(stub.url)
    browser.resize(360, 740)
    browser.shows("3 of 3 voters up")
    assert min(browser.driver.find_element("css selector", "#members a").size.values()) >= 44


@needs_browser
@pytest.mark.parametrize("width", [720, 840])
def test_no_word_of_the_table_is_broken(browser, stub, width):
    broken_words = """
        const texts = document.createTreeWalker(document.querySelector("#members tbody"), NodeFilter.SHOW_TEXT);
        const broken = [];
        while (texts.nextNode()) {
            for (const word of texts.currentNode.data.matchAll(/\\S+/g)) {
                const range = document.createRange();
                range.setStart(texts.currentNode, word.index);
                range.setEnd(texts.currentNode, word.index + word[0].length);
                if (range.getClientRects().length > 1) broken.push(word[0]);
            }
        }
        return [broken, document.documentElement.scrollWidth];
    """
    large = {"applied": {"index": 123_456_789}, "snapshot": {"index": 123_450_000}, "version": "0.10.0"}
    stub.cluster = cluster(5, n2=large, n3=alarm("state_unreadable"))
    stub.cluster["view"]["replication"]["4"] |= {"state": "unreachable"}
    stub.cluster["view"]["replication"]["5"] |= {"lag": 123_456}
    browser.open(stub.url)
    browser.resize(width, 900)
    browser.shows("unreachable from the leader")
    assert browser.driver.execute_script(broken_words) == [[], width]
