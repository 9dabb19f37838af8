"""The bundled key-value state machine. The store on disk is in `disk`, and its database is in `sqlite`."""
