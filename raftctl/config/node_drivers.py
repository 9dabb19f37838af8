"""Decides which driver a context gives to a node.

A context may name a driver, and so may the table of each node (`[contexts.NAME.nodes.ID]`). On etcd, a member gets
the first of these:

1. the driver in its table, if that is the operator's *choice*;
2. the context's driver;
3. the *default*, which is `kubeadm` if the context names a manifest, and otherwise `manual`.

Not every driver in a table is a choice, because up to 0.5.0 raftctl itself wrote the default into the table of every
member. Later versions write no driver. So if every member's table has a driver, those that equal the default are
ignored.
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
    """Return the context with new members of etcd. `numbers` has their node ids, by name. No node's driver changes."""
    # A new member without a driver would make the defaults that 0.5.0 wrote look like choices, so they are erased first.
    only_choices = _with_only_chosen_drivers(context)
    numbered = _with_member_names(only_choices, numbers)
    return _with_choices_in_effect(numbered)


def _with_choices_in_effect(context: ContextEntry) -> ContextEntry:
    """Remove the context's driver if it would override a choice. Every driver in the tables must be a choice.

    For example, the context says `ssh`, and the operator chose `manual` in each table before the members were known:

        the tables have    the context's driver    a member gets
        no members         ssh                     manual, as its choice
        members            ssh                     ssh, because `manual` looks as if 0.5.0 had written it
        members            none                    manual, as the default

    A choice is ignored only if every member has a driver, so no member needs the context's.
    """
    is_choice_ignored = any(_choice(context, node) != node.driver for node in context.nodes.values())
    if is_choice_ignored and context.driver is not None:
        return replace(context, driver=None)
    return context


def _with_only_chosen_drivers(context: ContextEntry) -> ContextEntry:
    nodes = {number: replace(node, driver=_choice(context, node)) for number, node in context.nodes.items()}
    return replace(context, nodes=nodes)


def _with_member_names(context: ContextEntry, numbers: Mapping[str, int]) -> ContextEntry:
    nodes = dict(context.nodes)
    for member, number in numbers.items():
        nodes[number] = replace(nodes.get(number, NodeEntry()), member=member)
    return replace(context, nodes=nodes)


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
