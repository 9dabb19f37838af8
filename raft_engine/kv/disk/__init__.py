"""The store on disk, above its database: writing and reading it, and sending, converting and salvaging its files."""
