"""The client of raft_engine: the requests and paths of its HTTP API.

A node that answers 421 names the leader. The client follows that redirect once, and only to an address from
the configured endpoints or their membership, so that no request and no token goes to a foreign host.

`_call` sends a request to one given node, `_get_each` to several, and `_call_leader` to the leader of the last poll.
`Discovery` knows their URLs. The requests for keys are added by `raftctl/keys/engine_client.py`.
Source: docs/http-api.md.
"""

from __future__ import annotations

import calendar
import time
from collections.abc import Container, Iterator, Mapping, Sequence
from functools import partial
from typing import Final

import msgspec

from raft_engine.common.history_keys import HISTORY_PREFIX
from raftctl.client.addressing import send_to_node, stream_from_node
from raftctl.client.cluster_identity import ClusterIdentity
from raftctl.client.discovery import Discovery
from raftctl.client.http import Http
from raftctl.client.http_types import Reply
from raftctl.client.key_protocol import duration, escaped, list_path
from raftctl.client.parallel import ask_each
from raftctl.client.replies import (
    decoded,
    key_page,
    not_an_endpoint,
    require_explanation,
    require_success,
)
from raftctl.client.server_sent_events import SILENT_S, RawEvent, parsed
from raftctl.cluster import models
from raftctl.cluster.models import Address, EngineRun, Expect, LogId, NodeStatus
from raftctl.cluster.observation import Observation
from raftctl.config.endpoint_url import host_and_port
from raftctl.errors import CtlError, or_error

_PEER_WAIT_S: Final = 2.0
"""How long a node waits for a peer that it probes."""
_STATUS: Final = "/v1/status"
_JSON: Final = {"content-type": "application/json"}
_PART_WITHIN_S: Final = 60.0
"""The time limit for one part of a backup. A part may be large, and the connection to the node may be slow."""
_READ_THAT_NEEDS: Final = {
    "write": "/v1/settings/may-write",
    "operate": "/v1/history?limit=1",
    "admin": "/v1/settings/compare",
}
"""For each role, a request that changes nothing and is refused to every lower role."""
_RECORDS: Final = list_path(HISTORY_PREFIX, None, "stale") + "&limit=5000"
_RECORD_TIMEOUT: Final = "timeout=1s"
_DISCARD_WAIT_S: Final = 10.0
"""How long to wait until an early copy is deleted. The node goes on deleting it afterwards."""
_DISK_WAIT_S: Final = 5.0
"""The additional time for a wipe, which waits until several directories are synced to disk."""


