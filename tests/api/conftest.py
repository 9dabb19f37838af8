"""Fixtures for all tests of this directory."""

from tests.lifecycle.trio import trio
from tests.runtime.conftest import alone, cluster, leader, make, scene
from tests.steady_clock import steady_clock

__all__ = ["alone", "cluster", "leader", "make", "scene", "steady_clock", "trio"]
