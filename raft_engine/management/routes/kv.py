"""The key-value API. Requests go directly from the ASGI call to the engine.

There is no router and no response object: the path is split by hand, headers are read in one pass,
and a write costs one future and one timer. Limits and refusals are the same as for other paths.
The keys below `raftctl/` are the *operators'* keys, such as the cluster lock. Writing one needs the
role `operate`, and they exist even on a node whose state machine is not the key-value store. Reading those
below `raftctl/history/` needs that role too.

A `repeat_key` is the value of the header Idempotency-Key. Three terms concern conditional writes:

- An *expectation* (`expect`) is about the cluster, such as its term. This node checks it before the write.
- *Preconditions* are the headers If-Match and If-None-Match, and are about the key's revision.
- A `Condition` is their form in a log entry, which the store checks when it applies the entry.

Source: RFC 9110 13 (conditional requests).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

import msgspec

from raft_engine.api.pending_write import not_taken
from raft_engine.api.raft import Raft
from raft_engine.common import replies
from raft_engine.common.history_keys import is_history
from raft_engine.common.system.tasks import settle
from raft_engine.common.system.threads import in_thread
from raft_engine.kv.commands import (
    KEY_BYTES_MAX,
    OPERATIONS_MAX,
    REVISION_MAX,
    VALUE_BYTES_MAX,
    Applied,
    Check,
    Condition,
    ConditionFailed,
    encode_delete,
    encode_operations,
    encode_put,
)
from raft_engine.kv.expiry import encode_expiring_put, encode_renewal
from raft_engine.kv.listing import listing_of
from raft_engine.kv.operator_keys import OPERATOR_KEYS_PREFIX, is_operators
from raft_engine.kv.prefix_deletion import FIRST_KEYS, YIELD_S, Deletion, next_deletion
from raft_engine.kv.store import KeyValueStore
from raft_engine.management.authentication import Caller, check_again
from raft_engine.management.context import Context
from raft_engine.management.fair_queue import FairQueue
from raft_engine.management.leader_changes import is_interrupted, read_timed_out, repeat_read
from raft_engine.management.protocol import schema
from raft_engine.management.protocol.access import Role
from raft_engine.management.protocol.conditions import Preconditions, check_untagged, read_preconditions
from raft_engine.management.protocol.problems import ProblemError, malformed, refusal_problem
from raft_engine.management.protocol.request_response import (
    DEFAULT_WAIT_S,
    JSON,
    JSON_BODY_BYTES_MAX,
    Fields,
    Receive,
    Reply,
    Scope,
    decode_json,
    idempotency_key,
    json_reply,
    media_type,
    parse_count,
    parse_duration,
    printable,
    read_body,
    read_expectation,
    read_query,
    unescape,
    wants_proxy,
    wants_redirect,
)
from raft_engine.management.request_state import state_of
from raft_engine.management.routes.changes import ChangeRoutes, room_within_s, selection_of, wait_of
from raft_engine.management.routes.kv_expiry import read_expiry_scan, read_renewed_revision, read_ttl_ms, renewed_reply
from raft_engine.management.routes.kv_operations import operations_of
from raft_engine.management.routes.kv_replies import (
    PACKED,
    check_has_data,
    condition_failed,
    found_reply,
    packed_page,
    page,
    refused_read,
    write_timed_out,
    written_reply,
)
from raft_engine.management.routes.kv_table import (
    ALLOWED,
    CHANGES,
    CHANGES_QUERY,
    COLLECTION,
    DELETE_QUERY,
    GET_QUERY,
    ITEM,
    LIST_QUERY,
    ROLE_OF,
    TTL_QUERY,
    WRITE_QUERY,
)
from raft_engine.management.watchers import Selection
from raft_engine.management.write_routing import ASK_ADMISSION, FORWARD, route_write
from raft_engine.runtime.yielding import Turns
from raft_engine.store_access.forwarded_keys import needs_leader
from raft_engine.store_access.store_reads import check_absence_is_proved, check_can_apply, prefetch, read_off_loop
from raft_engine.types.ids import Ticket
from raft_engine.types.outcomes import Outcome, ReadOutcome, Refusal, RefusalCode, WriteOutcome

_COLLECTION_PATH: Final = COLLECTION.encode()
_ROUTE_OF: Final = {_COLLECTION_PATH: COLLECTION, CHANGES.encode(): CHANGES}
"""The routes whose path has no key."""
_ITEM_PREFIX: Final = _COLLECTION_PATH + b"/"
_KEY_AT: Final = len(_ITEM_PREFIX)
_USE_CONNECT: Final = (
    "call its class with the library's connect; Shared has dicts, watches and locks: connect(Shared, endpoints).lock(NAME)"
)

OPERATIONS_BODY_BYTES_MAX: Final = 8 * 1024 * 1024
"""The size limit of a body for POST /v1/kv. It allows a few values of maximum size, or the maximum
number of operations with values of usual size.
"""
SHORT_BODY_BYTES: Final = 16 * 1024
"""A body of POST /v1/kv up to this size is decoded at once, without waiting for its turn."""
ROUND_BYTES: Final = 256 * 1024
"""Longer bodies are decoded up to this size per round of the event loop, which takes some
milliseconds."""
SCANS_MAX: Final = 4
"""How many pages are read at once. Each takes several times its size until it is encoded."""
LIST_DEFAULT: Final = 100
LIST_MAX: Final = 1000
PACKED_MAX: Final = 20_000
_CONSISTENCIES: Final = (b"linearizable", b"lease", b"stale")


class KeyValueRoutes:
    """Handles the paths under /v1/kv, and /v1/changes."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._operations = msgspec.json.Decoder(schema.OperationsRequest)
        self._mutation = msgspec.json.Decoder(schema.Mutation)
        self._changes = ChangeRoutes(context)
        self._writes_of_item = {"PUT": self._put, "PATCH": self._renew, "DELETE": self._delete}
        self._scans = FairQueue(SCANS_MAX)
        self._turns = Turns(ROUND_BYTES)
        """Spreads the decoding of long bodies over rounds of the event loop, so that the engine runs in between."""

    @staticmethod
    def takes(raw_path: bytes) -> bool:
        return raw_path.startswith(_ITEM_PREFIX) or raw_path in _ROUTE_OF

    async def answer(self, scope: Scope, receive: Receive, fields: Fields) -> Reply:
        """Return the complete reply.

        Raises:
            ProblemError, RaftError: The request is refused, or has failed.
            ClientGoneError: The client closed the connection.
        """
        method: str = scope["method"]
        raw_path: bytes = scope["raw_path"]
        route = _ROUTE_OF.get(raw_path, ITEM)
        state_of(scope).route = route
        listed_method = "GET" if method == "HEAD" else method
        role = ROLE_OF.get((listed_method, route))
        if role is None:
            detail = f"{method} is not a method of {route}"
            raise ProblemError("method_not_allowed", detail, headers=((b"allow", ALLOWED[route]),))

        # The operators' keys are special in two ways: writing one needs a higher role, and they exist on every node.
        # The path of the collection has an empty key, which is not one of them.
        reads_history = role is Role.READ and _names_history(scope, route)
        if reads_history or (role is Role.WRITE and is_operators(unescape(raw_path[_KEY_AT:], "the key"))):
            role = Role.OPERATE
        caller = self._context.admit(scope, role, _reach_of_item if route is ITEM else _reach_of_collection)
        lists_history = reads_history and route is COLLECTION
        if (
            not self._context.node.has_store
            and not lists_history
            and not is_operators(unescape(raw_path[_KEY_AT:], "the key"))
        ):
            detail = "this service has its own state machine instead of the key-value store"
            hint = "use the service's own interface" if self._context.node.application is None else _USE_CONNECT
            raise ProblemError("not_supported", detail, hint=hint)
        if fields.x_raft_command is not None and role >= Role.WRITE:
            await self._audit_if_operator(scope, fields, caller)
        if role is Role.READ:
            self._context.loads[caller.name].reads += 1

        if route is ITEM:
            if write := self._writes_of_item.get(method):
                return await write(scope, receive, fields)
            return await self._get(scope, fields)
        if method == "DELETE":
            return await self._delete_prefix(scope, fields)
        if method == "POST":
            return await self._post_operations(scope, receive, fields)
        check_untagged(fields, method)
        return await (self._follow(scope) if route is CHANGES else self._list(scope, caller))

    async def _audit_if_operator(self, scope: Scope, fields: Fields, caller: Caller) -> None:
        """Begin the audit of a write that names a command of raftctl, if its client is an operator.

        Other clients are left out, because an application's token could otherwise flood the audit log.
        """
        state = state_of(scope)
        with suppress(ProblemError):  # `check_again` raises it if the client is not an operator
            check_again(self._context.node.security, fields.authorization, Role.OPERATE, state.certificate)
            state.change = await self._context.node.audit.begin(scope, caller, None)

    # -- writing -----------------------------------------------------------------------------------

    async def _put(self, scope: Scope, receive: Receive, fields: Fields) -> Reply:
        key = _key_in_path(scope)
        query = read_query(scope["query_string"], TTL_QUERY)
        ttl_ms = read_ttl_ms(query, key) if "ttl" in query else None
        self._set_forwarding(scope, query)
        timeout_s = _timeout_s(query)
        expect = read_expectation(query)
        preconditions = read_preconditions(fields)
        repeat_key = idempotency_key(fields)
        if fields.content_range is not None:  # RFC 9110 14.5
            detail = "a value is always written as a whole, but Content-Range requests a part"
            raise malformed(detail, "send the whole value, without Content-Range")
        if media_type(fields).startswith(b"multipart/"):  # what `curl -F` sends
            detail = "the body is a multipart form, which would be stored whole as the value"
            raise malformed(detail, "send the value itself: curl -T FILE, without -F")
        value = await read_body(receive, fields, VALUE_BYTES_MAX)
        self._check_and_keep_local(scope, expect)
        outcome = await self._write_if(
            scope,
            key,
            preconditions,
            timeout_s,
            repeat_key,
            lambda condition: (
                encode_put(key, value, condition, repeat_key)
                if ttl_ms is None
                else encode_expiring_put(key, value, ttl_ms, condition, repeat_key)
            ),
        )
        return written_reply(outcome, repeat_key)

    async def _renew(self, scope: Scope, receive: Receive, fields: Fields) -> Reply:
        key = _key_in_path(scope)
        query = read_query(scope["query_string"], TTL_QUERY)
        ttl_ms = read_ttl_ms(query, key)
        self._set_forwarding(scope, query)
        revision = await read_renewed_revision(receive, fields)
        self._check_and_keep_local(scope, read_expectation(query))
        try:
            outcome = await self._write(scope, encode_renewal(key, revision, ttl_ms), _timeout_s(query))
        except ProblemError as problem:
            if problem.code == RefusalCode.OUTCOME_UNKNOWN.value:  # the usual hint advises an Idempotency-Key
                problem.hint = "repeat the renewal, and count the ttl from the last one that was confirmed"
            raise
        return renewed_reply(outcome, revision)

    async def _delete(self, scope: Scope, receive: Receive, fields: Fields) -> Reply:
        key = _key_in_path(scope)
        query = read_query(scope["query_string"], WRITE_QUERY)
        self._set_forwarding(scope, query)
        timeout_s = _timeout_s(query)
        expect = read_expectation(query)
        preconditions = read_preconditions(fields)
        repeat_key = idempotency_key(fields)
        if media_type(fields) == JSON:  # other bodies have no meaning (RFC 9110 9.3.5)
            body = decode_json(await read_body(receive, fields, JSON_BODY_BYTES_MAX), fields, self._mutation)
            self._check_and_keep_local(scope, body.expect)
        self._check_and_keep_local(scope, expect)
        outcome = await self._write_if(
            scope,
            key,
            preconditions,
            timeout_s,
            repeat_key,
            lambda condition: encode_delete(key, condition, repeat_key),
        )
        return written_reply(outcome, repeat_key)

    async def _delete_prefix(self, scope: Scope, fields: Fields) -> Reply:
        """Delete the next batch of keys with a prefix, in one entry.

        If more batches follow, the reply is delayed, so that the deletion does not hold up other writers.
        """
        query = read_query(scope["query_string"], DELETE_QUERY)
        check_untagged(fields, "DELETE")
        self._set_forwarding(scope, query)
        keys = _keys_to_delete(query)
        now = asyncio.get_running_loop().time
        deadline = now() + _timeout_s(query)
        await self._until_readable(query)
        batch, store, others_are_writing = await self._delete_batch(scope, query, keys, deadline)
        has_more_batches = batch.following is not None
        has_written = bool(batch.data)
        if has_written and has_more_batches:
            within_s = min(YIELD_S, (deadline - now()) / 2)  # the reply must still arrive in time
            await read_off_loop(store, partial(store.yield_to_writers, within_s, are_active=others_are_writing))
        return _deletion_reply(batch)

    async def _delete_batch(
        self, scope: Scope, query: dict[str, bytes], keys: _KeysToDelete, deadline: float
    ) -> _DeletedBatch:
        """Write the entry that deletes the next batch of `keys`, if the batch has any key to delete.

        The keys are read from the local store, and the entry deletes them on condition that their revisions are unchanged.
        So it fails if another client has changed one of them meanwhile, and is then tried again with fewer keys.
        """
        now = asyncio.get_running_loop().time
        is_first_batch = not keys.after
        # The first entry is small, because a node may apply it on the event loop before it notices that its disk is slow.
        limit = FIRST_KEYS if is_first_batch else OPERATIONS_MAX
        had_conflict = False
        while True:
            self._context.raft()  # raises if the engine is stopped, because its store is then closed
            store = self._context.node.store
            check_absence_is_proved(store)
            applied_before = store.last_applied.index
            async with self._scans.place(self._context.ticket(scope)):
                batch = await read_off_loop(
                    store, partial(next_deletion, store, keys.prefix, keys.after, keys.upto_revision, limit)
                )
            if not batch.data:
                return _DeletedBatch(batch, store, others_are_writing=had_conflict)
            outcome = await self._write(scope, batch.data, max(0.0, deadline - now()))
            if isinstance(outcome.result, Applied):
                has_other_entries = _has_other_entries(store, after=applied_before, own_index=outcome.log_id.index)
                return _DeletedBatch(batch, store, others_are_writing=had_conflict or has_other_entries)
            # Another client has changed a key of the batch. A smaller batch is less likely to be hit again.
            had_conflict = True
            limit = max(1, limit // 4)
            if store.last_applied.index < outcome.log_id.index:  # a follower has not seen the other client's write yet
                await self._until_readable(query, max(0.0, deadline - now()))

    async def _post_operations(self, scope: Scope, receive: Receive, fields: Fields) -> Reply:
        query = read_query(scope["query_string"], WRITE_QUERY)
        self._set_forwarding(scope, query)
        timeout_s = _timeout_s(query)
        expect = read_expectation(query)
        check_untagged(fields, "POST")
        body = await read_body(receive, fields, OPERATIONS_BODY_BYTES_MAX)
        repeat_key = idempotency_key(fields)
        if len(body) > SHORT_BODY_BYTES:
            await self._turns.take(len(body))
        data = self._check_and_encode_operations(scope, body, repeat_key)
        self._check_and_keep_local(scope, expect)
        outcome = await self._write(scope, data, timeout_s)
        return written_reply(outcome, repeat_key)

    def _check_and_encode_operations(self, scope: Scope, body: bytes, repeat_key: bytes | None) -> bytes:
        """Return the entry's data for a body, after checking the role and the expectation that the body calls for.

        Raises:
            ProblemError: The body is invalid.
        """
        request = decode_json(body, state_of(scope).headers, self._operations)
        try:
            operations, changes_operators = operations_of(request)
            if state_of(scope).reach is not None:  # the credential is limited to prefixes
                self._context.admit_reach(scope, [operation.key for operation in operations])
            if changes_operators:
                self._context.admit(scope, Role.OPERATE)
            data = encode_operations(operations, repeat_key)
        except ValueError as error:
            raise malformed(str(error)) from error
        self._check_and_keep_local(scope, request.expect)
        return data

    def _set_forwarding(self, scope: Scope, query: dict[str, bytes]) -> None:
        """Record in the request's state what this node does with the write if it does not lead."""
        state = state_of(scope)
        state.can_redirect = True
        state.can_forward = self._context.node.forwarder is not None
        if wants_proxy(query):
            state.forwards = True
        elif wants_redirect(query):
            state.wants_redirect = True
        elif state.headers.x_raft_node is None:  # a request that names its node is meant for no other node
            state.forwards = self._context.node.forwards_writes

    def _check_and_keep_local(self, scope: Scope, expect: schema.ExpectBody | None) -> None:
        """Check the request's expectation, if it has one, and keep its write from being forwarded.

        The expectation was checked only against this node's state, so no other node may carry out the write.
        """
        if expect is not None:
            self._context.check_expectation(expect)
            state = state_of(scope)
            state.forwards = False
            state.can_forward = False

    async def _write_if(
        self,
        scope: Scope,
        key: bytes,
        preconditions: Preconditions | None,
        timeout_s: float,
        repeat_key: bytes | None,
        encode: Callable[[Condition | None], bytes],
    ) -> WriteOutcome:
        """Write if the preconditions hold.

        An entry can require one revision, or that the key is absent. Any other precondition needs a read first.

        Args:
            encode: Returns the entry's data for the write, with the given condition.

        Raises:
            ProblemError: A precondition does not hold, or the key keeps changing.
        """
        if preconditions is None:
            return await self._write(scope, encode(None), timeout_s)
        condition = preconditions.as_condition()
        if condition is not None:
            return await self._write(scope, encode(condition), timeout_s)
        if repeat_key is not None:
            hint = "name one revision in If-Match, or use If-None-Match: *"
            raise malformed("a request with an Idempotency-Key can have only a single condition", hint)
        return await self._read_and_write_if(scope, key, preconditions, timeout_s, encode)

    async def _read_and_write_if(
        self,
        scope: Scope,
        key: bytes,
        preconditions: Preconditions,
        timeout_s: float,
        encode: Callable[[Condition | None], bytes],
    ) -> WriteOutcome:
        """Check the preconditions against the key's current revision, and write on condition that it is unchanged.

        The revision in the local store may be stale, so either verdict goes through the log. If the preconditions
        allow the write, the entry is that write. If not, the entry only checks the revision, and the refusal follows.
        An entry that finds another revision fails and reports it, and the next turn uses that revision.

        Raises:
            ProblemError: A precondition does not hold, or the key keeps changing.
        """
        now = asyncio.get_running_loop().time
        deadline = now() + timeout_s
        self._context.raft()  # raises if the engine is stopped, because its store is then closed
        store = self._context.node.store
        await prefetch(store, key)
        value_and_revision = store.get(key)
        revision = None if value_and_revision is None else value_and_revision[1]
        while now() < deadline:
            is_allowed = preconditions.allow(revision)
            if is_allowed:
                data = encode(Condition(revision=revision, absent=revision is None))
            else:
                data = encode_operations([Check(key, revision)])
            outcome = await self._write(scope, data, deadline - now())
            if isinstance(outcome.result, ConditionFailed):
                revision = outcome.result.revision
            elif is_allowed:
                return outcome
            else:
                raise _precondition_failed(key, revision, preconditions)
        detail = "other writes kept changing the key; nothing was written"
        raise ProblemError(RefusalCode.OVERLOADED.value, detail, hint="try again later")

    async def _write(self, scope: Scope, data: bytes, timeout_s: float) -> WriteOutcome:
        """Write through this node's engine, or through the leader if the request may be forwarded.

        Raises:
            ProblemError: The write was refused, or the time ran out.
        """
        state = state_of(scope)
        load = self._context.loads[state.credential]  # a refused write adds the name too, as on the fast path
        raft = self._context.raft()
        forwarder = self._context.node.forwarder if state.forwards else None
        step = route_write(data, forwarder, self._context.node.admission)
        if step == FORWARD:
            assert forwarder is not None
            outcome = await forwarder.outcome_of(data, timeout_s)
        else:
            now = asyncio.get_running_loop().time
            deadline = now() + timeout_s
            outcome = await self._write_here(raft, data, timeout_s, asks_admission=step == ASK_ADMISSION)
            if forwarder is not None and needs_leader(outcome):
                outcome = await forwarder.outcome_of(data, deadline - now())
        if isinstance(outcome, Refusal):
            raise refusal_problem(outcome)
        if outcome is None:
            raise write_timed_out(timeout_s)
        load.writes += 1
        load.written_bytes += len(data)
        return outcome

    async def _write_here(
        self, raft: Raft, data: bytes, timeout_s: float, *, asks_admission: bool
    ) -> WriteOutcome | Refusal | None:
        """Return this node's answer to a write, or None if the time ran out."""
        if self._context.node.has_store:
            check_can_apply(raft, self._context.node.store, data)
            if asks_admission:
                admission = self._context.node.admission
                assert admission is not None
                now = asyncio.get_running_loop().time
                begun = now()
                if (answer := await admission.admit(data, timeout_s)) is not None:
                    return answer
                timeout_s = max(0.0, timeout_s - (now() - begun))
            outcome = await _submit_and_wait(raft, lambda done: raft.submit_write(data, done), timeout_s)
        else:
            # Without the store, `answer` admits only the operators' keys. They are written as marker entries, so
            # that the application's state machine does not get them.
            outcome = await _submit_and_wait(
                raft, lambda done: raft.submit_marker(OPERATOR_KEYS_PREFIX + data, done), timeout_s
            )
        assert isinstance(outcome, WriteOutcome | Refusal | None), outcome
        return outcome

    # -- reading -----------------------------------------------------------------------------------

    async def _get(self, scope: Scope, fields: Fields) -> Reply:
        key = _key_in_path(scope)
        preconditions = read_preconditions(fields)
        query = read_query(scope["query_string"], GET_QUERY)
        if wait_of(query):
            return await self._changes.key_when_changed(scope, query, key, preconditions, _timeout_s(query))
        await self._until_readable(query)
        store = self._context.node.store
        await prefetch(store, key)
        item = store.get(key)
        if item is None:
            check_absence_is_proved(store)
        return found_reply(item, preconditions)

    async def _follow(self, scope: Scope) -> Reply:
        query = read_query(scope["query_string"], CHANGES_QUERY)
        return await self._changes.changes(scope, query, _selection(query), _timeout_s(query))

    async def _list(self, scope: Scope, caller: Caller) -> Reply:
        query = read_query(scope["query_string"], LIST_QUERY)
        prefix = _key_in_query(query, "prefix")
        after = _key_in_query(query, "after")
        packed = query.get("packed")
        if packed is not None and packed not in PACKED:
            raise malformed(
                f"packed={printable(packed.decode('latin-1'))} must be one of rows, revisions, keys, sizes, count, usage"
            )
        most = LIST_MAX if packed is None else PACKED_MAX
        limit = parse_count(query["limit"], "limit", 1, most) if "limit" in query else LIST_DEFAULT
        expiry = read_expiry_scan(query, self._context.node.expiry.clock)
        ticket = self._context.ticket(scope)

        def read_page(store: KeyValueStore) -> Reply:
            if packed is not None:
                return packed_page(store, packed, prefix, after, limit, expiry=expiry, is_limited=caller.limit is not None)
            listing = listing_of(store, prefix)
            if expiry is not None:
                return json_reply(page(*expiry.read(listing, prefix, after, limit)))
            return json_reply(page(*listing.scan(prefix, after, limit)))

        async def read() -> Reply:
            await self._until_readable(query)
            store = self._context.node.store
            async with self._scans.place(ticket):
                check_absence_is_proved(store)
                return await (
                    read_off_loop(store, partial(read_page, store)) if packed is None else in_thread(read_page, store)
                )

        reply, state_of(scope).large_body = await self._context.read_replies.hold_in_turn(read, ticket, room_within_s(query))
        return reply

    async def _until_readable(self, query: dict[str, bytes], left_s: float | None = None) -> None:
        """Return when the store may be read with the requested consistency. `left_s` replaces the query's timeout."""
        consistency = query.get("consistency", b"linearizable")
        if consistency not in _CONSISTENCIES:
            word = printable(consistency.decode("latin-1"))
            raise malformed(f"consistency={word} must be one of linearizable, lease, stale")
        timeout_s = _timeout_s(query) if left_s is None else left_s
        raft = self._context.raft()
        if consistency == b"stale":
            check_has_data(self._context.node)
            return
        lease = consistency == b"lease"
        now = asyncio.get_running_loop().time
        deadline = now() + timeout_s
        outcome = await _submit_and_wait(raft, lambda done: raft.submit_read(lease, timeout_s * 1000, done), timeout_s)
        if not lease and is_interrupted(outcome):
            outcome = await repeat_read(raft, deadline - now())
        if isinstance(outcome, Refusal):
            raise refused_read(self._context.node, outcome)
        if outcome is None:
            raise read_timed_out(timeout_s)
        assert isinstance(outcome, ReadOutcome), outcome


async def _submit_and_wait(
    raft: Raft, submit: Callable[[Callable[[Outcome | None], None]], Ticket], timeout_s: float
) -> Outcome | None:
    """Return the engine's answer, or None if the time ran out.

    `submit` takes a callback for the answer, gives the request to the engine, and returns its ticket. A timer calls
    the same callback with None, and the first call counts.
    """
    loop = asyncio.get_running_loop()
    answer: asyncio.Future[Outcome | None] = loop.create_future()

    done = partial(settle, answer)
    ticket = submit(done)
    timer = loop.call_later(timeout_s, done, None)
    try:
        outcome = await answer
    except asyncio.CancelledError:
        raft.forget(ticket)
        raise
    finally:
        timer.cancel()
    if outcome is None and raft.withdraw(ticket):  # a write that was not appended, so its outcome is known
        return not_taken(timeout_s)
    return outcome


def _precondition_failed(key: bytes, revision: int | None, preconditions: Preconditions) -> ProblemError:
    problem = condition_failed(ConditionFailed(key, revision))
    tag = b"%d" % (revision or 0)
    if preconditions.if_match is not None and tag in preconditions.if_match.weak:
        problem.hint = f'a weak ETag (W/, added by compressing proxies) never matches; send If-Match: "{revision}"'
    return problem


class _KeysToDelete(NamedTuple):
    """The keys that have `prefix`, come after the key `after`, and were last written at `upto_revision` or before."""

    prefix: bytes
    after: bytes
    upto_revision: int


class _DeletedBatch(NamedTuple):
    """One batch of a deletion by prefix, and what the pause after it needs to know.

    Attributes:
        store: The store from which the keys were read.
        others_are_writing: Whether another client changed a key of the batch, or the log got another entry meanwhile.
    """

    batch: Deletion
    store: KeyValueStore
    others_are_writing: bool


def _has_other_entries(store: KeyValueStore, *, after: int, own_index: int) -> bool:
    """Return whether the log has an entry after the index `after`, other than our own at `own_index`."""
    latest_index = max(own_index, store.last_applied.index)  # the local store may still lack a forwarded write
    return latest_index - after > 1


def _keys_to_delete(query: dict[str, bytes]) -> _KeysToDelete:
    has_prefix = "prefix" in query or "prefix_base64" in query
    if "upto_revision" not in query or not has_prefix:
        hint = "name the keys to delete: DELETE /v1/kv?prefix=sessions/&upto_revision=N"
        raise malformed("prefix and upto_revision are both required", hint)
    upto_revision = parse_count(query["upto_revision"], "upto_revision", 0, REVISION_MAX)
    return _KeysToDelete(_key_in_query(query, "prefix"), _key_in_query(query, "after"), upto_revision)


def _deletion_reply(batch: Deletion) -> Reply:
    return json_reply(replies.Deletion(batch.deleted, batch.kept, batch.following))


def _reach_of_item(scope: Scope) -> list[bytes]:
    return [_key_in_path(scope)]


def _selection(query: dict[str, bytes]) -> Selection:
    return selection_of(query, _key_in_query(query, "key"), _key_in_query(query, "prefix"))


def _reach_of_collection(scope: Scope) -> list[bytes]:
    if state_of(scope).route is CHANGES:
        return [_selection(read_query(scope["query_string"], CHANGES_QUERY)).start]
    if scope["method"] == "POST":
        return []  # the keys are in the body, and `_check_and_encode_operations` checks them
    query = read_query(scope["query_string"], DELETE_QUERY if scope["method"] == "DELETE" else LIST_QUERY)
    return [_key_in_query(query, "prefix")]


def _names_history(scope: Scope, route: str) -> bool:
    """Return whether a read asks for records of the history. A malformed read is refused after its client is admitted."""
    try:
        [key_or_prefix] = _reach_of_item(scope) if route is ITEM else _reach_of_collection(scope)
    except ProblemError:
        return False
    return is_history(key_or_prefix)


def _timeout_s(query: dict[str, bytes]) -> float:
    return parse_duration(query["timeout"], "timeout") if "timeout" in query else DEFAULT_WAIT_S


def _key_in_path(scope: Scope) -> bytes:
    key = unescape(scope["raw_path"][_KEY_AT:], "the key")
    if not 1 <= len(key) <= KEY_BYTES_MAX:
        raise malformed(f"the key has {len(key)} bytes; 1 to {KEY_BYTES_MAX} are allowed")
    return key


def _key_in_query(query: dict[str, bytes], name: str) -> bytes:
    """Return the key, or its prefix, in `name` or `name`_base64; empty if neither is given."""
    plain = query.get(name)
    encoded = query.get(f"{name}_base64")
    if plain is not None and encoded is not None:
        raise malformed(f"give either {name} or {name}_base64")
    key = plain or b""
    if encoded is not None:
        try:
            key = msgspec.convert(encoded.decode("latin-1"), bytes)
        except msgspec.ValidationError as error:
            raise malformed(f"{name}_base64 is not base64") from error
    if len(key) > KEY_BYTES_MAX:
        raise malformed(f"{name} has {len(key)} bytes; no key has more than {KEY_BYTES_MAX}")
    return key
