"""Commands and options of etcdctl, consul, patronictl and kubectl, and what to type here instead."""

from __future__ import annotations

from typing import Final

from raft_engine.common.settings.service_layout import SERVICE
from raftctl.advice import FILE, HOST, KEY, NAME, NODE, RUN, URL, Advice, Command, OtherCommand, Placeholder, see
from raftctl.command_table import FOR_KEYS

_TYPED: Final = {
    Advice(see("kv get", KEY), "for the nodes", Command("status")): ("get",),
    see("kv put", KEY, Placeholder("VALUE")): ("put", "txn", "kv set"),
    Advice(see("kv delete", KEY), "for a node", Command("member remove", NODE)): ("del", "delete", "remove"),
    see("kv list", Placeholder("PREFIX")): ("kv get --prefix",),
    see("kv list", count=True): ("kv count",),
    Advice(
        "for a key that expires",
        Command("kv put", KEY, Placeholder("VALUE"), ttl="10s"),
        "to hold a key while a program runs",
        Command("lock", help=True),
    ): ("lease", "session", "services", "kv put --lease", "kv put --acquire", "kv put --session"),
    FOR_KEYS["watch"]: ("watch --prefix", "watch -t", "watch --type", "watch -k", "watch -p"),
    see("kv watch", KEY, after=Placeholder("REVISION")): ("watch --rev", "kv watch --rev"),
    Advice(FOR_KEYS["elect"], "to follow its holder", Command("kv watch", KEY)): ("elect --listen", "elect -l", "election"),
    see("cluster new", NAME, HOST): ("cluster create", "cluster init"),
    see("cert renew"): ("cluster renew",),
    Advice(see("status"), "or", Command("health"), "or", Command("verify digest")): ("endpoint", "check"),
    see("status"): ("list", "ls", "topology", "describe", "cluster-info", "alarm list"),
    see("member list"): ("member show", "members", "dsn"),
    see("member set-address", URL): ("member update",),
    see("trigger transfer-leader", to=NODE): ("move-leader", "switchover"),
    Advice(see("trigger transfer-leader", to=NODE), "without a leader", Command("trigger elect", node=NODE)): ("failover",),
    see("rejoin-node", NODE): ("reinit",),
    see("drain", NODE): ("cordon",),
    see("drain", NODE, undo=True): ("uncordon", "undrain"),
    see("rolling-restart"): ("restart", "reload", "rollout"),
    see("runtime-config", help=True): ("pause", "show-config", "edit-config"),
    Advice(see("runs resume", RUN), "for elections", Command("runtime-config", help=True)): ("resume",),
    see("watch"): ("events",),
    Advice(
        "on a node's machine",
        OtherCommand("journalctl", u=SERVICE),
        "for the log files of a local cluster",
        Command("dev status"),
        "for past elections and changes",
        Command("history"),
    ): ("log", "logs"),
    Advice(see("status"), "to change the leader", Command("trigger transfer-leader", to=NODE)): ("leader",),
    Advice(see("member list"), "or", Command("trigger", help=True)): ("operator",),
    see("health", wait=True): ("wait",),
    Advice("on etcd", Command("defragment"), "raft_engine needs no defragmentation"): ("defrag",),
    see("compact", upto=Placeholder("REVISION")): ("compaction",),
    see("alarm clear"): ("alarm disarm",),
    see("token", help=True): ("auth", "user", "role"),
    see("snapshot list"): ("snapshot show",),
    see("backup verify", FILE): ("snapshot status",),
    see("backup restore", FILE): ("snapshot restore",),
    see("context use", NAME): ("config use-context",),
    see("context list"): ("config get-contexts",),
    see("context show"): ("config current-context",),
    see("context add", NAME, endpoint=URL): ("config set-context",),
    see("context remove", NAME): ("config delete-context",),
}
EQUIVALENTS: Final = {typed: ours for ours, theirs in _TYPED.items() for typed in theirs}
"""The raftctl equivalent of each foreign command or option, by the words that the user typed after `raftctl`."""
_SPELLINGS: Final = {"del": "delete", "ls": "list", "endpoints": "endpoint"}


def our_spelling(name: str) -> str:
    """Return the name of a command or an option, given a spelling of another tool that can mean nothing else."""
    return _SPELLINGS.get(name, name)
