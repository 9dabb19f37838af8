"""A node's life cycle: first start, joining, restarts, restores and recoveries."""
