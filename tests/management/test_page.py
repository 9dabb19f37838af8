"""The page for people: what it makes of a cluster's status, in a real browser."""

from __future__ import annotations

import base64
import hashlib
import json
import re
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import msgspec
import pytest

from raft_engine.management.page import page
from raft_engine.management.routes.cluster_status import LIMITS
from raftctl.checks.health import health_of
from raftctl.cluster.models import NodeStatus
from raftctl.cluster.observation import NodeReport, Observation
from tests.browser import chromium

TAG = "<img src=x onerror=alert(1)>"
TOKEN = "let-me-see"


def status(node_id: int, leader: int | None, **changes):
    return {
        "node_id": node_id,
        "state": "leader" if node_id == leader else "follower",
        "term": 7,
        "leader": leader,
        "version": "1.2.3",
        "bootstrap_state": "started",
        "committed": {"term": 7, "node_id": 1, "index": 5000},
        "applied": {"term": 7, "node_id": 1, "index": 5000},
        "snapshot": None,
        "building_snapshot": False,
        "recovering": None,
        "fatal": None,
        "fatal_code": None,
        "free_bytes": 3 * 2**30,
        "alarms": [],
        "last_quorum_acked_ms_ago": 5.0 if node_id == leader else None,
    } | changes


def cluster(count: int = 3, leader: int | None = 1, name: str = "orders", errors: tuple[int, ...] = (), **changes):
    """Return what `GET /v1/cluster` would say. `changes`: of the status of a node, as `n2={…}`."""
    ids = range(1, count + 1)
    members = {
        str(node_id): {
            "raft": f"127.0.0.1:{node_id}",
            "management": f"http://127.0.0.1:{node_id}",
            "voter": True,
            "status": None if node_id in errors else status(node_id, leader, **changes.get(f"n{node_id}", {})),
            "error": {"code": "unreachable", "detail": "connection refused"} if node_id in errors else None,
        }
        for node_id in ids
    }
    if leader is not None:
        rows = {
            str(n): {"state": "replicate", "lag": 0, "matching": {"term": 7, "node_id": 1, "index": 5000}}
            for n in ids
            if n != leader
        }
        rows |= {str(n): {"state": "unreachable", "lag": 5000, "matching": None} for n in errors}
        members[str(leader)]["status"]["replication"] = rows
    needed, up = count // 2 + 1, count - len(errors)
    return {
        "cluster": name,
        "asked": 1,
        "members": members,
        "voters": count,
        "quorum": needed,
        "reachable": up,
        "failure_tolerance": max(0, up - needed),
        "has_quorum": up >= needed,
        "limits": msgspec.to_builtins(LIMITS),
    }


class Stub:
    """A server with the page, and a cluster that the test decides on."""

    def __init__(self) -> None:
        self.cluster = cluster()
        self.token: str | None = None
        stub = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                if self.path == "/":
                    reply = page()
                    self.answer(200, reply.body, reply.content_type.decode(), reply.headers)
                elif stub.token and self.headers["Authorization"] != f"Bearer {stub.token}":
                    self.answer(401, json.dumps({"detail": "no such token"}).encode(), "application/problem+json")
                elif self.path == "/v1/cluster":
                    self.answer(200, json.dumps(stub.cluster).encode())
                else:
                    self.answer(404, b"{}")

            def answer(self, code: int, body: bytes, kind: str = "application/json", headers=()) -> None:
                self.send_response(code)
                for name, value in ((b"content-type", kind.encode()), *headers):
                    self.send_header(name.decode(), value.decode())
                self.end_headers()
                self.wfile.write(body)

            def log_message(self, *_: object) -> None:
                pass

        self.server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server.server_port}/"
        threading.Thread(target=self.server.serve_forever, daemon=True).start()

    def end(self) -> None:
        self.server.shutdown()
        self.server.server_close()


@pytest.fixture(scope="module")
def browser(tmp_path_factory):
    with chromium(tmp_path_factory.mktemp("chromium") / "profile") as running:
        yield running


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
    stub.cluster = cluster(leader=None, errors=(1, 3))
    browser.shows("NO QUORUM: no leader; 1 of 3 voters up; writes are not possible", "node 1: does not answer", "No leader")
    assert browser.errors() == []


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
    scrub = {"finished_at": "2026-12-18T14:00:07Z", "equal": [2], "differing": [], "not_comparable": [3]}
    stub.cluster["view"] = stub.cluster.get("view", {}) | {"scrub": scrub}
    browser.open(stub.url)
    browser.shows("follower, not verified", "At 14:00:07 its data was equal to node 2, and not comparable with node 3.")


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
    stub.cluster = cluster(leader=None, errors=(2, 3))
    assert "empty directory" not in browser.shows("raftctl recover plan")
    assert browser.errors() == []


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
    browser.shows("peak in 2 min: 1")
    heights = 'return [...document.querySelectorAll("polyline")].flatMap((line) => [...line.points].map((point) => point.y))'
    browser.wait(lambda _text: browser.driver.execute_script(heights), "a graph")
    assert min(browser.driver.execute_script(heights)) > 18


@needs_browser
def test_text_of_nodes_stays_text(browser, stub):
    tagged = {"code": TAG, "detail": TAG, "hint_steps": [{"text": TAG, "command": [TAG]}], "node": None}
    stub.cluster = cluster(name=TAG, n1={"alarms": [tagged], "version": TAG, "state": TAG}, n2={"fatal": TAG})
    stub.cluster["members"]["2"]["management"] = "javascript:alert(1)"
    browser.open(stub.url)
    browser.shows(f"Cluster {TAG}")
    assert browser.driver.find_elements("css selector", "img, a[href^=javascript]") == []
    assert browser.errors() == []


@needs_browser
def test_seven_nodes_fit_a_telephone(browser, stub):
    stub.cluster = cluster(7, name="a-name-without-a-space-" * 5, n5={"applied": {"index": 10**15, "term": 1, "node_id": 1}})
    browser.open(stub.url)
    browser.resize(360, 740)
    browser.shows("7 of 7 voters up")
    assert browser.driver.execute_script("return document.documentElement.scrollWidth") <= 360
    browser.driver.execute_cdp_cmd("Emulation.clearDeviceMetricsOverride", {})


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
    browser.driver.execute_cdp_cmd("Emulation.clearDeviceMetricsOverride", {})


@needs_browser
def test_a_token_is_kept_for_the_tab_alone(browser, stub):
    stub.token = TOKEN
    browser.open(stub.url)
    browser.shows("requires a token")
    for text, seen in (("wrong", "no such token"), (TOKEN, "3 of 3 voters up")):
        browser.driver.find_element("id", "token").send_keys(text + "\n")
        browser.shows(seen)
    assert browser.driver.execute_script("return [localStorage.length, document.cookie]") == [0, ""]
    browser.open(stub.url)
    browser.shows("3 of 3 voters up")


@needs_browser
def test_a_node_that_ends_is_named_and_its_last_status_stays(browser, stub):
    browser.open(stub.url)
    browser.shows("3 of 3 voters up")
    stub.end()
    assert "follower" in browser.shows("This node does not answer. The data below is from")
