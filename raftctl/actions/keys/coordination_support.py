"""Refuses watches, expiring keys and locks on a cluster that does not have them."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from raftctl.advice import Advice, Command
from raftctl.command_table import instead_on_etcd
from raftctl.config.settings import Engine
from raftctl.errors import CtlError
from raftctl.session import Session
from raftctl.text import printable

_UNKNOWN_REQUEST: Final = frozenset({"unknown_parameter", "not_found", "method_not_allowed"})
"""The error codes with which nodes before 0.7.0 answer the requests. A missing key is `key_not_found`."""
_UPGRADE: Final = Advice("upgrade all nodes first", "to see their versions", Command("member list"))


@contextmanager
def requiring_coordination(session: Session, what: str) -> Iterator[None]:
    """Run a block that watches keys or writes expiring ones, or refuse it with the reason.

    The nodes are polled once, before the block. One older node is enough for a refusal, because any node may get the
    next request or become the leader. A node that misses the poll is recognised by its answer to a request of the block,
    and so is a cluster without the store.

    Args:
        what: The command as the user knows it, such as `kv put --ttl`.

    Raises:
        CtlError: `not_supported` on etcd, on a cluster without the key-value store, and on nodes before 0.7.0.
    """
    if session.settings.engine is Engine.ETCD:
        raise CtlError("not_supported", f"{what} does not work on etcd", hint=instead_on_etcd(session.command))
    statuses = session.client.observe().statuses
    if older := [f"node {one.node_id} runs {printable(one.version)}" for one in statuses if not one.coordinates]:
        raise _too_old(what, older)
    try:
        yield
    except CtlError as error:
        if error.code in _UNKNOWN_REQUEST:
            raise _too_old(what, [f"a node does not know the request ({error.message})"]) from error
        if error.code == "not_supported":
            message = f"{what} needs the key-value store"
            raise CtlError("not_supported", message, reasons=[error.message], hint=error.hint) from error
        raise


def _too_old(what: str, reasons: list[str]) -> CtlError:
    return CtlError("not_supported", f"{what} needs version 0.7.0 or later on every node", reasons=reasons, hint=_UPGRADE)
