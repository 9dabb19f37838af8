"""The classes of docs/deploys.md, for test_rollback.py."""

from __future__ import annotations

from raft_engine import Replicated, command, query


class Stock(Replicated):
    goods: dict[str, int]

    @command
    def add(self, name: str, count: int) -> int:
        self.goods[name] = self.goods.get(name, 0) + count
        return self.goods[name]

    @query
    def count(self, name: str) -> int:
        return self.goods.get(name, 0)


class SitedStock(Stock):
    """As on the page, with a query that shows `by_site`."""

    backup_kind = "tests.acceptance.stock.Stock"  # `serve` would refuse the data of another class
    raft_equivalent = {"add": "81e3059d4e7e-c9cbd0"}  # noqa: RUF012 (the line as `check_upgrade` prints it)
    by_site: dict[str, dict[str, int]]
    has_sites: bool

    @command
    def add(self, name: str, count: int) -> int:
        self.goods[name] = self.goods.get(name, 0) + count
        if self.has_sites:
            self.by_site["main"][name] = self.goods[name]
        return self.goods[name]

    @command
    def use_sites(self, is_on: bool) -> None:
        self.has_sites = is_on
        self.by_site = {"main": dict(self.goods)} if is_on else {}

    @query
    def count(self, name: str) -> int:
        return (self.by_site["main"] if self.has_sites else self.goods).get(name, 0)
