"""Finds the nodes of a cluster, their URLs, and the leader.

raftctl is given a few endpoints, and must report on every member. The simple way, to ask one endpoint for the
members and then ask each member, fails when it matters: that endpoint may be dead, removed, empty or of
another cluster; it may be a balancer in front of members that cannot be reached directly; and one
unresponsive node would hold up every command for a whole timeout.

A member's *home* is its own management URL, as the membership lists it. The *outcome* of asking a URL is an *answer*,
which has a status, or an error. A URL is *silent* if that error is `unreachable`.

`Discovery.observe` polls in rounds:

1. All endpoints are asked in parallel, with a short timeout. Each reply may name members, which are asked at
   once (`_ask_endpoints_and_members`). If nothing answers, this machine may itself be slow, so the round is
   repeated with the full timeout.
2. Replies of another cluster become errors, and members that only such a reply named are dropped
   (`_identify_and_reject_strangers`). If that changes the expected cluster, the poll starts again.
3. An endpoint may be a balancer, and a `Search` asks it repeatedly to reach the nodes behind it. If no node
   knows a leader, one search looks for a node that does (`_search_for_informed_node`). If no member answers at
   its home, another search looks for every member (`_search_behind_balancers`).
4. If the leader that the other nodes name does not answer, those nodes are asked again, because an election
   may have ended meanwhile.
5. The leader and the nodes that the command acts on get the full timeout. Only for these nodes can a slow
   reply lead to a wrong decision.
6. A reply of rounds 3 to 5 may have a newer membership. Any further members are asked, and the poll continues
   with the search for members in round 3.

The result has one row for each member, whether it answered or not. Later requests use the URLs of the
last poll, also after a redirect.
"""

from __future__ import annotations

from collections.abc import Collection, Container, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

import msgspec

from raftctl.advice import see
from raftctl.client import parallel
from raftctl.client.addressing import Search
from raftctl.client.cluster_identity import ClusterIdentity
from raftctl.client.http import Http, NoTimeLeftError
from raftctl.client.http_types import Reply
from raftctl.client.parallel import ALONE_S, ParallelCalls, call_all
from raftctl.client.plaintext import check_all_were_asked
from raftctl.client.replies import converted, decode_status, decoded, failure
from raftctl.cluster.foreign_nodes import SupersededError, misplaced
from raftctl.cluster.models import Address, NodeStatus
from raftctl.cluster.observation import ALL_NODES, NO_TIME, SUPERSEDED, NodeError, NodeReport, Observation, best_informed
from raftctl.cluster.releases import refuse_old_nodes
from raftctl.config.endpoint_url import host_and_port
from raftctl.errors import IS_IT_THERE, CtlError, or_error
from raftctl.text import printable

_STATUS: Final = "/v1/status"
_UNKNOWN_NODE: Final = 0
"""Stands for the node at a URL whose id is not known. `ALL_NODES` contains it."""


class _Answer(NamedTuple):
    """The status of a node, and the document as the node sent it."""

    status: NodeStatus
    raw: Mapping[str, object]


_Outcome = _Answer | CtlError


class _Attempts(NamedTuple):
    """What one poll has tried in order to reach silent members.

    Attributes:
        balancer_by_home: For each member that was found behind a balancer, the endpoint that led to it.
        waited_for: The URLs that have had the full timeout.
    """

    balancer_by_home: dict[str, str]
    waited_for: set[str]


