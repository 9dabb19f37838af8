"""Decides whether a call tries again, how long the next attempt may take, and with which error the call ends."""

from __future__ import annotations

import math
import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import Final, NamedTuple

from raft_engine.common.net.retry_after import retry_after_s
from raftctl.advice import Advice, Command
from raftctl.client.http import NoTimeLeftError, no_node_answers
from raftctl.client.http_types import Reply
from raftctl.client.replies import code_of
from raftctl.client.tls import DistrustError
from raftctl.deadline import last_attempt_s
from raftctl.error_codes import Trait, meaning_of
from raftctl.errors import CtlError

BALANCER_TRIES: Final = 5
"""How often a failure that may be one node's is repeated. A balancer needs several tries to reach each node."""
_FIRST_PAUSE_S: Final = 0.05
_PAUSE_MAX_S: Final = 0.5
_GROWTH: Final = (1, 1, 2, 2, 4)
"""The factor of an attempt's time after each number of timeouts. If several attempts time out, the link may be slow."""
_NODE_SHARE: Final = 0.8
"""The share of an attempt's time that the node gets. The rest is for the network."""
_NETWORK_MAX_S: Final = 1.0
_OF_BALANCERS: Final = frozenset({"not_an_endpoint", "unclear_answer"})
_NODES_RUNNING: Final = Advice("check that the nodes are running", Command("status"))
_jitter: Final = random.SystemRandom()


class Position(NamedTuple):
    """A revision that a cluster is known to have reached, and when the client last heard from an endpoint."""

    cluster: str = ""
    revision: int = 0
    seen_at: float = -math.inf


@dataclass(slots=True)
class Call:
    """The limits of one request with all its attempts, and what became of them.

    Pass the same call again to repeat a write with the same idempotency key.

    Args:
        timeout_s: The time for all attempts, besides the wait of a long poll. With 0, each endpoint is tried once.
        attempt_s: The time for one attempt, instead of the client's.
        cluster: The id of the only cluster that may serve the call.
        once: Make one attempt. If it fails, the next call goes to the next endpoint.
        on_retry: Gets each error after which the call goes on.
        names_timeout: Whether an error mentions `timeout_s`, which makes sense only if the user has set it.
        persists: Also wait out an unexpected refusal, or a server that is no node, because these endpoints have worked before.
        left_s: What is left of `timeout_s`, if earlier calls have used a part of it.
        needs_leader: Whether a follower refuses the request.
        only_at: The endpoint for a call that is made `once`, instead of the best one.

    Attributes:
        endpoint: Where the last attempt went.
        sent_at: When the last attempt began, on the driver's clock.
        answered_by: The cluster id in the last reply.
        has_succeeded: Whether a change was confirmed. Ctrl-C may keep its result from reaching the caller.
        is_duplicate: Whether the answer is that of an earlier attempt.
        errors: The last error of each endpoint.
        undecided: The number of attempts that may have taken effect without saying so.
        before: A position before the first of those attempts.
        begun_at: When that attempt began, on the driver's clock and on the wall clock.
        access_version: The version of the credentials at that time.
    """

    timeout_s: float
    attempt_s: float | None = None
    cluster: str = ""
    once: bool = False
    on_retry: Callable[[CtlError], None] | None = None
    persists: bool = False
    names_timeout: bool = True
    left_s: float = math.inf
    needs_leader: bool = False
    only_at: str = ""
    request_id: str = ""
    endpoint: str = ""
    sent_at: float = 0.0
    attempts: int = 0
    answered_by: str = ""
    has_succeeded: bool = False
    is_duplicate: bool = False
    errors: dict[str, CtlError] = field(default_factory=dict)
    undecided: int = 0
    before: Position | None = None
    begun_at: tuple[float, float] = (-math.inf, -math.inf)
    access_version: int = 0

    @property
    def may_be_written(self) -> bool:
        return self.undecided > 0


class TooLateError(Exception):
    """The call has no time for the request that it was about to send."""


def is_worth_repeating(error: CtlError) -> bool:
    return error.meaning.try_again or error.meaning.try_elsewhere


