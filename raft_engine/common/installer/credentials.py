"""Installs a node's certificates and tokens, and notices a credential that returns after it was removed.

The machine remembers every credential that it has ever had. If it is sent a credential that it once had and has
since removed, the sender must have an older copy of the files. This test needs no clock and no counter in the files.

The machine learns of revocations from before its installation through the `# revoked:` comments in the tokens file.

The machine's *history* is stored as one list with two kinds of string. A *name*, such as
"admin credential 1a2b3c4d of alice", stands for a credential that the machine has had, or a certificate that it
has seen revoked. A bare *id*, such as "1a2b3c4d", stands for a revocation.
"""

from __future__ import annotations

import hashlib
import re
import ssl
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from raft_engine.common.installer.clients import (
    ID,
    NEW_BELOW,
    REVOKED,
    clients_in,
    decommissioned_in,
    revoked_in,
    unknown_to,
    with_clients,
    with_decommissioned,
)
from raft_engine.common.installer.machine import ETC, Changes, InstallError, Request, text_of
from raft_engine.common.installer.record import Record
from raft_engine.common.installer.settings import Settings
from raft_engine.common.settings.service_layout import SERVICE_USER
from raft_engine.common.settings.token_lines import TokenLine, client_of, shown_prefixes
from raft_engine.common.system.paths import exists

_FILE_CONTENT: Final = re.compile("\n|-----BEGIN|sha256:")
"""Matches what only the content of a PEM file or a tokens file has, and no path."""
_CLIENT_LINE: Final = (
    r"(\w+)\s+(\S+)\s+"  # the role and the owner
    r"(?:sha256:(\w{8})|cert:(\S+))"  # the start of a token's digest, or the name in a certificate
)
_CERTIFICATE: Final = re.compile(f"{ssl.PEM_HEADER}[^-]+{ssl.PEM_FOOTER}")


class CredentialHistory(NamedTuple):
    """The credentials that a machine has ever had or seen revoked, before and after an installation.

    `owned_clients` is the new value of `Record.owned_clients`.
    """

    before: list[str]
    after: list[str]
    owned_clients: list[str]


class _Update(NamedTuple):
    """The planned change of one credential file.

    Attributes:
        setting: The setting that names the file, such as "tls.ca".
        path: Where the file is to be.
        old_text: The text of the file that is in use, which may have another path.
        new_text: The text that the file is to have.
        old_names: The names of the credentials in `old_text`.
        new_names: The names of the credentials in `new_text`.
    """

    setting: str
    path: Path
    old_text: str
    new_text: str
    old_names: set[str]
    new_names: set[str]

    @property
    def added(self) -> set[str]:
        return self.new_names - self.old_names

    @property
    def dropped(self) -> set[str]:
        return self.old_names - self.new_names


def file_names(node: int) -> dict[str, str]:
    """Return the file in a node's directory for each setting that names a credential."""
    return {"tls.ca": "ca.crt", "tls.key": f"node-{node}.key", "tls.cert": f"node-{node}.crt", "security.tokens": "tokens"}


def intended(request: Request, settings: Settings) -> dict[str, str]:
    """Return the intended content of each credential file, by the setting that names the file.

    That is the content in the request, or the present content if the request lacks the file.
    """
    names = {setting: name for setting, name in file_names(request.node).items() if setting in settings}
    for setting in names:
        if _FILE_CONTENT.search(str(settings[setting])):  # a plan would print it as a path
            raise InstallError(f"{setting} in node.toml has the content of a file; write the name of the file instead")
    present_texts = {setting: text_of(ETC / str(settings[setting])) for setting in names}
    return {setting: request.files.get(name, present_texts[setting]) for setting, name in names.items()}


def credentials_in(text: str, prefix: str = "") -> set[str]:
    """Return a name for each certificate or client in a file.

    Args:
        prefix: A regular expression. Only the clients whose line begins with it count.
    """
    clients = re.findall(rf"^[ \t]*{prefix}{_CLIENT_LINE}", text, re.MULTILINE)
    client_names = {_client_name(role, owner, digest or host) for role, owner, digest, host in clients}
    return client_names | set(_certificates_in(text))


