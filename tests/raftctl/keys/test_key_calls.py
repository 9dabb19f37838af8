"""Retries and failover of the client for keys, against scripted replies and a clock that only they advance."""

import json
import math
import time

import pytest

from raft_engine.management.routes import kv
from raftctl.client.access import Access
from raftctl.client.http_types import Reply, Tls
from raftctl.client.transport import NoReplyError, NotSentError
from raftctl.errors import CtlError
from raftctl.keys import (
    AccessDenied,
    ConfigError,
    ForwardToLeader,
    OutcomeUnknown,
    Overloaded,
    PreconditionFailed,
    Refused,
    Rejected,
    batches,
    values,
)
from raftctl.keys.calls import Caller
from raftctl.keys.endpoints import Endpoints
from raftctl.keys.errors import public_errors
from raftctl.keys.store import Store
from raftctl.keys.threads import run
from tests.raftctl.fake_cluster import log_id, with_type

START = 1_000_000
LATE = START + 65_537
DOWN = NotSentError("connection refused")
HANGS = NoReplyError("no answer")


def reply(status=200, applied=START, **body):
    headers = {"x-raft-node": "1", "x-raft-cluster": "c1", "x-raft-applied": str(applied), "etag": '"7"'}
    return Reply(status, headers, json.dumps(with_type(body)).encode())


def written(revision=START + 1, **more):
    return reply(applied=revision, revision=revision, **more)


class Script:
    """A driver that gives its answers in turn, and repeats the last one. Each letter of `hosts` is an endpoint."""

    def __init__(self, *answers, hosts="abc", token_file=None, **options):
        self.answers = list(answers)
        self.time = 0.0
        self.applied = START
        self.probe_s = 0.0
        self.probe_reply = None
        self.status = None
        self.sent = []
        self.disconnected = []
        endpoints = Endpoints([f"http://{host}" for host in hosts])
        self.store = Store(Caller(self, endpoints, Access.of(Tls(allows_plaintext=True), None, token_file), **options), 10.0)

    def now(self):
        return self.time

    async def sleep(self, seconds):
        self.time += seconds

    def disconnect(self, endpoint):
        self.disconnected.append(endpoint)

    async def send(self, attempt):
        if attempt.path == "/v1/status" and self.status is not None:
            return reply(**self.status)
        if not attempt.path.startswith(("/v1/kv", "/v1/changes")):
            return Reply(503, {}, b"the balancer passes on only requests for keys")
        if attempt.path == "/v1/kv/k?consistency=stale":
            self.time += self.probe_s
            return self.probe_reply or reply(applied=self.applied)
        self.sent.append(attempt)
        answer = self.answers.pop(0) if len(self.answers) > 1 else self.answers[0]
        answer = answer(attempt) if callable(answer) else answer
        if answer is HANGS:
            self.time += min(attempt.timeout_s, attempt.most_s)
        if isinstance(answer, Exception):
            raise type(answer)(*answer.args)
        return answer

    @property
    def hosts(self):
        return "".join(attempt.endpoint[-1] for attempt in self.sent)

    def headers(self, name):
        return [attempt.headers.get(name) for attempt in self.sent]

    def put(self, call=None, **options):
        with public_errors():
            return run(self.store.put(b"k", b"v", call or self.store.call(**options)))

    def changes(self, **options):
        return run(self.store.changes(b"k", self.store.call(**options), is_prefix=True, after=3, wait_s=30))


@pytest.mark.parametrize(
    "failure",
    [
        DOWN,
        HANGS,
        reply(503, code="no_leader"),
        reply(500, code="fatal"),
        reply(504, code="outcome_unknown"),
        *(Reply(status, {}, b"<html>") for status in (200, 408, 429, 502, 503, 504)),
    ],
)
@pytest.mark.parametrize(("hosts", "asked"), [("a", "aaa"), ("abc", "abb")])
def test_a_write_is_repeated_on_a_new_connection_with_its_key(failure, hosts, asked):
    script = Script(failure, written(), hosts=hosts)
    assert script.put() == script.put() == START + 1
    first, retry, following = script.headers("idempotency-key")
    assert first == retry != following
    assert (script.hosts, script.disconnected) == (asked, ["http://a"])


