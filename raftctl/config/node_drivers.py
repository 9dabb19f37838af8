"""Decides which driver a context gives to a node.

A driver in a node's table is the operator's choice. There is one exception: up to 0.5.0, raftctl wrote a default
into the table of every member of etcd, and the context's driver replaced that default. Later versions write none.
So a context is from that time if every member has a driver.
"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from raftctl.config.file import ContextEntry, NodeEntry


def driver_of(context: ContextEntry, node_id: int) -> str:
    """Return the name of the driver that is in effect for a node."""
    node = context.nodes.get(node_id)
    if is_of_etcd(context):
        chosen = None if node is None else _choice(context, node)
        return chosen or driver_of_others(context)
    if node is None:
        return driver_of_others(context)
    return node.driver or "http"


def driver_of_others(context: ContextEntry) -> str:
    """Return the driver of the nodes for which none was chosen."""
    if not is_of_etcd(context):
        return context.driver or "http"
    if context.driver is None or context.driver == "http":
        return _default_on_etcd(context)
    return context.driver


def with_members(context: ContextEntry, numbers: Mapping[str, int]) -> ContextEntry:
    """Return the context with new members of etcd, by their names. No node's driver changes."""
    nodes = {number: replace(node, driver=_choice(context, node)) for number, node in context.nodes.items()}
    for member, number in numbers.items():
        nodes[number] = replace(nodes.get(number, NodeEntry()), member=member)
    numbered = replace(context, nodes=nodes)
    if any(_choice(numbered, node) != node.driver for node in nodes.values()) and context.driver is not None:
        return replace(numbered, driver=None)  # every member has its own driver, which would be taken for a default
    return numbered


def _choice(context: ContextEntry, member: NodeEntry) -> str:
    """Return the driver that the operator chose for a member of etcd, or "" if there is none."""
    if member.driver == "http":  # etcd has no such driver
        return ""
    if member.member is not None and member.driver == _default_on_etcd(context) and _has_written_defaults(context):
        return ""
    return member.driver


def _has_written_defaults(context: ContextEntry) -> bool:
    return all(node.driver for node in context.nodes.values() if node.member is not None)


def _default_on_etcd(context: ContextEntry) -> str:
    return "kubeadm" if context.manifest else "manual"


def is_of_etcd(context: ContextEntry) -> bool:
    """Return whether a context names etcd as its engine, or has been used with `--engine etcd`."""
    return (context.engine or "").strip().lower() == "etcd" or any(node.member for node in context.nodes.values())
