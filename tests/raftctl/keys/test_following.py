"""`follow` of both clients, against a model of a cluster behind one balancer."""

from __future__ import annotations

import asyncio
import contextlib
import random
from itertools import pairwise
from urllib.parse import parse_qsl, urlsplit

import msgspec
import pytest

from raftctl.client.http_types import Reply
from raftctl.client.transport import NoReplyError
from raftctl.cluster.models import KeyPage
from raftctl.keys import AccessDenied, AsyncKeys, Change, ConfigError, ForwardToLeader, Keys, Update
from raftctl.keys.cursor import EMPTY_POLL_S, WAIT_S
from raftctl.keys.threads import run
from tests.raftctl.fake_cluster import with_type

URL = "http://127.0.0.1:1"


class Model:
    """A driver with its own clock, which serves pages of two keys, and the changes of two revisions at a time."""

    def __init__(self) -> None:
        self.cluster = "first"
        self.batches: list[dict[str, bytes | None]] = []
        self.kept_after = 0
        self.time = 0.0
        self.requests = 0
        self.before_reply = lambda: None
        """May change the model, raise, or return the reply."""

    def write(self, **batch: bytes | None) -> None:
        self.batches.append(batch)

    def changes(self, after: int, upto: int) -> tuple[Change, ...]:
        numbered = enumerate(self.batches[after:upto], after + 1)
        return tuple(Change(key, value, revision) for revision, batch in numbered for key, value in batch.items())

    def items(self, revision: int) -> list[Change]:
        latest = {change.key: change for change in self.changes(0, revision)}
        return [change for _, change in sorted(latest.items()) if change.value is not None]

    def reply(self, status: int = 200, **body) -> Reply:
        headers = {"x-raft-cluster": self.cluster, "x-raft-node": "1", "content-type": "application/json"}
        return Reply(status, headers, msgspec.json.encode(body))

    def refusal(self, status: int, code: str) -> Reply:
        return self.reply(status, **with_type({"code": code, "detail": code, "title": code}))

    async def send(self, attempt) -> Reply:
        self.requests += 1
        assert self.requests < 5000, "the client does not come to an end"
        if reply := self.before_reply():
            return reply
        if attempt.headers.get("x-raft-cluster", self.cluster) != self.cluster:
            return self.refusal(409, "other_cluster")
        query = dict(parse_qsl(urlsplit(attempt.path).query))
        return self._poll(query) if attempt.path.startswith("/v1/changes") else self._page(query.get("after", ""))

    def _page(self, after: str) -> Reply:
        rows = [(one.key.encode(), one.value, one.revision) for one in self.items(len(self.batches)) if one.key > after]
        page = KeyPage(rows[:2], next=rows[1][0] if rows[2:] else None, applied=len(self.batches))
        return Reply(200, {**self.reply().headers, "content-type": "application/vnd.msgpack"}, msgspec.msgpack.encode(page))

    def _poll(self, query: dict[str, str]) -> Reply:
        after = int(query.get("after_revision", len(self.batches)))
        if not self.kept_after <= after <= len(self.batches):
            return self.refusal(410, "changes_unavailable")
        upto = min(after + 2, len(self.batches))
        changes = [
            {
                "op": "delete" if one.value is None else "put",
                "key": one.key,
                "value_base64": one.value,
                "revision": one.revision,
            }
            for one in self.changes(after, upto)
        ]
        if not changes:
            self.time += int(query["wait"].removesuffix("ms")) / 1000
        return self.reply(changes=changes, upto_revision=upto)

    def now(self) -> float:
        return self.time

    async def sleep(self, seconds: float) -> None:
        self.time += seconds

    def disconnect(self, _endpoint=None) -> None:
        pass


@pytest.fixture
def model(monkeypatch) -> Model:
    model = Model()
    for client in (Keys, AsyncKeys):
        monkeypatch.setattr(client, "_new_driver", lambda: model)
    model.write(a=b"1")
    return model


def begun(**options):
    updates = Keys(URL).follow("", **options)
    assert Update({"a": b"1"}, 1) == next(updates)
    return updates


