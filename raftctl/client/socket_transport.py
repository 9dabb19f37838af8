"""One request over HTTP/1.1, with a socket of its own.

Most commands send each node one or two requests; loading an HTTP client would take longer than
that. `ssl` is loaded for https only. Redirects are not followed and proxy settings of the
environment are ignored, so that a token goes to the intended host only. A reply that is too long,
too slow or not HTTP is an error, and so is one over TLS that is cut off.
Source: RFC 9112 (HTTP/1.1), sections 2, 6 and 7.
"""

from __future__ import annotations

import re
import socket
import ssl
import threading
import time
from collections.abc import Iterator, Mapping
from typing import Final

HEAD_BYTES_MAX: Final = 64 * 1024
LINE_BYTES_MAX: Final = 8 * 1024
_PIECE_BYTES: Final = 64 * 1024
_URL: Final = re.compile(r"((?i:https?))://(\[[0-9A-Fa-f:.]+\]|[^/?#\s@:\[\]]+)(?::(\d{1,5}))?([/?][!-~]*)?")
_STATUS: Final = re.compile(rb"HTTP/1\.[01] (\d{3})(?: .*)?")
NO_HOST: Final = "unknown host"
"""Start of the message for an unknown host."""
NO_CONNECTION: Final = "no connection in"
"""Start of the message if there was no time to connect."""
_ADDRESS: Final = re.compile(r"[0-9.]+|[0-9A-Fa-f.]*:[0-9A-Fa-f:.]*(?:%.*)?")
"""An IP address, and no name."""
_HEADER_VALUE: Final = re.compile(r"[ -~]*")


class NotSentError(Exception):
    """The request certainly did not arrive; the text says why."""


class NoReplyError(Exception):
    """The request may have arrived, but there was no complete reply; the text says why."""


def no_answer(timeout_s: float) -> str:
    return f"no answer in {_shown(timeout_s)} s"


def no_connection(timeout_s: float) -> str:
    return f"{NO_CONNECTION} {_shown(timeout_s)} s"


def _shown(seconds: float) -> str:
    """Return it with three digits: the rest of a longer time is seldom round."""
    return f"{float(f'{seconds:.3g}'):g}"


def no_host(host: str, error: socket.gaierror) -> str:
    return f"{NO_HOST} {host} ({_reason(error)})"


