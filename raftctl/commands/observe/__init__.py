"""Commands that show or check the state of a cluster, and `doctor --fix`, which acts on that check."""
