"""Does a recommended command reach the cluster that was asked? raftctl/output/aiming.py."""

from __future__ import annotations

import shlex
from pathlib import Path

import httpx
import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftctl.command_table import COMMANDS
from raftctl.config.settings import Flags, Settings
from raftctl.output.aiming import LOCAL, aimed
from tests.raftctl.fake_cluster import problem, url

STAGING = Settings(Flags(context="staging"))


@pytest.mark.parametrize("options", ["-c demo", f"-e {url(1)},{url(2)}"])
@pytest.mark.parametrize("output", ["table", "json"])
def test_hints_and_fixes_keep_the_options_that_chose_the_cluster(cluster, raftctl, options, output):
    cluster.answers("/v1/trigger/heartbeat", problem(409, "precondition_failed", hint="raftctl transfer-leader --to 3"))
    assert f"raftctl {options} transfer-leader --to 3" in raftctl(f"heartbeat {options} -o {output}", code=6).err
    cluster.down[3] = httpx.ConnectError("[Errno 111] Connection refused")
    assert f"raftctl {options} replace-node 3" in raftctl(f"doctor {options} -o {output}", code=None).out


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("raftctl drain 2; or: raftctl status", "raftctl -c staging drain 2; or: raftctl -c staging status"),
        ("raftctl -e URL doctor", "raftctl -c staging -e URL doctor"),
        ("raftctl kv get 'my raftctl status'", "raftctl -c staging kv get 'my raftctl status'"),
        ("the node's fix: raftctl elect 2, and it's done", "the node's fix: raftctl -c staging elect 2, and it's done"),
        ("raftctl status -c other", None),
        ("raftctl context use demo", None),
        ("raftctl cannot say", None),
        ("/usr/bin/raftctl status", None),
    ],
)
def test_only_commands_for_a_cluster_get_the_context(text, expected):
    assert aimed(text, STAGING) == (expected or text)


def test_an_endpoint_comes_with_its_credentials():
    settings = Settings(Flags(endpoint=[url(1)], token_file=Path("my token")))
    assert shlex.split(aimed("raftctl status", settings)) == ["raftctl", "-e", url(1), "--token-file", "my token", "status"]


def test_an_invalid_endpoint_is_not_repeated():
    assert aimed("raftctl status", Settings(Flags(endpoint=["http://me:secret@127.0.0.1:9101"]))) == "raftctl status"


def test_keys_stay_as_they_are(cluster, raftctl):
    cluster.keys[b"run raftctl status"] = (b"or raftctl doctor", 7)
    assert "run raftctl status" in raftctl("kv list -c demo").out


@given(st.lists(st.sampled_from(["raftctl ", "status", "-e x ", "cert ", "'", "; ", " ", "\n"])).map("".join))
def test_nothing_but_the_option_is_added_and_only_once(text):
    once = aimed(text, STAGING)
    assert (once.replace("-c staging ", ""), aimed(once, STAGING)) == (text, once)


def test_the_local_commands_exist():
    assert set(LOCAL) <= {*COMMANDS, "help"}
