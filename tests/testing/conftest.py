"""Fixtures for all tests of this directory."""

from tests.simulation.running import follower, leader, simulation

__all__ = ["follower", "leader", "simulation"]
