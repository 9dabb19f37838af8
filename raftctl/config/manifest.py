"""Reads and edits the manifest of etcd's static pod.

A member that rejoins needs a new value of `--initial-cluster`. If that edit matches nothing, the member
starts as a cluster of its own, so the reader and the writer must accept the same forms. Both work on the
nodes of `yaml_nodes.py`. The writer replaces only the text of those nodes, which keeps comments and layout,
and reads its result back.

Source: Kubernetes' reference of Pod; etcd's server/etcdmain/config.go.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path, PurePosixPath
from typing import Any, Final, NamedTuple

from raftctl.config.reading import read_bytes
from raftctl.config.yaml_nodes import Edit, compose, edited, is_a
from raftctl.errors import CtlError, or_error, os_errors_as

_BYTES_MAX: Final = 1 << 20
_AN_OPTION: Final = re.compile(r"--?[a-z]")
"""Matches the start of an option, which may have one dash or two."""
_ETCD_OPTION: Final = re.compile(r"--?(?:name|data-dir|(?:listen|advertise|initial)-[a-z-]+)(?:=|$)")
"""Matches options that only etcd has. They show which words belong to etcd, and not to a shell or another wrapper."""
_PLAIN: Final = re.compile(r"--[\w=,:/.@%+\[\]-]*\w")
"""Matches an option that needs no quotes as an item of a block sequence in YAML."""


def options_of(words: Sequence[str]) -> Iterator[tuple[str, str, int]]:
    """Yield the name and the value of each option of etcd, and the index of the word that has the value.

    An option that is directly followed by another option counts as a switch, such as --client-cert-auth. A
    fixed list would not work, because the versions of etcd have different switches.
    """
    at = 0
    while at < len(words):
        name, equals, value = words[at].removeprefix("-").removeprefix("-").partition("=")
        is_option = words[at].startswith("-") and name != ""
        is_followed_by_value = at + 1 < len(words) and _AN_OPTION.match(words[at + 1]) is None
        if not is_option:
            at += 1
        elif equals:  # --name=value
            yield name, value, at
            at += 1
        elif is_followed_by_value:  # --name value
            yield name, words[at + 1], at + 1
            at += 2
        else:  # --switch
            yield name, "true", at
            at += 1


class _Setting(NamedTuple):
    """One place where an option is set. `node` is the scalar that has its value."""

    name: str
    value: str
    node: Any


class Manifest:
    """The container of etcd in a static pod.

    Args:
        where: The file, for messages.

    Attributes:
        options: The options of etcd by name, from `command`, `args` and the variables `ETCD_*`.

    Raises:
        CtlError: `usage` if the text is not YAML.
    """

    def __init__(self, data: bytes, where: str) -> None:
        self.where = where
        self._source, root = compose(data, "utf-8-sig", where)
        self._spec = _field(root, "spec")
        self._container = _container_of_etcd(self._spec)
        command_line = _items(self._container, "command") + _items(self._container, "args")
        self._word_nodes = [node for node in command_line if is_a(node, "scalar")]
        self._settings = [*self._variables(), *self._flags()]
        # If an option is set more than once, the last setting counts, so a flag overrides a variable.
        self.options = {setting.name: setting.value for setting in self._settings}

    def _flags(self) -> Iterator[_Setting]:
        for name, value, at in options_of([node.value for node in self._word_nodes]):
            yield _Setting(name, value, self._word_nodes[at])

    def _variables(self) -> Iterator[_Setting]:
        for variable in _items(self._container, "env"):
            name = _string(variable, "name")
            value = _string(variable, "value")
            if name.startswith("ETCD_") and value:
                yield _Setting(name.removeprefix("ETCD_").lower().replace("_", "-"), value, _field(variable, "value"))

    def on_host(self, option: str) -> str | None:
        """Return the host's path of the directory that an option names, or None if no hostPath contains the directory."""
        if self.options.get("config-file"):  # etcd then ignores all other options
            return None
        path = PurePosixPath(self.options.get(option, ""))
        if not path.is_absolute() or "$(" in str(path):  # Kubernetes replaces $(NAME) with a variable
            return None
        mount = _innermost_mount(self._container, path)
        if mount is None:
            return None
        host_path = _host_path_of(self._spec, _string(mount, "name"))
        if host_path is None:
            return None
        below_mount = path.relative_to(_string(mount, "mountPath"))
        return str(PurePosixPath(host_path, _string(mount, "subPath"), below_mount))

    def joining(self, initial_cluster: str) -> bytes:
        """Return the manifest with which an empty member joins these members.

        Raises:
            CtlError: `refused` if the edited manifest would not have that effect.
        """
        for option in ("config-file", "discovery", "discovery-srv", "discovery-endpoints"):
            if self.options.get(option):
                raise self._refusal(f"it has --{option}, which replaces --initial-cluster")
        wanted = {"initial-cluster": initial_cluster, "initial-cluster-state": "existing"}
        data = self._source_with_options(wanted).encode()
        result = or_error(Manifest, data, self.where)
        if isinstance(result, CtlError) or result.options != self.options | wanted:
            raise self._refusal("--initial-cluster cannot be set in it")
        return data

    def _source_with_options(self, wanted: Mapping[str, str]) -> str:
        """Return the text with these options. An existing option is replaced, and a new option is added
        before another option.
        """
        edits = [self._replacement(one, wanted[one.name]) for one in self._settings if one.name in wanted]
        new_options = [f"--{name}={value}" for name, value in wanted.items() if name not in self.options]
        first_of_etcd = next((node for node in self._word_nodes if _ETCD_OPTION.match(node.value)), None)
        if first_of_etcd is not None:  # otherwise nothing is added, which the caller notices when it reads the result back
            edits.append(self._insertion(new_options, first_of_etcd.start_mark.index))
        return edited(self._source, edits)

    def _replacement(self, setting: _Setting, value: str) -> Edit:
        """Return the edit that gives a setting a new value, and keeps a `--name=` that stands in the same scalar."""
        start = setting.node.start_mark.index
        name_part = setting.node.value.removesuffix(setting.value)  # `--name=`, or "" if the scalar is only the value
        is_block_item = self._item_prefix(start) is not None
        return Edit(start, setting.node.end_mark.index, _as_yaml(name_part + value, in_block=is_block_item))

    def _insertion(self, words: Sequence[str], offset: int) -> Edit:
        """Return the edit that adds items to a sequence, before the item at `offset` and in the same style."""
        prefix = self._item_prefix(offset)
        if prefix is None:  # a flow sequence, such as [a, b]
            items = [_as_yaml(word, in_block=False) + ", " for word in words]
        else:  # a block sequence, with one item on each line
            # Inserting `new`, a line break and `- ` before `old` turns the line `- old` into `- new` and `- old`.
            newline = "\r\n" if "\r\n" in self._source else "\n"
            items = [_as_yaml(word, in_block=True) + newline + prefix for word in words]
        return Edit(offset, offset, "".join(items))

    def _item_prefix(self, offset: int) -> str | None:
        """Return the indentation and the dash before an item of a block sequence; None for any other scalar."""
        line_start = self._source.rfind("\n", 0, offset) + 1
        before = self._source[line_start:offset]
        return before if before.strip() == "-" else None

    def _refusal(self, why: str) -> CtlError:
        hint = "write the options of etcd as kubeadm does, one list item each, or use --driver manual"
        return CtlError("refused", f"an empty member could not join with {self.where}: {why}", hint=hint)


