"""Commands that create and install a cluster, on machines or locally."""