@pytest.mark.parametrize(
    ("answer", "error", "hosts"),
    [
        (reply(412, code="precondition_failed"), PreconditionFailed, "a"),
        (reply(401, code="unauthorized"), AccessDenied, "a"),
        (reply(413, code="too_large"), Rejected, "a"),
        (reply(507, code="no_space"), Refused, "a"),
        (reply(400, code="unknown_parameter"), ConfigError, "a"),
        (reply(409, code="other_cluster"), ConfigError, "abc"),
        (Reply(413, {}, b"<html>"), OutcomeUnknown, "a"),
    ],
)
def test_a_final_error_comes_at_once(answer, error, hosts):
    script = Script(answer)
    with pytest.raises(error) as raised:
        script.put()
    assert (raised.type, script.hosts, script.time) == (error, hosts, 0)


@pytest.mark.parametrize(
    ("answers", "error"),
    [
        ([DOWN], ForwardToLeader),
        ([reply(503, code="overloaded")], Overloaded),
        ([HANGS], OutcomeUnknown),
        ([HANGS, DOWN], OutcomeUnknown),
        ([HANGS, reply(507, code="no_space")], OutcomeUnknown),
    ],
)
def test_a_call_uses_its_time_and_no_more(answers, error):
    script = Script(*answers)
    with pytest.raises(error):
        script.put(timeout_s=5)
    assert 4.7 < script.time <= 5


@pytest.mark.parametrize("timeout_s", [2.3, 4, 10])
@pytest.mark.parametrize("round_trip_s", [0, 0.04, 0.3])
@pytest.mark.parametrize("holds", [True, False])
def test_a_node_without_a_leader_refuses_in_time(holds, round_trip_s, timeout_s):
    def hold(attempt):
        held_s = round_trip_s + holds * int(attempt.path.partition("timeout=")[2].removesuffix("ms")) / 1000
        if held_s >= min(attempt.timeout_s, attempt.most_s):
            return HANGS
        script.time += held_s
        return reply(503, code="no_leader")

    script = Script(hold)
    with pytest.raises(ForwardToLeader):
        script.put(timeout_s=timeout_s)


PAGES = [b"<html>", b'{"code": "service_unavailable"}', b'{"type": "about:blank", "code": "unauthorized"}']


@pytest.mark.parametrize("status", [302, 401, 403, 404, 408, 412, 429, 503])
@pytest.mark.parametrize("body", PAGES)
def test_a_gateways_page_is_no_verdict(status, body):
    script = Script(Reply(status, {"content-type": "application/problem+json"}, body))
    with pytest.raises(OutcomeUnknown):
        script.put()
    with pytest.raises((ConfigError, ForwardToLeader)), public_errors(is_read=True):
        run(script.store.get(b"k", script.store.call()))


@pytest.mark.parametrize(
    ("status", "code", "error"),
    [
        (503, "no_leader", OutcomeUnknown),
        (503, "too_many_connections", ForwardToLeader),
        (401, "unauthorized", AccessDenied),
    ],
)
def test_an_error_that_names_no_node_counts_only_if_a_node_would_send_it_so(status, code, error):
    with pytest.raises(error):
        Script(Reply(status, {}, reply(code=code).body)).put()


@pytest.mark.parametrize(("status", "error"), [(404, ConfigError), (401, ConfigError), (429, ForwardToLeader)])
def test_no_write_follows_a_probe_that_another_server_has_answered(status, error):
    script = Script(written())
    script.probe_reply = Reply(status, {}, b"<html>")
    with pytest.raises(error):
        script.put()
    assert script.sent == []


def test_a_gateway_may_allow_only_writes():
    script = Script(written())
    script.probe_reply = Reply(403, {}, b"<html>")
    assert script.put()


def later(answer, retry_after):
    headers = {"retry-after": retry_after, "date": "Sun, 06 Nov 1994 08:49:37 GMT"}
    return Reply(answer.status, answer.headers | headers, answer.body)


BUSY = Reply(429, {}, b"<html>")


