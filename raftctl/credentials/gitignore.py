"""Writes the `.gitignore` of a cluster's directory.

The tokens files are not ignored. They hold only hashes, and git is how a revocation reaches the other copies.
"""

from __future__ import annotations

from typing import Final

from raftctl.config.reading import read_bytes
from raftctl.credentials.certificate_folder import CertificateFolder
from raftctl.credentials.secret_files import PUBLIC, NewFile
from raftctl.errors import os_errors_as

_HEADING: Final = "# raftctl: the keys, tokens, access files and data of cluster {cluster}."
_PATTERNS: Final = ("*.key", "*.token", "/*-{cluster}.toml", "*.raftbackup", "/{domain}-*/data*")


def ignore_secrets(folder: CertificateFolder, cluster: str) -> None:
    """Add the patterns to the `.gitignore` next to the certificate directory, once. Later edits of them are kept."""
    path = folder.path.parent / ".gitignore"
    with os_errors_as("config", f"{path} cannot be read"):
        present = read_bytes(path) if path.exists() else b""
    heading = _HEADING.format(cluster=cluster).encode()
    if heading in present:
        return
    patterns = [pattern.format(cluster=cluster, domain=cluster.lower()).encode() for pattern in _PATTERNS]
    earlier = [present] if present else []
    folder.write([NewFile(path, b"\n".join([*earlier, heading, *patterns, b""]), PUBLIC)], replaces=True)
