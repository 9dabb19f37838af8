"""A scheduler on several machines that runs each job on one of them.

raftctl cert ca --domain raft
raftctl cert node 1 2 3 --host 127.0.0.1
for n in 1 2 3; do python scheduler.py $n & done

When the machine that runs the jobs fails, another one goes on within a second. What a job writes to
gets the token, and refuses lower ones.
"""

import asyncio
import contextlib
import signal
import sys
import time

from raft_engine import AsyncShared, open_raft, while_leading

MEMBERS = {1: "127.0.0.1:7101", 2: "127.0.0.1:7102", 3: "127.0.0.1:7103"}


async def clean_up(token: int) -> None:
    print("cleaning up, with token", token, flush=True)


JOBS = {"clean up": (1.0, clean_up)}  # how often, in seconds, and what


async def main(node: int, directory: str = "data", members: dict[int, str] = MEMBERS) -> None:
    tls = {"cert": f"certs/node-{node}.crt", "key": f"certs/node-{node}.key", "ca": "certs/ca.crt"}
    shared = AsyncShared()
    raft = await open_raft(f"{directory}/{node}", node_id=node, members=members, state_machine=shared, tls=tls)

    async def run_jobs(token: int) -> None:
        last_runs = shared.dict("last runs")
        while True:
            for name, (every_s, job) in JOBS.items():
                if time.time() >= await last_runs.get(name, 0) + every_s:
                    await last_runs.set(name, time.time())
                    await job(token)
            await asyncio.sleep(0.1)

    work = asyncio.ensure_future(while_leading(raft, run_jobs))
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, work.cancel)
    try:
        with contextlib.suppress(asyncio.CancelledError):
            await work
    finally:
        await raft.shutdown()


if __name__ == "__main__":
    asyncio.run(main(int(sys.argv[1])))
