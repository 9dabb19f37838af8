"""Files, processes, signals, threads and tasks, and the pacing of background work."""
