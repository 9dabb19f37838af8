"""What each error code means: its exit code, whether the request may have taken effect, and whether to repeat it.

The table has the codes of raftctl's own errors and of the nodes' errors.
Source: docs/cli.md (exit codes); docs/http-api.md (errors); docs/clients.md (retries).
"""

from __future__ import annotations

import enum
from collections.abc import Mapping
from typing import Final, NamedTuple


class ExitCode(enum.IntEnum):
    """The exit codes of raftctl. 0 means done *and observed*, never merely "accepted"."""

    DONE = 0
    BUG = 1
    USAGE = 2
    CONFIG = 3
    UNREACHABLE = 4
    REFUSED = 5
    CONFLICT = 6
    NOT_OBSERVED = 7
    UNDONE = 8
    ATTENTION = 9
    DEGRADED = 10
    NO_QUORUM = 11
    AUTH = 12
    NOT_FOUND = 13
    MISMATCH = 14
    DECLINED = 20
    NOT_EXECUTABLE = 126
    NO_COMMAND = 127
    INTERRUPTED = 130


class Trait(enum.Flag):
    """What an error says about its request."""

    NONE = 0
    """The request had no effect, and gets the same answer until something changes in the cluster."""

    # Did the request take effect?
    UNKNOWN = enum.auto()
    """There was no verdict, and the change may still take effect."""
    BEGUN = enum.auto()
    """The error came after the work had begun, so a part or all of it may be done."""

    # Does waiting help?
    TRANSIENT = enum.auto()
    """The same request may succeed in a moment."""
    ELECTION = enum.auto()
    """The cluster has no working leader, or its leader is changing."""
    RESTARTING = enum.auto()
    """The node may be in a restart, while the others elect a leader."""
    LASTING = enum.auto()
    """Waiting does not help, so even a command without a deadline gives up."""

    # Does a step of a runbook poll the cluster, and then make a new request?
    OUTDATED = enum.auto()
    """The request relied on a state that has changed, such as the leader's term."""
    BLOCKED = enum.auto()
    """The request has to wait for its node, or for the end of another change."""

    # Does another node help?
    CANNOT_SERVE = enum.auto()
    """The node did nothing, so any request may go to another node, even without an idempotency key."""
    NODE_FAILED = enum.auto()
    """The trouble is with this node. Another one can begin the work again."""
    GAP = enum.auto()
    """The node lacks the history of changes that was asked for."""


class Meaning(NamedTuple):
    """One row of the table. A change that may have taken effect must be repeated with the same idempotency key."""

    exit_code: ExitCode
    traits: Trait = Trait.NONE

    def has(self, traits: Trait) -> bool:
        """Return whether the error has any of these traits."""
        return bool(self.traits & traits)

    @property
    def may_have_taken_effect(self) -> bool:
        """Whether this attempt may have changed something. No error says anything about an earlier attempt."""
        return self.has(Trait.UNKNOWN | Trait.BEGUN)

    @property
    def try_again(self) -> bool:
        """Whether the cause is likely to pass soon."""
        return self.has(Trait.TRANSIENT | Trait.RESTARTING)

    @property
    def try_elsewhere(self) -> bool:
        """Whether another node may serve the request. A faulty or cut-off node gives no verdict, or knows no leader."""
        return self.has(Trait.CANNOT_SERVE | Trait.NODE_FAILED | Trait.GAP | Trait.ELECTION | Trait.UNKNOWN | Trait.BEGUN)

    @property
    def is_lasting(self) -> bool:
        """Whether waiting does not help."""
        return self.has(Trait.LASTING)


