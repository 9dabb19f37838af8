"""Judges the history of a round. Each oracle yields a sentence for each broken promise.

A slow machine can hide a bug from an oracle, but must not make it report one. So the oracles of progress count only the
time in which a probe was served promptly, and no other oracle has an upper limit for a duration.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterator
from itertools import accumulate, combinations, pairwise
from operator import attrgetter

from tests.campaigns.coordination.history import DATA, SERVICE_TTL_S, Copy, History, Reading, Selection, Span, Turn

Values = dict[str, str | None]

SOON_S = 20.0
"""A waiter may have to sit out one long poll at a node that hangs."""
_RETRY_S = 1.5
"""After an outage, a holder needs time for a pause, a new connection and a renewal."""
_TIMER_S = 0.3
"""A guard may still sleep for a moment after its timer is due."""

# -- watchers --------------------------------------------------------------------------------------


def changes_come_once_and_in_order(history: History) -> Iterator[str]:
    for copy in history.copies:
        for earlier, later in pairwise(copy.changes):
            if later.revision < earlier.revision:
                yield f"{copy.watcher} got revision {later.revision} after {earlier.revision}"
        seen = set()
        for revision, key, *_ in copy.changes:
            if (revision, key) in seen:
                yield f"{copy.watcher} got {key} at revision {revision} twice"
            if not copy.selection.has(key):
                yield f"{copy.watcher} got {key}, which it does not follow"
            seen.add((revision, key))


def no_confirmed_write_is_skipped(history: History) -> Iterator[str]:
    for copy in history.copies:
        got = _by_revision(copy)
        for write in history.writes:
            if write.revision is not None and copy.after < write.revision <= copy.upto:
                expected, found = _selected(write.values, copy.selection), got.get(write.revision, {})
                if found != expected:
                    yield f"{copy.watcher} got {found} at revision {write.revision}, where {expected} was written"


def no_change_is_invented(history: History) -> Iterator[str]:
    """A refused write is no change, and neither is the repetition of a write."""
    confirmed = {write.revision for write in history.writes}
    undecided = [write.values for write in history.writes if write.revision is None and not write.is_refused]
    for copy in history.copies:
        possible = [_selected(values, copy.selection) for values in undecided]
        for revision, values in _by_revision(copy).items():
            if revision not in confirmed and _selected(values, Selection(DATA)) and values not in possible:
                yield f"{copy.watcher} got {values} at revision {revision}, which no client wrote"


def watchers_agree(history: History) -> Iterator[str]:
    """This also covers the changes whose revisions no client knows, such as expiries."""
    for (one, of_one), (other, of_other) in combinations([(copy, _by_revision(copy)) for copy in history.copies], 2):
        after, upto = max(one.after, other.after), min(one.upto, other.upto)
        for revision in sorted(of_one.keys() | of_other.keys()) if after < upto else ():
            first = _selected(of_one.get(revision, {}), other.selection)
            second = _selected(of_other.get(revision, {}), one.selection)
            if after < revision <= upto and first != second:
                yield f"{one.watcher} got {first} at revision {revision}, but {other.watcher} got {second}"


def no_empty_reply_is_stale(history: History) -> Iterator[str]:
    """A node that is cut off must not look like a quiet cluster."""
    confirmed = sorted((write.confirmed_at, write.revision) for write in history.writes if write.revision is not None)
    highest = list(accumulate((revision for _, revision in confirmed), max, initial=0))
    for copy in history.copies:
        for sent_at, upto in copy.empty_replies:
            known = highest[bisect_left(confirmed, (sent_at,))]
            if upto < known:
                yield f"{copy.watcher} got a reply up to revision {upto} after revision {known} was confirmed"


def copies_equal_the_store(history: History) -> Iterator[str]:
    """Each key of a reading must have a state that the copy had at one of the reading's possible revisions."""
    for copy, reading in _comparisons(history):
        states = defaultdict(lambda: [None], {key: [item] for key, item in copy.listed.items()})
        for revision, key, value, _ in copy.changes:
            state = None if value is None else (value, revision)
            if revision <= reading.earliest:
                states[key] = [state]
            elif revision <= reading.latest:
                states[key].append(state)
        for key in sorted(states.keys() | filter(copy.selection.has, reading.items)):
            stored = reading.items.get(key)
            if stored not in states[key] and not (stored and (stored[0], None) in states[key]):
                yield f"{copy.watcher} has {states[key]} for {key} near revision {reading.latest}, but the store {stored}"


def _comparisons(history: History) -> list[tuple[Copy, Reading]]:
    return [
        (copy, reading)
        for copy in history.copies
        for reading in history.readings
        if copy.listed_at < reading.begun_at and reading.latest <= copy.upto
    ]


def _by_revision(copy: Copy) -> dict[int, Values]:
    found = defaultdict(dict)
    for revision, key, value, _ in copy.changes:
        if revision <= copy.upto:  # `kv watch` may have printed only a part of its last batch
            found[revision][key] = value
    return dict(found)


def _selected(values: Values, selection: Selection) -> Values:
    return {key: value for key, value in values.items() if selection.has(key)}


