"""Faults that raftctl has had, each as a small change of its source: what the operator simulator
must find.

    python -m tests.operator.known_faults [NAME…]      hunt them, and print the seed or cell that finds each

A change must fit exactly once.
"""

# ruff: noqa: T201 (this is a command, and printing is what it does)
from __future__ import annotations

import re
import subprocess
import sys
from dataclasses import dataclass

from tests.simulation.known_bugs import Edit, Mutant
from tests.simulation.mutants import ROOT, put_in

SEEDS_MAX = 40


@dataclass(frozen=True)
class Fault(Mutant):
    """`by`: the commands and events that the simulator draws to find it, or a cell of the table as "STATE: COMMAND".

    `rule`: the one of the ten that it breaks.
    """

    rule: int

    @property
    def is_in_table(self):
        return ": " in self.by


def fault(name, rule, focus, breaks, *changes):
    """Return a fault. Each change is a module of raft_engine or below raftctl, its old text, and the new one."""
    edits = [
        Edit(module if module.startswith("raft_engine.") else f"raftctl.{module}", *texts) for module, *texts in changes
    ]
    return Fault(name, breaks, tuple(edits), focus, rule)


_NO_NODE_NAMED = (
    "client.addressing",
    '    named = {**(headers or {}), "x-raft-node": str(node)}\n    for _ in range(TRIES_MAX):\n',
    "    return http.send(method, url, body=body, headers=headers, wait_s=wait_s, within_s=within_s)\n    for _ in ():\n",
)
_NO_STALL = ("cluster.observation", "if node_id not in leader.stalled_members and", "if True or")
_NO_FRESH_ENTRY = ("runbook.framework", "return await_last_entry(observe(), observe)", "return observed")
_MEMBERS_MUST_KNOW = ("checks.member_rules", "    if target is None:\n", "    if False:\n")
FAULTS = (
    fault(
        "request_names_no_node",
        1,
        "purge-log, snapshot",
        "behind a balancer another node is purged or stopped",
        _NO_NODE_NAMED,
    ),
    fault(
        "any_cluster_will_do",
        1,
        "snapshot, kv put",
        "a command changes another cluster that answers at an endpoint",
        ("output.prompt", "if named is not None and named != cluster:", "if False:"),
    ),
    fault(
        "rejected_token_is_silence",
        2,
        "recovery",
        "`recover plan` gives up nodes that answer 401",
        ("checks.recovery", "    if signs.unidentified:\n        return not_identified(rule, required, signs)\n", ""),
    ),
    fault(
        "accepted_is_done",
        2,
        "transfer-leader, kv put",
        "a change whose reply was lost counts as done",
        ("actions.perform", "        if sent.reply.observed:\n", "        if True:\n"),
    ),
    fault(
        "empty_node_belongs_to_nobody",
        2,
        "backup save, backup restore, lose disk",
        "`backup restore` makes a second cluster of a member that lost its disk",
        ("checks.restore_rules", "if not any(shares_address(address, member) for member in members.values()):", "if True:"),
    ),
    fault(
        "keys_change_beyond_the_plan",
        3,
        "backup save, backup restore-keys, kv put",
        "`restore-keys` overwrites what a client wrote while the question was open",
        ("actions.keys.key_changes", 'return [check, {"op": "put"', 'return [{"op": "put"'),
        ("actions.keys.key_changes", 'return [check, {"op": "delete"', 'return [{"op": "delete"'),
    ),
    fault(
        "empty_prefix_needs_no_name",
        3,
        "backup save, backup restore-keys, kv put",
        '`--prefix "" --yes` rolls back the whole store',
        ("actions.action", "if self.deleted or (self.replaced and self.is_cluster_wide):", "if False:"),
    ),
    fault(
        "late_yes_is_not_judged",
        7,
        "damage during the question: member remove",
        "`member remove` gives up the last intact voter, because the damage was found while its question was open",
        ("actions.confirmation", "if was_asked and perishable:", "if False:"),
    ),
    fault(
        "stale_plan_sets_the_voters",
        3,
        "member add, member promote, member demote, second operator",
        "a change of members undoes one that was made since its plan",
        ("actions.membership", "return send(expect)", "return send(None)"),
    ),
    fault(
        "dry_run_acts",
        3,
        "snapshot",
        "`--dry-run` carries out the plan",
        ("actions.perform", "        print_plans(session, judged)\n", "        return True\n"),
        ("client.http", 'if self.read_only and method != "GET":', "if False:"),
    ),
    fault(
        "refused_after_a_change",
        3,
        "member add, member remove",
        "a command that has changed the cluster says that nothing was changed",
        ("client.unconfirmed_changes", "is_change = not _BOOKKEEPING.search(url)", "is_change = False"),
    ),
    fault(
        "repetition_removes_voters",
        4,
        "recovery",
        "a second `recover finish` removes the voter that the first one added",
        ("runbook.builtin.recover_finish", ", *observed.membership.voters})", "})"),
    ),
    fault(
        "rebuilt_node_may_not_lead",
        4,
        "rejoin-node, move leadership",
        "`rejoin-node` cannot finish if the rebuilt node is elected",
        ("runbook.steps.catch_up", "is_confirmed = replication is None or ", "is_confirmed = replication is not None and "),
    ),
    fault(
        "step_fails_with_its_leader",
        4,
        "rejoin-node, move leadership",
        "a run fails if the leader changes between a poll and a request",
        ("runbook.steps.goal", "error.code in _RETRIED or", "False or"),
    ),
    fault(
        "undo_leaves_the_engine_stopped",
        4,
        "rejoin-node",
        '`rejoin-node` says "undone", and the node stays down',
        ("runbook.builtin.rejoin", "                undo=self._start_again,\n", "                undo=lambda run: None,\n"),
    ),
    fault(
        "first_members_count",
        5,
        "recovery",
        "`recover plan` counts the first members, not the newest",
        (
            "checks.recovery",
            "return max(configurations, key=lambda one: (one.order",
            "return min(configurations, key=lambda one: (one.order",
        ),
    ),
    fault(
        "advice_that_a_rule_refuses",
        6,
        "member set-address",
        "`doctor` prints a `member set-address` that is refused",
        ("checks.member_rules", " - {target} - unreached - mere_learners\n", " - {target}\n"),
        _MEMBERS_MUST_KNOW,
    ),
    fault(
        "resumed_run_checks_no_rule",
        7,
        "rejoin-node, runs resume, abandon run",
        "`runs resume` stops a voter that the quorum needs",
        ("runbook.builtin.rejoin", "        return [stays, *(one for", "        return [] and [stays, *(one for"),
    ),
    fault(
        "rejoined_without_a_wipe",
        2,
        "rejoin-node, runs resume, abandon run",
        '`runs resume` says "has rejoined" of a node that was started before its wipe',
        ("runbook.steps.wipe", "    return bool(matching) or recovers(status, state.wipe_order)\n", "    return True\n"),
    ),
    fault(
        "answering_is_progress",
        9,
        "rolling-restart, hang disk",
        "a run stops a voter while another voter stores nothing",
        _NO_STALL,
        _NO_FRESH_ENTRY,
    ),
    fault(
        "idle_cluster_needs_no_proof",
        9,
        "rolling-restart, hang disk",
        "a voter is stopped before any write has revealed that another disk hangs",
        _NO_FRESH_ENTRY,
    ),
    fault(
        "healthy_without_writes",
        9,
        "health, hang disk",
        "`health` exits with 0 while no write is answered",
        _NO_STALL,
        ("checks.health", "not in ACCEPTED_ALARMS", 'not in {*ACCEPTED_ALARMS, "disk_stalled"}'),
        ("checks.health", "if target.state != Flow.REPLICATE:", 'if target.state not in {Flow.REPLICATE, "probe"}:'),
    ),
    fault(
        "override_wipes_the_last_copy",
        10,
        "two damaged voters: rejoin-node --discard-old-data",
        "the hint of `rejoin-node` names an override, with which the only intact copy is deleted",
        ("checks.member_rules", "if not damaged or any(node in staying for node in intact):", "if True:"),
        ("checks.member_rules", "source = find_source(observed, target)", "source = observed.leader"),
    ),
    fault(
        "incomplete_copy_counts_as_intact",
        10,
        "two damaged beside a small disk: member remove",
        "`member remove` gives up the only complete copy, because a voter that needs a snapshot is undamaged",
        ("checks.member_rules", "if index_of(status.last_log) >= purged}", "}"),
    ),
    fault(
        "purge_goes_beyond_upto",
        3,
        "down with few kept entries: purge-log --upto",
        "the snapshot of a `purge-log` sets off an automatic purge, which the plan omits",
        ("actions.purge", "keep_log=True)", "keep_log=False)"),
    ),
    fault(
        "pause_outlasts_the_wipe",
        4,
        "small disk for a minute: rejoin-node",
        "a rebuild gives up while the leader pauses after the node's earlier failures",
        (
            "raft_engine.runtime.snapshot_transfers",
            "PAUSE_MS: Final = (2000.0, 16_000.0)",
            "PAUSE_MS: Final = (2000.0, 60_000.0)",
        ),
        ("raft_engine.runtime.dispatcher", "self.transfers.end_pause(event.peer)", "pass"),
    ),
    fault(
        "discarded_log_is_no_space",
        6,
        "halted with a long log: rejoin-node --discard-old-data",
        "a rebuild is refused for lack of the space that it would free",
        ("checks.space_rules", "    elif old_bytes is None:\n", "    else:\n"),
        ("checks.space_rules", "log_bytes = target.log_bytes or 0", "log_bytes = 0"),
    ),
    fault(
        "removal_waits_for_its_node",
        6,
        "learner in a transfer: member remove",
        "a member cannot be removed until it has its snapshot",
        _MEMBERS_MUST_KNOW,
        ("checks.member_rules", " - mere_learners\n", "\n"),
    ),
    fault(
        "new_member_needs_no_space",
        3,
        "small spare: replace-node",
        "`replace-node` moves a voter to a disk without space for the reserve, and does not warn",
        ("checks.space_rules", "if source is None or status is None or status.free_bytes is None:", "if True:"),
    ),
)


def put_back(name):
    """Have the modules that are loaded from now on contain the fault."""
    put_in({one.name: one for one in FAULTS}[name])


def hunt(fault):
    """Return the cell or the first rough seed that fails with a fault, and its oracle; None if there is none."""
    line = [sys.executable, "-m", "tests.operator", "--fault", fault.name]
    if fault.is_in_table:
        line += ["--table", f"^{fault.by}$"]
    else:
        line += ["--rough", "--commands", "1000000", "--seeds", str(SEEDS_MAX)]
        line += [word for name in fault.by.split(", ") for word in ("--focus", name)]
    ended = subprocess.run(line, cwd=ROOT, capture_output=True, text=True, check=False)
    found = re.search(r"^(seed \d+|cell).*? fails: ([\w ]+):", ended.stdout, re.MULTILINE)
    assert found or ended.returncode == 0, ended.stdout + ended.stderr
    return found and found.groups()


if __name__ == "__main__":
    for one in FAULTS:
        if one.name in sys.argv[1:] or not sys.argv[1:]:
            place, oracle = hunt(one) or ("not found", "-")
            print(f"| `{one.name}` | {one.rule} | {one.breaks} | {one.by} | {oracle} | {place} |", flush=True)
