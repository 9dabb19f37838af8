"""Reads YAML as etcd and the kubelet do, and edits it without changing its comments or layout.

Their parser is a port of libyaml, which accepts tabs where PyYAML's own parser does not. They read only the first document.

A *node* is a node of the YAML tree. Its `id` is `scalar`, `sequence` or `mapping`, and its `value` is accordingly a string,
a list of nodes, or a list of pairs of nodes. `start_mark.index` and `end_mark.index` are its offsets in the text.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

lazy import yaml

from raftctl.errors import usage


class Edit(NamedTuple):
    """The text that replaces the characters from `start` to just before `end`."""

    start: int
    end: int
    text: str


def edited(source: str, edits: Sequence[Edit]) -> str:
    for edit in sorted(edits, reverse=True):  # from the end, so that the other offsets stay valid
        source = source[: edit.start] + edit.text + source[edit.end :]
    return source


def compose(data: bytes, encoding: str, where: str) -> tuple[str, Any]:
    """Return the text of a file and its root node, which is None for an empty file. Merge keys are resolved.

    Raises:
        CtlError: `usage` if the file is not YAML.
    """
    parser: Any = getattr(yaml, "CSafeLoader", yaml.SafeLoader)  # PyYAML may have been built without libyaml
    bases = (parser,) if issubclass(parser, yaml.composer.Composer) else (yaml.composer.Composer, parser)

    class Loader(*bases):  # type: ignore[misc]
        """Has the composer in Python, because the one in C crashes on deep nesting."""

        def __init__(self, text: str) -> None:
            parser.__init__(self, text)
            yaml.composer.Composer.__init__(self)

        def compose_mapping_node(self, anchor: Any) -> Any:
            node = super().compose_mapping_node(anchor)
            self.flatten_mapping(node)
            return node

    try:
        source = data.decode(encoding)
        loader = Loader(source)
        return source, loader.get_node() if loader.check_node() else None
    except UnicodeDecodeError as error:
        raise usage(f"{where} is not valid {error.encoding.upper()}", "save that file as UTF-8") from error
    except (yaml.YAMLError, RecursionError) as error:
        mark = getattr(error, "problem_mark", None)
        place = f" at line {mark.line + 1}" if mark is not None else ""
        raise usage(f"{where} is not valid YAML{place}", "correct that file") from error


def is_a(node: Any, kind: str) -> bool:
    return node is not None and node.id == kind
