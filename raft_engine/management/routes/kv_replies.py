"""The replies to reads and writes of the key-value store, for the fast path and the ASGI routes."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

import msgspec

from raft_engine.api.engine_view import outline_of
from raft_engine.api.raft import Raft
from raft_engine.common.system.pacer import Pacer
from raft_engine.kv import scan_revisions
from raft_engine.kv.blocks import Row
from raft_engine.kv.commands import Applied, BadCommand, ConditionFailed
from raft_engine.kv.expiry import AgeClock
from raft_engine.kv.listing import Listing, listing_of
from raft_engine.kv.store import KeyValueStore, cut_to_page
from raft_engine.kv.usage import STEP_KEYS, usage_page
from raft_engine.management.control import NodeControl
from raft_engine.management.convert import metrics_of
from raft_engine.management.protocol import schema
from raft_engine.management.protocol.conditions import Preconditions
from raft_engine.management.protocol.problems import IF_IT_LASTS, ProblemError, unreadable
from raft_engine.management.protocol.request_response import Reply
from raft_engine.management.routes.kv_table import OCTETS
from raft_engine.types.bootstrap import BootstrapState
from raft_engine.types.hints import Hint
from raft_engine.types.outcomes import Refusal, RefusalCode, WriteOutcome

LIST_BYTES_MAX: Final = 4 * 1024 * 1024
"""A page ends earlier if its keys and values exceed this size."""
PACKED: Final = (b"rows", b"revisions", b"keys", b"sizes", b"count", b"usage")
"""What a page in msgpack may hold: whole rows, rows without values, keys, keys with sizes, their number, or sums by prefix."""


TtlFields = dict[str, int]
"""The fields `ttl_ms` and `ttl_left_ms` of an expiring key."""


class ExpiryScan(NamedTuple):
    """Reads a list that has the parameter `expiry`."""

    clock: AgeClock
    only_expiring: bool

    def read(
        self, store: Listing, prefix: bytes, after: bytes, limit: int
    ) -> tuple[list[Row], bytes | None, dict[bytes, TtlFields]]:
        """Return the rows, the key after which to continue, and the fields of each expiring row. This method blocks."""
        rows, following, ttls = store.scan_with_expiry(prefix, after, limit, only_expiring=self.only_expiring)
        fields = {
            key: {"ttl_ms": ttl.ttl_ms, "ttl_left_ms": self.clock.left_ms(ttl.since_revision, ttl.ttl_ms)}
            for key, ttl in ttls.items()
        }
        return rows, following, fields


def written_reply(outcome: WriteOutcome, repeat_key: bytes | None) -> Reply:
    """Return the reply to an applied write, or to the first write with the same Idempotency-Key.

    Raises:
        ProblemError: A condition did not hold, or the key belongs to another command.
    """
    result = outcome.result
    if isinstance(result, Applied):
        # Every write passes here, so no encoder is used. A revision is the index of the entry, and so appears twice.
        body = b'{"log_id":{"term":%d,"node_id":%d,"index":%d},"revision":%d%s}' % (
            result.term,
            result.node_id,
            result.revision,
            result.revision,
            b',"duplicate":true' if result.duplicate else b"",
        )
        return Reply(200, body)
    if isinstance(result, ConditionFailed):
        raise condition_failed(result)
    assert isinstance(result, BadCommand), f"the state machine returned {type(result).__name__}"
    # This package encoded the command, so the command is valid and the reason must be the
    # Idempotency-Key.
    raise ProblemError("internal" if repeat_key is None else "idempotency_key_reused", result.detail)


def write_timed_out(timeout_s: float) -> ProblemError:
    detail = f"not committed within {timeout_s:g} s; the write may still take effect"
    hint = Hint("read the key, or repeat with the same Idempotency-Key", IF_IT_LASTS)
    return ProblemError(RefusalCode.OUTCOME_UNKNOWN.value, detail, hint=hint)


def found_reply(found: tuple[bytes, int] | None, wanted: Preconditions | None) -> Reply:
    """Return the reply to a read.

    Raises:
        ProblemError: The key does not exist, or its revision does not match the preconditions.
    """
    if found is None:
        raise ProblemError("key_not_found", "there is no such key")
    value, revision = found
    tag = b"%d" % revision
    headers = ((b"etag", b'"%b"' % tag),)
    if wanted is not None and not wanted.match(tag):
        detail = f"the key is at revision {revision}"
        raise ProblemError(RefusalCode.PRECONDITION_FAILED.value, detail, headers=headers, revision=revision)
    if wanted is not None and not wanted.none_match(tag):
        return Reply(304, headers=headers)
    return Reply(200, value, OCTETS.encode(), headers)


def check_has_data(node: NodeControl, source: Raft | None = None) -> None:
    """Refuse reads on a node that has no data yet, is out of service, or was removed.

    Even a stale read must not report that keys are missing. `source` is the engine that has supplied the data, if
    that engine may have stopped since.

    Raises:
        ProblemError: The node cannot serve reads.
    """
    raft = source or node.raft
    metrics = metrics_of(node) if raft is None else outline_of(raft)
    if metrics.recovery is not None:
        detail = f"the node is recovering until its log holds entry {metrics.recovery.until.index}"
        raise unreadable(Refusal(RefusalCode.RECOVERING, detail))
    if metrics.out_of_service:
        raise unreadable(Refusal(RefusalCode.RECOVERING, metrics.out_of_service, hint="ask another node"))
    if node.member.bootstrap_state is not BootstrapState.STARTED:
        raise unreadable(Refusal(RefusalCode.BLANK, "the node belongs to no cluster yet"))
    check_not_removed(node)


def check_not_removed(node: NodeControl) -> None:
    """Refuse a request for data on a removed node, which no revocation of a credential reaches.

    Raises:
        ProblemError: The node knows of its removal. The code is one on which every client tries another node.
    """
    if node.is_removed:
        raise _removed(node)


def refused_read(node: NodeControl, refusal: Refusal) -> ProblemError:
    """Return the problem for a read that the engine has refused. The engine of a removed node only misses a leader."""
    return _removed(node) if node.is_removed else unreadable(refusal)


def _removed(node: NodeControl) -> ProblemError:
    hint = "ask a member; once this node is stopped, `raft-engine backup` on its machine saves its data"
    return unreadable(Refusal(RefusalCode.RECOVERING, f"node {node.node_id} was removed from the cluster", hint=hint))


def condition_failed(result: ConditionFailed) -> ProblemError:
    state = "absent" if result.revision is None else f"at revision {result.revision}"
    if result.duplicate:
        detail = f"the key was {state} when this Idempotency-Key was first used; nothing was written"
        hint = "read the key again, and use a new Idempotency-Key to have the condition checked again"
    else:
        detail = f"the key is {state}; nothing was written"
        hint = "read the key again before you retry"
    return ProblemError(
        RefusalCode.PRECONDITION_FAILED.value,
        detail,
        hint=hint,
        headers=() if result.revision is None else ((b"etag", b'"%d"' % result.revision),),
        key=result.key.decode("utf-8", "replace"),
        revision=result.revision,
        duplicate=result.duplicate,
    )


def page(
    found: Sequence[tuple[bytes, bytes, int]], following: bytes | None, expiring: Mapping[bytes, TtlFields] | None = None
) -> schema.KeyValueList:
    """Return as much of a scan as fits into one reply.

    Args:
        found: The key, value and revision of each row.
        following: The key after which the next page begins, or None if the scan has reached the end.
        expiring: The keys with a ttl, if the client has asked for them.
    """
    items: list[schema.KeyValueItem] = []
    size = 0
    for key, value, revision in found:
        size += len(key) + len(value)
        if items and size > LIST_BYTES_MAX:
            following = found[len(items) - 1][0]  # the page ends early, with the last key that has fitted
            break
        text, exact = key_as_text(key)
        if expiring is None:
            items.append(schema.KeyValueItem(text, value, revision, exact))
        else:
            items.append(schema.KeyValueItem(text, value, revision, exact, key in expiring, **expiring.get(key, {})))
    if following is None:
        return schema.KeyValueList(items, None)
    return schema.KeyValueList(items, *key_as_text(following))


def packed_page(
    store: KeyValueStore,
    content: bytes,
    prefix: bytes,
    after: bytes,
    limit: int,
    *,
    expiry: ExpiryScan | None,
    is_limited: bool,
) -> Reply:
    """Return a page in msgpack that holds only the parts named by `content`, which is one of
    `PACKED`. This function blocks.

    Args:
        expiry: Reads a page of `rows` that also names the keys with a ttl.
        is_limited: Whether the client is limited to prefixes.
    """
    pacer = Pacer()
    applied = store.last_applied
    listing = listing_of(store, prefix)
    body: dict[str, object] = {"applied": applied.index}
    with scan_revisions.collecting() as revisions:
        if content == b"count":
            body["count"] = listing.count_with_prefix(prefix, after)
        elif content == b"usage":
            body["usage"], body["next"] = usage_page(listing, prefix, after, limit)
        elif content == b"keys":
            body["keys"], body["next"] = listing.scan_keys(prefix, after, limit)
        elif content == b"sizes":
            body["keys"], body["sizes"], body["next"] = listing.scan_sizes(prefix, after, min(limit, STEP_KEYS))
        elif expiry is not None:
            body["rows"], body["next"], expiring = expiry.read(listing, prefix, after, limit)
            body["expiring"] = [{"key": key, **fields} for key, fields in expiring.items()]
            body["limited"] = is_limited
        elif content == b"rows":
            body["rows"], body["next"] = cut_to_page(*listing.scan(prefix, after, limit))
        else:  # b"revisions"
            rows, body["next"] = listing.scan(prefix, after, limit)
            body["rows"] = [(key, b"", revision) for key, _, revision in rows]
    body["exact"] = len(revisions) == 1 and None not in revisions
    if body["exact"]:
        body["applied"] = revisions.pop()
    reply = Reply(200, msgspec.msgpack.encode(body), b"application/vnd.msgpack")
    # A long listing must leave time for other clients, so `pause` sleeps if the node looks busy. But the listing's own
    # reads may make it look busy. So pause only if writes were applied meanwhile.
    if store.last_applied != applied:
        pacer.pause()
    return reply


def key_as_text(key: bytes) -> tuple[str, bytes | None]:
    """Return a key as text and, if it is not UTF-8, its bytes."""
    try:
        return key.decode("utf-8"), None
    except UnicodeDecodeError:
        return key.decode("utf-8", "replace"), key
