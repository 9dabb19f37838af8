"""Writes the tables of docs/limits.md, with each number taken from the constant that enforces it."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from raft_engine.common import limits, ttl_keys
from raft_engine.common.settings import token_lines
from raft_engine.config import Config
from raft_engine.kv import commands, recent
from raft_engine.management import admission, authentication, client_load, events, large_replies
from raft_engine.management.http import connection, flow, parser
from raft_engine.management.protocol import request_response
from raft_engine.management.routes import changes, encoded_changes, kv, kv_replies
from raft_engine.recipes.client import batches, endpoints
from raft_engine.recipes.stored import state
from raft_engine.runtime import waiting_writes
from raft_engine.transport import listener
from raft_engine.types import entry, reply
from raftctl.client import http_types
from raftctl.config import reading
from scripts.generated_blocks import filled, table

PAGE: Final = Path("docs/limits.md")


def size(count: int) -> str:
    """Return a number of bytes in the largest unit that divides it."""
    units = ((1 << 20, "MiB"), (1 << 10, "KiB"))
    return next((f"{count // unit} {name}" for unit, name in units if count > 1024 and not count % unit), f"{count:,} bytes")


_REFUSED: Final = "The request is refused."
_OVERLOADED: Final = "Further writes are refused as `overloaded`. Such a write was not accepted, so you can repeat it."
LIMITS: Final = {
    "Keys and values": [
        ("key", f"1 to {size(commands.KEY_BYTES_MAX)}, before percent-encoding", _REFUSED),
        ("value", size(commands.VALUE_BYTES_MAX), _REFUSED),
        ("`ttl` of a key", ttl_keys.TTL_RANGE, _REFUSED),
        (
            "`ops` in one request",
            f"{commands.OPERATIONS_MAX:,}, and {size(kv.OPERATIONS_BODY_BYTES_MAX)} for the encoded body",
            _REFUSED,
        ),
        (
            "keys in one reply",
            f"{kv.LIST_MAX:,} ({kv.LIST_DEFAULT} without `limit`, {kv.PACKED_MAX:,} with `packed`), and {size(kv_replies.LIST_BYTES_MAX)}",
            "Pass the reply's `next` as `after` to get the remaining keys.",
        ),
        ("`Idempotency-Key`", size(commands.IDEMPOTENCY_KEY_BYTES_MAX), _REFUSED),
        (
            "remembered `Idempotency-Key`s of writes",
            f"those of the last {limits.IDEMPOTENCY_WINDOW_S / 60:g} minutes, and the latest {limits.IDEMPOTENCY_KEYS_REMEMBERED:,}",
            "A later retry is [a new write](clients.md#how-long-a-retry-is-safe).",
        ),
        (
            "writes with an `Idempotency-Key`",
            f"{limits.IDEMPOTENCY_KEYS_PER_WINDOW:,} in {limits.IDEMPOTENCY_WINDOW_S / 60:g} minutes",
            "Further writes are refused as `overloaded`, except retries and the writes of locks.",
        ),
        (
            "[prefixes of a credential](security.md#limit-a-client-to-prefixes)",
            f"{token_lines.PREFIXES_MAX}, of 1 to {size(token_lines.PREFIX_BYTES_MAX)} each",
            "raftctl refuses them, and a node does not load the tokens file.",
        ),
    ],
    "Writes in progress": [
        (
            "writes in flight on the leader",
            size(waiting_writes.UNAPPLIED_BYTES_MAX),
            "Further writes wait. If they time out, they are refused as `overloaded`.",
        ),
        ("bytes of waiting writes", f"{size(Config().max_uncommitted_bytes)} (`max_uncommitted_bytes`)", _OVERLOADED),
        ("waiting requests", f"{Config().api_channel_size:,} (`api_channel_size`)", _OVERLOADED),
    ],
    "HTTP clients of a node": [
        (
            "connections, including each `raftctl watch`",
            f"{admission.CONNECTIONS_MAX:,}, or the open-file limit minus {admission.RESERVED_DESCRIPTORS} if that is less",
            (
                f"The node closes a connection that sent nothing in its first second, or that has been idle for {admission.IDLE_S:g} s. "
                "A stalled reader of a large reply counts as idle. If no such connection exists, the new connection gets status 503."
            ),
        ),
        (
            "polls that wait for a change of keys",
            (
                f"{admission.POLLS_MAX:,}, in addition to the connections above. That needs an open-file limit of "
                f"{admission.POLLS_MAX + admission.CONNECTIONS_MAX + admission.RESERVED_DESCRIPTORS:,}; "
                f"a limit of 1,024 allows {admission.polls_max(1024)}. Each poll takes about 17 KiB of memory, and more with TLS. "
                "With 10,000 polls, a rare full garbage collection can take longer than the default election timeout."
            ),
            _REFUSED,
        ),
        (
            "one reply of `/v1/changes`",
            f"{changes.CHANGES_MAX:,} changes or {size(changes.CHANGES_BYTES_MAX)}, and the rest of the last batch",
            "The next request gets the rest.",
        ),
        (
            "changes that a node keeps",
            f"The latest {size(recent.WINDOW_BYTES)} of writes, each counted with about 110 bytes more than its keys and values",
            "A client that is further behind gets status 410, and starts over.",
        ),
        (
            "[names of credentials in the metrics](observing.md#load-by-credential)",
            f"{client_load.NAMES_MAX}",
            f"The node drops revoked names, and counts any further names together as `{client_load.OTHERS}`.",
        ),
        ("unused connection", f"{connection.KEEP_ALIVE_S} s", "The node closes the connection."),
        (
            "request line and headers",
            f"{size(parser.HEADER_BYTES_MAX)}, and {request_response.HEADER_COUNT_MAX} headers",
            "The request gets status 431.",
        ),
        ("request bodies in flight", f"{size(admission.BODIES_BYTES_MAX)} together", _REFUSED),
        (
            f"replies above {size(large_replies.SMALL_BYTES_MAX)} to `/v1/changes`, and to reads that have waited",
            (
                f"{size(large_replies.POLLS_BYTES_MAX)} together, in which equal changes count once, and a cache of "
                f"{size(encoded_changes.CACHE_BYTES_MAX)}. Each client takes up to "
                f"about 40 KiB more, and {size(flow.KERNEL_UNSENT_BYTES)} in the kernel besides the bytes in flight."
            ),
            "The client that has been stalled longest is disconnected, and can repeat its request. No poll waits for memory.",
        ),
        (
            "such replies to lists, and to reads with `wait` that need not wait",
            (
                f"{size(large_replies.READS_BYTES_MAX)} together, in which equal replies count once. "
                f"{1 - large_replies.QUEUE_SHARE:.0%} of that is kept for replies of up to {size(large_replies.SHORT_BYTES_MAX)}, "
                "and for clients that have no other such reply. Clients are told apart by credential and address."
            ),
            (
                f"The reply waits for its `timeout`, or else {large_replies.ROOM_WITHIN_S:g} s, and is then refused as `overloaded`. "
                "Room goes alternately to the newest request, and to each client in turn. "
                f"Meanwhile, clients that read less than {size(large_replies.PIECE_BYTES)} in {large_replies.STALLED_S:g} s may be "
                f"disconnected. If many do so, that time may fall to {large_replies.STALLED_AMONG_MANY_S:g} s "
                "for the replies that had to wait."
            ),
        ),
        (
            "requests that are pipelined behind polls and large replies",
            f"{size(admission.PIPELINED_BYTES_MAX)} together",
            "The node closes the connection.",
        ),
        (
            "other replies that clients have not read",
            f"{size(admission.UNSENT_BYTES_MAX)} together",
            "The client that has been stalled longest is disconnected. Pipelined requests wait until earlier replies are read.",
        ),
        ("`?wait=`", f"{request_response.WAIT_S_MAX / 60:g} minutes", "Ask again to wait longer."),
        (
            "events that a reconnecting client has missed",
            f"{events.KEPT_MAX:,}",
            "The client gets the whole status instead.",
        ),
    ],
    "Wrong tokens and silent connections": [
        (
            "wrong tokens from one address, or from one IPv6 /64",
            f"{authentication.FREE_GUESSES} different tokens, then one every {authentication.SECONDS_PER_GUESS:g} s",
            (
                "The request gets status 429 (`too_many_attempts`), and its token is not checked. A token that this address sent "
                f"in the last {authentication.REMEMBERED_S / 60:g} minutes does not count as a guess."
            ),
        ),
        (
            "connections to the Raft port without a handshake",
            f"{listener.SILENT_OF_HOST_MAX} from one address, for 2 s each",
            "The node closes a silent connection.",
        ),
        (
            "TLS handshakes in progress from one address",
            "2 at first, and up to 32 as handshakes succeed",
            "Further handshakes wait, so that a burst of clients cannot cause an election.",
        ),
        ("duration of a TLS handshake", "10 s for a client, 2 s for a node", "The node closes the connection."),
    ],
    "The library": [
        ("log entry of a custom state machine", size(entry.DATA_BYTES_MAX), "The write is refused."),
        ("call through `connect`", size(reply.CALL_BYTES_MAX), "The call raises `Rejected`."),
        (
            "requests that one event loop sends at a time through `connect`",
            str(endpoints.CALLS_MAX),
            "Further calls wait in a queue. Renewals of locks and claims do not wait in that queue.",
        ),
        (
            "calls that share one request",
            f"{reply.BATCH_CALLS_MAX}, of at most {size(endpoints.BATCHED_BYTES_MAX)} each",
            f"A larger call is sent alone. A call waits at most {batches.QUEUE_S * 1000:g} ms for a shared request.",
        ),
        (
            "watches",
            "one connection each; together, about 10 % of a member's time",
            "Changes arrive later. A connection beyond the node's limit is refused.",
        ),
        (
            "sessions of connected processes",
            f"{state.SESSIONS_MAX:,}",
            (
                "The least recently used session is dropped, and its process opens another. "
                "If that process was retrying a call, the call raises `OutcomeUnknown`. "
                "A session keeps the result of a call for 11 to 22 minutes."
            ),
        ),
    ],
    "raftctl": [
        ("text file, such as the configuration", size(reading.BYTES_MAX), "The file is refused."),
        ("reply of a node", size(http_types.REPLY_BYTES_MAX), "The command fails."),
    ],
}


def page() -> str:
    """Return the whole page."""
    blocks = [f"## {title}\n\n{table(('what', 'limit', 'beyond the limit'), rows)}" for title, rows in LIMITS.items()]
    return filled(PAGE, {"limits": "\n\n".join(blocks)})