# -- expiring keys ---------------------------------------------------------------------------------


def no_key_goes_early(history: History) -> Iterator[str]:
    """An owner creates each key only once, so all its promises are about the key that was seen to go."""
    promises = defaultdict(list)
    for promise in history.promises:
        promises[promise.key].append(promise)
    for gone in [*history.expiries(), *history.losses]:
        for promise in promises[gone.key]:
            lived_s = gone.seen_at - promise.sent_at
            if lived_s < promise.ttl_s and history.are_of_one_cluster(promise.index, gone.revision):
                yield f"{gone.key} went early: {lived_s:.3f} s after entry {promise.index} gave it {promise.ttl_s:g} s"


def dead_owners_keys_go(history: History) -> Iterator[str]:
    for sweep in history.sweeps:
        for key in sorted(sweep.dead & sweep.present):
            yield f"{key} outlives its owner, although younger keys have expired"


# -- locks -----------------------------------------------------------------------------------------


def holders_take_turns(history: History) -> Iterator[str]:
    """Tokens always grow. A holder of a cluster that was replaced by a backup may overlap with the next one."""
    for lower, higher in combinations(sorted(history.turns, key=attrgetter("token")), 2):
        if lower.token == higher.token:
            yield f"two holders got the token {lower.token}"
        elif lower.beats and lower.begun_at > higher.begun_at:
            yield f"the token {lower.token} was given after the token {higher.token}"
        elif lower.beats and lower.beats[-1] > higher.begun_at and history.are_of_one_cluster(lower.token, higher.token):
            yield f"the holders of {lower.token} and {higher.token} overlap by {lower.beats[-1] - higher.begun_at:.3f} s"


def stopped_jobs_get_their_time(history: History) -> Iterator[str]:
    """A guard that slept while the job had no SIGTERM still owed the job all its time."""
    for turn in _killed(history):
        if (given_s := turn.ended_at - turn.unwarned_at) < turn.clean_up_s - _TIMER_S:
            yield f"the job of {turn.token} got at most {given_s:.3f} s of its {turn.clean_up_s:g} s after SIGTERM"


def _killed(history: History) -> list[Turn]:
    return [turn for turn in history.turns if turn.clean_up_s and turn.ended_at and not turn.has_finished]


# -- progress --------------------------------------------------------------------------------------


def holders_outlast_short_outages(history: History) -> Iterator[str]:
    """All outages in the ttl before a stop count as one, because a holder may have missed the time between them."""
    for key, token, seen_at in history.stops:
        is_wiped = bisect_left(history.wipes, seen_at) > bisect_left(history.restores, token)
        outage_s = history.outage_s(Span(seen_at - SERVICE_TTL_S, seen_at))
        if outage_s + _RETRY_S < SERVICE_TTL_S / 2 and not is_wiped:
            yield f"the holder of {key} was stopped at {seen_at:.3f}, after an outage of only {outage_s:.1f} s"


def free_locks_are_taken(history: History) -> Iterator[str]:
    for key, span in history.vacancies:
        if (served_s := history.served_s(span)) > SOON_S:
            yield f"a waiter left {key} free, although the cluster served for {served_s:.1f} s"


# -- the whole round -------------------------------------------------------------------------------

ORACLES = (
    *(changes_come_once_and_in_order, no_confirmed_write_is_skipped, no_change_is_invented, watchers_agree),
    *(no_empty_reply_is_stale, copies_equal_the_store, no_key_goes_early, dead_owners_keys_go, holders_take_turns),
    *(stopped_jobs_get_their_time, holders_outlast_short_outages, free_locks_are_taken),
)


def counts(history: History) -> dict[str, int]:
    """Return how often each thing happened that an oracle judges."""
    turns = sorted(history.turns, key=attrgetter("token"))
    return {
        "faults": history.faults.total(),
        "changes": len({(one.revision, one.key) for copy in history.copies for one in copy.changes}),
        "gaps": sum(copy.has_met_gap for copy in history.copies),
        "comparisons": len(_comparisons(history)),
        "renewals": sum(promise.is_renewal for promise in history.promises),
        "expiries": len({(one.revision, one.key) for one in history.expiries()}),
        "dead owners": len({key for sweep in history.sweeps for key in sweep.dead}),
        "handovers": sum(one.holder != following.holder for one, following in pairwise(turns)),
        "stopped commands": len(_killed(history)),
        "takeovers": len(history.vacancies),
        "spans without an outage": len(history.served),
    }


def violations(history: History) -> list[str]:
    """Return the first finding of each oracle, then the errors, and then what the round has failed to test."""
    found = [f"{oracle.__name__}: {first}" for oracle in ORACLES if (first := next(oracle(history), None))]
    untested = [f"no {name}" for name, count in counts(history).items() if not count]
    compared = {copy.watcher for copy, _ in _comparisons(history)}
    untested += [f"no comparison for {name}" for name in sorted({copy.watcher for copy in history.copies} - compared)]
    return [*found, *history.errors, *(f"vacuous: the round had {what}" for what in untested)]
