"""Finds, for `doctor`, the removed nodes that still run, and the systemd timers that no member runs any more.

An example is the timer that saves backups. The search needs no ssh.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator

from raft_engine.common.installer.timers import TIMERS
from raftctl.actions.reports.inventory import ask_nodes, evidence_about, take_inventory
from raftctl.checks.diagnosis import Leftovers, LostTimer
from raftctl.cluster.observation import Observation
from raftctl.config.known_clusters import last_reached
from raftctl.credentials.certificate_folder import CertificateFolder
from raftctl.credentials.folder_context import folders_of
from raftctl.credentials.machine_notes import NOWHERE, notes_of
from raftctl.session import Session


def find_leftovers(session: Session, observed: Observation) -> Leftovers:
    """Return what is left. Without the cluster's directory, only the nodes that the context has seen are known."""
    folders = folders_of(session.settings)
    if not folders:
        return Leftovers(_remembered_nodes_that_still_run(session, observed))
    folder = folders[0]
    inventory = take_inventory(session, folder, observed)
    still_running = {node: url for node, url in inventory.removed.items() if node in inventory.answering}
    return Leftovers(still_running, [*_lost_timers(folder, inventory.removed)], folder.path)


def _remembered_nodes_that_still_run(session: Session, observed: Observation) -> dict[int, str]:
    """Return the URL of each node that the context has seen in this cluster, that was removed, and that still answers."""
    remembered = last_reached(session.settings.context_name or "")
    if remembered is None or remembered.id != observed.cluster_id:
        return {}
    urls = {node: url for url, node in remembered.nodes.items() if node not in observed.membership.nodes}
    answers = ask_nodes(session, observed, urls)
    return {node: urls[node] for node in sorted(evidence_about(session, observed, answers, answers).removed)}


def _lost_timers(folder: CertificateFolder, removed: Collection[int]) -> Iterator[LostTimer]:
    """Yield the timers that were installed only on removed machines, or that their machines no longer have.

    The notes in the tokens file say on which machines a timer was installed.
    """
    notes = notes_of(folder)
    removed_machine_may_run = any(node not in notes.decommissioned for node in removed)
    for name, timer in TIMERS.items():
        token_ids = {line.id for line in folder.tokens() if line.name == timer.owner}
        has_token = bool(token_ids)
        installations = sorted(note for note in notes.timers if note.name == name)
        if has_token:  # an installation whose token was revoked no longer counts
            installations = [note for note in installations if note.token_id in token_ids]
        missing_token_ids = {note.token_id for note in installations if note.node == NOWHERE}
        installations = [note for note in installations if note.node != NOWHERE]

        if installations:
            if all(note.node in removed or note.token_id in missing_token_ids for note in installations):
                yield LostTimer(name, installations[0].node, has_token=has_token)
        elif has_token and removed_machine_may_run:
            # The token shows that the timer was installed, but no note says where. It may be on a removed machine.
            yield LostTimer(name, None, has_token=True)
