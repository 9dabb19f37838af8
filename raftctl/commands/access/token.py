"""token create, list, revoke: the clients in the tokens file of a cluster.

A line of that file gives a role to one of three things:

- a token, by its hash (`TokenLine.digest`);
- one client certificate, by a DNS name with an id, such as `5f3a9c1e.client-bob.orders` (`TokenLine.host`);
- any certificate of an owner, by a DNS name without an id, such as `client-bob.orders`.

`has_id` tells the two kinds of name apart, and `owner_of` returns a name without its id.
"""

from __future__ import annotations

import itertools
import re
import sys
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import nullcontext, suppress
from pathlib import Path
from typing import Annotated, NamedTuple

import typer

from raft_engine.common.certificates import utc
from raft_engine.common.installer.clients import revoked_in
from raft_engine.common.settings.token_lines import ROLES, TokenLine, owner_of, shown_prefixes, tag_of
from raft_engine.common.system.paths import exists, is_file
from raftctl.actions.action import Plan
from raftctl.actions.perform import approve
from raftctl.advice import NAME, Advice, Command
from raftctl.checks.findings import Finding, finding
from raftctl.cluster.models import NodeSettings
from raftctl.commands.access.credential_steps import check_stays_limited, folder_at, tell_of_others, tell_of_tokens, to_apply
from raftctl.commands.completers import typed_option
from raftctl.commands.options import CertDirOption, LimitOption, argument, option
from raftctl.config.file import text_of
from raftctl.config.paths import path_of
from raftctl.config.reading import read_text
from raftctl.config.settings import Flags, Settings
from raftctl.credentials.certificate_folder import CertificateFolder, certificates_in
from raftctl.credentials.folder_choice import choose_folder, cluster_of
from raftctl.credentials.renewal import FOLDER
from raftctl.credentials.secret_files import NewFile
from raftctl.credentials.tokens import TOKENS_FILE, digest_of, has_admin, has_id, new_token, owner_name
from raftctl.deadline import timeout_means
from raftctl.errors import CtlError, ExitCode, usage
from raftctl.output.folding import Verbatim
from raftctl.output.prompt import Tier
from raftctl.output.tables import Column, Table
from raftctl.session import Session
from raftctl.text import counted, listed, printable


def complete_roles(incomplete: str) -> list[str]:
    """Return roles of a token."""
    return [role for role in ROLES if role.startswith(incomplete)]


def complete_tokens(ctx: typer.Context, incomplete: str) -> list[str]:
    """Return the names in the tokens file, or its ids if no name fits."""
    try:
        settings = Settings(Flags(context=typed_option(ctx, "context")))
        clients = choose_folder(settings, ctx.params.get("directory")).tokens()
    except CtlError:
        return []
    names = {line.name for line in clients if line.name.startswith(incomplete)}
    return sorted(names or {line.id for line in clients if line.id.startswith(incomplete)})


@timeout_means(None)
def create(
    session: Session,
    role: Annotated[str, argument("ROLE", "monitor, read, write, operate or admin.", autocompletion=complete_roles)],
    name: Annotated[str, argument("NAME", "Owner: a person or a program.")],
    to: Annotated[Path | None, option("--to FILE", "New file for the token, or - for stdout; default: NAME.token.")] = None,
    directory: CertDirOption = None,
    prefix: LimitOption = None,
) -> None:
    """Create a token, and add it to certs/tokens.

    The token is written to a file that only you can read. The nodes' tokens file needs only its hash.
    raftctl prints the line for that file, and adds it to your local copy if you have one.
    With --prefix, the token can use no other keys.
    """
    if name in ROLES and role not in ROLES:
        raise usage("the role comes first", Command("token create", name, role, prefix=prefix))
    created = new_token(role, name, prefix or ())
    path = Path(f"{name}.token") if to is None else path_of(str(to), "--to", code="usage")
    folder = folder_at(session, directory, may_be_absent=True)
    # Without a certificate directory, only the token is written, and the user adds its line on the nodes.
    updates_tokens_file = directory is not None or exists(folder.tokens_file) or exists(folder.certificate("ca"))
    is_piped = str(to) == "-"
    if is_piped and sys.stdout.isatty():
        raise usage("--to - would print the token on a terminal", "name a file, or use a pipe")
    secret = created.secret.encode() + b"\n"
    # The token and its line are written together, or not at all. In a dry run, `folder` only makes its checks.
    with folder.together() if updates_tokens_file else nullcontext():
        if updates_tokens_file and not prefix:
            target = _free_name(path, name) if not is_piped and exists(path) else to
            check_stays_limited(folder, name, role, lambda kept: Command("token create", kept, name, to=target))
        if not is_piped:
            again = Command("token create", role, name, to=_free_name(path, name), dir=directory, prefix=prefix)
            folder.write([NewFile(path, secret)], hint=Advice("to create a second token and keep the first", again))
        if updates_tokens_file:
            folder.change_tokens(add=[created.line])
    if session.flags.dry_run:
        _show_plan_of_token(session, created.line, path, folder.tokens_file if updates_tokens_file else None)
        return
    if is_piped:
        session.output.say(Verbatim(f"line for the tokens file: {created.line}"))
        session.output.raw(secret)
    else:
        _show_token(session, created.line, path)
    _tell_how_to_deliver(session, folder, created.line, is_in_tokens_file=updates_tokens_file)