@pytest.mark.parametrize(
    ("answer", "least_s"),
    [
        (later(BUSY, "3"), 3),
        (later(BUSY, "Sun, 06 Nov 1994 08:49:41 GMT"), 4),
        (later(BUSY, "9" * 5000), 60),
        (later(BUSY, "soon"), 0),
        (later(reply(503, code="overloaded"), "1"), 1),
        (later(reply(503, code="no_leader"), "1"), 0),
    ],
)
def test_a_retry_waits_as_long_as_it_is_asked_to(answer, least_s):
    script = Script(answer, written(), hosts="a")
    script.put(timeout_s=100)
    assert least_s <= script.time < least_s + 0.1


def test_retry_after_does_not_lengthen_a_call():
    script = Script(later(BUSY, "60"), hosts="a")
    with pytest.raises(OutcomeUnknown):
        script.put(timeout_s=3)
    assert (script.hosts, script.time <= 3) == ("aa", True)


def test_retry_after_holds_back_only_its_endpoint():
    script = Script(later(BUSY, "60"), DOWN, DOWN, DOWN, written(), hosts="ab")
    script.put()
    assert (script.hosts, script.time < 1) == ("abbbb", True)


def test_a_refused_retry_does_not_deny_the_first_attempt():
    with pytest.raises(OutcomeUnknown):
        Script(HANGS, reply(401, code="unauthorized")).put()


def test_the_outcome_of_a_read_is_never_unknown():
    store = Script(reply(504, code="timed_out")).store
    with pytest.raises(ForwardToLeader), public_errors(is_read=True):
        run(store.get(b"k", store.call()))


@pytest.mark.parametrize(
    "answers",
    [
        [HANGS, written(LATE)],
        [HANGS, reply(503, LATE, code="no_leader"), written(LATE)],
        [HANGS, HANGS, written(LATE, duplicate=True)],
        [HANGS, reply(412, LATE, code="precondition_failed")],
    ],
)
def test_a_retry_after_the_key_may_be_forgotten_is_an_unknown_outcome(answers):
    with pytest.raises(OutcomeUnknown, match="65,536"):
        Script(*answers).put()


@pytest.mark.parametrize(
    "answers", [[HANGS, written(LATE - 1)], [HANGS, written(LATE, duplicate=True)], [DOWN, written(LATE)]]
)
def test_a_retry_that_cannot_have_written_twice_succeeds(answers):
    assert Script(*answers).put() >= LATE - 1


def of_finished_cluster(*answers, **status):
    script = Script(*answers)
    script.status = {"cluster": "demo", "node_id": 1, "cluster_id": "c1", "membership": {"log_id": log_id(START)}}
    script.status |= {"upgrade_finished": True} | status
    return script


def test_a_finished_cluster_remembers_a_key_for_its_age():
    assert of_finished_cluster(HANGS, written(LATE)).put() == LATE
    with pytest.raises(PreconditionFailed):
        of_finished_cluster(HANGS, reply(412, LATE, code="precondition_failed")).put()


@pytest.mark.parametrize(
    ("revision", "status"),
    [
        (LATE, {"upgrade_finished": False}),
        (LATE, {"upgrade_finished": None}),
        (LATE, {"membership": {"log_id": log_id(START + 1)}}),
        (LATE, {"cluster_id": "c2"}),
        (START + 2**20 + 1, {}),
    ],
)
def test_a_late_retry_is_unknown_unless_the_long_window_covers_the_first_attempt(revision, status):
    with pytest.raises(OutcomeUnknown):
        of_finished_cluster(HANGS, written(revision), **status).put()


@pytest.mark.parametrize("clock", ["monotonic", "wall"])
def test_a_late_retry_after_two_minutes_is_unknown(monkeypatch, clock):
    def after_two_minutes(_attempt):
        if clock == "wall":
            monkeypatch.setattr(time, "time", lambda later=time.time() + 120: later)  # noqa: B008
        else:
            script.time += 120
        return written(LATE)

    script = of_finished_cluster(HANGS, after_two_minutes)
    with pytest.raises(OutcomeUnknown):
        script.put()


