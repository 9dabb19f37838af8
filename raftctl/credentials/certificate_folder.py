"""The directory of a cluster's certificates: a CA, and two files for each node and client.

    ca.crt  ca.key  node-1.crt  node-1.key  client-alice.crt  client-alice.key  tokens

`raftctl cluster new` creates a directory `DOMAIN-ID` for each machine, next to the certificate directory. A
machine's directory has the only copy of its node's key. The machine's copies of the node's certificate,
`ca.crt` and `tokens` are kept up to date. A new CA is listed in `ca.crt` before the earlier CA, which stays
trusted until it is dropped.

The terms of this module:

- A client's certificate has two DNS names. The first, `STEM.DOMAIN`, names its *owner*. The second adds an *id*, so
  that one certificate can be revoked without the owner's others.
- A line of the tokens file *admits* a certificate if it gives a role to one of the certificate's names.
- Inside a `together` block, written files are only *pending*. They reach the disk when the block ends.

Source: docs/security.md.
"""

from __future__ import annotations

import re
import ssl
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import cached_property
from pathlib import Path
from typing import Final, NamedTuple

from raft_engine.common.certificates import Certificate, read_certificates
from raft_engine.common.installer.clients import NEW_BELOW, REVOKED
from raft_engine.common.net.hosts import is_domain
from raft_engine.common.settings.token_lines import TokenLine, owner_of
from raft_engine.common.system.paths import exists, is_directory
from raft_engine.common.tls import is_about_another_key, read_credentials
from raftctl.advice import NAME, Advice, Command, Hint
from raftctl.config.environment import variable
from raftctl.config.locking import exclusive
from raftctl.config.reading import as_config_error, read_bytes, read_text
from raftctl.credentials.certificates import (
    EncryptedKeyError,
    ExpiredError,
    Pair,
    UnusableError,
    new_authority,
    new_certificate,
)
from raftctl.credentials.machine_folder import SETTINGS_FILE, Machine, machine_in, settings_of, with_addresses, with_tuning
from raftctl.credentials.renewal import in_folder, renewing
from raftctl.credentials.secret_files import PUBLIC, NewFile, check_absent
from raftctl.credentials.secret_files import write as write_files
from raftctl.credentials.tokens import TOKENS_FILE, as_typed, has_id, owner_name, read_lines, with_new_id
from raftctl.errors import CtlError, os_errors_as, usage
from raftctl.text import for_shell, listed

AUTHORITY_DAYS: Final = 3650
_UNTIL_AUTHORITY_ENDS: Final = sys.maxsize
"""The days of a node's certificate. No certificate outlives its CA."""
_EARLIER_NODE_DAYS: Final = 365
"""The default up to 0.9.0, which a renewal does not keep."""
CLIENT_DAYS: Final = 90
_AUTHORITY: Final = "ca"
_THIS_MACHINE: Final = ("localhost", "127.0.0.1", "::1")
_CLIENT: Final = re.compile(r"[a-z0-9]([a-z0-9-]{0,54}[a-z0-9])?")


class Wanted(NamedTuple):
    """A certificate to create. Empty `hosts`, or `days` of None, are taken from the certificate that is renewed."""

    stem: str
    """The base name of the certificate's files, such as `node-1` or `client-alice`."""
    hosts: tuple[str, ...]
    days: int | None
    role: str = ""
    """The role that a client gets in the tokens file. If the role is empty, the file is not changed."""
    has_new_id: bool = False
    """Whether a client's certificate is a second credential, and not a renewal of the present certificate."""
    prefixes: tuple[bytes, ...] = ()
    """If there are any, the role holds only for the keys that begin with one of them."""

    @property
    def is_node(self) -> bool:
        return self.stem.startswith("node-")


class Made(NamedTuple):
    """The files that were written, and what the certificate says."""

    certificate: Path
    key: Path
    about: Certificate


def wanted_node(node_id: int, hosts: Sequence[str], days: int | None = None) -> Wanted:
    return Wanted(f"node-{node_id}", tuple(hosts), days)


