"""Makes the golden result by columns, in the directory columns.

    python -m tests.recipes.golden.make_columns

It was written by 0.5.0, and is never made anew.
"""

from __future__ import annotations

import enum
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path

from raft_engine import Replicated, command, query

RESULT = Path(__file__).parent / "columns" / "orders.result"


class Status(enum.Enum):
    OPEN = 0
    PAID = 1


@dataclass
class Order:
    number: int
    status: Status
    prices: list[Decimal]
    tags: list[str]
    paid: datetime | None = None


def orders(count):
    paid = datetime(2026, 1, 2, tzinfo=UTC)
    return [Order(n, Status(n % 2), [Decimal("1.50")] * (n % 3), ["new"], paid if n % 2 else None) for n in range(count)]


class Orders(Replicated):
    @query
    def first(self, count: int) -> list[Order]:
        return orders(count)

    @command
    def take(self, count: int) -> list[Order]:
        return orders(count)


if __name__ == "__main__":
    RESULT.parent.mkdir()
    RESULT.write_bytes(Orders().raft_codec.encode_result(orders(30), by_columns=True))
