"""dev up, status, stop, start, down: a local cluster to experiment with.

A `Sandbox` is the directory and the processes of that cluster. It knows each node by its `number`, which is the node id.
"""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from typing import Annotated, Final

from raft_engine.common.system.paths import exists
from raftctl.advice import Advice, Command
from raftctl.checks.health import Condition, health_of
from raftctl.client.cluster_identity import ClusterIdentity
from raftctl.client.http_types import Tls
from raftctl.client.interface import ClusterClient
from raftctl.cluster.node_hosts import parse_node
from raftctl.cluster.observation import NodeReport, Observation
from raftctl.cluster.states import Flow
from raftctl.commands.completers import complete_nodes
from raftctl.commands.options import DirOption, argument, option
from raftctl.config.editing import add_context, remove_context
from raftctl.config.file import ContextEntry, read_config
from raftctl.config.locking import exclusive
from raftctl.config.settings import Engine
from raftctl.errors import CtlError
from raftctl.local_cluster import BASE_PORT, CONTEXT, Sandbox, sandbox_path
from raftctl.output.render import Part
from raftctl.output.tables import Cell, Column, Table, Tone
from raftctl.session import Session
from raftctl.text import counted, node_list
from raftctl.views.cluster import cluster_data, headline, status_table

_Nodes = Annotated[list[str], argument("NODE...", "Node ids.", autocompletion=complete_nodes)]
"""The nodes stay text until `_find` resolves them. The session would look them up in the cluster of the current
context, which need not be the local cluster.
"""
_TO_REPAIR: Final = Advice("to see the cause and the repair", Command("doctor", c=CONTEXT))


def up(
    session: Session,
    nodes: Annotated[int | None, option("--nodes N", "Number of nodes; a new cluster gets 3.", min=1, max=9)] = None,
    directory: DirOption = None,
    base_port: Annotated[
        int, option("--base-port PORT", "HTTP port of node 1. Each further node adds 1; raft ports are 100 higher.")
    ] = BASE_PORT,
    tls: Annotated[bool, option("--tls", "Create certificates, and require TLS.")] = False,
    state_machine: Annotated[
        str | None, option("--state-machine CLASS", "Serve Shared or MODULE:CLASS, not the key-value store.")
    ] = None,
) -> None:
    """Start a cluster on this machine, and add a context named dev.

    A stopped cluster restarts with its existing data.
    """
    path = sandbox_path(directory)
    dry_run = session.flags.dry_run
    # Without the lock, two commands could both create the cluster, or each find the ports in use by the other.
    with exclusive(path, dry_run=dry_run):
        is_new = not exists(path / "sandbox.json")
        if is_new:
            sandbox = Sandbox.create(path, nodes or 3, base_port, tls=tls, served_class=state_machine, dry_run=dry_run)
        else:
            sandbox = Sandbox.load(path)
        nodes = nodes or len(sandbox.state.nodes)
        _check_fits_options(sandbox, nodes, base_port, directory, tls=tls, served_class=state_machine)
        sandbox.check_ports([number for number in sandbox.state.nodes if not sandbox.running(number)])
        is_current = _write_context(sandbox, dry_run=dry_run)
        if session.settings.context_name != CONTEXT:
            _ = session.settings.context  # raises for an unknown context, before anything is started
        if dry_run:
            session.output.show("plan", {"directory": str(path), "nodes": nodes}, [f"would start {nodes} nodes in {path}"])
            return
        started = _start_stopped_nodes(sandbox)
    session.output.note(f"{_started_text(started, nodes)} in {path}; waiting for a leader")
    observed = _wait_until_healthy(session, sandbox)
    ClusterIdentity(CONTEXT).learn({node.management: node.status for node in observed.nodes if node.status is not None})
    _show_cluster(session, observed, sandbox, is_current=is_current, changed=bool(started))


def _start_stopped_nodes(sandbox: Sandbox) -> list[int]:
    """Start the nodes that are not running, and return their numbers."""
    started = []
    for number in sandbox.state.nodes:
        was_stopped = sandbox.start(number)
        if was_stopped:
            started.append(number)
    return started


