"""What `Keys` and `AsyncKeys` share: they are made from URLs, an access file or a context."""

from __future__ import annotations

import contextlib
import os
import tempfile
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import ClassVar, Self

import msgspec

from raft_engine.common.net.endpoint_urls import endpoint_urls
from raft_engine.errors import ConfigError
from raftctl.client.access import Access, FromFiles
from raftctl.client.cluster_identity import ClusterIdentity
from raftctl.client.discovery import Discovery
from raftctl.client.http import Http
from raftctl.client.http_types import Tls
from raftctl.client.tls import LoadedTls, load_tls
from raftctl.client.transport import load_httpx
from raftctl.config.access_file import read_access
from raftctl.config.settings import Engine, Flags, Settings, one_token
from raftctl.deadline import Deadline
from raftctl.errors import CtlError, os_errors_as
from raftctl.keys.calls import Caller
from raftctl.keys.driver import Driver
from raftctl.keys.errors import public_errors
from raftctl.keys.member_search import FollowingEndpoints, MemberSearch
from raftctl.keys.retries import Call
from raftctl.keys.store import Store
from raftctl.keys.values import check_seconds


class BaseKeys:
    """The constructors of both clients."""

    _new_driver: ClassVar[Callable[[], Driver]]

    def __init__(
        self,
        endpoints: str | Sequence[str],
        *,
        token: str | None = None,
        token_file: str | Path | None = None,
        ca_file: str | Path | None = None,
        cert_file: str | Path | None = None,
        key_file: str | Path | None = None,
        timeout_s: float = 10,
        insecure_allow_plaintext: bool = False,
    ) -> None:
        if not isinstance(token, str | None):
            raise TypeError(f"token must be a str, not {type(token).__name__}")
        if token is not None and token_file is not None:
            raise ConfigError("pass either token or token_file")
        has_token = token is not None or token_file is not None
        urls = _parse_endpoints(endpoints, has_secret=has_token and not insecure_allow_plaintext)
        with public_errors():
            token = None if token is None else one_token(token, "token")
        files = Tls(
            _make_absolute(ca_file, "ca_file"),
            _make_absolute(cert_file, "cert_file"),
            _make_absolute(key_file, "key_file"),
            allows_plaintext=insecure_allow_plaintext,
        )
        self._set_up(urls, Access.of(files, token, _make_absolute(token_file, "token_file")), timeout_s)

    @classmethod
    def from_access_file(cls, path: str | Path, *, timeout_s: float = 10, insecure_allow_plaintext: bool = False) -> Self:
        """Return a client with the endpoints and the credential in a file of `raftctl context export`.

        Args:
            path: The access file. If it is replaced, the client uses its new credential and CA, but keeps the endpoints.
            timeout_s: How long a call may take, including its retries.
            insecure_allow_plaintext: Allow sending the token to other machines without encryption.

        Raises:
            ConfigError: The file cannot be used.
        """
        file = Path(path).absolute()
        access = Access(
            FromFiles([file], lambda: _token_in(file)), FromFiles([file], lambda: _tls_in(file)), insecure_allow_plaintext
        )
        with public_errors():
            found = read_access(file)
            _require_raft(found.engine)
            urls = _parse_endpoints(found.endpoints, has_secret=False)
            if found.cacert or found.cert or any(url.startswith("https:") for url in urls):
                urls = [f"https:{url.partition(':')[2]}" for url in urls]  # as for an imported context
                access.tls.last()
            _parse_endpoints(urls, has_secret=access.token.last() is not None and not insecure_allow_plaintext)
        return cls.__new__(cls)._set_up(urls, access, timeout_s)  # noqa: SLF001

    @classmethod
    def from_context(cls, name: str | None = None, *, timeout_s: float = 10) -> Self:
        """Return a client with the endpoints, the credentials and the cluster that raftctl would use.

        That is the cluster to which the context is bound, or else that of most endpoints at the first call. The client uses
        no other one, except its successor after a restore or a recovery. If the endpoints that answer that first call are
        divided between clusters, every call raises `ConfigError`; correct the endpoints, and make a new client.

        Args:
            name: A context of raftctl. None means the current one. Variables such as `RAFTCTL_TOKEN` apply too.
            timeout_s: How long a call may take, including its retries.

        Raises:
            ConfigError: There is no such context, or it cannot be used.
        """
        settings = Settings(Flags(context=name))
        with public_errors():
            _require_raft(settings.engine)
            files = Tls(
                _make_absolute(settings.cacert),
                _make_absolute(settings.cert),
                _make_absolute(settings.key),
                allows_plaintext=settings.allows_plaintext,
            )
            access = Access.of(files, settings.token, _make_absolute(settings.token_file_in_use))
            identity = ClusterIdentity.from_settings(settings)
            urls = settings.endpoints
            access.check_endpoints(urls)
        learn = None
        if identity.must_be_learned(len(urls)):
            load_httpx()  # now, so that it takes no time from the first call
            learn = partial(_learn_cluster, urls, access, files, identity)
        return cls.__new__(cls)._set_up(urls, access, timeout_s, identity, learn)  # noqa: SLF001

    def _set_up(
        self,
        urls: Sequence[str],
        access: Access,
        timeout_s: float,
        identity: ClusterIdentity | None = None,
        learn_identity: Callable[[Deadline], None] | None = None,
    ) -> Self:
        if any("/v1/kv/" in f"{url}/" for url in urls):  # a node would take the rest of each path for the key
            raise ConfigError("an endpoint includes the path /v1/kv; leave it out, as in https://10.0.0.1:9101")
        driver = type(self)._new_driver()  # noqa: SLF001
        identity = identity or ClusterIdentity()
        pinned = identity.id if identity.is_final else ""
        self._search = MemberSearch(urls, access, identity)
        endpoints = FollowingEndpoints(self._search)
        caller = Caller(driver, endpoints, access, identity=identity, pinned_cluster=pinned, learn_identity=learn_identity)
        self._store = Store(caller, _checked(timeout_s))
        return self

    def _call(self, timeout_s: float | None) -> Call:
        return self._store.call(None if timeout_s is None else _checked(timeout_s))

    def __repr__(self) -> str:
        return f"{type(self).__name__}({sorted(self._search.given)!r})"


