"""Merges a node.toml into that of the machine, which may have been edited there, and checks the result."""

from __future__ import annotations

import json
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

lazy import tomlkit  # on a machine, it comes from the node's environment: see `borrow_packages`

from raft_engine.common.installer.differences import of_setting
from raft_engine.common.installer.machine import ETC, ROOT, Changes, InstallError, run, text_of
from raft_engine.common.settings.node_toml import as_plain_toml, parse_node_toml

Settings = dict[str, Any]
"""Values by their full names, such as `tls.cert`."""
SETTINGS_FILE: Final = ETC / "node.toml"
TUNING: Final = ("raft.", "storage.", "kv.", "security.trusted_proxies", "tls.refuse", "tls.accept_expired")
"""The settings that only an operator writes, and that fit every machine of a cluster, except for `PER_NODE`."""
PER_NODE: Final = frozenset({"raft.leader_priority"})
"""The settings among `TUNING` that are meant to differ between nodes."""
RELOADED: Final = ("tls.", "security.")
"""The settings that need no restart."""


def parse_settings(text: str) -> Settings:
    """Return the settings in a text.

    Raises:
        ValueError: The text is not TOML.
    """
    return _flat(parse_node_toml(text), "")


def present_settings() -> Settings:
    """Return the settings on this machine. There are none if the file is missing, or is not TOML."""
    try:
        return parse_settings(text_of(SETTINGS_FILE))
    except ValueError:
        return {}


def _flat(table: Mapping[str, Any], prefix: str) -> Settings:
    settings: Settings = {}
    for key, value in table.items():
        if isinstance(value, dict):
            settings |= _flat(value, f"{prefix}{key}.")
        else:
            settings[prefix + key] = value
    return settings


def differing(one: Settings, other: Settings) -> list[str]:
    return [name for name in one | other if one.get(name) != other.get(name)]


def overlaid(settings: Settings, values: Settings) -> Settings:
    """Return the settings, with `values` replacing theirs. A value of None removes a setting."""
    return {name: value for name, value in (settings | values).items() if value is not None}


def described(old: Settings, new: Settings) -> list[str]:
    """Return a line of a plan for each setting that differs."""
    return [str(of_setting(name, old.get(name), new.get(name))) for name in differing(old, new)]


def merged(present: Settings, sent: Settings, last_sent: Settings) -> Settings:
    """Return the settings that were sent, except those that were edited on the machine.

    A setting counts as edited if its `present` value differs from `last_sent`. A machine that was set up by hand has
    no `last_sent`. It keeps all its values, and gets only those `TUNING` settings that it does not set itself.

    An edited `tls.refuse` is joined with the list that was sent. An unedited one is replaced like any other setting,
    and the installer requires `--allow-revoked` if that would admit a refused certificate again.
    """
    edits = _edits_on_machine(present, sent, last_sent)
    return overlaid(sent, edits | _joined_refusals(edits, sent))


def _joined_refusals(edits: Settings, sent: Settings) -> Settings:
    """Return `tls.refuse` with the items of both sides, or no setting unless it was both edited and sent as a list."""
    if "tls.refuse" not in edits:
        return {}
    refused_here = edits["tls.refuse"] or []
    refused_by_sender = sent.get("tls.refuse")
    if not isinstance(refused_here, list) or not isinstance(refused_by_sender, list):
        return {}
    return {"tls.refuse": list(dict.fromkeys(refused_here + refused_by_sender))}


def _edits_on_machine(present: Settings, sent: Settings, last_sent: Settings) -> Settings:
    """Return the value of each setting that was edited on the machine, with None for one that was removed there."""
    if not present:
        return {}
    if last_sent:
        baseline = last_sent
    else:
        # The machine was set up by hand, so every difference from `sent` counts as an edit. But a `TUNING` setting
        # that the machine lacks must not count as removed there, so the baseline lacks it too.
        baseline = {name: value for name, value in sent.items() if not name.startswith(TUNING)}
    return {name: present.get(name) for name in differing(present, baseline)}


def with_settings(text: str, settings: Settings) -> str:
    """Return a node.toml with other settings and the same comments."""
    document: Any = tomlkit.parse(as_plain_toml(text))
    for name in differing(parse_settings(text), settings):
        *sections, key = name.split(".")
        table = document
        for section in sections:
            table = table.setdefault(section, tomlkit.table())
        if name in settings:
            table[key] = settings[name]
        else:
            del table[key]
    empty_sections = [name for name, value in document.items() if value == {}]
    for section in empty_sections:
        del document[section]
    return tomlkit.dumps(document)


def put_settings(present: Settings, settings: Settings, changes: Changes) -> None:
    """Add the change that gives the machine's node.toml these settings."""
    if lines := described(present, settings):
        changes.report.changes += lines
        changes.put(SETTINGS_FILE, with_settings(text_of(SETTINGS_FILE), settings))


def why_invalid(settings: Settings, credentials: Mapping[str, str], environment: Path, options: Sequence[str] = ()) -> str:
    """Return why the version in `environment` would not start, or "".

    Args:
        credentials: The text of each setting's file.
        options: Further options of `check-config`.
    """
    with tempfile.TemporaryDirectory(prefix="raft-", dir=ROOT / "run") as directory:
        # In the trial directory, each credential is a file that is named after its setting.
        credential_paths = {name: name for name in credentials if name in settings}
        trial = settings | credential_paths | {"data_dir": "data"}
        lines = [f"{name} = {json.dumps(value, default=str, ensure_ascii=False)}\n" for name, value in trial.items()]
        files = {**credentials, "node.toml": "".join(lines)}
        for name, text in files.items():
            Path(directory, name).touch(0o600)
            Path(directory, name).write_text(text, "utf-8")
        try:  # with a relative path, the error does not name this temporary directory
            run(environment / "bin/raft-engine", "check-config", "--config", Path("node.toml"), *options, cwd=directory)
        except (InstallError, OSError) as error:
            message = str(error)
            for name in credential_paths:  # errors about certificates have absolute paths
                message = message.replace(str(Path(directory, name).resolve()), str(settings[name]))
            return message
    return ""
