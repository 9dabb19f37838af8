"""Fixtures for all tests of this directory."""

from tests.lifecycle.trio import trio

__all__ = ["trio"]
