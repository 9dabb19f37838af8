"""Every setting of node.toml outside [raft], with default and meaning.

`node_config` refuses other keys, and docs/configuration.md is generated from this table.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple


class Setting(NamedTuple):
    """One setting. `default` is TOML or a rule in words, and is empty if the setting is required."""

    meaning: str
    default: str = ""


SETTINGS: Final[Mapping[str, Setting]] = {
    "cluster": Setting("The name of the cluster, 1 to 64 characters. Nodes of another cluster are refused."),
    "node_id": Setting("A positive integer, unique in the cluster."),
    "data_dir": Setting("A directory that only this node uses, with mode 0700."),
    "listen.management": Setting("host:port of the HTTP endpoint."),
    "listen.raft": Setting("host:port for the other nodes."),
    "listen.dual_stack": Setting(
        "Whether a port on `[::]` also accepts IPv4.", "only if the port requires TLS and credentials"
    ),
    "advertise.management": Setting("URL at which clients and nodes reach the endpoint.", "the same as listen.management"),
    "advertise.raft": Setting("host:port at which the other nodes reach this one.", "the same as listen.raft"),
    "bootstrap.members.ID.management": Setting(
        "URL of this initial member. It is read only while data_dir is empty. The members then form the cluster without `raftctl init`."
    ),
    "bootstrap.members.ID.raft": Setting("host:port of this initial member. It must be the same on all initial members."),
    "storage.snapshots_to_keep": Setting(
        "How many snapshots stay on the disk. Only the newest is ever used. Above 1, each snapshot is a full copy of the "
        "data instead of a checkpoint.",
        "1",
    ),
    "storage.scrub_interval_s": Setting(
        "The whole state is read and compared with the other nodes at least this often. A small state is compared more often. 0 means never.",
        "86400",
    ),
    "state_machine.kind": Setting(
        'Where the key-value store keeps its data: `"disk"` or `"memory"`. Each node may choose differently.', '"disk"'
    ),
    "state_machine.class": Setting(
        'Serve `"Shared"` or your own `"MODULE:CLASS"` [instead of the key-value store](recipes.md#serve-a-class). '
        "`state_machine.kind` and `[kv]` then have no effect. A node with data refuses another class.",
        "the key-value store",
    ),
    "kv.forward_writes": Setting(
        "[Pass writes of keys on to the leader](balancers.md#forward-writes). With `false`, a follower replies 421.", "true"
    ),
    "kv.reserve_bytes": Setting(
        "The [disk space that puts must leave free](limits.md#the-disk-reserve), at least 32 MiB. 0 switches the reserve off.",
        "50331648",
    ),
    "security.tokens": Setting(
        "File with one token a line: `role name sha256:HEX`. It must be writable only by its owner. It is read again when it changes.",
        "no tokens: no roles",
    ),
    "security.allowed_hosts": Setting(
        "Further values of the Host header to accept, besides localhost, the hosts of listen.management and advertise.management, "
        "and the names in the node's certificate.",
        "[]",
    ),
    "security.trusted_proxies": Setting(
        "IP addresses or networks of proxies whose X-Forwarded-For names the client, for the audit log and the limit on wrong tokens.",
        "[]",
    ),
    "security.insecure_allow_plaintext": Setting(
        "Allow listening without encryption on addresses that other machines can reach. The node raises an alarm.", "false"
    ),
    "security.insecure_allow_anyone": Setting(
        "Without tokens, give every client all permissions, even from other machines. The node raises an alarm.",
        "false",
    ),
    "tls.cert": Setting("File with the certificate of this node, followed by any intermediate certificates, in PEM form."),
    "tls.key": Setting("File with the node's private key, which only its owner may read."),
    "tls.ca": Setting("File with the CAs whose certificates are accepted."),
    "tls.mode": Setting(
        '`"require"` accepts only TLS. `"allow"` also accepts plaintext, for switching a running cluster to or from TLS.',
        '"require"',
    ),
    "tls.domain": Setting(
        "The certificate of node ID must have the DNS name `node-ID.DOMAIN`.", "the cluster's name, if it can be a DNS name"
    ),
    "tls.refuse": Setting("Certificates that are no longer accepted: `sha256:HEX`, as `raftctl cert show` prints it.", "[]"),
    "tls.accept_expired": Setting(
        "Accept certificates regardless of their dates. Set it on every node to repair a cluster whose certificates have expired.",
        "false",
    ),
}
"""Settings by full name. ID means any node id."""


def keys_of(table: str) -> list[str]:
    """Return the keys that `table` may have. "" is the top level of the file."""
    prefix = f"{table}." if table else ""
    below = [name.removeprefix(prefix) for name in SETTINGS if name.startswith(prefix)]
    return list(dict.fromkeys(name.partition(".")[0] for name in below))


def table_with(key: str) -> str:
    """Return the only table that has a setting `key`, or "" if there is none or several."""
    tables = [table for table, _, name in (full.rpartition(".") for full in SETTINGS) if name == key]
    return tables[0] if len(tables) == 1 else ""
