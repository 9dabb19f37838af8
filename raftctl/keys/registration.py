"""A registration: a lease whose key is written again whenever it is gone."""

from __future__ import annotations

import logging

from raftctl.errors import CtlError
from raftctl.keys import lease
from raftctl.keys.lease import RETRY_AFTER_S, Lease
from raftctl.keys.store import Store

logger = logging.getLogger("raftctl.keys")

_PAUSE_MAX_S = 1.0


class Registration(Lease):
    """One use of a registered key: `begin`, and in any case `release`."""

    def __init__(self, store: Store, key: bytes, value: bytes, ttl_s: float) -> None:
        super().__init__(store, key, value, ttl_s, is_exclusive=False)

    async def begin(self) -> None:
        """Write the key, and keep it in the background.

        Raises:
            CtlError: The write was not confirmed within the client's timeout.
        """
        sent_at = lease.now()
        await self._write(self._store.timeout_s, needs_slot=True)
        self.renewed_at = sent_at
        self._spawn(self._keep(), "register")

    async def _keep(self) -> None:
        """No error ends the attempts, because another node may answer differently, or a credential may be replaced."""
        is_reported = False
        await self._sleep_until(self.renewed_at + self._renew_every_s)
        while not (self._is_stopped or self.is_inherited):  # a fork may have come during `begin`
            sent_at = lease.now()
            try:
                await self._refresh()
            except CtlError as error:
                if not is_reported and lease.now() >= self.renewed_at + self.ttl_s:
                    is_reported = True
                    logger.warning("the key %s may have expired: %s; retrying", self.name, error.message)
                await self._sleep_until(sent_at + (_PAUSE_MAX_S if is_reported else RETRY_AFTER_S))
            else:
                is_reported = False
                self.renewed_at = sent_at
                await self._sleep_until(sent_at + self._renew_every_s)

    async def _refresh(self) -> None:
        """Renew the key, or write it again. A duplicate of an earlier write begins no new ttl, so a renewal follows it."""
        while not await self._is_renewed():
            self.revision = None
            if not (await self._write(self._store.timeout_s)).is_duplicate:
                logger.warning("the key %s was gone or changed, and has been written again", self.name)
                return

    async def _is_renewed(self) -> bool:
        try:
            return self.revision is not None and await self._renew(self.revision, self.ttl_s) is not None
        except CtlError as error:
            if error.code != "other_cluster":
                raise
            return False  # unlike a lock, a registration moves on to a restored cluster
