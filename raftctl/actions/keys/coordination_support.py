"""Refuses watches, expiring keys and locks on a cluster that does not have them."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from raftctl.cluster.observation import ALL_NODES
from raftctl.command_table import instead_on_etcd
from raftctl.config.settings import Engine
from raftctl.errors import CtlError
from raftctl.session import Session


@contextmanager
def requiring_coordination(session: Session, what: str) -> Iterator[None]:
    """Run a block that watches keys or writes expiring ones, or refuse it with the reason.

    All nodes are polled first, so that the poll can refuse one of an unsupported release. Any node may become the leader,
    which then has to expire the keys. A follower that hangs is not awaited.
    A cluster without the store is recognised by its answer to a request of the block.

    Args:
        what: The command as the user knows it, such as `kv put --ttl`.

    Raises:
        CtlError: `not_supported` on etcd, and on a cluster without the key-value store.
    """
    if session.settings.engine is Engine.ETCD:
        raise CtlError("not_supported", f"{what} does not work on etcd", hint=instead_on_etcd(session.command))
    session.engine.observe(brief_for=ALL_NODES)
    try:
        yield
    except CtlError as error:
        if error.code == "not_supported":
            message = f"{what} needs the key-value store"
            raise CtlError("not_supported", message, reasons=[error.message], hint=error.hint) from error
        raise
