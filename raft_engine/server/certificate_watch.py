"""The certificate files of a running node: new ones are used without a restart.

New files are checked in a thread before they replace the present ones, so that a wrong file changes
nothing. Certificate and key are two files and change one after the other, so an alarm follows only
if they still do not fit after a while.
"""

from __future__ import annotations

import asyncio
import logging
import time
from typing import Final
from urllib.parse import urlsplit

from raft_engine.common.certificates import Certificate, utc
from raft_engine.common.file_stamp import Stamp, stamp_of
from raft_engine.common.tls import TlsFileError
from raft_engine.errors import ConfigError
from raft_engine.transport.credentials import LoadedTls, NodeTls, load_tls
from raft_engine.transport.tls_settings import TlsSettings
from raft_engine.types.ids import NodeId
from raft_engine.types.metrics import Alarm

LOOK_S: Final = 10.0
"""Between two checks whether a file was changed."""
ALARM_AFTER_S: Final = 30.0
logger = logging.getLogger("raft_engine.tls")

_Stamps = tuple[Stamp, ...]


def load_or_refuse(settings: TlsSettings | None, node_id: NodeId) -> LoadedTls | None:
    """Return what the files of [tls] hold. Raises: ConfigError: they cannot be used."""
    if settings is None:
        return None
    try:
        return load_tls(settings, node_id)
    except TlsFileError as error:
        raise ConfigError(f"tls: {error}; {error.hint}") from error


class CertificateWatch:
    """Keeps `tls` up to date with the files that its settings name."""

    def __init__(self, tls: NodeTls, node_id: NodeId) -> None:
        self._tls = tls
        self._node_id = node_id
        self._seen = _stamps_of(tls.loaded.settings if tls.loaded is not None else None)
        self._lock = asyncio.Lock()
        """Settings are checked in a thread, and the last ones must win."""
        self._of_files: Alarm | None = None
        self._of_settings: Alarm | None = None
        self._failing_since: float | None = None

    async def watch(self) -> None:
        """Check the files whenever they were changed. Never returns."""
        while True:
            await asyncio.sleep(LOOK_S)
            await self.check()

    async def check(self) -> None:
        """Use the files if they were changed."""
        async with self._lock:
            loaded = self._tls.loaded
            if loaded is None:
                return
            if self._failing_since is None and await asyncio.to_thread(_stamps_of, loaded.settings) == self._seen:
                return
            try:
                await self._load(loaded.settings)
            except ConfigError as error:
                now = time.monotonic()
                self._failing_since = self._failing_since or now
                if now >= self._failing_since + ALARM_AFTER_S:
                    self._of_files = self._alarm(self._of_files, error)
            else:
                self._of_files = self._failing_since = None

    async def use(self, settings: TlsSettings | None) -> bool:
        """Use other settings, or the same with other files. Return whether they can be used;
        otherwise the present ones stay.
        """
        async with self._lock:
            present = self._tls.loaded
            if settings is None and present is None:
                return True
            try:
                await self._load(settings)
            except ConfigError as error:
                if present is not None and settings == present.settings:
                    self._failing_since = self._failing_since or time.monotonic()
                    self._of_files = self._alarm(self._of_files, error)
                else:
                    self._of_settings = self._alarm(self._of_settings, error)
                return False
            self._of_files = self._of_settings = self._failing_since = None
            return True

    async def _load(self, settings: TlsSettings | None) -> None:
        """Raises: ConfigError: the files cannot be used."""
        seen = await asyncio.to_thread(_stamps_of, settings)  # before the files are read: a later change counts
        loaded = await asyncio.to_thread(load_or_refuse, settings, self._node_id)
        self._tls.use(loaded)
        self._seen = seen
        if loaded is None:
            logger.warning("TLS is switched off")
        else:
            until = utc(loaded.own.chain[0].not_after)
            logger.info("the certificate %s is in use, valid until %s", loaded.settings.cert, until)

    def _alarm(self, before: Alarm | None, error: ConfigError) -> Alarm:
        if before is None:
            logger.warning("the new certificates cannot be used, and the earlier ones stay: %s", error)
        hint = "correct the files; raft-engine check-config checks them"
        return Alarm("certificates_not_loaded", f"{error}; the earlier settings stay in use", hint, self._node_id)

    @property
    def alarms(self) -> tuple[Alarm, ...]:
        found = [alarm for alarm in (self._of_files, self._of_settings) if alarm is not None]
        loaded = self._tls.loaded
        if loaded is not None:
            found += self._alarms_of(loaded)
        return tuple(found)

    def _alarms_of(self, loaded: LoadedTls) -> list[Alarm]:
        settings, found = loaded.settings, []
        if settings.mode == "allow":
            detail = "connections without TLS are accepted, so a process between two nodes can force plaintext"
            found.append(Alarm("tls_not_required", detail, 'tls.mode = "require" on every node, then SIGHUP', self._node_id))
        if settings.accept_expired:
            detail = "certificates are accepted whatever their dates are"
            hint = "renew those that have expired, take accept_expired out of [tls], then SIGHUP"
            found.append(Alarm("expired_accepted", detail, hint, self._node_id))
        if loaded.own.chain[0].fingerprint in settings.refuse:
            detail = f"tls.refuse lists the certificate of this node, {settings.cert}, so others refuse it, too"
            hint = f"renew it: raftctl cert node {self._node_id} --renew; then copy both files here"
            found.append(Alarm("own_certificate_refused", detail, hint, self._node_id))
        for what, certificate in [
            ("the certificate", loaded.own.chain[0]),
            *(("the authority", ca) for ca in _issuers(loaded)),
        ]:
            code = when_to_renew(certificate)
            if code:
                verb = "expired" if code == "certificate_expired" else "expires"
                file = settings.cert if what == "the certificate" else settings.ca
                detail = (
                    f"{what} in {file} {verb} on {utc(certificate.not_after)}; this machine's clock says {utc(time.time())}"
                )
                is_own = what == "the certificate"
                command = f"raftctl cert node {self._node_id} --renew" if is_own else "raftctl cert ca --renew"
                hint = f"{command}, or whatever writes that file"
                if not _is_of_raftctl(loaded):
                    hint = "renew it where it was made (not by raftctl); the node takes up new files by itself"
                found.append(Alarm(code, detail, hint, self._node_id))
        return found


