"""Which command renews a certificate."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

from raftctl.text import for_shell

FOLDER: Final = "certs"
_MADE_HERE: Final = re.compile(r"ca|node-\d+|client-[a-z0-9-]+")


def cert_command(words: str, folder: Path, *, group: str = "cert") -> str:
    """Return a command of `raftctl cert` or `raftctl token` that works on a folder."""
    return f"raftctl {group} {words}{'' if folder == Path(FOLDER) else f' --dir {for_shell(str(folder))}'}"


def renewing(stem: str, folder: Path) -> str:
    """Return the command that renews `ca`, `node-1` or `client-alice`."""
    kind, _, name = stem.partition("-")
    return cert_command(f"{kind} {name} --renew" if name else f"{kind} --renew", folder)


def folder_of(authority: Path | None) -> Path:
    """Return the folder with the authority's key, if that is beside its certificate, else the
    default.
    """
    return authority.parent if authority is not None and (authority.parent / "ca.key").exists() else Path(FOLDER)


def how_to_renew(path: Path, *, is_of_etcd: bool = False) -> str:
    """Return how to renew a certificate that is in use: only where the authority's key is, a
    command can. Those of etcd are not ours, even if they have the same names.
    """
    if is_of_etcd or _MADE_HERE.fullmatch(path.stem) is None:
        return f"renew {path} where it was made"
    if (path.parent / "ca.key").exists():
        return renewing(path.stem, path.parent)
    return f"where ca.key is: {renewing(path.stem, Path(FOLDER))}; then replace {path} and its key"