class Discovery:
    """The URLs of the nodes, and the leader, according to the last poll. Not thread-safe."""

    def __init__(
        self, http: Http, endpoints: Sequence[str], identity: ClusterIdentity, *, refuses_old_nodes: bool = False
    ) -> None:
        self._http = http
        self._refuses_old_nodes = refuses_old_nodes
        self.identity = identity
        http.identity = identity
        self._strangers: dict[str, CtlError] = {}
        """The URLs whose nodes belong to another cluster according to the last polls, each with the error that says so."""
        self.endpoints = [http.with_scheme_in_use(endpoint.rstrip("/")) for endpoint in endpoints]
        self.urls: dict[int, str] = {}
        """The URL that leads to each node, by node id."""
        self._home_by_id: dict[int, str] = {}
        """The members' own URLs. `urls` may instead list a node under an endpoint that led to the node."""
        self._answers_at_home: dict[tuple[int, str], bool] = {}
        """Whether a node has answered at its home, for each pair of node id and home that was tried."""
        self.balancers: set[str] = set()
        """Endpoints at which several nodes have answered."""
        self._errors_of_bypassed_homes: dict[str, CtlError] = {}
        """The error of each status URL at a silent home whose member answers through a balancer.

        `get` returns this error at once, so that later polls do not wait for that home again.
        """
        self._last_silences: dict[str, CtlError] = {}
        """The error of each URL that was silent in round 1 of the last poll."""
        self.last_poll: Observation | None = None
        self._leader: int | None = None
        self._must_judge_release = refuses_old_nodes
        """Whether no node's release has been judged yet, although that is required."""

    def admit(self, statuses: Collection[NodeStatus]) -> None:
        """Refuse nodes of unsupported releases, unless this client only shows them."""
        if self._refuses_old_nodes:
            refuse_old_nodes(statuses)
        if statuses:
            self._must_judge_release = False

    def observe(self, *, full_timeout_for: Container[int] = (), brief_for: Container[int] = ()) -> Observation:
        """Poll all endpoints and, as soon as an endpoint answers, the members that are not endpoints.

        One unresponsive node among several delays the result only briefly, and becomes a row with an error. A
        slow node must not be mistaken for a dead node, so the full request timeout is used in three cases: if
        no node answers (this machine may be busy), for the leader that the other nodes name, and for the
        nodes in `full_timeout_for`. Once all other members have answered, those in `brief_for` get only a moment more.
        """
        # Round 1: ask the endpoints, and the members that they name.
        outcomes = self._ask_until_any_answers(brief_for, is_thorough=full_timeout_for is ALL_NODES)
        self._last_silences = _silent_errors(outcomes)

        # Round 2: decide which cluster is meant.
        earlier_id = self.identity.id
        outcomes = self._identify_and_reject_strangers(outcomes)
        if self._may_have_polled_other_cluster(earlier_id):
            return self.observe(full_timeout_for=full_timeout_for)  # start over, expecting the cluster just identified

        # Rounds 3 to 5: find a node that knows the members, and try to reach those that are silent.
        attempts = _Attempts({}, {*self.endpoints} if full_timeout_for is ALL_NODES else set())
        outcomes = self._reach_silent_members(self._search_for_informed_node(outcomes), attempts, full_timeout_for)

        # Round 6: the first replies may have come from nodes with an outdated membership.
        while of_further_members := self._ask_further_members(outcomes):
            outcomes = self._identify_and_reject_strangers(outcomes | of_further_members)
            outcomes = self._reach_silent_members(outcomes, attempts, full_timeout_for)

        rows = _reports(outcomes, attempts.balancer_by_home)
        observed = Observation(nodes=tuple(rows), balancers=tuple(sorted(self.balancers)))
        check_all_were_asked(observed)
        self.admit(observed.statuses)
        self._remember(observed)
        return observed

    def _reach_silent_members(
        self, earlier: Mapping[str, _Outcome], attempts: _Attempts, full_timeout_for: Container[int]
    ) -> dict[str, _Outcome]:
        """Return the updated outcomes, and add to `attempts`."""
        # Round 3: look for members behind balancers.
        outcomes = self._without_needless_homes(self._search_behind_balancers(earlier, attempts))

        # Round 4: the other nodes may have replaced a silent leader meanwhile.
        if self._http.has_time and _silent_leader(outcomes) is not None:
            outcomes |= self._ask_direct_nodes_again(outcomes, attempts.balancer_by_home)
            outcomes = self._identify_and_reject_strangers(outcomes)

        # Round 5: a silent node that matters may only be slow.
        if self.may_wait:
            slow_urls = [url for url in _worth_full_timeout(outcomes, full_timeout_for) if url not in attempts.waited_for]
            attempts.waited_for.update(slow_urls)
            outcomes |= self._ask_all(slow_urls, self._http.full_timeout_s)
        outcomes = self._identify_and_reject_strangers(outcomes)  # a slow node may have turned out to be a stranger
        return self._without_needless_homes(outcomes)

    # -- round 1: endpoints and members -------------------------------------------------------------

    def _ask_until_any_answers(self, brief_for: Container[int], *, is_thorough: bool) -> dict[str, _Outcome]:
        """Poll with the short timeout, and then with the full one if no node answers. A thorough poll skips the first."""
        if is_thorough:
            return self._ask_endpoints_and_members(self._http.full_timeout_s)
        outcomes = self._ask_endpoints_and_members(self._http.poll_timeout_s, brief_for)
        if self.may_wait and all(map(_is_silent, outcomes.values())):
            return self._ask_endpoints_and_members(self._http.full_timeout_s)
        return outcomes

    def _ask_endpoints_and_members(self, within_s: float, brief_for: Container[int] = ()) -> dict[str, _Outcome]:
        """Return the outcomes of the endpoints, followed by those of the members' homes.

        A URL is left out if only an outdated membership, or the membership of another cluster, names it. So is a
        home that gave no status, if its member has answered elsewhere.
        """
        asked, outcomes = self._follow_memberships(within_s, brief_for)
        answers = self._answers_of_expected_cluster(outcomes)
        id_by_home = _ids_by_home(_members(answers))
        homes_with_status = id_by_home.keys() & _statuses(outcomes).keys()
        homes_of_unheard = _homes_of_unheard_members(id_by_home, answers)
        relevant = {*self.endpoints, *homes_with_status, *homes_of_unheard}
        return {url: outcomes[url] for url in asked if url in outcomes and url in relevant}

    def _follow_memberships(self, within_s: float, brief_for: Container[int]) -> tuple[list[str], dict[str, _Outcome]]:
        """Ask the endpoints, and each member as soon as a reply names it. Return the URLs asked, and the outcomes so far.

        `within_s` is the timeout of the endpoints. The other URLs always get the short timeout.
        """

        def ask(url: str) -> Reply | CtlError:
            return self.get(url + _STATUS, within_s=within_s if url in self.endpoints else self._http.poll_timeout_s)

        asked = list(dict.fromkeys(self.endpoints))
        asking = ParallelCalls(ask)
        asking.add(asked)
        outcomes: dict[str, _Outcome] = {}
        awaited: list[str] = []
        while arrival := asking.next(parallel.ALONE_S if self._may_leave(awaited, outcomes, brief_for) else None):
            replying_url, reply = arrival
            outcomes[replying_url] = self._outcome_of(reply, replying_url)
            awaited = self._urls_to_await(outcomes)
            unasked = [url for url in awaited if url not in asked]
            asking.add(unasked)
            asked += unasked
            if not awaited:
                break  # any request that is still open no longer matters
        for url in awaited:
            outcomes[url] = self._last_silences.get(url) or CtlError("unreachable", f"{url}: it has not answered yet")
        return asked, outcomes

    def _may_leave(self, awaited: Sequence[str], outcomes: Mapping[str, _Outcome], brief_for: Container[int]) -> bool:
        """Return whether only homes of members in `brief_for` are awaited. A leader is not left, as round 5 would ask it again."""
        answers = self._answers_of_expected_cluster(outcomes)
        leaders = {one.status.leader for one in answers}
        homes = {home for home, node in _ids_by_home(_members(answers)).items() if node in brief_for and node not in leaders}
        return bool(awaited) and homes.issuperset(awaited)

    def _urls_to_await(self, outcomes: Mapping[str, _Outcome]) -> list[str]:
        """Return the URLs whose outcomes are still needed: endpoints, and homes of members that have answered nowhere."""
        answers = self._answers_of_expected_cluster(outcomes)
        id_by_home: Mapping[str, int] = _ids_by_home(_members(answers))
        if answers and not id_by_home:
            # Nodes that know no members may have lost their disks, so try the members that were known earlier.
            id_by_home = self.identity.former_members
        needed = [*self.endpoints, *_homes_of_unheard_members(id_by_home, answers)]
        return [url for url in needed if url not in outcomes]

    def _answers_of_expected_cluster(self, outcomes: Mapping[str, _Outcome]) -> list[_Answer]:
        """Return the answers of the nodes that are not misplaced."""
        judged = _with_misplaced_as_errors(outcomes, self.identity.meant)
        return list(_answers(judged).values())

    # -- round 2: strangers -------------------------------------------------------------------------

    def _identify_and_reject_strangers(self, outcomes: Mapping[str, _Outcome]) -> dict[str, _Outcome]:
        """Update `identity` and `strangers`, and return the outcomes without the answers of misplaced nodes.

        A stranger at an endpoint or at a member's home gets an error, because a node of the expected cluster should
        be there. Any other stranger is left out.
        """
        self._update_identity(_statuses(outcomes))
        judged = _with_misplaced_as_errors(outcomes, self.identity.meant)
        self._strangers = {
            url: one for url, one in judged.items() if isinstance(one, CtlError) and one.code == "other_cluster"
        }

        # Every node of the expected cluster may name the members, even one that has another node's id.
        own_outcomes = [outcome for url, outcome in outcomes.items() if url not in self._strangers]
        homes = _ids_by_home(_members(own_outcomes)) | _ids_by_home(_members(judged.values()))
        left_out = self._strangers.keys() - {*self.endpoints, *homes}
        return {url: outcome for url, outcome in judged.items() if url not in left_out}

    def _update_identity(self, statuses: Mapping[str, NodeStatus], *, is_sure: bool = True) -> None:
        """Record the cluster that the endpoints belong to."""
        self.identity.learn({url: statuses[url] for url in self.endpoints if url in statuses}, is_sure=is_sure)

    def _may_have_polled_other_cluster(self, earlier_id: str) -> bool:
        """Return whether round 1 may have asked the members of another cluster than the one that is now expected."""
        if self.identity.id == earlier_id:
            return False
        if earlier_id:
            return True  # another cluster has taken the place of the one that round 1 expected
        # Round 1 had no id to go by. That matters only if the replies came from several clusters.
        return bool(self._strangers)

    # -- round 3: balancers -------------------------------------------------------------------------

    def _without_needless_homes(self, outcomes: Mapping[str, _Outcome]) -> dict[str, _Outcome]:
        """Return the outcomes without the silent homes that are outdated, or whose members have answered elsewhere."""
        needed = {*self.endpoints, *_missing_ids_by_home(outcomes)}
        return {url: outcome for url, outcome in outcomes.items() if url in needed or not _is_silent(outcome)}

    def _search_for_informed_node(self, earlier: Mapping[str, _Outcome]) -> dict[str, _Outcome]:
        """If no node knows a leader, search behind the endpoints for one that does. Return the updated outcomes.

        A balancer may also lead to blank and removed nodes, which do not know the members.
        """
        outcomes = dict(earlier)
        if any(map(_knows_leader, _statuses(earlier).values())):
            return outcomes
        for url, first in _answers(earlier).items():
            may_be_balancer = url in self.endpoints and not _names_address(first.status, url)
            if not may_be_balancer:
                continue
            # The number of nodes behind the endpoint is unknown. `Search` allows more tries as it meets more nodes.
            search = self._new_search(url, first.status, expected_nodes=1)
            outcomes[url] = self._find_best_informed(search, url, first)
            if search.is_balancer:
                self.balancers.add(url)
            if search.tries > 0:  # the search may have found a membership that round 1 did not see
                outcomes |= self._ask_further_members(outcomes)
        return outcomes

    def _find_best_informed(self, search: Search, endpoint: str, first: _Answer) -> _Answer:
        """Return the answer with the newest membership behind an endpoint. Stop once that answer names a leader."""
        best = first
        while not _knows_leader(best.status) and (reply := search.next()) is not None:
            outcome = self._outcome_of(reply, endpoint)
            if isinstance(outcome, CtlError) or outcome.status.cluster != first.status.cluster:
                continue
            if outcome.status.membership.order >= best.status.membership.order:
                best = outcome
        return best

    def _ask_further_members(self, outcomes: Mapping[str, _Outcome]) -> dict[str, _Outcome]:
        """Return the outcomes of the members of the latest membership that have neither answered nor been asked."""
        answers = self._answers_of_expected_cluster(outcomes)
        unheard = _homes_of_unheard_members(_ids_by_home(_members(answers)), answers)
        return self._ask_all([home for home in unheard if home not in outcomes], self._http.poll_timeout_s)

    def _search_behind_balancers(self, earlier: Mapping[str, _Outcome], attempts: _Attempts) -> dict[str, _Outcome]:
        """Search behind the endpoints for members, if no member answers at its home.

        The updated outcomes that are returned, and `attempts`, list each member that was found under its home.
        """
        outcomes = dict(earlier)
        statuses = {url: status for url, status in _statuses(earlier).items() if url not in attempts.balancer_by_home}
        if not statuses:
            self._errors_of_bypassed_homes.clear()  # no balancer answers either, so the next poll tries the homes again
            return outcomes
        id_by_home = _ids_by_home(_members(earlier.values()))
        does_any_home_answer = any(url in id_by_home for url in statuses)
        if does_any_home_answer:  # the members can be reached directly
            return outcomes

        for endpoint, first in statuses.items():
            outcome_by_home = self._search_behind_endpoint(endpoint, first, id_by_home, outcomes)
            outcomes |= outcome_by_home
            for home_of_found_member in _answers(outcome_by_home):
                attempts.balancer_by_home[home_of_found_member] = endpoint
        return outcomes

    def _search_behind_endpoint(
        self, endpoint: str, first: NodeStatus, id_by_home: Mapping[str, int], outcomes: Mapping[str, _Outcome]
    ) -> dict[str, _Outcome]:
        """Search behind one endpoint, at which `first` has answered. Return new outcomes for the silent homes."""
        answering_ids = _answering_ids(outcomes.values())
        silent = _silent_errors(outcomes)
        home_of_missing = {node: home for home, node in id_by_home.items() if node not in answering_ids and home in silent}

        search = self._new_search(endpoint, first, expected_nodes=len(id_by_home))
        found = self._find_members(search, endpoint, first.cluster, wanted=home_of_missing.keys())
        if search.is_balancer:
            self.balancers.add(endpoint)

        outcome_by_home: dict[str, _Outcome] = {}
        for node, home in home_of_missing.items():
            if node in found:
                self._errors_of_bypassed_homes[home + _STATUS] = silent[home]
                outcome_by_home[home] = found[node]
            elif search.is_balancer:
                why = f"{silent[home].message}; {endpoint} led to other nodes {search.tries} times"
                outcome_by_home[home] = CtlError("unreachable", why, hint=IS_IT_THERE)
        return outcome_by_home

    def _find_members(self, search: Search, endpoint: str, cluster: str, wanted: Iterable[int]) -> dict[int, _Answer]:
        """Return the answer of each wanted member that the endpoint leads to."""
        still_wanted = set(wanted)
        found: dict[int, _Answer] = {}
        while still_wanted and (reply := search.next()) is not None:
            outcome = self._outcome_of(reply, endpoint)
            if isinstance(outcome, CtlError) or outcome.status.cluster != cluster:
                continue
            if outcome.status.node_id in still_wanted:
                still_wanted.remove(outcome.status.node_id)
                found[outcome.status.node_id] = outcome
        return found

    def _new_search(self, endpoint: str, first: NodeStatus, *, expected_nodes: int) -> Search:
        is_balancer = endpoint in self.balancers
        return Search(self._http, endpoint + _STATUS, expected_nodes, first_node=first.node_id, is_balancer=is_balancer)

    # -- rounds 4 and 5, and the end of a poll ------------------------------------------------------

    def _ask_direct_nodes_again(self, outcomes: Mapping[str, _Outcome], bypassed: Container[str]) -> dict[str, _Outcome]:
        """Return new outcomes of the URLs that are neither silent nor bypassed through a balancer.

        The reply of a different node behind a balancer is left out, because it would replace the first node's reply.
        """
        direct = [url for url, one in outcomes.items() if not _is_silent(one) and url not in bypassed]
        again = self._ask_all(direct, self._http.poll_timeout_s)
        return {url: one for url, one in again.items() if not _are_of_different_nodes(outcomes[url], one)}

    def _remember(self, observed: Observation) -> None:
        """Keep the URLs and the leader of a poll for later requests."""
        self.urls = {
            node.node_id: node.management for node in observed.nodes if node.node_id is not None and node.management
        }
        self._home_by_id = {node: address.management.rstrip("/") for node, address in observed.membership.nodes.items()}
        # If only balancers lead to the members, a silent member will return behind them too.
        answering_urls = {node.management for node in observed.nodes if node.status}
        if answering_urls and answering_urls <= self.balancers:
            any_balancer = min(answering_urls)
            self.urls |= {node: any_balancer for node in self._home_by_id if observed.status(node) is None}
        self.last_poll = observed
        self._leader = observed.leader_id

    # -- for requests that no poll precedes ---------------------------------------------------------

    def learn_cluster(self, *, saves: bool = True) -> dict[str, NodeStatus]:
        """Choose the cluster that most endpoints report, for a request that no poll precedes. Return their statuses.

        Once one endpoint has answered, the other endpoints get only a short time. The cluster is not
        remembered beyond this process without `saves`, or if too few endpoints reported it.
        """
        statuses, has_majority = self._ask_until_majority()
        self._update_identity(statuses, is_sure=saves and has_majority)
        return statuses

    def admit_unless_polled(self, url: str) -> None:
        """Ask a node for its release, unless some status has been seen. A proxy may hide the status, which is no error."""
        if self._must_judge_release:
            self.statuses_at([url], is_poll=True)
            self._must_judge_release = False

    def _ask_until_majority(self) -> tuple[dict[str, NodeStatus], bool]:
        """Return the statuses of the quickest endpoints, and whether most endpoints have reported the same cluster."""
        asking: ParallelCalls[str, Reply | CtlError] = ParallelCalls(
            lambda url: self.get(url + _STATUS, within_s=self._http.poll_timeout_s)
        )
        asking.add(self.endpoints)
        statuses: dict[str, NodeStatus] = {}
        while (arrival := asking.next(ALONE_S if statuses else None)) is not None:
            url, reply = arrival
            status = None if isinstance(reply, CtlError) else decode_status(reply)  # leaves an application's signals alone
            if status is None:
                continue
            statuses[url] = self._with_schemes_in_use(status)
            ids = [one.cluster_id for one in statuses.values()]
            if 2 * ids.count(status.cluster_id) > len(self.endpoints):
                return statuses, True
        return statuses, False

    # -- asking for statuses ------------------------------------------------------------------------

    @property
    def may_wait(self) -> bool:
        """Whether a node that did not answer within `poll_timeout_s` can be given more time."""
        return self._http.has_longer_timeout and self._http.has_time

    def _ask_all(self, urls: Sequence[str], within_s: float) -> dict[str, _Outcome]:
        """Return the status of each node, or its error."""
        replies = call_all(lambda url: self.get(url + _STATUS, within_s=within_s), urls)
        return {url: self._outcome_of(reply, url) for url, reply in zip(urls, replies, strict=True)}

    def statuses_at(self, urls: Sequence[str], *, is_poll: bool = False) -> dict[str, NodeStatus | CtlError]:
        """Return the status at each URL, of whichever cluster, or why there is none."""
        within_s = self._http.poll_timeout_s if is_poll else self._http.full_timeout_s
        outcomes = self._ask_all([url.rstrip("/") for url in urls], within_s)
        self.admit(_statuses(outcomes).values())
        return {url: _status_or_error(outcomes[url.rstrip("/")]) for url in urls}

    def get(self, url: str, *, within_s: float | None = None) -> Reply | CtlError:
        """Send a GET request, unless the URL is known to be reachable only through a balancer. Return any error."""
        return self._errors_of_bypassed_homes.get(url) or or_error(self._http.send, "GET", url, within_s=within_s)

    def _outcome_of(self, reply: Reply | CtlError, url: str) -> _Outcome:
        """Return the answer in a reply, or why there is none."""
        if isinstance(reply, CtlError):
            return reply
        try:
            raw = decoded(reply, dict[str, object], url)
            status = converted(raw, NodeStatus, url)
        except CtlError as error:
            return error
        return _Answer(self._with_schemes_in_use(status), raw)

    def _with_schemes_in_use(self, status: NodeStatus) -> NodeStatus:
        """Return the status with `https` in its management URLs, if this client always uses TLS."""

        def address(one: Address) -> Address:
            return msgspec.structs.replace(one, management=self._http.with_scheme_in_use(one.management))

        if not self._http.tls.always:
            return status
        nodes = {node_id: address(one) for node_id, one in status.membership.nodes.items()}
        membership = msgspec.structs.replace(status.membership, nodes=nodes)
        return msgspec.structs.replace(status, membership=membership, advertised=address(status.advertised))

    # -- where to send a request --------------------------------------------------------------------

    def leader(self) -> int:
        if self._leader is None:
            self.observe()
        if self._leader is None:
            if not self.urls:
                raise CtlError("unreachable", f"none of {', '.join(self.endpoints)} answers", hint=see("status"))
            raise CtlError("no_leader", "no node leads", hint=see("status"))
        return self._leader

    def follow_redirect(self, reply: Reply) -> None:
        """Record the leader that a 421 names, if a poll knows that node. The URL in the reply is never used."""
        error = failure(reply, "the node")
        if error.leader is None:
            raise error
        leader, url = error.leader
        if leader not in self.urls:
            self.observe()
        if leader not in self.urls:
            raise CtlError(
                "not_leader",
                f"node {leader} is reported as the leader at {printable(url or '?')}, but no endpoint lists a member at that address",
                hint="if the address is right, add it to the endpoints of the context",
            )
        self._leader = leader

    def url_of(self, node: int) -> str:
        if node not in self.urls:
            self.observe()
        url = self.urls.get(node)
        if url is None:
            known = ", ".join(map(str, sorted(self.urls))) or "none answered"
            raise CtlError("node_not_found", f"there is no node {node}; known nodes: {known}", hint=see("nodes"))
        return self._prefer_home(node, url)

    def _prefer_home(self, node: int, url: str) -> str:
        """Return the member's own URL if the node answers there, else `url`, which may be a
        balancer.
        """
        home = self._home_by_id.get(node)
        if not home or home == url:
            return url
        if (node, home) not in self._answers_at_home:
            status = _status_or_error(self._ask_all([home], self._http.poll_timeout_s)[home])
            self._answers_at_home[node, home] = self._is_status_of(node, status)
        return home if self._answers_at_home[node, home] else url

    def _is_status_of(self, node: int, status: NodeStatus | CtlError) -> bool:
        """Return whether a status comes from `node` of the expected cluster, or of any cluster if none is expected."""
        if isinstance(status, CtlError):
            return False
        return self.identity.id in {"", status.cluster_id} and status.node_id == node


