"""The state of a replicated object, and how snapshots and digests are written from it and read into it."""
