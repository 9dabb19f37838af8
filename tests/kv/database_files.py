"""Changes the file of a store's database as a bug would: rows or structure are wrong, and pages are readable."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

from raft_engine.kv.database import connect


def execute(path: Path, statement: str, *values: object) -> None:
    with closing(connect(path, 64)) as connection:
        connection.execute(statement, values)


def alter(path: Path, offset: int, data: bytes) -> None:
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(data)
