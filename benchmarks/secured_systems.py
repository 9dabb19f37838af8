"""Our cluster and etcd with TLS on both ports, and with a token that may use only the keys of one prefix."""

from __future__ import annotations

import base64
import re
import urllib.request
from pathlib import Path

from load import key_name
from systems import TLS_EVERYWHERE, BenchError, Etcd, Ours

PREFIX, AFTER_PREFIX = "key", "kez"
"""The range of all keys of put.lua."""
READ_KEYS = 1000
VALUE = "v" * 256


class SecuredOurs(Ours):
    """The nodes trust the load generator as a balancer, so they evaluate its `X-Forwarded-For`."""

    def __init__(self, tree: Path) -> None:
        settings = '[security]\ntokens = "certs/tokens"\ntrusted_proxies = ["127.0.0.1"]'
        super().__init__(settings=settings, tree=tree, tls=TLS_EVERYWHERE)

    def _make_certificates(self) -> None:
        super()._make_certificates()
        self._make_credential("token", "create", "write", "bench", "--prefix", PREFIX)
        token = (self.directory / "bench.token").read_text("utf-8").strip()
        self.load_authorization = self.call_authorization = f"Bearer {token}"

    def finish_setup(self) -> None:
        puts = [{"op": "put", "key": key_name(number), "value_base64": _base64(VALUE)} for number in range(READ_KEYS)]
        self.call(self.leader(), "/v1/kv", {"ops": puts})


class SecuredEtcd(Etcd):
    """The tokens are of etcd's default kind, `simple`, which needs no check of a signature."""

    def __init__(self, binary: str) -> None:
        super().__init__(binary, tls=TLS_EVERYWHERE)

    def command(self, number: int) -> list[str]:
        return [*super().command(number), "--auth-token-ttl", "86400"]

    def finish_setup(self) -> None:
        leader = self.leader()
        self.call(leader, "/v3/kv/put", {"key": _base64(key_name(0)), "value": _base64(VALUE)})
        for name in ("root", "bench"):
            self.call(leader, "/v3/auth/user/add", {"name": name, "password": name})
            self.call(leader, "/v3/auth/role/add", {"name": name})
            self.call(leader, "/v3/auth/user/grant", {"user": name, "role": name})
        permission = {"permType": "READWRITE", "key": _base64(PREFIX), "range_end": _base64(AFTER_PREFIX)}
        self.call(leader, "/v3/auth/role/grant", {"name": "bench", "perm": permission})
        self.call(leader, "/v3/auth/enable", {})
        self.call_authorization, self.load_authorization = (
            str(self.call(leader, "/v3/auth/authenticate", {"name": name, "password": name})["token"])
            for name in ("root", "bench")
        )

    def successes(self, number: int, call: str) -> int:
        """Return a counter that grows with each successful call of `h2load` at a node.

        For a write this is the revision, because a transaction whose condition fails has the status OK too.
        """
        if call != "Range":
            header = self.status(number)["header"]
            assert isinstance(header, dict)
            return int(header["revision"])
        with urllib.request.urlopen(f"{self.urls[number]}/metrics", timeout=5, context=self.context) as reply:
            metrics = reply.read().decode()
        found = re.search(r'grpc_server_handled_total\{grpc_code="OK",grpc_method="Range",.*} (\S+)', metrics)
        if found is None:
            raise BenchError("etcd has no metric grpc_server_handled_total, so its replies cannot be checked")
        return int(float(found[1]))


def _base64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()
