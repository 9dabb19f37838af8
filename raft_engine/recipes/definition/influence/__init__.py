"""Proves from bytecode that an attribute affects nothing but itself. Begin with proof.py."""