def _client_name(first_word: str, second_word: str, credential: str) -> str:
    """Return the name of a client. It includes any prefixes, so that an older copy cannot widen them unnoticed."""
    client = TokenLine(first_word, second_word)
    with suppress(ValueError):
        client = client_of(first_word, second_word)
    name = f"{client.role} credential {credential} of {client.name}".lower()
    return f"{name} on {shown_prefixes(client.prefixes, ' and ')}" if client.prefixes else name


def _certificates_in(text: str) -> dict[str, bytes]:
    """Return the certificates of a file by their names, in the file's order."""
    certificates = {}
    for block in _CERTIFICATE.findall(text):
        with suppress(ValueError):  # a damaged certificate admits no client
            der = ssl.PEM_cert_to_DER_cert(block)
            certificates[f"certificate sha256:{hashlib.sha256(der).hexdigest()[:16]}"] = der
    return certificates


def _history_in(text: str) -> set[str]:
    """Return what a file adds to the history: its credentials, and what its `# revoked:` comments record."""
    revoked_names = credentials_in(text, prefix=REVOKED)
    revoked_ids = revoked_in(text)
    return credentials_in(text) | revoked_names | revoked_ids


def put_credentials(request: Request, in_use: Settings, record: Record, changes: Changes) -> CredentialHistory:
    """Add the changes of the credential files, and report each credential that would return after its removal.

    Args:
        in_use: The machine's present settings.
        record: What the machine remembers of earlier installations.
    """
    report = changes.report
    history_before = set(record.credentials)
    owned = set(record.owned_clients)
    removable = record.owned_clients if request.owns_clients else []
    new_texts = []
    for setting, sent in intended(request, report.settings).items():
        update = _update_of(setting, sent, report.settings, in_use, removable, request.members)
        if setting == "tls.ca":
            _check_shares_authority(update)
        if problem := _why_not_replace(update):
            report.problems.append(problem)
            continue
        history_before |= _history_in(update.old_text)
        _put_update(update, history_before, changes)
        new_texts.append(update.new_text)
        if setting == "security.tokens":
            owned = _owned_after(request, owned, update)
    # The new files count only afterwards. Otherwise a credential that is new would seem to return.
    history_after = history_before.union(*map(_history_in, new_texts))
    return CredentialHistory(before=sorted(history_before), after=sorted(history_after), owned_clients=sorted(owned))


def _owned_after(request: Request, owned: set[str], tokens: _Update) -> set[str]:
    """Return the ids of the clients that a later request with `owns_clients` removes by leaving their lines out."""
    if request.owns_clients and "tokens" in request.files:
        return {client.id for client in clients_in(request.files["tokens"])}
    return owned & {client.id for client in clients_in(tokens.new_text)}


def _update_of(
    setting: str, sent: str, settings: Settings, in_use: Settings, removable: Collection[str], members: Collection[int]
) -> _Update:
    """Compare the text that was `sent` for a setting with the file that the machine uses for it."""
    path = ETC / str(settings[setting])
    old_text = text_of(ETC / str(in_use.get(setting, path)))
    new_text = _tokens_file(sent, old_text, removable, members) if setting == "security.tokens" else sent
    return _Update(setting, path, old_text, new_text, credentials_in(old_text), credentials_in(new_text))


def _tokens_file(sent: str, present: str, removable: Collection[str], members: Collection[int]) -> str:
    """Return the intended tokens file: the one that was sent, plus the present clients that it does not mention.

    Copies of a directory may list the same lines in different orders. The present file then stays as it is.

    Args:
        removable: The ids of the present clients that stay only if `sent` has their lines.
        members: The nodes that are not decommissioned. Any other note stays, because the sender's copy may be outdated.
    """
    only_on_machine = [one for one in unknown_to(sent, present) if one.id not in removable]
    text = with_clients(sent, only_on_machine)
    decommissioned = decommissioned_in(f"{sent}\n{present}").difference(members)
    if decommissioned != decommissioned_in(text):
        text = with_decommissioned(text, decommissioned)
    ids = [one.id for one in clients_in(text)]
    order_matters = len(set(ids)) < len(ids)  # a credential has lines with different roles
    has_same_lines = sorted(text.splitlines()) == sorted(present.splitlines())
    return present if has_same_lines and not order_matters else text


