"""The HTTP API: management endpoint and key-value requests."""
