"""Backup files: saving, reading, keeping and deleting them, and the plan of a restore."""
