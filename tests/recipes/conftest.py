"""Fixtures for all tests of this directory."""

from tests.service.conftest import started

__all__ = ["started"]