TABLE: Final[Mapping[str, Meaning]] = {
    "aborted": Meaning(ExitCode.BUG, Trait.BEGUN),
    "bug": Meaning(ExitCode.BUG, Trait.BEGUN),
    "internal": Meaning(ExitCode.BUG, Trait.BEGUN),
    "no_time": Meaning(ExitCode.BUG),
    "output_failed": Meaning(ExitCode.BUG, Trait.BEGUN),
    "output_lost": Meaning(ExitCode.BUG, Trait.BEGUN),
    "range_not_satisfiable": Meaning(ExitCode.BUG, Trait.NODE_FAILED),
    "request_timeout": Meaning(ExitCode.BUG, Trait.TRANSIENT),
    "start_failed": Meaning(ExitCode.BUG, Trait.BEGUN),
    "target_failed": Meaning(ExitCode.BUG, Trait.BEGUN),
    "unknown_transfer_coding": Meaning(ExitCode.BUG),
    "confirmation_needed": Meaning(ExitCode.USAGE, Trait.LASTING),
    "headers_too_large": Meaning(ExitCode.USAGE, Trait.LASTING),
    "malformed": Meaning(ExitCode.USAGE, Trait.LASTING),
    "method_not_allowed": Meaning(ExitCode.USAGE, Trait.LASTING),
    "too_large": Meaning(ExitCode.USAGE, Trait.LASTING),
    "unknown_parameter": Meaning(ExitCode.USAGE, Trait.LASTING),
    "unsupported_media_type": Meaning(ExitCode.USAGE, Trait.LASTING),
    "usage": Meaning(ExitCode.USAGE, Trait.LASTING),
    "config": Meaning(ExitCode.CONFIG, Trait.LASTING),
    "plaintext_refused": Meaning(ExitCode.CONFIG, Trait.LASTING),
    "tls_required": Meaning(ExitCode.CONFIG, Trait.LASTING),
    "unusable_certificate": Meaning(ExitCode.CONFIG, Trait.LASTING),
    "not_an_endpoint": Meaning(ExitCode.UNREACHABLE, Trait.NODE_FAILED),
    "overloaded": Meaning(ExitCode.UNREACHABLE, Trait.TRANSIENT | Trait.NODE_FAILED),
    "shutting_down": Meaning(ExitCode.UNREACHABLE, Trait.RESTARTING | Trait.CANNOT_SERVE | Trait.NODE_FAILED),
    "still_running": Meaning(ExitCode.UNREACHABLE),
    "too_many_connections": Meaning(ExitCode.UNREACHABLE, Trait.NODE_FAILED),
    "unreachable": Meaning(ExitCode.UNREACHABLE, Trait.TRANSIENT | Trait.BLOCKED | Trait.NODE_FAILED),
    "another_life": Meaning(ExitCode.REFUSED),
    "beyond_snapshot": Meaning(ExitCode.REFUSED),
    "blank": Meaning(ExitCode.REFUSED, Trait.CANNOT_SERVE | Trait.NODE_FAILED),
    "busy": Meaning(ExitCode.REFUSED, Trait.NODE_FAILED),
    "confirmation_mismatch": Meaning(ExitCode.REFUSED),
    "duplicate_id": Meaning(ExitCode.REFUSED),
    "empty_membership": Meaning(ExitCode.REFUSED),
    "incarnation_changed": Meaning(ExitCode.REFUSED),
    "is_leader": Meaning(ExitCode.REFUSED),
    "learner_not_found": Meaning(ExitCode.REFUSED),
    "member_unreachable": Meaning(ExitCode.REFUSED),
    "newer_format": Meaning(ExitCode.REFUSED),
    "no_healthy_member": Meaning(ExitCode.REFUSED),
    "no_snapshot": Meaning(ExitCode.REFUSED),
    "no_space": Meaning(ExitCode.REFUSED),
    "not_in_members": Meaning(ExitCode.REFUSED),
    "not_supported": Meaning(ExitCode.REFUSED, Trait.LASTING),
    "node_too_old": Meaning(ExitCode.REFUSED, Trait.LASTING),
    "not_voter": Meaning(ExitCode.REFUSED),
    "not_yet_supported": Meaning(ExitCode.REFUSED),
    "other_cluster": Meaning(ExitCode.REFUSED, Trait.LASTING | Trait.CANNOT_SERVE | Trait.GAP),
    "other_node": Meaning(ExitCode.REFUSED),
    "pre_vote_refused": Meaning(ExitCode.REFUSED),
    "quorum_impossible": Meaning(ExitCode.REFUSED),
    "raft_running": Meaning(ExitCode.REFUSED),
    "raft_stopped": Meaning(ExitCode.REFUSED, Trait.RESTARTING | Trait.CANNOT_SERVE | Trait.NODE_FAILED),
    "recovering": Meaning(ExitCode.REFUSED, Trait.CANNOT_SERVE | Trait.NODE_FAILED),
    "refused": Meaning(ExitCode.REFUSED),
    "rejected": Meaning(ExitCode.REFUSED),
    "session_expired": Meaning(ExitCode.REFUSED),
    "snapshot_deferred": Meaning(ExitCode.REFUSED, Trait.NODE_FAILED),
    "target_lagging": Meaning(ExitCode.REFUSED),
    "target_refused": Meaning(ExitCode.REFUSED),
    "target_unreachable": Meaning(ExitCode.REFUSED),
    "unknown_call": Meaning(ExitCode.REFUSED),
    "would_lose": Meaning(ExitCode.REFUSED),
    "writes_refused": Meaning(ExitCode.REFUSED, Trait.LASTING),
    "already_initialized": Meaning(ExitCode.CONFLICT),
    "change_in_progress": Meaning(ExitCode.CONFLICT, Trait.BLOCKED),
    "changes_unavailable": Meaning(ExitCode.CONFLICT, Trait.GAP),
    "digest_not_available": Meaning(ExitCode.CONFLICT),
    "idempotency_key_in_use": Meaning(ExitCode.CONFLICT, Trait.BEGUN),
    "idempotency_key_reused": Meaning(ExitCode.CONFLICT),
    "leadership_lost": Meaning(ExitCode.CONFLICT, Trait.TRANSIENT | Trait.ELECTION),
    "locked": Meaning(ExitCode.CONFLICT),
    "not_leader": Meaning(ExitCode.CONFLICT, Trait.TRANSIENT | Trait.ELECTION),
    "port_taken": Meaning(ExitCode.CONFLICT),
    "precondition_failed": Meaning(ExitCode.CONFLICT, Trait.OUTDATED),
    "prepared_for_another": Meaning(ExitCode.CONFLICT),
    "rejoin_in_progress": Meaning(ExitCode.CONFLICT),
    "transfer_in_progress": Meaning(ExitCode.CONFLICT, Trait.TRANSIENT | Trait.ELECTION),
    "connection_lost": Meaning(ExitCode.NOT_OBSERVED, Trait.BEGUN),
    "election_lost": Meaning(ExitCode.NOT_OBSERVED, Trait.BEGUN),
    "not_observed": Meaning(ExitCode.NOT_OBSERVED, Trait.BEGUN),
    "out_of_time": Meaning(ExitCode.NOT_OBSERVED, Trait.TRANSIENT),
    "outcome_unknown": Meaning(ExitCode.NOT_OBSERVED, Trait.UNKNOWN | Trait.TRANSIENT),
    "reply_lost": Meaning(ExitCode.NOT_OBSERVED, Trait.UNKNOWN | Trait.TRANSIENT | Trait.NODE_FAILED),
    "timed_out": Meaning(ExitCode.NOT_OBSERVED, Trait.UNKNOWN | Trait.TRANSIENT),
    "transfer_timed_out": Meaning(ExitCode.NOT_OBSERVED, Trait.BEGUN),
    "unclear_answer": Meaning(ExitCode.NOT_OBSERVED, Trait.UNKNOWN),
    "undone": Meaning(ExitCode.UNDONE),
    "command_failed": Meaning(ExitCode.ATTENTION, Trait.BEGUN),
    "journal_damaged": Meaning(ExitCode.ATTENTION, Trait.BEGUN),
    "lock_lost": Meaning(ExitCode.ATTENTION, Trait.BEGUN),
    "needs_attention": Meaning(ExitCode.ATTENTION, Trait.BEGUN),
    "needs_operator": Meaning(ExitCode.ATTENTION, Trait.BEGUN),
    "point_of_no_return": Meaning(ExitCode.ATTENTION, Trait.BEGUN),
    "degraded": Meaning(ExitCode.DEGRADED),
    "fatal": Meaning(ExitCode.DEGRADED, Trait.BEGUN | Trait.NODE_FAILED),
    "not_ready": Meaning(ExitCode.DEGRADED),
    "not_recorded": Meaning(ExitCode.DEGRADED, Trait.BEGUN),
    "storage_failed": Meaning(ExitCode.DEGRADED, Trait.BEGUN | Trait.NODE_FAILED),
    "no_cluster_leader": Meaning(ExitCode.NO_QUORUM),
    "no_leader": Meaning(ExitCode.NO_QUORUM, Trait.TRANSIENT | Trait.ELECTION | Trait.CANNOT_SERVE),
    "no_quorum": Meaning(ExitCode.NO_QUORUM, Trait.TRANSIENT | Trait.ELECTION),
    "certificate_refused": Meaning(ExitCode.AUTH, Trait.LASTING),
    "forbidden": Meaning(ExitCode.AUTH, Trait.LASTING),
    "host_refused": Meaning(ExitCode.AUTH, Trait.LASTING),
    "login_failed": Meaning(ExitCode.AUTH, Trait.LASTING),
    "origin_refused": Meaning(ExitCode.AUTH, Trait.LASTING),
    "too_many_attempts": Meaning(ExitCode.AUTH, Trait.LASTING),
    "unauthorized": Meaning(ExitCode.AUTH, Trait.LASTING),
    "backup_not_found": Meaning(ExitCode.NOT_FOUND, Trait.NODE_FAILED),
    "key_not_found": Meaning(ExitCode.NOT_FOUND),
    "node_not_found": Meaning(ExitCode.NOT_FOUND),
    "not_available": Meaning(ExitCode.NOT_FOUND),
    "not_found": Meaning(ExitCode.NOT_FOUND, Trait.LASTING | Trait.NODE_FAILED),
    "not_found_here": Meaning(ExitCode.NOT_FOUND),
    "damaged": Meaning(ExitCode.MISMATCH),
    "digest_mismatch": Meaning(ExitCode.MISMATCH),
    "declined": Meaning(ExitCode.DECLINED),
    "command_not_executable": Meaning(ExitCode.NOT_EXECUTABLE),
    "command_not_found": Meaning(ExitCode.NO_COMMAND),
    "interrupted": Meaning(ExitCode.INTERRUPTED, Trait.BEGUN),
}