def _check_shares_authority(update: _Update) -> None:
    """Refuse a new list of CAs that has no CA in common with the machine's list, if the machine has one."""
    if update.old_names and update.old_names.isdisjoint(update.new_names):
        raise InstallError(
            f"{update.path} has another CA, so these files are outdated, or are for another cluster of the same name; "
            "if the machine has only missed a change of the CA, delete that file"
        )


def _why_not_replace(update: _Update) -> str | None:
    """Return a problem if the file must change, but is outside /etc/raft and does not belong to the service.

    The service can edit its own node.toml. Without this check, it could make root overwrite any file by naming it there.
    """
    path = update.path
    if text_of(path) == update.new_text or path.parent.resolve().is_relative_to(ETC.resolve()):
        return None
    if exists(path) and SERVICE_USER in {path.owner(), path.group()}:
        return None
    return f"{update.setting} is {path}, which the user {SERVICE_USER} does not own; replace it yourself"


def _put_update(update: _Update, history: set[str], changes: Changes) -> None:
    """Add the change of one file, and report the credentials that it would bring back."""
    report = changes.report
    if update.setting == "security.tokens":
        report.revocations = sorted(_revoked_ids_in_force(history, update.old_text))
        report.clients = [str(client) for client in clients_in(update.new_text)]
    returning_names = _returning(update, history)
    report.revoked += sorted(returning_names)
    is_changed = changes.put(update.path, update.new_text, _difference(update))
    if is_changed:
        report.changes_credentials = True


def _difference(update: _Update) -> str:
    added = [f"add {one}" for one in sorted(update.added)]
    removed = [f"remove {one}" for one in sorted(update.dropped)]
    noted_before, noted = decommissioned_in(update.old_text), decommissioned_in(update.new_text)
    refused = [f"refuse decommissioned node {node}" for node in sorted(noted - noted_before)]
    admitted = [f"admit node {node} again" for node in sorted(noted_before - noted)]
    return ", ".join(added + removed + refused + admitted)


# -- credentials that would return -----------------------------------------------------------------


def _returning(update: _Update, history: set[str]) -> set[str]:
    """Return the names of all that an update would bring back after it was removed, revoked or superseded."""
    if update.setting == "security.tokens":
        return _admitted_despite_revocation(update, history) | _added_again(update, history) | _possibly_revoked(update)
    if update.setting == "tls.ca":
        return _added_again(update, history) | _outdated_authorities(update)
    return _added_again(update, history)


def _added_again(update: _Update, history: set[str]) -> set[str]:
    """Return the names of the added credentials that the machine has had before."""
    if not update.old_names:  # the machine's file is empty or lost, so what it lacks was not removed on purpose
        return set()
    return update.added & history


def _outdated_authorities(update: _Update) -> set[str]:
    """Return a name for the new list of CAs, if it lacks the machine's youngest CA."""
    if not update.dropped:
        return set()
    latest = _latest_authority(update.old_text)
    if latest in update.new_names:
        return set()
    return {f"list of CAs without the newer {latest}"}


def _admitted_despite_revocation(update: _Update, history: set[str]) -> set[str]:
    """Return the names of the revoked clients that a new tokens file admits."""
    revoked_on_machine = _revoked_ids_in_force(history, update.old_text)
    # A merge of two copies can leave both a client's line and its revocation in the new file.
    revoked_by_update = revoked_in(update.new_text) - revoked_in(update.old_text)
    revoked_ids = revoked_on_machine | revoked_by_update
    revoked_lines = [str(client) for client in clients_in(update.new_text) if client.id in revoked_ids]
    return credentials_in("\n".join(revoked_lines))


def _revoked_ids_in_force(history: set[str], present: str) -> set[str]:
    """Return the ids that the machine knows as revoked, except those that its tokens file `present` admits."""
    ever_revoked = {name_or_id for name_or_id in history if ID.fullmatch(name_or_id)}  # a bare id is a revocation
    admitted_now = {client.id for client in clients_in(present)}
    return ever_revoked - admitted_now


def _possibly_revoked(update: _Update) -> set[str]:
    """Return the names of the added clients above the comment `NEW_BELOW`, which a version before 0.5 has written.

    Those versions revoked a token just by deleting its line. So if the machine lacks such a client, it may be revoked.
    """
    if not update.old_names:  # an empty or lost file shows no deletions
        return set()
    lines_above, _, _ = update.new_text.partition(NEW_BELOW)
    return credentials_in(lines_above) - update.old_names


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
