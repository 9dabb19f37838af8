"""How a node is run on its machine, so that printed commands have its paths, its user and its service.

Code writes a command with the placeholder `node.toml`, and `Deployment.fit` makes it one that works. A node's
status and the report of `inspect` carry the deployment to raftctl.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final

import msgspec

from raft_engine.common.settings.service_layout import SERVICE_CONFIG, SERVICE_ENGINE

SAVED_KEYS: Final = "/var/tmp/saved.raftbackup"  # noqa: S108 (advice for a command that refuses an existing file)
"""A place for a backup that the user of the service can write."""
KEPT_EDIT: Final = "if the plan shows that a machine keeps its own value, edit the file on that machine too"
"""The last step of advice that changes a setting through `cluster apply`."""


class Deployment(msgspec.Struct, frozen=True):
    """The path of a node's settings, and whether the shipped systemd unit runs the node."""

    config: str = "node.toml"
    is_service: bool = False

    def fit(self, words: Sequence[str]) -> tuple[str, ...]:
        """Return a command of `raft-engine` as it must be typed on the machine. Other commands stay as they are."""
        if not words or words[0] != "raft-engine":
            return tuple(words)
        program = SERVICE_ENGINE if self.is_service else words[:1]
        return (*program, *(self.config if word == "node.toml" else word for word in words[1:]))


SHIPPED: Final = Deployment(SERVICE_CONFIG, is_service=True)
_current: Final = [Deployment()]


def here() -> Deployment:
    """Return the deployment that the program `raft-engine` works on. An application has only the placeholder."""
    return _current[-1]


def command_line(name: str, *arguments: object) -> str:
    """Return a command for this machine. `name` has the fixed words, such as `raft-engine inspect`."""
    return shlex.join(here().fit([*name.split(), *map(str, arguments)]))


@contextmanager
def working_on(deployment: Deployment) -> Iterator[None]:
    """Let `here()` return a deployment inside the block."""
    _current.append(deployment)
    try:
        yield
    finally:
        _current.remove(deployment)
