"""The demo leaves no node behind: scripts/demo.py."""

from __future__ import annotations

import signal

import pytest

from scripts import demo


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_no_signal_interrupts_the_stop_of_the_nodes(tmp_path, monkeypatch, number):
    (tmp_path / "demo/nodes").mkdir(parents=True)
    (tmp_path / "demo/nodes/sandbox.json").touch()
    monkeypatch.setattr(demo, "PLACE", tmp_path / "demo")
    monkeypatch.setattr(demo.subprocess, "run", lambda *_, **__: signal.raise_signal(number))
    received = []
    before = signal.signal(number, lambda *_: received.append(number))
    try:
        demo.take_down()
        assert received == []
        signal.raise_signal(number)
        assert received == [number]
    finally:
        signal.signal(number, before)
