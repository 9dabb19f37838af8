"""Commands that read, write, watch and lock keys."""
