"""The comments in `certs/tokens` that record removed nodes, and where the timers run.

    # removed: node 4 at https://10.0.0.4:9101
    # decommissioned: node 3
    # timer: backups on node 1 with token 5f3a9c1e

A second note of a timer, with the node `NOWHERE`, says that the machine of the first note no longer has that timer.

The notes are comments in the tokens file, so that they are shared together with its revocations, and so that earlier
releases keep them. Their order means nothing, so two copies can be merged by keeping the lines of both. The machines get
only the notes of decommissioned nodes, whose certificates they then refuse.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final, NamedTuple

from raft_engine.common.installer.clients import DECOMMISSIONED, decommissioned_in
from raft_engine.common.system.paths import exists
from raftctl.advice import Advice
from raftctl.config.locking import exclusive
from raftctl.config.reading import read_text
from raftctl.config.warning import warn
from raftctl.credentials.certificate_folder import CertificateFolder
from raftctl.credentials.secret_files import NewFile
from raftctl.errors import CtlError

NOWHERE: Final = 0
"""The node of a timer that runs on no machine."""


def _comment(pattern: str) -> re.Pattern[str]:
    return re.compile(rf"^[ \t]*#[ \t]*{pattern}[ \t]*$\n?", re.MULTILINE)


_REMOVED: Final = _comment(r"removed: node ([0-9]{1,20})(?: at ([!-~]+))?")
_TIMER: Final = _comment(r"timer: (backups|repairs) on node ([0-9]{1,20}) with token ([0-9a-f]+)")


class TimerNote(NamedTuple):
    name: str
    node: int
    token_id: str


@dataclass
class MachineNotes:
    """What the comments say. `removed` has each node's last URL, or "" if a line was written without one."""

    removed: dict[int, str]
    decommissioned: set[int]
    timers: set[TimerNote]

    @property
    def former(self) -> set[int]:
        return {*self.removed, *self.decommissioned}

    def readmit(self, members: Collection[int]) -> None:
        """Forget the removal of nodes that were added again."""
        self.removed = {node: url for node, url in self.removed.items() if node not in members}
        self.decommissioned -= {*members}

    def lines(self) -> list[str]:
        lines = []
        for node, url in sorted(self.removed.items()):
            lines.append(f"# removed: node {node} at {url}" if url else f"# removed: node {node}")
        lines += [f"# decommissioned: node {node}" for node in sorted(self.decommissioned)]
        lines += [f"# timer: {one.name} on node {one.node} with token {one.token_id}" for one in sorted(self.timers)]
        return lines


def parse_notes(text: str) -> MachineNotes:
    return MachineNotes(
        removed={int(node): url for node, url in sorted(_REMOVED.findall(text))},
        decommissioned=decommissioned_in(text),
        timers={TimerNote(name, int(node), token_id) for name, node, token_id in _TIMER.findall(text)},
    )


def without_notes(text: str) -> str:
    for pattern in (_REMOVED, DECOMMISSIONED, _TIMER):
        text = pattern.sub("", text)
    return text


def notes_of(folder: CertificateFolder) -> MachineNotes:
    return parse_notes(_text_of(folder))


@contextmanager
def changing_notes(folder: CertificateFolder) -> Iterator[MachineNotes]:
    """Yield the notes, and write them back if the block has changed them.

    The notes record what is already done, so a failure to write them is only a warning.
    """
    with exclusive(folder.tokens_file):
        text = _text_of(folder)
        notes = parse_notes(text)
        yield notes
        if notes == parse_notes(text):
            return
        changed = "".join(f"{line}\n" for line in notes.lines()) + without_notes(text)
        try:
            folder.write([NewFile(folder.tokens_file, changed.encode())], replaces=True)
        except CtlError as error:
            warn(f"removed nodes and timers were not recorded: {error.message}")


def how_to_give_up(folder: CertificateFolder, node: int) -> Advice:
    """Return how to stop trying to disable the machine of a removed node."""
    return Advice(
        f"If its machine is gone for good, add this line to {folder.tokens_file}:", f"# decommissioned: node {node}"
    )


def how_to_record(folder: CertificateFolder, node: int) -> Advice:
    return Advice(f"if node {node} was removed, add this line to {folder.tokens_file}:", f"# removed: node {node}")


def _text_of(folder: CertificateFolder) -> str:
    return read_text(folder.tokens_file) if exists(folder.tokens_file) else ""