def _show_plan_of_token(session: Session, line: TokenLine, path: Path, tokens_file: Path | None) -> None:
    limits = f" for the keys that begin with {shown_prefixes(line.prefixes, ' or ')}" if line.prefixes else ""
    text = f"would write a token{limits} to {path}"
    if tokens_file is not None:
        text += f", and its hash to {tokens_file}"
    session.output.show("plan", {"file": str(path), "prefixes": _json_prefixes(line.prefixes)}, [text], names=[path])


def _tell_how_to_deliver(session: Session, folder: CertificateFolder, line: TokenLine, *, is_in_tokens_file: bool) -> None:
    """Say how the line of a new token reaches the nodes."""
    if is_in_tokens_file:
        tell_of_tokens(session, folder)
        tell_of_others(session, folder, line.name, line.id)
    else:
        session.output.note(f"there is no {folder.tokens_file} here, so no node accepts the token until it gets that line")
        session.output.note("If the cluster has its directory elsewhere, as for `cluster apply`, create a token with --dir.")


def _free_name(path: Path, owner: str) -> Path:
    """Return the first of OWNER-2.token, OWNER-3.token and so on that does not exist next to `path`."""
    numbered = (path.with_name(f"{owner}-{number}.token") for number in itertools.count(2))
    return next(one for one in numbered if not exists(one))


def _show_token(session: Session, line: TokenLine, path: Path) -> None:
    data = {"id": line.id, "role": line.role, "name": line.name, "file": str(path), "line": str(line)}
    session.output.show("token", {**data, "prefixes": _json_prefixes(line.prefixes)}, [Verbatim(line)], names=[line])
    session.output.note("That is the token's line in the tokens file. It has only the hash of the token.")
    session.output.note(f"The token is in {path}, and its id is {line.id}.")
    if line.prefixes:
        session.output.note(
            f"Its rights are: {line.rights}. The line begins with monitor, and has these rights in its name."
        )


def _json_prefixes(prefixes: Sequence[bytes]) -> list[str] | None:
    """Return the prefixes of a credential as text, or None if it is not limited."""
    return [prefix.decode("utf-8", "backslashreplace") for prefix in prefixes] or None


class _Credential(NamedTuple):
    """One credential in the list.

    Attributes:
        id: The id that revokes it. None for a token that only the nodes report, because they keep its hash secret.
        certificate: The DNS name of a client certificate, or None for a token.
    """

    id: str | None
    name: str
    role: str
    certificate: str | None
    prefixes: tuple[bytes, ...]


def _credential_of(line: TokenLine) -> _Credential:
    is_id_known = bool(line.digest or line.host)
    return _Credential(line.id if is_id_known else None, line.name, line.role, line.host or None, line.prefixes)


def list_tokens(session: Session, directory: CertDirOption = None) -> None:
    """List every token and client certificate, with the id that revokes it.

    The list comes from certs/tokens. raftctl asks the nodes instead if that file is missing or you pass
    --context or --endpoint. Nodes do not report token ids. To see the ids, you need a local copy of the
    nodes' current tokens file. Expiry dates are shown only for certificates in certs/.
    """
    names_cluster = session.flags.context or session.flags.endpoint
    if directory is None and (names_cluster or not exists(Path(FOLDER, TOKENS_FILE))):
        _list_from_nodes(session)
    else:
        _list_from_file(session, folder_at(session, directory))


