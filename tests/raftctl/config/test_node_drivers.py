"""A chosen driver is respected, no default is written, and contexts of 0.5.0 keep their drivers."""

from __future__ import annotations

import pytest

from raftctl.config.editing import change_context
from raftctl.config.node_drivers import with_members
from raftctl.config.settings import Flags, Settings

MEMBERS = {"m1": 1, "m2": 2, "m3": 3}


def number(members):
    change_context("cp", lambda entry: with_members(entry, members))


def drivers(count=3):
    return [Settings(Flags(context="cp")).node(node).driver for node in range(1, count + 1)]


def write(raftctl, setting, of_members):
    tables = [f'[contexts.cp.nodes.{at}]\ndriver = "{one}"\nmember = "m{at}"' for at, one in enumerate(of_members, 1)]
    raftctl.config.write_text("\n".join(["[contexts.cp]", 'endpoints = ["a:1"]', 'engine = "etcd"', setting, *tables, ""]))


@pytest.mark.parametrize(
    ("chosen", "expected"),
    [
        ([], ["manual"] * 3),
        (["ssh"], ["ssh"] * 3),
        (["ssh", "3=manual"], ["ssh", "ssh", "manual"]),
        (["ssh", "1=manual", "2=local", "3=manual"], ["manual", "local", "manual"]),
    ],
)
def test_the_chosen_drivers_stay_when_members_are_numbered(raftctl, chosen, expected):
    raftctl("context add cp --engine etcd -e a:1", *(f"--driver={one}" for one in chosen))
    assert drivers() == expected
    for members in (MEMBERS, {"m4": 4}):
        number(members)
        assert drivers() == expected
        assert raftctl.config.read_text().count("driver") <= len(chosen)


@pytest.mark.parametrize(
    ("setting", "written", "expected"),
    [
        ("", ["manual", "local", "manual"], ["manual", "local", "manual", "manual"]),
        ('driver = "ssh"', ["manual", "http", "local"], ["ssh", "ssh", "local", "ssh"]),
        ('manifest = "etcd.yaml"', ["kubeadm", "manual", "kubeadm"], ["kubeadm", "manual", "kubeadm", "kubeadm"]),
        ('manifest = "etcd.yaml"\ndriver = "ssh"', ["kubeadm", "manual", "kubeadm"], ["ssh", "manual", "ssh", "ssh"]),
    ],
)
def test_a_context_with_written_defaults_keeps_its_drivers(raftctl, setting, written, expected):
    write(raftctl, setting, written)
    assert drivers() == expected[:3]
    number({"m4": 4})
    assert drivers(4) == expected


def test_a_table_of_raft_engine_without_a_driver_keeps_the_driver_http(raftctl):
    raftctl.config.write_text('[contexts.cp]\nendpoints = ["a:1"]\ndriver = "ssh"\nnodes.2.time-limit = "1m"\n')
    assert drivers() == ["ssh", "http", "ssh"]
    assert raftctl("config view -o json").data["contexts"]["cp"]["nodes"]["2"]["driver"] == "http"


def test_a_context_is_shown_with_the_drivers_in_effect(raftctl):
    write(raftctl, 'driver = "ssh"', ["manual", "command"])
    raftctl.config.write_text(raftctl.config.read_text() + 'stop = "halt m2"\n')
    lines = [line.split() for line in raftctl("context show cp").out.splitlines() if line]
    assert lines[-4:] == [["1", "m1", "ssh"], ["2", "m2", "command"], ["node", "2:"], ["stop:", "halt", "m2"]]
    first = raftctl("context show cp -o json").data["nodes"]["1"]
    assert (first["driver"], first["member"], first["stop"]) == ("ssh", "m1", None)


def test_a_context_of_etcd_warns_of_the_driver_http(raftctl):
    assert "no driver http" in raftctl("context add cp --engine etcd -e a:1 --driver 3=http").err
    assert "--from-kubeadm" in raftctl("context add other --engine etcd -e a:1 --driver kubeadm", code=2).err
