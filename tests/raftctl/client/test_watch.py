"""`raftctl watch` says when a stream stays silent or is refused."""

from __future__ import annotations

import threading
import time
from types import SimpleNamespace

import pytest

from raftctl.client import event_watch as watch
from raftctl.client.connections import Transport
from raftctl.client.http import Http
from raftctl.client.http_types import Reply
from raftctl.client.server_sent_events import RawEvent
from raftctl.client.transport import StatusError
from raftctl.errors import CtlError
from tests.raftctl.fake_cluster import problem


def test_a_stream_without_its_first_status_is_reported(monkeypatch):
    monkeypatch.setattr(watch, "FIRST_EVENT_S", 0.01)
    connected, flushed = threading.Event(), threading.Event()

    def listen(_node, _last_id):
        connected.set()
        flushed.wait(120)
        yield RawEvent("1", "status", b"{}")

    following = watch.Watch(SimpleNamespace(listen=listen))
    following.listen_to(1)
    events = following.events(None)
    assert "proxy" in next(events).data["detail"]
    assert connected.wait(120)  # a watch that is closed no longer connects
    following.close()
    flushed.set()
    assert [next(events).kind, next(events).kind] == ["connection", "status"]


@pytest.mark.parametrize(("status", "code"), [(401, "unauthorized"), (403, "forbidden")])
def test_a_revoked_token_ends_the_watch_when_no_node_is_left(monkeypatch, status, code):
    monkeypatch.setattr(watch, "RETRY_S", 0.01)
    monkeypatch.setattr(watch, "FIRST_EVENT_S", 600)
    revoked_everywhere = threading.Event()

    def refuse(*_args, **_kwargs):
        raise StatusError(Reply(status, {}, problem(status, code).content))

    def listen(node, last_id):
        if last_id is not None:
            yield from Http(request_timeout_s=1).pieces("http://127.0.0.1:1/v1/events", headers={}, silent_s=1)
        yield RawEvent("1", "status", b"{}")
        if node == 2:
            revoked_everywhere.wait(120)

    monkeypatch.setattr(Transport, "stream", refuse)
    others = set(threading.enumerate())
    following = watch.Watch(SimpleNamespace(listen=listen))
    following.listen_to(1)
    following.listen_to(2)
    events = following.events(time.monotonic() + 60)
    try:
        assert next(event for event in events if str(status) in event.data.get("detail", "")).node == 1
        revoked_everywhere.set()
        with pytest.raises(CtlError) as raised:
            list(events)
    finally:
        following.close()
        revoked_everywhere.set()
        for listener in set(threading.enumerate()) - others:
            if listener.name.startswith("watch-"):
                listener.join()  # its last attempt must not outlast `refuse`
    assert raised.value.code == code


def test_a_new_stream_uses_the_renewed_token_before_the_old_one_is_refused(monkeypatch, tmp_path):
    monkeypatch.setattr(Transport, "stream", lambda _self, attempt: [attempt.headers["authorization"]])
    http = Http(request_timeout_s=1, token="old", token_file=tmp_path / "token")
    (tmp_path / "token").write_text("renewed")
    assert ["Bearer renewed"] == list(http.pieces("http://127.0.0.1:1/v1/events", headers={}, silent_s=1))


def test_a_gateway_that_refuses_a_stream_says_nothing_about_the_token(monkeypatch):
    def refuse(*_args, **_kwargs):
        raise StatusError(Reply(401, {}, b'{"code": "unauthorized"}'))

    monkeypatch.setattr(Transport, "stream", refuse)
    with pytest.raises(CtlError) as raised:
        list(Http(request_timeout_s=1).pieces("http://127.0.0.1:1/v1/events", headers={}, silent_s=1))
    assert raised.value.code == "unreachable"