def _list_from_nodes(session: Session) -> None:
    local_lines: list[TokenLine] = []
    expiries: dict[str | None, str] = {}
    with suppress(CtlError):  # the local copy only adds the ids and the dates
        local_lines, expiries = _local_copy(folder_at(session, None))
    lines_by_node = _ask_nodes_for_lines(session, local_lines)
    _show_tokens(session, _credentials_with_nodes(lines_by_node), expiries, with_nodes=True)


def _list_from_file(session: Session, folder: CertificateFolder) -> None:
    lines, expiries = _local_copy(folder)
    _show_tokens(session, [(_credential_of(line), []) for line in lines], expiries, with_nodes=False)
    revoked = revoked_in(text_of(folder.tokens_file))
    for line in lines:
        if line.id in revoked:
            again = folder.command(Command("token revoke", line.id))
            session.output.warn(Advice(f"{printable(line.name)} was revoked, but its line is back; to remove it", again))
    session.output.note(
        Advice(f"this list is from {folder.tokens_file}; to check that the nodes have that file", Command("doctor"))
    )


def _local_copy(folder: CertificateFolder) -> tuple[list[TokenLine], dict[str | None, str]]:
    """Return the lines of a directory's tokens file, and the expiry dates of its certificates.

    The dates are keyed by the DNS name with the id, which stands for exactly one certificate.
    """
    lines = list(dict.fromkeys(folder.tokens(must_exist=True)))
    expiries: dict[str | None, str] = {}
    for file in folder.files():
        with suppress(CtlError):  # a damaged certificate must not hide the list
            about = certificates_in(file)[0]
            expiries |= {host: utc(about.not_after) for host in about.hosts if has_id(host)}
    return lines, expiries


def _show_tokens(
    session: Session,
    credentials: Sequence[tuple[_Credential, list[int]]],
    expiries: Mapping[str | None, str],
    *,
    with_nodes: bool,
) -> None:
    """Show the credentials, each with the nodes that admit it. `expiries` has the dates by `_Credential.certificate`."""
    columns = [Column("NAME"), Column("ROLE"), Column("ID"), Column("CREDENTIAL")]
    has_limits = any(one.prefixes for one, _nodes in credentials)
    if has_limits:
        columns.insert(2, Column("PREFIXES"))
    if with_nodes:
        columns.append(Column("NODES"))
    items = []
    rows = []
    for one, nodes in credentials:
        item = {**one._asdict(), "prefixes": _json_prefixes(one.prefixes), "nodes": nodes if with_nodes else None}
        description = _kind_of(one)
        if expiry := expiries.get(one.certificate):
            item["not_after"] = expiry
            description += f" until {expiry[:10]}"
        row = [one.name, one.role, one.id or "-", description]
        if has_limits:
            row.insert(2, shown_prefixes(one.prefixes) or "-")
        if with_nodes:
            row.append(", ".join(map(str, nodes)))
        items.append(item)
        rows.append(row)
    view: list[Table | str] = [Table(columns, rows) if rows else "no tokens are known"]
    owners = list(dict.fromkeys(one.name for one, _nodes in credentials))
    session.output.show_items("tokens", items, view, names=owners)


def _kind_of(credential: _Credential) -> str:
    if not credential.certificate:
        return "token"
    owner = owner_of(credential.certificate)
    return f"certificate {owner}" if has_id(credential.certificate) else f"any certificate {owner}"


def _ask_nodes_for_lines(session: Session, local_lines: Sequence[TokenLine]) -> dict[int, Sequence[TokenLine]]:
    """Return the lines of each node's tokens file. A node that does not tell them causes a warning and exit code 10.

    Nodes do not report the ids of tokens. So `local_lines`, which have ids, stand for a node that has the same lines.
    """
    nodes = [node.node_id for node in session.observe().nodes if node.node_id and not node.is_misplaced]
    answers = session.client.settings(nodes)
    nodes_with_local_lines = _nodes_with_lines(session, nodes, local_lines)
    lines_by_node: dict[int, Sequence[TokenLine]] = {}
    for node, answer in answers.items():
        if not isinstance(answer, NodeSettings):
            session.output.warn(f"the tokens of node {node} are unknown: {answer.message}")
            session.exit_code = ExitCode.DEGRADED
        elif node in nodes_with_local_lines:
            lines_by_node[node] = local_lines
        else:
            lines_by_node[node] = [one.line for one in answer.clients]
    return lines_by_node


