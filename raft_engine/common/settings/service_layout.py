"""The name, the user and the paths of the shipped systemd unit. `cluster apply` sends this module with the installer."""

from typing import Final

SERVICE: Final = "raft-engine"
SERVICE_UNIT: Final = f"{SERVICE}.service"
SERVICE_USER: Final = "raft"
SERVICE_CONFIG: Final = "/etc/raft/node.toml"
SERVICE_DATA: Final = "/var/lib/raft"
SERVICE_ENGINE: Final = ("sudo", "-u", SERVICE_USER, "/usr/local/bin/raft-engine")
"""Runs `raft-engine` as the service's user. On many systems, sudo does not search that directory."""
