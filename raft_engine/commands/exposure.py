"""Says what processes that are no part of the cluster could do with a node file."""

from __future__ import annotations

from raft_engine.management.access import host_name, is_loopback
from raft_engine.node_config import NodeConfig


def exposure(config: NodeConfig) -> list[str]:
    """Return one sentence about each port."""
    is_encrypted = config.tls is not None and config.tls.mode == "require"
    peers = f"without credentials: {_who(config.listen_raft)} that reaches listen.raft ({config.listen_raft})"
    clients = (
        f"without credentials: {_who(config.listen_management)} that reaches listen.management ({config.listen_management})"
    )
    if is_encrypted:
        sentences = [f"ok: listen.raft ({config.listen_raft}) admits only nodes with a certificate"]
    else:
        sentences = [f"{peers} can read and change all data, whatever the tokens are"]
    if not config.security.tokens:
        sentences.append(f"{clients} can read and change all data, and stop or wipe this node")
    elif is_encrypted:
        sentences.append(f"ok: listen.management ({config.listen_management}) admits only the clients in the tokens file")
    else:
        sentences.append(f"{clients} needs a token; one on the way can read tokens and data")
    return sentences


def _who(address: str) -> str:
    return "a process of this machine" if is_loopback(host_name(address)) else "every machine"
