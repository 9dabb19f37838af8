"""The exceptions of the engine, as one tree.

    RaftError
    ├── Refused                      a request was refused, or its result is unknown (`.refusal`)
    │   ├── ForwardToLeader          not the leader (`.leader_id`: the leader, None: unknown)
    │   │   ├── QuorumNotEnough      the leader, but it has no answer from a quorum
    │   │   └── NotAdmitted          an empty node that its cluster has not admitted yet
    │   ├── NodeNotFound             no such node in the effective membership
    │   ├── ChangeMembershipError    the membership is unchanged
    │   │   ├── InProgress           another change is not finished (`.committed`, `.membership_log_id`)
    │   │   ├── EmptyMembership      no voter would be left
    │   │   ├── LearnerNotFound      a new voter must be a learner first
    │   │   └── LearnerLagging       the learner has not caught up
    │   ├── TransferLeaderError      the leader is unchanged (`.code`)
    │   │   ├── TransferForwardToLeader   (also a ForwardToLeader)
    │   │   ├── TransferNodeNotFound      (also a NodeNotFound)
    │   │   ├── VoteChanged          the target follows another node by now
    │   │   └── LogNotFlushed        the target lacks the last entry
    │   ├── AllowNextRevertError     the revert permission could not be given
    │   │   ├── AllowNextRevertForwardToLeader   (also a ForwardToLeader)
    │   │   └── AllowNextRevertNodeNotFound      (also a NodeNotFound)
    │   ├── PreconditionFailed       an expectation does not hold; nothing was changed
    │   │   ├── TermMismatch, LeaderMismatch
    │   │   └── LastLogIdMismatch, MembershipLogIdMismatch
    │   ├── OutcomeUnknown           accepted, but possibly not committed
    │   └── Overloaded               too many requests are waiting; nothing was accepted
    ├── Rejected                     the state machine's `check` refused a write; nothing was changed
    ├── SessionExpired               a numbered write was not applied: its session has expired
    ├── InitializeError              the cluster cannot be initialised like this (`.code`)
    │   ├── NotAllowed               a member belongs to a started cluster
    │   └── NotInMembers             this node is not among the members
    ├── AccessDenied                 the members refuse a client's token
    ├── ConfigError                  a setting is unknown, of the wrong type or contradicts another
    ├── WaitTimeout                  a predicate did not become true in time
    ├── LockLost                     a lock was not renewed in time, or was taken away
    ├── LockBusy                     a lock did not become free in time
    ├── Fatal                        the engine has stopped
    │   ├── StorageFailed            the disk failed; nothing later was acknowledged
    │   ├── Panicked                 a bug in the engine or in a state machine
    │   ├── RolledBack               this node runs on an older copy of its disk or memory
    │   └── Stopped                  it was shut down
    ├── StorageError                 a data directory cannot be used: `.path` (and `.offset`)
    │   ├── DirectoryLocked          another process uses it
    │   ├── NoSuchDirectory          it does not exist
    │   ├── WrongDirectory           another cluster or node, or a wrong owner or mode
    │   ├── NewerFormat              written by a later version
    │   ├── WouldLose                refused, as acknowledged or existing data could be lost
    │   ├── ExpectationFailed        it is not as the caller expected; nothing was changed
    │   └── Damaged                  durable data is missing or altered
    ├── TransportError               a peer cannot be reached, or is another node
    └── SnapshotDeferred             raised by a state machine to postpone its snapshot

A message says what happened, where, and what to do next. One table derives the HTTP status from
these classes, and another table derives the exit code.
Source: openraft `errors/`.
"""

from __future__ import annotations

import errno

from raft_engine.types.ids import NodeId
from raft_engine.types.outcomes import Refusal, RefusalCode

_READ_ERRORS = ("SQLITE_IOERR_READ", "SQLITE_IOERR_SHORT_READ", "SQLITE_IOERR_CORRUPTFS")
_TRANSIENT_IN_SQLITE = (*_READ_ERRORS, "SQLITE_FULL", "SQLITE_IOERR_SHMSIZE", "SQLITE_IOERR_WRITE")
"""SQLite's errors that may go away by themselves: see `StorageFailed.may_pass`."""


class RaftError(Exception):
    """The base class of the engine's exceptions."""

    def __reduce__(self) -> tuple[object, ...]:
        """Pickle without the constructor, whose parameters differ from `args`."""
        return _unpickled, (type(self), self.args), vars(self)


