"""The survey of stopped nodes, and the plan that makes a new cluster from what they still have."""
