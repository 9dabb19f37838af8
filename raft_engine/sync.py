"""The engine for programs without asyncio: Flask, Django, scripts.

    with open_raft("data/1", node_id=1, members=members, state_machine=Counter) as raft:
        raft.write(b"5")
        raft.read(lambda counter: counter.value)

The engine runs in its own thread. The methods block, and may be called in any thread. The engine is
shut down when the program exits, which after SIGTERM needs a handler (docs/embedding.md). Processes
that are not members use `connect`.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from pathlib import Path

from raft_engine.api.call_style import BLOCKING
from raft_engine.config import Config
from raft_engine.recipes.client.endpoints import Access
from raft_engine.recipes.client.remote import connected
from raft_engine.recipes.replicated import Replicated
from raft_engine.recipes.watching import watch
from raft_engine.server.node_config import SCRUB_INTERVAL_S
from raft_engine.server.node_exposure import Waivers
from raft_engine.service.engine_thread import EngineThread
from raft_engine.service.opening import open_here
from raft_engine.service.settings import Arguments
from raft_engine.service.state_machine import MachineSource
from raft_engine.service.sync_handle import SyncRaft
from raft_engine.types.membership import NodeAddress

__all__ = ["SyncRaft", "connect", "open_raft", "watch"]


def open_raft(
    directory: str | Path,
    *,
    node_id: int,
    members: Mapping[int, str | NodeAddress],
    state_machine: MachineSource,
    cluster: str = "raft",
    config: Config | None = None,
    listen: str | None = None,
    dual_stack: bool | None = None,
    management: str | None = None,
    tls: Mapping[str, object] | None = None,
    tokens: str | Path | None = None,
    allowed_hosts: Collection[str] = (),
    trusted_proxies: Collection[str] = (),
    insecure_allow_plaintext: bool = False,
    insecure_allow_anyone: bool = False,
    wait_s: float | None = None,
    scrub_interval_s: int = SCRUB_INTERVAL_S,
) -> SyncRaft:
    """Open or create a data directory, and run its node in a thread.

    Only one process can open a directory. Other processes use `connect`. On a full disk, the call behaves like
    `raft_engine.open_raft`.

    Args:
        directory: The node's data directory.
        node_id: The id of this node.
        members: The initial members, including this node. Each is a raft address `host:port`, or a
            `Member` that also has the URL of its management endpoint. Pass the same value on every
            node.
        state_machine: An object, or a class or function that creates one. It is called in the
            engine's threads.
        cluster: The name of the cluster.
        config: The engine's settings. None uses the defaults.
        listen: The `host:port` on which the node listens for the other members, such as
            `"0.0.0.0:7101"`. With None, the node listens on its own address in `members`.
        dual_stack: Whether a port on `[::]` also accepts IPv4. With None, it does so only if it
            requires TLS and credentials.
        management: The `host:port` on which the node listens for raftctl and `connect`.
        tls: The settings of `[tls]` in node.toml, such as `{"cert": …, "key": …, "ca": …}`. A port
            that is not on loopback needs TLS.
        tokens: The file with the tokens for the management endpoint, which needs them unless it is on loopback.
        allowed_hosts: Further host names by which clients call the management endpoint.
        trusted_proxies: The addresses or networks of proxies whose `X-Forwarded-For` header names
            the client.
        insecure_allow_plaintext: Listen without TLS on addresses other than loopback. The node raises
            the alarm `insecure_plaintext`.
        insecure_allow_anyone: Without `tokens`, give every client all permissions at an endpoint that is
            not on loopback. The node raises the alarm `insecure_anyone`.
        wait_s: How long the first start waits for the other members. None waits until all of them
            run.
        scrub_interval_s: The longest time between two comparisons of this node's state with the
            states of the other nodes. 0 switches the comparisons off. Use 0 if equal states can
            give different snapshots.

    Returns:
        The running engine.

    Raises:
        ValueError: This node is not among the members.
        ConfigError: A setting is invalid or unsafe, or gevent or eventlet has replaced threads.
        StorageError: The directory cannot be used. `DirectoryLocked` means that another process has
            it open.
        TransportError: The node cannot listen on an address.
        Fatal: The engine failed while it started.
    """
    given = Arguments(
        directory=directory,
        node_id=node_id,
        members=members,
        cluster=cluster,
        config=config,
        listen=listen,
        dual_stack=dual_stack,
        management=management,
        tls=tls,
        tokens=tokens,
        allowed_hosts=allowed_hosts,
        trusted_proxies=trusted_proxies,
        waivers=Waivers(plaintext=insecure_allow_plaintext, anyone=insecure_allow_anyone),
        scrub_interval_s=scrub_interval_s,
    )
    thread = EngineThread()
    try:
        return SyncRaft(thread, thread.call(lambda: open_here(given, state_machine, wait_s)))
    except BaseException:
        thread.stop()
        raise


def connect[Machine: Replicated](
    kind: type[Machine],
    endpoints: str | Sequence[str],
    *,
    token: str | None = None,
    token_file: str | Path | None = None,
    ca_file: str | Path | None = None,
    cert_file: str | Path | None = None,
    key_file: str | Path | None = None,
    timeout_s: float = 10,
    insecure_allow_plaintext: bool = False,
) -> Machine:
    """Return an object whose commands, queries and locks are carried out by a cluster.

    This function does no I/O, so it may be called at import and before a fork. The object's calls
    block, and may be made in any thread or greenlet. Each command is carried out exactly once. The
    object does not need to be closed. Its attributes stay empty, so read the state with `@query`
    methods.

    Args:
        kind: The class that the members run, or one of its base classes, such as `Shared`.
        endpoints: The URLs of the members' management endpoints, as a list or separated by commas.
            They are tried in this order. Later calls go to the leader if it is among them, except
            for your own queries, renewals of locks and claims, and long waits.
        token: A token with the role `write`. The role `read` is enough for queries.
        token_file: A file with such a token. All files are read at the first call, and again after
            a failure if they have changed.
        ca_file: The CA that signed the members' certificates. None uses the CAs of the system.
        cert_file: This client's certificate, if the members ask for one.
        key_file: The key of that certificate, unless the key is in `cert_file`.
        timeout_s: How long a call is retried while no member answers.
        insecure_allow_plaintext: Allow sending the token to other machines without encryption.

    Returns:
        An instance of `kind`.

    Raises:
        TypeError: `kind` is not derived from `Replicated`.
        ConfigError: An endpoint or another argument is invalid.
    """
    access = Access.of(token, token_file, ca_file, cert_file, key_file)
    return connected(kind, endpoints, BLOCKING, access, timeout_s, allows_plaintext=insecure_allow_plaintext)
