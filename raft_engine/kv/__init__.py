"""The bundled key-value state machine. The store on disk is in `disk`, and its database is in `sqlite`."""

from typing import Final

from raft_engine.common.moved_modules import keep_released_paths

_MOVED_TO: Final = {
    "disk": (
        "building conversion disk_store disk_view file_transfer inspection layer_writer listing node_store "
        "offline_store open_views reserved_file salvage state_files"
    ),
    "sqlite": "connections database extension read_ahead read_hook tables verifying_vfs wal_owner write_ahead_log",
}

keep_released_paths(
    {f"{__name__}.{name}": f"{__name__}.{package}.{name}" for package, names in _MOVED_TO.items() for name in names.split()}
)
