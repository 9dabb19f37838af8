"""A Flask application whose counter survives the loss of any of its three machines.

raftctl cert ca --domain raft
raftctl cert node 1 2 3 --host 127.0.0.1
for n in 1 2 3; do NODE=$n flask --app flask_counter run --port 800$n & done
curl -X POST localhost:8002/
"""

import os
import signal
import sys
from pathlib import Path

from flask import Flask

from raft_engine import Shared
from raft_engine.sync import open_raft

if signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:  # a server such as gunicorn has its own handler
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())  # an ordinary exit stops the node cleanly

node = int(os.environ["NODE"])
data = Path(os.environ.get("DATA", "data"))
ports = os.environ.get("PORTS", "7101,7102,7103").split(",")
members = {n: f"127.0.0.1:{port}" for n, port in enumerate(ports, start=1)}
tls = {"cert": f"certs/node-{node}.crt", "key": f"certs/node-{node}.key", "ca": "certs/ca.crt"}
data.mkdir(exist_ok=True)
shared = Shared()
raft = open_raft(data / str(node), node_id=node, members=members, state_machine=shared, tls=tls, wait_s=0)
app = Flask(__name__)


@app.post("/")
def hit() -> str:
    return f"{shared.counter('hits').add()}\n"


@app.get("/")
def hits() -> str:
    return f"{shared.counter('hits').value()}\n"
