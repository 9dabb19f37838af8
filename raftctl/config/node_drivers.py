"""Decides which driver a context gives to a node.

A driver in a node's table is the operator's choice, with one exception. Up to 0.5.0, raftctl itself wrote the default
driver into the table of every member of etcd. Such a value is no choice, so the context's driver overrides it. Later
versions write no driver, so a context counts as written by an old version if every member has a driver.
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


def driver_of_others(context: ContextEntry) -> str:
    """Return the driver of the nodes without a table, and of the members of etcd for which none was chosen."""
    if not is_of_etcd(context):
        return context.driver or "http"
    if context.driver is None or context.driver == "http":  # etcd has no driver `http`
        return _default_on_etcd(context)
    return context.driver


def with_members(context: ContextEntry, numbers: Mapping[str, int]) -> ContextEntry:
    """Return the context with new members of etcd, by their names. No node's driver changes."""
    numbered = _with_member_names(_with_only_chosen_drivers(context), numbers)
    # If every member has a driver, the context looks like one of 0.5.0, so a chosen `manual` or `kubeadm` gives way
    # to the context's driver. Without the context's driver, that member falls back on the default, which is the very
    # driver that was chosen. No other member needs the context's driver, because each has its own.
    if _has_ignored_choice(numbered) and context.driver is not None:
        return replace(numbered, driver=None)
    return numbered


def _with_only_chosen_drivers(context: ContextEntry) -> ContextEntry:
    nodes = {number: replace(node, driver=_choice(context, node)) for number, node in context.nodes.items()}
    return replace(context, nodes=nodes)


def _with_member_names(context: ContextEntry, numbers: Mapping[str, int]) -> ContextEntry:
    nodes = dict(context.nodes)
    for member, number in numbers.items():
        nodes[number] = replace(nodes.get(number, NodeEntry()), member=member)
    return replace(context, nodes=nodes)


def _has_ignored_choice(context: ContextEntry) -> bool:
    """Return whether the driver in some node's table does not count as the operator's choice."""
    return any(_choice(context, node) != node.driver for node in context.nodes.values())


def _choice(context: ContextEntry, node: NodeEntry) -> str:
    """Return the driver that the operator chose for a member of etcd, or "" if there is none."""
    if node.driver == "http":  # etcd has no such driver
        return ""
    looks_like_default = node.member is not None and node.driver == _default_on_etcd(context)
    if looks_like_default and _has_written_defaults(context):
        return ""
    return node.driver


def _has_written_defaults(context: ContextEntry) -> bool:
    """Return whether the context counts as written by raftctl 0.5.0 or earlier: every member has a driver."""
    return all(node.driver for node in context.nodes.values() if node.member is not None)


def _default_on_etcd(context: ContextEntry) -> str:
    return "kubeadm" if context.manifest else "manual"


def is_of_etcd(context: ContextEntry) -> bool:
    """Return whether a context names etcd as its engine, or has been used with `--engine etcd`."""
    return (context.engine or "").strip().lower() == "etcd" or any(node.member for node in context.nodes.values())