_BY_STATUS: Final[Mapping[int | None, Meaning]] = {
    400: Meaning(ExitCode.USAGE, Trait.LASTING),
    401: Meaning(ExitCode.AUTH, Trait.LASTING),
    403: Meaning(ExitCode.AUTH, Trait.LASTING),
    404: Meaning(ExitCode.NOT_FOUND),
    409: Meaning(ExitCode.REFUSED),
    412: Meaning(ExitCode.CONFLICT),
    413: Meaning(ExitCode.USAGE, Trait.LASTING),
    421: Meaning(ExitCode.CONFLICT),
    422: Meaning(ExitCode.REFUSED),
    423: Meaning(ExitCode.CONFLICT),
    429: Meaning(ExitCode.AUTH, Trait.LASTING),
    500: Meaning(ExitCode.BUG, Trait.BEGUN),
    503: Meaning(ExitCode.UNREACHABLE, Trait.CANNOT_SERVE),
    504: Meaning(ExitCode.NOT_OBSERVED, Trait.BEGUN),
}


def meaning_of(code: str, status: int | None = None) -> Meaning:
    """Return the row of a code. An unknown code from a newer endpoint is judged by its HTTP status."""
    return TABLE.get(code) or _BY_STATUS.get(status) or TABLE["bug"]


def codes_with(traits: Trait) -> frozenset[str]:
    """Return the codes that have any of these traits."""
    return frozenset(code for code, meaning in TABLE.items() if meaning.has(traits))
