"""One exit code for one outcome, in every command: what is so already, an unknown node, a wrong
command line, a closed pipe.
"""

from __future__ import annotations

import errno
import sys

import pytest

from raftctl.command_table import COMMANDS
from tests.raftctl.broken_stream import Broken
from tests.raftctl.declared import LEAVES, is_node, option_name, parameters
from tests.raftctl.fake_cluster import REFUSED, log_id
from tests.raftctl.wrong_values import line_of

pytestmark = pytest.mark.usefixtures("clock")
NAMES_A_NODE = [
    (path, parameter)
    for path in LEAVES
    for parameter in parameters(path)
    if (is_node(parameter) or (path.endswith("rolling-restart") and parameter.name == "only"))
    and not COMMANDS[path].function.startswith(("operate.etcd.", "setup.dev."))  # these are for other clusters
]


@pytest.mark.parametrize(("path", "parameter"), NAMES_A_NODE, ids=[f"{path} {p.name}" for path, p in NAMES_A_NODE])
def test_an_unknown_node_is_13(cluster, raftctl, path, parameter):
    words = [word for other, given in line_of(path).items() if other != parameter.name for word in given]
    ended = raftctl(path, *words, *option_name(parameter), "99", "--yes", "--confirm", "demo", "--timeout", "1s", code=None)
    assert (13, True) == (ended.code, "99" in ended.err), ended.err
    assert [] == cluster.mutations


@pytest.mark.slow
@pytest.mark.parametrize("path", LEAVES)
def test_an_unknown_option_is_2(cluster, raftctl, path):
    assert "--no-such-option" in raftctl(path, "--no-such-option", code=2).err
    assert [] == cluster.requests


ALREADY_SO = [
    "transfer-leader --to 1 --yes",
    "elect --node 1 --yes",
    "drain 3 --undo --yes",
    "member promote 3 --yes",
    "member add 3=127.0.0.1:9203,http://127.0.0.1:9103 --yes",
    "member set-address 3=127.0.0.1:9203,http://127.0.0.1:9103 --yes",
    "allow-next-revert --to 3 --no-allow --yes",
    "purge-log --upto 20 --yes",
    "runtime-config set enable_elect=on --yes",
    "context use demo",
    "context refresh",
    "dev down",
]


@pytest.mark.parametrize("line", ALREADY_SO)
def test_what_is_so_already_is_0(cluster, raftctl, line):
    cluster.nodes[1]["purged"] = log_id(40)
    raftctl(line)


@pytest.mark.slow
@pytest.mark.parametrize("path", LEAVES)
def test_a_reader_that_has_left_is_no_bug(cluster, raftctl, monkeypatch, path):
    if path in {"watch", "kv watch", "top", "dev up"}:
        return
    words = [word for given in line_of(path).values() for word in given]
    line = [path, *words, "--dry-run", "--timeout", "1s"]
    code = raftctl(*line, code=None).code
    monkeypatch.setattr(sys, "stdout", Broken(errno.EPIPE))
    ended = raftctl(*line, code=None)
    assert (code, "Traceback" in ended.err) == (ended.code, False)


@pytest.mark.parametrize("line", ["status", "health", "heartbeat", "explain heartbeat", "snapshot list", "verify digest"])
def test_no_answer_is_4(cluster, raftctl, line):
    cluster.down |= dict.fromkeys((1, 2, 3), REFUSED)
    raftctl(line, code=4)
