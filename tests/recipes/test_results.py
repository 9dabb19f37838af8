"""A result with a part that cannot be encoded never arrives with less data than its annotation promises."""

from __future__ import annotations

import dataclasses
import itertools
from datetime import datetime, timedelta, timezone
from typing import Any

import pytest

from raft_engine import OutcomeUnknown, Replicated, command, query
from raft_engine.api.exactly_once import OPEN, write_data
from raft_engine.recipes.calling.codec import Request
from raft_engine.recipes.definition.calls import reply_to_command
from raft_engine.testing.replicated import check_replicated, in_memory
from tests.core.builder import entry

EAST = datetime(2030, 1, 1, tzinfo=timezone(timedelta(hours=2)))


@dataclasses.dataclass
class Event:
    kind: str


def refund():
    @dataclasses.dataclass
    class Refund(Event):
        cents: int

    return Refund("refund", 500)


class Till(Replicated):
    @query
    def last_event(self) -> Event:
        return refund()

    @query
    def last_note(self) -> tuple[datetime, Any]:
        return EAST, refund()

    @command
    def pay_back(self) -> Event:
        return refund()

    @command
    def note(self) -> tuple[datetime, Any]:
        return EAST, refund()


def attempts_of_client(name):
    """Return the request for a command, and the replies to its first attempt and to a retry."""
    till = Till()
    till.raft_prepare()
    request = Request(till.raft_codec, till.raft_state.commands[name], {})
    write = write_data(1, 1, 1, request.data)
    _session, first, retry = till.apply([entry(1, 1, OPEN), entry(1, 2, write), entry(1, 3, write)])
    return request, [reply_to_command(first), reply_to_command(retry)]


def test_a_query_does_not_drop_the_fields_of_a_subclass():
    with pytest.raises(TypeError, match=r"the result of last_event: .*Refund"):
        in_memory(Till).last_event()


def test_a_command_does_not_drop_the_fields_of_a_subclass():
    request, replies = attempts_of_client("pay_back")
    for reply in replies:
        with pytest.raises(OutcomeUnknown, match="was carried out"):
            request.finish(reply)


def test_only_the_part_without_an_annotation_becomes_plain_data():
    request, replies = attempts_of_client("note")
    for at, note in [in_memory(Till).last_note(), *map(request.finish, replies)]:
        assert (at.isoformat(), note) == (EAST.isoformat(), {"kind": "refund", "cents": 500})


NUMBERS = itertools.count()


class Unrepeatable(Replicated):
    @command
    def draw(self) -> Any:
        return [next(NUMBERS), refund()]


def test_check_replicated_compares_and_shows_such_results():
    with pytest.raises(AssertionError, match=r"the results differ between the nodes: \[\d+, "):
        check_replicated(Unrepeatable)
