"""Makes the client of an etcd cluster from the settings of a command."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Mapping, Sequence

import msgspec

from raftctl.client.etcd.channel import Channels, Login
from raftctl.client.etcd.etcd_client import EtcdClient
from raftctl.client.etcd.identity import Identity
from raftctl.client.etcd.numbering import Numbering
from raftctl.client.etcd.polling import Poller
from raftctl.client.http_types import Tls
from raftctl.client.plaintext import check_may_send
from raftctl.client.unconfirmed_changes import UnconfirmedChanges
from raftctl.config.etcdctl import with_client_port
from raftctl.config.etcdctl_advice import warn_of_missing_password, warn_of_variables
from raftctl.config.file import ContextEntry
from raftctl.config.node_drivers import with_members
from raftctl.config.settings import Settings
from raftctl.deadline import Deadline
from raftctl.errors import CtlError
lazy from raftctl.config.editing import change_context


def connect(
    settings: Settings,
    endpoints: Sequence[str],
    tls: Tls,
    *,
    deadline: Deadline,
    changes: UnconfirmedChanges,
    needs_quota: bool = False,
) -> EtcdClient:
    """Return the client.

    Args:
        needs_quota: Whether to read the quota of members before etcd 3.6, which report it only in their
            metrics.

    Raises:
        CtlError: `config` if the settings cannot be used.
    """
    warn_of_variables(settings)
    warn_of_missing_password(settings)
    login = Login(settings.user, settings.password, settings.request_timeout_s) if settings.user is not None else None
    tls = msgspec.structs.replace(tls, allows_plaintext=settings.allows_plaintext)
    if login is not None:
        for url in endpoints:
            check_may_send("password", url, allows_plaintext=tls.allows_plaintext)
    channels = Channels(tls=tls, login=login, deadline=deadline, changes=changes, verbose=settings.flags.verbose)
    entry = settings.context
    name = settings.context_name
    if entry is None or name is None:
        entry = ContextEntry(endpoints=())
        numbering = Numbering({}, lambda _new: None)
    else:
        known = {node.member: number for number, node in entry.nodes.items() if node.member is not None}
        numbering = Numbering(known, functools.partial(_save_numbers, name))
    # A context remembers its cluster only if that is reached through the context's own endpoints.
    is_of_context = settings.endpoints_are_of_context and tuple(endpoints) == settings.endpoints
    identity = Identity(name if is_of_context else None, entry.cluster_id)
    poller = Poller(
        channels, [with_client_port(url) for url in endpoints], numbering, name or "", identity, needs_quota=needs_quota
    )
    return EtcdClient(channels, poller, request_timeout_s=settings.request_timeout_s, poll_timeout_s=settings.poll_timeout_s)


def _save_numbers(context: str, new: Mapping[str, int]) -> None:
    """Write the numbers of new members into the context.

    If the file cannot be written, the next command computes the same numbers, unless the members change.
    """
    with contextlib.suppress(CtlError):
        change_context(context, lambda entry: with_members(entry, new))
