"""Reads the configuration file, which has the contexts and names the current context. `editing.py` changes the file.

An unknown key is an error that names the nearest known key.
Source: docs/configuration.md.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from raftctl import signals
from raftctl.advice import see
from raftctl.config.paths import config_path
from raftctl.config.reading import parse_toml, read_text
from raftctl.errors import CtlError

DRIVERS: Final = ("http", "local", "command", "manual", "ssh")
_UNKNOWN: Final = re.compile(r"unknown field `([^`]+)`")
_MISSING: Final = re.compile(r"missing required field `([^`]+)`")
_TIMES: Final = frozenset({"timeout", "request-timeout", "time-limit", "backup-max-age"})


class NodeEntry(msgspec.Struct, frozen=True, rename="kebab", forbid_unknown_fields=True):
    """How runbooks stop, wipe and start one node."""

    driver: str = ""
    """`http` (default), `ssh`, `local`, `command` or `manual`. On etcd, it may also be `kubeadm`, and defaults to the
    context's driver.
    """
    stop: str | None = None
    """Command that stops the node. All node commands need `driver = "command"`."""
    wipe: str | None = None
    """Command that wipes the node."""
    restore: str | None = None
    """Command that undoes the wipe. Without it, a wipe cannot be undone."""
    start: str | None = None
    """Command that starts the node."""
    load: str | None = None
    """On etcd: command that replaces the member's data with the tar file on standard input, for a restore."""
    delete: str | None = None
    """On etcd: command that deletes the old data `{retired}`, for `retired remove`."""
    check: str | None = None
    """Read-only command that tests whether the other commands can work. It runs before the first change."""
    time_limit: str | None = None
    """Time limit of each command; default 5m."""
    member: str | None = None
    """The etcd member's name, which raftctl fills in."""


class ContextEntry(msgspec.Struct, frozen=True, rename="kebab", forbid_unknown_fields=True):
    """One cluster. Relative paths are relative to the file."""

    endpoints: tuple[str, ...]
    """Management URLs of some or all nodes; for etcd, client URLs."""
    engine: str | None = None
    """`raft`, or `etcd` for an etcd cluster."""
    user: str | None = None
    """etcd user name."""
    password_file: str | None = None
    """File with the etcd user's password."""
    cluster_id: str | None = None
    """Id of the cluster; nothing is sent to another cluster. Default: the cluster that the context
    has reached before.
    """
    token_file: str | None = None
    """File with the bearer token."""
    cacert: str | None = None
    """CA certificate of the nodes."""
    cert: str | None = None
    """Certificate of this client."""
    key: str | None = None
    """Private key for `cert`. Default: the `.key` file next to the certificate."""
    insecure_allow_plaintext: bool | None = None
    """`true` lets the token or the password go to other machines without TLS."""
    timeout: str | None = None
    """Time limit of a command; its `--help` shows the default."""
    request_timeout: str | None = None
    """Time limit of one request; default 5s, or 1s for a status poll."""
    output: str | None = None
    """`table`, `wide`, `json`, `jsonl` or `name`."""
    backup_max_age: str | None = None
    """`raftctl health` reports a problem if the last backup is missing or older than this, such as `26h`."""
    sandbox: str | None = None
    """Directory of the nodes that `raftctl dev up` started."""
    manifest: str | None = None
    """Path of etcd's static pod manifest, for the driver `kubeadm`; it names the data directory."""
    driver: str | None = None
    """Driver of each node that `nodes` does not list: `http` (default), `ssh`, `local` or `manual`. On etcd, it
    applies to each member that has no driver of its own.
    """
    nodes: dict[int, NodeEntry] = {}
    """How runbooks treat each node, by id; see the next table."""


class ConfigFile(msgspec.Struct, frozen=True, rename="kebab", forbid_unknown_fields=True):
    """The whole file."""

    current_context: str | None = None
    """The default context."""
    contexts: dict[str, ContextEntry] = {}
    """Clusters by name; see the next table."""


def read_config() -> ConfigFile:
    """Return the contents of the configuration file. If there is no file, the result has no contexts.

    Raises:
        CtlError: `config` if the file cannot be read or is invalid.
    """
    path = config_path()
    return parse(text_of(path), path)


def find_context(fits: Callable[[str, ContextEntry], bool]) -> str | None:
    """Return the name of the first context that fits, or None if none does or the file is unusable.

    A context for which `fits` raises a `CtlError`, such as one with an invalid endpoint, is skipped.
    """
    try:
        contexts = read_config().contexts
    except CtlError:
        return None
    for name, entry in contexts.items():
        with suppress(CtlError):
            if fits(name, entry):
                return name
    return None


def text_of(path: Path | str) -> str:
    """Return the text of the file, or an empty string if there is no file.

    Raises:
        CtlError: `config` if the file cannot be read.
    """
    try:
        return read_text(path)
    except FileNotFoundError:
        return ""


