"""A service that follows its configuration and registers itself, with httpx alone. See docs/coordination.md.

python coordination.py web1 10.0.1.1:8000 http://127.0.0.1:9101 http://127.0.0.1:9102 http://127.0.0.1:9103

For a secure cluster, put the token into SHOP_TOKEN, and the path of the CA's certificate into SSL_CERT_FILE.
"""

import base64
import os
import sys
import threading
import time
from collections.abc import Iterator
from typing import Any

import httpx


class Cluster:
    """Sends requests to one node, and moves on to the next when that node fails. Use one for each thread."""

    def __init__(self, nodes: list[str]) -> None:
        token = os.environ.get("SHOP_TOKEN")
        self.client = httpx.Client(headers={"Authorization": f"Bearer {token}"} if token else {})
        self.nodes = list(nodes)

    def ask(self, method: str, path: str, **options: Any) -> httpx.Response:
        while True:
            try:
                reply = self.client.request(method, self.nodes[0] + path, **options)
                if reply.status_code in {410, 412}:
                    return reply
                if reply.status_code < 500:
                    return reply.raise_for_status()
            except httpx.TransportError as error:
                print(f"{self.nodes[0]}: {error!r}", file=sys.stderr)
            self.nodes.append(self.nodes.pop(0))
            time.sleep(0.5)


def follow(cluster: Cluster, prefix: str) -> Iterator[dict[str, bytes]]:
    """Yield the keys with a prefix and their values: at first, and after every change."""
    while True:
        start = cluster.ask("GET", "/v1/changes", params={"prefix": prefix})  # take the revision before the list
        revision = start.json()["upto_revision"]
        items: dict[str, Any] = {}
        after = ""
        while after is not None:
            page = cluster.ask("GET", "/v1/kv", params={"prefix": prefix, "after": after}).json()
            items |= {item["key"]: item for item in page["items"]}
            after = page["next"]
        has_changed = True
        while True:
            if has_changed:
                yield {key: base64.b64decode(item["value_base64"]) for key, item in items.items()}
            query = {"prefix": prefix, "after_revision": revision, "wait": "20s"}
            reply = cluster.ask("GET", "/v1/changes", params=query, timeout=25)
            if reply.status_code == 410 or reply.headers["X-Raft-Cluster"] != start.headers["X-Raft-Cluster"]:
                break  # changes were missed, so start over
            changes, revision = reply.json()["changes"], reply.json()["upto_revision"]
            for change in changes:
                if change["revision"] < items.get(change["key"], change)["revision"]:
                    continue  # the list already had a newer value
                if change["op"] == "put":
                    items[change["key"]] = change
                else:
                    items.pop(change["key"], None)
            has_changed = bool(changes)


def register(cluster: Cluster, key: str, address: str) -> None:
    """Keep a key for as long as this process lives, and about 10 s longer."""
    request = {"params": {"ttl": "10s", "forward": "proxy"}, "timeout": 2}
    while True:
        revision = cluster.ask("PUT", f"/v1/kv/{key}", content=address, **request).json()["revision"]
        while cluster.ask("PATCH", f"/v1/kv/{key}", headers={"If-Match": f'"{revision}"'}, **request).is_success:
            time.sleep(2)


def print_configuration(cluster: Cluster) -> None:
    for configuration in follow(cluster, "shop/config/"):
        print(configuration, flush=True)


if __name__ == "__main__":
    name, address, *nodes = sys.argv[1:]
    threading.Thread(target=print_configuration, args=[Cluster(nodes)], daemon=True).start()
    register(Cluster(nodes), f"shop/instances/{name}", address)
