"""Numbers the members of etcd, which have names and random ids.

A number stays with the name, so that a rebuilt member keeps it. Numbers are kept in the context, which
holds raftctl's saved settings for one cluster. Without a context, names are numbered in alphabetical order.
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
        """Return the number of each member id. Names that are new get a number, and are passed to `keep`.

        A member that has never started has no name yet. It gets the next free number, but that number is not
        kept. Once the member has started, it usually gets the same number again. It may get another one if the
        members have changed meanwhile, or if several unnamed members have started in another order.
        """
        new: dict[str, int] = {}
        numbers: dict[int, int] = {}
        for member in sorted(members, key=_named_first):
            next_free = max([*self._known.values(), *numbers.values()], default=0) + 1
            if not member.name:
                numbers[member.id] = next_free
            elif member.name not in self._known:
                numbers[member.id] = next_free
                self._known[member.name] = next_free
                new[member.name] = next_free
            else:
                number_of_name = self._known[member.name]
                is_taken = number_of_name in numbers.values()  # two members may have the same name
                numbers[member.id] = next_free if is_taken else number_of_name
        if new:
            self._keep(new)
        return numbers


def _named_first(member: Member) -> tuple[bool, str, int]:
    """Return a sort key that orders members by name and id, with the unnamed members last."""
    return not member.name, member.name, member.id
