"""What members report while they run different versions of a replicated class."""

from __future__ import annotations

from typing import Final

import msgspec

ASK_NEEDS: Final = -1
"""The value of `StatusHello.digest_at` that asks for `Needs` instead of a digest."""


class SetAside(msgspec.Struct, frozen=True):
    """The attributes of a replicated class whose changes are discarded, because a version of the class lacks them.

    Attributes:
        attributes: Their names.
        lacking: The members whose version lacks one of them. These members may be down.
        prepared: Whether the version that was given to `prepare_deploy` lacks one of them.
        detail: The attributes and the cause, as a sentence.
        hint: How to end this state.
    """

    attributes: list[str]
    lacking: list[int]
    prepared: bool
    detail: str
    hint: str


class Needs(msgspec.Struct, frozen=True):
    """The attributes without which a member's commands would behave differently.

    Attributes:
        program: The name of the member's state machine, as in a `DigestAnswer`.
        readers: For each attribute that has changed, the commands that read it.
        filled: The attributes that no longer have their initial values. A member of 0.9.0 reports none.
    """

    program: str = ""
    readers: dict[str, list[str]] = {}
    filled: list[str] = []

    @property
    def interface_id(self) -> str:
        """The id of the interface of the class that the member runs."""
        return self.program.partition("/")[0]
