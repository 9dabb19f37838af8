"""Numbers the members of etcd, which have names and random ids.

A number stays with the name, so that a rebuilt member keeps it. Numbers are kept in the context; without a
context, names are numbered in alphabetical order.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping

from raftctl.client.etcd.messages import Member


class Numbering:
    """Assigns numbers to the names of members. `keep` is called with the names that got a number."""

    def __init__(self, known: Mapping[str, int], keep: Callable[[Mapping[str, int]], None]) -> None:
        self._known = dict(known)
        self._keep = keep

    def of(self, members: Iterable[Member]) -> dict[int, int]:
        """Return the number of each member id.

        A member that has never started has no name yet. It gets the next free number, which its name inherits
        later.
        """
        members = sorted(members, key=lambda member: (not member.name, member.name, member.id))
        new: dict[str, int] = {}
        numbers: dict[int, int] = {}
        last = max(self._known.values(), default=0)
        for member in members:
            number = self._known.get(member.name) if member.name else None
            if number is None or number in numbers.values():  # two members may have the same name
                last += 1
                number = last
                if member.name and member.name not in self._known:
                    self._known[member.name] = number
                    new[member.name] = number
            numbers[member.id] = number
        if new:
            self._keep(new)
        return numbers
