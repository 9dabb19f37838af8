"""The HTTP API: management endpoint and key-value requests."""

from typing import Final

from raft_engine.common.moved_modules import keep_released_paths

_MOVED_TO: Final = {
    "raft_engine.diagnostics": "log_throttle log_writer",
    "raft_engine.management.protocol": "access conditions problems proxies request_response schema",
    "raft_engine.store_access": "forwarded_keys store_reads",
}

keep_released_paths(
    {f"{__name__}.{name}": f"{package}.{name}" for package, names in _MOVED_TO.items() for name in names.split()}
)
