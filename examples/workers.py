"""Web workers, consumers and a cron job, in any number, on the cluster that runs shop.py.

export SHOP_ENDPOINTS=https://127.0.0.1:9101,https://127.0.0.1:9102,https://127.0.0.1:9103
gunicorn -w 4 workers:app &
python workers.py ship &
curl -X POST localhost:8000/orders/apples
python workers.py report
"""

import os
import signal
import sys

from flask import Flask
from shop import Shop

from raft_engine import LockBusy
from raft_engine.sync import connect

shop = connect(  # no I/O yet, so it is safe before a fork
    Shop,
    os.environ["SHOP_ENDPOINTS"],
    ca_file="cluster/certs/ca.crt",
    cert_file="cluster/certs/client-dev.crt",
    key_file="cluster/certs/client-dev.key",
)
app = Flask(__name__)


@app.post("/orders/<name>")
def order(name: str) -> str:
    return f"{shop.order(name)}\n"


def ship() -> None:
    shipments = shop.queue("shipments")
    while True:
        claim = shipments.claim(ttl_s=30, wait_s=None)
        print("shipping", claim.item, flush=True)
        shipments.ack(claim.token)  # without this, another consumer gets the item after 30 s


def report() -> None:
    try:
        with shop.lock("report", wait_s=0):
            print(shop.sales())
    except LockBusy:
        print("another machine is writing the report")


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())  # an ordinary exit releases the lock
    {"ship": ship, "report": report}[sys.argv[1]]()
