"""The server process: a node with its settings file and certificates."""
