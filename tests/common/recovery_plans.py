"""A valid recovery plan."""

from __future__ import annotations

from raft_engine.common.recovery_plan import (
    EntryId,
    Lost,
    RecoveryPlan,
    Start,
    Survivor,
)

PLAN = RecoveryPlan(
    cluster="orders",
    old_cluster_id="a" * 32,
    new_cluster_id="b" * 32,
    made_at="2026-01-01T00:00:00Z",
    chosen=1,
    base=EntryId(600_000_000, 1, 60_000_000_000_000),
    survivors=(Survivor(1, "c" * 32, 3, EntryId(5, 3, 18221)),),
    lost=(Lost(2, "disk shredded"), Lost(3, "burnt")),
    starts=(Start(2, "d" * 32, 7, "0123456789abcdef"),),
)
