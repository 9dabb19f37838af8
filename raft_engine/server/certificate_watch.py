"""Watches the certificate files of a running node, so that new certificates are used without a restart.

New files are checked in a thread before they replace the present certificates, so that a wrong file
changes nothing. Certificate and key are two files and change one after the other, so an alarm
follows only if the two files still do not match after a while.

In these cases, the node keeps its present certificate and raises the alarm `certificates_not_loaded`:

- The new files are invalid, or their file system does not respond within 10 seconds.
- The present certificate is valid, but the new certificate has expired or is not valid yet. If the new
  certificate becomes valid later, the node switches to it within 10 seconds.
- The present certificate includes the host that the node advertises, but the new certificate does not.
- The new certificate is listed in `tls.refuse`, while the present one is not.

After SIGHUP, the node raises and logs the alarm at once. If the node noticed the new files by itself, it
waits 30 seconds before it raises the alarm, because the copying of the files may not be over.
`raft-engine check-config` checks the files without that delay.
"""

from __future__ import annotations

import asyncio
import logging
import time
from pathlib import Path
from typing import Final

from raft_engine.common.certificates import utc
from raft_engine.common.settings.deployment import command_line
from raft_engine.common.tls import TlsFileError
from raft_engine.errors import ConfigError
from raft_engine.server.certificate_alarms import alarms_of, why_worse
from raft_engine.server.file_hints import to_restore_files
from raft_engine.server.file_watch import FileWatch
from raft_engine.transport.credentials import LoadedTls, NodeTls, load_tls
from raft_engine.transport.tls_settings import TlsSettings
from raft_engine.types.ids import NodeId
from raft_engine.types.metrics import Alarm

ALARM_AFTER_S: Final = 30.0
RETRY_S: Final = 10.0
"""After this time, files that were refused are read again even if they are unchanged, because a
certificate may have become valid.
"""
logger = logging.getLogger("raft_engine.tls")


def load_or_refuse(settings: TlsSettings | None, node_id: NodeId) -> LoadedTls | None:
    """Return what the files of [tls] hold.

    Raises:
        ConfigError: The files cannot be used.
    """
    if settings is None:
        return None
    try:
        return load_tls(settings, node_id)
    except TlsFileError as error:
        raise ConfigError(f"tls: {error}; {error.hint}") from error


async def load_in_thread(settings: TlsSettings | None, node_id: NodeId) -> LoadedTls | None:
    """Return what the files of [tls] hold.

    Raises:
        ConfigError: The files cannot be used, or their file system does not respond.
    """
    if settings is None:
        return None
    return await FileWatch().read(_files_of(settings), lambda: load_or_refuse(settings, node_id))


class CertificateWatch:
    """Keeps `tls` up to date with the files that its settings name."""

    def __init__(self, tls: NodeTls, node_id: NodeId, management: str = "") -> None:
        """Create the watch.

        Args:
            management: The URL of the node, whose host a new certificate must name.
        """
        self._tls = tls
        self._node_id = node_id
        self._management = management
        self.watch = FileWatch()
        self._lock = asyncio.Lock()
        """Serialises changes. Settings are checked in a thread, and the latest settings must win."""
        self._files_alarm: Alarm | None = None
        """Set while the files that the present settings name cannot be used."""
        self._settings_alarm: Alarm | None = None
        """Set while new settings are not in use, because their files cannot be used."""
        self._failing_since: float | None = None
        """Since when the files of the present settings cannot be used, on the monotonic clock."""
        self._read_at = 0.0
        """When the latest attempt to read the files began, on the monotonic clock."""

    async def check(self) -> None:
        """Use the files if they were changed."""
        async with self._lock:
            present = self._tls.loaded
            if present is None:
                return
            is_retry_due = self._failing_since is not None and time.monotonic() >= self._read_at + RETRY_S
            needs_reading = is_retry_due or await self.watch.has_changed(_files_of(present.settings))
            if not needs_reading:
                return
            try:
                await self._switch_to(present.settings, self._management)
            except ConfigError as error:
                self._note_unusable_files(error, alarm_after_s=ALARM_AFTER_S)
            else:
                self._note_usable_files()

    async def use(self, settings: TlsSettings | None, management: str = "") -> bool:
        """Switch to other settings, or reload the files of the same settings. Return whether the
        new settings can be used. If they cannot, the present settings stay in use.

        Args:
            management: The URL of the node under these settings; by default the present URL.
        """
        async with self._lock:
            present = self._tls.loaded
            if settings is None and present is None:
                self._settings_alarm = None  # TLS that could not be switched on is no longer wanted
                return True
            try:
                await self._switch_to(settings, management or self._management)
            except ConfigError as error:
                is_reload = present is not None and settings == present.settings
                if is_reload:
                    self._note_unusable_files(error, alarm_after_s=0)
                else:
                    self._note_unusable_settings(error)
                return False
            self._note_usable_files()
            self._settings_alarm = None
            return True

    async def _switch_to(self, settings: TlsSettings | None, management: str) -> None:
        """Load the certificates for these settings.

        Raises:
            ConfigError: The files cannot be used.
        """
        if settings is None:
            self._tls.use(None)
            logger.warning("TLS is switched off")
            return
        present = self._tls.loaded
        self._read_at = time.monotonic()
        loaded = await self.watch.read(_files_of(settings), lambda: self._read(settings, present, management))
        self._management = management
        if present is None or (loaded.settings, loaded.own) != (present.settings, present.own):
            self._tls.use(loaded)
            trust_path = loaded.own.path(time.time())
            until = utc(trust_path.first_to_end.not_after)
            logger.info("the certificate %s is in use, valid until %s", settings.cert, until)

    def _read(self, settings: TlsSettings, present: LoadedTls | None, management: str) -> LoadedTls:
        """Return the certificates in the files, in a thread.

        Raises:
            ConfigError: The files cannot be used, or would make the node unreachable.
        """
        loaded = load_or_refuse(settings, self._node_id)
        assert loaded is not None, "there are settings"
        if present is not None and (why := why_worse(loaded, present, management)):
            raise ConfigError(f"tls: {why}")
        return loaded

    def _note_usable_files(self) -> None:
        self._files_alarm = None
        self._failing_since = None

    def _note_unusable_files(self, error: ConfigError, *, alarm_after_s: float) -> None:
        """Record that the files of the present settings fail, and raise the alarm once that has lasted `alarm_after_s`."""
        now = time.monotonic()
        self._failing_since = self._failing_since or now
        if now < self._failing_since + alarm_after_s:
            return
        if self._files_alarm is None:
            _log_not_loaded(error)
        self._files_alarm = self._alarm_for(error)

    def _note_unusable_settings(self, error: ConfigError) -> None:
        if self._settings_alarm is None:
            _log_not_loaded(error)
        self._settings_alarm = self._alarm_for(error)

    def _alarm_for(self, error: ConfigError) -> Alarm:
        hint = to_restore_files(
            f"correct the files; {command_line('raft-engine check-config --config node.toml')} checks them"
        )
        return Alarm("certificates_not_loaded", f"{error}; the earlier settings stay in use", hint, self._node_id)

    @property
    def alarms(self) -> tuple[Alarm, ...]:
        not_loaded = [alarm for alarm in (self._files_alarm, self._settings_alarm) if alarm is not None]
        return (*not_loaded, *alarms_of(self._tls.loaded, self._node_id))


def _log_not_loaded(error: ConfigError) -> None:
    logger.warning("the new certificates cannot be used, so the earlier certificates stay in use: %s", error)


def _files_of(settings: TlsSettings) -> tuple[Path, ...]:
    return settings.cert, settings.key, settings.ca
