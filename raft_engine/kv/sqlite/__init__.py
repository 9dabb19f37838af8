"""The SQLite database of the store: its connections, tables, page checksums and write-ahead log."""
