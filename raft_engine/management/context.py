"""The state shared by the handlers of one endpoint: the node, and the requests in progress."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

from raft_engine.api.raft import Raft
from raft_engine.errors import RaftError
from raft_engine.kv.digests import Digest
from raft_engine.management.admission import Bodies
from raft_engine.management.authentication import NOBODY, Authentication, Caller, check_again
from raft_engine.management.client_load import ClientLoads
from raft_engine.management.control import NodeControl
from raft_engine.management.convert import expectation_of, metrics_of, unmet_expectation
from raft_engine.management.fair_queue import Ticket
from raft_engine.management.idempotency import Replays
from raft_engine.management.kept_backups import KeptBackups
from raft_engine.management.large_replies import POLLS_BYTES_MAX, READS_BYTES_MAX, ReplyBudget
from raft_engine.management.prefix_rights import Reach, qualified
from raft_engine.management.protocol.access import Role
from raft_engine.management.protocol.problems import ProblemError
from raft_engine.management.protocol.request_response import HeaderList, Scope, idempotency_key, standing_headers
from raft_engine.management.protocol.schema import ExpectBody
from raft_engine.management.readiness import Readiness
from raft_engine.management.request_state import state_of
from raft_engine.management.watchers import Watchers
from raft_engine.runtime.fatal_error import FAILURE_HINT
from raft_engine.types.ids import NodeId, Term
from raft_engine.types.metrics import RaftMetrics
from raft_engine.types.outcomes import RefusalCode

_STATUS_HEADERS_MAX_AGE_S: Final = 0.01
"""Reading the engine's metrics costs more than a read of a key, so the X-Raft headers of key-value
replies may be this old."""
_STOPPED_POLL_S: Final = 0.1
"""How often a stopped engine is checked, as it does not report its start."""
_NODE_POLL_S: Final = 1.0
"""A long poll notices within this time what the engine does not report: an alarm of the node, or
the endpoint stopping.
"""


def _has_valid_credentials(refusal: ProblemError) -> bool:
    """Return whether a refused client has valid credentials, and only its role is too low."""
    return refusal.code == "forbidden"


class Context:
    """The state of one endpoint. Used on the event loop."""

    def __init__(self, node: NodeControl) -> None:
        self.node: Final = node
        self.lifecycle_lock: Final = asyncio.Lock()
        """Serialises the operations that stop, start, wipe or initialise the node."""
        self.authentication: Final = Authentication()
        self.readiness: Final = Readiness(node)
        self.replays: Final = Replays()
        self.bodies: Final = Bodies()
        self.poll_replies: Final = ReplyBudget(POLLS_BYTES_MAX)
        self.read_replies: Final = ReplyBudget(READS_BYTES_MAX)
        self.backups: Final = KeptBackups()
        self.awaited_digests: Final[dict[int, Digest]] = {}
        """The latest digests of a current state whose requests have timed out, by their log index."""
        self.watchers: Final = Watchers(node, self.raft)
        self.requests: Final[defaultdict[tuple[str, str, int], int]] = defaultdict(int)
        """The number of replies by method, route (never the path itself) and status."""
        self.loads: Final = ClientLoads(lambda: node.security)
        self.stopping = False
        # The node's own part of the status when `etag` last looked at it, and how often that part has changed.
        self._node_seen: object = None
        self._node_changes = 0
        # The cached headers of `status_headers`, the values that they were built from, and when they expire.
        self._status_headers: HeaderList = []
        self._status_headers_for: object = None
        self._status_headers_until = 0.0

    def ticket(self, scope: Scope) -> Ticket:
        """Return the ticket with which a read waits for a scan, and for the memory of its reply."""
        return self.read_replies.ticket(state_of(scope).credential, scope.get("client"))

    def raft(self) -> Raft:
        """Return the running engine.

        Raises:
            ProblemError: The engine was stopped, or has failed.
        """
        raft = self.node.raft
        fatal = self.node.fatal
        if fatal is not None:
            raise ProblemError("fatal", fatal, hint=FAILURE_HINT)
        if raft is None:
            detail = f"the Raft engine of node {self.node.node_id} is stopped"
            raise ProblemError(
                "raft_stopped", detail, hint="ask another node, or start the engine with POST /v1/node/start-raft"
            )
        return raft

    def admit(self, scope: Scope, needed: Role, reach: Reach | None = None) -> Caller:
        """Check that the client of a request has the role `needed`, and return that client.

        The role is noted in the request's state, so that `why_revoked` can repeat the check later.

        Args:
            reach: Opens the route to credentials that are limited to prefixes. The Idempotency-Key of such a client
                is replaced with its qualified form, so pass this only once for a request.

        Raises:
            ProblemError: The client may not make this request.
        """
        if needed is Role.OPEN:
            return NOBODY
        caller = self._identify(scope, needed, None if reach is None else ())
        state = state_of(scope)
        state.credential = caller.name
        state.role = needed if state.role is None else max(needed, state.role)
        if caller.limit is not None and reach is not None:
            self.admit_reach(scope, reach(scope))
            if (key := idempotency_key(state.headers)) is not None:
                state.headers.idempotency_key = qualified(key, caller.limit)
        return caller

    def admit_reach(self, scope: Scope, reach: Sequence[bytes]) -> None:
        """Check that an admitted client may use these keys and prefixes, and note them for `why_revoked`.

        Raises:
            ProblemError: The client may not.
        """
        state_of(scope).reach = reach
        if (problem := self.why_revoked(scope)) is not None:
            raise problem

    def why_revoked(self, scope: Scope) -> ProblemError | None:
        """Return why a request that was admitted earlier would be refused now, or None if it would
        still be admitted.
        """
        state = state_of(scope)
        if state.role is None:
            return None
        if state.trust is not None and state.trust.has_ended:
            return ProblemError("unauthorized", "the TLS settings have changed, and do not allow this connection")
        try:
            check_again(self.node.security, state.headers.authorization, state.role, state.certificate, state.reach)
        except ProblemError as problem:
            state.is_known = _has_valid_credentials(problem)
            return problem.with_traceback(None)
        return None

    def _identify(self, scope: Scope, needed: Role, reach: Sequence[bytes] | None = None) -> Caller:
        """Check the credentials, and note in `is_known` whether they are valid. They may be valid for a lower role only."""
        client = scope.get("client")
        state = state_of(scope)
        state.is_known = False
        try:
            caller = self.authentication.admit(
                self.node.security,
                state.headers.authorization,
                client[0] if client else "",
                needed,
                state.certificate,
                reach,
            )
        except ProblemError as problem:
            state.is_known = _has_valid_credentials(problem)
            raise
        state.is_known = True
        return caller

    def may_see_status(self, scope: Scope) -> bool:
        """Return whether the response may include the node's term and leader. If the node has
        tokens, only authenticated clients see them.
        """
        if not self.node.security.tokens:
            return True
        state = state_of(scope)
        is_unchecked = state.is_known is None
        has_readable_headers = state.fields is not None
        if is_unchecked and has_readable_headers:
            with suppress(ProblemError):  # this check sets `is_known`
                self._identify(scope, Role.MONITOR)
        return bool(state.is_known)

    def check_expectation(self, expect: ExpectBody | None) -> None:
        """Check the caller's expectation, for actions that the engine does not handle.

        Raises:
            ProblemError: The expectation does not hold.
        """
        if expect is None:
            return
        unmet = unmet_expectation(expectation_of(expect), metrics_of(self.node))
        if unmet is not None:
            hint = "check the current status before you retry"
            raise ProblemError(RefusalCode.PRECONDITION_FAILED.value, unmet, hint=hint)

    def status_headers(self, *, fresh: bool = False) -> HeaderList:
        """Return the status headers that every reply has. Unless `fresh` is set, all but
        X-Raft-Applied may be a few milliseconds old.
        """
        now = asyncio.get_running_loop().time()
        if fresh or now >= self._status_headers_until:
            facts = (*self._term_and_leader(), self.node.cluster_id)
            if facts != self._status_headers_for:
                self._status_headers = standing_headers(self.node.node_id, *facts)
                self._status_headers_for = facts
            self._status_headers_until = now + _STATUS_HEADERS_MAX_AGE_S
        return [*self._status_headers, (b"x-raft-applied", b"%d" % self.node.store.last_applied.index)]

    def _term_and_leader(self) -> tuple[Term, NodeId | None]:
        raft = self.node.raft
        if raft is not None:
            return raft.term_and_leader
        metrics = metrics_of(self.node)
        return metrics.term, metrics.leader

    def etag(self) -> str:
        """Return the tag of the current status. The tag changes with the engine's metrics, and with
        the fields that the node adds to those metrics.
        """
        node = self.node
        raft = self.node.raft
        alarms = [(alarm.code, alarm.node) for alarm in node.alarms]  # their texts may contain the time
        seen = (raft, node.fatal, node.member.full_disk, node.member.bootstrap_state, node.tls.loaded, alarms)
        if seen != self._node_seen:
            self._node_seen = seen
            self._node_changes += 1
        return f"{node.incarnation[:8]}-{node.boot_count}-{self._node_changes}-{0 if raft is None else raft.version}"

    async def wait_for_change(self, etag: str, wait_s: float) -> None:
        """Return when the tag of the status differs from `etag`, the time is up, or the endpoint
        stops.
        """
        loop = asyncio.get_running_loop()
        deadline = loop.time() + wait_s
        while self.etag() == etag and not self.stopping:
            left_s = deadline - loop.time()
            if left_s <= 0:
                return
            raft = self.node.raft
            if raft is None or self.node.fatal is not None:
                await asyncio.sleep(min(left_s, _STOPPED_POLL_S))
                continue
            try:
                await raft.wait_change(raft.version, min(left_s, _NODE_POLL_S))
            except RaftError:  # the engine has ended; the next check reports it
                await asyncio.sleep(min(left_s, _STOPPED_POLL_S))

    async def wait_until(self, predicate: Callable[[RaftMetrics], bool], wait_s: float) -> bool:
        """Return whether `predicate` became true in time."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + wait_s
        while not self.stopping:
            etag = self.etag()
            if predicate(metrics_of(self.node)):
                return True
            left_s = deadline - loop.time()
            if left_s <= 0:
                break
            await self.wait_for_change(etag, left_s)
        return False