def _show_cluster(session: Session, observed: Observation, sandbox: Sandbox, *, is_current: bool, changed: bool) -> None:
    """Print the result of `dev up`. `is_current` says whether the context of the local cluster is the current one."""
    context_line = f"context {CONTEXT} is current" if is_current else _not_current()
    page_line = f"status page: {observed.nodes[0].management}/"
    data = {
        "directory": str(sandbox.directory),
        "context": CONTEXT,
        "current": is_current,
        "changed": changed,
        **cluster_data(observed),
    }
    view: list[Part] = [
        session.output.prose(headline(observed)),
        "",
        status_table(observed, wide=False),
        "",
        page_line,
        context_line,
    ]
    if served_class := sandbox.served_class:
        view.append(session.output.prose(f"the nodes serve {served_class}, so use raft_engine.connect instead of keys"))
    session.output.show("dev", data, view, names=[node.node_id for node in observed.nodes])


def _check_fits_options(
    sandbox: Sandbox, nodes: int, base_port: int, directory: Path | None, *, tls: bool, served_class: str | None
) -> None:
    """Refuse options that an existing local cluster does not have. `directory` is the value of `--dir`."""
    cluster = f"the local cluster in {sandbox.directory}"
    remove = Advice("to remove it with all its data", Command("dev down", purge=True, dir=directory or sandbox.dir_option))
    is_port_given = base_port != BASE_PORT  # the default counts as not given
    if is_port_given and base_port != sandbox.base_port:
        message = f"the ports of {cluster} start at {sandbox.base_port}, not at {base_port}"
        raise CtlError("config", message, hint=Advice("choose another --dir for a second cluster", remove))
    if tls and not sandbox.state.tls:
        raise CtlError("config", f"{cluster} has no certificates", hint=remove)
    if served_class is not None and served_class != sandbox.served_class:
        message = f"{cluster} serves {sandbox.served_class or 'the key-value store'}, not {served_class}"
        raise CtlError("config", message, hint=Advice("choose another --dir for a second cluster", remove))
    if len(sandbox.state.nodes) != nodes:
        message = f"{cluster} has {len(sandbox.state.nodes)} nodes, not {nodes}"
        raise CtlError("config", message, hint=Advice("to start it as it is, leave out --nodes", remove))


def _not_current() -> Advice:
    """Return the advice for the case that commands without -c still go to another cluster."""
    written = f"context {CONTEXT} was written, but the current context is still {read_config().current_context}"
    return Advice(written, f"add -c {CONTEXT} to each command, or first run", Command("context use", CONTEXT))


def _started_text(started: list[int], node_count: int) -> str:
    if len(started) == node_count:
        return f"started {counted(node_count, 'node')}"
    if started:
        return f"started {node_list(started)} (the others were running)"
    return "all nodes were already running"


def _client(session: Session, sandbox: Sandbox) -> closing[ClusterClient]:
    """Return a client of the local cluster, whatever the engine and the credentials of the current context are."""
    session.override_flags(engine=Engine.RAFT)
    files = sandbox.client_files
    return closing(session.client_of(sandbox.endpoints, Tls() if files is None else Tls(*files, always=True)))


def _wait_until_healthy(session: Session, sandbox: Sandbox) -> Observation:
    """Return the cluster once it is healthy."""
    observed = Observation(nodes=())
    with _client(session, sandbox) as client:
        while True:
            sandbox.check_alive()
            observed = _better_poll(observed, client.observe())
            health = health_of(observed)
            if health.condition is Condition.OK and all(map(sandbox.is_listening, sandbox.state.nodes)):
                return observed
            _check_no_data_lost(sandbox, observed)
            if damaged := [status.node_id for status in observed.statuses if status.cannot_start]:
                message = f"the nodes are running, but {node_list(damaged, 'has', 'have')} damaged files"
                raise CtlError("not_observed", message, hint=_TO_REPAIR)
            has_failed = any(status.fatal is not None for status in observed.statuses)
            if has_failed or not session.deadline.again():
                message = "the nodes were started, but the cluster is not healthy"
                reasons = [check.measured for check in health.checks if check.condition is not Condition.OK]
                raise CtlError("not_observed", message, reasons=reasons, hint=_restart_hint(sandbox, observed))


def _better_poll(previous: Observation, latest: Observation) -> Observation:
    """Return the latest poll, unless the deadline cut it short. Then the previous poll says more, if there is one."""
    if not previous.nodes:
        return latest
    was_cut_short = any(node.is_unknown for node in latest.nodes)
    return previous if was_cut_short else latest