class Retries:
    """The failures of a call. The endpoints are tried in rounds, with a pause after each round.

    Attributes:
        tried: The endpoints that have failed in this round.
        unknown_outcome: The error of the last attempt that may have taken effect. No later refusal disproves it.
    """

    def __init__(self, call: Call, now: float, attempt_s: float, wait_s: float) -> None:
        self._call = call
        self._attempt_s = call.attempt_s or attempt_s
        self.wait_s = wait_s
        self.ends_at = now + wait_s + min(call.timeout_s or math.inf, call.left_s)
        self.tried: set[str] = set()
        self.unknown_outcome: CtlError | None = None
        self.has_rediscovered = False
        self.distrust_count = 0
        self.network_s = 0.0
        """The time that is kept for a request and its reply to travel, judging by the latest refusal."""
        self._node_timeout_s = math.inf
        self._timeouts = 0
        self._rounds_with_gap = 0
        self._rounds_with_other_server = 0
        self._pause_s = _FIRST_PAUSE_S
        self._not_before: dict[str, float] = {}
        """When each endpoint that has sent Retry-After wants the next attempt."""
        call.errors = {}

    @property
    def attempt_s(self) -> float:
        return self._attempt_s * _GROWTH[min(self._timeouts, len(_GROWTH) - 1)]

    @property
    def last_attempt_s(self) -> float:
        """The time that is kept for the last attempt, which is longer on a slow link."""
        return last_attempt_s(self._call.timeout_s) + self.network_s

    def check_time(self, now: float) -> None:
        """Send nothing if most of the time for the last attempt is gone, as after a slow probe or a pause of the process."""
        if self.ends_at - now < max(self.last_attempt_s / 4, self.network_s):
            raise TooLateError

    def allot_node_timeout_s(self, now: float) -> float:
        """Return after how long the node should give up an attempt that begins now."""
        left_s = self.ends_at - now
        self._node_timeout_s = max(min(min(self.attempt_s, left_s, 60.0) * _NODE_SHARE, left_s - self.network_s), 0.001)
        return self._node_timeout_s

    def note(self, url: str, error: CtlError, now: float) -> None:
        """Record a failed attempt."""
        call = self._call
        self.tried.add(url)
        took_s = now - call.sent_at
        was_slow = took_s >= self.attempt_s * _NODE_SHARE + self.wait_s
        self._timeouts += was_slow and not error.meaning.has(Trait.ELECTION)
        if error.status is not None and not self.wait_s:
            held_s = self._node_timeout_s if took_s >= self._node_timeout_s else 0.0
            self.network_s = min(2 * (took_s - held_s), _NETWORK_MAX_S)
        was_cut_short = isinstance(error, NoTimeLeftError) or (now >= self.ends_at and error.status is None)
        if not was_cut_short or url not in call.errors:  # an attempt without time says nothing about the node
            call.errors[url] = error
        if self.wait_s:  # the search for another node gets the whole time, and no node that may hang gets to wait
            self.wait_s = 0.0
            self.ends_at = now + (call.timeout_s or math.inf)

    def note_retry_after(self, url: str, reply: Reply, now: float) -> None:
        """Record a reply's Retry-After, except during an election, which takes less than the header's unit of a second."""
        if (wait_s := retry_after_s(reply.headers)) and not meaning_of(code_of(reply)).has(Trait.ELECTION):
            self._not_before[url] = now + wait_s

    def distrusts_all(self, urls: Sequence[str]) -> bool:
        return all(isinstance(self._call.errors.get(url), DistrustError) for url in urls)

    def raise_if_nodes_refuse(self) -> None:
        """End the call if each answer of this round is a node's error that does not pass soon, such as `blank`."""
        answers = [error for url, error in self._call.errors.items() if url in self.tried and not _is_silence(error)]
        may_pass = any(error.meaning.try_again or error.code in _OF_BALANCERS for error in answers)
        if answers and not may_pass and self.unknown_outcome in {None, *answers}:  # no refusal settles an earlier attempt
            raise self.build_final_error(answers[0])

    def pause_s(self, error: CtlError, urls: Sequence[str], now: float) -> float:
        """Return how long to wait before the next attempt, which is infinite if there is no time for one.

        Raises:
            CtlError: No further attempt can help.
        """
        insists = (self._call.persists or self.unknown_outcome is not None) and not error.meaning.is_lasting
        is_too_large = error.status == HTTPStatus.REQUEST_ENTITY_TOO_LARGE
        if self._call.once or is_too_large or not (is_worth_repeating(error) or insists):
            raise self.build_final_error(error)
        if not self.tried.issuperset(urls):
            return self._wait_for_endpoint(0.0, urls, now)
        self.tried.clear()
        if lasting := self._find_lasting_error([self._call.errors[url] for url in urls]):
            raise self.build_final_error(lasting)
        if not self._call.timeout_s:
            return math.inf
        pause_s = self._pause_s * _jitter.uniform(0.5, 1.0)
        self._pause_s = min(2 * self._pause_s, _PAUSE_MAX_S)
        return self._wait_for_endpoint(pause_s, urls, now)

    def _wait_for_endpoint(self, pause_s: float, urls: Sequence[str], now: float) -> float:
        """Lengthen a pause until some endpoint wants an attempt. Those that want a longer pause miss this round."""
        waits_s = {url: self._not_before.get(url, now) - now for url in urls if url not in self.tried}
        pause_s = max(pause_s, min(waits_s.values()))
        self.tried.update(url for url, wait_s in waits_s.items() if wait_s > pause_s)
        return pause_s

    def _find_lasting_error(self, errors: Sequence[CtlError]) -> CtlError | None:
        """Return the error that ends the call after a round with these errors, if there is one."""
        gaps = [error for error in errors if error.meaning.has(Trait.GAP)]
        if not gaps:
            self._rounds_with_other_server += all(map(_is_change_at_other_server, errors))
            is_lasting = all(map(self._is_hopeless, errors)) or self._rounds_with_other_server >= BALANCER_TRIES
            return errors[0] if is_lasting else None
        gap = min(gaps, key=lambda error: error.meaning.is_lasting)
        is_electing = any(error.meaning.has(Trait.ELECTION) for error in errors)
        may_return = not self._call.cluster and not all(map(self._is_hopeless, errors))
        if gap.meaning.is_lasting and (is_electing or may_return):
            return None  # one endpoint leads to another cluster, but ours may still be there
        self._rounds_with_gap += 1
        return gap if len(gaps) == len(errors) > 1 or self._rounds_with_gap >= BALANCER_TRIES else None

    def _is_hopeless(self, error: CtlError) -> bool:
        return error.meaning.is_lasting or (is_other_server(error) and not self._call.persists)

    def build_final_error(self, error: CtlError) -> CtlError:
        """Return the error of a call that ends with `error` before its time is over."""
        return error if self.unknown_outcome in {None, error} else _combine_errors(error, self.unknown_outcome, 0.0, "")

    def build_timeout_error(self, urls: Sequence[str], option: str) -> CtlError:
        """Return the error of a call whose time is over. `option` names the setting of that time."""
        errors = list(self._call.errors.values())
        telling = max(errors, key=_rank_error)
        if self.unknown_outcome is not None and telling.code == self.unknown_outcome.code:
            telling = self.unknown_outcome  # one such message is enough
        elif telling.code == "unreachable" and self._call.errors.keys() < set(urls):  # the others may be healthy
            telling.add_hint(f"to try all nodes, use a longer {option}" if self._call.names_timeout else "")
        elif len(errors) > 1 and telling.code == "unreachable" and all(map(_is_silence, errors)):
            telling = no_node_answers([(error.message, error.hint) for error in errors], Command("status"))
        return _combine_errors(
            telling, self.unknown_outcome, self._call.timeout_s if self._call.names_timeout else 0.0, option
        )


