"""Counts what clients ask of a node, by the names of their credentials.

Only the node that a client talks to counts. A forwarded write reaches the leader through the Raft port, so the sum
over all nodes has it once.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec

from raft_engine.management.protocol.access import Security

NAMES_MAX = 256
NO_CREDENTIAL: Final = "(no credential)"
OTHERS: Final = "(all others)"
"""Neither of these can be the name of a credential, which has no space."""


class ClientLoad(msgspec.Struct, gc=False):
    """The load of the clients that share a name.

    Attributes:
        reads: The reads that were admitted, whatever their results.
        writes: The commands that were applied, even if their conditions failed.
        written_bytes: The size of those commands.
        polls: The requests that are waiting for a change.
    """

    reads: int = 0
    writes: int = 0
    written_bytes: int = 0
    polls: int = 0


class ClientLoads(dict[str, ClientLoad]):
    """The load by name, where "" stands for the clients of a node without tokens.

    Looking up a name adds it, so look up only clients that were admitted. This is a dict, and callers add to the
    counts themselves, so that counting costs a request no call.
    """

    def __init__(self, security: Callable[[], Security]) -> None:
        super().__init__()
        self._security = security
        self._pruned_under: Security | None = None
        self._others = ClientLoad()

    def __missing__(self, name: str) -> ClientLoad:
        if len(self) >= NAMES_MAX:
            self._drop_revoked()
        if len(self) >= NAMES_MAX:
            return self._others
        return self.setdefault(name, ClientLoad())

    def _drop_revoked(self) -> None:
        security = self._security()
        if security is not self._pruned_under:
            self._pruned_under = security
            for name in self.keys() - {token.name for token in security.tokens}:
                del self[name]

    def by_label(self) -> dict[str, ClientLoad]:
        """Return the loads under the names that the metrics show."""
        labelled = {name or NO_CREDENTIAL: self[name] for name in sorted(self)}
        if self._others != ClientLoad():
            labelled[OTHERS] = self._others
        return labelled
