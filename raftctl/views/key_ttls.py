"""The ttl of a key, the time that is left of it and the holder of a lock, as cells and as JSON fields."""

from __future__ import annotations

from typing import Final

from raftctl.cluster.lock_holder import holder_in
from raftctl.cluster.models import ExpiringKey
from raftctl.output.tables import Column
from raftctl.text import human_seconds

TTL_COLUMNS: Final = (Column("TTL", right=True), Column("LEFT", right=True), Column("HOLDER"))


def ttl_cells(ttl: ExpiringKey | None, value: bytes) -> tuple[str, str, str]:
    """Return the cells of `TTL_COLUMNS`."""
    if ttl is None:
        return "-", "-", "-"
    return human_seconds(ttl.ttl_ms / 1000), human_seconds(ttl.ttl_left_ms / 1000), str(holder_in(value) or "-")


def ttl_fields(ttl: ExpiringKey, value: bytes) -> dict[str, object]:
    """Return the further JSON fields of an expiring key."""
    fields: dict[str, object] = {"ttl_ms": ttl.ttl_ms, "ttl_left_ms": ttl.ttl_left_ms}
    if holder := holder_in(value):
        fields["holder"] = {"name": holder.holder, "pid": holder.pid}
    return fields
