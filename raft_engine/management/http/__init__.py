"""The HTTP server: connections, parsing and the fast path."""
