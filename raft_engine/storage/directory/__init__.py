"""A node's data directory: opening, wiping and replacing it."""
