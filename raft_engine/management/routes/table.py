"""The table of the management endpoints.

The server routes requests by this table. The table also contains the required roles, and is the
source of `/openapi.json`.
"""

from __future__ import annotations

from typing import Final

from raft_engine.management.routes import backup, calls, digest, early_copy, membership, node, settings, status, trigger

_TOPICS: Final = (status, settings, trigger, digest, node, early_copy, membership, backup, calls)
ENDPOINTS: Final = tuple(endpoint for topic in _TOPICS for endpoint in topic.routes.endpoints)
