"""The one loop in which steps and drivers wait for an effect."""

from __future__ import annotations

from collections.abc import Callable

from raftctl.errors import CtlError


def wait_for(holds: Callable[[], object], again: Callable[[], bool], otherwise: str) -> None:
    """Poll until `holds()`, for as long as `again` allows.

    Raises:
        CtlError: `not_observed`, with the message `otherwise`, if the time runs out.
    """
    while not holds():
        if not again():
            raise CtlError("not_observed", otherwise)