def parse(text: str, path: Path | str) -> ConfigFile:
    """Return the contents of the file at `path`.

    Raises:
        CtlError: `config` if the text is not a valid configuration.
    """
    if not text.strip():
        return ConfigFile()
    document = parse_toml(text, str(path))
    contexts = document.get("contexts", {})
    if not isinstance(contexts, dict):
        raise CtlError("config", f"{path}: contexts is not a table", hint="a context begins with [contexts.NAME]")
    # msgspec's errors do not name the key of a dict, so each context and each node is converted on its own.
    config = _converted({**document, "contexts": {}}, ConfigFile, f"{path}: ")
    return msgspec.structs.replace(config, contexts={name: _context(entry, path, name) for name, entry in contexts.items()})


def _context(written: object, path: Path | str, name: str) -> ContextEntry:
    where = f"{path}: contexts.{name}"
    if not isinstance(written, dict):
        raise CtlError("config", f"{where} is not a table", hint=f"write [contexts.{name}]")
    nodes = written.get("nodes", {})
    if not isinstance(nodes, dict):
        raise CtlError("config", f"{where}.nodes is not a table", hint=f"write [contexts.{name}.nodes.1]")
    entry = _converted({**written, "nodes": {}}, ContextEntry, f"{where}.")
    if not entry.endpoints:
        raise CtlError("config", f"{where}.endpoints is empty", hint="add at least one management URL")
    if entry.driver not in {None, *DRIVERS}:
        raise CtlError("config", f"{where}.driver is {entry.driver!r}", hint=f"use one of {', '.join(DRIVERS)}")
    return msgspec.structs.replace(entry, nodes=dict(_node(node_id, node, where) for node_id, node in nodes.items()))


def _node(node_id: str, written: object, where: str) -> tuple[int, NodeEntry]:
    where = f"{where}.nodes.{node_id}"
    if not node_id.isdecimal():
        raise CtlError("config", f"{where}: a node is named by its id, a positive integer")
    node = _converted(written, NodeEntry, f"{where}.")
    if isinstance(written, dict) and "driver" in written and node.driver not in {*DRIVERS, "kubeadm"}:
        hint = f"use one of {', '.join(DRIVERS)}; on etcd also kubeadm"
        raise CtlError("config", f"{where}.driver is {node.driver!r}", hint=hint)
    return int(node_id), node


def _converted[T](written: object, kind: type[T], where: str) -> T:
    """Return a table as `kind`.

    Raises:
        CtlError: `config` if the table does not fit `kind`. The message names `where` and the key.
    """
    if not isinstance(written, dict):
        raise CtlError("config", f"{where.rstrip('. ')} is not a table")
    try:
        with signals.deferred():  # an interrupt during the first use of a Struct would crash msgspec
            return msgspec.convert({_key(key): _coerced(key, value) for key, value in written.items()}, kind)
    except msgspec.ValidationError as error:
        # msgspec writes, for example: Expected `str`, got `int` - at `$.driver`
        what, _, place = str(error).partition(" - at `$.")
        unknown = _UNKNOWN.search(what)
        missing = _MISSING.search(what)
        if unknown is not None:
            raise CtlError("config", f"{where}{unknown[1]} is not a setting", hint=_nearest_hint(unknown[1])) from error
        if missing is not None:
            raise CtlError("config", f"{where}{missing[1]} is missing") from error
        raise CtlError("config", f"{where}{place.rstrip('`')}: {what[:1].lower()}{what[1:]}") from error


def _key(key: str) -> str:
    """Return the name of a key with hyphens. node.toml has underscores where this file has hyphens."""
    return key.replace("_", "-")


def _coerced(key: str, value: object) -> object:
    """Return a value in the type that its key requires.

    A number is read as a time in seconds, and a string of endpoints becomes a list with that one string.
    """
    if _key(key) in _TIMES and isinstance(value, int | float) and not isinstance(value, bool):
        return str(value)
    if key == "endpoints" and isinstance(value, str):
        return [value]
    return value


def _nearest_hint(unknown: str) -> str:
    """Return a hint with the known key that is most similar to the unknown key."""
    known = [field.encode_name for kind in (ConfigFile, ContextEntry, NodeEntry) for field in msgspec.structs.fields(kind)]
    nearest = difflib.get_close_matches(unknown, known, 1)
    return f"did you mean {nearest[0]}?" if nearest else f"known keys are: {', '.join(sorted(set(known)))}"


def no_such_context(name: str, config: ConfigFile) -> CtlError:
    nearest = difflib.get_close_matches(name, config.contexts, 1)
    known = ", ".join(sorted(config.contexts)) or "none"
    hint = f"did you mean {nearest[0]}?" if nearest else see("context list")
    return CtlError("config", f"there is no context {name!r}; known contexts: {known}", hint=hint)
