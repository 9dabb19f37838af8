"""The token and the certificates of a client. Their files are read again, because a client can outlive them."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from pathlib import Path
from typing import NamedTuple

from raft_engine.common.system.file_stamp import Stamp, stamp_of
from raft_engine.common.system.paths import is_file
from raftctl.client.http_types import Tls
from raftctl.client.plaintext import check_may_send
from raftctl.client.tls import LoadedTls, load_tls
from raftctl.config.settings import read_token
from raftctl.errors import CtlError


class FromFiles[T]:
    """A value that is loaded from files at its first use. Threads may share it, and it has no lock for a fork to copy.

    Args:
        known: The value, if the caller has loaded it already.

    Attributes:
        version: How often the value has changed.
    """

    def __init__(self, paths: Iterable[Path | None], load: Callable[[], T], known: T | None = None) -> None:
        self._paths = [path for path in paths if path is not None]
        self._load = load
        self._loaded: tuple[list[Stamp], T] | None = None if known is None else ([], known)
        self.version = 0

    def last(self) -> T:
        """Return the value that was loaded last.

        Raises:
            CtlError: The files have never been usable.
        """
        if self._loaded is None:
            self._loaded = self._stamps(), self._load()
        return self._loaded[1]

    def refresh(self) -> None:
        """Load the files again if they have changed. Keep the value while they are unusable, as when half copied."""
        if self._loaded is None:
            return
        old_stamps, old = self._loaded
        stamps = self._stamps()
        if stamps == old_stamps:
            return
        try:
            if not all(is_file(path) for path in self._paths):  # a pipe can be read only once
                return
            new = self._load()
        except CtlError, OSError:
            return
        self._loaded = stamps, new
        self.version += new != old

    def _stamps(self) -> list[Stamp]:
        return [stamp_of(path) for path in self._paths]


class Access(NamedTuple):
    """How a client proves who it is, and whom it trusts."""

    token: FromFiles[str | None]
    tls: FromFiles[LoadedTls]
    allows_plaintext: bool

    @classmethod
    def of(cls, files: Tls, token: str | None, token_file: Path | None) -> Access:
        """Return the access with these files. If both are given, `token` is what was read from `token_file`."""
        return cls(
            FromFiles([token_file], lambda: token if token_file is None else read_token(token_file), token),
            FromFiles([files.cacert, files.cert, files.key], lambda: load_tls(files)),
            files.allows_plaintext,
        )

    def check_endpoints(self, urls: Iterable[str]) -> None:
        """Refuse the endpoints before the first request, if the token may not go to one of them."""
        for url in urls:
            self.headers_for(url)

    def headers_for(self, url: str) -> dict[str, str]:
        """Return the header with the token, if there is one. Every request gets its token here.

        Raises:
            CtlError: `plaintext_refused` if the token may not go to this URL.
        """
        token = self.token.last()
        if token is None:
            return {}
        check_may_send("token", url, allows_plaintext=self.allows_plaintext)
        return {"authorization": f"Bearer {token}"}

    @property
    def version(self) -> int:
        """A number that grows whenever other credentials come into use."""
        return self.token.version + self.tls.version

    def refresh(self) -> int:
        """Use the files that have changed, and return the `version`."""
        self.token.refresh()
        self.tls.refresh()
        return self.version
