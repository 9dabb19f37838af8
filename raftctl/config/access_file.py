"""The access file: a context with the CA and one client's credential inside, to hand to a colleague.

The file has no paths and no driver commands, so an import can neither read another file nor run anything.

The file is TOML with mode 0600, and has the keys of `AccessFile`. Any other key is an error. The
version of the format is 1. Without `cacert`, the system's CAs are used. The credential is either `cert`
and `key`, or `token`. `tests/raftctl/golden/access-1` has examples.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

import msgspec
import tomlkit

from raftctl.advice import FILE, Command
from raftctl.config.reading import as_argument_error, parse_toml, read_text
from raftctl.errors import CtlError

VERSION: Final = 1
_VERSION_KEY: Final = "raftctl-access"


class AccessFile(msgspec.Struct, frozen=True, rename="kebab", omit_defaults=True, forbid_unknown_fields=True):
    """The contents of an access file. `raftctl_access` is the version of the format. `cacert`, `cert` and `key` are PEM."""

    raftctl_access: int
    name: str
    endpoints: tuple[str, ...]
    engine: str | None = None
    cacert: str = ""
    cert: str = ""
    key: str = ""
    token: str = ""

    def encoded(self) -> bytes:
        """Return the contents of the file."""
        fields = msgspec.to_builtins(self)
        multiline_fields = {name: tomlkit.string(text, multiline=True) for name, text in fields.items() if "\n" in str(text)}
        heading = f"# This file holds a secret. Use it with: {Command('context import', FILE)}"
        body = tomlkit.dumps(fields | multiline_fields)
        return f"{heading}\n{body}".encode()


def read_access(path: Path) -> AccessFile:
    """Return the contents of an access file.

    Raises:
        CtlError: `not_found_here` if the file is missing; `config` if it is not an access file. No message
            quotes a value.
    """
    with as_argument_error(path):
        document = parse_toml(read_text(path), str(path))
    hint = "ask the cluster's admin to export it again"
    version = document.get(_VERSION_KEY)
    if version != VERSION:
        if isinstance(version, int) and version > VERSION:
            raise CtlError("config", f"{path} was written by a later version of raftctl", hint="upgrade raftctl")
        raise CtlError("config", f"{path} is not an access file: it has no line {_VERSION_KEY} = {VERSION}", hint=hint)
    try:
        access = msgspec.convert(document, AccessFile)
    except msgspec.ValidationError as error:
        raise CtlError("config", f"{path}: {error}", hint=hint) from error
    has_half_of_pair = bool(access.cert) != bool(access.key)
    has_credential = access.cert or access.token
    if not access.endpoints or has_half_of_pair or not has_credential:
        raise CtlError("config", f"{path} is incomplete: it needs endpoints, and a token or a cert and a key", hint=hint)
    return access
