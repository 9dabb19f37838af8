"""Describes the structs that the endpoint shares with raftctl as a node sends them, and not as tolerantly as they are read."""

from __future__ import annotations

from typing import Any, Final

import msgspec

from raft_engine.common import replies, status_reply
from raft_engine.common.reply_fields import is_always_sent, is_never_null

_PUBLISHED_NAMES: Final = {
    "Address": "AddressBody",
    "Alarm": "AlarmBody",
    "AuditLines": "History",
    "Certificate": "CertificateBody",
    "Client": "ClientBody",
    "CopySource": "CopySourceReply",
    "Deletion": "DeletionReply",
    "EarlyCopyStatus": "EarlyCopyBody",
    "FullDisk": "FullDiskBody",
    "LogId": "LogIdBody",
    "Membership": "MembershipBody",
    "NodeSettings": "Settings",
    "ProblemLeader": "LeaderBody",
    "Recovery": "RecoveryBody",
    "Replication": "ReplicationBody",
    "Reserve": "ReserveBody",
    "Restoring": "RestoringBody",
    "Retired": "RetiredBody",
    "RunSummary": "RunBody",
    "RuntimeConfig": "RuntimeConfigBody",
    "Scrub": "ScrubBody",
    "Tls": "TlsBody",
    "TlsFailure": "TlsFailureBody",
    "Vote": "VoteBody",
}
"""Generated clients name their types after the schemas, so a schema keeps its name whatever its struct is called."""
_SHARED: Final = {
    name: kind
    for module in (replies, status_reply)
    for name, kind in vars(module).items()
    if isinstance(kind, type) and issubclass(kind, msgspec.Struct) and kind.__module__ == module.__name__
}


def published(components: dict[str, Any]) -> dict[str, Any]:
    """Return the schemas under their published names. If a request has a schema of that name, that stricter one stays."""
    schemas = {}
    for name, component in components.items():
        if name in _SHARED:
            _describe_as_sent(component, _SHARED[name])
        title = _PUBLISHED_NAMES.get(name, name)
        if title == name or title not in components:
            schemas[title] = component | {"title": title}
    return schemas


def with_published_references(value: Any) -> Any:
    """Return a part of the OpenAPI document with the published name in each reference."""
    if isinstance(value, list):
        return [with_published_references(item) for item in value]
    if not isinstance(value, dict):
        return value
    renamed = {key: with_published_references(item) for key, item in value.items()}
    if "$ref" in renamed:
        folder, _, name = renamed["$ref"].rpartition("/")
        renamed["$ref"] = f"{folder}/{_PUBLISHED_NAMES.get(name, name)}"
    return renamed


def _describe_as_sent(component: dict[str, Any], kind: type[msgspec.Struct]) -> None:
    """Require each field that a node always sends, and take out the defaults and nulls that only raftctl needs."""
    fields = msgspec.structs.fields(kind)
    component["required"] = [field.encode_name for field in fields if is_always_sent(kind, field)]
    for field in fields:
        described = component["properties"][field.encode_name]
        described.pop("default", None)
        if "anyOf" in described and is_never_null(kind, field):
            (of_value,) = (choice for choice in described.pop("anyOf") if choice != {"type": "null"})
            described.update(of_value)
