"""Fixtures for all tests of this directory."""

from tests.lifecycle.trio import trio
from tests.steady_clock import steady_clock

__all__ = ["steady_clock", "trio"]
