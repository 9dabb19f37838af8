"""Installs a node's certificates and tokens, and notices a credential that returns after it was removed.

The machine remembers every credential that it has had. One that it has had, has no longer, and is sent again
comes from an older copy of the files. No clock and no counter in those files is needed.

Of the time before its installation, a machine learns from the comments in the tokens file. Versions before 0.5 wrote
none for a revoked token, so a line from their time that the machine lacks may have been revoked.
"""

from __future__ import annotations

import base64
import hashlib
import re
from collections.abc import Collection
from typing import Final

from raft_engine.common.installer.machine import ETC, Changes, InstallError, Request, text_of
from raft_engine.common.installer.settings import Settings
from raft_engine.common.service_layout import SERVICE_USER

REVOKED: Final = "# revoked: "
"""The prefix of the line of a revoked certificate, or of the id of a revoked token. Nodes skip it as a comment."""
NEW_BELOW: Final = "# Add new credentials below this line."
"""The comment in a tokens file that ends the lines from before version 0.5."""


def file_names(node: int) -> dict[str, str]:
    """Return the file in a node's directory for each setting that names a credential."""
    return {"tls.ca": "ca.crt", "tls.key": f"node-{node}.key", "tls.cert": f"node-{node}.crt", "security.tokens": "tokens"}


def intended(request: Request, settings: Settings) -> dict[str, str]:
    """Return the text that the file of each such setting will have."""
    names = {setting: name for setting, name in file_names(request.node).items() if setting in settings}
    return {setting: request.files.get(name, text_of(ETC / str(settings[setting]))) for setting, name in names.items()}


def credentials_in(text: str, prefix: str = "") -> set[str]:
    """Return a name for each certificate or client in a file. With `prefix`, only lines that begin with it count."""
    clients = re.findall(rf"^[ \t]*{prefix}(\w+)\s+(\S+)\s+(?:sha256:(\w{{8}})|cert:(\S+))", text, re.MULTILINE)
    bodies = re.findall(r"-BEGINCERTIFICATE-+((?:[A-Za-z0-9+/]{4})+(?:[A-Za-z0-9+/]{2,3}==?)?)-", "".join(text.split()))
    return {
        *(f"{role} credential {digest or host} of {owner}".lower() for role, owner, digest, host in clients),
        *(f"certificate sha256:{hashlib.sha256(base64.b64decode(body + '=')).hexdigest()[:16]}" for body in bodies),
    }


def _revoked_in(text: str) -> set[str]:
    """Return the names of the certificates, and the ids of the tokens, that a tokens file records as revoked."""
    return {*credentials_in(text, REVOKED), *re.findall(rf"^{REVOKED}([0-9a-f]{{8}})\b", text, re.MULTILINE)}


def put_credentials(
    request: Request, settings: Settings, seen: Collection[str], changes: Changes
) -> tuple[list[str], list[str]]:
    """Add the changes of the files that the settings name.

    Returns:
        The credentials that the machine has ever had, before and after these changes.
    """
    report, before, added = changes.report, set(seen), set[str]()
    for setting, text in intended(request, settings).items():
        path = ETC / str(settings[setting])
        present = text_of(path)
        old, new = credentials_in(present), credentials_in(text)
        if setting == "tls.ca" and old and not old & new:
            raise InstallError(
                f"{path} has another CA, so these files are outdated, or are for another cluster of the same name; "
                "if the machine has only missed a change of the CA, delete that file"
            )
        # The service can edit its settings, and must not make root replace a file of its choice.
        is_outside = not path.parent.resolve().is_relative_to(ETC.resolve())
        if present != text and is_outside and not (path.exists() and SERVICE_USER in {path.owner(), path.group()}):
            report.problems.append(f"{setting} is {path}, which the user {SERVICE_USER} does not own; replace it yourself")
            continue
        before |= old | _revoked_in(present)
        added |= _revoked_in(text) | new
        if old:  # a lost file has revoked nothing
            early = credentials_in(text.partition(NEW_BELOW)[0]) if setting == "security.tokens" else set()
            report.revoked += sorted(one for one in new - old if one in early or before & {one, *one.split()})
        detail = [*(f"add {one}" for one in sorted(new - old)), *(f"remove {one}" for one in sorted(old - new))]
        report.changes_credentials |= changes.put(path, text, ", ".join(detail))
    return sorted(before), sorted(before | added)
