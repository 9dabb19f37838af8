"""The segmented log."""
