"""Fixtures for all tests of this directory."""

from tests.lifecycle.trio import trio
from tests.runtime.conftest import alone, cluster, leader, make, scene

__all__ = ["alone", "cluster", "leader", "make", "scene", "trio"]