def _answers(outcomes: Mapping[str, _Outcome]) -> dict[str, _Answer]:
    return {url: outcome for url, outcome in outcomes.items() if isinstance(outcome, _Answer)}


def _statuses(outcomes: Mapping[str, _Outcome]) -> dict[str, NodeStatus]:
    return {url: answer.status for url, answer in _answers(outcomes).items()}


def _status_or_error(outcome: _Outcome) -> NodeStatus | CtlError:
    return outcome if isinstance(outcome, CtlError) else outcome.status


def _with_misplaced_as_errors(outcomes: Mapping[str, _Outcome], meant: tuple[str, str] | None) -> dict[str, _Outcome]:
    """Return the outcomes with an error for each node that is of another cluster, or has another node's id.

    `meant` has the name and the id of the expected cluster, or is None if that cluster is not known yet.
    """
    return {**outcomes, **misplaced(_statuses(outcomes), meant)}


def _is_silent(outcome: _Outcome) -> bool:
    return isinstance(outcome, CtlError) and outcome.code == "unreachable"


def _silent_errors(outcomes: Mapping[str, _Outcome]) -> dict[str, CtlError]:
    """Return the error of each silent URL."""
    return {url: outcome for url, outcome in outcomes.items() if isinstance(outcome, CtlError) and _is_silent(outcome)}


