"""Fixtures for all tests of this directory."""

from tests.steady_clock import steady_clock

__all__ = ["steady_clock"]
