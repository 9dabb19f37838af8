"""Decides which driver a context gives to a node.

A context may name a driver, and so may the table of each node (`[contexts.NAME.nodes.ID]`). On etcd, a member gets
the first of these:

1. the driver in its table, if that is the operator's *choice*;
2. the context's driver;
3. the *default*, which is `kubeadm` if the context names a manifest, and otherwise `manual`.

The table of a member has the key `member`, which raftctl fills in when it first sees the member. Up to 0.5.0, raftctl
also wrote the default driver there. Such a *written default* is not a choice. Those versions gave every member a driver,
so the other tables tell the two apart. For example, if the default is `manual`:

    table 1    table 2      `manual` in table 1 counts as
    manual     any driver   a written default
    manual     no driver    a choice
"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from raftctl.config.file import ContextEntry, NodeEntry


def driver_of(context: ContextEntry, node_id: int) -> str:
    """Return the name of the driver that is in effect for a node."""
    node = context.nodes.get(node_id)
    if node is None:
        return driver_of_others(context)
    if is_of_etcd(context):
        return _choice(context, node) or driver_of_others(context)
    return node.driver or "http"  # on raft_engine, the context's driver is only for the nodes without a table


def chosen_driver(context: ContextEntry, node_id: int) -> str:
    """Return the driver with which the operator wants a node's process to be run, or "" if the context names none."""
    if is_of_etcd(context):
        name = _choice(context, context.nodes.get(node_id, NodeEntry())) or context.driver or "http"
    else:
        name = driver_of(context, node_id)
    if name != "http":
        return name
    return "local" if context.sandbox else ""


def driver_of_others(context: ContextEntry) -> str:
    """Return the driver of the nodes without a table, and of the members of etcd for which none was chosen."""
    if not is_of_etcd(context):
        return context.driver or "http"
    if context.driver is None or context.driver == "http":  # etcd has no driver `http`
        return _default_on_etcd(context)
    return context.driver


def _choice(context: ContextEntry, node: NodeEntry) -> str:
    """Return the driver that the operator chose for a member of etcd, or "" if there is none."""
    if node.driver == "http":  # etcd has no such driver
        return ""
    if _looks_like_written_default(context, node):
        return ""
    return node.driver


def _looks_like_written_default(context: ContextEntry, node: NodeEntry) -> bool:
    """Return whether raftctl 0.5.0 may have written this table's driver. That version gave every member a driver."""
    if node.member is None or node.driver != _default_on_etcd(context):
        return False
    members = [table for table in context.nodes.values() if table.member is not None]
    return all(member.driver for member in members)


def _default_on_etcd(context: ContextEntry) -> str:
    return "kubeadm" if context.manifest else "manual"


def is_of_etcd(context: ContextEntry) -> bool:
    """Return whether a context names etcd as its engine, or has been used with `--engine etcd`."""
    return (context.engine or "").strip().lower() == "etcd" or any(node.member for node in context.nodes.values())


def with_members(context: ContextEntry, numbers: Mapping[str, int]) -> ContextEntry:
    """Return the context with new members of etcd. `numbers` has their node ids, by name. No node's driver changes."""
    # Erase the written defaults. Beside a new member without a driver, they would count as choices.
    nodes = {number: replace(node, driver=_choice(context, node)) for number, node in context.nodes.items()}
    for member, number in numbers.items():
        nodes[number] = replace(nodes.get(number, NodeEntry()), member=member)
    updated = replace(context, nodes=nodes)

    if any(_looks_like_written_default(updated, node) for node in nodes.values()):
        # Every member has a driver, so a chosen `manual` looks like a written default, and a context's `ssh` would win.
        # No member needs the context's driver. Without it, such a member gets `manual` as the default.
        return replace(updated, driver=None)
    return updated