def _knows_leader(status: NodeStatus) -> bool:
    return status.leader is not None and not status.stopped


def _names_address(status: NodeStatus, url: str) -> bool:
    """Return whether a status has this URL as the address of the node itself or of a member."""
    addresses = (status.advertised, *status.membership.nodes.values())
    return host_and_port(url) in {host_and_port(address.management) for address in addresses}


def _silent_leader(outcomes: Mapping[str, _Outcome]) -> str | None:
    """Return the URL of the leader of the latest term, if it was polled and did not answer."""
    answered, members = _statuses(outcomes).values(), _members(outcomes.values())
    term = max((status.term for status in answered), default=0)
    for status in answered:
        address = members.get(status.leader or 0)
        if status.term != term or address is None:
            continue
        url = address.management.rstrip("/")
        if url in outcomes and _is_silent(outcomes[url]):
            return url
    return None


def _worth_full_timeout(outcomes: Mapping[str, _Outcome], full_timeout_for: Container[int]) -> list[str]:
    """Return the silent URLs of the leader and of the nodes in `full_timeout_for`."""
    leader_url, missing = _silent_leader(outcomes), _missing_ids_by_home(outcomes)
    return [
        url for url in _silent_errors(outcomes) if url == leader_url or missing.get(url, _UNKNOWN_NODE) in full_timeout_for
    ]


