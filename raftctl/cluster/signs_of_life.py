"""What runs at some addresses, whichever cluster it belongs to."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from raftctl.cluster.models import NodeStatus


class SignsOfLife(msgspec.Struct, frozen=True):
    """The addresses at which something runs. An address counts as down only if it is in neither field.

    Attributes:
        statuses: The status of each node that reported one, by URL.
        unidentified: The addresses that accept connections, with the reason why no status came.
    """

    statuses: Mapping[str, NodeStatus] = {}
    unidentified: Mapping[str, str] = {}