class HttpClusterClient:
    """The requests of raft_engine, except those for keys. It is not thread-safe.

    It refuses the nodes of unsupported releases, unless it is for a command that `shows_old_nodes`.
    """

    def __init__(
        self, http: Http, endpoints: Sequence[str], identity: ClusterIdentity | None = None, *, shows_old_nodes: bool = False
    ) -> None:
        self._http = http
        self._nodes = Discovery(http, endpoints, identity or ClusterIdentity(), refuses_old_nodes=not shows_old_nodes)

    def close(self) -> None:
        self._http.close()

    @property
    def cluster(self) -> str:
        name, _id = self._nodes.identity.meant or ("", "")
        return name

    @property
    def last_poll(self) -> Observation | None:
        return self._nodes.last_poll

    def observe(self, *, full_timeout_for: Container[int] = (), brief_for: Container[int] = ()) -> Observation:
        return self._nodes.observe(full_timeout_for=full_timeout_for, brief_for=brief_for)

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

    def unreached_peers(self, nodes: Sequence[int], skip: Sequence[int] = ()) -> Mapping[int, set[int]]:
        query = f"?skip={','.join(map(str, skip))}" if skip else ""
        replies = {**self._get_each(nodes, f"/v1/cluster{query}", models.Peers, wait_s=_PEER_WAIT_S)}
        if older := [node for node, one in replies.items() if isinstance(one, CtlError) and one.code == "unknown_parameter"]:
            replies |= self._get_each(older, "/v1/cluster", models.Peers, wait_s=_PEER_WAIT_S)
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

    def check_log(self, node: int, *, wait_s: float) -> list[str]:
        """Make a node read its whole log, and return the problems."""
        return self._call(node, "GET", "/v1/check-log", models.LogCheck, wait_s=wait_s).problems

    def metrics(self, nodes: Sequence[int]) -> Mapping[int, bytes | CtlError]:
        """Return each node's metrics in the Prometheus text format, or the node's error."""
        return self._get_each(nodes, "/metrics", bytes)

    def poll_metrics(self, nodes: Sequence[int]) -> Mapping[int, bytes]:
        """Return the metrics of the nodes that send them within the time limit of a poll."""
        replies = self._get_each(nodes, "/metrics", bytes, within_s=self._http.poll_timeout_s)
        return {node: one for node, one in replies.items() if isinstance(one, bytes)}

    def _get_each[T](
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

    def snapshot(self, node: int, *, keep_log: bool = False, wait_s: float) -> models.ActionReply:
        return self._act(node, "/v1/trigger/snapshot", {"keep_log": keep_log}, None, wait_s)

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

    def finish_upgrade(self, *, expect: Expect | None, wait_s: float) -> models.ActionReply:
        return self._act_on_leader("/v1/membership/finish-upgrade", {}, expect, wait_s)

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

    def prepare_digest(self, node: int, side: str, **options: bool) -> None:
        """Tell a node that the next marker entry begins a rebuild. `options` are the other fields of that request."""
        self._call(node, "POST", "/v1/digest/prepare", bytes, {"side": side, **options})

    def early_copy(self, node: int, index: int) -> None:
        """Have a node copy the state that the leader has kept at a marker entry, or keep that copy for longer."""
        self._call(node, "POST", "/v1/node/early-copy", bytes, {"index": index})

    def early_copy_source(self, leader: int, index: int) -> models.CopySource:
        """Have the leader keep the file of an early copy for longer."""
        return self._call(leader, "POST", "/v1/node/early-copy-source", models.CopySource, {"index": index})

    def drop_cache(self, node: int, *, wait_s: float) -> None:
        """Let a node's next digest read its disk."""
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
            body["expect_engine_run"] = expect_run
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
        body = {"confirm_node": node, "confirm_cluster": cluster, "retired": retired, "discard": discard}
        return self._call(node, "POST", "/v1/node/remove-retired", models.ActionReply, body, wait_s=_PART_WITHIN_S)

    # -- the records of commands -------------------------------------------------------------------

    def records(self, nodes: Sequence[int]) -> Mapping[int, models.KeyPage | CtlError]:
        replies = self._get_each(nodes, f"{_RECORDS}&packed=rows", bytes)
        return {node: one if isinstance(one, CtlError) else or_error(key_page, one) for node, one in replies.items()}

    def record_revisions(self) -> list[tuple[bytes, bytes, int]]:
        return key_page(self._call_leader("GET", f"{_RECORDS}&packed=revisions", bytes)).rows

    def put_record(self, key: bytes, record: Mapping[str, object]) -> None:
        """Write a record. It has no Idempotency-Key, which the store and its snapshots would keep for a long time."""
        self._call_leader("PUT", f"/v1/kv/{escaped(key)}?{_RECORD_TIMEOUT}", models.WriteReply, record)

    def delete_record(self, key: bytes) -> None:
        self._call_leader("DELETE", f"/v1/kv/{escaped(key)}?{_RECORD_TIMEOUT}", models.WriteReply)

    # -- backups -----------------------------------------------------------------------------------

    def begin_backup(self, node: int, *, stale: bool, wait_s: float, skip_damaged: bool = False) -> models.BackupReply:
        """Make a node start a backup.

        Args:
            stale: The node does not ask a quorum.
            skip_damaged: The backup holds only the node's intact keys.
        """
        path = f"/v1/backup-stream?wait={duration(wait_s)}"
        body = {"stale": stale, "skip_damaged": skip_damaged}
        return self._call(node, "POST", path, models.BackupReply, body, wait_s=wait_s)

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

    def _call[T](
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
        url = self._nodes.url_of(node)
        return decoded(self._send(node, url, method, path, body, wait_s), kind, url)

    def _call_leader[T](
        self, method: str, path: str, kind: type[T], body: Mapping[str, object] | None = None, *, wait_s: float = 0.0
    ) -> T:
        """Return the decoded reply of the leader. One redirect is followed."""
        nodes = self._nodes
        # `url_of` may learn of another leader, so each request looks the leader up again.
        url = nodes.url_of(nodes.leader())
        reply = self._send(nodes.leader(), url, method, path, body, wait_s)
        if reply.status == 421:
            nodes.follow_redirect(reply)
            url = nodes.url_of(nodes.leader())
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
