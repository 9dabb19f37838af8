"""Runbooks that users write in TOML."""
