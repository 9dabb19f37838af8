"""Turns the host of a URL into a target for gRPC, with the look-ups that raftctl's HTTP requests use too.

gRPC's own resolver would spend the time of a call on the look-up, and the member would seem to hang.
"""

from __future__ import annotations

from collections.abc import Sequence
from urllib.parse import quote

from raft_engine.common.net.lookups import SlowLookupError, addresses_of, wait_for_first_lookup
from raftctl.client.http import SLOW_NAME_HINT
from raftctl.config.endpoint_url import ENDPOINT_HINT, host_and_port
from raftctl.config.etcdctl import PORT
from raftctl.deadline import Deadline
from raftctl.errors import CtlError
from raftctl.text import printable


def authority_of(url: str) -> str:
    """Return `HOST:PORT` of a URL. The member's certificate must name this host, whatever the target is."""
    host, port = host_and_port(url) or (url, PORT)
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def ips_of(url: str, within_s: float, deadline: Deadline) -> list[str]:
    """Return the IP addresses of a URL's host, for a call that may take `within_s`.

    Raises:
        CtlError: `unreachable` if the name cannot be resolved, or its look-up is slow.
    """
    host, _ = host_and_port(url) or (url, PORT)
    wait_for_first_lookup(host, deadline.left_s - within_s)
    try:
        return addresses_of(host, min(within_s, deadline.left_s))
    except SlowLookupError as error:
        raise _unreachable(url, str(error), SLOW_NAME_HINT) from error
    except OSError as error:
        raise _unreachable(url, f"unknown host {host} ({error.strerror})", ENDPOINT_HINT) from error


def _unreachable(url: str, why: str, hint: str) -> CtlError:
    return CtlError("unreachable", f"{url}: {printable(why)}", hint=hint, measured={"cause": printable(why)})


def target_of(url: str, ips: Sequence[str]) -> str:
    """Return the target with which gRPC races these addresses of a URL's host.

    A target has one family, so IPv4 addresses beside IPv6 addresses are written as mapped addresses.
    """
    _, port = host_and_port(url) or (url, PORT)
    if not any(":" in ip for ip in ips):
        return "ipv4:" + ",".join(f"{ip}:{port}" for ip in ips)
    as_ipv6 = [quote(ip, safe=":") if ":" in ip else f"::ffff:{ip}" for ip in ips]
    return "ipv6:" + ",".join(f"[{ip}]:{port}" for ip in as_ipv6)
