"""How a running node reads its key-value store and forwards writes to it, without HTTP."""
