"""A node.toml with [tls] and tokens, and the watch of its certificates."""

from __future__ import annotations

from raft_engine.server.certificate_watch import CertificateWatch, load_or_refuse
from raft_engine.server.node_config import load_node_config
from raft_engine.transport.credentials import NodeTls
from raft_engine.types.ids import NodeId
from tests.tokens import hash_token

FILES = '[tls]\ncert = "node-1.crt"\nkey = "node-1.key"\nca = "ca.crt"\n'
ALLOW = FILES + 'mode = "allow"\n'
TOKENS = 'tokens = "tokens"\n'
REACHABLE, LOCAL = "192.0.2.1", "127.0.0.1"


def write(tmp_path, more: str, host: str = LOCAL, *, cluster: str = "demo"):
    path = tmp_path / "node.toml"
    listen = f'[listen]\nmanagement = "{host}:9101"\nraft = "{host}:9201"\n'
    path.write_text(f'cluster = "{cluster}"\nnode_id = 1\ndata_dir = "data"\n{listen}{more}')
    (tmp_path / "tokens").write_text(f"admin ann {hash_token('x')}\noperate bot cert:Client-bot.demo\n")
    (tmp_path / "tokens").chmod(0o600)
    return path


def load(*arguments, **how):
    return load_node_config(write(*arguments, **how))


def without_delays(monkeypatch) -> None:
    monkeypatch.setattr("raft_engine.server.certificate_watch.ALARM_AFTER_S", 0.0)
    monkeypatch.setattr("raft_engine.server.certificate_watch.RETRY_S", 0.0)


def watch_of(tmp_path, text: str = FILES) -> CertificateWatch:
    config = load(tmp_path, text)
    return CertificateWatch(NodeTls(load_or_refuse(config.tls, NodeId(1))), NodeId(1), config.advertise.management)
