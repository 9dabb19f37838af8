"""What the plan of `kv import` or `backup restore-keys` says about the keys that have a ttl in the cluster."""

from __future__ import annotations

import enum
from typing import Final

from raftctl.actions.keys.key_changes import Keys
from raftctl.cluster.lock_holder import LockHolder
from raftctl.text import counted, printable


class TtlEffect(enum.StrEnum):
    """What a plan does to a key with a ttl.

    Attributes:
        MADE_PERMANENT: The key already has the value, and is written only to remove its ttl.
        LEFT: The key keeps its ttl, as with `--missing`.
    """

    OVERWRITTEN = "overwritten"
    MADE_PERMANENT = "made_permanent"
    DELETED = "deleted"
    LEFT = "left"


_WORDS_OF_CHANGE: Final = {
    TtlEffect.OVERWRITTEN: "overwritten and made permanent",
    TtlEffect.MADE_PERMANENT: "and the same value made permanent",
    TtlEffect.DELETED: "deleted",
}


class TtlEffects:
    """The keys of a plan that have a ttl in the cluster.

    Such a key may be a held lock or a live registration, so the plan names every one that it changes.

    Attributes:
        holders: The holder of each lock that the plan changes.
    """

    def __init__(self) -> None:
        self.holders: dict[bytes, LockHolder] = {}
        self._changed: dict[TtlEffect, dict[bytes, str]] = {effect: {} for effect in _WORDS_OF_CHANGE}
        self._left = Keys()

    def add(self, key: bytes, effect: TtlEffect, holder: LockHolder | None = None) -> None:
        """Note what happens to a key that has a ttl."""
        if effect is TtlEffect.LEFT:
            self._left.add(key)
            return
        self._changed[effect][key] = key.decode("utf-8", "backslashreplace")
        if holder is not None:
            self.holders[key] = holder

    @property
    def left_count(self) -> int:
        return self._left.count

    @property
    def lines(self) -> list[str]:
        """The lines for the plan and its result."""
        changed = {f"with a ttl {_WORDS_OF_CHANGE[effect]}": names for effect, names in self._changed.items()}
        lines = [
            f"{counted(len(names), 'key')} {words} (check for locks and registrations): "
            + ", ".join(map(printable, names.values()))
            for words, names in changed.items()
            if names
        ]
        if self._left.count:
            lines.append(self._left.line("with a ttl left to expire"))
        return lines

    def withdraw(self, key: bytes) -> None:
        """Forget a planned change that was skipped, so that the result does not report it."""
        for names in self._changed.values():
            names.pop(key, None)

    @property
    def json_fields(self) -> dict[str, object]:
        """The field `with_ttl`, which has a count and names for each effect."""
        groups = {effect.value: {"count": len(names), "names": [*names.values()]} for effect, names in self._changed.items()}
        groups[TtlEffect.LEFT.value] = {"count": self._left.count, "names": self._left.names}
        return {"with_ttl": groups}
