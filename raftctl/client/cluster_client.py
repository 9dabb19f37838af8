"""The client of raft_engine: the requests and paths of its HTTP API.

A node that answers 421 names the leader. The client follows that redirect once, and only to an address from
the configured endpoints or their membership, so that no request and no token goes to a foreign host.

A request takes one of three routes:

- `_call` sends it to one given node, and `_get_each` to several.
- `_call_leader` sends it to the leader of the last poll.
- `_send_with_one_retry` is for keys, and needs no poll first. It tries the endpoints until one can serve the request.
  To choose among them it sends *probes*, which are quick requests for `/livez`.

`Discovery` knows the URLs, which of them are silent, and which lead to strangers.
Source: docs/http-api.md.
"""

from __future__ import annotations

import calendar
import time
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, TypeVar
from urllib.parse import urlencode

import msgspec

from raftctl.advice import Command
from raftctl.client.addressing import send_to_node, stream_from_node
from raftctl.client.cluster_identity import ClusterIdentity
from raftctl.client.discovery import Discovery
from raftctl.client.endpoint_selection import EndpointSelector
from raftctl.client.http import Http, NoTimeLeftError, no_node_answers
from raftctl.client.http_types import Reply
from raftctl.client.key_protocol import condition, duration, escaped, list_path, value_in
from raftctl.client.parallel import ask_each
from raftctl.client.progress import ProgressSampler
from raftctl.client.replies import (
    GAVE_UP,
    cannot_serve,
    code_of,
    decoded,
    key_page,
    not_an_endpoint,
    problem_of,
    require_endpoint,
    require_explanation,
    require_success,
)
from raftctl.client.server_sent_events import SILENT_S, RawEvent, parsed
from raftctl.cluster import models
from raftctl.cluster.models import Address, EngineRun, Expect, LogId, NodeStatus
from raftctl.cluster.observation import Observation
from raftctl.config.endpoint_url import host_and_port
from raftctl.errors import CtlError, ignoring, or_error

T = TypeVar("T")

_STATUS: Final = "/v1/status"
_JSON: Final = {"content-type": "application/json"}
_JSON_KEYS_MAX: Final = 1000
_PART_WITHIN_S: Final = 60.0
"""The time limit for one part of a backup. A part may be large, and the connection to the node may be slow."""
_READ_THAT_NEEDS: Final = {
    "write": "/v1/settings/may-write",
    "operate": "/v1/history?limit=1",
    "admin": "/v1/settings/compare",
}
"""For each role, a request that changes nothing and is refused to every lower role."""
_DISCARD_WAIT_S: Final = 10.0
"""How long to wait until an early copy is deleted. The node goes on deleting it afterwards."""
_DISK_WAIT_S: Final = 5.0
"""The additional time for a wipe, which waits until several directories are synced to disk."""


