"""Remembers which cluster each context has reached, because few contexts name a `cluster-id`.

The data is in one JSON file in the state directory. If that file cannot be written, nothing is remembered,
and a warning says so.

`known-clusters.json` is one JSON object, with the key `NAME in FILE` for each context and its configuration file.
A missing or unreadable file counts as empty.

A context is *bound* to the cluster that it has reached, and refuses any other. Its entry is in one of three states:

    state                                          `id`     `name`    returned by
    bound                                          set      set       `recall` and `last_reached`
    unbound by `context use`                       empty    set       `last_reached`
    unbound by adding or removing the context      empty    empty     neither

Version 0.2 wrote the context's name alone as the key. raftctl falls back on such an entry if one of
the context's endpoints is among the entry's `nodes`.
"""

from __future__ import annotations

import os
import re
from typing import Final

import msgspec

from raftctl.config.file import read_config
from raftctl.config.locking import exclusive, replace_file
from raftctl.config.paths import config_path, state_path
from raftctl.config.reading import read_bytes
from raftctl.config.warning import warn

_FILE: Final = "known-clusters.json"
_BYTES_MAX: Final = 64 * 1024 * 1024
_HOST_AND_PORT: Final = (
    r"(?:\w+://)?"  # the scheme, if there is one
    r"([^/\s,;]+)"  # HOST or HOST:PORT
    r"[^\s,;]*"  # the path, up to the separator before the next endpoint
)


class KnownCluster(msgspec.Struct, frozen=True, omit_defaults=True):
    """The cluster that a context has reached.

    Attributes:
        nodes: The node id at each endpoint and at each member's URL.
        lost: The id of the cluster that the context reached before, if this cluster started empty in its
            place.
        peers: The peer URLs of each voter of etcd.
        revision: The highest revision of etcd that was seen.
        went_back: Whether a lower revision was seen later. `nodes` and `peers` then describe the earlier
            cluster.
    """

    id: str
    name: str
    nodes: dict[str, int]
    lost: str = ""
    peers: dict[int, tuple[str, ...]] = {}
    revision: int = 0
    went_back: bool = False

    @property
    def is_bound(self) -> bool:
        return bool(self.id)


def recall(context: str) -> KnownCluster | None:
    """Return the cluster that a context has reached."""
    entry = _entry_of(context)
    return entry if entry is not None and entry.is_bound else None


def last_reached(context: str) -> KnownCluster | None:
    """Return the cluster that a context has reached, even if `context use` has unbound it since."""
    entry = _entry_of(context)
    return entry if entry is not None and (entry.is_bound or entry.name) else None


def known_members() -> list[list[str]]:
    """Return the URLs of the members of each cluster that a context has reached."""
    return [list(cluster.nodes) for cluster in _read().values()]


def unbind(context: str, *, is_same: bool = False) -> None:
    """Let a context reach any cluster.

    The members' URLs stay known until the context reaches a cluster, because raftctl polls them before it starts a
    new cluster. That way it notices if an empty node is a member of a cluster that still runs.

    The new entry, which has no id, also hides any entry of version 0.2. Such an entry may belong to a context
    of another configuration file.

    Args:
        context: The name of the context.
        is_same: Whether the context itself is unchanged. It is false for a context that was added or removed,
            for which the cluster's name is forgotten too.
    """
    known = _read()
    entry = known.get(_key(context)) or known.get(context)
    if entry is None:
        return
    kept_name = entry.name if is_same else ""
    unbound = KnownCluster(id="", name=kept_name, nodes=entry.nodes)
    remember(context, unbound)


def remember(context: str, cluster: KnownCluster) -> bool:
    """Store the cluster of a context, and return whether that has succeeded."""
    key = _key(context)
    path = state_path() / _FILE
    if _read().get(key) == cluster:
        return True
    try:
        with exclusive(path):
            replace_file(path, msgspec.json.encode(_read() | {key: cluster}))
    except OSError as error:
        _warn_of_failed_write(context, cluster, f"{path} cannot be written: {error.strerror}")
        return False
    return True


def _warn_of_failed_write(context: str, unsaved: KnownCluster, why: str) -> None:
    """Warn, unless the context is already bound to this cluster, so that only details of the entry are out of date."""
    if not unsaved.is_bound:
        warn(f"context {context} stays bound to its earlier cluster, as {why}")
        return
    stored = recall(context)
    if stored is not None and stored.id == unsaved.id:
        return
    warn(
        why,
        f"the cluster of context {context} cannot be remembered, so another cluster at its addresses would not be noticed",
        f'set RAFTCTL_STATE to a writable directory, or write cluster-id = "{unsaved.id}" into the context',
    )


def _key(context: str) -> str:
    """Return the key of a context in the state file: the context's name and the path of the configuration file.

    Symbolic links are not resolved, because the target of a mounted file moves with each update.
    """
    return f"{context} in {os.fsencode(config_path().absolute()).decode(errors='backslashreplace')}"


def _entry_of(context: str) -> KnownCluster | None:
    entries = _read()
    return entries.get(_key(context)) or _entry_of_version_0_2(context, entries)


def _entry_of_version_0_2(context: str, entries: dict[str, KnownCluster]) -> KnownCluster | None:
    """Return the entry under the context's name alone, unless its endpoints show that it is of another context."""
    entry = entries.get(context)
    if entry is None or (configured := read_config().contexts.get(context)) is None:
        return None
    endpoints = re.findall(_HOST_AND_PORT, " ".join(configured.endpoints).lower())
    return entry if any(_is_at(url, endpoint) for url in entry.nodes for endpoint in endpoints) else None


def _is_at(url: str, endpoint: str) -> bool:
    """Return whether a URL is at `endpoint`, which is HOST:PORT, or HOST for any port, in lower case."""
    host_and_port = url.lower().partition("://")[2].partition("/")[0]
    return host_and_port == endpoint or host_and_port.startswith(f"{endpoint}:")


def _read() -> dict[str, KnownCluster]:
    try:
        return msgspec.json.decode(read_bytes(state_path() / _FILE, _BYTES_MAX), type=dict[str, KnownCluster])
    except OSError, msgspec.MsgspecError, UnicodeDecodeError:
        return {}
