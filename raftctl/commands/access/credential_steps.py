"""What `cert`, `token` and `cluster new` share: the certificate directory, and the steps that follow a
change of its files.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path

from raft_engine.common.settings.token_lines import LIMITED_ROLES, TokenLine, shown_prefixes
from raftctl.advice import Advice, Command, Labelled
from raftctl.client.context_members import context_with_credentials
from raftctl.config.settings import Flags, Settings
from raftctl.credentials.certificate_folder import CertificateFolder
from raftctl.credentials.folder_choice import choose_folder, cluster_of, is_name_of, reported_name
from raftctl.credentials.machine_folder import Machine
from raftctl.credentials.machines import context_of, machines_in_use
from raftctl.credentials.renewal import FOLDER
from raftctl.credentials.tokens import as_typed, has_admin, owner_name
from raftctl.errors import CtlError
from raftctl.session import Session
from raftctl.text import printable


def folder_at(session: Session, directory: Path | None, *, may_be_absent: bool = False, new: str = "") -> CertificateFolder:
    """Return the certificate directory of the cluster that the command line names. See `choose_folder`.

    Args:
        new: The name of a cluster that the command may create. A context of another name is then ignored.

    Raises:
        CtlError: The directory is not that of the cluster that `-c`, `-e` or `--confirm` names.
    """
    settings = _with_matching_context(session)
    is_context_unrelated = bool(new) and not _has_context_of(settings, new)
    if is_context_unrelated:
        without_context = Settings(session.flags.but(context=None, endpoint=()))
        folder = choose_folder(without_context, directory or Path(FOLDER), may_be_absent=True)
        check_confirmed(session, cluster_of(folder, without_context) or new)
        return folder

    folder = choose_folder(settings, directory, may_be_absent=may_be_absent or bool(new))
    cluster = cluster_of(folder, settings) or new
    check_confirmed(session, cluster)
    if directory is None:
        _note_unless_default(session, folder, cluster)
    return folder


def _with_matching_context(session: Session) -> Settings:
    """Return the session's settings, with the context that has credentials for the typed endpoints if there is one."""
    if name := context_with_credentials(session.settings):
        return Settings(session.flags.but(context=name))
    return session.settings


def _note_unless_default(session: Session, folder: CertificateFolder, cluster: str) -> None:
    """Tell the operator which directory was chosen for them, unless it is the default one."""
    if folder.path != Path(FOLDER):
        whose = f", the directory of cluster {printable(cluster)}" if cluster else ""
        session.output.note(f"using {folder.path}{whose}")


def _has_context_of(settings: Settings, cluster: str) -> bool:
    """Return whether the context is for the cluster of this name.

    A context that has not reached any cluster is judged by its own name.
    """
    if settings.context_if_readable is None:
        return False
    return is_name_of(reported_name(settings) or settings.context_name or "", cluster)


def check_confirmed(session: Session, cluster: str) -> None:
    """Check `--confirm` against a cluster's name or domain. `cluster` is empty if neither is known.

    If the nodes have reported `cluster` as their name, `--confirm` must repeat it. Otherwise `cluster` may be only
    the domain of the CA, which can be longer than the name. Then `orders` also confirms `orders.example.com`.
    """
    if session.flags.confirm and not cluster:
        session.output.warn("--confirm was not checked, because the name of the cluster is not known here")
        return
    may_be_domain = cluster != reported_name(session.settings)
    if may_be_domain and is_name_of(session.flags.confirm or "", cluster):
        return
    session.check_name(cluster)


def other_context(folder: CertificateFolder) -> dict[str, str]:
    """Return the option that selects the context of this directory's cluster, if that context is not
    the current one.
    """
    context = context_of(folder)
    if context is None:
        return {}
    name, _entry = context
    current_name = Settings(Flags()).context_name
    return {} if name == current_name else {"c": name}


