"""The hosts' names, each with an IPv4 and an IPv6 address, their two name servers, and faults of both.

All of this exists only in the sandbox. The rehearsal's own clients find the hosts in an /etc/hosts of the sandbox, with
IPv4 alone. So the faults reach only the hosts, and a pause of these clients' writes is always the cluster's.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Final

from tests.rehearsal.hosts import VOLUME_SIZE, Host
from tests.rehearsal.programs import require, run
from tests.rehearsal.sandbox import HOSTS

NAME: Final = "orders-prod"
"""The name of the cluster."""
DOMAIN: Final = "rehearsal.test"
NAME_SERVERS: Final = ("10.0.0.253", "10.0.0.252")
_NUMBERS: Final = {"desk": 100, "balancer": 101, "app1": 102, "app2": 103, "depot": 104} | {
    f"n{number}": number for number in range(1, 50)
}
_RESOLV_CONF: Final = "".join(f"nameserver {address}\n" for address in NAME_SERVERS)
"""It has no options, so a look-up waits the usual 5 s for a silent server before it asks the next."""


class NamedHost(Host):
    """A host whose `address` is its name in the DNS. Programs prefer its IPv6 address."""

    def __init__(self, name: str, volume_size: str = VOLUME_SIZE) -> None:
        number = _NUMBERS[name]
        super().__init__(name, number, volume_size)
        _ipv4, self.ipv6 = _addresses(number)
        self.address = f"{name}.{DOMAIN}"
        run("ip", "-n", name, "address", "add", f"{self.ipv6}/64", "dev", "eth0", "nodad")
        self.path("/etc/resolv.conf").write_text(_RESOLV_CONF)


def serve_names() -> None:
    """Start the name servers on the bridge. They end with the sandbox."""
    records = [(f"{name}.{DOMAIN}", *_addresses(number)) for name, number in _NUMBERS.items()]
    run("ip", "address", "add", f"{_addresses(254)[1]}/64", "dev", "switch", "nodad")
    run("ip", "link", "set", "lo", "up")
    for address in NAME_SERVERS:
        run("ip", "address", "add", f"{address}/24", "dev", "switch")
        run(
            *("dnsmasq", "--conf-file=/dev/null", "--pid-file=", "--no-hosts", "--no-resolv", "--local=/#/"),
            *("--bind-interfaces", "--except-interface=lo", f"--listen-address={address}"),
            *(f"--host-record={','.join(record)}" for record in records),
        )
    HOSTS.mkdir(exist_ok=True)
    (HOSTS / "names").write_text("127.0.0.1 localhost\n" + "".join(f"{ipv4} {name}\n" for name, ipv4, _ipv6 in records))
    run("mount", "--bind", HOSTS / "names", "/etc/hosts")


def name_and_ipv4(host: str) -> tuple[str, str]:
    """Return how a host is reached, even before it has booted."""
    return f"{host}.{DOMAIN}", _addresses(_NUMBERS[host])[0]


def with_names(line: str) -> str:
    """Return a command of the manual with the hosts' names in place of their addresses."""
    return re.sub(r"10\.0\.0\.(\d+)", rf"n\1.{DOMAIN}", line)


def silent_first_name_server() -> AbstractContextManager[None]:
    return _dropping("ip", "input", f"ip daddr {NAME_SERVERS[0]}", "a look-up at the first name server")


def dropped_ipv6() -> AbstractContextManager[None]:
    """Drop TCP over IPv6 between the hosts, also that of open connections.

    Neighbours are still found, as behind a firewall. So no error tells a program to try another address.
    """
    return _dropping("bridge", "forward", "ether type ip6 meta l4proto tcp", "IPv6")


def dropped_requests_to_nodes(host: Host) -> AbstractContextManager[None]:
    """Drop what a host sends to the nodes' management ports."""
    return _dropping("bridge", "forward", _requests_to_nodes(host), "a node directly")


def keep_from_nodes(host: Host) -> None:
    """Drop those requests for good, whether the host tries any or not."""
    chain = f"chain firewall {{ type filter hook forward priority 0; {_requests_to_nodes(host)} drop; }}"
    run("nft", f"table bridge {host.name} {{ {chain}; }}")


def _requests_to_nodes(host: Host) -> str:
    return f'iifname "{host.name}" tcp dport 9101'


@contextmanager
def _dropping(family: str, hook: str, packets: str, what: str) -> Iterator[None]:
    """Drop some packets without a reply, and require that there were any."""
    table = f"table {family} fault"
    chain = f"chain faults {{ type filter hook {hook} priority 0; {packets} counter name dropped drop; }}"
    run("nft", f"{table} {{ counter dropped {{ }}; {chain}; }}")
    try:
        yield
        counter = json.loads(run("nft", "--json", f"list counter {family} fault dropped"))["nftables"][-1]["counter"]
        require(counter["packets"], f"no host has tried {what}, so the fault had no effect")
    finally:
        run("nft", f"delete {table}")


def _addresses(number: int) -> tuple[str, str]:
    return f"10.0.0.{number}", f"2001:db8::{number}"