def wanted_client(name: str, days: int | None = None, role: str = "") -> Wanted:
    """Return the description of a client's certificate.

    Raises:
        CtlError: `usage` if the name cannot be part of a DNS name, or is the name of a node.
    """
    lowered = owner_name(name)
    if _CLIENT.fullmatch(lowered) is None or lowered.startswith("node-"):
        why = "is the name of a node" if lowered.startswith("node-") else "cannot be a part of a DNS name"
        raise usage(f"the client name {name!r} {why}", "use letters, digits and -, as in alice or web-1")
    return Wanted(f"client-{lowered}", (), days, role)


class CertificateFolder:
    """The certificate directory of a cluster. With `dry_run`, everything is checked and nothing is written.

    Raises:
        CtlError: `config` if a file in the directory cannot be used; `refused` if a file to be created
            exists.
    """

    def __init__(self, path: Path, *, dry_run: bool = False) -> None:
        self.path = path
        self.tokens_file = path / TOKENS_FILE
        self._dry_run = dry_run
        self._pending: dict[Path, NewFile] | None = None
        """The files that the running `together` block will write, or None outside such a block."""
        self._obsolete: list[Path] = []
        """The files and empty directories that are deleted at the end of a `together` block."""

    def certificate(self, stem: str) -> Path:
        return self.path / f"{stem}.crt"

    def key(self, stem: str) -> Path:
        """Return the path of a key: in its machine's directory if there is one, and otherwise in this directory."""
        return self.machines.get(stem, self.path) / f"{stem}.key"

    def _key_in_folder(self, stem: str) -> Path:
        return self.path / f"{stem}.key"

    def has_key(self, stem: str) -> bool:
        """Return whether this directory has the key that belongs to a certificate.

        In a clone, Git brings a certificate that a colleague has renewed, but not its new key.
        """
        try:
            ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_cert_chain(self.certificate(stem), self.key(stem), password=b"")
        except OSError as error:
            # A key that is merely damaged counts as present, so that the code that uses it reports the damage.
            return exists(self.key(stem)) and not is_about_another_key(error)
        return True

    def command(self, command: Command) -> Command:
        """Return a command of `raftctl cert`, `token` or `cluster` that works on this directory."""
        if variable("CONTEXT"):  # the default is then that context's directory, so even ./certs must be named
            return command.with_options(dir=self.path)
        return in_folder(command, self.path)

    # -- the authority -----------------------------------------------------------------------------

    def make_authority(self, domain: str | None, days: int = AUTHORITY_DAYS, *, renew: bool = False) -> Made:
        """Create a CA. A renewed CA has a new key, and the earlier CAs stay trusted."""
        certificate = self.certificate(_AUTHORITY)
        key = self.key(_AUTHORITY)
        hint = Advice("to create a new CA, and keep trusting this one", self.renewing(_AUTHORITY))
        if not renew:
            check_absent([certificate, key], hint)
        earlier_pem = _read(certificate) if renew and exists(certificate) else b""
        if domain is None and not earlier_pem:
            raise usage("--domain is missing", "write --domain NAME, with the name of the cluster in node.toml")
        pair = new_authority(self.domain if domain is None else checked_domain(domain), days)
        files = [NewFile(key, pair.key), NewFile(certificate, pair.certificate + earlier_pem, PUBLIC)]
        self.write(files, replaces=renew, hint=hint)
        return Made(certificate, key, read_certificates(pair.certificate)[0])

    def drop_earlier_authorities(self, is_unused: Callable[[str], bool] = lambda _stem: False) -> Sequence[Certificate]:
        """Trust only the latest CA, and return the dropped CAs.

        The call is refused while a certificate in the directory is signed by an earlier CA, unless it is revoked, or
        `is_unused` holds for its stem.
        """
        path = self.certificate(_AUTHORITY)
        latest, *earlier = certificates_in(path)
        unrenewed = [stem for stem in self._stems_signed_by(earlier) if not is_unused(stem) and not self.is_revoked(stem)]
        if unrenewed:
            message = f"{listed(unrenewed)}: still signed by an earlier CA"
            hint = Advice("renew first", self.command(Command("cert renew", *unrenewed)))
            raise CtlError("refused", message, unchanged=True, hint=hint)
        if earlier:
            self.write([NewFile(path, ssl.DER_cert_to_PEM_cert(latest.der).encode(), PUBLIC)], replaces=True)
        return earlier

    def _stems_signed_by(self, authorities: Sequence[Certificate]) -> list[str]:
        """Return the nodes and clients whose certificate was issued by one of these CAs."""
        subjects = {authority.subject for authority in authorities}
        files = [file for file in self.files() if file != self.certificate(_AUTHORITY)]
        return [file.stem for file in files if certificates_in(file)[0].issuer in subjects]

    @property
    def domain(self) -> str:
        """The domain of the CA."""
        path = self.certificate(_AUTHORITY)
        certificates = read_certificates(self._pending_or_stored(path)) if self._is_pending(path) else certificates_in(path)
        about = certificates[0]
        if not about.is_authority or len(about.hosts) != 1:
            hint = "issue the certificates with that program, or choose another --dir"
            raise CtlError("config", f"{path} is a CA that another program created", hint=hint)
        return about.hosts[0]

    # -- nodes and clients -------------------------------------------------------------------------

    def issue(self, wanted: Sequence[Wanted], *, renew: bool = False) -> list[Made]:
        """Make certificates, all or none, and give clients their roles."""
        authority = self._authority()
        domain = self.domain
        paths = [path for one in wanted for path in (self.certificate(one.stem), self.key(one.stem))]
        hint = self._hint_if_existing(wanted)
        if not renew:
            check_absent(paths, hint)
        files: list[NewFile] = []
        made: list[Made] = []
        clients_with_role: list[tuple[Wanted, Certificate]] = []
        for one in wanted:
            pair = self._signed(authority, one, domain)
            files.append(NewFile(self.key(one.stem), pair.key))
            files.append(NewFile(self.certificate(one.stem), pair.certificate, PUBLIC))
            result = self._describe(one.stem, pair)
            made.append(result)
            if one.role:
                clients_with_role.append((one, result.about))
        self.write(files, replaces=renew, hint=hint)
        self._admit(clients_with_role)
        return made

    def _authority(self) -> Pair:
        certificate = self.certificate(_AUTHORITY)
        key = self.key(_AUTHORITY)
        if self._is_pending(key) or exists(key):
            return Pair(self._pending_or_stored(certificate), self._pending_or_stored(key))
        if not exists(certificate):
            hint = Advice("create one first", self.command(Command("cert ca", domain=NAME)))
            raise CtlError("config", f"there is no certificate authority in {self.path}", hint=hint)
        hint = Advice("a clone has no keys, so get that file from your secret store, or ask the colleague who has it")
        raise CtlError("config", f"{key} cannot be read, because it does not exist", hint=hint)

    def _signed(self, authority: Pair, wanted: Wanted, domain: str) -> Pair:
        """Return a new certificate and its key. After `STEM.DOMAIN`, it names a node's hosts or a client's id."""
        owner = f"{wanted.stem}.{domain}"
        names = [owner]
        if wanted.is_node:
            names += [name for name in self._hosts_to_certify(wanted, domain) if name != owner]
        else:
            names.append(self._name_with_id(wanted, owner))
        try:
            return new_certificate(authority, names, serves=wanted.is_node, days=wanted.days or self._default_days(wanted))
        except UnusableError as error:
            raise CtlError(
                "config", f"{self.key(_AUTHORITY)}: {error}", hint=self._hint_for_unusable_authority(error)
            ) from error

    def _hosts_to_certify(self, wanted: Wanted, domain: str) -> list[str]:
        """Return the hosts of a node, together with the loopback names that every machine has."""
        hosts = list(wanted.hosts)
        present = self.certificate(wanted.stem)
        if not hosts and exists(present):
            hosts = list(certificates_in(present)[0].names[1:])  # the first name is that of the node
        if not hosts:
            node_id = wanted.stem.removeprefix("node-")
            example = self.command(Command("cert node", f"{node_id}=10.0.0.1"))
            raise usage(f"node {node_id} has no host", Advice("write its address, as in", example))
        _check_no_other_certificate_name(hosts, wanted.stem, domain)
        return list(dict.fromkeys([*hosts, *_THIS_MACHINE]))

    def _name_with_id(self, wanted: Wanted, owner: str) -> str:
        """Return the second DNS name of a client's certificate, such as `5f3a9c1e.client-bob.orders`."""
        name = self._reusable_name(wanted, owner) or with_new_id(owner)
        if not is_domain(name):
            raise usage(f"the DNS name {owner} is too long for a client certificate", "choose a shorter name")
        return name

    def _reusable_name(self, wanted: Wanted, owner: str) -> str | None:
        """Return the name with an id that a renewal keeps, or None if the certificate needs a new id.

        If the id is kept, the nodes need no new tokens file. But the old and the new certificate then share one line
        of that file, so admitting the new certificate would undo a revocation of the old one.
        """
        present_name = self._present_name_with_id(wanted.stem)
        if wanted.role:
            # The name will get a line in the tokens file. If it has none, it may have been revoked, or deleted by hand.
            admitted_names = {line.host for line in self.tokens()}
            if present_name not in admitted_names:
                return None
        elif self.is_revoked(wanted.stem):  # without a role no line is written, so only a revocation counts
            return None
        if present_name is None or wanted.has_new_id:
            return None
        if owner_of(present_name) != owner:  # the domain has changed
            return None
        return present_name

    def _present_name_with_id(self, stem: str) -> str | None:
        """Return the DNS name with an id in a client's present certificate, or None if there is none."""
        present = self.certificate(stem)
        if not exists(present):
            return None
        return next(filter(has_id, certificates_in(present)[0].hosts), None)

    def _default_days(self, wanted: Wanted) -> int:
        """Return the lifetime in days of the certificate that is renewed.

        Return the default if there is no such certificate, or if the expiry of its CA shortened the lifetime.
        """
        with suppress(CtlError):
            present = certificates_in(self.certificate(wanted.stem))[0]
            authority_expiries = {one.not_after for one in certificates_in(self.certificate(_AUTHORITY))}
            was_shortened = present.not_after in authority_expiries  # no certificate outlives its CA
            days = max(1, round((present.not_after - present.not_before) / 86400))
            if not was_shortened and not (wanted.is_node and days == _EARLIER_NODE_DAYS):
                return days
        return _UNTIL_AUTHORITY_ENDS if wanted.is_node else CLIENT_DAYS

    def _describe(self, stem: str, pair: Pair) -> Made:
        """Return the paths and the content of a new certificate. A node's paths are in its machine's directory, if any."""
        key = self.key(stem)
        return Made(key.with_suffix(".crt"), key, read_certificates(pair.certificate)[0])

    def _admit(self, clients: Sequence[tuple[Wanted, Certificate]]) -> None:
        """Give each certificate one line with its id in the tokens file, in place of the lines that admit it so far."""
        if not clients:
            return
        new_lines: list[TokenLine] = []
        for wanted, about in clients:
            name_with_id = about.hosts[1]
            new_lines.append(
                TokenLine(wanted.role, wanted.stem.removeprefix("client-"), host=name_with_id, prefixes=wanted.prefixes)
            )
        dns_names = {name for _wanted, about in clients for name in about.hosts}
        old_lines = [line for line in self.tokens() if line.host in dns_names]
        self.change_tokens(add=new_lines, drop=old_lines)

    # -- hints for a certificate that cannot be issued ---------------------------------------------

    def _hint_for_unusable_authority(self, error: UnusableError) -> Hint:
        if isinstance(error, EncryptedKeyError):
            key = for_shell(str(self.key(_AUTHORITY)))
            return f"write it without a passphrase: openssl pkey -in {key} -out NEW"
        if isinstance(error, ExpiredError):
            return self.renewing(_AUTHORITY)
        return "use the ca.crt and ca.key that were created together"

    def _hint_if_existing(self, wanted: Sequence[Wanted]) -> Advice:
        """Return the hint that is shown if `issue` is refused because a file exists.

        It is about the first certificate that has a file. If none has, a file may still appear before the write, so
        the hint is about the first that is wanted.
        """
        for one in wanted:
            if exists(self.certificate(one.stem)) or exists(self.key(one.stem)):
                return self._how_to_renew(one)
        return self._how_to_renew(wanted[0])

    def _how_to_renew(self, wanted: Wanted) -> Advice:
        """Return what to do about a certificate that exists already."""
        if wanted.is_node and wanted.hosts:
            node = f"{wanted.stem.removeprefix('node-')}={','.join(wanted.hosts)}"
            move = self.command(Command("cert node", node, renew=True))
            if_moved = f"if its machine is at {wanted.hosts[0]} now"
            return Advice(if_moved, move, "to renew it with its present hosts", self.renewing(wanted.stem))
        if wanted.is_node or not wanted.role:
            return Advice("to renew it", self.renewing(wanted.stem))
        again = self.command(Command("cert client", wanted.stem.removeprefix("client-")))
        prefixes = as_typed(wanted.prefixes) or None
        return Advice(
            "to renew it with this role",
            again.with_options(renew=True, role=wanted.role, prefix=prefixes),
            "for a second certificate, so that the first can be revoked",
            again.with_options(new_id=True, role=wanted.role, prefix=prefixes),
        )

    # -- the directories of machines ---------------------------------------------------------------

    def put_machine(self, cluster: str, machine: Machine, days: int | None) -> Path:
        """Create the directory of a machine, or give an existing directory new addresses. Return the directory.

        The method must be called in a `together` block.
        """
        stem = f"node-{machine.node_id}"
        directory = self._machine_directory(stem)
        if stem not in self.machines:
            check_absent([directory], "move it away, or choose another id, as in 7=HOST")
            # The node's key moves: the one here is deleted, and `issue` writes a new one to the machine's directory.
            self._obsolete.append(self._key_in_folder(stem))
            self.machines[stem] = directory
        host, _port = machine.host_port
        self.issue([wanted_node(machine.node_id, [host], days)], renew=True)
        authority = self.certificate(_AUTHORITY)
        settings = self._machine_settings(cluster, machine, directory)
        files = [
            NewFile(directory / SETTINGS_FILE, settings.encode(), PUBLIC),
            NewFile(directory / authority.name, self._pending_or_stored(authority), PUBLIC),
            NewFile(directory / TOKENS_FILE, self._pending_or_stored(self.tokens_file)),
        ]
        self.write(files, replaces=True)
        return directory

    def _machine_settings(self, cluster: str, machine: Machine, directory: Path) -> str:
        """Return the text of a machine's node.toml. In an existing file, only the addresses change."""
        path = directory / SETTINGS_FILE
        if not exists(path):
            return with_tuning(settings_of(cluster, machine), self.machines.values())
        if machine_in(directory) is None:
            hint = "correct it, or delete the directory so that it is created again"
            raise CtlError("config", f"{path} has no readable node_id and addresses; nothing was written", hint=hint)
        return with_addresses(read_text(path), machine)

    def move_machine(self, machine: Machine) -> Path:
        """Write new addresses into the node.toml of a machine's directory, and return that file."""
        path = self.machines[f"node-{machine.node_id}"] / SETTINGS_FILE
        self.write([NewFile(path, with_addresses(read_text(path), machine).encode(), PUBLIC)], replaces=True)
        return path

    def remove_machine(self, node_id: int) -> None:
        """Delete a node's certificate and its machine's directory at the end of the `together` block.

        A directory that has anything else in it, such as the data of a node, is left as it is.
        """
        stem = f"node-{node_id}"
        if (directory := self.machines.pop(stem, None)) is not None:
            node_files = [directory / name for name in (f"{stem}.crt", f"{stem}.key", "ca.crt", TOKENS_FILE, SETTINGS_FILE)]
            if set(directory.iterdir()) <= set(node_files):
                self._obsolete += [*node_files, directory]
        self._obsolete += [self._key_in_folder(stem), self.certificate(stem)]

    @cached_property
    def machines(self) -> dict[str, Path]:
        """The directories of machines, by the stem of their node.

        A directory counts if it is next to the certificate directory, has the node's present certificate, and the
        node's key is not kept in the certificate directory instead. `put_machine` and `remove_machine` update
        the cached result.
        """
        found = {}
        for stem in (f"node-{node_id}" for node_id in self.node_ids()):
            with suppress(OSError, CtlError):
                directory = self._machine_directory(stem)
                is_key_here = exists(self._key_in_folder(stem))
                if not is_key_here and _read(directory / f"{stem}.crt") == _read(self.certificate(stem)):
                    found[stem] = directory
        return found

    def unmatched_machines(self) -> list[Path]:
        """Return the directories of machines whose certificate this directory lacks, as after a partial copy."""
        try:
            paths = sorted(self.path.parent.glob(f"{self.domain}-*"))
            return [path for path in paths if self._is_unmatched_machine(path)]
        except CtlError:  # for example, the CA cannot be read, so the domain is unknown
            return []

    def _is_unmatched_machine(self, path: Path) -> bool:
        """Return whether `path` has the settings of a node and is named for that node, but is not among `machines`."""
        machine = machine_in(path)
        if machine is None:
            return False
        stem = f"node-{machine.node_id}"
        return path == self._machine_directory(stem) and stem not in self.machines

    def _machine_directory(self, stem: str) -> Path:
        """Return the path of a machine's directory, such as `orders-1` for the stem `node-1`."""
        return self.path.parent / f"{self.domain}-{stem.removeprefix('node-')}"

    # -- tokens ------------------------------------------------------------------------------------

    def tokens(self, *, must_exist: bool = False) -> list[TokenLine]:
        """Return the clients in the tokens file."""
        lines = read_lines(self.tokens_file) if must_exist or exists(self.tokens_file) else []
        return [client for _text, client in lines if client is not None]

    def lines_of(self, stem: str) -> list[TokenLine]:
        """Return the lines that admit a certificate of this directory."""
        hosts = certificates_in(self.certificate(stem))[0].hosts
        return [line for line in self.tokens() if line.host in hosts]

    def is_revoked(self, stem: str) -> bool:
        """Return whether a certificate of this directory was revoked, and no line admits it."""
        if not exists(self.certificate(stem)) or not exists(self.tokens_file):
            return False
        if self.lines_of(stem):
            return False
        # A revocation leaves a comment that ends with the name of the certificate (see `change_tokens`).
        endings = tuple(f" cert:{host}" for host in certificates_in(self.certificate(stem))[0].hosts)
        return any(text.startswith(REVOKED) and text.rstrip().endswith(endings) for text, _ in read_lines(self.tokens_file))

    def change_tokens(
        self, *, add: Sequence[TokenLine] = (), drop: Sequence[TokenLine] = (), revoke: Sequence[TokenLine] = ()
    ) -> None:
        """Rewrite the tokens file. The file's other lines stay as they are.

        Call this at most once in a `together` block. It reads the file from disk, so a second call would discard the
        changes of the first.

        Args:
            add: The lines to append.
            drop: The lines to delete.
            revoke: The lines to replace with a comment that records their revocation.
        """
        lines = read_lines(self.tokens_file) if exists(self.tokens_file) else []
        kept = [text for text, client in lines if client not in drop and client not in revoke]
        if NEW_BELOW not in kept:  # by this comment, the installer tells new lines from those of versions before 0.5
            kept.append(NEW_BELOW)
        # A revoked certificate is recorded with its whole line, and a revoked token with its id.
        revoked = [f"{REVOKED}{line if line.host else line.id}" for line in revoke]
        texts = [*kept, *revoked, *map(str, add), ""]
        self.write([NewFile(self.tokens_file, "\n".join(texts).encode())], replaces=True)

    # -- writing -----------------------------------------------------------------------------------

    @contextmanager
    def together(self) -> Iterator[list[Callable[[], None]]]:
        """Write the files of the block atomically when the block ends. Other commands wait meanwhile.

        Inside the block, `write` only collects the files. They are *pending*, and only `domain`, `_authority` and
        `_pending_or_stored` see them. All other methods, such as `tokens` and `is_revoked`, read the files on disk.

        Yields:
            A list to which the block may add functions. They are called, also in a dry run, before any file gets
            its final name. If one of them fails, no file is written.
        """
        before_files: list[Callable[[], None]] = []
        is_new = not exists(self.path)  # taking the lock creates the directory
        with exclusive(self.tokens_file, dry_run=self._dry_run):
            self._pending = {}
            try:
                yield before_files
                write_files(list(self._pending.values()), replaces=True, first=before_files, dry_run=self._dry_run)
                if not self._dry_run:
                    self._delete_obsolete()
            finally:
                self._pending = None
                self._obsolete = []
                if is_new:
                    with suppress(OSError):
                        self.path.rmdir()  # removes the directory only if a failure left it empty

    def _delete_obsolete(self) -> None:
        for path in self._obsolete:
            with suppress(OSError):  # a directory with anything else in it stays
                if is_directory(path):
                    path.rmdir()
                else:
                    path.unlink()

    def write(self, files: Sequence[NewFile], *, replaces: bool = False, hint: Hint = "") -> None:
        """Write files, and their copies in the directories of machines. In a `together` block, they become pending."""
        copies = [copy for file in files for copy in self._copies(file)]
        files = [*files, *copies]
        if not replaces:
            check_absent([file.path for file in files], hint)
        if self._pending is not None:
            self._pending |= {file.path: file for file in files}
        else:
            write_files(files, replaces=replaces, hint=hint, dry_run=self._dry_run)

    def _copies(self, file: NewFile) -> list[NewFile]:
        """Return the copies that the directories of machines get of a file in the certificate directory.

        Every machine gets `ca.crt` and the tokens file. A node's certificate goes only to its own machine.
        """
        if file.path.parent != self.path:
            return []
        name = file.path.name
        is_for_all = name in {"ca.crt", TOKENS_FILE}
        directories = [directory for stem, directory in self.machines.items() if is_for_all or name == f"{stem}.crt"]
        return [file._replace(path=directory / name) for directory in directories]

    def _is_pending(self, path: Path) -> bool:
        """Return whether the running `together` block is going to write a file."""
        return self._pending is not None and path in self._pending

    def _pending_or_stored(self, path: Path) -> bytes:
        """Return the content that a file is going to have if it is pending, and otherwise its content on disk."""
        pending = (self._pending or {}).get(path)
        return _read(path) if pending is None else pending.contents

    # -- what is there -----------------------------------------------------------------------------

    def node_ids(self) -> list[int]:
        """Return the nodes that have a certificate."""
        return sorted(
            int(file.stem.removeprefix("node-")) for file in self.files() if re.fullmatch("node-[0-9]+", file.stem)
        )

    def hosts_of(self, stem: str) -> list[str]:
        """Return the hosts in a node's certificate. The loopback names come last."""
        hosts = certificates_in(self.certificate(stem))[0].names[1:]  # the first name is that of the node
        return sorted(hosts, key=lambda host: host in _THIS_MACHINE) or ["localhost"]

    def files(self) -> list[Path]:
        """Return the files with certificates, the CA first."""
        found = sorted(self.path.glob("*.crt"))
        return sorted(found, key=lambda path: path.stem != _AUTHORITY)

    def renewing(self, stem: str) -> Command:
        """Return the command that renews a certificate."""
        return self.command(renewing(stem, self.path))


def _check_no_other_certificate_name(hosts: Sequence[str], stem: str, domain: str) -> None:
    """Refuse a host of the form `node-….DOMAIN` or `client-….DOMAIN`, unless it is the node's own name."""
    certificate_name = re.compile(rf"(node|client)-[^.]*\.{re.escape(domain)}")
    for host in hosts:
        if certificate_name.fullmatch(owner_of(host)) and host != f"{stem}.{domain}":
            raise usage(f"{host} is the name of another certificate, not of a host", "name the machine by its address")


def checked_domain(text: str) -> str:
    """Return the domain in lower case.

    Raises:
        CtlError: `usage` if the text is not a DNS name.
    """
    domain = text.strip().lower()
    if not is_domain(domain):
        raise usage(f"--domain: {text!r} is not a DNS name", "use letters, digits and -, as in orders or orders.example.com")
    return domain


def certificates_in(path: Path) -> Sequence[Certificate]:
    """Return the certificates of a file.

    Raises:
        CtlError: `config` if the file cannot be read as certificates.
    """
    with as_config_error():
        return read_credentials(None, None, path).authorities


def _read(path: Path) -> bytes:
    with os_errors_as("config", f"{path} cannot be read"):
        return read_bytes(path)
