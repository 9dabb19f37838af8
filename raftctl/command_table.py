"""The one table of commands, in the order of the help. A new command gets one row here.

Help, the reference, `explain`, what each engine refuses, the options that a recommended command repeats and
the check of advice all read that row. The table imports no command, so `raftctl --help` stays quick.
"""

from __future__ import annotations

import enum
from collections.abc import Mapping
from functools import partial
from typing import Final, NamedTuple

from raftctl.advice import FILE, KEY, NODE, REPORT, Advice, Command, Hint, N, Placeholder, see


class Listed(enum.Enum):
    """How a command appears in the help of its group. All commands work, and are in the reference. Tab
    completion offers the commands that the help lists. `raftctl --help` fits on a screen of 24 lines.
    """

    WITH_SUMMARY = enum.auto()
    BY_NAME = enum.auto()
    ON_ETCD = enum.auto()
    """With its summary, but only if the engine is etcd."""
    NEVER = enum.auto()
    """Another command does the same."""


class Needs(enum.Flag):
    """The rules that would refuse a command. `checks/advice.py` applies them to recommended commands."""

    NOTHING = 0
    LEADER = enum.auto()
    QUORUM = enum.auto()
    """A quorum of the voters is up."""
    SETTLED = enum.auto()
    """No change of members is under way."""
    LOCK = enum.auto()
    """No runbook is running."""
    REJOIN = enum.auto()
    """The rules for rejoining a node hold."""
    DEFRAGMENT = enum.auto()
    """The rules for defragmenting the members of etcd hold."""


class Unsupported(NamedTuple):
    """What happens to an option that the cluster's engine does not have.

    Attributes:
        hint: Why the option does not apply, or what to do instead.
        code: The code of the error. None if the option is harmless, so that a warning is enough.
    """

    hint: Hint
    code: str | None = "usage"


class Works(NamedTuple):
    """Marks a command as working on etcd. The fields say what differs there.

    Attributes:
        text: Replaces the description. Its first line is the summary.
        example: Replaces the example.
        options: Replaces the help of parameters, by their names in Python.
        lacks: The options that only raft_engine has, by their names in Python.
        adds: The options that only etcd has.
        instead_on_raft: What helps on raft_engine, if only etcd has the command.
        metavars: Replaces the words that stand for values.
        reads_quota: The command needs the quota of each member, which may cost a further request.
    """

    text: str = ""
    example: str = ""
    options: Mapping[str, str] = {}
    lacks: Mapping[str, Unsupported] = {}
    adds: Mapping[str, Unsupported] = {}
    instead_on_raft: Hint = ""
    metavars: Mapping[str, str] = {}
    reads_quota: bool = False


class Entry(NamedTuple):
    """A command, or a group of commands.

    Attributes:
        function: `package.module.function` in `raftctl.commands`; empty for a mere group.
        summary: The line in the list of commands. Groups and top-level commands need a summary. For a
            top-level command, the summary repeats the first line of the docstring.
        listed: How the help of its group shows the command.
        default: The subcommand that runs if the next word names no subcommand. If no word follows, it runs only
            if it is the group's only subcommand.
        example: The arguments of the example in the help.
        uses: Further examples. Each key introduces an example, and its value holds the arguments.
        is_local: Whether the command, or every command of the group, works without the options that choose a
            cluster (endpoints and credentials). Advice that recommends the command leaves these options out.
        uses_context: Whether a local command or group still reads the context, so that advice repeats `-c`.
        has_own_nodes: The group works on nodes that it starts itself, so its help ignores the context's engine.
        explains: `raftctl explain` offers the command.
        changes: The command may change the cluster or a file, so its plans and results have `data.changed`.
        runs_program: The last argument is another program's command line, which must follow `--`.
        needs: The rules that would refuse the command.
        etcd: What differs on etcd, or None if the command is refused there. A row that also has `instead` is
            refused itself, and its `etcd` only describes its group.
        instead: What helps on etcd in place of the command, or of the refused commands of the group.
    """

    function: str = ""
    summary: str = ""
    listed: Listed = Listed.WITH_SUMMARY
    default: str = ""
    example: str = ""
    uses: Mapping[str, str] = {}
    is_local: bool = False
    uses_context: bool = False
    has_own_nodes: bool = False
    explains: bool = False
    changes: bool = False
    runs_program: bool = False
    needs: Needs = Needs.NOTHING
    etcd: Works | None = None
    instead: Hint = ""


