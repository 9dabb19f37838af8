"""The changes that `kv watch` prints, and its errors. Unlike `Keys.follow`, it keeps no copy, and never starts over."""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import groupby

from raftctl.actions.keys.key_requests import open_store
from raftctl.advice import Advice, Command
from raftctl.client.tls import DistrustError
from raftctl.cluster.models import KeyChange
from raftctl.error_codes import Trait
from raftctl.errors import CtlError
from raftctl.keys.cursor import WAIT_S, Cursor
from raftctl.keys.listing import rows_to_follow
from raftctl.keys.retries import Call, is_other_server
from raftctl.keys.threads import iterate, run
from raftctl.keys.values import as_text
from raftctl.session import Session


class KeyWatch:
    """The changes of one key, or of all keys that begin with `start`.

    Args:
        for_s: After how long to stop.
    """

    def __init__(self, session: Session, start: bytes, *, is_prefix: bool, for_s: float = math.inf) -> None:
        self._store = store = open_store(session)
        self._cursor = Cursor(store, start, self._new_call, is_prefix=is_prefix, cluster=store.cluster)
        self._last_call = store.call()
        self._ends_at = store.driver.now() + for_s
        self._again = Command("kv watch", prefix=as_text(start)) if is_prefix else Command("kv watch", as_text(start))

    def from_now(self) -> Iterator[Iterator[KeyChange]]:
        """Yield the present keys as one group of puts, and then the changes of each revision as a group."""
        yield self._present_keys()
        yield from self.after(self._cursor.revision)

    def after(self, revision: int) -> Iterator[Iterator[KeyChange]]:
        """Yield the changes of each later revision as a group.

        Raises:
            CtlError: `changes_unavailable` if no node has them, or another error if no node answers within `--timeout`.
        """
        self._cursor.revision = revision
        while True:
            with self._explaining(is_listing=False):
                changes = run(self._cursor.advance(min(WAIT_S, self._left_s())))
            for _, group in groupby(changes, key=lambda change: change.revision):
                yield group
            if not self._left_s():
                return

    def _present_keys(self) -> Iterator[KeyChange]:
        with self._explaining(is_listing=True):
            for rows in iterate(rows_to_follow(self._store, self._cursor)):
                for key, value, revision in rows:
                    yield KeyChange("put", "", revision, value, key, is_listed=True)

    def _left_s(self) -> float:
        return max(0.0, self._ends_at - self._store.driver.now())

    def _new_call(self) -> Call:
        self._last_call = self._store.call()
        return self._last_call

    @contextmanager
    def _explaining(self, *, is_listing: bool) -> Iterator[None]:
        """Give an error of the block a line for each node, unless it is about the request or the settings."""
        try:
            yield
        except CtlError as error:
            # The message about a node that has not answered begins with the request.
            reasons = [f"{url}: {one.measured.get('cause') or one.message}" for url, one in self._last_call.errors.items()]
            if error.meaning.has(Trait.GAP) and not is_listing:
                message = f"no node has the changes after revision {self._cursor.revision}"
                hint = Advice("to start over", self._again)
                raise CtlError("changes_unavailable", message, reasons=reasons, hint=hint) from error
            if (
                error.meaning.has(Trait.GAP)
                or error.meaning.is_lasting
                or is_other_server(error)
                or isinstance(error, DistrustError)
            ):
                raise
            message = "no node can report changes"
            if timeout_s := self._store.timeout_s:
                message += f"; gave up after {timeout_s:g} s (--timeout)"
            hint = Advice("check the cluster", Command("status"))
            raise CtlError(error.code, message, reasons=reasons, hint=hint) from error
