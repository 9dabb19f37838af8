"""A service that follows its configuration, registers itself, and makes a daily report. See docs/python-client.md.

It reaches the cluster of raftctl's current context, such as that of `raftctl dev up --tls`.
Start several, as in: python coordination.py web1 10.0.1.1:8000
"""

import sys
import threading
import time

from raftctl.keys import Check, Keys, Put, RaftError


def report_daily(keys: Keys, name: str) -> None:
    while True:
        try:
            with keys.lock("shop/jobs/daily") as lock:
                report = time.strftime("shop/reports/%Y-%m-%d", time.gmtime())
                if keys.get(report) is None:
                    keys.batch([Check("shop/jobs/daily", lock.token), Put(report, f"made by {name}")])
        except RaftError as error:  # the next round finds out whether the report was stored
            print(error, file=sys.stderr)
        time.sleep(60)


if __name__ == "__main__":
    name, address = sys.argv[1:]
    with Keys.from_context() as keys, keys.register(f"shop/instances/{name}", address, ttl_s=10):
        threading.Thread(target=report_daily, args=[keys, name], daemon=True).start()
        for update in keys.follow("shop/config/"):
            print(update.values, flush=True)
