"""Does the lab notice a lost write, and does it understand the Dockerfile and the names of images?"""

from __future__ import annotations

import pytest

from tests.rehearsal.kubernetes import images
from tests.rehearsal.kubernetes.__main__ import parse
from tests.rehearsal.kubernetes.lab import shown
from tests.rehearsal.kubernetes.writer_pod import judge, value_of
from tests.rehearsal.programs import Failure
from tests.rehearsal.wheels import ROOT

RECORDS = [{"key": "a", "seconds": 9, "error": None}, {"key": "b", "seconds": 2, "error": None}]


def test_the_writer_counts_only_the_writes_of_the_event():
    stored = {key: value_of(key) for key in "abc"}
    assert judge(RECORDS, stored, first=1) == {"writes": 1, "longest_pause_s": 2, "problems": []}


@pytest.mark.parametrize("old", [{}, {"a": b"other"}])
def test_the_writer_misses_a_write_of_an_earlier_event(old):
    assert judge(RECORDS, old | {"b": value_of("b")}, first=1)["problems"] == ["the acknowledged key a is missing or wrong"]


def test_a_write_that_failed_is_a_problem_only_of_its_own_event():
    records = [{"key": "a", "seconds": 60, "error": "status 403"}]
    assert judge(records, {}, first=0)["problems"] == ["the writer gave up: status 403"]
    assert judge(records, {}, first=1)["problems"] == []


def test_the_image_has_the_settings_of_the_dockerfile():
    commands, settings = images.last_stage((ROOT / "deploy/container/Dockerfile").read_text("utf-8"))
    assert [command.split()[0] for command in commands] == ["useradd"]
    assert (settings["User"], settings["Entrypoint"]) == ("10001", ["raft-engine"])
    assert f"PATH=/opt/raft/bin:{images.PATH}" in settings["Env"]


@pytest.mark.parametrize(
    ("name", "full"),
    [
        ("raft-engine", "docker.io/library/raft-engine:latest"),
        ("team/raft-engine:1", "docker.io/team/raft-engine:1"),
        ("registry.example.com:5000/raft-engine", "registry.example.com:5000/raft-engine:latest"),
    ],
)
def test_an_image_gets_the_name_that_the_kubelet_looks_for(name, full):
    assert images.full_name(name) == full


def test_an_event_fails_if_the_guide_has_lost_its_section():
    with pytest.raises(Failure, match="no commands in a section"):
        shown("No such section")


def test_an_unknown_event_is_refused():
    with pytest.raises(SystemExit, match="2"):
        parse(["run", "instal"])