def _unpickled(kind: type[RaftError], args: tuple[object, ...]) -> RaftError:
    return kind.__new__(kind, *args)


class Refused(RaftError):
    """A request was refused or, in the case of `OutcomeUnknown`, its result is unknown.

    Attributes:
        refusal: The `Refusal` with the code, the explanation and a hint.
    """

    def __init__(self, refusal: Refusal) -> None:
        super().__init__(refusal.detail + (f" (hint: {refusal.hint})" if refusal.hint else ""))
        self.refusal = refusal

    @property
    def code(self) -> RefusalCode:
        """The reason for the refusal, stable across versions."""
        return self.refusal.code

    @property
    def leader_id(self) -> NodeId | None:
        """The id of the leader, or None if the node knows none."""
        return self.refusal.leader


class ForwardToLeader(Refused):
    """This node is not the leader and did nothing. Retry on `leader_id`, or later if that is None."""


class NodeNotFound(Refused):
    """The effective membership has no such node."""


class QuorumNotEnough(ForwardToLeader):
    """This node is the leader, but it cannot reach a quorum. Nothing was done."""

    @property
    def cluster(self) -> object:
        """The voters that were asked, if a read waited for them; otherwise None."""
        return self.refusal.extra.get("cluster")

    @property
    def got(self) -> object:
        """The voters that answered, if a read waited for them; otherwise None."""
        return self.refusal.extra.get("got")


class NotAdmitted(ForwardToLeader):
    """This node is empty, and the cluster runs without it until an operator admits it.

    Nothing was done. `raft.wait_admitted()` waits for the admission. If the leader already holds
    a permission for the node, reads and forwarded writes wait by themselves, up to their timeout.
    """


class ChangeMembershipError(Refused):
    """A membership change was refused; `code` gives the reason."""


class InProgress(ChangeMembershipError):
    """Another change is not finished, or the leader's first entry is not committed yet."""

    @property
    def committed(self) -> object:
        """The id of the last committed entry, if it was reported."""
        return self.refusal.extra.get("committed")

    @property
    def membership_log_id(self) -> object:
        """The id of the membership entry that is in progress, if it was reported."""
        return self.refusal.extra.get("membership_log_id")


class EmptyMembership(ChangeMembershipError):
    """No voter would be left."""


class LearnerNotFound(ChangeMembershipError):
    """A new voter is not a learner yet."""


class LearnerLagging(ChangeMembershipError):
    """A new voter has not caught up. Counting it as a voter could cost the cluster its quorum."""


class TransferLeaderError(Refused):
    """Leadership was not transferred to the target; `code` gives the reason."""


class TransferForwardToLeader(TransferLeaderError, ForwardToLeader):
    """Only the leader can transfer leadership."""


class TransferNodeNotFound(TransferLeaderError, NodeNotFound):
    """The target is neither voter nor learner."""


class VoteChanged(TransferLeaderError):
    """The target no longer follows this leader."""


class LogNotFlushed(TransferLeaderError):
    """The target does not hold the leader's last entry durably."""


class AllowNextRevertError(Refused):
    """The permission to revert was not given; `code` gives the reason."""


class AllowNextRevertForwardToLeader(AllowNextRevertError, ForwardToLeader):
    """Only the leader can give the permission."""


class AllowNextRevertNodeNotFound(AllowNextRevertError, NodeNotFound):
    """The target is neither voter nor learner."""


class PreconditionFailed(Refused):
    """The state is not as the caller expected; nothing was changed."""


class TermMismatch(PreconditionFailed):
    """The node is in another term."""


class LeaderMismatch(PreconditionFailed):
    """Another node leads."""


class LastLogIdMismatch(PreconditionFailed):
    """The log ends with another entry."""


class MembershipLogIdMismatch(PreconditionFailed):
    """Another entry has changed the membership."""


class OutcomeUnknown(Refused):
    """The request may or may not have taken effect. Check the state before you retry."""


class Overloaded(Refused):
    """Too many requests are waiting. This one was not accepted, so it is safe to retry later."""


class Rejected(RaftError):
    """The state machine's `check` refused a write, and nothing was written.

    The exception that `check` raised is the `__cause__`.
    """


class SessionExpired(RaftError):
    """The state machine no longer knows this session, or has already discarded the result of this
    write. Nothing was changed.
    """


