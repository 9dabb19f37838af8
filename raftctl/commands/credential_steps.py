"""What `cert`, `token` and `cluster new` share: the certificate directory, and the steps that follow a
change of its files.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path

from raftctl.advice import Advice, Command, Labelled
from raftctl.config.paths import path_of
from raftctl.config.settings import Flags, Settings
from raftctl.credentials.certificate_folder import CertificateFolder
from raftctl.credentials.machine_folder import Machine
from raftctl.credentials.machines import context_of, copies
from raftctl.credentials.renewal import FOLDER
from raftctl.credentials.tokens import has_admin
from raftctl.session import Session


def folder_at(session: Session, directory: Path | None) -> CertificateFolder:
    """Return the certificate directory that `--dir` names."""
    path = Path(FOLDER) if directory is None else path_of(str(directory), "--dir", code="usage")
    return CertificateFolder(path, dry_run=session.flags.dry_run)


def other_context(folder: CertificateFolder) -> dict[str, str]:
    """Return the option that selects the context of this directory's cluster, if that context is not
    the current one.
    """
    context = context_of(folder)
    return {} if context is None or context[0] == Settings(Flags()).context_name else {"c": context[0]}


def tell(session: Session, heading: str, steps: Advice | Command) -> None:
    """Print what to do next, unless this is a dry run."""
    if steps and not session.flags.dry_run:
        session.output.note(heading)
        session.output.note(Labelled("  ", steps))


def tell_copies(
    session: Session, folder: CertificateFolder, what: str, files_for: Callable[[Machine], Sequence[Path]]
) -> None:
    """Print the commands that bring changed files to the nodes, and the command that confirms the result.

    Args:
        session: The session that prints the commands.
        folder: The certificate directory, which knows the machines.
        what: Says what has changed and where it must go, without a full stop.
        files_for: Returns the files for a machine.
    """
    steps = copies(folder, files_for)
    if steps is None and not session.flags.dry_run:
        session.output.note(f"{what}.")
    elif steps:
        tell(session, f"{what}:", steps)
        tell(
            session,
            "The nodes need no restart. To check that they have loaded the change:",
            Command("doctor", **other_context(folder)),
        )


def tell_of_tokens(session: Session, folder: CertificateFolder) -> None:
    """Say what to do with a tokens file that has changed."""
    if not session.flags.dry_run and not has_admin(folder.tokens()):
        session.output.warn(f"{folder.tokens_file} has no admin, so members cannot be changed and nodes cannot be rebuilt")
    tell_copies(
        session, folder, f"{folder.tokens_file} has changed. Copy it to every node", lambda _one: [folder.tokens_file]
    )


def tell_of_others(session: Session, folder: CertificateFolder, name: str, new: str) -> None:
    """Print the credentials that an owner has in addition to the credential with the id `new`."""
    if others := [line.id for line in folder.tokens() if line.name == name and line.id != new]:
        heading = f"The earlier credentials of {name} stay valid. When they are no longer used, revoke them:"
        tell(session, heading, folder.command(Command("token revoke", *dict.fromkeys(others))))


def tell_how_to_hand_over(session: Session, folder: CertificateFolder, certificates: Sequence[Path]) -> None:
    """Print the commands that pack clients' certificates for their owners. The context's own
    certificate is left out.
    """
    if (context := context_of(folder)) is not None:
        theirs = [path for path in certificates if str(path.absolute()) != context[1].cert]
        exports = [Command("context export", cert=path, **other_context(folder)) for path in theirs]
        tell(session, "To hand a certificate to its owner in one file:", Advice(*exports))
