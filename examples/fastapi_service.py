"""A FastAPI service with three replicas that share their data.

raftctl cert ca --domain raft
raftctl cert node 1 2 3 --host 127.0.0.1
raftctl token create admin alice
for n in 1 2 3; do
  NODE=$n uvicorn fastapi_service:app --port 800$n --ssl-certfile certs/node-$n.crt --ssl-keyfile certs/node-$n.key &
done
curl --cacert certs/ca.crt -X POST https://localhost:8002/hits
raftctl -e https://localhost:8001/raft --cacert certs/ca.crt --token-file alice.token status
"""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from fastapi import FastAPI

from raft_engine import AsyncShared, Member, open_raft

node = int(os.environ["NODE"])
data = Path(os.environ.get("DATA", "data"))
ports = os.environ.get("PORTS", "7101,8001,7102,8002,7103,8003").split(",")
members = {n: Member(f"127.0.0.1:{ports[2 * n - 2]}", f"https://127.0.0.1:{ports[2 * n - 1]}/raft") for n in (1, 2, 3)}
tls = {"cert": f"certs/node-{node}.crt", "key": f"certs/node-{node}.key", "ca": "certs/ca.crt"}
data.mkdir(exist_ok=True)
shared = AsyncShared()


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    raft = await open_raft(
        data / str(node), node_id=node, members=members, state_machine=shared, tls=tls, tokens="certs/tokens", wait_s=0
    )
    app.mount("/raft", raft.management_app)
    yield
    await raft.shutdown()  # uvicorn gets here after SIGTERM


app = FastAPI(lifespan=lifespan)


@app.post("/hits")
async def hit() -> int:
    return await shared.counter("hits").add()


@app.get("/hits")
async def hits() -> int:
    return await shared.counter("hits").value()
