"""What members report while they run different versions of a replicated class."""

from __future__ import annotations

from typing import Final

import msgspec

ASK_NEEDS: Final = -1
"""The value of `StatusHello.digest_at` that asks for `Needs` instead of a digest."""


class SetAside(msgspec.Struct, frozen=True):
    """What an unfinished deploy of a replicated class holds back.

    Attributes:
        attributes: The attributes whose changes are discarded, because a version of the class lacks them.
        paused: The members' commands that are refused, because a version lacks them or has other code for them.
        lacking: The members whose version lacks one of the attributes. These members may be down.
        prepared: Whether the version that was given to `prepare_deploy` is a cause.
        detail: The effects, as a sentence.
        hint: How to end this state.
    """

    attributes: list[str]
    paused: list[str]
    lacking: list[int]
    prepared: bool
    detail: str
    hint: str


class Needs(msgspec.Struct, frozen=True):
    """What a member tells a node that starts with another version of the class.

    Attributes:
        program: The name of the member's state machine.
        readers: For each filled attribute, all commands. A node of 0.9.0 does not start if it lacks such an attribute.
        filled: The attributes that no longer have their initial values. A member of 0.9.0 reports none.
        has_fingerprints: False for a member of 0.9.0.
    """

    program: str = ""
    readers: dict[str, list[str]] = {}
    filled: list[str] = []
    has_fingerprints: bool = False
