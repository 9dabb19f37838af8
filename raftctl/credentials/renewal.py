"""Which command renews a certificate."""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import Final

from raft_engine.common.system.paths import exists
from raftctl.advice import Advice, Command

FOLDER: Final = "certs"
_MADE_HERE: Final = re.compile(r"ca|node-\d+|client-[a-z0-9-]+")


def in_folder(command: Command, folder: Path) -> Command:
    """Return a command of `raftctl cert`, `token` or `cluster` that works on a directory of certificates."""
    return command if folder.absolute() == Path(FOLDER).absolute() else command.with_options(dir=folder)


def renewing(stem: str, folder: Path) -> Command:
    """Return the command that renews `ca`, `node-1` or `client-alice`."""
    return in_folder(Command("cert ca", renew=True) if stem == "ca" else Command("cert renew", stem), folder)


def folder_beside(authority: Path | None) -> Path | None:
    """Return the directory of the CA's certificate, unless it is only a client's or a node's copy.

    `authority` is the path of that certificate. The cluster's own directory is recognised by the CA's key. The
    operator may keep the key elsewhere, so the directory is also recognised by its tokens file. But a node's
    directory has a tokens file too, so a directory with a node.toml and without the key does not count.
    """
    if authority is None:
        return None
    folder = authority.parent
    if os.path.lexists(folder / "ca.key"):
        return folder
    if os.path.lexists(folder / "tokens") and not os.path.lexists(folder / "node.toml"):
        return folder
    return None


def folder_of(authority: Path | None) -> Path:
    """Return the same as `folder_beside`, but with the default directory in place of None."""
    return folder_beside(authority) or Path(FOLDER)


def how_to_renew(path: Path, *, is_of_etcd: bool = False) -> Advice:
    """Return how to renew a certificate that is in use.

    A command can renew the certificate only on the machine with the CA's key. raftctl issues no certificates
    for etcd, even if etcd's files have the same names.
    """
    if is_of_etcd or _MADE_HERE.fullmatch(path.stem) is None:
        return Advice(f"renew {path} with the tool that issued it")
    if exists(path.parent / "ca.key"):
        return Advice(renewing(path.stem, path.parent))
    return Advice("on the machine that has ca.key", renewing(path.stem, Path(FOLDER)), f"then replace {path} and its key")