@pytest.mark.parametrize("seed", range(5))
def test_each_update_is_one_revision_and_has_all_changes_or_says_otherwise(model, seed):
    chance = random.Random(seed)

    def disturb():
        if chance.random() < 0.7:
            model.write(**{key: chance.choice([None, b"", chance.randbytes(2)]) for key in chance.sample("abcdefg", 3)})
        if model.requests % 60 == 0:
            model.write(a=b"missed")
            model.kept_after = len(model.batches)
        if chance.random() < 0.1:
            raise chance.choice([NoReplyError("reset"), NoReplyError("reset"), asyncio.CancelledError()])

    model.before_reply = disturb
    follower = AsyncKeys(URL).follow("")
    updates = []
    while sum(update.started_over for update in updates) < 2:
        with contextlib.suppress(asyncio.CancelledError):
            updates.append(run(anext(follower)))
    for update in updates:
        assert {item.key: item.value for item in model.items(update.revision)} == update.values
    for previous, update in pairwise(updates):
        assert update.changes == (() if update.started_over else model.changes(previous.revision, update.revision))


def test_a_list_may_take_longer_than_the_nodes_keep_their_changes(model):
    def write():
        model.write(a=b"2")
        model.kept_after = len(model.batches) - 12

    model.write(**{f"k{number}": b"" for number in range(30)})
    model.before_reply = write
    assert 31 == len(next(Keys(URL).follow("")).values)


def test_another_cluster_with_the_same_revisions_is_listed(model):
    updates = begun()
    model.cluster = "second"
    model.batches = [{"b": b"1"}, {"c": b"2"}]
    assert Update({"b": b"1", "c": b"2"}, 2, started_over=True) == next(updates)


def test_a_client_that_is_refused_by_every_cluster_gives_up(model):
    updates = begun()
    model.before_reply = lambda: model.refusal(409, "other_cluster")
    with pytest.raises(ConfigError):
        next(updates)


def test_one_restarted_node_behind_the_balancer_forces_no_list(model):
    updates = begun()
    model.write(a=None)
    model.before_reply = [None, model.refusal(410, "changes_unavailable")].pop
    assert Update({}, 2, (Change("a", None, 2),)) == next(updates)


@pytest.mark.parametrize(("status", "code"), [(503, "no_quorum"), (500, "internal"), (502, ""), (404, "")])
def test_an_outage_is_waited_out_and_logged_once(model, caplog, status, code):
    updates = begun()
    model.write(b=b"2")
    failure = model.refusal(status, code) if code else Reply(status, {}, b"no backend")
    model.before_reply = lambda: failure if model.time < 40 else None
    assert (Change("b", b"2", 2),) == next(updates).changes
    assert ["raftctl.keys"] == [record.name for record in caplog.records]


def test_the_first_update_has_the_timeout_of_the_client(model):
    model.before_reply = lambda: model.refusal(503, "no_quorum")
    with pytest.raises(ForwardToLeader):
        next(Keys(URL).follow(""))


@pytest.mark.parametrize(
    ("status", "code", "error"), [(503, "no_quorum", ForwardToLeader), (401, "unauthorized", AccessDenied)]
)
def test_the_iterator_goes_on_after_an_error(model, status, code, error):
    updates = begun(outage_s=3)
    model.write(b=b"2")
    model.before_reply = lambda: model.refusal(status, code)
    with pytest.raises(error):
        next(updates)
    model.before_reply = lambda: None
    assert (Change("b", b"2", 2),) == next(updates).changes


def test_a_node_that_does_not_wait_causes_no_busy_loop(model):
    updates = begun()
    model.write(b=b"2")
    model.requests = 0
    model.before_reply = lambda: model.reply(changes=[], upto_revision=1) if model.time < WAIT_S else None
    next(updates)
    assert model.requests <= WAIT_S / EMPTY_POLL_S + 2


@pytest.mark.parametrize("is_down", [False, True])
def test_close_ends_a_step_that_waits(model, is_down):
    updates = begun()
    model.before_reply = lambda: updates.close() or (is_down and model.refusal(503, "no_quorum"))
    assert [] == list(updates)


def test_two_steps_at_once_are_refused(model):
    updates = begun()
    model.before_reply = lambda: next(updates)
    with pytest.raises(RuntimeError, match="follow"):
        next(updates)


@pytest.mark.parametrize("outage_s", [0, -1, float("nan")])
def test_the_outage_must_be_a_time(outage_s):
    with pytest.raises(ConfigError, match="outage_s"):
        Keys(URL).follow("", outage_s=outage_s)
