"""The TLS settings of a node."""

from __future__ import annotations

from raft_engine.transport.credentials import TlsSettings


def settings_of(authority, **more) -> TlsSettings:
    folder = authority.folder
    files = {"cert": folder / "node-1.crt", "key": folder / "node-1.key", "ca": authority.file}
    return TlsSettings(**{**files, "domain": "demo", **more})