def _members(outcomes: Iterable[_Outcome]) -> Mapping[int, Address]:
    """Return the members that an `Observation` of these outcomes has."""
    view = best_informed([outcome.status for outcome in outcomes if isinstance(outcome, _Answer)])
    return {} if view is None else view.membership.nodes


def _missing_ids_by_home(outcomes: Mapping[str, _Outcome]) -> dict[str, int]:
    """Return the members that have answered nowhere."""
    answering_ids = _answering_ids(outcomes.values())
    return {home: node for home, node in _ids_by_home(_members(outcomes.values())).items() if node not in answering_ids}


def _ids_by_home(members: Mapping[int, Address]) -> dict[str, int]:
    """Return the node id by management URL."""
    return {url: node_id for node_id, address in members.items() if (url := address.management.rstrip("/"))}


def _answering_ids(outcomes: Iterable[_Outcome]) -> set[int]:
    return {outcome.status.node_id for outcome in outcomes if isinstance(outcome, _Answer)}


def _homes_of_unheard_members(id_by_home: Mapping[str, int], answers: Iterable[_Answer]) -> list[str]:
    """Return the homes of the members that have answered nowhere. A home without a known id is left out."""
    answering_ids = _answering_ids(answers)
    return [home for home, node in id_by_home.items() if node != _UNKNOWN_NODE and node not in answering_ids]


