"""The exception of a command keeps its type and text on the way to another process."""

import pickle
from dataclasses import dataclass

import pytest

from raft_engine.recipes import command
from raft_engine.recipes.definition.calls import Failure, as_reply


class SoldOut(Exception):
    def __init__(self, name, left):
        super().__init__(f"{name}: {left} left")


class Unknown(LookupError):
    def __init__(self, name):
        super().__init__(f"there is no {name}")


@dataclass
class Overdrawn(Exception):
    account: str
    amount: int

    def __str__(self):
        return f"{self.account} lacks {self.amount}"


@command
def sell(self):
    pass


@pytest.mark.parametrize("error", [SoldOut("figs", 0), Unknown("fig"), Overdrawn("ann", 5), KeyError("fig"), ValueError()])
def test_an_exception_keeps_its_type_and_text(error):
    with pytest.raises(type(error)) as raised:
        raise sell.error_of(as_reply(Failure(error)))
    for arrived in (raised.value, pickle.loads(pickle.dumps(raised.value))):
        assert isinstance(arrived, type(error))
        assert str(arrived) == str(error)
        assert type(error).__name__ in repr(arrived)
