"""The import path that version 0.1.0 documents for `raft_engine.testing.sim.trace`."""

from raft_engine.testing.sim.trace import After, Line, TraceRecorder, after_of

__all__ = ["After", "Line", "TraceRecorder", "after_of"]
