"""Which member of etcd a person means."""

from __future__ import annotations

import subprocess

import pytest

from raftctl.client.etcd.messages import Member
from raftctl.client.etcd.naming import node_named, options_to_join
from raftctl.errors import CtlError

MEMBERS = {
    1: Member(0x8E9E05C52164694D, "cp1"),
    2: Member(0xA, "cp2"),
    3: Member(0xB, "2"),
    4: Member(0xC, "cp2"),
    6: Member(0xD),
}


@pytest.mark.parametrize(
    ("typed", "number"),
    [
        ("1", 1),
        ("cp1", 1),
        ("8e9e05c52164694d", 1),
        ("0x8E9E05C52164694D", 1),
        (str(0x8E9E05C52164694D), 1),
        ("b", 3),
        ("d", 6),
        ("77", 77),
    ],
)
def test_a_member_is_found_by_number_name_and_id(typed, number):
    assert node_named(typed, MEMBERS) == number


@pytest.mark.parametrize(
    ("typed", "choices"), [("2", ["node 2", "id a", "node 3", "id b"]), ("cp2", ["id a", "node 4", "id c"])]
)
def test_what_can_mean_two_members_is_refused_with_both(typed, choices):
    with pytest.raises(CtlError, match="can mean 2 members") as refused:
        node_named(typed, MEMBERS)
    assert refused.value.code == "usage"
    assert all(choice in refused.value.message for choice in choices)


def test_an_unknown_name_is_answered_with_the_members():
    with pytest.raises(CtlError, match="no member of etcd is called 'cp9'") as unknown:
        node_named("cp9", MEMBERS)
    assert "cp1 (1), cp2 (2)" in unknown.value.hint


def test_a_node_of_our_own_engine_has_no_name_but_its_host(cluster, raftctl):
    assert "no node has the id or host cp1" in raftctl("drain --yes cp1", code=2).err
    assert {method for method, *_ in cluster.requests} == {"GET"}


def test_a_new_member_is_started_with_its_own_peer_urls():
    assert options_to_join("m2", "m1=http://a:1,m2=http://b:1,m2=http://c:1") == (
        "--name m2 --initial-advertise-peer-urls http://b:1,http://c:1 "
        "--initial-cluster m1=http://a:1,m2=http://b:1,m2=http://c:1 --initial-cluster-state existing"
    )


@pytest.mark.parametrize("name", ["a b", "$(echo x);'", "\x1b[2J\n"])
def test_the_printed_options_give_a_shell_the_name_as_one_word(name):
    options = options_to_join(name, f"{name}=http://a:1")
    words = subprocess.check_output(["bash", "-c", f"printf '%s\\0' {options}"], text=True).split("\0")
    assert (options.isprintable(), words[1], words[5]) == (True, name, f"{name}=http://a:1")
