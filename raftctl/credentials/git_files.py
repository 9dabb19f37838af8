"""Writes the `.gitignore` and the `.gitattributes` of a cluster's directory.

The tokens files are not ignored. They hold only hashes, and git is how a revocation reaches the other copies.
The machines' copies are tracked too, because `raft-engine install` reads them in a clone. Git merges those copies by
keeping the lines of both sides, so that a conflict shows only in the certificate directory.
"""

from __future__ import annotations

from typing import Final

from raft_engine.common.system.paths import exists
from raftctl.config.reading import read_bytes
from raftctl.credentials.certificate_folder import CertificateFolder
from raftctl.credentials.secret_files import PUBLIC, NewFile
from raftctl.errors import os_errors_as

_SECTIONS: Final = {
    ".gitignore": (
        "# raftctl: the keys, tokens, access files and data of cluster {cluster}.",
        *("*.key", "*.token", "/*-{cluster}.toml", "*.raftbackup", "/{domain}-*/data*"),
    ),
    ".gitattributes": (
        "# raftctl: the machines' copies of the tokens file of cluster {cluster}.",
        "/{domain}-*/tokens merge=union",
    ),
}
"""The heading and the lines of each file."""


def write_git_files(folder: CertificateFolder, cluster: str) -> None:
    """Add the lines to the files next to the certificate directory, once. Later edits of them are kept."""
    for name, section in _SECTIONS.items():
        path = folder.path.parent / name
        with os_errors_as("config", f"{path} cannot be read"):
            present = read_bytes(path) if exists(path) else b""
        heading, *lines = (line.format(cluster=cluster, domain=cluster.lower()).encode() for line in section)
        if heading not in present:
            earlier = [present] if present else []
            folder.write([NewFile(path, b"\n".join([*earlier, heading, *lines, b""]), PUBLIC)], replaces=True)
