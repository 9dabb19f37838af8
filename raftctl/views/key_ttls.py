"""The ttl of a key, the time that is left of it and the holder of a lock, as cells and as JSON fields."""

from __future__ import annotations

from typing import Final

from raftctl.cluster.lock_holder import holder_in
from raftctl.cluster.models import ExpiringKey
from raftctl.output.tables import Column
from raftctl.text import human_seconds

TTL_COLUMNS: Final = (Column("TTL", right=True), Column("LEFT", right=True), Column("HOLDER"))


def ttl_cells(ttl: ExpiringKey | None, value: bytes, *, is_undecided: bool) -> tuple[str, str, str]:
    """Return the cells of `TTL_COLUMNS`. A question mark stands for what an earlier node does not tell."""
    if ttl is None and not is_undecided:
        return "-", "-", "-"
    holder = str(holder_in(value) or "-")
    if ttl is None:
        return "?", "?", holder
    return _time(ttl.ttl_ms), _time(ttl.ttl_left_ms), holder


def _time(millis: int | None) -> str:
    return "?" if millis is None else human_seconds(millis / 1000)


def ttl_fields(ttl: ExpiringKey, value: bytes) -> dict[str, object]:
    """Return the further JSON fields of an expiring key."""
    fields: dict[str, object] = {"ttl_ms": ttl.ttl_ms, "ttl_left_ms": ttl.ttl_left_ms}
    if holder := holder_in(value):
        fields["holder"] = {"name": holder.holder, "pid": holder.pid}
    return fields
