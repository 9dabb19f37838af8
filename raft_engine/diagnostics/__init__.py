"""The messages that a node logs: how they are written, and how repetitions are limited."""
