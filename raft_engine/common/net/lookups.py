"""Looks up the IP addresses of host names, so that a slow name server delays only the first connection to a host.

The system's resolver cannot be interrupted, and waits 5 s for each name server that is silent. That is longer than
most attempts to connect may take. So a look-up runs in a thread of its own, and outlives the attempt that began it:

- Every attempt begins a look-up, unless one is pending for that name. A changed address is thus picked up, and each
  name has at most one thread. Neither a shutdown nor the exit of the process waits for these threads.
- If the look-up does not end at once, or fails, the attempt uses the last answer. No error proves that a name was
  deleted: glibc reports a timeout as "no such name" if another source follows `dns` in nsswitch.conf, as on RHEL.

All callers in a process share the answers.
"""

from __future__ import annotations

import contextlib
import errno
import itertools
import math
import socket
import threading
import time
from concurrent.futures import Future
lazy import asyncio

from raft_engine.common.net.hosts import is_ip_address
from raft_engine.common.system.forks import PerProcess

FRESH_S = 0.1
"""How long a look-up may take before the last answer is used in its place."""
FIRST_LOOKUP_S = 15.0
"""How long `wait_for_first_lookup` lets a look-up take. That is enough for two silent name servers out of three."""


class SlowLookupError(OSError):
    """A name has no known address, and its look-up has not ended in time."""

    def __init__(self, host: str) -> None:
        super().__init__(f"the DNS look-up of {host} is slow; check the name servers in /etc/resolv.conf")


class _Name:
    """What is known of one host name. Thread-safe."""

    def __init__(self, host: str) -> None:
        self._host = host
        self._lock = threading.RLock()  # a signal handler may connect too
        self._lookup: Future[None] | None = None
        """The latest look-up. It leaves its result in `_outcome`."""
        self._begun_at = 0.0
        self._outcome: list[str] | OSError | None = None
        """The last answer, or else the last error. It is None until the first look-up has ended."""

    @property
    def is_new(self) -> bool:
        """Whether no look-up has ended yet."""
        return self._outcome is None

    @property
    def pending_s(self) -> float:
        """The time since the latest look-up began."""
        return time.monotonic() - self._begun_at

    def refresh(self, *, may_block: bool) -> Future[None]:
        """Return the pending look-up, after beginning one if there is none.

        Args:
            may_block: Whether the caller's thread may do the look-up if no thread can be started, as happens at a
                limit on tasks and while the interpreter exits.
        """
        with self._lock:
            if self._lookup is not None and not self._lookup.done():
                return self._lookup
            lookup: Future[None] = Future()
            self._begun_at = time.monotonic()
            try:
                threading.Thread(target=self._look_up, args=(lookup,), name="raft-resolve", daemon=True).start()
            except RuntimeError as error:
                self._note_failure(OSError(errno.EAGAIN, str(error)))
            else:
                self._lookup = lookup  # not earlier, or an interrupt could leave a look-up that never ends
                return lookup
        if may_block and not isinstance(self._outcome, list):
            self._look_up(lookup)
        else:
            lookup.set_result(None)
        return lookup

    def _look_up(self, lookup: Future[None]) -> None:
        try:
            self._outcome = _ask_resolver(self._host)
        except OSError as error:
            self._note_failure(error.with_traceback(None))
        except ValueError as error:  # also `UnicodeError`: no host can have this name
            self._note_failure(socket.gaierror(socket.EAI_NONAME, str(error)))
        finally:
            lookup.set_result(None)

    def _note_failure(self, error: OSError) -> None:
        if not isinstance(self._outcome, list):
            self._outcome = error

    def wait_s(self, timeout_s: float) -> float | None:
        """Return how long a caller with this timeout waits for the pending look-up. None means without a limit."""
        if isinstance(self._outcome, list):
            return max(0.0, min(FRESH_S - self.pending_s, timeout_s / 2))
        return None if timeout_s == math.inf else timeout_s

    def outcome(self) -> list[str] | OSError:
        """Return the last answer, or why there is none."""
        outcome = self._outcome
        if outcome is None:
            return SlowLookupError(self._host)
        if isinstance(outcome, OSError):
            return type(outcome)(*outcome.args)  # a copy, because each caller adds its traceback
        return outcome

    def addresses(self) -> list[str]:
        """Return the last answer, or raise why there is none."""
        outcome = self.outcome()
        if isinstance(outcome, OSError):
            raise outcome
        return outcome


_names: PerProcess[dict[str, _Name]] = PerProcess(dict)


def addresses_of(host: str, timeout_s: float) -> list[str]:
    """Return the IP addresses of a host, in the order in which they should be tried.

    Raises:
        SlowLookupError: The first look-up of the name has not ended within `timeout_s`. It continues.
        OSError: The name cannot be resolved.
    """
    if is_ip_address(host):
        return [host]
    name = _name(host)
    lookup = name.refresh(may_block=True)
    with contextlib.suppress(TimeoutError):
        lookup.result(name.wait_s(timeout_s))
    return name.addresses()


async def awaited_addresses_of(host: str, timeout_s: float) -> list[str]:
    """Do what `addresses_of` does, without blocking the event loop or using its executor."""
    if is_ip_address(host):
        return [host]
    name = _name(host)
    loop = asyncio.get_running_loop()
    ended = asyncio.Event()

    def wake(_lookup: Future[None]) -> None:
        with contextlib.suppress(RuntimeError):  # the look-up has outlived the event loop
            loop.call_soon_threadsafe(ended.set)

    name.refresh(may_block=False).add_done_callback(wake)
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(name.wait_s(timeout_s)):
            await ended.wait()
    return name.addresses()


def wait_for_first_lookup(host: str, timeout_s: float = math.inf) -> None:
    """Wait until the first look-up of a name has ended, or has taken `FIRST_LOOKUP_S`.

    A caller that may not try again calls this before its own time begins. A name that cannot be resolved holds up a
    process only once in this way.
    """
    if is_ip_address(host) or not (name := _name(host)).is_new:
        return
    lookup = name.refresh(may_block=True)
    with contextlib.suppress(TimeoutError):
        lookup.result(min(timeout_s, FIRST_LOOKUP_S - name.pending_s))


def begin_first_lookup(host: str) -> None:
    """Begin to look a name up that will be needed soon, unless that was done before."""
    if not is_ip_address(host) and (name := _name(host)).is_new:
        name.refresh(may_block=False)


def why_unresolved(host: str) -> OSError | None:
    """Return why no address of a host is known, or None if one is known or the host was never looked up."""
    name = _names.get().get(host)
    outcome = None if name is None else name.outcome()
    return outcome if isinstance(outcome, OSError) else None


def _name(host: str) -> _Name:
    return _names.get().setdefault(host, _Name(host))


def _ask_resolver(host: str) -> list[str]:
    """Return a host's addresses in the resolver's order, but with the two families alternating (RFC 8305, 4)."""
    by_family: dict[int, dict[str, None]] = {}
    for family, _, _, _, address in socket.getaddrinfo(host, None, 0, socket.SOCK_STREAM):
        scope_id = address[3] if len(address) == 4 else 0  # the interface of a link-local IPv6 address
        ip = f"{address[0]}%{scope_id}" if scope_id else str(address[0])
        by_family.setdefault(family, {})[ip] = None
    if not by_family:
        raise socket.gaierror(socket.EAI_NONAME, "the name has no address")
    return [ip for row in itertools.zip_longest(*by_family.values()) for ip in row if ip is not None]
