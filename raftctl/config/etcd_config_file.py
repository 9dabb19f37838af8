"""Reads and edits the file that etcd's option `--config-file` names.

Source: `configFromFile` in etcd's server/embed/config.go. It turns YAML into JSON, whose keys Go matches in any case.
"""

from __future__ import annotations

import codecs
import json
from collections.abc import Mapping
from typing import Any, Final

from raftctl.config.yaml_nodes import Edit, compose, edited, is_a
from raftctl.errors import CtlError, or_error, usage

_MARKS: Final = {codecs.BOM_UTF8: "utf-8", codecs.BOM_UTF16_LE: "utf-16-le", codecs.BOM_UTF16_BE: "utf-16-be"}
"""The byte order marks that etcd accepts, and their encodings."""


class EtcdConfigFile:
    """A configuration of etcd in YAML or JSON.

    Args:
        where: The file, for messages.

    Attributes:
        options: The text of each option that has a single value.

    Raises:
        CtlError: `usage` if the file is not a mapping in YAML.
    """

    def __init__(self, data: bytes, where: str) -> None:
        self._where = where
        self._mark = next((mark for mark in _MARKS if data.startswith(mark)), b"")
        self._encoding = _MARKS.get(self._mark, "utf-8")
        self._source, self._root = compose(data.removeprefix(self._mark), self._encoding, where)
        if not is_a(self._root, "mapping"):
            raise usage(f"{where} is not a configuration of etcd", "correct that file")
        scalars = [(key.value, value) for key, value in self._root.value if is_a(key, "scalar") and is_a(value, "scalar")]
        # The last of several spellings counts, and the JSON has sorted keys.
        self._nodes = {name.lower(): value for name, value in sorted(dict(scalars).items())}
        self.options: dict[str, str] = {name: node.value for name, node in self._nodes.items() if not _is_null(node)}

    @property
    def forces_new_cluster(self) -> bool:
        return self.options.get("force-new-cluster", "").lower() in {"true", "yes", "y", "on"}

    def with_options(self, wanted: Mapping[str, str]) -> bytes | None:
        """Return the file with these options, or None if reading the result back shows any other change."""
        changes = {name: value for name, value in wanted.items() if self.options.get(name) != value}
        edits = [self._replacement(self._nodes[name], value) for name, value in changes.items() if name in self._nodes]
        if missing := {name: value for name, value in changes.items() if name not in self._nodes}:
            edits.append(self._addition(missing))
        data = self._mark + edited(self._source, edits).encode(self._encoding)
        result = or_error(EtcdConfigFile, data, self._where)
        return None if isinstance(result, CtlError) or result.options != {**self.options, **wanted} else data

    def _replacement(self, node: Any, value: str) -> Edit:
        start = node.start_mark.index
        old = self._source[start : node.end_mark.index].rstrip()  # a block scalar includes its line ends
        return Edit(start, start + len(old), ("" if old else " ") + json.dumps(value, ensure_ascii=False))

    def _addition(self, options: Mapping[str, str]) -> Edit:
        """Return the edit that adds options: after an opening brace, or else as the last lines."""
        if self._root.flow_style:
            at = self._root.start_mark.index + 1
            return Edit(at, at, json.dumps(options, ensure_ascii=False)[1:-1] + ", ")
        at = self._root.end_mark.index
        newline = "\r\n" if "\r\n" in self._source else "\n"
        indent = " " * self._root.start_mark.column
        lines = [f"{indent}{name}: {json.dumps(value, ensure_ascii=False)}{newline}" for name, value in options.items()]
        return Edit(at, at, ("" if self._source[at - 1] in "\r\n" else newline) + "".join(lines))


def _is_null(node: Any) -> bool:
    return bool(node.tag == "tag:yaml.org,2002:null")
