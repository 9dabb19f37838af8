"""Commands and options of etcdctl, patronictl and kubectl, and what to type here instead."""

from __future__ import annotations

from typing import Final

_TYPED: Final = {
    "raftctl kv get KEY, or for the nodes: raftctl status": ("get",),
    "raftctl kv put": ("put", "txn"),
    "raftctl kv delete, or for a node: raftctl member remove NODE": ("del", "delete", "remove"),
    "raftctl kv list PREFIX": ("kv get --prefix",),
    "raftctl kv list --count": ("kv count",),
    "raftctl cluster new NAME HOST": ("cluster create", "cluster init"),
    "raftctl cert renew": ("cluster renew",),
    "raftctl status, raftctl health, raftctl verify digest": ("endpoint", "check"),
    "raftctl status": ("list", "topology", "describe", "cluster-info", "alarm list"),
    "raftctl member list": ("member show", "members", "dsn"),
    "raftctl member set-address": ("member update",),
    "raftctl transfer-leader NODE": ("move-leader", "switchover"),
    "raftctl transfer-leader NODE, or without a leader: raftctl trigger elect": ("failover",),
    "raftctl rejoin-node NODE": ("reinit",),
    "raftctl drain NODE": ("cordon",),
    "raftctl drain NODE --undo": ("uncordon", "undrain"),
    "raftctl rolling-restart": ("restart", "reload", "rollout"),
    "raftctl runtime-config --help": ("pause", "show-config", "edit-config"),
    "raftctl runs resume RUN, or for elections: raftctl runtime-config --help": ("resume",),
    "raftctl watch": ("events", "logs"),
    "raftctl health --wait": ("wait",),
    "raftctl defragment": ("defrag",),
    "raftctl compact": ("compaction",),
    "raftctl alarm clear": ("alarm disarm",),
    "raftctl token --help": ("auth", "user", "role"),
    "raftctl snapshot list": ("snapshot show",),
    "raftctl backup verify FILE": ("snapshot status",),
    "raftctl backup restore FILE": ("snapshot restore",),
    "raftctl context use NAME": ("config use-context",),
    "raftctl context list": ("config get-contexts",),
    "raftctl context show": ("config current-context",),
    "raftctl context add NAME": ("config set-context",),
    "raftctl context remove NAME": ("config delete-context",),
    "raftctl --endpoint URL": ("--endpoints",),
}
EQUIVALENTS: Final = {typed: ours for ours, theirs in _TYPED.items() for typed in theirs}
"""By the words that follow `raftctl`."""
