"""Create certificates and bearer tokens."""
