"""The cases of openraft's own suite, with the corresponding cases here.

`OPENRAFT_CASES` maps the name of each case to the check that tests the same, or to the reason why there is none.
Source: openraft `testing/log/suite.rs` (45 cases).
"""

from __future__ import annotations

from collections.abc import Callable

from raft_engine.testing.storage_cases import logs, node_start, snapshots, state_machines
from raft_engine.testing.storage_cases.given import OpenSnapshots, log_id, stored

_NO_STREAMS = "there is one way to read, `read`: the sender asks for the next part when it needs it"


def check_a_snapshot_goes_from_one_store_to_another(open_source: OpenSnapshots, open_target: OpenSnapshots) -> None:
    """This case needs two stores, so it is not in `SNAPSHOT_CASES`."""
    source = open_source()
    target = open_target()
    target.build(log_id(1, 5), stored(1, 1, 1), [b"older"])
    meta = source.build(log_id(3, 50), stored(2, 9, 1, 2, 3), snapshots._CHUNKS)
    for offset, data in snapshots._shipped(source, meta, 1000):
        target.receive(meta, offset, data, done=offset + len(data) == meta.size_bytes)
    target.adopt(meta)
    assert target.newest() == meta
    assert list(target.open(meta)) == snapshots._CHUNKS
    assert target.receive(meta, 0, b"", done=False) == (meta.size_bytes, True)
    target.adopt(meta)
    target.close()
    target = open_target()
    assert target.newest() == meta
    assert list(target.open(meta)) == list(source.open(meta))
    target.close()
    source.close()


OPENRAFT_CASES: dict[str, Callable[..., None] | str] = {
    "last_membership_in_log_initial": logs.check_a_new_log_has_no_membership,
    "last_membership_in_log": logs.check_memberships_of_the_live_log_are_found_in_order,
    "last_membership_in_log_multi_step": logs.check_memberships_are_found_in_a_long_log,
    "get_membership_initial": node_start.check_a_node_without_anything_starts_with_nothing,
    "get_membership_from_log_and_empty_sm": node_start.check_a_membership_in_the_log_counts_without_a_snapshot,
    "get_membership_from_empty_log_and_sm": node_start.check_a_membership_in_the_snapshot_counts_without_a_log,
    "get_membership_from_log_le_sm_last_applied": node_start.check_an_older_membership_in_the_log_is_ignored,
    "get_membership_from_log_gt_sm_last_applied_1": node_start.check_one_newer_membership_in_the_log_is_effective,
    "get_membership_from_log_gt_sm_last_applied_2": node_start.check_the_newest_of_several_memberships_in_the_log_is_effective,
    "get_initial_state_without_init": node_start.check_a_node_without_anything_starts_with_nothing,
    "get_initial_state_membership_from_empty_log_and_sm": node_start.check_a_membership_in_the_snapshot_counts_without_a_log,
    "get_initial_state_membership_from_sm_inlog_is_smaller": node_start.check_an_older_membership_in_the_log_is_ignored,
    "get_initial_state_membership_from_log_insm_is_smaller": node_start.check_one_newer_membership_in_the_log_is_effective,
    "get_initial_state_with_state": node_start.check_a_node_starts_with_vote_and_log_and_has_committed_what_is_applied,
    "get_initial_state_last_log_gt_sm": node_start.check_a_log_longer_than_what_is_applied_keeps_its_end,
    "get_initial_state_last_log_lt_sm": node_start.check_a_log_that_ends_before_the_snapshot_goes_on_behind_it,
    "get_initial_state_inverted_log_order": node_start.check_a_log_of_another_leader_gives_way_to_the_snapshot,
    "get_initial_state_conflict_at_same_index": node_start.check_a_state_machine_of_another_log_is_refused,
    "get_initial_state_log_ids": logs.check_runs_follow_purge_and_truncation,
    "get_initial_state_re_apply_committed": "the committed index is not stored: a node learns it from its leader and then applies",
    "save_vote": logs.check_a_saved_vote_is_read_back,
    "get_log_entries": logs.check_a_range_is_read_exactly,
    "limited_get_log_entries": logs.check_a_read_stops_at_its_byte_limit_but_returns_one_entry,
    "leader_bounded_stream": _NO_STREAMS + "; the core ends a replication session when the vote changes",
    "entries_stream": _NO_STREAMS,
    "try_get_log_entry": logs.check_entries_that_are_not_there_are_refused,
    "log_reader_reads_new_entries": logs.check_a_reader_sees_what_is_appended_later,
    "initial_logs": logs.check_a_new_log_is_empty,
    "get_log_state": logs.check_the_state_names_purged_and_last,
    "get_log_id": logs.check_every_live_index_has_the_id_that_runs_say,
    "last_id_in_log": logs.check_the_last_id_is_known_after_everything_is_purged,
    "last_applied_state": state_machines.check_what_it_says_it_has_applied_is_what_it_has,
    "purge_logs_upto_0": logs.check_purging_nothing_changes_nothing,
    "purge_logs_upto_5": logs.check_purging_a_prefix_keeps_the_rest,
    "purge_logs_upto_20": logs.check_purging_beyond_the_end_moves_the_log,
    "delete_logs_after_11": logs.check_truncating_beyond_the_end_changes_nothing,
    "delete_logs_after_5": logs.check_truncating_in_the_middle_keeps_what_is_before,
    "delete_logs_after_0": logs.check_truncating_after_the_first_entry_keeps_it,
    "delete_logs_after_none": logs.check_truncating_everything_leaves_an_empty_log,
    "append_to_log": logs.check_appended_entries_are_read_back,
    "snapshot_meta": snapshots.check_a_snapshot_names_what_it_covers,
    "snapshot_meta_optional": snapshots.check_a_snapshot_of_nothing_is_allowed,
    "apply_single": state_machines.check_every_entry_has_a_result,
    "apply_multiple": state_machines.check_results_come_in_the_order_of_the_entries,
    "transfer_snapshot": check_a_snapshot_goes_from_one_store_to_another,
}