def _nodes_with_lines(session: Session, nodes: list[int], lines: Sequence[TokenLine]) -> set[int]:
    """Return the nodes whose tokens file has these lines. Only they accept a request that carries the lines' hash."""
    if not lines:
        return set()
    answers = session.client.settings(nodes, tag_of(lines))
    return {node for node, answer in answers.items() if isinstance(answer, NodeSettings)}


def _credentials_with_nodes(lines_by_node: Mapping[int, Sequence[TokenLine]]) -> list[tuple[_Credential, list[int]]]:
    """Return each credential with the nodes that admit it.

    Without their ids, two tokens of one owner look equal, so they are counted. If node 1 has two such tokens and
    node 2 has one, the result is `[(token, [1, 2]), (token, [1])]`.
    """
    nodes_by_occurrence: dict[tuple[_Credential, int], list[int]] = {}
    for node, lines in lines_by_node.items():
        for credential, count in Counter(map(_credential_of, lines)).items():
            for occurrence in range(count):
                nodes_by_occurrence.setdefault((credential, occurrence), []).append(node)
    return [(credential, nodes) for (credential, _occurrence), nodes in nodes_by_occurrence.items()]


@timeout_means(None)
def revoke(
    session: Session,
    names: Annotated[
        list[str],
        argument(
            "NAME|ID...", "Name of an owner, id of one credential, or file of a token.", autocompletion=complete_tokens
        ),
    ],
    directory: CertDirOption = None,
) -> None:
    """Remove tokens and client certificates from certs/tokens.

    Name an owner to remove all their credentials. The credentials stay valid until cluster apply delivers
    the file to every node.
    """
    folder = folder_at(session, directory)
    with folder.together():
        lines = folder.tokens(must_exist=True)
        names = [_with_secret_hidden(name, lines) for name in names]
        revoked = _named_lines(folder, lines, names)
        remaining = [line for line in lines if line not in revoked]
        rules = _rules_to_revoke(folder, names, revoked, remaining)
        what = f"revoke {printable(listed(names))} in {folder.tokens_file}"
        # `folder_at` has checked --confirm against the directory, so that value can stand for the cluster's name.
        plan = Plan(name="revoke", what=what, cluster=session.flags.confirm or "", tier=Tier.MILD, findings=rules)
        if not approve(session, plan):
            return
        folder.change_tokens(revoke=revoked)
    _show_revoked(session, folder, names, revoked)
    _warn_of_consequences(session, revoked)
    tell_of_tokens(session, folder)


def _show_revoked(session: Session, folder: CertificateFolder, names: Sequence[str], revoked: Sequence[TokenLine]) -> None:
    items = [
        {"id": line.id, "name": line.name, "role": line.role, "prefixes": _json_prefixes(line.prefixes)} for line in revoked
    ]
    cluster = cluster_of(folder, session.settings)
    where = f"{folder.tokens_file} of cluster {printable(cluster)}" if cluster else folder.tokens_file
    view = [f"removed from {where}: {printable(line.name)} ({line.rights}), id {line.id}" for line in revoked]
    session.output.show("tokens", {"cluster": cluster or None, "items": items}, view, items=items, names=names)


def _warn_of_consequences(session: Session, revoked: Sequence[TokenLine]) -> None:
    """Warn if the caller has revoked their own credential, and name each line that would undo the revocation."""
    if _has_own_credential(session.settings, revoked):
        session.output.warn(
            "you have revoked your own credential; give your context another one before the nodes get the file"
        )
    for line in revoked:
        if line.host and not has_id(line.host):
            session.output.note(
                f"Never write cert:{line.host} into the file again: that line would admit the revoked certificate."
            )