_changing: Final = partial(Entry, changes=True)
_NODE: Final = "Name, number or id of the member."
_DRIVER: Final = "How to stop and start a member: ssh, kubeadm, command, local or manual. Default: from the context."
_MEMBER: Final = {"URL": "NAME=PEER-URL", "HOST...": "NAME=PEER-URL"}
_RETIRED: Final = Works(
    options={
        "node": "Only this member; default: all.",
        "driver": "How to reach the machines: ssh, kubeadm, command, local or manual. Default: from the context.",
    },
    adds={"driver": Unsupported("the nodes manage their retired data themselves; leave out --driver")},
)
_COMPACT: Final = Advice(
    "etcd purges its log itself; see its option --snapshot-count",
    "for old revisions",
    Command("compact", upto=Placeholder("REVISION")),
)
_OF_SNAPSHOTS: Final = Advice(
    "to check a snapshot", Command("backup verify", FILE), "to restore it", Command("backup restore", FILE)
)

# fmt: off
_MAIN: Final = {
    "trigger": Entry(
        summary="Trigger an election, a snapshot or a leader transfer.",
        etcd=Works("Transfer leadership, or check the leader's quorum."),
    ),
    "purge-log": _changing(
        "operate.trigger.purge_log", "Delete log entries that a snapshot covers.", example="--upto 1200 --all --yes", explains=True,
        instead=_COMPACT,
    ),
    "rejoin-node": _changing(
        "operate.rejoin.rejoin_node", "Wipe a node's data and rebuild it from the other nodes.", example="3 --dry-run",
        uses={"In a script": "3 --yes --confirm CLUSTER -o json"}, explains=True, needs=Needs.REJOIN | Needs.LOCK,
        etcd=Works(
            "Rebuild a member that is dead, corrupt or lost its data.\n\nIts old id is removed, its directory emptied, "
            "and it is added again. At the end the data of all members is compared.",
            "cp3 --dry-run",
            options={
                "node": _NODE, "driver": _DRIVER,
                "backup": "File for the snapshot taken first; default: next to the journal.",
            },
            lacks={"blank": Unsupported("a member of etcd is always wiped; if you want that, leave out --blank")},
            adds={"backup": Unsupported(Advice("to save a backup", Command("backup save", FILE)))},
        ),
    ),
    "elect": _changing(
        "operate.trigger.elect", "Make a node start an election.", Listed.NEVER, example="--node 2", explains=True,
        uses={"In a script": "--node 2 --yes --confirm CLUSTER"},
        etcd=Works(
            "Replace the leader, by a transfer of leadership.\n\netcd has no call that starts an election, so the cluster "
            "must have a leader.",
            "--node cp2",
            options={
                "node": "Name, number or id of the new leader; default: the follower that lags least.",
                "force": "Confirm with a yes alone, without the cluster's name.",
            },
            lacks={"pre_vote": Unsupported("etcd has no call that starts an election; leave out the option for a transfer", "not_supported")},
        ),
    ),
    "heartbeat": _changing(
        "operate.trigger.heartbeat", "Make the leader send a heartbeat to every member.", Listed.NEVER, explains=True,
        etcd=Works("Check that the leader still has a quorum, by a linearizable read."),
    ),
    "snapshot": _changing(
        "operate.trigger.snapshot", "Take a snapshot of everything applied so far.", Listed.NEVER, example="--all", explains=True,
        etcd=Works("Save a snapshot to a file."),
        instead=Advice("etcd takes its snapshots itself", "to save one to a file", Command("snapshot save", FILE)),
    ),
    "snapshot list": Entry("observe.snapshots.list_snapshots"),
    "snapshot save": _changing(
        "operate.etcd.save_snapshot", listed=Listed.ON_ETCD, example="/backups/cp.db",
        etcd=Works(
            "Save a snapshot to a file and verify it.\n\nIt needs no quorum. To restore a cluster from it: raftctl "
            "backup restore FILE",
            options={"node": "Member that takes the snapshot; default: the follower that lags least."},
            instead_on_raft=Command("backup save", FILE),
        ),
    ),
    "transfer-leader": _changing(
        "operate.trigger.transfer_leader", "Transfer leadership to another voter.", Listed.NEVER, example="--to 2 --yes",
        uses={"From cron": "--preferred --yes"}, explains=True, needs=Needs.LEADER,
        etcd=Works(
            "Transfer leadership to another voter.", "--to cp2 --yes",
            lacks={"preferred": Unsupported("members of etcd have no priority; name the new leader with --to", "not_supported")},
            options={"to": "Name, number or id of the new leader; default: the voter that lags least."},
        ),
    ),
    "allow-next-revert": _changing(
        "operate.trigger.allow_next_revert", "Let a node that lost data rejoin, once.", Listed.NEVER,
        example="--to 3 --ttl 10m --yes --confirm demo", explains=True, needs=Needs.LEADER,
        instead=Advice("to rebuild a member that lost its data", Command("rejoin-node", NODE)),
    ),
}
_OBSERVE: Final = {
    "status": Entry(
        "observe.status.status", "Show every node, its log position and its problems.", example="-o wide",
        etcd=Works(reads_quota=True),
    ),
    "nodes": Entry(
        "observe.status.nodes", "List the nodes and their addresses.", Listed.NEVER, example="-o name",
        etcd=Works("List the members with their addresses; with -o wide also their ids.", "-o wide"),
    ),
    "health": Entry("observe.status.health", "Check the health of the cluster.", Listed.BY_NAME, example="--wait --timeout 2m", etcd=Works()),
    "doctor": Entry("observe.doctor.doctor", "Find problems, and print the command that fixes each.", etcd=Works(reads_quota=True)),
    "top": Entry(
        "observe.top.top", "Show write rate, lag, load by credential and events, live.", Listed.BY_NAME, example="--interval 500ms --count 3",
        etcd=Works(),
    ),
    "watch": Entry(
        "observe.watch.watch", "Show events as they happen.", Listed.BY_NAME, example="--kind leader --for 10s",
        etcd=Works(
            "Show changes of leader and term, and alarms, as they happen.\n\nEvery member is asked once a second.",
            options={"node": "Only this member; default: all.", "kind": "Kind of event to show: leader, term or alarm; repeatable."},
        ),
    ),
    "history": Entry(
        "observe.history.history", "List elections, membership changes and operators' actions.", Listed.BY_NAME,
        example="--since 7d --kind election",
        etcd=Works(
            "List the commands of raftctl that have changed the cluster.\n\nIt needs no quorum. Elections and the "
            "changes of other tools are only in the logs of the members.",
            "--since 7d", options={"kind": "Kind of event to show; etcd has only the kind action."},
        ),
    ),
    "support-bundle": _changing(
        "observe.support_bundle.support_bundle", "Collect status, doctor, history, settings and metrics in an archive.",
        Listed.BY_NAME, example="orders.tar.gz", etcd=Works(),
    ),
    "verify": Entry(summary="Check that all nodes hold the same data.", listed=Listed.BY_NAME, default="digest"),
    "verify digest": Entry(
        "observe.verify.digest",
        etcd=Works(
            "Check that all members hold the same data.\n\nCompares etcd's own hash at one revision; every member reads "
            "its whole store. The exit code is 0 if the data is equal, 14 if not, and 10 if a member did not answer.",
            options={"at": "Revision; default: the present one."},
        ),
    ),
    "explain": Entry(
        summary="Show what an action would do, without doing it.", listed=Listed.BY_NAME, example="purge-log --upto 1200",
    ),
}
_OPERATE: Final = {
    "member": Entry(
        summary="List, add, move, promote, demote or remove members.", etcd=Works("List, add, move, promote or remove members."),
    ),
    "member list": Entry("observe.status.nodes", etcd=Works("List the members with their addresses; with -o wide also their ids.")),
    "member add": _changing(
        "operate.member.add", example="10.0.0.4 10.0.0.5 --voter", explains=True, needs=Needs.LEADER | Needs.SETTLED,
        etcd=Works(
            "Add a member as a learner.\n\nThen start it with the printed options, and run: raftctl member "
            "promote NODE",
            "cp4=https://10.0.0.4:2380", options={"member": "Name and peer URL of the new member."},
            lacks={"voter": Unsupported(Advice("add the member and start it, then", Command("member promote", NODE)))},
            metavars=_MEMBER,
        ),
    ),
    "member set-address": _changing(
        "operate.member.set_address", example="https://10.0.1.2:9101", needs=Needs.LEADER | Needs.SETTLED,
        etcd=Works(
            "Change the peer URL of a voter.\n\nThen restart the member with that URL in its options.",
            "cp2=https://10.0.1.2:2380", options={"member": "Name, number or id of the voter, and its new peer URL."},
            metavars=_MEMBER,
        ),
    ),
    "member promote": _changing(
        "operate.member.promote", example="4 --yes", explains=True, needs=Needs.LEADER | Needs.SETTLED | Needs.QUORUM,
        etcd=Works("Turn a learner that has caught up into a voter.", "cp4 --yes", options={"node": _NODE}),
    ),
    "member demote": _changing(
        "operate.member.demote", example="4 --yes", explains=True, needs=Needs.LEADER | Needs.SETTLED | Needs.QUORUM,
        instead=Advice(Command("member remove", NODE), "then", Command("member add", Placeholder("NAME=PEER-URL"))),
    ),
    "member remove": _changing(
        "operate.member.remove", example="4 5 --dry-run", explains=True, needs=Needs.LEADER | Needs.SETTLED | Needs.QUORUM,
        etcd=Works(
            "Remove a member.\n\nIts data cannot be used again. To rebuild it instead: raftctl rejoin-node NODE",
            "cp4 --dry-run", options={"node": _NODE},
        ),
    ),
    "member start": _changing("operate.maintenance.start_engine", example="3 --yes", instead="start the process of the member"),
    "replace-node": _changing(
        "operate.maintenance.replace_node", "Replace a voter, dead or alive, with a new node.", Listed.BY_NAME,
        example="3 --with https://10.0.0.4:9101 --dry-run", explains=True, needs=Needs.LOCK,
        etcd=Works(
            "Replace a member, dead or alive, with a new one.\n\nYou are asked to start the new one, with the options "
            "that are printed.",
            "cp3 --with cp4=https://10.0.0.4:2380 --dry-run",
            options={"old": _NODE, "new": "Name and peer URL of the new member."}, metavars=_MEMBER,
        ),
    ),
    "rolling-restart": _changing(
        "operate.maintenance.rolling_restart", "Restart all nodes one at a time, the leader last.", example="--dry-run",
        explains=True, needs=Needs.LOCK,
        etcd=Works(
            "Restart all members one at a time, the leader last.\n\nA member is restarted only after the previous one is "
            "back.",
            "--dry-run", options={"only": "Only this member; repeatable.", "driver": _DRIVER},
        ),
    ),
    "drain": _changing(
        "operate.maintenance.drain", "Move leadership off a node, and keep it from campaigning.", Listed.BY_NAME, example="3 --dry-run",
        explains=True, needs=Needs.LEADER | Needs.LOCK,
        etcd=Works(
            "Move leadership off a member.\n\netcd may elect it again, so stop it soon.", "cp3 --yes",
            options={"node": _NODE},
            lacks={"undo": Unsupported("etcd cannot keep a member from becoming leader, so there is nothing to undo")},
        ),
    ),
    "kv": Entry(
        summary="Read and write the bundled key-value store.", instead="etcdctl get, put and del, also with --prefix",
    ),
    "kv get": Entry("keys.kv.get", example="greeting"),
    "kv put": _changing("keys.kv.put", example="greeting hello", instead="etcdctl put; for a ttl, etcdctl lease grant and put --lease"),
    "kv delete": _changing("keys.kv_bulk.delete", example="greeting"),
    "kv list": Entry("keys.kv.list_keys", example="config/"),
    "kv usage": Entry("keys.kv.show_usage", example="config/", instead=Advice("for the size of each prefix", Command("doctor"))),
    "kv watch": Entry("keys.kv_watch.watch", example="--prefix config/ --for 10s", instead="etcdctl watch, also with --prefix"),
    "kv export": _changing("keys.kv_bulk.export", example="config/ --to config.jsonl"),
    "kv import": _changing("keys.kv_bulk.import_keys", example="config.jsonl --dry-run"),
    "lock": _changing(
        "keys.lock.lock", "Run a command on one machine at a time.", example="jobs/report -- date",
        uses={"To give up if the lock is held": "jobs/report --timeout 0 -- date"}, runs_program=True,
        instead="etcdctl lock NAME COMMAND",
    ),
    "backup": Entry(
        summary="Save, verify, read and restore backups.", etcd=Works("Save, verify and restore snapshots."),
        instead=_OF_SNAPSHOTS,
    ),
    "backup save": _changing(
        "backups.backup.save", example="/backup/orders/ --keep 7 --keep-within 14d",
        etcd=Works(
            "Save a snapshot, verify it, and record it in the cluster.\n\nIt holds every acknowledged write. Exit codes: "
            "10 saved but not recorded, 11 no quorum. Without a quorum, use snapshot save.",
            "/backups/ --keep 7",
            options={"node": "Member that takes the snapshot; default: the follower that lags least."},
            lacks={
                "stale": Unsupported(Advice("to save data without a quorum", Command("snapshot save", FILE)), None),
                "skip_damaged": Unsupported("all keys are saved", None),
            },
        ),
    ),
    "backup verify": Entry(
        "backups.backup.verify", example="orders-20261218T140007Z-18204.raftbackup",
        etcd=Works(
            "Check the hash of a snapshot, and count its keys.\n\nIt needs no cluster. Exit codes: 0 intact, 14 damaged.",
            "/backups/cp.db",
            lacks={"record": Unsupported(Advice("to save and record a snapshot", Command("backup save", FILE)), "not_supported")},
        ),
    ),
    "backup list": Entry("backups.backup.list_keys", example="orders-20261218T140007Z-18204.raftbackup config/", is_local=True),
    "backup get": Entry("backups.backup.get", example="orders-20261218T140007Z-18204.raftbackup greeting", is_local=True),
    "backup status": Entry("backups.backup.status", example="--max-age 26h", etcd=Works()),
    "backup restore-keys": _changing("backups.backup_restore_keys.restore_keys", example="orders.raftbackup --prefix config/"),
    "backup restore": _changing(
        "backups.backup_restore.restore", example="orders.raftbackup --member https://10.0.0.1:9101",
        etcd=Works(
            "Restore all members from one snapshot, or from the survivor of a lost quorum.\n\nIt needs etcdutl on this "
            "machine. The revision is bumped and marked as compacted, so that no client trusts its cache. Old data is "
            "kept. For machines that no driver reaches, it prints the commands and waits.",
            "/backups/cp.db --dry-run",
            options={
                "file": "A snapshot file, or a copy of a member's database.",
                "member": "Name of a member to restore; repeatable. If its address has changed, write NAME=PEER-URL,CLIENT-URL.",
                "from_survivor": "If the quorum is lost, restore from the reachable member with the newest data.", "driver": _DRIVER,
                "etcdutl": "Path of etcdutl; default: the one on PATH.",
                "bump_revision": "Number to add to the highest known revision; default: 1000000000.",
            },
            metavars={"URL": "NAME"},
            adds=dict.fromkeys(
                ("from_survivor", "driver", "etcdutl", "bump_revision"),
                Unsupported(Advice("if the cluster has lost its quorum", Command("recover plan", REPORT))),
            ),
        ),
    ),
    "recover": Entry(summary="Recover a cluster that lost its majority.", listed=Listed.BY_NAME),
    "recover plan": _changing("backups.recover.plan", example="n1.json --lost 2=fire --lost 3=fire --to plan.json"),
    "recover finish": _changing("backups.recover.finish", example="plan.json --add https://10.0.0.2:9101"),
    "runs": Entry(summary="Resume or roll back an interrupted operation.", listed=Listed.BY_NAME),
    "runs list": Entry("operate.runs.list_runs", is_local=True, etcd=Works()),
    "runs show": Entry("operate.runs.show", example="20261124T141030Z-rejoin-node-3-1d2d", is_local=True, etcd=Works()),
    "runs resume": _changing("operate.runs.resume", example="20261124T141030Z-rejoin-node-3-1d2d", etcd=Works()),
    "runs abort": _changing("operate.runs.abort", example="20261124T141030Z-rejoin-node-3-1d2d", etcd=Works()),
    "runs export": _changing(
        "operate.runs.export", example="20261124T141030Z-rejoin-node-3-1d2d --to run.jsonl", is_local=True, etcd=Works(),
    ),
    "runbook": Entry(summary="List, check and run runbooks written as TOML files.", listed=Listed.BY_NAME),
    "runbook list": Entry("operate.runbooks.list_runbooks", is_local=True),
    "runbook show": Entry("operate.runbooks.show", example="examples/runbooks/patch-night.toml", is_local=True),
    "runbook validate": Entry("operate.runbooks.validate", example="examples/runbooks/patch-night.toml", is_local=True),
    "runbook run": _changing("operate.runbooks.run", example="examples/runbooks/patch-night.toml --dry-run"),
    "retired": Entry(
        summary="List or delete the old data that wipes have left on the nodes.", listed=Listed.BY_NAME,
    ),
    "retired list": Entry("operate.retired.list_retired", etcd=_RETIRED),
    "retired remove": _changing(
        "operate.retired.remove", example="--node 3 --dry-run",
        etcd=_RETIRED._replace(
            text="Delete retired data.\n\nraftctl refuses while a run is unfinished, a voter is down, or the voters' data "
            "differs. What a restore has replaced needs its name and --override not-needed. The exit code is 10 if a "
            "member was skipped.",
        ),
    ),
    "runtime-config": Entry(
        summary="Switch elections, heartbeats or pre-vote on and off.", listed=Listed.BY_NAME,
        instead=Advice("etcd has no such switches", "to move leadership away", Command("trigger transfer-leader", to=N)),
    ),
    "runtime-config get": Entry("setup.cluster_setup.runtime_config_get"),
    "runtime-config set": _changing("setup.cluster_setup.runtime_config_set", example="enable_elect=off --node 2 --yes"),
    "compact": _changing(
        "operate.etcd.compact", "Delete the history of etcd's keys before a revision.", Listed.ON_ETCD,
        example="--upto 120000 --yes",
        etcd=Works(
            "Delete the history of keys before a revision.", options={"upto": "Oldest revision to keep."},
            instead_on_raft=Advice("to delete log entries that a snapshot covers", Command("purge-log", upto=N)),
        ),
    ),
    "defragment": _changing(
        "operate.etcd.defragment", "Shrink etcd's database files member by member.", Listed.ON_ETCD, example="--yes",
        needs=Needs.DEFRAGMENT,
        etcd=Works(
            "Shrink the database files member by member.\n\nThe leader is last. A member serves no requests while it is "
            "defragmented.",
            options={"node": "Only this member; default: all."}, instead_on_raft="raft_engine needs no defragmentation",
        ),
    ),
    "alarm": Entry(
        summary="Clear the alarms of etcd.", listed=Listed.ON_ETCD,
        etcd=Works("Clear alarms, so that writes are accepted again."),
    ),
    "alarm clear": _changing(
        "operate.etcd.clear_alarms", example="--yes", needs=Needs.LEADER,
        etcd=Works(
            "Clear alarms, and check that writes are accepted again.\n\nIf the database was full, run compact and "
            "defragment first.",
            reads_quota=True,
            instead_on_raft=Advice("an alarm of raft_engine clears by itself when its cause is fixed", see("doctor")),
        ),
    ),
}
_SET_UP: Final = {
    "dev": Entry(summary="Run a local cluster to experiment with.", is_local=True, has_own_nodes=True),
    "dev up": _changing("setup.dev.up"),
    "dev status": Entry("setup.dev.status"),
    "dev stop": _changing("setup.dev.stop", example="3"),
    "dev start": _changing("setup.dev.start", example="3"),
    "dev down": _changing("setup.dev.down", example="--purge"),
    "cluster": Entry(summary="Describe and deploy the machines of a secure cluster.", uses_context=True),
    "cluster new": _changing("setup.cluster_new.new", example="orders 10.0.0.1 10.0.0.2 10.0.0.3", is_local=True),
    "cluster apply": _changing(
        "setup.cluster_apply.apply", example="--package wheels", instead="deploy etcd with kubeadm, or with your system's packages",
    ),
    "init": _changing(
        "setup.cluster_setup.init", "Form a new cluster from its initial members.", Listed.BY_NAME,
        instead="start the members with --initial-cluster and --initial-cluster-state new",
    ),
    "finish-upgrade": _changing(
        "operate.upgrade.finish_upgrade", "Take the last step of an upgrade, which closes the way back.", Listed.BY_NAME,
        example="--dry-run", needs=Needs.LEADER | Needs.SETTLED,
        instead="etcd raises its cluster version by itself once every member is upgraded",
    ),
    "context": Entry(summary="Choose the cluster that raftctl works on.", is_local=True),
    "context list": Entry("access.context.list_contexts", etcd=Works()),
    "context show": Entry("access.context.show", etcd=Works(), uses_context=True),
    "context use": _changing("access.context.use", example="demo", etcd=Works()),
    "context add": _changing(
        "access.context.add", example="demo -e 10.0.0.1,10.0.0.2 --cacert ca.crt --cert client-bob.crt",
        etcd=Works(
            "Add a context for the client URLs given with --endpoint.\n\nThe context keeps --engine etcd, --cacert, --cert, "
            "--key, --user and --password-file, but never a password. What you leave out is taken from etcdctl's "
            "variables, such as ETCDCTL_ENDPOINTS.",
            "cp --engine etcd -e https://10.0.0.1:2379 --cacert ca.crt --cert client.crt",
            options={"driver": "Driver of all members, or of the member with this number: ssh, local or manual; repeatable."},
        ),
    ),
    "context refresh": _changing(
        "access.context_refresh.refresh", example="--dry-run", uses_context=True,
        etcd=Works("Set the endpoints of a context to the current members of its cluster."),
    ),
    "context export": _changing("access.context_sharing.export", example="--cert certs/client-alice.crt", etcd=Works(), uses_context=True),
    "context import": _changing("access.context_sharing.import_context", example="alice-orders.toml", etcd=Works()),
    "context remove": _changing("access.context.remove", example="demo", etcd=Works()),
    "cert": Entry(summary="Create, renew and show the certificates of a cluster.", listed=Listed.BY_NAME, uses_context=True),
    "cert ca": _changing("access.cert.ca", example="--domain orders", is_local=True),
    "cert node": _changing("access.cert.node", example="1=10.0.0.1 2=10.0.0.2 3=10.0.0.3", is_local=True),
    "cert client": _changing("access.cert.client", example="alice --role admin", is_local=True),
    "cert renew": _changing("access.cert.renew", example="node-2 alice", is_local=True),
    "cert show": Entry("access.cert.show", example="https://10.0.0.1:9101"),
    "token": Entry(summary="Create, list and revoke tokens.", listed=Listed.BY_NAME, default="create", uses_context=True),
    "token create": _changing("access.token.create", example="write shop", is_local=True),
    "token list": Entry("access.token.list_tokens"),
    "token revoke": _changing("access.token.revoke", example="shop", is_local=True),
    "config": Entry(summary="Show the configuration file.", listed=Listed.NEVER, is_local=True),
    "config path": Entry("access.context.show_path", etcd=Works()),
    "config view": Entry("access.context.view", etcd=Works()),
    "completion": Entry(
        "completion.completion", "Print the completion script of a shell.", Listed.BY_NAME, example="bash", is_local=True,
        etcd=Works(),
    ),
    "version": Entry(
        "version.version", "Print the version of raftctl.", Listed.BY_NAME, example="-o json", is_local=True, etcd=Works(),
    ),
    "help": Entry(
        summary="Show help for a command or a topic.", listed=Listed.BY_NAME, is_local=True, etcd=Works(),
    ),
}
# fmt: on

