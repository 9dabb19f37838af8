"""A replicated class whose command `sign` leaves each node with a state of its own."""

from __future__ import annotations

import os

from raft_engine.recipes import Replicated, command, query


class Ledger(Replicated):
    signature: str = ""

    @command
    def sign(self) -> None:
        self.signature = f"{os.getpid()}/{id(self)}"

    @command
    def overwrite(self, signature: str) -> None:
        self.signature = signature

    @query
    def signed(self) -> str:
        return self.signature
