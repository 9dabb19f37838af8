"""Installs a node as a systemd service on the machine that runs this code.

`raft-engine install` calls it directly. `raftctl cluster apply` sends its source over ssh, so that the same code
also examines an empty machine, and brings credentials to a machine with the previous release. These modules
therefore import only the standard library, each other, and the node's parser tomli, which is sent with them.

The *sender* of a request is the operator whose copy of the certificate directory is being applied. A machine's *present*
settings are those in its node.toml, and its *intended* settings are those that were sent, merged with the edits that were
made on the machine.
"""

from typing import Final

_SHARED: Final = (
    "system.durable",
    "system.paths",
    "system.atomic_file",
    "settings.service_layout",
    "net.hosts",
    "settings.token_lines",
    "texts.text",
    "settings.node_toml",
    "settings.class_setting",
)
_OWN: Final = (
    "differences",
    "machine",
    "software",
    "formats",
    "settings",
    "record",
    "origins",
    "service",
    "clients",
    "credentials",
    "data",
    "served_class",
    "due_settings",
    "timers",
    "rollback",
    "removal",
    "install",
)
MODULES: Final = (*(f"raft_engine.common.{name}" for name in _SHARED), *(f"{__name__}.{name}" for name in _OWN))
"""The modules to send."""
