"""The fixture that starts applications."""

from __future__ import annotations

import pytest

from tests.service.services import Counter, Services
from tests.steady_clock import steady_clock

__all__ = ["steady_clock"]


@pytest.fixture
async def started(tmp_path):
    """Starts `Services` in `tmp_path`; they are stopped after the test."""
    made = []

    async def start(count: int = 3, machine=Counter, **options) -> Services:
        made.append(Services(tmp_path, count, machine))
        await made[-1].start(**options)
        return made[-1]

    yield start
    for services in made:
        await services.stop()
