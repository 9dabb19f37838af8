"""Paths as people write them: raft_engine/common/system/paths.py."""

from __future__ import annotations

from pathlib import Path

import pytest

from raft_engine.common.system.paths import expand

BASE = Path("/etc/orders")


@pytest.mark.parametrize(
    ("written", "meant"),
    [
        ("data", "/etc/orders/data"),
        ("/var/lib/orders", "/var/lib/orders"),
        ("data ", "/etc/orders/data"),
        ("~/orders", "/srv/ann/orders"),
        ("$HOME/orders", "/srv/ann/orders"),
        ("${HOME}/orders", "/srv/ann/orders"),
        ("a~b", "/etc/orders/a~b"),
    ],
)
def test_a_path_means_what_a_shell_makes_of_it(monkeypatch, written, meant):
    monkeypatch.setenv("HOME", "/srv/ann")
    assert str(expand(written, BASE)) == meant


@pytest.mark.parametrize(
    ("written", "why"),
    [
        ("", "is empty"),
        ("  ", "is empty"),
        ("$NO_SUCH_THING/x", "variable NO_SUCH_THING"),
        ("~nobody-at-all/x", "no home directory"),
    ],
)
def test_what_means_nothing_is_refused(monkeypatch, written, why):
    monkeypatch.delenv("NO_SUCH_THING", raising=False)
    with pytest.raises(ValueError, match=why):
        expand(written, BASE)


def test_a_path_that_exists_as_it_is_written_is_taken_so(tmp_path):
    (tmp_path / "~").mkdir()
    assert expand("~", tmp_path) == tmp_path / "~"
