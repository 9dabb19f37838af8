"""`raft-engine accept-copy`: use a copied data directory that the other voters can no longer
confirm.

The command first shows what can be known without this node, and refuses a copy that is certainly
not the newest directory. What cannot be determined is left to the operator.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
from collections.abc import Iterator
from pathlib import Path
from shlex import quote
from typing import Final

import msgspec

from raft_engine.commands.audit import note_change
from raft_engine.commands.exit_codes import DONE
from raft_engine.commands.messages import say
from raft_engine.commands.wipe import add_confirm, add_directory, report_unconfirmed, said_yes, stopped_directory, target_of
from raft_engine.common.settings.deployment import here
from raft_engine.errors import WouldLose
from raft_engine.lifecycle.copy_evidence import Evidence, gather
from raft_engine.server.certificate_watch import load_or_refuse
from raft_engine.server.node_config import load_node_config
from raft_engine.storage.directory.last_contact import load_contact
from raft_engine.storage.directory.state_note import read_note, write_note
from raft_engine.storage.files import Files, disk_errors
from raft_engine.storage.identity import Copied, Identity
from raft_engine.transport.bootstrap import bootstrap_call
from raft_engine.transport.credentials import NodeTls
from raft_engine.types.bootstrap import BootstrapReply, BootstrapRequest
from raft_engine.types.ids import NodeId

SUMMARY: Final = "Let a node use a copied data directory when its peers cannot confirm that the copy is current."
ASK_TIMEOUT_S: Final = 2.0


def add_options(command: argparse.ArgumentParser) -> None:
    add_directory(command)
    add_confirm(command)


def run(options: argparse.Namespace) -> int:
    """Carry out `raft-engine accept-copy` and return its exit code.

    Raises:
        StorageError: The data cannot be read or used.
        StorageFailed: The disk failed.
        ConfigError: The settings cannot be used.
        WouldLose: The directory is known to be an older copy, or its node runs elsewhere.
    """
    path, cluster, node_id = target_of(options)
    with stopped_directory(path, cluster, node_id) as data_dir:
        identity = data_dir.identity
        _refuse_if_outdated(path, identity, reason=identity.fenced)  # why the node was fenced, if it was
        evidence = _gather(path, identity, _tls(options))
        _say_evidence(options, path, identity, evidence)
        _refuse_if_runs_elsewhere(path, node_id, evidence)
        _refuse_if_outdated(path, identity, reason=evidence.outdated)
        if _voters_can_confirm(evidence):
            say(f"nothing was changed: start node {node_id}, and the other voters will confirm this copy")
            return DONE
        if not _confirmed(options, cluster, _question(node_id, evidence)):
            return report_unconfirmed(options)
        if identity.copied is Copied.RUNNING:
            _distrust_state(data_dir.state_machine_path)
        data_dir.accept_copy()
        note_change(path, node_id, "accept-copy")
    say(f"the copy is accepted: node {node_id} participates after its next start")
    return DONE


def _say_evidence(options: argparse.Namespace, path: Path, identity: Identity, evidence: Evidence) -> None:
    for line in _summary(path, identity, evidence):
        say(line)
    if evidence.silent and options.config is None:
        say(f"if the nodes use TLS, use --config {quote(here().config)}: its certificates are needed to reach them")


def _voters_can_confirm(evidence: Evidence) -> bool:
    """Return whether the other voters are known, and each of them answers and does not run on a copy itself."""
    return evidence.knows_members and not evidence.silent and not evidence.on_copies


def _distrust_state(state_machine_path: Path) -> None:
    """Make the node distrust its state until that has been compared with the state of the other nodes.

    Even the newest copy may be inconsistent if its files were being written while they were copied.
    """
    note = read_note(state_machine_path)
    write_note(state_machine_path, msgspec.structs.replace(note, is_copy=True))


def _refuse_if_runs_elsewhere(path: Path, node_id: int, evidence: Evidence) -> None:
    if evidence.runs_at:
        raise WouldLose(
            f"node {node_id} runs at {evidence.runs_at}, on another directory; nothing was changed",
            path=str(path),
            hint="to move the node here, stop that process and copy its directory again",
        )


def _refuse_if_outdated(path: Path, identity: Identity, reason: str) -> None:
    """Refuse the copy if there is a `reason` to consider it outdated.

    Raises:
        WouldLose: A later copy is known.
    """
    if reason:
        node_id = identity.node_id
        raise WouldLose(
            f"this is an older copy, and a later one is known: {reason}; nothing was changed",
            path=str(path),
            hint=f"start node {node_id} with an empty directory, then raftctl rejoin-node {node_id}",
        )


def _tls(options: argparse.Namespace) -> NodeTls:
    """Return how other nodes are asked. Only node.toml names the certificates.

    Raises:
        ConfigError: A setting, or a file that it names, cannot be used.
    """
    if options.config is None:
        return NodeTls()
    config = load_node_config(options.config)
    return NodeTls(load_or_refuse(config.tls, config.node_id))


def _gather(path: Path, identity: Identity, tls: NodeTls) -> Evidence:
    async def ask(address: str, request: BootstrapRequest) -> BootstrapReply:
        return await bootstrap_call(address, identity.cluster, request, ASK_TIMEOUT_S, tls, is_last_try=True)

    with disk_errors("reading the copy", path):
        return asyncio.run(gather(path, identity, ask))


def _summary(path: Path, identity: Identity, evidence: Evidence) -> Iterator[str]:
    """Yield a line about this copy, about each other voter, and about each other directory of the node nearby."""
    contact = load_contact(path, Files())
    last_in_sync = f"; at {contact.at} it held every acknowledged write" if contact is not None else ""
    yield f"this copy of node {identity.node_id}: {_extent(identity.boot_count, evidence.last.index)}{last_in_sync}"
    for node_id, answer in sorted(evidence.answers.items()):
        on_copy = " on a copied directory, too" if answer.copied else ""
        yield f"node {node_id} runs{on_copy}, with a log up to entry {answer.last.index}"
    for node_id in evidence.silent:
        yield f"node {node_id} does not answer"
    if not evidence.knows_members:
        yield "the log contains no member list, so no other node can confirm this copy"
    for other in evidence.beside:
        is_newer = (other.starts, other.last) > (identity.boot_count, evidence.last)  # the log only breaks a tie
        remark = ", which is newer" if is_newer else ""
        yield f"{other.path} holds node {identity.node_id}, too: {_extent(other.starts, other.last.index)}{remark}"


def _extent(starts: int, last_index: int) -> str:
    """Describe how far a directory has come: `3 starts, log up to entry 12`."""
    noun = "start" if starts == 1 else "starts"
    return f"{starts} {noun}, log up to entry {last_index}"


def _question(node_id: NodeId, evidence: Evidence) -> str:
    """Return a text that says what accepting the copy does, and asks what only the operator can know.

    The text begins with a verb, because it completes a sentence that begins with "this".
    """
    lines = [
        f"lets node {node_id} vote with this copy",
        "writes that the node acknowledged after the copy was taken may be lost",
    ]
    on_later_copies = [other for other in evidence.on_copies if evidence.answers[other].last > evidence.last]
    if on_later_copies:
        lines.append(f"node {on_later_copies[0]} runs on a copy with later entries: accept that copy first")
    if evidence.silent:
        noun = "nodes" if len(evidence.silent) > 1 else "node"
        silent_ids = " and ".join(map(str, evidence.silent))
        lines.append(f"continue only if {noun} {silent_ids} will not return, and no later copy of node {node_id} exists")
    if not evidence.knows_members:
        lines.append(f"continue only if node {node_id} has not run on another directory since this copy was taken")
    return "\n".join(lines)


def _confirmed(options: argparse.Namespace, cluster: str, what: str) -> bool:
    """Return whether the operator agrees.

    Without a terminal, `--config` takes the place of `--confirm`, because node.toml names the cluster too.
    """
    is_scripted = options.config is not None and options.confirm is None and not sys.stdin.isatty()
    if is_scripted:
        say(f"warning: this {what}")
        return True
    return said_yes(options, cluster, what)
