"""Tells the operator of `cluster apply` what the certificate directory lacks, so that no machine is left out silently.

An operator's copy has a *gap* if it lacks a node, a certificate, a key, or the note that a node was removed, for example
because a colleague has made the change in another copy.
"""

from __future__ import annotations

from collections.abc import Mapping

from raftctl.actions.reports.inventory import Inventory
from raftctl.advice import NAME, Advice, Command
from raftctl.cluster.observation import Observation
from raftctl.credentials.certificate_folder import CertificateFolder
from raftctl.credentials.machine_notes import how_to_record, notes_of
from raftctl.errors import CtlError
from raftctl.runbook.apply.delivery import host_in
from raftctl.session import Session
from raftctl.text import node_list


def warn_of_gaps(session: Session, folder: CertificateFolder, inventory: Inventory) -> None:
    """Name the machines that the run leaves out, and the members that this copy of the directory lacks."""
    warn = session.output.warn
    for node, url in inventory.unclear.items():
        anew = Command("cluster new", NAME, host_in(url))
        hint = Advice(how_to_record(folder, node), "to use its machine, then run", folder.command(anew))
        warn(f"node {node} ({host_in(url)}) is left out, as it seems to be a former member", hint)
    removed_without_note = inventory.removed.keys() - notes_of(folder).former
    for node in sorted(removed_without_note):
        host = host_in(inventory.removed[node])
        session.output.note(f"node {node} ({host}) was removed from the cluster; a new node there needs a new id")
    for machine_directory in folder.unmatched_machines():
        warn(
            f"{machine_directory}/ is left out, because its certificate is not in {folder.path}",
            "get the latest copy of both",
        )
    if not_in_copy := sorted(inventory.members.keys() - folder.node_ids()):
        warn(
            f"this copy of the directory lacks {node_list(not_in_copy)}, whose settings and certificates stay as they are",
            "get the latest copy",
        )


def explain_errors(
    folder: CertificateFolder, inventory: Inventory, observed: Observation, errors: Mapping[int, CtlError]
) -> None:
    """Add a hint to each error that a gap in the directory may have caused."""
    has_cluster = bool(inventory.members)
    for node, error in errors.items():
        if error.code == "command_failed" and observed.status(node) is None and (hint := how_to_get_key(folder, node)):
            error.add_hint(hint)
        if error.code == "unreachable" and has_cluster and node in inventory.new:
            error.add_hint(how_to_record(folder, node))


def how_to_get_key(folder: CertificateFolder, node: int) -> str:
    """Return a sentence if a node's certificate is not sent for lack of its key, or ""."""
    stem = f"node-{node}"
    if stem not in folder.machines or folder.has_key(stem):
        return ""
    return f"to install its certificate, get {folder.key(stem)} from the copy that issued it"
