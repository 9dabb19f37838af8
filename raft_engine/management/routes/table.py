"""The table of the management endpoints.

The server routes requests by this table. The table also contains the required roles, and is the
source of `/openapi.json`.
"""

from __future__ import annotations

from typing import Final

from raft_engine.management.routes.backup import BACKUP_ENDPOINTS
from raft_engine.management.routes.calls import CALL_ENDPOINTS
from raft_engine.management.routes.digest import DIGEST_ENDPOINTS
from raft_engine.management.routes.membership import MEMBERSHIP_ENDPOINTS
from raft_engine.management.routes.node import NODE_ENDPOINTS
from raft_engine.management.routes.settings import SETTINGS_ENDPOINTS
from raft_engine.management.routes.status import STATUS_ENDPOINTS
from raft_engine.management.routes.trigger import TRIGGER_ENDPOINTS

ENDPOINTS: Final = (
    *STATUS_ENDPOINTS,
    *SETTINGS_ENDPOINTS,
    *TRIGGER_ENDPOINTS,
    *DIGEST_ENDPOINTS,
    *NODE_ENDPOINTS,
    *MEMBERSHIP_ENDPOINTS,
    *BACKUP_ENDPOINTS,
    *CALL_ENDPOINTS,
)