def test_what_others_wrote_while_the_client_was_idle_does_not_count():
    script = Script(written(), HANGS, written(2 * START + 1))
    script.put()
    script.time += 60
    script.applied = 2 * START
    assert script.put() == 2 * START + 1


def test_a_reply_of_the_balancer_does_not_make_a_retry_look_late():
    assert Script(Reply(404, {}, b"no route"), HANGS, written()).put()


def test_a_retry_in_a_restored_cluster_counts_no_revisions():
    restored = written(2**45)
    restored.headers["x-raft-cluster"] = "c2"
    with pytest.raises(OutcomeUnknown, match="another cluster"):
        Script(HANGS, restored).put()


def test_a_retry_with_another_token_is_trusted_only_as_a_duplicate(tmp_path):
    """A token with other prefixes has other idempotency keys."""
    file = tmp_path / "token"

    def replace(_attempt):
        file.write_text(file.read_text() + "x")
        return HANGS

    file.write_text("first")
    assert Script(replace, written(duplicate=True), token_file=file).put()
    with pytest.raises(OutcomeUnknown, match="credentials"):
        Script(replace, written(), token_file=file).put()


def test_no_write_is_sent_without_time_for_its_reply():
    script = Script(HANGS)
    script.probe_s = 0.999
    with pytest.raises(ForwardToLeader, match="too slowly"):
        script.put(timeout_s=1)
    assert script.sent == []


def test_an_attempt_that_the_deadline_cuts_short_is_not_the_one_reported():
    script = Script(HANGS)
    with pytest.raises(OutcomeUnknown, match="http://a"):
        script.put(timeout_s=2.5)
    assert script.hosts == "ab"


def test_a_call_that_is_passed_again_repeats_its_write():
    script = Script(HANGS, written(duplicate=True))
    call = script.store.call(once=True)
    with pytest.raises(OutcomeUnknown):
        script.put(call)
    assert call.may_be_written
    script.put(call)
    assert (script.hosts, call.is_duplicate, len({*script.headers("idempotency-key")})) == ("ab", True, 1)


def test_a_slow_link_gets_longer_attempts():
    assert Script(lambda attempt: written() if attempt.timeout_s > 3 else HANGS).put()


def test_without_time_each_endpoint_is_tried_once():
    script = Script(DOWN)
    with pytest.raises(ForwardToLeader):
        script.put(timeout_s=0)
    assert script.hosts == "abc"


def test_a_poll_that_hangs_is_repeated_without_its_wait():
    script = Script(HANGS, reply(changes=[], upto_revision=9))
    assert script.changes(timeout_s=1).upto_revision == 9
    assert ["wait=0ms" in attempt.path for attempt in script.sent] == [False, True]


def test_a_balancer_is_asked_several_times_for_old_changes():
    script = Script(reply(410, code="changes_unavailable"), hosts="a")
    with pytest.raises(CtlError) as raised:
        script.changes(timeout_s=math.inf)
    assert (raised.value.code, script.hosts) == ("changes_unavailable", "aaaaa")


def test_a_changed_token_is_used_once_its_file_is_whole(tmp_path):
    script = Script(written(), token_file=tmp_path / "token")
    for text in ("first", "", "second\n"):
        (tmp_path / "token").write_text(text)
        script.put()
    assert script.headers("authorization") == ["Bearer first", "Bearer first", "Bearer second"]


def test_a_token_that_is_replaced_during_a_request_is_no_error(tmp_path):
    def revoke(_attempt):
        (tmp_path / "token").write_text("second")
        return reply(401, code="unauthorized")

    (tmp_path / "token").write_text("first")
    assert Script(revoke, written(), token_file=tmp_path / "token").put()


def test_the_limits_are_those_of_a_node():
    ours = values.KEY_BYTES_MAX, values.VALUE_BYTES_MAX, batches.BATCH_BYTES_MAX, batches.OPERATIONS_MAX
    assert ours == (kv.KEY_BYTES_MAX, kv.VALUE_BYTES_MAX, kv.OPERATIONS_BODY_BYTES_MAX, kv.OPERATIONS_MAX)
