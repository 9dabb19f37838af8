"""The state that the processes of workers.py share. To serve it, run in this directory:

raftctl dev up --tls --dir cluster --state-machine shop:Shop
"""

from raft_engine import Shared, command, query


class Shop(Shared):
    sold: dict[str, int]

    @command
    def order(self, name: str) -> int:
        """Count the sale and queue its shipment, in one step."""
        self.sold[name] = self.sold.get(name, 0) + 1
        self.queue("shipments").put(name)
        return self.sold[name]

    @query
    def sales(self) -> dict[str, int]:
        return self.sold