class Answer:
    """A reply whose body is still being read. `headers` have lower-case names.

    Args:
        timeout_s: for the whole reply; for the body of a stream: the longest silence.
        begun: start of the request on the monotonic clock.
    """

    def __init__(self, connection: socket.socket, timeout_s: float, begun: float, *, is_stream: bool = False) -> None:
        self._connection = connection
        self._timeout_s = timeout_s
        self._begun: float | None = begun
        self._seen = bytearray()
        self.status, self.headers = self._head()
        if is_stream:
            self._begun = None

    def close(self) -> None:
        self._connection.close()

    def body(self) -> Iterator[bytes]:
        """Yield the body as it arrives. Raises: NoReplyError."""
        if self.status in {204, 304}:
            return
        length = self.headers.get("content-length")
        if self.headers.get("transfer-encoding", "").lower() == "chunked":
            yield from self._chunks()
        elif length is None:
            yield from self._until_closed()
        elif length.isdecimal():
            yield from self._exactly(int(length))
        else:
            raise NoReplyError(f"content-length {length!r} is not a number")

    # -- the head ----------------------------------------------------------------------------------

    def _head(self) -> tuple[int, Mapping[str, str]]:
        """Return status and headers; interim replies are skipped."""
        while True:
            lines = self._upto(b"\r\n\r\n", HEAD_BYTES_MAX).split(b"\r\n")
            found = _STATUS.fullmatch(lines[0])
            if found is None:
                raise NoReplyError("the reply is not HTTP")
            status = int(found[1])
            if status >= 200:
                break
        headers: dict[str, str] = {}
        for line in lines[1:]:
            name, colon, value = line.partition(b":")
            if not colon:
                raise NoReplyError("a header of the reply has no colon")
            headers[name.decode("latin-1").lower()] = value.decode("latin-1").strip()
        return status, headers

    # -- the body ----------------------------------------------------------------------------------

    def _chunks(self) -> Iterator[bytes]:
        while True:
            size = self._upto(b"\r\n", LINE_BYTES_MAX).partition(b";")[0].strip()
            if re.fullmatch(rb"[0-9A-Fa-f]{1,8}", size) is None:
                raise NoReplyError("the reply's chunks have no size")
            if int(size, 16) == 0:
                return
            yield from self._exactly(int(size, 16))
            if self._upto(b"\r\n", 2):
                raise NoReplyError("a chunk of the reply is longer than it says")

    def _exactly(self, count: int) -> Iterator[bytes]:
        while count:
            piece = self._next()
            if len(piece) > count:
                self._seen[:0] = piece[count:]
                piece = piece[:count]
            count -= len(piece)
            yield piece

    def _until_closed(self) -> Iterator[bytes]:
        if self._seen:
            yield bytes(self._seen)
            self._seen.clear()
        while piece := self._received():
            yield piece

    def _next(self) -> bytes:
        """Return some bytes. Raises: NoReplyError: there are no more."""
        piece = bytes(self._seen) or self._received()
        self._seen.clear()
        if not piece:
            raise NoReplyError("the connection was closed in the middle of the reply")
        return piece

    def _received(self) -> bytes:
        """Return the next bytes; none: the connection was closed."""
        left_s = self._timeout_s
        if self._begun is not None:
            left_s -= time.monotonic() - self._begun
        if left_s <= 0.0:
            raise NoReplyError(no_answer(self._timeout_s))
        try:
            self._connection.settimeout(left_s)
            return self._connection.recv(_PIECE_BYTES)
        except TimeoutError as error:
            raise NoReplyError(no_answer(self._timeout_s)) from error
        except OSError as error:
            raise NoReplyError(_reason(error)) from error

    def _upto(self, end: bytes, most: int) -> bytes:
        """Return the bytes before `end`, and remove both."""
        seen = self._seen
        while (at := seen.find(end)) < 0:
            if len(seen) > most:
                raise NoReplyError(f"a part of the reply is longer than {most} bytes")
            piece = self._received()
            if not piece:
                raise NoReplyError("the connection was closed before the reply")
            seen += piece
        found = bytes(seen[:at])
        del seen[: at + len(end)]
        return found


def ask(
    url: str,
    headers: Mapping[str, str],
    *,
    connect_timeout_s: float,
    timeout_s: float,
    method: str = "GET",
    body: bytes = b"",
    is_stream: bool = False,
    tls: ssl.SSLContext | None = None,
) -> Answer:
    """Send a request and return the reply as soon as its headers have arrived.

    Args:
        timeout_s: from the start up to the last byte of the reply; for the body of a stream: the
            longest silence.
        tls: for https.
    Raises: NotSentError, NoReplyError.
    """
    begun = time.monotonic()
    scheme, host, port, target = _parts(url)
    assert (scheme == "https") == (tls is not None), url
    head = [f"{method} {target} HTTP/1.1", f"host: {_authority(host, port)}", "connection: close"]
    if method != "GET":
        head.append(f"content-length: {len(body)}")
    for name, value in headers.items():
        if _HEADER_VALUE.fullmatch(value) is None:
            raise NotSentError(f"the value of {name} is not allowed in a header")
        head.append(f"{name}: {value}")
    connection = connected(host, port, connect_timeout_s)
    if tls is not None:
        connection = secured(connection, tls, host, connect_timeout_s, begun)
    left_s = timeout_s - (time.monotonic() - begun)
    if left_s <= 0.0:
        connection.close()
        raise NotSentError(no_connection(timeout_s))
    try:
        connection.settimeout(left_s)
        _send(connection, "\r\n".join([*head, "", ""]).encode("ascii") + body)
        return Answer(connection, timeout_s, begun, is_stream=is_stream)
    except OSError as error:
        connection.close()
        raise NoReplyError(no_answer(timeout_s) if isinstance(error, TimeoutError) else _reason(error)) from error
    except BaseException:
        connection.close()
        raise


