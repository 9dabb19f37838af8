"""Compares the logs with the plan of a `purge-log` or a `snapshot`, once the nodes have settled.

A node purges by itself after a snapshot, so the requests alone do not show what a command has deleted.
"""

from __future__ import annotations

import re

_DELETION = re.compile(r"^node (\d+): .*\bdelete entr(?:y|ies \d+ to|ies up to) (\d+)")
_LEFT_BEHIND = re.compile(r"^nodes? ([\d, and]+) still needs? these entries")


def due_upto(world, metrics):
    """Return the last entry that a node has purged, or that its settings let it purge at any time."""
    return max(metrics.purged.index, metrics.snapshot.index - world.kept_entries)


def _has_applied_only_the_record(before, now):
    """Return whether no other write, and no snapshot from a leader, can have purged the log during a command."""
    is_recorded = now.applied.index == before.applied.index + 1 and now.snapshot.index <= before.applied.index
    return now.applied == before.applied or is_recorded


class Purges:
    """The logs at the start of a command."""

    def __init__(self, command):
        self.command, self.world = command, command.world
        self._before = self.world.engines() if command.name in {"purge-log", "snapshot"} else {}

    def judge(self):
        changed = {node for kind, node in self.command.changes if kind in {"purge-log", "snapshot"}}
        for node in sorted(changed & self._before.keys()):
            before, now = self._before[node], self.world.metrics(node)
            if now is None or not _has_applied_only_the_record(before, now):
                continue
            if now.purged.index > self._due_before(before):
                self._judge_log(node, before, now)

    def _due_before(self, before):
        """Return the last entry that an earlier purge may still delete. In a cluster in trouble, a purge can be deferred."""
        return due_upto(self.world, before) if self.command.was_calm else before.snapshot.index

    def _judge_log(self, node, before, now):
        command, upto = self.command, self.command.number("--upto")
        limits = {"its plan": self._planned_end(node, now)}
        if upto:
            limits["--upto"] = upto
        for source, end in limits.items():
            if now.purged.index > end:
                text = f"{command} has purged node {node} up to {now.purged.index}, but {source} ends at {end}"
                self.world.fail("beyond the plan", text)
        if command.name == "purge-log":
            self._judge_followers(before, now)

    def _planned_end(self, node, now):
        if self.command.name == "snapshot":
            is_announced = any(
                one.startswith(f"node {node} then purges its log by its settings") for one in self.command.plan
            )
            return due_upto(self.world, now) if is_announced else 0
        found = filter(None, map(_DELETION.search, self.command.plan))
        return max((int(one[2]) for one in found if int(one[1]) == node), default=0)

    def _judge_followers(self, before, now):
        """The plan must name each follower that the leader's purge leaves in need of a snapshot."""
        if before.replication is None or now.replication is None or now.term != before.term:
            return
        lists = [found[1] for found in map(_LEFT_BEHIND.search, self.command.plan) if found]
        named = {int(word) for word in re.findall(r"\d+", " ".join(lists))}
        for node in sorted((before.replication.keys() & now.replication.keys()) - named):
            ends = [one.replication[node].matching.index for one in (before, now)]
            if all(before.purged.index <= end < now.purged.index for end in ends):
                self.world.fail("beyond the plan", f"{self.command} costs node {node} a snapshot, which its plan omits")