def _combine_errors(last_error: CtlError, unknown_outcome: CtlError | None, tried_for_s: float, option: str) -> CtlError:
    """Return the error at the deadline. An unknown outcome decides its code, because that attempt may have taken effect."""
    decisive = unknown_outcome or last_error
    message = decisive.message
    if decisive is not last_error:
        message += f"; then: {last_error.message}"
    if tried_for_s:
        message += f"; gave up after {tried_for_s:g} s ({option})"
    hint = decisive.hint or last_error.hint or _NODES_RUNNING
    return CtlError(decisive.code, message, hint=hint, rule_ids=decisive.rule_ids, status=decisive.status)


def _is_silence(error: CtlError) -> bool:
    """Return whether an endpoint had time to answer, and no node of the right cluster did."""
    return error.code in {"unreachable", "other_cluster"} and not isinstance(error, NoTimeLeftError)


def _rank_error(error: CtlError) -> tuple[bool, ...]:
    """Rank an error by how much it tells. One about the whole cluster says more than that of a stopped node.

    A follower that names the leader says less than the leader's own failure.
    """
    return (
        error.code == "changes_unavailable",
        error.code not in {"not_leader", "other_cluster"},
        error.meaning.has(Trait.ELECTION),
        error.code == "timed_out",
        not _is_silence(error),
    )


def _is_change_at_other_server(error: CtlError) -> bool:
    """Return whether a change got an answer such as a sign-in page, which no node has sent. Waiting does not cure that."""
    return error.code == "unclear_answer" and not _is_busy(error)


def is_other_server(error: CtlError) -> bool:
    """Return whether something other than a node or its balancer has answered, such as etcd."""
    return error.code == "not_an_endpoint" and not _is_busy(error)


def _is_busy(error: CtlError) -> bool:
    status = error.status or 0
    return status >= HTTPStatus.INTERNAL_SERVER_ERROR or status in {HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.TOO_MANY_REQUESTS}