def read_manifest(path: Path) -> Manifest:
    """Return the manifest in a file.

    Raises:
        CtlError: `usage` if the file cannot be read or is not YAML.
    """
    hint = "run this as root on a control-plane node, or name the manifest after --from-kubeadm"
    with os_errors_as("usage", f"{path} cannot be read", hint=hint):
        return Manifest(read_bytes(path.absolute(), _BYTES_MAX), str(path))


def _container_of_etcd(spec: Any) -> Any:
    """Return the container named etcd, or else the first container. Return None if there is no container."""
    containers = _items(spec, "containers")
    for container in containers:
        if _string(container, "name") == "etcd":
            return container
    return containers[0] if containers else None


def _innermost_mount(container: Any, path: PurePosixPath) -> Any:
    """Return the volume mount with the longest path that contains `path`, or None if no mount contains it."""
    mounts = [mount for mount in _items(container, "volumeMounts") if path.is_relative_to(_string(mount, "mountPath"))]
    return max(mounts, key=lambda mount: len(_string(mount, "mountPath")), default=None)


def _host_path_of(spec: Any, volume_name: str) -> str | None:
    """Return the host's directory of a volume, or None if the pod has no hostPath volume of that name."""
    for volume in _items(spec, "volumes"):
        host_path = _string(_field(volume, "hostPath"), "path")
        if host_path and _string(volume, "name") == volume_name:
            return host_path
    return None


def _as_yaml(word: str, *, in_block: bool) -> str:
    """Return a word as YAML. It is quoted, unless it is a plain option in a block sequence."""
    return word if in_block and _PLAIN.fullmatch(word) else json.dumps(word, ensure_ascii=False)


def _field(node: Any, key: str) -> Any:
    """Return the node under `key` in a mapping, or None. If the key is repeated, the last one counts."""
    pairs = node.value if is_a(node, "mapping") else []
    return next((value for name, value in reversed(pairs) if name.value == key), None)


def _items(node: Any, key: str) -> list[Any]:
    found = _field(node, key)
    return found.value if is_a(found, "sequence") else []


def _string(node: Any, key: str) -> str:
    found = _field(node, key)
    return found.value if is_a(found, "scalar") else ""
