"""What raftctl collects from the nodes for a report: digests, inventories and leftover files."""