_TRIGGERS: Final = ("elect", "heartbeat", "snapshot", "purge-log", "transfer-leader", "allow-next-revert")
_ROWS: Final = _MAIN | _OBSERVE | _OPERATE | _SET_UP
_TRIGGER_ALIASES: Final = {f"trigger {path}": _ROWS[path] for path in _TRIGGERS}
_EXPLAIN_ALIASES: Final = {f"explain {path}": row for path, row in _ROWS.items() if row.explains}
_ALIAS_ROWS: Final = {
    path: row._replace(summary="", listed=Listed.WITH_SUMMARY) for path, row in (_TRIGGER_ALIASES | _EXPLAIN_ALIASES).items()
}

PANELS: Final = {"Main": _MAIN, "Observe": _OBSERVE, "Operate": _OPERATE, "Set-up": _SET_UP}
"""The headings of `raftctl --help`, and the commands under each."""
COMMANDS: Final = {
    **_ROWS,
    **_ALIAS_ROWS,
    "explain member": Entry(summary="Membership changes."),
}
"""Every command and group, by the words that follow `raftctl`."""
PREFERRED: Final = {
    **{path: f"trigger {path}" for path in _TRIGGERS if path != "purge-log"},
    "trigger purge-log": "purge-log",
}
"""Maps the other spelling of each trigger to the one that hints, help and guides use. Both spellings work."""
FOR_KEYS: Final = {
    "watch": Advice(
        "to follow a key", Command("kv watch", KEY), "or many keys", Command("kv watch", prefix=Placeholder("PREFIX"))
    ),
    "elect": Advice("to run a program on one machine at a time", Command("lock", help=True)),
}
"""These commands take a node, but have the names of other tools' commands that take a key. The advice is for those."""