_BY_CODE: dict[RefusalCode, type[Refused]] = {
    RefusalCode.NOT_LEADER: ForwardToLeader,
    RefusalCode.NO_LEADER: ForwardToLeader,
    RefusalCode.NO_QUORUM: QuorumNotEnough,
    RefusalCode.NODE_NOT_FOUND: NodeNotFound,
    RefusalCode.EMPTY_MEMBERSHIP: EmptyMembership,
    RefusalCode.LEARNER_NOT_FOUND: LearnerNotFound,
    RefusalCode.OUTCOME_UNKNOWN: OutcomeUnknown,
    RefusalCode.TIMED_OUT: OutcomeUnknown,
    RefusalCode.OVERLOADED: Overloaded,
}
_BY_EXPECTATION: dict[object, type[Refused]] = {
    "term": TermMismatch,
    "leader": LeaderMismatch,
    "last_log_id": LastLogIdMismatch,
    "membership_log_id": MembershipLogIdMismatch,
}


def refused(refusal: Refusal) -> RaftError:
    """Return the exception for a refusal."""
    if refusal.code is RefusalCode.SHUTTING_DOWN:
        return Stopped(refusal.detail)
    if refusal.code is RefusalCode.PRECONDITION_FAILED:
        return _BY_EXPECTATION.get(refusal.extra.get("expectation"), PreconditionFailed)(refusal)
    return _BY_CODE.get(refusal.code, Refused)(refusal)


def change_refused(refusal: Refusal) -> RaftError:
    """Return the exception for a refused membership change."""
    if refusal.code is RefusalCode.CHANGE_IN_PROGRESS:
        return InProgress(refusal)
    return LearnerLagging(refusal) if refusal.code is RefusalCode.TARGET_LAGGING else refused(refusal)


def read_refused(refusal: Refusal) -> RaftError:
    """Return the exception for a refused read. A read that no quorum confirmed in time had no
    effect, so its outcome is known.
    """
    unconfirmed = refusal.code is RefusalCode.TIMED_OUT and "got" in refusal.extra
    return QuorumNotEnough(refusal) if unconfirmed else refused(refusal)


def transfer_refused(refusal: Refusal) -> RaftError:
    """Return the exception for a refused `transfer_leader`."""
    match refusal.code:
        case RefusalCode.NOT_LEADER | RefusalCode.NO_LEADER:
            return TransferForwardToLeader(refusal)
        case RefusalCode.NODE_NOT_FOUND:
            return TransferNodeNotFound(refusal)
        case RefusalCode.TARGET_REFUSED:
            reasons: dict[object, type[Refused]] = {"vote": VoteChanged, "log": LogNotFlushed}
            return reasons.get(refusal.extra.get("reason"), TransferLeaderError)(refusal)
        case RefusalCode.PRECONDITION_FAILED | RefusalCode.OVERLOADED | RefusalCode.SHUTTING_DOWN | RefusalCode.TIMED_OUT:
            return refused(refusal)
        case _:
            return TransferLeaderError(refusal)


def revert_refused(refusal: Refusal) -> RaftError:
    """Return the exception for a refused `allow_next_revert`."""
    if refusal.code is RefusalCode.NODE_NOT_FOUND:
        return AllowNextRevertNodeNotFound(refusal)
    if refusal.code in {RefusalCode.NOT_LEADER, RefusalCode.NO_LEADER}:
        return AllowNextRevertForwardToLeader(refusal)
    if refusal.code is RefusalCode.IS_LEADER:
        return AllowNextRevertError(refusal)
    return refused(refusal)


class InitializeError(RaftError):
    """The cluster was not initialised.

    Attributes:
        code: One of `already_initialized`, `not_in_members`, `prepared_for_another` and
            `member_unreachable`.
        detail: The explanation.
        hint: What to do, or "".
    """

    def __init__(self, code: str, detail: str, hint: str = "") -> None:
        super().__init__(detail + (f" (hint: {hint})" if hint else ""))
        self.code = code
        self.detail = detail
        self.hint = hint


class NotAllowed(InitializeError):
    """A member belongs to a started cluster."""

    def __init__(self, detail: str, hint: str = "") -> None:
        super().__init__("already_initialized", detail, hint)


class NotInMembers(InitializeError):
    """This node is not among the members."""

    def __init__(self, detail: str, hint: str = "") -> None:
        super().__init__("not_in_members", detail, hint)