def _check_no_data_lost(sandbox: Sandbox, observed: Observation) -> None:
    """Fail if waiting cannot help: a node's log has reverted, or too few nodes have their data to elect a leader."""
    if observed.leader is not None:
        fenced = [node for node, one in observed.targets.items() if one.state == Flow.FENCED and not one.revert_armed]
        if fenced:
            raise _data_lost(fenced, Advice(*(Command("rejoin-node", node, c=CONTEXT) for node in fenced)))
        return
    emptied = [status.node_id for status in observed.statuses if observed.is_new_incarnation(status)]
    majority_has_data = 2 * len(emptied) < len(observed.membership.voters)
    if emptied and not majority_has_data:
        start_over = _down_and_up(sandbox, purge=True).under("to start over")
        raise _data_lost(emptied, Advice("to keep the data that is left", Command("doctor", c=CONTEXT), start_over))


def _data_lost(nodes: list[int], hint: Advice) -> CtlError:
    return CtlError("not_observed", f"the nodes are running, but {node_list(nodes, 'has', 'have')} lost data", hint=hint)


def _restart_hint(sandbox: Sandbox, observed: Observation) -> Advice:
    """Return how to restart the nodes that hang or have failed. Such a node needs a new process."""
    ill = [node.node_id for node in observed.nodes if node.status is None or node.status.fatal is not None]
    logs = ", ".join(str(sandbox.log_path(node)) for node in ill if node is not None and node in sandbox.state.nodes)
    if not logs:
        doctor = Command("doctor", c=CONTEXT)
        return Advice("to find the cause", doctor, f"the logs are in {sandbox.directory}")
    return Advice(f"see the log: {logs}", _down_and_up(sandbox, purge=False).under("to restart all nodes"))


def _down_and_up(sandbox: Sandbox, *, purge: bool) -> Advice:
    directory = sandbox.dir_option
    return Advice(Command("dev down", purge=purge, dir=directory), "then", Command("dev up", dir=directory))


def _write_context(sandbox: Sandbox, *, dry_run: bool) -> bool:
    """Write the context of the local cluster, and return whether it is the current one."""
    cacert, cert, key = map(str, sandbox.client_files) if sandbox.client_files else (None, None, None)
    entry = ContextEntry(
        endpoints=tuple(sandbox.endpoints), cacert=cacert, cert=cert, key=key, sandbox=str(sandbox.directory)
    )
    return add_context(CONTEXT, entry, replace=True, dry_run=dry_run)


def status(session: Session, directory: DirOption = None) -> None:
    """Show the processes of the local cluster."""
    sandbox = Sandbox.load(sandbox_path(directory))
    items: list[dict[str, object]] = []
    rows: list[list[Cell | str]] = []
    for number, node in sandbox.state.nodes.items():
        runs = sandbox.running(number)
        url = sandbox.url(number)
        log = str(sandbox.log_path(number))
        pid = node.pid if runs else None
        items.append({"node": number, "pid": pid, "running": runs, "management": url, "log": log})
        process = Cell("running", Tone.GOOD) if runs else Cell("stopped", Tone.BAD)
        rows.append([str(number), process, str(pid or "-"), url, log])
    table = Table(
        [Column("NODE", right=True), Column("PROCESS"), Column("PID", right=True), Column("MANAGEMENT"), Column("LOG")], rows
    )
    data = {"directory": str(sandbox.directory), "items": items}
    session.output.show("dev-status", data, [table], items=items, names=[item["node"] for item in items])


def stop(session: Session, node: _Nodes, directory: DirOption = None) -> None:
    """Stop the processes of some nodes, to try out a failure."""
    sandbox, numbers = _find(directory, node)
    changed = [number for number in numbers if sandbox.running(number)]
    if not session.flags.dry_run:
        _stop(session, sandbox, numbers)
    _show_nodes(session, sandbox, numbers, "stopped", changed)


def start(session: Session, node: _Nodes, directory: DirOption = None) -> None:
    """Start the processes of some nodes, and wait until they answer."""
    sandbox, numbers = _find(directory, node)
    changed = [number for number in numbers if not sandbox.running(number)]
    sandbox.check_ports(changed)
    if not session.flags.dry_run:
        with _client(session, sandbox) as client:
            for number in numbers:
                sandbox.start(number)
            for number in numbers:
                _wait_for_answer(session, sandbox, client, number, was_running=number not in changed)
    _show_nodes(session, sandbox, numbers, "started", changed)


