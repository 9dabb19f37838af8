"""Whether a port that listens on `[::]` also accepts IPv4.

Such a port gets a second socket on `0.0.0.0`, instead of one socket for both families. An IPv4 client
therefore has its own address everywhere, never a mapped one such as `::ffff:127.0.0.1`. The second
socket can also fail, open and close without the first.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Callable
from enum import Enum
from typing import Final

ANY_IPV4: Final = "0.0.0.0"  # noqa: S104 (`Ipv4` says when a port listens there)


class Ipv4(Enum):
    """What a port on `[::]` does about IPv4."""

    OFF = "off"
    IF_FREE = "if free"
    """The port listens on IPv4 too, unless another program does."""
    REQUIRED = "required"
    """The port does not start without IPv4."""


class DualStack:
    """The present choice for one port. It outlives the port's sockets, and changes with the node's security settings."""

    def __init__(self, ipv4: Ipv4 = Ipv4.OFF) -> None:
        self.ipv4 = ipv4
        self.on_change: Callable[[], None] = lambda: None
        """Called after the choice has changed, to open or close the socket."""

    def use(self, ipv4: Ipv4) -> None:
        """Apply another choice to the running port."""
        if ipv4 is not self.ipv4:
            self.ipv4 = ipv4
            self.on_change()


def is_any_ipv6(host: str) -> bool:
    """Return whether `host`, without brackets, is `::` in any spelling."""
    try:
        return ipaddress.IPv6Address(host).is_unspecified
    except ValueError:
        return False
