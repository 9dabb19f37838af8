"""The commands' client of raft_engine, whose requests for keys are routed and retried like those of applications.

Unlike an application, a command sends a write to the leader itself. A node that forwards holds the write while there is
no leader, which would delay every step of a repair.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from urllib.parse import urlencode

import msgspec

from raftctl.client.addressing import send_to_node
from raftctl.client.cluster_client import HttpClusterClient
from raftctl.client.cluster_identity import ClusterIdentity
from raftctl.client.discovery import Discovery
from raftctl.client.http import Http
from raftctl.client.http_types import Reply
from raftctl.client.key_protocol import condition, decode_value, duration, escaped, list_path
from raftctl.client.replies import decoded, key_page, require_endpoint, require_success
from raftctl.cluster.models import Deletion, KeyPage, Value, WriteReply
from raftctl.cluster.observation import Observation
from raftctl.errors import CtlError
from raftctl.keys.calls import Caller, Request, add_time_limits
from raftctl.keys.members import Members
from raftctl.keys.retries import Call, Retries
from raftctl.keys.store import Store
from raftctl.keys.threads import CommandDriver, run


@dataclass(repr=False, kw_only=True)
class _CommandCaller(Caller):
    """Sends with `Http`, which keeps the command's deadline, and records changes for the audit log and for Ctrl-C.

    Attributes:
        nodes: Knows the balancers, and judges the releases of the nodes.
        before_write: Gets the URL of each attempt of a write, unless an earlier attempt may have taken effect.
            It may read keys, and its error is that of the attempt. Only a call that fails takes the write's time.
    """

    http: Http
    members: Members
    poll: Callable[[], object]
    nodes: Discovery
    before_write: Callable[[str], None] | None = None

    async def _attempt[T](self, url: str, request: Request[T], call: Call, retries: Retries) -> T:
        self.nodes.admit(self.members.statuses.copy().values())  # a late probe may add to them meanwhile
        if request.is_write and not call.may_be_written and self.before_write is not None:
            begun = self.driver.now()
            self.before_write(url)
            retries.ends_at += self.driver.now() - begun
        return await super()._attempt(url, request, call, retries)

    async def _exchange[T](self, url: str, request: Request[T], call: Call, retries: Retries) -> Reply:
        headers = dict(request.headers)
        if request.is_write:
            headers["idempotency-key"] = call.request_id
        if request.method != "GET" and (follower := self.members.follower_at(url)):
            headers["x-raft-node"] = str(follower)  # a node that is named refuses at once, instead of forwarding
        # At a balancer, the request names the leader, and is repeated until it reaches that node.
        leader = self.members.leader
        send = partial(send_to_node, self.http, leader) if leader and url in self.nodes.balancers else self.http.send
        path = add_time_limits(request, retries, self.driver.now())
        reply = send(request.method, url + path, body=request.body, headers=headers, within_s=retries.attempt_s)
        if not call.needs_leader and "x-raft-node" in reply.headers:  # no probe precedes a read at the only endpoint
            self.nodes.admit_unless_polled(url)
        return reply

    async def _rediscover(self, call: Call, retries: Retries) -> bool:
        """Also repeat the first round if a URL may only have been slow, or if it may be a balancer that hides the leader.

        Raises:
            CtlError: The nodes refuse for a reason that no election or restart ends. Only applications wait for a repair.
        """
        if await super()._rediscover(call, retries):
            return True
        errors = {url: call.errors[url] for url in retries.tried}
        refusing = {url for url, error in errors.items() if error.status}.difference(self.members.member_urls.values())
        may_be_balancer = bool(refusing) and (call.needs_leader or len(self.members.urls) > 1)
        if may_be_balancer:
            self.poll()
        may_be_slow = self.http.has_longer_timeout and any(map(self.members.silent.get, errors))
        if not retries.has_rediscovered and (may_be_balancer or may_be_slow):
            retries.has_rediscovered = True
            return True
        retries.raise_if_nodes_refuse()
        return False


class EngineClient(HttpClusterClient):
    """A `ClusterClient`, with the requests that only raft_engine has. It is not thread-safe.

    A request for keys without a `call` tries each node once, and waits for no election.
    """

    def __init__(
        self, http: Http, endpoints: Sequence[str], identity: ClusterIdentity | None = None, *, shows_old_nodes: bool = False
    ) -> None:
        super().__init__(http, endpoints, identity, shows_old_nodes=shows_old_nodes)
        driver = CommandDriver(http.transport)
        self._members = Members(self._nodes.endpoints, http, self._nodes.identity, driver.now)
        self.caller = _CommandCaller(
            driver,
            self._members,
            http.access,
            attempt_s=http.request_timeout_s,
            identity=self._nodes.identity,
            saves_identity=True,
            timeout_option="--timeout",
            http=http,
            members=self._members,
            poll=self.observe,
            nodes=self._nodes,
        )

    def observe(self, *, full_timeout_for: Container[int] = (), brief_for: Container[int] = ()) -> Observation:
        observed = super().observe(full_timeout_for=full_timeout_for, brief_for=brief_for)
        self._members.note_poll(observed)
        return observed

    def open_long_running_store(self, timeout_s: float) -> Store:
        """Return a client that threads may share, whose requests can be cancelled, and whose writes are forwarded."""
        http = self._http
        self._members.is_long_running = True
        caller = Caller(
            CommandDriver(),
            self._members,
            http.access,
            attempt_s=http.request_timeout_s,
            identity=self._nodes.identity,
            saves_identity=True,
            write_headers=http.audit_headers("/v1/kv"),
            timeout_option="--timeout",
            read_only=http.read_only,
            verbose=http.verbose,
        )
        self._learn_cluster()
        return Store(caller, timeout_s)

    def _learn_cluster(self) -> None:
        nodes = self._nodes
        if nodes.identity.must_be_learned(len(nodes.endpoints)):
            statuses = nodes.learn_cluster()
            for url in nodes.endpoints:
                if not statuses:
                    self._members.note_silence(url)
                elif url not in statuses or self._members.note_answer(url, statuses[url]):
                    self._members.move_to_end(url)  # if it was not awaited, it may only be slower
        nodes.identity.check_is_one()

    def _ask[T](self, request: Request[T], call: Call | None, request_id: str = "") -> T:
        self._learn_cluster()
        call = call or Call(0.0, request_id=request_id)
        call.left_s = self._http.deadline.left_s
        call.needs_leader |= request.method != "GET" or "consistency=lease" in request.path
        return run(self.caller.ask(request, call))

    def _read(self, path: str, call: Call | None) -> Reply:
        def check_reply(reply: Reply, url: str) -> Reply:
            require_success(reply, url)
            return require_endpoint(reply, "GET", url, path)

        return self._ask(Request("GET", path, check_reply), call)

    def kv_put(
        self,
        key: bytes,
        value: bytes,
        *,
        revision: int | None,
        create: bool,
        request_id: str = "",
        ttl_s: float | None = None,
        call: Call | None = None,
    ) -> WriteReply:
        path = f"/v1/kv/{escaped(key)}" + ("" if ttl_s is None else f"?ttl={duration(ttl_s)}")
        headers = {"content-type": "application/octet-stream"} | condition(revision, create=create)
        return self._ask(Request("PUT", path, _decode_write, headers, value, is_write=True, key=key), call, request_id)

    def kv_delete(self, key: bytes, *, revision: int | None, request_id: str = "", call: Call | None = None) -> WriteReply:
        headers = condition(revision, create=False)
        request = Request("DELETE", f"/v1/kv/{escaped(key)}", _decode_write, headers, is_write=True, key=key)
        return self._ask(request, call, request_id)

    def kv_write_all(self, operations: Sequence[Mapping[str, object]], call: Call, *, key: bytes) -> WriteReply:
        """Carry out all operations atomically, in one log entry. `key` is one of their keys.

        Raises:
            CtlError: `precondition_failed` if a condition fails.
        """
        headers = {"content-type": "application/json"}
        body = msgspec.json.encode({"ops": operations})
        return self._ask(Request("POST", "/v1/kv", _decode_write, headers, body, is_write=True, key=key), call)

    def kv_delete_prefix(self, prefix: bytes, call: Call, *, after: bytes, upto_revision: int) -> Deletion:
        """Let the leader delete the next keys with a prefix, unless their revision is higher than `upto_revision`."""
        query = urlencode({"prefix": prefix, "after": after, "upto_revision": upto_revision})
        return self._ask(Request("DELETE", f"/v1/kv?{query}", lambda reply, url: decoded(reply, Deletion, url)), call)

    def kv_get(self, key: bytes, *, consistency: str, call: Call | None = None) -> Value:
        return decode_value(self._read(f"/v1/kv/{escaped(key)}?consistency={consistency}", call))

    def kv_list(
        self, prefix: bytes, call: Call, *, after: bytes | None, limit: int, consistency: str, content: str
    ) -> KeyPage:
        """Return a page of keys. `content` is `rows`, `revisions` (rows without values), `keys`, `sizes`, `count` or `usage`."""
        return key_page(self._read(f"{list_path(prefix, after, consistency)}&limit={limit}&packed={content}", call).body)

    def kv_list_with_expiry(
        self,
        prefix: bytes,
        call: Call,
        *,
        after: bytes | None,
        limit: int,
        consistency: str,
        only: bool = False,
        timed: bool = False,
    ) -> KeyPage:
        """Return a page of rows with its field `expiring`.

        Args:
            only: Leave out the permanent keys.
            timed: Prefer the leader's page if a key expires. Each node keeps its own count of a ttl, and the
                leader's count decides.

        Raises:
            CtlError: `not_supported` if the page does not say which keys expire.
        """
        path = f"{list_path(prefix, after, consistency)}&limit={limit}&packed=rows&expiry={'only' if only else 'true'}"
        reply = self._read(path, call)
        page = _page_with_expiry(reply)
        is_from_follower = reply.headers.get("x-raft-leader") != reply.headers.get("x-raft-node")
        if timed and page.expiring and is_from_follower and consistency != "stale":
            with suppress(CtlError):  # the leader may be out of reach
                return _page_with_expiry(self._read(path, Call(0.0, once=True, needs_leader=True)))
        return page


def _page_with_expiry(reply: Reply) -> KeyPage:
    page = key_page(reply.body)
    if page.expiring is None:
        hint = "let the proxy in front of the node pass on the query parameter expiry"
        raise CtlError("not_supported", "the reply does not say which keys have a ttl", hint=hint)
    return page


def _decode_write(reply: Reply, url: str) -> WriteReply:
    return decoded(reply, WriteReply, url)
