"""The event in which the operator follows the printed hints about tokens and settings."""

from __future__ import annotations

import re
import shlex
from typing import Any

from tests.rehearsal.cluster import Cluster
from tests.rehearsal.deployment import APPLY
from tests.rehearsal.names import NAME
from tests.rehearsal.programs import require, wait_until


def follow(cluster: Cluster) -> str:
    _change_token(cluster, "raftctl token create read auditor", 200)
    _change_token(cluster, "raftctl token revoke auditor --yes", 401)
    node = min(cluster.hosts)
    host = cluster.hosts[node]

    in_directory = cluster.operator.home / f"{NAME}-{node}/node.toml"
    settings = in_directory.read_text()
    in_directory.write_text(settings.replace("[tls]\n", "[tls]\naccept_expired = true\n"))
    cluster.operator.type(APPLY)
    alarm = _alarm(cluster, node, "expired_accepted")
    in_directory.write_text(settings)
    _clear(cluster, node, alarm)

    host.run("sed", "-i", "1i mistake = 1", "/etc/raft/node.toml")
    alarm = _alarm(cluster, node, "settings_invalid")
    host.run("sed", "-i", "1d", "/etc/raft/node.toml")
    _clear(cluster, node, alarm)

    host.run("sed", "-i", "1i mistake", "/etc/raft/tokens")
    _clear(cluster, node, _alarm(cluster, node, "tokens_not_loaded"))
    return "five hints led through cluster apply"


def _change_token(cluster: Cluster, line: str, status: int) -> None:
    (printed,) = re.findall(r"raftctl cluster apply.*", cluster.operator.type(f"{line} 2>&1"))
    cluster.operator.type(f"{printed} --yes")
    token = (cluster.operator.home / "auditor.token").read_text().strip()
    replies = {cluster.get(node, "/v1/status", Authorization=f"Bearer {token}").status_code for node in cluster.hosts}
    require(replies == {status}, f"after {line}, the nodes answer the token with {replies}")


def _alarm(cluster: Cluster, node: int, code: str) -> Any:
    """Wait for an alarm, and return it as the node reports it. raftctl must show the same hint."""
    wait_until(lambda: code in cluster.alarms(node), f"node {node} has the alarm {code}")
    alarm = next(one for one in cluster.status(node)["alarms"] if one["code"] == code)
    require(alarm["hint"] in cluster.operator.type("raftctl status -o json"), f"raftctl does not show: {alarm['hint']}")
    return alarm


def _clear(cluster: Cluster, node: int, alarm: Any) -> None:
    (command,) = (step["command"] for step in alarm["hint_steps"] if step["command"])
    cluster.operator.type(f"{shlex.join(command)} --yes")
    wait_until(lambda: not cluster.alarms(node), f"the hint has cleared the alarm {alarm['code']}")
