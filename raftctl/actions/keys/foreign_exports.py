"""Reads the files of `consul kv export` and `etcdctl get -w json`, for `kv import`.

Each is one JSON document, which is read into memory. Consul's is an array, with the values in base64. etcd's is an
object, with the keys and values in base64, and without the fields that are empty or zero.

Source: hashicorp/consul `command/kv/impexp`; the output of etcdctl.
"""

from __future__ import annotations

import io
import re
from collections.abc import Iterable
from typing import Final, NamedTuple

import msgspec

from raftctl.errors import usage

CONSUL: Final = "consul kv export"
ETCD: Final = "etcdctl get -w json"
HEAD_CHARACTERS: Final = 16 * 1024
"""So much of a file shows its source, even if its first key is long."""
CHARACTERS_MAX: Final = 256 * 1024 * 1024
_BEGINNINGS: Final = {
    CONSUL: re.compile(r'\s*\[\s*(\]\s*$|\{.*"flags"\s*:)', re.DOTALL),
    ETCD: re.compile(r'\s*\{\s*"(header|kvs|count)"\s*:'),
}
"""No valid line of `key_lines.py` begins like these."""


class _ConsulEntry(msgspec.Struct, forbid_unknown_fields=True, gc=False):
    key: str
    flags: float
    value: bytes
    namespace: str = ""
    partition: str = ""


class _EtcdEntry(msgspec.Struct, gc=False):
    key: bytes
    value: bytes = b""
    lease: float = 0  # jq may have rounded the id


class _EtcdRange(msgspec.Struct, forbid_unknown_fields=True):
    header: dict[str, object]
    kvs: list[_EtcdEntry] = []
    more: bool = False
    count: int = 0


class ForeignExport(NamedTuple):
    """The content of another store's export.

    Attributes:
        entries: Each key, its value, and whether it expires.
        flagged: The number of keys with flags, which this store cannot keep.
        gap: What the export seems to lack, if anything.
    """

    entries: list[tuple[bytes, bytes, bool]]
    flagged: int = 0
    gap: str = ""


def source_of(head: str) -> str | None:
    """Return the command whose output begins with `head`, which is `CONSUL` or `ETCD`, or None."""
    return next((source for source, beginning in _BEGINNINGS.items() if beginning.match(head)), None)


def read_export(source: str, pieces: Iterable[str], name: str) -> ForeignExport:
    """Read the text of the file `name`.

    Raises:
        CtlError: `usage` if the file is invalid or too large.
    """
    text = io.StringIO()
    for piece in pieces:
        text.write(piece)
        if text.tell() > CHARACTERS_MAX:
            message = f"{name} has more than {CHARACTERS_MAX:,} characters; nothing was written"
            raise usage(message, f"run {source} for one prefix at a time, and import each file")
    try:
        return _of_consul(text.getvalue()) if source == CONSUL else _of_etcd(text.getvalue())
    except (msgspec.MsgspecError, UnicodeError, RecursionError) as error:
        message = f"{name} looks like the output of {source}, but is invalid: {str(error)[:200]}; nothing was written"
        raise usage(message, "import the whole and unchanged output of one such command, with its base64") from error


def _of_consul(text: str) -> ForeignExport:
    entries = msgspec.json.decode(text, type=list[_ConsulEntry])
    flagged = sum(1 for entry in entries if entry.flags)
    return ForeignExport([(entry.key.encode(), entry.value, False) for entry in entries], flagged)


def _of_etcd(text: str) -> ForeignExport:
    found = msgspec.json.decode(text, type=_EtcdRange, strict=False)  # etcd's HTTP gateway puts numbers in quotes
    gap = ""
    if found.more or found.count > len(found.kvs):
        gap = f"the export has only {len(found.kvs):,} of etcd's {found.count:,} keys"
    elif found.kvs and not any(entry.value for entry in found.kvs):
        gap = "all values are empty, as after etcdctl get --keys-only"
    return ForeignExport([(entry.key, entry.value, bool(entry.lease)) for entry in found.kvs], gap=gap)
