"""Which commands work on etcd, and what helps instead of those that do not."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from raftctl.errors import CtlError

SUPPORTED: Final = frozenset(
    {
        *("status.status", "status.nodes", "status.health", "top.top", "watch.watch", "doctor.doctor", "verify.digest"),
        *("trigger.transfer_leader", "trigger.heartbeat", "explain.transfer_leader", "explain.heartbeat"),
        *("member.add", "member.promote", "member.remove", "explain.add", "explain.promote", "explain.remove"),
        *("etcd.compact", "etcd.defragment", "etcd.clear_alarms", "etcd.save_snapshot", "backup.save", "backup.status"),
        *("backup.verify", "backup_restore.restore"),
        "support_bundle.support_bundle",
        *("rejoin.rejoin_node", "explain.rejoin_node", "runs.resume", "runs.abort"),
        *(
            "maintenance.drain",
            "explain.drain",
            "maintenance.rolling_restart",
            "explain.rolling_restart",
            "maintenance.replace_node",
            "explain.replace_node",
            "context_refresh.refresh",
        ),
    }
)
"""Module and function of each command."""
_SWITCHES: Final = "etcd has no such switches; to move leadership away: raftctl transfer-leader --to N"
_SNAPSHOTS: Final = "etcd makes its snapshots itself; to save one to a file: raftctl snapshot save FILE"
_INSTEAD: Final[Mapping[str, str]] = {
    "elect": "name the next leader: raftctl transfer-leader --to N",
    "allow_next_revert": "a member that lost its data must be removed and added again, never started under its old id",
    "demote": "raftctl member remove N, then raftctl member add NAME=PEER-URL",
    "set_address": "etcdctl member update ID --peer-urls=URL",
    "snapshot": _SNAPSHOTS,
    "list_snapshots": _SNAPSHOTS,
    "purge_log": "etcd purges its log itself, see its option --snapshot-count; old revisions: raftctl compact --upto REVISION",
    "init": "members form a cluster by their options: --initial-cluster, --initial-cluster-state new",
    "runtime_config_get": _SWITCHES,
    "runtime_config_set": _SWITCHES,
}
_BY_MODULE: Final[Mapping[str, str]] = {
    "history": "etcd keeps its history in the logs of its members; from now on: raftctl watch",
    "retired": "remove retired-TIME in the member's data directory once it is healthy; see docs/etcd.md",
    "kv_bulk": "etcdctl get, put and del, with --prefix",
    "kv": "etcdctl get, put and del",
    "backup": "raftctl backup verify FILE checks a snapshot; to restore it: raftctl backup restore FILE",
}


def check_supported(command: str) -> None:
    """Raises: CtlError: `not_supported`, with what helps instead."""
    if not command or command in SUPPORTED:
        return
    module, _, function = command.replace("_bulk.", ".").partition(".")
    name = f"{module} {function.partition('_')[0]}" if module in {"kv", "retired"} else function.replace("_", "-")
    raise CtlError("not_supported", f"{name} does not work on etcd", hint=instead_of(command))


def instead_of(command: str) -> str:
    """Return what helps instead of a command that does not work on etcd."""
    module, _, function = command.partition(".")
    return _BY_MODULE.get(module) or _INSTEAD.get(function, "raftctl --engine etcd help lists what works on etcd")
