"""The one place that judges the version of a raft_engine node.

raftctl works with nodes from `OLDEST_VERSION` on. `status` and `doctor` name an older node, and `Discovery` refuses it
for all other commands. So all other code may rely on every feature of `OLDEST_VERSION`.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from raft_engine.common.installer.differences import OLDEST_VERSION, is_unsupported
from raftctl.advice import Advice
from raftctl.cluster.models import NodeStatus
from raftctl.errors import CtlError
from raftctl.text import listed, printable

TO_UPGRADE: Final = Advice("stop all nodes, and upgrade them together, as described in docs/upgrade.md#older-releases")


def why_too_old(statuses: Iterable[NodeStatus]) -> str:
    """Return a sentence that names the nodes of unsupported releases, or "" if there are none."""
    versions = {status.node_id: status.version for status in statuses if _is_too_old(status)}
    if not versions:
        return ""
    each = listed([f"node {node} runs {printable(version)}" for node, version in sorted(versions.items())])
    return f"{each}, but this raftctl needs {OLDEST_VERSION} or later on every node"


def refuse_old_nodes(statuses: Iterable[NodeStatus]) -> None:
    """Raise `node_too_old` if a node runs an unsupported release."""
    if why := why_too_old(statuses):
        raise CtlError("node_too_old", why, hint=Advice(TO_UPGRADE, "until then, use the raftctl of the older release"))


def _is_too_old(status: NodeStatus) -> bool:
    """A version that cannot be read counts as supported, because every older release has a plain number."""
    numbers = re.match(r"[0-9]{1,9}\.[0-9]{1,9}\.[0-9]{1,9}", status.version)
    return status.etcd is None and numbers is not None and is_unsupported(numbers[0])