def _are_of_different_nodes(one: _Outcome, other: _Outcome) -> bool:
    """Return whether both outcomes are answers, and have different node ids."""
    return len(_answering_ids([one, other])) == 2


def _reports(outcomes: Mapping[str, _Outcome], balancer_by_home: Mapping[str, str]) -> list[NodeReport]:
    """Return one row per node, members first.

    A row has no id if its endpoint is not a member's address and does not answer, or if the endpoint answers
    with the id of another node.
    """
    # Several URLs may lead to one node. Its first row with a status stays.
    by_id: dict[int, NodeReport] = {}
    without_id: list[NodeReport] = []
    members, missing = _members(outcomes.values()), _missing_ids_by_home(outcomes)
    for url, outcome in outcomes.items():
        reached_at = url if isinstance(outcome, CtlError) else balancer_by_home.get(url, url)
        row = _row(reached_at, outcome, members, missing.get(url))
        if row.node_id is None:
            without_id.append(row)
        elif row.node_id not in by_id or by_id[row.node_id].status is None:
            by_id[row.node_id] = row
    return [by_id[node_id] for node_id in sorted(by_id)] + without_id


def _row(url: str, outcome: _Outcome, members: Mapping[int, Address], missing_id: int | None) -> NodeReport:
    node_id = missing_id if isinstance(outcome, CtlError) else outcome.status.node_id
    raft = members[node_id].raft if node_id is not None and node_id in members else ""
    if isinstance(outcome, CtlError):
        error = NodeError(_code(outcome), outcome.message, outcome.hint, str(outcome.measured.get("cause", "")))
        return NodeReport(node_id=node_id, management=url, raft=raft, error=error)
    return NodeReport(node_id=node_id, management=url, raft=raft, status=outcome.status, raw=outcome.raw)


def _code(error: CtlError) -> str:
    if isinstance(error, SupersededError):
        return SUPERSEDED
    return NO_TIME if isinstance(error, NoTimeLeftError) else error.code
