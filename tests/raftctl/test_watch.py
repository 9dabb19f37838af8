"""`raftctl watch` says when a stream stays silent."""

from __future__ import annotations

import threading
from types import SimpleNamespace

from raftctl.client import event_watch as watch
from raftctl.client.server_sent_events import RawEvent


def test_a_stream_without_its_first_status_is_reported(monkeypatch):
    monkeypatch.setattr(watch, "FIRST_EVENT_S", 0.01)
    flushed = threading.Event()

    def listen(_node, _last_id):
        flushed.wait(120)
        yield RawEvent("1", "status", b"{}")

    following = watch.Watch(SimpleNamespace(listen=listen))
    following.listen_to(1)
    events = following.events(None)
    assert "does a proxy buffer" in next(events).data["detail"]
    following.close()
    flushed.set()
    assert [next(events).kind, next(events).kind] == ["connection", "status"]