def tell(session: Session, heading: str, steps: Advice | Command) -> None:
    """Print what to do next, unless this is a dry run."""
    if steps and not session.flags.dry_run:
        session.output.note(heading)
        session.output.note(Labelled("  ", steps))


def to_apply(folder: CertificateFolder) -> Command:
    return folder.command(Command("cluster apply", **other_context(folder)))


def tell_to_deliver(session: Session, folder: CertificateFolder, files: str) -> None:
    """Say how changed files reach the nodes. A node that runs in its directory on this machine already has them."""
    machines = _known_machines(folder)
    if any(not one.is_local for one in machines):
        tell(session, f"Nothing has changed on the nodes yet. To bring {files} to them:", to_apply(folder))
        return
    has_machine_directories = bool(folder.machines)
    if machines and has_machine_directories:  # all nodes run on this machine, in those directories
        return
    if not session.flags.dry_run:
        session.output.note(f"Nothing has changed on the nodes yet. Copy {files} to them, or into their Kubernetes secret.")


def _known_machines(folder: CertificateFolder) -> Sequence[Machine]:
    """Return the machines of the nodes, or none if neither a context nor a machine's directory can name them."""
    if not context_of(folder) and not folder.machines:
        return []
    return machines_in_use(folder)


def tell_of_tokens(session: Session, folder: CertificateFolder) -> None:
    """Say what to do with a tokens file that has changed."""
    if not session.flags.dry_run and not has_admin(folder.tokens()):
        session.output.warn(f"{folder.tokens_file} has no admin, so members cannot be changed and nodes cannot be rebuilt")
    tell_to_deliver(session, folder, str(folder.tokens_file))


def tell_of_others(session: Session, folder: CertificateFolder, name: str, new_id: str) -> None:
    """Print the credentials that an owner has in addition to the credential with the id `new_id`."""
    other_ids = [line.id for line in folder.tokens() if owner_name(line.name) == name and line.id != new_id]
    if other_ids:
        heading = f"The earlier credentials of {name} stay valid. When they are no longer used, revoke them:"
        tell(session, heading, folder.command(Command("token revoke", *dict.fromkeys(other_ids))))


def tell_how_to_hand_over(session: Session, folder: CertificateFolder, certificates: Sequence[Path]) -> None:
    """Print the commands that pack clients' certificates for their owners. The context's own
    certificate is left out.
    """
    if (context := context_of(folder)) is not None:
        _name, entry = context
        theirs = [path for path in certificates if str(path.absolute()) != entry.cert]
        exports = [Command("context export", cert=path, **other_context(folder)) for path in theirs]
        tell(session, "To hand a certificate to its owner in one file:", Advice(*exports))


def check_stays_limited(
    folder: CertificateFolder, name: str, role: str, again: Callable[[str], Command], replaced: Sequence[TokenLine] = ()
) -> None:
    """Check a new credential without prefixes, because --prefix is easily forgotten in a rotation.

    Args:
        again: Returns the typed command with another role.
        replaced: The lines of the certificate that the new one succeeds. If they grant no keys, all of the owner's count.

    Raises:
        CtlError: `refused` if the owner is limited to prefixes, and would get all keys.
    """
    of_owner = [line for line in folder.tokens() if owner_name(line.name) == owner_name(name)]
    with_keys = [line for line in replaced if line.role != "monitor"] or [
        line for line in of_owner if line.role != "monitor"
    ]
    if role == "monitor" or not with_keys or not all(line.prefixes for line in with_keys):
        return
    latest = with_keys[-1]
    keep = again(role if role in LIMITED_ROLES else latest.role).with_options(prefix=as_typed(latest.prefixes))
    revoke = Command("token revoke", *(line.id for line in with_keys))
    hint = Advice(
        "to keep the limit", folder.command(keep), "to lift it, choose another name, or first run", folder.command(revoke)
    )
    message = f"{name} is limited to {shown_prefixes(latest.prefixes)}, but a credential without --prefix is for all keys"
    raise CtlError("refused", message, unchanged=True, hint=hint)