class AccessDenied(RaftError):
    """The members refuse the token of `connect`, or its role is too low. Nothing was done."""


class ConfigError(RaftError):
    """A setting is invalid; the message names the key."""


class SnapshotDeferred(RaftError):
    """A state machine raises this in `snapshot` to postpone the snapshot.

    The engine tries again after another `snapshot_logs_since_last` entries.
    """


class WaitTimeout(RaftError):
    """The expected state was not reached in time; the message has the last metrics."""


class LockLost(RaftError):
    """The lock could not be renewed in time, or was revoked. Another process may hold it."""


class LockBusy(RaftError):
    """The lock did not become free within `wait_s`."""


class Fatal(RaftError):
    """The engine has stopped. Writes without an acknowledgement may be lost."""


class StorageFailed(Fatal):
    """The disk failed. Nothing after the failure was acknowledged.

    Attributes:
        message: What failed.
        hint: What to do about it, or "".
        may_pass: Whether a node of `open_raft` or `serve` starts its engine again by itself. That is so
            after a full disk and after a failed read or write, but never after a failed sync.
    """

    def __init__(self, *args: object, error_name: str | None = None, hint: str = "", may_pass: bool = False) -> None:
        if hint:
            super().__init__(f"{args[0]}; hint: {hint}")
            self.message = str(args[0])
        else:
            super().__init__(*args)
            self.message = str(self)
        self.hint = hint
        self._error_name = error_name
        self.may_pass = may_pass or error_name in _TRANSIENT_IN_SQLITE

    def __reduce__(self) -> tuple[object, ...]:
        """Keep `error_name`, as the cause is not pickled."""
        return _unpickled, (type(self), self.args), vars(self) | {"_error_name": self.error_name}

    @property
    def error_name(self) -> str | None:
        """The name of the system's or SQLite's error, such as `ENOSPC` or `SQLITE_FULL`, or None.

        By default the name is taken from the exception's cause.
        """
        cause = self.__cause__
        if self._error_name is not None:
            return self._error_name
        if isinstance(cause, OSError):
            return errno.errorcode.get(cause.errno or 0)
        return cause.error_name if isinstance(cause, StorageFailed) else None


class Panicked(Fatal):
    """The engine stopped on a failed assertion or on an exception from the state machine."""


class RolledBack(Fatal):
    """This node lost acknowledged data, because its disk or memory was restored to an older state.
    The node must not continue.
    """


class Stopped(Fatal):
    """The engine was shut down."""


class StorageError(RaftError):
    """A data directory or a store cannot be used as it is.

    Args:
        message: What is wrong.
        path: The file or directory concerned.
        offset: The position in that file, if known.
        hint: What to do about it.
        record: The index of the entry, or the number of the snapshot chunk, if known.
    """

    def __init__(
        self, message: str, *, path: str, offset: int | None = None, hint: str = "", record: int | None = None
    ) -> None:
        where = path if offset is None else f"{path}, byte {offset}"
        self.detail = f"{message} ({where})"
        super().__init__(self.detail + (f"; hint: {hint}" if hint else ""))
        self.message = message
        self.path = path
        self.offset = offset
        self.hint = hint
        self.record = record


class DirectoryLocked(StorageError):
    """Another process uses this data directory."""


class NoSuchDirectory(StorageError):
    """The path does not exist or is not a data directory."""


class WrongDirectory(StorageError):
    """The directory belongs to another cluster or node, or its owner or mode is wrong."""


class NewerFormat(StorageError):
    """A later version wrote this directory."""

    def __init__(self, message: str, *, path: str, offset: int | None = None) -> None:
        hint = "run the version that wrote it, or a later one; to roll back, you need a copy of the directory from before the upgrade"
        super().__init__(message, path=path, offset=offset, hint=hint)


class WouldLose(StorageError):
    """The operation would lose acknowledged data or overwrite something; nothing was changed."""


class ExpectationFailed(StorageError):
    """The directory is not as the caller expected; nothing was changed."""


class Damaged(StorageError):
    """Stored data is missing or corrupt."""


def is_unreadable(error: BaseException) -> bool:
    """Return whether an error says that a state machine's data is altered, or that the disk did not return it."""
    return isinstance(error, Damaged) or (isinstance(error, StorageFailed) and error.error_name in _READ_ERRORS)


class TransportError(RaftError):
    """A peer cannot be reached, or another node answers at its address."""
