"""member add, set-address, promote, demote, remove."""

from __future__ import annotations

from typing import Annotated

import typer

from raftctl.actions import membership
from raftctl.actions.etcd import members as etcd_members
from raftctl.actions.perform import perform
from raftctl.cluster.observation import ALL_NODES
from raftctl.commands.etcd import client_of
from raftctl.commands.member_addresses import ask_member
from raftctl.commands.options import NodeArgument
from raftctl.config.settings import Engine
from raftctl.session import Session


def add(
    session: Session,
    member: Annotated[str, typer.Argument(metavar="URL", help="Management URL of the node, or ID=RAFT,URL.")],
) -> None:
    """Add a node as a learner, and wait until it has caught up.

    Its process must be running, with an empty data directory. On etcd: NAME=PEER-URL; start the
    member afterwards, with the options that are printed.
    """
    if session.settings.engine is Engine.ETCD:
        perform(session, [etcd_members.add(client_of(session, ""), session.observe_with_leader(), member)])
        return
    node, address = ask_member(session, member)
    perform(session, [membership.add(session, session.observe_with_leader(), node, address)])


def set_address(
    session: Session,
    member: Annotated[str, typer.Argument(metavar="URL", help="Its new URL; before it has moved: ID=RAFT,URL.")],
) -> None:
    """Change the addresses of a member that has moved.

    Restart the node on its new addresses before or after; the others reconnect. Without a leader,
    see raft-engine set-address.
    """
    node, address = ask_member(session, member)
    perform(session, [membership.set_address(session, session.observe_with_leader(), node, address)])


def promote(session: Session, node: NodeArgument) -> None:
    """Turn a learner that has caught up into a voter."""
    perform(session, [membership.promote(session, session.observe_with_leader(full_timeout_for=ALL_NODES), node)])


def demote(session: Session, node: NodeArgument) -> None:
    """Turn a voter into a learner."""
    perform(session, [membership.demote(session, session.observe_with_leader(full_timeout_for=ALL_NODES), node)])


def remove(session: Session, node: NodeArgument) -> None:
    """Remove a voter or a learner. Its process keeps running."""
    perform(session, [membership.remove(session, session.observe_with_leader(full_timeout_for=ALL_NODES), node)])