def _named_lines(folder: CertificateFolder, lines: Sequence[TokenLine], names: Sequence[str]) -> list[TokenLine]:
    """Return the lines of the named owners and ids. A word that is both means the owner.

    Raises:
        CtlError: `not_found_here` if a word is neither.
    """
    in_lower_case = {name: owner_name(name) for name in names}
    owners = {owner_name(line.name) for line in lines}
    ids = {line.id for line in lines}
    if missing := [name for name in names if in_lower_case[name] not in owners | ids]:
        message = f"{folder.tokens_file} has no token of {printable(listed(missing))}"
        hint = Advice("see", folder.command(Command("token list")))
        if folder.machines:
            hint = Advice(
                hint, "for credentials that only the machines have, see", to_apply(folder).with_options(dry_run=True)
            )
        raise CtlError("not_found_here", message, unchanged=True, hint=hint)
    named_owners = {word for word in in_lower_case.values() if word in owners}
    named_ids = {word for word in in_lower_case.values() if word not in owners}
    return [line for line in lines if owner_name(line.name) in named_owners or line.id in named_ids]


def _has_own_credential(settings: Settings, lines: Sequence[TokenLine]) -> bool:
    """Return whether one of the lines admits the caller's token or certificate."""
    with suppress(CtlError):  # the token may be missing or unreadable
        if digest_of(settings.token or "") in {line.digest for line in lines}:
            return True
    with suppress(CtlError):  # and so may the certificate
        if settings.cert:
            hosts = certificates_in(settings.cert)[0].hosts
            return any(line.host in hosts for line in lines)
    return False


def _rules_to_revoke(
    folder: CertificateFolder, names: list[str], revoked: list[TokenLine], remaining: list[TokenLine]
) -> list[Finding]:
    takes_effect = _takes_effect(folder, names, revoked, remaining)
    create_admin = Advice("first run", folder.command(Command("token create", "admin", NAME)))
    return [takes_effect, _token_left(remaining, create_admin), _admin_left(revoked, remaining, create_admin)]


def _takes_effect(
    folder: CertificateFolder, names: list[str], revoked: list[TokenLine], remaining: list[TokenLine]
) -> Finding:
    """Return the rule that no remaining line admits a revoked certificate.

    A line that names only the owner would, because it admits any certificate of that owner.
    """
    owner_hosts = {owner_of(line.host) for line in revoked if line.host}
    admitting = [line for line in remaining if line.host in owner_hosts]
    measured = f"the line `{admitting[0]}` would still admit the certificate" if admitting else "no other line admits them"
    revoke_all = folder.command(Command("token revoke", *names, *(line.id for line in admitting)))
    required = "no other line that admits the same certificate"
    return finding("takes-effect", not admitting, measured, required, hint=revoke_all)


def _token_left(remaining: list[TokenLine], hint: Advice) -> Finding:
    measured = f"{counted(len(remaining), 'credential')} would be left"
    required = "at least one credential, because nodes ignore an empty tokens file"
    return finding("token-left", bool(remaining), measured, required, hint=hint)


def _admin_left(revoked: list[TokenLine], remaining: list[TokenLine], hint: Advice) -> Finding:
    measured = "an admin is left" if has_admin(remaining) else "no admin would be left"
    required = "an admin, who can change members and rebuild nodes"
    revokes_last_admin = has_admin(revoked) and not has_admin(remaining)
    return finding("admin-left", not revokes_last_admin, measured, required, hint=hint, overridable=True)


def _with_secret_hidden(name: str, lines: Sequence[TokenLine]) -> str:
    """Return the id of the token, if `name` is a token or the file of one, so that no output shows the secret.

    An owner's name or an id stays as it is. An unknown word that looks like a token is shortened.
    """
    if not name.isprintable():  # such a word may be impossible to hash, or to use as a path
        return name
    is_owner_or_id = any(owner_name(name) in {owner_name(line.name), line.id} for line in lines)
    if is_owner_or_id:
        return name
    secret = _file_content_or_word(name)
    for line in lines:
        if line.digest == digest_of(secret):
            return line.id
    looks_like_token = re.fullmatch(r"[\w-]{43}", name) is not None  # 32 bytes in URL-safe base64
    return f"{name[:4]}…" if looks_like_token else name


def _file_content_or_word(word: str) -> str:
    """Return the text of the file that `word` names, or the word itself if it names no readable file."""
    with suppress(CtlError, OSError):
        if is_file(Path(word)):
            return read_text(word).strip()
    return word
