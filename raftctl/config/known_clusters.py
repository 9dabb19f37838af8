"""Remembers which cluster each context has reached, as a configuration file seldom says so.

One JSON file in the state directory. It is a convenience: without it, or where it cannot be
written, nothing is remembered.
"""

from __future__ import annotations

import contextlib
import os
import threading
from typing import Final

import msgspec

from raftctl.config.paths import state_path

_FILE: Final = "known-clusters.json"
_writing: Final = threading.Lock()
"""Threads of one process; of two processes, the later one counts."""


class KnownCluster(msgspec.Struct, frozen=True, omit_defaults=True):
    """The cluster of a context.

    `nodes`: the node id at each endpoint and member's URL. `lost`: the id of the cluster that the
    context reached before, if this one began empty in its place. `peers`: the peer URLs of each voter
    of etcd.
    """

    id: str
    name: str
    nodes: dict[str, int]
    lost: str = ""
    peers: dict[int, tuple[str, ...]] = {}


def recall(context: str) -> KnownCluster | None:
    """Return the cluster that a context has reached."""
    return _read().get(context)


def remember(context: str, cluster: KnownCluster | None) -> None:
    """Keep the cluster of a context; None: forget it."""
    with _writing:
        _change(context, cluster)


def _change(context: str, cluster: KnownCluster | None) -> None:
    known = _read()
    if known.get(context) == cluster:
        return
    known.pop(context, None)
    if cluster is not None:
        known[context] = cluster
    path = state_path() / _FILE
    new = path.with_name(f"{_FILE}.{os.getpid()}")
    with contextlib.suppress(OSError):
        path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        new.write_bytes(msgspec.json.encode(known))
        new.replace(path)


def _read() -> dict[str, KnownCluster]:
    try:
        return msgspec.json.decode((state_path() / _FILE).read_bytes(), type=dict[str, KnownCluster])
    except (OSError, msgspec.MsgspecError, UnicodeDecodeError):
        return {}
