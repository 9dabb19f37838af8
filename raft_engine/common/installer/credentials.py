"""Installs a node's certificates and tokens, and notices a credential that returns after it was removed.

The machine remembers every credential that it has ever had. If it is sent a credential that it once had and has
since removed, the sender must have an older copy of the files. This test needs no clock and no counter in the files.

The machine learns of revocations from before its installation through the `# revoked:` comments in the tokens
file. Versions before 0.5 wrote no such comment for a token. So if a line dates from those versions and the machine
lacks it, the token may have been revoked, and is reported too.
"""

from __future__ import annotations

import base64
import hashlib
import re
import ssl
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

from raft_engine.common.installer.clients import ID, NEW_BELOW, REVOKED, clients_in, revoked_in, unknown_to, with_clients
from raft_engine.common.installer.machine import ETC, Changes, InstallError, Request, text_of
from raft_engine.common.installer.settings import Settings
from raft_engine.common.service_layout import SERVICE_USER


def file_names(node: int) -> dict[str, str]:
    """Return the file in a node's directory for each setting that names a credential."""
    return {"tls.ca": "ca.crt", "tls.key": f"node-{node}.key", "tls.cert": f"node-{node}.crt", "security.tokens": "tokens"}


def intended(request: Request, settings: Settings) -> dict[str, str]:
    """Return the intended content of each credential file, by the setting that names the file.

    That is the content in the request, or the present content if the request lacks the file.
    """
    names = {setting: name for setting, name in file_names(request.node).items() if setting in settings}
    for setting in names:
        if re.search("\n|-----BEGIN|sha256:", str(settings[setting])):  # a plan would print it as a path
            raise InstallError(f"{setting} in node.toml has the content of a file; write the name of the file instead")
    return {setting: request.files.get(name, text_of(ETC / str(settings[setting]))) for setting, name in names.items()}


def credentials_in(text: str, prefix: str = "") -> set[str]:
    """Return a name for each certificate or client in a file. With `prefix`, only lines that begin with it count."""
    clients = re.findall(rf"^[ \t]*{prefix}(\w+)\s+(\S+)\s+(?:sha256:(\w{{8}})|cert:(\S+))", text, re.MULTILINE)
    return {
        *(f"{role} credential {digest or host} of {owner}".lower() for role, owner, digest, host in clients),
        *_certificates_in(text),
    }


def _certificates_in(text: str) -> dict[str, bytes]:
    """Return the certificates of a file by their names, in the file's order."""
    bodies = re.findall(r"-BEGINCERTIFICATE-+((?:[A-Za-z0-9+/]{4})+(?:[A-Za-z0-9+/]{2,3}==?)?)-", "".join(text.split()))
    encoded = [base64.b64decode(body + "=") for body in bodies]
    return {f"certificate sha256:{hashlib.sha256(der).hexdigest()[:16]}": der for der in encoded}


def _revocations_in(text: str) -> set[str]:
    """Return the ids of all that a tokens file records as revoked, and also the names of such certificates."""
    return credentials_in(text, REVOKED) | revoked_in(text)


def put_credentials(
    request: Request, in_use: Settings, remembered: Collection[str], changes: Changes
) -> tuple[list[str], list[str]]:
    """Add the changes of the credential files, and report each credential that would return after its removal.

    Args:
        in_use: The machine's present settings.
        remembered: `Record.credentials`, the credentials that the machine has had in earlier installations.

    Returns:
        Two lists of the credentials that the machine has ever had or seen revoked: the one before these
        changes, and the one after them.
    """
    report = changes.report
    ever_had = set(remembered)
    gained = set[str]()
    for setting, sent in intended(request, report.settings).items():
        path = ETC / str(report.settings[setting])
        present = text_of(ETC / str(in_use.get(setting, path)))
        text = _tokens_file(sent, present) if setting == "security.tokens" else sent
        old = credentials_in(present)
        new = credentials_in(text)
        if setting == "tls.ca":
            _check_shares_authority(path, old, new)
        if text_of(path) != text and not _may_replace(path):
            report.problems.append(f"{setting} is {path}, which the user {SERVICE_USER} does not own; replace it yourself")
            continue
        ever_had |= old | _revocations_in(present)
        gained |= _revocations_in(text) | new
        # If the present file is empty or lost, the credentials that it lacks were not removed on purpose.
        returning = (new - old) & ever_had if old else set()
        if setting == "security.tokens":
            revocations = _revocations_in_force(ever_had, present)
            report.revocations = sorted(revocations)
            report.clients = [*map(str, clients_in(text))]
            returning |= _revoked_clients(text, present, revocations)
        if setting == "tls.ca":
            returning |= _outdated_authority_list(present, old, new)
        report.revoked += sorted(returning)
        if changes.put(path, text, _difference(old, new)):
            report.changes_credentials = True
    return sorted(ever_had), sorted(ever_had | gained)


