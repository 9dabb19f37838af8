"""The processor time of idle waiters: python benchmarks/waiters.py [--waiters 1000] [--seconds 10]

One node runs in this process. The waiters are its own tasks, or those of a client of `connect`,
which is in this process too, so each row includes the node. A holder renews its lock meanwhile.
"""

import argparse
import asyncio
import socket
import tempfile
import time

from raft_engine import connect, open_raft
from raft_engine.recipes import Shared


def free_address():
    with socket.create_server(("127.0.0.1", 0)) as server:
        return f"127.0.0.1:{server.getsockname()[1]}"


async def measure(what, seconds):
    processor, wall = time.process_time(), time.monotonic()
    await asyncio.sleep(seconds)
    print(f"{what:<44} {100 * (time.process_time() - processor) / (time.monotonic() - wall):5.2f} % of a core", flush=True)


async def wait_for_lock(shared):
    async with shared.lock("stock"):
        pass


async def main(count, seconds):
    member, management = Shared(), free_address()
    with tempfile.TemporaryDirectory() as folder:
        members = {1: free_address()}
        raft = await open_raft(f"{folder}/1", node_id=1, members=members, state_machine=member, management=management)
        try:
            async with member.lock("stock"):
                await measure("no waiter", seconds)
            for place, shared in (("member", member), ("client", connect(Shared, f"http://{management}", timeout_s=120))):
                async with member.lock("stock"):
                    waiters = asyncio.gather(*(wait_for_lock(shared) for _ in range(count)))
                    await raft.wait(120).metrics(lambda _: len(member.locks["stock"].waiting) == count, "all waiters")
                    await asyncio.sleep(1)
                    await measure(f"{count} waiters for a lock, in a {place}", seconds)
                begun = time.monotonic()
                await waiters
                print(f"{'  passing the lock through all of them':<44} {time.monotonic() - begun:5.1f} s", flush=True)
                waiters = asyncio.gather(*(shared.queue("jobs").claim(wait_s=None) for _ in range(count)))
                await asyncio.sleep(0)
                await shared.queue("jobs").size()  # its turn comes after their first looks
                await asyncio.sleep(1)
                await measure(f"{count} waiters for an item, in a {place}", seconds)
                waiters.cancel()
                await asyncio.gather(waiters, return_exceptions=True)
        finally:
            await raft.shutdown()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--waiters", type=int, default=1000)
    parser.add_argument("--seconds", type=float, default=10)
    options = parser.parse_args()
    asyncio.run(main(options.waiters, options.seconds))
