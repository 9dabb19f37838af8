"""rejoin-node: rebuild a voter from the others, and prove that its data is equal."""

from __future__ import annotations

from typing import Annotated, Final

from raftctl.actions.etcd.snapshot import snapshot_path
from raftctl.advice import HOST, NAME, URL, Advice, Command
from raftctl.cluster.observation import Observation
from raftctl.commands.options import NodeArgument, option
from raftctl.config.settings import Engine
from raftctl.deadline import timeout_means
from raftctl.errors import CtlError, usage
from raftctl.runbook.builtin.rejoin import RejoinParams
from raftctl.runbook.drivers.selection import driver_name, process_driver
from raftctl.runbook.etcd.driver import member_driver
from raftctl.runbook.etcd.rejoin import EtcdRejoin, EtcdRejoinParams
from raftctl.runbook.outcome import reporting
from raftctl.runbook.rejoin_choice import rejoin
from raftctl.runbook.runner import start
from raftctl.session import Session
from raftctl.text import are

_TIMEOUT_S: Final = 900.0
"""How long a catch-up may go on without getting closer to its end, and how long a person may take for a manual step."""


@timeout_means(_TIMEOUT_S, "How long to wait for the node to catch up", is_extended=True)
def rejoin_node(
    session: Session,
    node: NodeArgument,
    driver: Annotated[
        str | None,
        option(
            "--driver DRIVER",
            "How to stop, wipe and start the node: http, ssh, local, command or manual. Default: from the context, else http.",
        ),
    ] = None,
    backup: Annotated[str | None, option("--backup FILE", "On etcd: file for the snapshot that is saved first.")] = None,
    blank: Annotated[bool, option("--blank", "Refuse unless the node has lost its data directory.")] = False,
    discards: Annotated[
        bool, option("--discard-old-data", "Delete the old data to make room. This is irreversible.")
    ] = False,
) -> None:
    """Wipe a node's data and rebuild it from the other nodes.

    It also brings back a node that lost its data, and compares the result with the leader. Repeat the command
    to resume it. It needs the admin role. The exit code is 10 if the rebuild has finished, but its data is not verified.
    """
    with reporting(session):
        if session.settings.engine is Engine.ETCD:
            if discards:
                raise usage("--discard-old-data does not work on etcd", "free space on the member's disk instead")
            _rejoin_member_of_etcd(session, node, driver, backup)
            return
        _check_known(session.observe(), node)
        name = driver_name(session, node, driver)
        params = RejoinParams(
            node=node,
            driver=name,
            timeout_s=session.timeout_s,
            has_timeout=session.has_timeout,
            blank=blank,
            discards=discards,
        )
        rejoin(session, params, start_driver=driver or process_driver(session, node))


def _rejoin_member_of_etcd(session: Session, node: int, driver: str | None, backup: str | None) -> None:
    """Rebuild a member of etcd.

    Raises:
        CtlError: `config` if there is no context. The numbers of the members are kept in the context.
    """
    if session.settings.context is None:
        hint = Command("context add", NAME, engine="etcd", endpoint=URL)
        raise CtlError("config", "rebuilding a member of etcd needs a context to store the members' node numbers", hint=hint)
    session.observe()  # numbers the members
    name = member_driver(session, node, driver, wipes=True)
    path = None if backup is None else str(snapshot_path(backup))
    params = EtcdRejoinParams(
        node=node, driver=name, timeout_s=session.timeout_s, has_timeout=session.has_timeout, backup=path
    )
    start(session, EtcdRejoin(params))


def _check_known(observed: Observation, node: int) -> None:
    """Check that the node exists.

    Raises:
        CtlError: `not_found_here` if no member and no endpoint has this id.
    """
    members = observed.membership.members
    if members and node not in members and observed.report(node) is None:
        message = f"node {node} is not a member of cluster {observed.cluster}, and no endpoint has this id"
        add = Advice(
            "to bring back a removed node, start it with an empty data directory, then",
            Command("member add", HOST, voter=True),
        )
        raise CtlError("not_found_here", message, hint=Advice(are("member", members), "" if observed.is_etcd else add))