def subcommands(path: str) -> list[str]:
    """Return the paths of the commands in a group. An empty path gives the top-level commands."""
    return [one for one in COMMANDS if one.rpartition(" ")[0] == path]


def panel_of(path: str) -> str | None:
    """Return the heading of a top-level command."""
    return next((title for title, panel in PANELS.items() if path in panel and " " not in path), None)


def example_of(path: str, *, on_etcd: bool = False) -> str:
    """Return the command line that the help shows as an example. The text is empty for a group without an example."""
    row = COMMANDS.get(path, Entry())
    arguments = row.example
    if on_etcd and row.etcd is not None:
        arguments = row.etcd.example or row.example
    if not arguments and not row.function:
        return ""
    return f"raftctl {PREFERRED.get(path, path)} {arguments}".rstrip()


def reaches_cluster(path: str) -> bool:
    """Return whether the options that choose a cluster matter to a command."""
    return path in COMMANDS and not (COMMANDS[path].is_local or _group_of(path).is_local)


def works_on_directory(path: str) -> bool:
    """Return whether a command finds its cluster through the cluster's directory."""
    return path.partition(" ")[0] in {"cluster", "cert", "token"}


def repeated_options(path: str, typed: Mapping[str, object]) -> Mapping[str, object]:
    """Return the options that advice must repeat when it recommends the command at `path`.

    `typed` holds the options with which the operator chose the cluster.
    """
    if reaches_cluster(path):
        return typed
    uses_context = path in COMMANDS and (COMMANDS[path].uses_context or _group_of(path).uses_context)
    return {"c": typed.get("c")} if uses_context else {}


def works_on_etcd(path: str) -> bool:
    """Return whether a command, or any command of a group, works on etcd."""
    row = COMMANDS.get(path, Entry())
    works_itself = row.etcd is not None and not row.instead  # `snapshot` is refused, although `snapshot save` works
    return works_itself or any(map(works_on_etcd, subcommands(path)))


def has_own_nodes(path: str) -> bool:
    """Return whether a command belongs to a group that starts its own nodes."""
    return COMMANDS.get(path.partition(" ")[0], Entry()).has_own_nodes


def unsupported_options(path: str, *, on_etcd: bool) -> Mapping[str, Unsupported]:
    """Return the options of a command that an engine does not have, by their names in Python."""
    differences = COMMANDS.get(path, Entry()).etcd or Works()
    return differences.lacks if on_etcd else differences.adds


def instead_on_etcd(path: str) -> Hint:
    """Return what helps in place of a command that does not work on etcd."""
    listing = Advice("to list what works on etcd", Command("", engine="etcd", help=True))
    return COMMANDS[path].instead or _group_of(path).instead or listing


def _group_of(path: str) -> Entry:
    return COMMANDS[path.partition(" ")[0]]
