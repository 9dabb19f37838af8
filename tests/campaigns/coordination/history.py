"""What the clients of one round have sent and seen.

All times are those of `time.monotonic`, which the processes of a machine share. The time of sending is taken before a
request, and the time of seeing after a reply, so a delay can only make a promise easier to keep. Revisions jump at a
restore, so no revision occurs twice in a round.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from dataclasses import dataclass, field
from typing import NamedTuple

DATA, OWNED, SERVICES, JOBS = PREFIXES = ("data/", "owned/", "services/", "jobs/")
"""The prefixes of the writers, the owners, the services and the holders."""
LOCK = f"{JOBS}lock"
SERVICE_TTL_S = 15.0

Items = dict[str, tuple[str, int | None]]
"""The value and the revision of each key. The listing of `follow` has no revisions."""


@dataclass
class Write:
    """One request of a writer, with all its repetitions. Without a revision or a refusal, its outcome is unknown.

    Attributes:
        values: The new value of each key, or None for a deletion.
    """

    values: dict[str, str | None]
    revision: int | None = None
    confirmed_at: float = 0.0
    is_refused: bool = False


class Change(NamedTuple):
    """A change that a watcher got. A deletion has no value."""

    revision: int
    key: str
    value: str | None
    seen_at: float = 0.0


class Selection(NamedTuple):
    """One key, or all keys that begin with `start`."""

    start: str
    is_prefix: bool = True

    def has(self, key: str) -> bool:
        return key.startswith(self.start) if self.is_prefix else key == self.start


@dataclass
class Copy:
    """What a watcher has got from one list until its next gap: the list, and each change from `after` + 1 to `upto`.

    Attributes:
        empty_replies: When each poll was sent that got no change, and the revision that its reply named.
    """

    watcher: str
    selection: Selection
    listed: Items
    listed_at: float
    after: int
    upto: int
    changes: list[Change] = field(default_factory=list)
    empty_replies: list[tuple[float, int]] = field(default_factory=list)
    has_met_gap: bool = False


class Reading(NamedTuple):
    """All keys, as the store had them at some revision from `earliest` to `latest`."""

    begun_at: float
    earliest: int
    latest: int
    items: Items


class Promise(NamedTuple):
    """A confirmed write or renewal of an owner, at an index of the log. A permanent key has an infinite ttl."""

    key: str
    index: int
    sent_at: float
    ttl_s: float
    is_renewal: bool = False


class Loss(NamedTuple):
    """A renewal was refused, because the key that had this revision is gone."""

    key: str
    revision: int
    seen_at: float


class Sweep(NamedTuple):
    """The keys whose owners had died, and the keys in the store after younger keys with no shorter ttl had expired."""

    dead: frozenset[str]
    present: frozenset[str]


@dataclass
class Turn:
    """One run of a job under the lock.

    Attributes:
        beats: Times at which the command ran, although its guard was not waiting for a processor.
        has_finished: Whether the command came to its own end.
        clean_up_s: The time that the job is owed after SIGTERM. Only a command with an unharmed guard is owed any.
        unwarned_at: The last beat before SIGTERM.
        ended_at: When the job was seen to have ended, if the round has looked.
    """

    holder: int
    token: int
    begun_at: float
    beats: list[float] = field(default_factory=list)
    has_finished: bool = False
    clean_up_s: float = 0.0
    unwarned_at: float = 0.0
    ended_at: float = 0.0


class Span(NamedTuple):
    """A stretch of time."""

    start: float
    end: float


class Stop(NamedTuple):
    """A service was stopped, because its lock counted as lost."""

    key: str
    token: int
    seen_at: float


class Vacancy(NamedTuple):
    """The lock of a service was free for at least this span, while an instance was waiting for it."""

    key: str
    span: Span


@dataclass
class History:
    """The records of all clients.

    Attributes:
        dead: The expiring keys that their owners have abandoned.
        served: The spans in which every probe was confirmed promptly, in order. All other time is an outage.
        wipes: For each restore, when the old cluster had been killed.
        restores: For each restore, a revision above those of the old cluster, and below those of the new one.
        errors: The replies and exit codes that the manual does not allow, and the failures of the round itself.
    """

    writes: list[Write] = field(default_factory=list)
    copies: list[Copy] = field(default_factory=list)
    readings: list[Reading] = field(default_factory=list)
    promises: list[Promise] = field(default_factory=list)
    losses: list[Loss] = field(default_factory=list)
    dead: list[str] = field(default_factory=list)
    sweeps: list[Sweep] = field(default_factory=list)
    turns: list[Turn] = field(default_factory=list)
    served: list[Span] = field(default_factory=list)
    stops: list[Stop] = field(default_factory=list)
    vacancies: list[Vacancy] = field(default_factory=list)
    wipes: list[float] = field(default_factory=list)
    restores: list[int] = field(default_factory=list)
    faults: Counter[str] = field(default_factory=Counter)
    errors: list[str] = field(default_factory=list)

    def are_of_one_cluster(self, revision: int, other: int) -> bool:
        return bisect_left(self.restores, revision) == bisect_left(self.restores, other)

    def outage_s(self, span: Span) -> float:
        """Return the time from the first to the last moment of `span` at which the cluster did not serve."""
        first = next((one.end for one in self.served if one.start <= span.start <= one.end), span.start)
        last = next((one.start for one in self.served if one.start <= span.end <= one.end), span.end)
        return max(0.0, last - first)

    def served_s(self, span: Span) -> float:
        """Return the longest time within `span` for which the cluster served without a break."""
        return max([0.0, *(min(one.end, span.end) - max(one.start, span.start) for one in self.served)])

    def expiries(self) -> list[Change]:
        """Return each deletion of an owner's key that a watcher has seen. No client deletes those keys."""
        return [one for copy in self.copies for one in copy.changes if one.value is None and one.key.startswith(OWNED)]
