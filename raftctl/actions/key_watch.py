"""Follows a key or a prefix from node to node, without missing or repeating a change.

Source: docs/clients.md (following changes).
"""

from __future__ import annotations

import math
import time
from collections.abc import Iterator
from http import HTTPStatus
from itertools import groupby
from typing import Final

from raft_engine.common.ttl_keys import is_ttl_bookkeeping
from raftctl.actions.key_requests import pages, read_key
from raftctl.advice import Advice, Command
from raftctl.cluster.models import ChangeList, KeyChange
from raftctl.error_codes import Trait
from raftctl.errors import CtlError, ExitCode
from raftctl.session import Session

WAIT_S: Final = 5.0
"""How long one poll waits. A node that hangs is noticed only after this time and the request timeout."""
ROUNDS_WITH_GAP: Final = 5
"""How often all nodes are asked while some lack the changes and others do not answer. A balancer needs several tries."""


class KeyWatch:
    """The changes of one key, or of all keys that begin with `start`.

    Args:
        for_s: After how long to stop.
    """

    def __init__(self, session: Session, start: bytes, *, is_prefix: bool, for_s: float = math.inf) -> None:
        self._session = session
        self._start = start
        self._is_prefix = is_prefix
        self._ends_at = time.monotonic() + for_s
        self._url: str | None = None
        """Where the last poll was answered."""
        session.engine.stay_with_cluster()  # another cluster may use the same revisions

    def from_now(self) -> Iterator[Iterator[KeyChange]]:
        """Yield the present keys as one group of puts, and then the changes of each revision as a group."""
        revision = self._poll(None).upto_revision  # before the list, so that a change during the list is not missed
        listed_later: dict[bytes, int] = {}

        def listed() -> Iterator[KeyChange]:
            for key, value, key_revision in self._present_keys():
                if key_revision > revision:
                    listed_later[key] = key_revision
                if not is_ttl_bookkeeping(key):  # no node reports their changes
                    yield KeyChange("put", "", key_revision, value, key, is_listed=True)

        yield listed()
        for changes in self.after(revision):
            yield (change for change in changes if change.revision > listed_later.get(change.key_bytes, 0))

    def after(self, revision: int) -> Iterator[Iterator[KeyChange]]:
        """Yield the changes of each later revision as a group. A reply never ends inside a revision.

        Raises:
            CtlError: `changes_unavailable` if no node has them, or another error if no node answers within `--timeout`.
        """
        while True:
            reply = self._poll(revision)
            for _, changes in groupby(reply.changes, key=lambda change: change.revision):
                yield changes
            revision = reply.upto_revision
            if time.monotonic() >= self._ends_at:
                return

    def _present_keys(self) -> Iterator[tuple[bytes, bytes, int]]:
        if self._is_prefix:
            for page in pages(self._session, self._start, "rows"):
                yield from page.rows
        elif (found := read_key(self._session, self._start)) is not None:
            yield self._start, found.value, found.revision

    def _poll(self, after: int | None) -> ChangeList:
        """Return the reply of the node that has answered last, or else of any other."""
        deadline = self._session.deadline
        deadline.restart()
        has_failed = False
        rounds_with_gap = 0
        errors: dict[str, CtlError] = {}
        while True:
            for url in sorted(self._session.engine.urls_for_keys(), key=lambda url: url != self._url):
                try:
                    return self._ask(url, after, may_wait=not has_failed)
                except CtlError as error:
                    is_of_one_node = error.meaning.has(Trait.GAP) or error.exit_code is ExitCode.CONFIG
                    if error.meaning.is_lasting and not is_of_one_node:
                        raise
                    if url not in errors or not deadline.is_over:  # a try without time says nothing about the node
                        errors[url] = error
                if not has_failed:
                    has_failed = True
                    deadline.restart()  # the search for another node gets the whole time
            if self._url is None and all(map(_is_other_server, errors.values())):
                raise next(iter(errors.values()))
            gaps = [error for error in errors.values() if error.meaning.has(Trait.GAP)]
            rounds_with_gap += bool(gaps)
            if len(gaps) == len(errors) or rounds_with_gap == ROUNDS_WITH_GAP or not deadline.again(every_s=0.2):
                raise self._gap(after, errors) if gaps and after is not None else self._no_node_serves(errors)

    def _ask(self, url: str, after: int | None, *, may_wait: bool) -> ChangeList:
        """Poll one node. A node that may hang is not allowed to wait, because that would delay the search."""
        wait_s = 0.0
        if may_wait and after is not None:
            wait_s = self._session.deadline.server_wait_s(WAIT_S, is_needed=True)
            wait_s = max(0.0, min(wait_s, self._ends_at - time.monotonic()))
        reply = self._session.engine.kv_changes(url, self._start, is_prefix=self._is_prefix, after=after, wait_s=wait_s)
        self._url = url
        return reply

    def _gap(self, after: int, errors: dict[str, CtlError]) -> CtlError:
        typed = self._start.decode("utf-8", "surrogateescape")
        again = Command("kv watch", prefix=typed) if self._is_prefix else Command("kv watch", typed)
        message = f"no node has the changes after revision {after}"
        return CtlError("changes_unavailable", message, reasons=_reasons(errors), hint=Advice("to start over", again))

    def _no_node_serves(self, errors: dict[str, CtlError]) -> CtlError:
        answered = [error for error in errors.values() if error.code != "unreachable"]
        code = next(
            (error.code for error in answered if error.code == "no_quorum"), (answered or [*errors.values()])[0].code
        )
        message = "no node can report changes"
        if timeout_s := self._session.timeout_s:
            message += f"; gave up after {timeout_s:g} s (--timeout)"
        return CtlError(code, message, reasons=_reasons(errors), hint=Advice("check the cluster", Command("status")))


def _is_other_server(error: CtlError) -> bool:
    """Return whether something else than a node has answered, such as etcd. A balancer without nodes answers with 5xx."""
    return error.code == "not_an_endpoint" and (error.status or 0) < HTTPStatus.INTERNAL_SERVER_ERROR


def _reasons(errors: dict[str, CtlError]) -> list[str]:
    """Return a line for each node. The message about a node that has not answered begins with the request."""
    return [f"{url}: {error.measured.get('cause') or error.message}" for url, error in errors.items()]