def _check_shares_authority(path: Path, old: set[str], new: set[str]) -> None:
    """Refuse a new list of CAs that has no CA in common with the machine's list, if the machine has one."""
    if old and old.isdisjoint(new):
        raise InstallError(
            f"{path} has another CA, so these files are outdated, or are for another cluster of the same name; "
            "if the machine has only missed a change of the CA, delete that file"
        )


def _outdated_authority_list(present: str, old: set[str], new: set[str]) -> set[str]:
    """Return a name for the new list of CAs if it drops the youngest CA of the file `present`, or else an empty set."""
    if old <= new:
        return set()
    latest = _latest_authority(present)
    return set() if latest in new else {f"list of CAs without the newer {latest}"}


def _revocations_in_force(ever_had: set[str], present: str) -> set[str]:
    """Return the ids that the machine knows as revoked, except those that its tokens file `present` admits.

    `ever_had` holds each credential under a descriptive name, so a bare id in it can only come from a revocation.
    """
    revoked_ids = {one for one in ever_had if ID.fullmatch(one)}
    return revoked_ids - {one.id for one in clients_in(present)}


def _difference(old: set[str], new: set[str]) -> str:
    added = [f"add {one}" for one in sorted(new - old)]
    removed = [f"remove {one}" for one in sorted(old - new)]
    return ", ".join(added + removed)


def _tokens_file(sent: str, present: str) -> str:
    """Return the intended tokens file: the one that was sent, plus the present clients that it does not mention.

    Copies of a directory may list the same lines in different orders. The present file then stays as it is.
    """
    text = with_clients(sent, unknown_to(sent, present))
    ids = [one.id for one in clients_in(text)]
    order_matters = len(set(ids)) < len(ids)  # a credential has lines with different roles
    has_same_lines = sorted(text.splitlines()) == sorted(present.splitlines())
    return present if has_same_lines and not order_matters else text


def _may_replace(path: Path) -> bool:
    """Return whether the file is in /etc/raft, or belongs to the service's user or group.

    The service can edit its own node.toml. Without this check, it could make root overwrite any file by naming it there.
    """
    if path.parent.resolve().is_relative_to(ETC.resolve()):
        return True
    return path.exists() and SERVICE_USER in {path.owner(), path.group()}


def _revoked_clients(text: str, present: str, revocations: set[str]) -> set[str]:
    """Return the names of the clients that a new tokens file admits, although they were or may have been revoked.

    A merge of two copies can leave both a client's line and its revocation in the file.
    """
    ids = revocations | (revoked_in(text) - revoked_in(present))
    names = credentials_in("\n".join(str(one) for one in clients_in(text) if one.id in ids))
    if old := credentials_in(present):
        from_before_0_5 = credentials_in(text.partition(NEW_BELOW)[0])
        names |= from_before_0_5 - old
    return names


def _latest_authority(text: str) -> str:
    """Return the name of the youngest CA in a file.

    A sender that drops CAs and keeps this one has finished a rotation. A sender that lacks this one is outdated.

    Of two CAs of the same age, the first one counts, because raftctl lists a new CA first.
    """
    authorities = _certificates_in(text)

    def issued_at(name: str) -> int:
        with suppress(ssl.SSLError, IndexError):
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.load_verify_locations(cadata=authorities[name])
            return ssl.cert_time_to_seconds(str(context.get_ca_certs()[0]["notBefore"]))
        return 0

    return max(authorities, key=issued_at)
