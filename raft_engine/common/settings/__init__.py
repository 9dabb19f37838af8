"""The files that configure a node, and their places on the node's machine."""