def when_to_renew(certificate: Certificate) -> str:
    """Return `certificate_expired`, `certificate_expires` if that is near, or ""."""
    now = time.time()
    if now >= certificate.not_after:
        return "certificate_expired"
    return "certificate_expires" if now > certificate.renewal_due else ""


def _issuers(loaded: LoadedTls) -> list[Certificate]:
    """Return the authorities that vouch for this node's certificate."""
    issuers = {certificate.issuer for certificate in loaded.own.chain}
    return [authority for authority in loaded.own.authorities if authority.subject in issuers]


def _is_of_raftctl(loaded: LoadedTls) -> bool:
    """Return whether `raftctl cert` made the authority of this node: it names the domain."""
    return any(authority.names == (loaded.settings.domain,) for authority in _issuers(loaded))


def why_misnamed(loaded: LoadedTls | None, management: str) -> str:
    """Return why clients refuse the certificate at the URL of this node, or ""."""
    host = urlsplit(management).hostname
    if loaded is None or host is None or not management.startswith("https:"):
        return ""
    names = loaded.own.chain[0].names
    if host in names or f"*.{host.partition('.')[2]}" in names:
        return ""
    return (
        f"advertise.management = {management!r}, but {loaded.settings.cert} does not name {host}, only {', '.join(names)}; "
        "clients will refuse it"
    )


def _stamps_of(settings: TlsSettings | None) -> _Stamps:
    return () if settings is None else tuple(map(stamp_of, (settings.cert, settings.key, settings.ca)))
