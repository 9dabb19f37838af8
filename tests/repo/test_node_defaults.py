"""A node behaves the same under `raftctl dev up`, the systemd unit, the image and the chart, except as listed here."""

from __future__ import annotations

import argparse
import json
import re
import shlex
from pathlib import Path
from unittest import mock

import pytest
import yaml

from raft_engine.commands import serve
from raft_engine.common.installer.settings import parse_settings
from raftctl.credentials.machine_folder import Machine, settings_of
from raftctl.local_cluster import Sandbox

DEPLOY = Path(__file__).resolve().parents[2] / "deploy"
OF_THE_SITE = ("cluster", "node_id", "data_dir", "listen.", "advertise.", "bootstrap.", "tls.cert", "tls.key", "tls.ca")
"""The settings that name a node and its files, and say nothing about its behaviour."""
INTENDED = {
    # Nothing restarts a local process, so a node whose engine has failed stays up and reports the cause.
    "exit_on_failure": {"dev": False, "unit": True, "image": True, "chart": True},
    # Clusters collect the logs of pods.
    "log_format": {"dev": "text", "unit": "text", "image": "text", "chart": "json"},
    # The chart states the default, because its Service needs forwarding with an image of 0.9.0 too.
    "kv.forward_writes": {"dev": None, "unit": None, "image": None, "chart": True},
    # These two are for trying the product on one machine. `dev up --tls` adds certificates and tokens.
    "security.tokens": {"dev": None, "unit": True, "image": None, "chart": True},
    # A container listens on all its addresses, and other containers call it by the name of its service.
    "security.insecure_allow_plaintext": {"dev": None, "unit": None, "image": True, "chart": None},
    "security.insecure_allow_anyone": {"dev": None, "unit": None, "image": True, "chart": None},
    "security.allowed_hosts": {"dev": None, "unit": None, "image": ["n1"], "chart": None},
}


def behaviour(words, variables, node_toml):
    """Return the options of `serve` as it reads them, its other variables, and the settings of its file."""
    parser = argparse.ArgumentParser()
    with mock.patch.dict("os.environ", variables, clear=True):
        serve.add_options(parser)
    options = vars(parser.parse_args(words[words.index("serve") + 1 :]))
    del options["config"]
    others = {name: value for name, value in variables.items() if re.match("RAFT_ENGINE_(?!STAY_ON_DAMAGE)", name)}
    settings = {name: value for name, value in parse_settings(node_toml).items() if not name.startswith(OF_THE_SITE)}
    return options | others | settings | ({"security.tokens": True} if "security.tokens" in settings else {})


def of_dev(directory):
    with mock.patch.object(Sandbox, "check_ports"), mock.patch.dict("os.environ", clear=True):
        sandbox = Sandbox.create(directory, 3, 9101)
        with mock.patch("subprocess.Popen", return_value=mock.Mock(pid=0)) as popen:
            sandbox.start(1)
    return behaviour(popen.call_args.args[0], popen.call_args.kwargs["env"], (directory / "n1/node.toml").read_text())


def of_unit():
    text = (DEPLOY / "systemd/raft-engine.service").read_text()
    (command,) = re.findall(r"^ExecStart=(.*)", text, re.MULTILINE)
    variables = dict(re.findall(r"^Environment=(\w+)=(.*)", text, re.MULTILINE))
    return behaviour(shlex.split(command), variables, settings_of("orders", Machine(1, "10.0.0.1", 9101, 7101)))


def of_image():
    """Return the behaviour of the image with the settings of the Compose file."""
    text = (DEPLOY / "container/Dockerfile").read_text()
    (command,) = re.findall(r"^CMD (.*)", text, re.MULTILINE)
    variables = dict(re.findall(r"(\w+)=(\S+)", " ".join(re.findall(r"^ENV .*", text, re.MULTILINE))))
    return behaviour(json.loads(command), variables, (DEPLOY / "container/n1.toml").read_text())


def of_chart():
    """Return the behaviour of the manifest that is generated from the chart."""
    objects = {one["kind"]: one for one in yaml.safe_load_all((DEPLOY / "kubernetes/raft.yaml").read_text())}
    (container,) = objects["StatefulSet"]["spec"]["template"]["spec"]["containers"]
    (command,) = re.findall(r"exec raft-engine .*", container["args"][0])
    variables = {one["name"]: one.get("value") for one in container["env"] if "value" in one}
    node_toml = re.sub(r"@\w+@", "1", objects["ConfigMap"]["data"]["node.toml"])
    return behaviour(shlex.split(command), variables, f"{node_toml}\n{variables['SETTINGS']}")


@pytest.fixture
def nodes(tmp_path):
    return {"dev": of_dev(tmp_path / "dev"), "unit": of_unit(), "image": of_image(), "chart": of_chart()}


def test_every_difference_is_intended(nodes):
    names = {name for node in nodes.values() for name in node}
    values = {name: {where: node.get(name) for where, node in nodes.items()} for name in names}
    assert {name: row for name, row in values.items() if any(one != row["unit"] for one in row.values())} == INTENDED


def test_a_node_stays_reachable_with_damaged_files_or_a_full_disk(nodes):
    assert {(node["stay_on_damage"], node["RAFT_ENGINE_STAY_ON_FULL_DISK"]) for node in nodes.values()} == {(True, "1")}
