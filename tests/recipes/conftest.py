"""Fixtures for all tests of this directory."""

from tests.service.conftest import started
from tests.steady_clock import steady_clock

__all__ = ["started", "steady_clock"]
