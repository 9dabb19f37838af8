"""Writes the tables of metrics in docs/metrics.md, as a node of the test suite shows them."""

from __future__ import annotations

import re
import ssl
from pathlib import Path
from typing import Final

from raft_engine.common.certificates import Certificate
from raft_engine.common.tls import Credentials
from raft_engine.management.context import Context
from raft_engine.management.routes.prometheus import exposition
from raft_engine.store_access.store_reads import Counts
from raft_engine.transport.credentials import LoadedTls, NodeTls
from raft_engine.transport.tls_settings import TlsSettings
from raft_engine.types.ids import NodeId, PeerId
from raft_engine.types.messages import AppendRequest
from raft_engine.types.metrics import Alarm, ReplicationMetrics, ReplicationState
from scripts.generated_blocks import filled, table
from tests.management.fakes import FAKE_RESERVE, PEERS, FakeNode, log_id

PAGE: Final = Path("docs/metrics.md")


def example() -> str:
    """Return the metrics of a leader with everything that can be measured."""
    node = FakeNode()
    node.reserve = FAKE_RESERVE
    peer = PeerId(NodeId(2), PEERS[NodeId(2)])
    target = ReplicationMetrics(peer, log_id(9), 3, ReplicationState.REPLICATE, 1500.0, None, round_trip_ms=1.0)
    node.raft.change(replication={NodeId(2): target}, last_quorum_acked_ms_ago=5.0, waiting_ms={2: 0.0})
    node.raft.counters.messages[AppendRequest] += 1
    node.raft.counters.reports["leader_elected"] += 1
    node.tls = _tls()
    node.alarms = (Alarm("low_space", ""),)
    context = Context(node)
    context.requests["GET", "/livez", 200] += 1
    context.loads["billing"].reads += 1
    return exposition(context, Counts(1, 1, backed_up_at=1.0))


def _tls() -> NodeTls:
    """Return certificates as a node with [tls] knows them."""
    one = Certificate("CN=node-1.demo", "CN=demo", ("node-1.demo",), (), 0.0, 1.0, (), is_authority=False, fingerprint="")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    settings = TlsSettings(cert=Path("crt"), key=Path("key"), ca=Path("ca"), domain="demo")
    tls = NodeTls(LoadedTls(settings, Credentials(chain=(one,), authorities=(one,)), context, context, context))
    tls.peers[NodeId(2)] = one
    tls.refused["raft", "expired"] += 1
    return tls


def page() -> str:
    """Return the whole page."""
    text = example()
    rows: dict[str, list[tuple[str, str]]] = {}
    for name, meaning, kind in re.findall(r"^# HELP (\S+) (.*)\n# TYPE \S+ (\S+)$", text, re.MULTILINE):
        labels = re.search(rf"^{name}{{(.*)}} ", text, re.MULTILINE)
        named = re.findall(r'(\w+)="', labels[1]) if labels else []
        braces = f" {{{', '.join(named)}}}" if named else ""
        rows.setdefault(kind, []).append((f"`{name}`{braces}", meaning))
    blocks = [f"## {kind.capitalize()}s\n\n{table(('metric', 'meaning'), each)}" for kind, each in rows.items()]
    return filled(PAGE, {"metrics": "\n\n".join(blocks)})