def _learn_cluster(urls: Sequence[str], access: Access, files: Tls, identity: ClusterIdentity, deadline: Deadline) -> None:
    """Choose the cluster as a command would, but leave raftctl's files unchanged."""
    http = Http(request_timeout_s=deadline.seconds, deadline=deadline, token=access.token.last(), tls=files)
    with contextlib.closing(http):
        Discovery(http, urls, identity).learn_cluster(saves=False)


def _checked(timeout_s: float) -> float:
    check_seconds("timeout_s", timeout_s)
    if not timeout_s > 0:
        raise ConfigError(f"timeout_s is {timeout_s:g}; it must be above 0")
    return timeout_s


def _parse_endpoints(endpoints: str | Sequence[str], *, has_secret: bool) -> list[str]:
    try:
        return endpoint_urls(endpoints, has_secret=has_secret)
    except ValueError as error:
        raise ConfigError(str(error)) from None
    except TypeError, AttributeError:
        raise TypeError("endpoints must be a str, or a list of str") from None


def _make_absolute(path: str | Path | None, name: str = "path") -> Path | None:
    """Return a path that stays valid if the program changes its directory. `name` is that of the argument."""
    if not isinstance(path, str | os.PathLike | None):
        raise TypeError(f"{name} must be a str or a Path, not {type(path).__name__}")
    return None if path is None else Path(path).absolute()


def _require_raft(engine: str | None) -> None:
    if engine == Engine.ETCD:
        raise ConfigError("the client for keys does not work on etcd")


def _token_in(access_file: Path) -> str | None:
    token = read_access(access_file).token
    return one_token(token, f"the token in {access_file}") if token else None


def _tls_in(access_file: Path) -> LoadedTls:
    found = read_access(access_file)
    unusable = f"the certificates in {access_file} cannot be used"
    with (
        os_errors_as("config", unusable),
        _as_file(found.cacert) as ca,
        _as_file(found.cert) as cert,
        _as_file(found.key) as key,
    ):
        try:
            context, credentials = load_tls(Tls(ca, cert, key))
        except CtlError as error:  # its message names the temporary files
            raise CtlError("config", unusable, hint="ask the cluster's admin to export it again") from error
    return LoadedTls(context, msgspec.structs.replace(credentials, ca=ca and access_file, cert=cert and access_file))


@contextlib.contextmanager
def _as_file(text: str) -> Iterator[Path | None]:
    """Yield a file with this text, because `ssl` loads keys only from files. With `memfd_create`, it is on no disk."""
    if not text:
        yield None
        return
    is_in_memory = hasattr(os, "memfd_create")
    with os.fdopen(os.memfd_create("access"), "wb") if is_in_memory else tempfile.NamedTemporaryFile() as file:
        file.write(text.encode())
        file.flush()
        yield Path(f"/proc/self/fd/{file.fileno()}" if is_in_memory else file.name)