def _send(connection: socket.socket, request: bytes) -> None:
    """Send a request. If the node closes the connection first, it may have sent the reason: a reply
    or the alert of TLS is read next.
    """
    try:
        connection.sendall(request)
    except TimeoutError:
        raise
    except OSError:
        pass


def _parts(url: str) -> tuple[str, str, int, str]:
    found = _URL.fullmatch(url)
    if found is None:
        raise NotSentError("not the URL of an endpoint")
    scheme, target = found[1].lower(), found[4] or "/"
    port = int(found[3] or (443 if scheme == "https" else 80))
    return scheme, found[2].strip("[]"), port, target if target.startswith("/") else f"/{target}"


def _authority(host: str, port: int) -> str:
    shown = f"[{host}]" if ":" in host else host
    return f"{shown}:{port}"


def secured(
    connection: socket.socket, tls: ssl.SSLContext, host: str, timeout_s: float, begun: float | None = None
) -> ssl.SSLSocket:
    """Return the connection after the handshake. Its end without close_notify is an error, as
    anybody on the way can cause it.

    Args:
        begun: when `timeout_s` began on the monotonic clock; None: now.
    Raises: NotSentError.
    """
    left_s = timeout_s if begun is None else timeout_s - (time.monotonic() - begun)
    try:
        connection.settimeout(max(left_s, 0.001))
        # As bytes, as below.
        return tls.wrap_socket(connection, server_hostname=host.encode("ascii"), suppress_ragged_eofs=False)
    except TimeoutError as error:
        connection.close()
        raise NotSentError(no_connection(timeout_s)) from error
    except (OSError, ValueError) as error:  # ValueError: no certificate can have the name
        connection.close()
        raise NotSentError(_reason(error)) from error


def connected(host: str, port: int, timeout_s: float) -> socket.socket:
    """Return a connection. Raises: NotSentError."""
    last: OSError | None = None
    try:
        for address, within_s in addresses_of(host, port, timeout_s):
            try:
                # As bytes: for a str Python would load its tables for international names.
                return socket.create_connection((address.encode("ascii"), port), within_s)  # type: ignore[arg-type]
            except OSError as error:
                last = error
        raise last or TimeoutError
    except TimeoutError as error:
        raise NotSentError(no_connection(timeout_s)) from error
    except ConnectionRefusedError as error:
        raise NotSentError("connection refused") from error
    except socket.gaierror as error:
        raise NotSentError(no_host(host, error)) from error
    except (OSError, OverflowError, UnicodeError) as error:
        raise NotSentError(_reason(error)) from error


def addresses_of(host: str, port: int, timeout_s: float) -> Iterator[tuple[str, float]]:
    """Yield the IP addresses of a host, and how long connecting to each may take.

    Resolving the name and trying every address take `timeout_s` in all: each gets an equal part of
    what is left.
    Raises: TimeoutError: the name was not resolved in time; socket.gaierror; UnicodeError.
    """
    if _ADDRESS.fullmatch(host) is not None:
        yield host, timeout_s
        return
    ends_at = time.monotonic() + timeout_s
    found = _resolved(host, port, timeout_s)
    for number, address in enumerate(found):
        left_s = ends_at - time.monotonic()
        if left_s <= 0.0:
            return
        yield address, left_s / (len(found) - number)


def _resolved(host: str, port: int, within_s: float) -> list[str]:
    """Ask the resolver, which knows no time limit, on a thread that may outlive the question."""
    name = host.encode("ascii")
    came: list[list[str] | OSError] = []

    def resolve() -> None:
        try:
            records = socket.getaddrinfo(name, port, 0, socket.SOCK_STREAM)
        except OSError as error:
            came.append(error)
        else:
            came.append(list(dict.fromkeys(str(record[4][0]) for record in records)))

    thread = threading.Thread(target=resolve, daemon=True)
    thread.start()
    thread.join(within_s)
    if not came:
        raise TimeoutError
    if isinstance(came[0], OSError):
        raise came[0]
    return came[0]


def _reason(error: Exception) -> str:
    text = error.strerror if isinstance(error, OSError) and error.strerror else str(error)
    return text or type(error).__name__
