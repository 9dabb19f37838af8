"""What a result of 1,000 rows costs, beside the plain form of 0.3.0.

Both forms are encoded, decoded and converted to their annotation in this process, without a network.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from functools import partial

from rows import Options, Row, turns

from raft_engine.recipes import Replicated, query
from raft_engine.recipes.values.plain import encode_in_order

ROWS = 1000
CALLS = 50
PLAIN_FORM = "the plain form"


@dataclass
class Item:
    id: int
    name: str
    price: float
    is_sold: bool


@dataclass
class Order:
    id: int
    placed: datetime
    total: Decimal
    tags: list[str]
    note: str | None = None


class Shop(Replicated):
    @query
    def items(self) -> list[Item]:
        return [Item(n, f"item {n}", n / 3, n % 2 == 0) for n in range(ROWS)]

    @query
    def orders(self) -> list[Order]:
        start = datetime(2026, 1, 1, tzinfo=UTC)
        return [
            Order(n, start + timedelta(minutes=n), Decimal(n) / 100, ["new", f"tag {n}"], "urgent" if n % 2 else None)
            for n in range(ROWS)
        ]

    @query
    def counts(self) -> list[dict[str, int]]:
        return [{"id": n, "sold": n % 7, "left": n % 11} for n in range(ROWS)]


def results(options: Options) -> Iterator[Row]:
    """CPU time for a query's result of 1,000 rows, beside the plain form of 0.3.0."""
    shop = Shop()
    codec = shop.raft_codec
    forms: dict[str, Callable[[object], bytes]] = {
        "ours": partial(codec.encode_result, by_columns=True),
        PLAIN_FORM: encode_in_order,
    }
    for name, what in (
        ("items", "dataclasses with four scalars"),
        ("orders", "dataclasses with a datetime, a Decimal, a list and an optional string"),
        ("counts", "dicts of integers"),
    ):
        method = shop.raft_state.queries[name]
        value = method.method(shop)
        row = Row(f"a result of {ROWS:,} {what}", "ms", {PLAIN_FORM: 5}, below=True)
        for form in turns([*forms], options.rounds):
            began = time.process_time()
            for _ in range(CALLS):
                codec.decode_result(method, forms[form](value))
            row.add(form, (time.process_time() - began) * 1000 / CALLS)
        yield row
