"""What `cluster apply` does about *strays*: credentials that machines have, and that the directory does not know.

A stray may come from a colleague's copy of the directory, or its line may have been deleted by hand. It stays valid
until the operator decides. Each decision is written into the directory's tokens file, and reaches the machines from there.

A *timer* is a systemd timer that runs backups or repairs on one machine, with a token of its own.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple

from raft_engine.common.installer.clients import clients_in, revoked_in
from raft_engine.common.installer.machine import Report
from raft_engine.common.installer.timers import TIMERS
from raft_engine.common.settings.token_lines import TokenLine
from raftctl.advice import Advice, Command
from raftctl.config.file import text_of
from raftctl.credentials.certificate_folder import CertificateFolder
from raftctl.credentials.tokens import TOKENS_FILE
from raftctl.errors import CtlError


class Strays(NamedTuple):
    """The strays, by what becomes of them."""

    kept: list[TokenLine]
    revoked: list[TokenLine]
    undecided: list[TokenLine]


def strays_in(folder: CertificateFolder, reports: Iterable[Report]) -> list[TokenLine]:
    in_directory = set(folder.tokens())
    lines = [line for report in reports for line in report.clients]
    return [one for one in clients_in("\n".join(lines)) if one not in in_directory]


def revocations(folder: CertificateFolder, reports: Iterable[Report]) -> set[str]:
    """Return the ids that the directory or any machine records as revoked."""
    return revoked_in(text_of(folder.tokens_file)).union(*(report.revocations for report in reports))


def decide(
    folder: CertificateFolder,
    reports: Collection[Report],
    *,
    keep: Collection[str],
    revoke: Collection[str],
    timers: Collection[str],
) -> Strays:
    """Sort the strays. A revocation that one machine has recorded holds for all.

    Args:
        keep: The ids of `--keep`.
        revoke: The ids of `--revoke`.
        timers: The names of the timers that the command line moves, installs or removes.

    Raises:
        CtlError: An id of `--keep` or `--revoke` is unknown, or the opposite has been decided for it.
    """
    all_strays = strays_in(folder, reports)
    revoked_ids = revocations(folder, reports)
    _check_ids(folder, {one.id for one in all_strays}, revoked_ids, keep, revoke)
    strays = Strays(kept=[], revoked=[], undecided=[])
    for one in all_strays:
        if one.id in revoked_ids or one.id in revoke:
            strays.revoked.append(one)
        elif one.id in keep or _is_kept_for_timer(folder, one, reports):
            strays.kept.append(one)
        elif _belongs_to_changed_timer(one, changed_timers=timers):
            strays.revoked.append(one)  # the timer's earlier token, which nothing above has kept
        else:
            strays.undecided.append(one)
    return strays


def _is_kept_for_timer(folder: CertificateFolder, client: TokenLine, reports: Collection[Report]) -> bool:
    """Return whether a stray is kept without `--keep`: a timer uses it, and the operator has not deleted its line."""
    return _serves_timer(client, reports) and not _was_deleted(folder, client)


def _belongs_to_changed_timer(client: TokenLine, changed_timers: Collection[str]) -> bool:
    """Return whether a stray's owner is a timer that the command line moves, installs or removes."""
    return any(client.name == TIMERS[name].owner for name in changed_timers)


def _serves_timer(client: TokenLine, reports: Collection[Report]) -> bool:
    """Return whether `cluster apply` has created this token for a timer that still uses it."""
    names = [name for name, timer in TIMERS.items() if (client.name, client.role) == (timer.owner, timer.role)]
    return any(report.timers.get(name) == client.digest.hex() for name in names for report in reports)


def _was_deleted(folder: CertificateFolder, client: TokenLine) -> bool:
    """Return whether a stray's line counts as deleted by hand from the directory's tokens file.

    The directory keeps a copy of the tokens file for each machine, which such an edit does not reach. A stray
    that is in a copy was once in the main file, so it counts as deleted there.
    """
    copies = [directory / TOKENS_FILE for directory in folder.machines.values()]
    return any(client in clients_in(text_of(copy)) for copy in copies)


def _check_ids(
    folder: CertificateFolder, stray_ids: set[str], revoked_ids: set[str], keep: Collection[str], revoke: Collection[str]
) -> None:
    """Refuse an id of `--keep` or `--revoke` that is unknown, or for which the opposite has been decided."""
    directory_ids = {one.id for one in folder.tokens()}
    known_ids = stray_ids | directory_ids | revoked_ids
    for typed in (*keep, *revoke):
        if typed not in known_ids:
            message = f"no machine that answers has a credential with the id {typed}"
            hint = Advice("to see the ids", folder.command(Command("cluster apply", dry_run=True)))
            raise CtlError("not_found_here", message, unchanged=True, hint=hint)
        if typed in keep and typed in revoked_ids and typed not in directory_ids:
            message = f"--keep {typed}: that credential was revoked"
            raise CtlError("refused", message, unchanged=True, hint="create a new one for its owner")
        if typed in revoke and typed in directory_ids:
            message = f"--revoke {typed}: that credential is in {folder.tokens_file}"
            hint = Advice("to revoke it", folder.command(Command("token revoke", typed)))
            raise CtlError("refused", message, unchanged=True, hint=hint)


def how_to_decide(folder: CertificateFolder, ids: Sequence[str]) -> Advice:
    command = folder.command(Command("cluster apply"))
    them = "it" if len(ids) == 1 else "them"
    return Advice(
        f"To keep {them}", command.with_options(keep=[*ids]), f"To revoke {them}", command.with_options(revoke=[*ids])
    )
