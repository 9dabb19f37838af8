"""Only the processes of the command are found and signalled, also if an id is reused. No test sends a real signal."""

from __future__ import annotations

import os
import random
import signal
from pathlib import Path
from unittest import mock

import pytest

from raftctl.supervisor import process_tree
from raftctl.supervisor.process_tree import Process, ProcessTree, read_process, signal_groups


def process(pid: int, *, parent: int, session: int, started_at: int = 100) -> Process:
    return Process(pid, b"program", parent, session, session, started_at, is_running=True)


GUARD = process(10, parent=9, session=10)
FIRST = process(11, parent=10, session=11)
DAEMON = process(12, parent=10, session=12)


@pytest.fixture(autouse=True)
def killpg():
    with mock.patch.object(os, "killpg") as killpg:
        yield killpg


@pytest.fixture
def table(monkeypatch):
    table = [GUARD, FIRST, DAEMON]
    monkeypatch.setattr(process_tree, "_all_processes", lambda: table)
    monkeypatch.setattr(process_tree, "read_process", lambda pid: next((one for one in table if one.pid == pid), None))
    return table


@pytest.fixture
def tree(table):
    tree = ProcessTree(GUARD.pid)
    tree.add_session(FIRST.pid)
    return tree


def test_only_descendants_are_members(table, tree):
    table += [process(9, parent=1, session=9), process(13, parent=9, session=13), process(5, parent=12, session=5)]
    assert [one.pid for one in tree.members()] == [5, 11, 12]


@pytest.mark.parametrize("pid", [GUARD.pid, FIRST.pid])
def test_a_reused_id_leads_to_no_member(table, tree, pid):
    table[:] = [process(pid, parent=1, session=pid, started_at=200), process(20, parent=pid, session=pid, started_at=200)]
    assert tree.members() == []


def test_the_child_of_an_earlier_owner_of_an_id_is_no_member(table, tree):
    table.append(process(5, parent=DAEMON.pid, session=5, started_at=50))
    assert tree.members() == [FIRST, DAEMON]


@pytest.mark.parametrize("change", [{"started_at": 200}, {"group": 0}, {"group": -1}], ids=str)
def test_a_process_that_has_ended_since_the_listing_gets_no_signal(table, tree, killpg, change):
    members = tree.members()
    table[-1] = DAEMON._replace(**change)
    signal_groups(members, signal.SIGTERM)
    killpg.assert_called_once_with(FIRST.group, signal.SIGTERM)


def test_a_process_of_another_user_is_awaited_only_in_the_session(tree):
    with mock.patch.object(os, "kill", side_effect=PermissionError):
        assert list(filter(tree.is_awaited, tree.members())) == [FIRST]


def test_the_proc_of_another_namespace_is_not_used():
    tree = ProcessTree(os.getpid())
    with (
        mock.patch.object(os, "getpid", return_value=os.getpid() + 1),
        mock.patch.object(process_tree, "read_process") as read,
    ):
        assert tree.members() == []
    read.assert_not_called()


def test_a_name_cannot_forge_the_other_fields():
    dice = random.Random(1)
    comm = Path("/proc/self/comm")
    before = read_process(os.getpid())
    assert (before.parent, before.group, before.session) == (os.getppid(), os.getpgrp(), os.getsid(0))
    try:
        for _ in range(100):
            name = bytes(dice.choices(b"() Z1\n\xff", k=dice.randint(1, 15)))
            comm.write_bytes(name)
            assert read_process(os.getpid()) == before._replace(name=name)
    finally:
        comm.write_bytes(before.name)