def _wait_for_answer(session: Session, sandbox: Sandbox, client: ClusterClient, number: int, *, was_running: bool) -> None:
    """Wait until a node answers, and warn if it does so without its engine."""
    while not (sandbox.is_listening(number) and (status := client.observe().status(number))):
        sandbox.check_alive([number])
        if not session.deadline.again():
            if was_running:
                raise sandbox.hung(number)
            raise CtlError("not_observed", f"node {number} does not answer", hint=f"see {sandbox.log_path(number)}")
    if status.cannot_start or status.fatal is not None:
        session.output.warn(f"node {number} answers, but its engine cannot run", _TO_REPAIR)


def _find(directory: Path | None, typed: list[str]) -> tuple[Sandbox, list[int]]:
    """Return the local cluster, and the ids of some of its nodes."""
    sandbox = Sandbox.load(sandbox_path(directory))
    # `parse_node` looks up a host in a poll. The nodes may be stopped, so it gets a stand-in with only their URLs.
    nodes = tuple(NodeReport(node_id=number, management=sandbox.url(number)) for number in sandbox.state.nodes)
    numbers = list(dict.fromkeys(parse_node(one, lambda: Observation(nodes=nodes)) for one in typed))
    for number in numbers:
        sandbox.check_has(number)
    return sandbox, numbers


def _show_nodes(session: Session, sandbox: Sandbox, numbers: list[int], state: str, changed: list[int]) -> None:
    kind = "plan" if session.flags.dry_run else "dev-node"
    verb_if_changed = "would be" if session.flags.dry_run else "is"
    items = []
    lines = []
    for number in numbers:
        path = sandbox.data_path(number)
        items.append({"node": number, "changed": number in changed, "data_directory": str(path)})
        verb = verb_if_changed if number in changed else "was already"
        lines.append(f"node {number} {verb} {state}; its data is in {path}")
    session.output.show_one_or_more(kind, items, lines, names=numbers)


def _stop(session: Session, sandbox: Sandbox, numbers: list[int]) -> None:
    for number in numbers:
        exited_in_time = sandbox.stop(number)
        if not exited_in_time:
            session.output.warn(f"node {number} did not exit in time and was killed; see the log")


def down(
    session: Session,
    directory: DirOption = None,
    purge: Annotated[bool, option("--purge", "Also remove the cluster's data and its context.")] = False,
) -> None:
    """Stop the local cluster."""
    where = sandbox_path(directory)
    try:
        sandbox = Sandbox.load(where)
    except CtlError as error:
        if error.code != "not_found_here":
            raise
        session.output.show("dev", {"stopped": [], "purged": False, "changed": False}, [f"nothing to stop: {error.message}"])
        return
    running = [number for number in sandbox.state.nodes if sandbox.running(number)]
    if session.flags.dry_run:
        _show_plan_of_down(session, sandbox, running, purge=purge)
        return
    _stop(session, sandbox, running)
    text = f"stopped {counted(len(running), 'node')}" if running else "no node was running"
    if purge:
        sandbox.purge()
        _remove_context_of(sandbox)
        text += f"; removed {sandbox.directory}"
    session.output.show(
        "dev", {"stopped": running, "purged": purge, "changed": purge or bool(running)}, [text], names=running
    )


def _remove_context_of(sandbox: Sandbox) -> None:
    """Remove the context `dev`, unless it belongs to another cluster."""
    entry = read_config().contexts.get(CONTEXT)
    if entry is not None and entry.sandbox == str(sandbox.directory):
        remove_context(CONTEXT)


def _show_plan_of_down(session: Session, sandbox: Sandbox, running: list[int], *, purge: bool) -> None:
    removes = str(sandbox.directory) if purge else None
    lines = [f"would stop {node_list(running)}" if running else "no node is running"]
    if purge:
        lines.append(f"would remove {removes} with all data of its nodes, and its context")
    session.output.show(
        "plan", {"stop": running, "purge": purge, "remove": removes, "changed": purge or bool(running)}, lines, names=running
    )