class HttpClusterClient:
    """A `ClusterClient`, with the requests that only raft_engine has. It is not thread-safe."""

    def __init__(self, http: Http, endpoints: Sequence[str], identity: ClusterIdentity | None = None) -> None:
        self._http = http
        self._nodes = Discovery(http, endpoints, identity or ClusterIdentity())
        self._progress = ProgressSampler(http.deadline)
        self._asks_leader_for_ttls = True
        self._asks_for_packed = True
        """Whether to ask for lists in the packed format. It becomes False when a node (0.2.0) refuses that format."""
        self.before_next_write: Callable[[], None] | None = None
        """Is called once, when a node has been found for a write of keys. It may read keys."""

    def close(self) -> None:
        self._http.close()

    @property
    def cluster(self) -> str:
        name, _id = self._nodes.identity.meant or ("", "")
        return name

    @property
    def cluster_id(self) -> str:
        """The id of the cluster that requests are for. It changes when the client follows the nodes into a new cluster."""
        return self._nodes.identity.id

    def observe(self, *, full_timeout_for: Container[int] = ()) -> Observation:
        return self._progress.observe(lambda: self._nodes.observe(full_timeout_for=full_timeout_for))

    def stay_with_cluster(self) -> None:
        """Do not follow the nodes into a new cluster, as after a recovery, because a plan relies on this one's revisions."""
        self._nodes.identity.is_final = True

    # -- reads -------------------------------------------------------------------------------------

    def status(self, node: int) -> NodeStatus:
        return self._call(node, "GET", _STATUS, NodeStatus)

    def digests(self, nodes: Sequence[int], at: int | None, *, wait_s: float) -> Mapping[int, models.DigestReply | CtlError]:
        where = "" if at is None else f"at={at}&"
        return self._get_each(nodes, f"/v1/digest?{where}wait={duration(wait_s)}", models.DigestReply, wait_s=wait_s)

    def resume_digest(self, node: int, index: int, *, wait_s: float) -> models.DigestReply | CtlError:
        """Go on waiting for the digest of a node's current state, whose request has timed out and named this index."""
        path = f"/v1/digest?resume={index}&wait={duration(wait_s)}"
        return self._get_each([node], path, models.DigestReply, wait_s=wait_s)[node]

    def settings(self, nodes: Sequence[int], tokens_tag: str = "") -> Mapping[int, models.NodeSettings | CtlError]:
        if tokens_tag:
            return self._get_each(nodes, "/v1/settings/compare", models.NodeSettings, {"if-match": f'"{tokens_tag}"'})
        return self._get_each(nodes, "/v1/settings", models.NodeSettings)

    def unreached_peers(self, nodes: Sequence[int]) -> Mapping[int, set[int]]:
        replies = self._get_each(nodes, "/v1/cluster", models.Peers, wait_s=2.0)  # a node waits that long for a peer
        return {node: one.unreached for node, one in replies.items() if isinstance(one, models.Peers)}

    def lacks_role(self, nodes: Sequence[int], role: str) -> Mapping[int, CtlError]:
        """Return the refusal of each node that denies the caller this role. The method sends only reads."""
        replies = self._get_each(nodes, _READ_THAT_NEEDS[role], bytes)
        return {node: one for node, one in replies.items() if isinstance(one, CtlError) and one.code == "forbidden"}

    def audit_lines(self, nodes: Sequence[int]) -> Mapping[int, models.AuditLines | CtlError]:
        """Return the end of the audit log of each node, or its error."""
        return self._get_each(nodes, "/v1/history?limit=10000", models.AuditLines)

    def space(self, nodes: Sequence[int]) -> Mapping[int, models.Space | CtlError]:
        """Return what takes the space on the disk of each node, or its error."""
        return self._get_each(nodes, "/v1/node/space", models.Space)

    def retired(self, nodes: Sequence[int]) -> Mapping[int, models.RetiredList | CtlError]:
        """Return the directories with retired data of each node, or its error."""
        return self._get_each(nodes, "/v1/node/retired", models.RetiredList)

    def check_log(self, node: int, *, wait_s: float) -> list[str] | None:
        """Make a node read its whole log, and return the problems. Return None for a node before 0.5, which cannot."""
        with ignoring("not_found"):
            return self._call(node, "GET", "/v1/check-log", models.LogCheck, wait_s=wait_s).problems
        return None

    def metrics(self, nodes: Sequence[int]) -> Mapping[int, bytes | CtlError]:
        """Return each node's metrics in the Prometheus text format, or the node's error."""
        return self._get_each(nodes, "/metrics", bytes)

    def poll_metrics(self, nodes: Sequence[int]) -> Mapping[int, bytes]:
        """Return the metrics of the nodes that send them within the time limit of a poll."""
        replies = self._get_each(nodes, "/metrics", bytes, within_s=self._http.poll_timeout_s)
        return {node: one for node, one in replies.items() if isinstance(one, bytes)}

    def _get_each(
        self,
        nodes: Sequence[int],
        path: str,
        kind: type[T],
        headers: Mapping[str, str] | None = None,
        wait_s: float = 0.0,
        within_s: float | None = None,
    ) -> Mapping[int, T | CtlError]:
        """Ask several nodes at once; return the reply or the error of each."""
        urls = {node: self._nodes.url_of(node) for node in nodes}

        def ask(node: int) -> Reply:
            return send_to_node(
                self._http, node, "GET", urls[node] + path, headers=headers, wait_s=wait_s, within_s=within_s
            )

        # The replies are decoded outside `ask`, because the first use of a type by msgspec is not thread-safe.
        results: dict[int, T | CtlError] = {}
        for node, reply in ask_each(ask, nodes).items():
            if isinstance(reply, CtlError):
                results[node] = reply
            else:
                results[node] = or_error(decoded, reply, kind, urls[node])
        return results

    def statuses_at(self, urls: Sequence[str], *, is_poll: bool = False) -> Mapping[str, NodeStatus | CtlError]:
        """Return the status at each URL, of whichever cluster, or why there is none. A poll has a shorter timeout."""
        return self._nodes.statuses_at(urls, is_poll=is_poll)

    def clocks(self, nodes: Sequence[int]) -> Mapping[int, tuple[float, float]]:
        """Return the range of seconds by which each node's clock is ahead.

        The `date` header has whole seconds only, so the width of the range is one second plus the round trip.
        """
        urls = {node: self._nodes.url_of(node) for node in nodes}

        def ask(node: int) -> tuple[float, float] | None:
            sent_at = time.time()
            reply = send_to_node(self._http, node, "GET", urls[node] + "/livez", within_s=self._http.poll_timeout_s)
            node_time = _unix_time(reply.headers.get("date", ""))
            if node_time is None:
                return None
            ahead_at_least = node_time - time.time()
            ahead_at_most = node_time + 1.0 - sent_at
            return ahead_at_least, ahead_at_most

        return {node: clock for node, clock in ask_each(ask, nodes).items() if isinstance(clock, tuple)}

    def listen(self, node: int, last_id: str | None) -> Iterator[RawEvent]:
        headers = {"accept": "text/event-stream"} | ({} if last_id is None else {"last-event-id": last_id})
        return parsed(stream_from_node(self._http, node, self._nodes.url_of(node) + "/v1/events", headers, SILENT_S))

    # -- triggers ----------------------------------------------------------------------------------

    def elect(self, node: int, *, pre_vote: bool, expect: Expect | None, wait_s: float) -> models.ActionReply:
        return self._act(node, "/v1/trigger/elect", {"pre_vote": pre_vote}, expect, wait_s)

    def heartbeat(self, *, wait_s: float) -> models.ActionReply:
        return self._act_on_leader("/v1/trigger/heartbeat", {}, None, wait_s)

    def snapshot(self, node: int, *, wait_s: float) -> models.ActionReply:
        return self._act(node, "/v1/trigger/snapshot", {}, None, wait_s)

    def purge_log(self, node: int, upto: int, *, strict: bool, expect: Expect | None, wait_s: float) -> models.ActionReply:
        return self._act(node, "/v1/trigger/purge-log", {"upto": upto, "strict": strict}, expect, wait_s)

    def transfer_leader(self, to: int, *, expect: Expect | None, wait_s: float) -> models.ActionReply:
        return self._act_on_leader("/v1/trigger/transfer-leader", {"to": to}, expect, wait_s)

    def allow_next_revert(self, to: int, *, allow: bool, ttl_s: float, expect: Expect | None) -> models.ActionReply:
        body = {"to": to, "allow": allow, "ttl_ms": round(ttl_s * 1000)}
        return self._act_on_leader("/v1/trigger/allow-next-revert", body, expect, 0.0)

    # -- members -----------------------------------------------------------------------------------

    def add_learner(self, node: int, address: Address, *, expect: Expect | None, wait_s: float) -> models.ActionReply:
        """Add a learner. Return when the learner has caught up, or after `wait_s`."""
        body = {"id": node, "raft": address.raft, "management": address.management}
        return self._act_on_leader("/v1/membership/learners", body, expect, wait_s)

    def set_address(self, node: int, address: Address, *, expect: Expect | None, wait_s: float) -> models.ActionReply:
        body = {"id": node, "raft": address.raft, "management": address.management}
        return self._act_on_leader("/v1/membership/addresses", body, expect, wait_s)

    def set_voters(self, voters: Sequence[int], *, retain: bool, expect: Expect | None, wait_s: float) -> models.ActionReply:
        body = {"voters": list(voters), "retain": retain}
        return self._act_on_leader("/v1/membership/voters", body, expect, wait_s)

    def remove_member(self, node: int, *, expect: Expect | None, wait_s: float) -> models.ActionReply:
        path = f"/v1/membership/{node}?wait={duration(wait_s)}"
        return self._call_leader("DELETE", path, models.ActionReply, _expectation(expect), wait_s=wait_s)

    # -- changes -----------------------------------------------------------------------------------

    def init(self, members: Mapping[int, Address], *, wait_s: float) -> models.ActionReply:
        """Form the cluster, through the first endpoint that is a member."""
        body = {"members": dict(members)}
        path = f"/v1/init?wait={duration(wait_s)}"
        member_addresses = {host_and_port(address.management) for address in members.values()}
        member_endpoints = (url for url in self._nodes.endpoints if host_and_port(url) in member_addresses)
        url = next(member_endpoints, self._nodes.endpoints[0])
        return decoded(self._send(None, url, "POST", path, body, wait_s), models.ActionReply, url)

    def abort_init(self, node: int) -> models.ActionReply:
        """Undo an unfinished `init` on `node`, and on the members that were prepared for the same `init`."""
        return self._call(node, "POST", "/v1/init", models.ActionReply, {"abort": True})

    def set_runtime_config(self, node: int, flags: Mapping[str, bool], *, wait_s: float) -> models.ActionReply:
        path = f"/v1/runtime-config?wait={duration(wait_s)}"
        return self._call(node, "PATCH", path, models.ActionReply, dict(flags), wait_s=wait_s)

    def barrier(self, exclude: Sequence[int], *, digest: bool, expect: Expect | None, wait_s: float) -> models.BarrierReply:
        body: dict[str, object] = {"exclude": list(exclude)}
        if digest:
            body["digest"] = True
        path = f"/v1/barrier?wait={duration(wait_s)}"
        return self._call_leader("POST", path, models.BarrierReply, body | _expectation(expect), wait_s=wait_s)

    def append_entry(self, *, wait_s: float) -> None:
        self.barrier([], digest=False, expect=None, wait_s=wait_s)

    def mark_for_digests(self, *, wait_s: float) -> int:
        return self.barrier([], digest=True, expect=None, wait_s=wait_s).log_id.index

    def prepare_digest(self, node: int, side: str, *, early_copy: bool = False) -> None:
        """Tell the `source` or the `target` of a rebuild that the next marker entry begins that rebuild."""
        body = {"side": side, "early_copy": True} if early_copy else {"side": side}  # nodes before 0.7 refuse the field
        self._call(node, "POST", "/v1/digest/prepare", bytes, body)

    def prepare_quick_digest(self, node: int, side: str, *, keep_state: bool = False, early_copy: bool = False) -> bool:
        """Do the same for a quick comparison, and return whether the node takes part. A node before 0.8 refuses."""
        body: dict[str, object] = {"side": side, "quick": True, "keep_state": keep_state}
        if early_copy:
            body["early_copy"] = True
        return self._call(node, "POST", "/v1/digest/prepare", models.PrepareDigestReply, body).prepared

    def offer_digest(self, node: int, of_source: models.DigestReply) -> None:
        """Let a witness adopt the source's digest, if its own quick hash is equal."""
        body = {"index": of_source.index, "digest": of_source.digest, "quick_hash": of_source.quick_hash}
        self._call(node, "POST", "/v1/digest/offer", bytes, body)

    def early_copy(self, node: int, index: int) -> None:
        """Have a node copy the state that the leader has kept at a marker entry, or keep that copy for longer."""
        self._call(node, "POST", "/v1/node/early-copy", bytes, {"index": index})

    def early_copy_source(self, leader: int, index: int) -> models.CopySource:
        """Have the leader keep the file of an early copy for longer."""
        return self._call(leader, "POST", "/v1/node/early-copy-source", models.CopySource, {"index": index})

    def drop_cache(self, node: int, *, wait_s: float) -> None:
        """Let a node's next digest read its disk. A node before 0.8 cannot do that."""
        with ignoring("not_found"):
            self._call(node, "POST", "/v1/node/drop-cache", bytes, {}, wait_s=wait_s)

    def discard_early_copy(self, node: int) -> None:
        self._call(node, "POST", "/v1/node/discard-early-copy", bytes, {}, wait_s=_DISCARD_WAIT_S)

    def stop_raft(self, node: int) -> models.ActionReply:
        return self._act(node, "/v1/node/stop-raft", {}, None, 0.0)

    def start_raft(self, node: int) -> models.ActionReply:
        return self._act(node, "/v1/node/start-raft", {}, None, 0.0)

    def wipe(
        self, node: int, *, cluster: str, recover_until: LogId, reason: str, expect_run: EngineRun | None
    ) -> models.WipeReply:
        """Wipe a stopped node.

        With `expect_run`, the node refuses the wipe if its engine has run again since that run. No barrier
        covers the entries that the node acknowledged in a later run.
        """
        body = {"confirm_node": node, "confirm_cluster": cluster, "recover_until": recover_until, "reason": reason}
        if expect_run is not None:
            body["expect_life"] = expect_run  # the HTTP API calls a run of the engine a life
        return self._call(node, "POST", "/v1/node/wipe", models.WipeReply, body, wait_s=_DISK_WAIT_S)

    def restore(self, node: int, *, cluster: str, retired: str) -> models.RestoreReply:
        """Undo a wipe, as long as the node has not received new entries."""
        body = {"confirm_node": node, "confirm_cluster": cluster, "retired": retired}
        return self._call(node, "POST", "/v1/node/restore", models.RestoreReply, body, wait_s=_DISK_WAIT_S)

    def retire(self, node: int, *, cluster: str, incarnation: str) -> models.ActionReply:
        """Make a node set its whole data directory aside and start empty, if the node still has this incarnation."""
        body = {"confirm_node": node, "confirm_cluster": cluster, "incarnation": incarnation}
        return self._call(node, "POST", "/v1/node/retire", models.ActionReply, body, wait_s=_DISK_WAIT_S)

    def remove_retired(self, node: int, *, cluster: str, retired: str, discard: bool = False) -> models.ActionReply:
        body = {"confirm_node": node, "confirm_cluster": cluster, "retired": retired}
        if discard:  # nodes before 0.5.0 refuse the field
            body["discard"] = True
        return self._call(node, "POST", "/v1/node/remove-retired", models.ActionReply, body, wait_s=_PART_WITHIN_S)

    # -- backups -----------------------------------------------------------------------------------

    def begin_backup(self, node: int, *, stale: bool, wait_s: float, skip_damaged: bool = False) -> models.BackupReply:
        """Make a node start a backup.

        Args:
            stale: The node does not ask a quorum.
            skip_damaged: The backup holds only the node's intact keys.
        """
        query = f"?wait={duration(wait_s)}"
        body = {"stale": stale} | ({"skip_damaged": True} if skip_damaged else {})
        with ignoring("not_found"):  # version 0.2 has only `/v1/backup`
            return self._call(node, "POST", f"/v1/backup-stream{query}", models.BackupReply, body, wait_s=wait_s)
        return self._call(node, "POST", f"/v1/backup{query}", models.BackupReply, body, wait_s=wait_s)

    def backup_part(self, node: int, backup_id: str, begin: int, count: int, *, wait_s: float) -> models.BackupPart:
        """Return at most `count` bytes from `begin`.

        Raises:
            CtlError: `timed_out` if the node is still making the backup.
        """
        url = self._nodes.url_of(node)
        path = f"/v1/backup/{escaped(backup_id.encode())}?wait={duration(wait_s)}"
        headers = {"range": f"bytes={begin}-{begin + count - 1}"}
        reply = send_to_node(self._http, node, "GET", url + path, headers=headers, wait_s=wait_s, within_s=_PART_WITHIN_S)
        require_success(reply, url)
        # The header reads `bytes FIRST-LAST/SIZE`, where SIZE is that of the whole backup.
        size = reply.headers.get("content-range", "").rpartition("/")[2]
        if size == "*":  # the node is still making the backup, so it has an estimate and no checksum
            size = reply.headers.get("x-raft-estimated-size", "0")
            sha256 = None
        else:
            sha256 = reply.headers.get("etag", "").strip('"')
        if reply.status != 206 or not size.isdecimal() or not reply.body:
            raise not_an_endpoint(url, "it does not send parts of a backup")
        return models.BackupPart(reply.body, int(size), sha256)

    def drop_backup(self, node: int, backup_id: str) -> models.ActionReply:
        """Let the node free the disk space of a backup."""
        path = f"/v1/backup/{escaped(backup_id.encode())}"
        return self._call(node, "DELETE", path, models.ActionReply, {})

    def begin_with_backup(
        self, node: int, *, checksum: bytes, size_bytes: int, offset: int, data: bytes, wait_s: float
    ) -> models.NewClusterReply:
        """Send a part of a backup to an empty node. After the last part, the node starts a new cluster.

        `checksum` is the checksum at the end of the backup file.
        """
        body = {"checksum": checksum, "size_bytes": size_bytes, "offset": offset, "data": data}
        return self._call(node, "PUT", "/v1/new-cluster", models.NewClusterReply, body, wait_s=wait_s)

    # -- data --------------------------------------------------------------------------------------

    def kv_put(
        self, key: bytes, value: bytes, *, revision: int | None, create: bool, request_id: str, ttl_s: float | None = None
    ) -> models.WriteReply:
        headers = {"content-type": "application/octet-stream", "idempotency-key": request_id}
        headers |= condition(revision, create=create)
        query = "" if ttl_s is None else f"?ttl={duration(ttl_s)}"
        reply = self._send_with_one_retry("PUT", f"/v1/kv/{escaped(key)}{query}", value, headers)
        return decoded(reply, models.WriteReply, "the leader")

    def kv_delete(self, key: bytes, *, revision: int | None, request_id: str) -> models.WriteReply:
        headers = {"idempotency-key": request_id} | condition(revision, create=False)
        return decoded(
            self._send_with_one_retry("DELETE", f"/v1/kv/{escaped(key)}", None, headers), models.WriteReply, "the leader"
        )

    def kv_write_all(self, operations: Sequence[Mapping[str, object]], *, request_id: str) -> models.WriteReply:
        """Carry out all operations atomically, in one log entry.

        Raises:
            CtlError: `precondition_failed` if a condition fails. The error's `key` names the key of that
                condition.
        """
        headers = {**_JSON, "idempotency-key": request_id}
        body = msgspec.json.encode({"ops": operations})
        return decoded(self._send_with_one_retry("POST", "/v1/kv", body, headers), models.WriteReply, "the leader")

    def kv_delete_prefix(self, prefix: bytes, *, after: bytes, upto_revision: int) -> models.Deletion:
        """Let the leader delete the next keys with a prefix, unless their revision is higher than `upto_revision`."""
        query = urlencode({"prefix": prefix, "after": after, "upto_revision": upto_revision})
        return decoded(self._send_with_one_retry("DELETE", f"/v1/kv?{query}"), models.Deletion, "the leader")

    def kv_get(self, key: bytes, *, consistency: str) -> models.Value:
        reply = self._send_with_one_retry("GET", f"/v1/kv/{escaped(key)}?consistency={consistency}")
        return value_in(reply)

    def kv_list(self, prefix: bytes, *, after: bytes | None, limit: int, consistency: str, content: str) -> models.KeyPage:
        """Return a page of keys. `content` is `rows`, `revisions` (rows without values), `keys`, `count` or `usage`.

        A node that does not know the content sends rows.
        """
        path = list_path(prefix, after, consistency)
        if self._asks_for_packed:
            reply = self._send_with_one_retry("GET", f"{path}&limit={limit}&packed={content}")
            if content == "usage" and reply.status == 400 and code_of(reply) == "malformed":  # a node before 0.8
                reply = self._send_with_one_retry("GET", f"{path}&limit={limit}&packed=rows")
            if not _is_parameter_unknown(reply):
                return key_page(reply)
            self._asks_for_packed = False
        return key_page(self._send_with_one_retry("GET", f"{path}&limit={min(limit, _JSON_KEYS_MAX)}"))

    def kv_list_with_expiry(
        self, prefix: bytes, *, after: bytes | None, limit: int, consistency: str, only: bool = False, timed: bool = False
    ) -> models.KeyPage | None:
        """Return a page of rows with its field `expiring`, or None if the node is too old for that.

        Args:
            only: Leave out the permanent keys.
            timed: Prefer the leader's page if a key expires. Each node counts a ttl from its own start at the earliest,
                and the leader's count decides.
        """
        path = f"{list_path(prefix, after, consistency)}&limit={limit}&packed=rows&expiry={'only' if only else 'true'}"
        reply = self._send_with_one_retry("GET", path)
        if _is_parameter_unknown(reply):
            return None
        page = key_page(reply)
        if page.expiring is None:  # a proxy has dropped the parameter
            return None
        is_from_follower = reply.headers.get("x-raft-leader") != reply.headers.get("x-raft-node")
        if timed and page.expiring and is_from_follower and consistency != "stale":
            return self._page_of_leader(path) or page
        return page

    def _page_of_leader(self, path: str) -> models.KeyPage | None:
        """Return the leader's page. Once the leader has proved too old or out of reach, return None without asking."""
        if not self._asks_leader_for_ttls:
            return None
        with suppress(CtlError):
            leader = self._nodes.leader()
            page = key_page(self._send(leader, self._nodes.url_of(leader), "GET", path, None, 0.0))
            if page.expiring is not None:
                return page
        self._asks_leader_for_ttls = False
        return None

    @property
    def http(self) -> Http:
        return self._http

    def polled_urls(self) -> dict[str, bool]:
        """Return the endpoints and the members, each with whether it has answered the latest poll.

        Raises:
            CtlError: The endpoints belong to different clusters.
        """
        self._nodes.learn_cluster()
        urls = self._candidates(needs_leader=False) or self._nodes.endpoints
        return {self._http.with_scheme_in_use(url): url not in self._nodes.history.unanswered for url in urls}

    # -- routing of requests for keys --------------------------------------------------------------

    def _send_with_one_retry(
        self,
        method: str,
        path: str,
        body: bytes | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> Reply:
        """Send a request to a node that can serve it, and try a second time if the first try may have missed that node.

        The second try is safe, because no node has carried out the request: each node has either refused it
        or was not reached.
        """
        self._nodes.learn_cluster()
        silent_before = set(self._nodes.history.unanswered)
        cluster_id_before = self._nodes.identity.id

        first = or_error(self._send_to_first_able_node, method, path, body, headers)
        if isinstance(first, CtlError):
            if self._poll_for_better_route(first, silent_before, cluster_id_before):
                return self._send_to_first_able_node(method, path, body, headers)
            raise first

        is_refused = first.status == 421 or cannot_serve(first)
        if is_refused and self._nodes.poll_for_balancer():
            # A balancer may have chosen the node that refused. The second try names the leader that the poll has found.
            return self._send_to_first_able_node(method, path, body, headers)
        return first

    def _poll_for_better_route(self, error: CtlError, silent_before: set[str], cluster_id_before: str) -> bool:
        """Return whether a second try may reach a node, after the first try has failed with `error`.

        There are three such cases:

        - The nodes have begun a new cluster, as after a recovery, and a poll has switched to that cluster.
        - A node may have been too slow for its first probe. Its second probe gets the full timeout.
        - The leader may be reachable only through a balancer, which a poll has found.

        Args:
            silent_before: The URLs that were silent before the first try.
            cluster_id_before: The id of the expected cluster before the first try.
        """
        if error.code not in {"other_cluster", "unreachable"}:
            return False

        nodes = self._nodes
        has_met_stranger = error.code == "other_cluster" or nodes.identity.has_refused
        if has_met_stranger:
            nodes.observe()
            return nodes.identity.id != cluster_id_before

        newly_silent = nodes.history.unanswered - silent_before
        may_be_slow = nodes.may_wait and bool(newly_silent)
        may_be_behind_balancer = nodes.poll_for_balancer()
        return may_be_slow or may_be_behind_balancer

    def _send_to_first_able_node(
        self, method: str, path: str, body: bytes | None, headers: Mapping[str, str] | None
    ) -> Reply:
        """Send a request to the first endpoint or member that can serve it, and follow one redirect to the leader.

        The next node is tried if a node is unreachable, knows no leader, does not participate, or cannot confirm
        a read in time. In each case, the node has changed nothing.

        Returns:
            The reply of the node that served the request, or else the most informative refusal.

        Raises:
            CtlError: No node has answered, or the request has failed in a way that rules out trying the next node.
        """
        urls = self._candidates(needs_leader=_needs_leader(method, path))
        selector = EndpointSelector(urls, self._nodes.history, self._probe)
        # The probe checks a node's cluster. A single endpoint gets no probe, so it is checked here before a change.
        is_unprobed_change = method != "GET" and len(urls) == 1
        refusals: list[Reply] = []
        while (url := selector.next()) is not None:
            if is_unprobed_change:
                self._require_expected_cluster(url)
            if method != "GET" and (prepare := self.before_next_write) is not None:
                self.before_next_write = None
                prepare()
            try:
                reply = self._send_and_record(method, url, path, body, headers)
            except CtlError as error:
                if error.code != "unreachable":
                    raise
                selector.silent[url] = error
                continue
            if reply.status == 421 or _names_unreached_leader(method, reply):
                leader_url = self._nodes.leader_of(reply, url)
                selector.reach(leader_url)  # raises if the leader is known to be silent, or fails its probe
                return self._send_and_record(method, leader_url, path, body, headers)
            if _is_unconfirmed_read(method, reply):
                self._nodes.history.move_to_end(url)
                refusals.append(reply)
            elif cannot_serve(reply):
                refusals.append(reply)
            else:
                return reply
        if refusals:
            return _most_informative(method, refusals)
        raise _no_answer([*self._errors_of_strangers(), *selector.silent.values()])

    def _candidates(self, *, needs_leader: bool) -> list[str]:
        """Return the URLs to try: the endpoints, then the members.

        With `needs_leader`, the last known leader comes first. If it no longer leads, it refuses like any other node.
        """
        nodes = self._nodes
        urls = [url for url in dict.fromkeys([*nodes.history.order, *nodes.urls.values()]) if url not in nodes.strangers]
        if needs_leader:
            urls.sort(key=lambda url: url != nodes.history.leader)  # False sorts first, and the others keep their order
        return urls

    def _probe(self, url: str) -> CtlError | None:
        """Return why a node cannot be used, or None if it can. A node that did not answer before gets the
        full request timeout.
        """
        within_s = self._http.full_timeout_s if url in self._nodes.history.unanswered else self._http.poll_timeout_s
        reply = self._nodes.get(url + "/livez", within_s=within_s)
        if isinstance(reply, CtlError):
            return reply
        return self._nodes.stranger(url, reply)

    def _require_expected_cluster(self, url: str) -> None:
        if (error := self._nodes.stranger(url)) is not None:
            raise error

    def _send_and_record(
        self, method: str, url: str, path: str, body: bytes | None, headers: Mapping[str, str] | None
    ) -> Reply:
        """Send a request, and record whether the URL was silent and whether it leads, for the choice of the next URL."""
        # At a balancer, the request names the leader, and is repeated until it reaches that node.
        leader = self._nodes.leader_behind(url)
        send = self._http.send if leader is None else partial(send_to_node, self._http, leader)
        try:
            reply = send(method, url + path, body=body, headers=headers)
        except CtlError:
            self._nodes.history.note(url, is_silent=True)
            raise
        if reply.status == 500:  # the node's engine has failed, and would fail the next request too
            self._nodes.history.move_to_end(url)
        if _needs_leader(method, path):
            has_failed = reply.status == 421 or reply.status >= 500 or cannot_serve(reply)
            self._nodes.history.leader = None if has_failed else url
        return require_endpoint(require_explanation(reply, method, url), method, url, path)

    def _errors_of_strangers(self) -> list[CtlError]:
        """Return an error for each URL that is not tried because its node belongs to another cluster."""
        return [CtlError(why.code, f"{url} {why.message}", hint=why.hint) for url, why in self._nodes.strangers.items()]

    # -- one request -------------------------------------------------------------------------------

    def _act(
        self, node: int, path: str, body: Mapping[str, object], expect: Expect | None, wait_s: float
    ) -> models.ActionReply:
        """Send a change to `node`."""
        full_body = {**body, **_expectation(expect)}
        return self._call(node, "POST", _with_wait(path, wait_s), models.ActionReply, full_body, wait_s=wait_s)

    def _act_on_leader(
        self, path: str, body: Mapping[str, object], expect: Expect | None, wait_s: float
    ) -> models.ActionReply:
        """Send a change to the leader."""
        full_body = {**body, **_expectation(expect)}
        return self._call_leader("POST", _with_wait(path, wait_s), models.ActionReply, full_body, wait_s=wait_s)

    def _call(
        self,
        node: int,
        method: str,
        path: str,
        kind: type[T],
        body: Mapping[str, object] | None = None,
        *,
        wait_s: float = 0.0,
    ) -> T:
        """Return the decoded reply of `node`."""
        url = self._nodes.url_of(node) if method == "GET" else self._nodes.url_to_change(node)
        return decoded(self._send(node, url, method, path, body, wait_s), kind, url)

    def _call_leader(
        self, method: str, path: str, kind: type[T], body: Mapping[str, object] | None = None, *, wait_s: float = 0.0
    ) -> T:
        """Return the decoded reply of the leader. One redirect is followed."""
        nodes = self._nodes
        # Both `url_of` and `leader_of` may learn of another leader, so each request looks the leader up again.
        url = nodes.url_of(nodes.leader())
        reply = self._send(nodes.leader(), url, method, path, body, wait_s)
        if reply.status == 421:
            url = nodes.leader_of(reply, url)
            reply = self._send(nodes.leader(), url, method, path, body, wait_s)
        return decoded(reply, kind, url)

    def _send(
        self, node: int | None, url: str, method: str, path: str, body: Mapping[str, object] | None, wait_s: float
    ) -> Reply:
        """Send a request to `node`. If `node` is None, any node at `url` may answer."""
        if method != "GET":
            self._nodes.identity.check_is_one()
        content = None if body is None else msgspec.json.encode(body)
        send = self._http.send if node is None else partial(send_to_node, self._http, node)
        reply = send(method, url + path, body=content, headers=None if body is None else _JSON, wait_s=wait_s)
        return require_explanation(reply, method, url)


def _needs_leader(method: str, path: str) -> bool:
    """Return whether a follower refuses this key-value request."""
    return method != "GET" or "consistency=lease" in path


def _names_unreached_leader(method: str, reply: Reply) -> bool:
    """Return whether a follower could not forward a write to the leader that it knows. raftctl may still reach it."""
    problem = problem_of(reply) if method != "GET" and reply.status == 503 else None
    return problem is not None and problem.code == "no_leader" and problem.leader is not None


def _is_unconfirmed_read(method: str, reply: Reply) -> bool:
    """Return whether a node gave up a read, because the read was not confirmed in time."""
    return method == "GET" and reply.status >= 500 and code_of(reply) == GAVE_UP


def _most_informative(method: str, refusals: Sequence[Reply]) -> Reply:
    """Return the refusal to report. One about the whole cluster says more than the error of a stopped node."""
    about_cluster = [one for one in refusals if _is_unconfirmed_read(method, one) or code_of(one) == "no_leader"]
    return about_cluster[-1] if about_cluster else refusals[0]


def _no_answer(errors: Sequence[CtlError]) -> CtlError:
    """Return the one error to report for a request that no node has answered, given the error of each URL."""
    if len(errors) == 1:
        return errors[0]
    if not any(_shows_silence(error) for error in errors):
        return errors[0]
    for error in errors:
        if isinstance(error, NoTimeLeftError):
            return error  # that node may be healthy, so "no node answers" would be wrong
    return no_node_answers([(error.message, error.hint) for error in errors], check_with=Command("status"))


def _shows_silence(error: CtlError) -> bool:
    """Return whether a node had time to answer, and did not. A node of another cluster has answered."""
    return not isinstance(error, NoTimeLeftError) and error.code != "other_cluster"


def _unix_time(date: str) -> float | None:
    """Return the time of an HTTP date (RFC 9110, 5.6.7: the preferred format)."""
    try:
        return float(calendar.timegm(time.strptime(date, "%a, %d %b %Y %H:%M:%S GMT")))
    except ValueError:
        return None


def _with_wait(path: str, wait_s: float) -> str:
    return f"{path}?wait={duration(wait_s)}" if wait_s > 0 else path


def _expectation(expect: Expect | None) -> dict[str, object]:
    return {} if expect is None else {"expect": expect}


def _is_parameter_unknown(reply: Reply) -> bool:
    return reply.status == 400 and code_of(reply) == "unknown_parameter"
