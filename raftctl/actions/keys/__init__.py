"""The work of the `kv` commands and of `lock`: reading, changing, watching, importing and exporting keys."""
