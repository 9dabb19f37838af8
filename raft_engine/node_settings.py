"""Every setting of node.toml outside [raft], with default and meaning.

`node_config` refuses other keys, and docs/configuration.md is generated from this table.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple


class Setting(NamedTuple):
    """One setting. Its `default` is TOML or a rule in words, and empty if it is required."""

    meaning: str
    default: str = ""


SETTINGS: Final[Mapping[str, Setting]] = {
    "cluster": Setting("Name of the cluster, 1 to 64 characters; nodes of another cluster are refused."),
    "node_id": Setting("A positive integer, unique in the cluster."),
    "data_dir": Setting("Directory of this node alone, with mode 0700."),
    "listen.management": Setting("host:port of the HTTP endpoint."),
    "listen.raft": Setting("host:port for the other nodes."),
    "advertise.management": Setting("URL at which clients and nodes reach the endpoint.", "the same as listen.management"),
    "advertise.raft": Setting("host:port at which the other nodes reach this one.", "the same as listen.raft"),
    "bootstrap.members.ID.management": Setting(
        "URL of first member ID. Read only while data_dir is blank: the members then form the cluster without `raftctl init`."
    ),
    "bootstrap.members.ID.raft": Setting("host:port of first member ID. The same on all first members."),
    "storage.snapshots_to_keep": Setting(
        "Snapshots on the disk; only the newest is ever used, the others are copies. Above 1, each is a full copy of the "
        "data instead of a point.",
        "1",
    ),
    "storage.scrub_interval_s": Setting(
        "The whole state is read and compared with the other nodes within this time, and a small one more often; 0: never.",
        "86400",
    ),
    "state_machine.kind": Setting(
        'Where the key-value store keeps its data: `"disk"` or `"memory"`. Nodes of one cluster may differ.', '"disk"'
    ),
    "security.tokens": Setting(
        "File with one token a line: `role name sha256:HEX`. Only its owner may be able to write it. Read again when it changes.",
        "no tokens: no roles",
    ),
    "security.allowed_hosts": Setting(
        "More values of the Host header to answer, besides localhost and the hosts of listen.management and advertise.management.",
        "[]",
    ),
    "security.trusted_proxies": Setting(
        "IP addresses or networks of proxies whose X-Forwarded-For names the client, for the audit log and the limit on wrong tokens.",
        "[]",
    ),
    "security.insecure_allow_plaintext": Setting(
        "Listen on addresses that other machines reach, without encryption. An alarm says so.", "false"
    ),
    "security.insecure_allow_anyone": Setting(
        "With [tls]: give all permissions to every client, on addresses that other machines reach. An alarm says so.",
        "false",
    ),
    "tls.cert": Setting("File with the certificate of this node, then its intermediate ones, in PEM form."),
    "tls.key": Setting("File with its private key, which only its owner may read."),
    "tls.ca": Setting("File with the authorities whose certificates are accepted."),
    "tls.mode": Setting(
        '`"require"`: TLS only; `"allow"`: plaintext, too, while a cluster changes from one to the other.', '"require"'
    ),
    "tls.domain": Setting(
        "The certificate of node ID must have the DNS name `node-ID.DOMAIN`.", "the cluster's name, if it can be a DNS name"
    ),
    "tls.refuse": Setting("Certificates that are no longer accepted: `sha256:HEX`, as `raftctl cert show` prints it.", "[]"),
    "tls.accept_expired": Setting("Accept certificates whatever their dates are. For repairs, on every node.", "false"),
}
"""Settings by full name. ID means any node id."""


def keys_of(table: str) -> list[str]:
    """Return the keys that `table` may have. "" is the top level of the file."""
    prefix = f"{table}." if table else ""
    below = [name.removeprefix(prefix) for name in SETTINGS if name.startswith(prefix)]
    return list(dict.fromkeys(name.partition(".")[0] for name in below))
